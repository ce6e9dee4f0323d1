"""What benchmarks of fields share: policies of the small size play all sizes, beside the field's rules."""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from _training_runs import positive
from rich.console import Console

from camac_dra.models.acting import JointPolicy
from camac_dra.models.heuristics import RequestPolicy, heuristics_of
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.training.evaluation.comparison import Comparison, validate
from camac_dra.training.evaluation.episodes import evaluate, reference_points, summarise
from camac_dra.training.experiment import Experiment
from camac_dra.utils.cluster.ray_session import quiet_ray
from camac_dra.utils.command_line import parse_arguments
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.reporting.statistics import paired_difference_interval
from camac_dra.utils.schema import Config

CONFIGS = Path(__file__).resolve().parents[2] / "rllib_configs"
LEAST_SHARE = 0.9  # of the central plan
QUICK_MINUTES = 0.2
FULL_EPISODES = 4  # at the full size, where the optimum of each takes up to a minute


def options_of(description: str, files: Mapping[str, str]) -> tuple[argparse.Namespace, dict[str, Any]]:
    """Return the command line, with an option for each of the ``files`` (name to meaning), and settings."""
    parser = argparse.ArgumentParser(description=description.partition("\n\n")[0], allow_abbrev=False)
    parser.add_argument("--seeds", type=positive(int), metavar="N", help="seeds 0 to N - 1 (default: 3)")
    parser.add_argument("--minutes", type=positive(float), metavar="M", help="at most, per seed (default: 5)")
    parser.add_argument("--quick", action="store_true", help="one seed of seconds, few episodes")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the figures there")
    for name, meaning in files.items():
        parser.add_argument(f"--{name}", metavar="FILE", help=meaning)
    options, settings = parse_arguments(parser, sys.argv[1:])
    seeds, minutes = (1, QUICK_MINUTES) if options.quick else (3, 5.0)
    options.seeds, options.minutes = options.seeds or seeds, options.minutes or minutes
    return options, settings


def data_of(options: argparse.Namespace, *names: str) -> dict[str, str]:
    """Return the files that were given, as settings of the field."""
    given = {name: getattr(options, name) for name in names}
    return {f"environment.dynamics.options.{name}": path for name, path in given.items() if path}


def run(
    field: str,
    options: argparse.Namespace,
    settings: dict[str, Any],
    data: dict[str, str],
    show: Callable[[Path], None] = lambda checkpoint: None,
) -> int:
    """Train every seed on the small size, play the small and the full one, and the full one on measured
    ``data`` where there are any; print and write what came out, and ``show`` the first seed's checkpoint.
    """
    quiet_ray()
    path = str(CONFIGS / f"{field}.yaml")
    found: dict[str, Any] = {}
    with tempfile.TemporaryDirectory() as folder:
        checkpoints, runs = train_seeds(path, options.seeds, folder, options.minutes, settings)
        sizes: dict[str, tuple[str | None, dict[str, Any]]] = {"small": (None, {}), "full": ("full", {})}
        if data:
            sizes["full, measured"] = ("full", dict(data))
        for name, (size, changes) in sizes.items():
            config = build_config(path, {**settings, **changes}, size)
            episodes = FULL_EPISODES if size else config.training.evaluation_episodes
            problem = config.environment
            print(f"\n{name}: {problem.num_agents} agents, {problem.num_resources} resources")
            found[name] = judge(checkpoints, config, 2 if options.quick else episodes)
        show(checkpoints[0])
    if options.json is not None:
        options.json.write_text(json.dumps({"runs": runs, "sizes": found}, indent=2) + "\n")
    return 0


def train_seeds(
    path: str, seeds: int, folder: str, minutes: float, settings: Mapping[str, Any] | None = None
) -> tuple[list[Path], list[dict[str, Any]]]:
    """Train a configuration with so many seeds, each for at most so many minutes; return their best
    checkpoints in ``folder``, and what they took.
    """
    checkpoints = []
    runs = []
    for seed in range(seeds):
        own = {"training.seed": seed, "training.output_dir": folder, "training.name": f"seed{seed}"}
        limit = {"training.time_limit": 60.0 * minutes, "training.report": False}
        checkpoint, took = train(build_config(path, {**limit, **(settings or {}), **own}))
        checkpoints.append(checkpoint)
        runs.append(took)
        print(f"seed {seed}: {took['status']} after {took['seconds']:.0f} s", flush=True)
    return checkpoints, runs


def train(config: Config) -> tuple[Path, dict[str, Any]]:
    """Train one seed and return its best checkpoint, chosen on episodes of the training, and what it took."""
    with Experiment.start(config) as experiment:
        status = experiment.train()
        seconds = experiment.loop.history.seconds
        took = {"seed": config.training.seed, "status": status.value, "seconds": seconds}
        return Path(experiment.best_checkpoint()), took


def validated_policy(checkpoint: Path, config: Config) -> JointPolicy:
    """Return a policy in the action mode that validates better at this size, which training never saw."""
    policy = load_policy_for(checkpoint, config.environment.held_out())
    if len(policy.action_modes) > 1:
        policy.action_mode = validate(config, policy)["action_mode"]
    return policy


def judge(checkpoints: Sequence[Path], config: Config, episodes: int) -> dict[str, Any]:
    """Play the same held-out episodes with all policies and rules; print, and return as plain values."""
    problem = config.environment.held_out()
    seed = config.training.evaluation_seed
    known = reference_points(problem, episodes, seed)
    trained = JointPolicy.name
    assert known.optimum is not None, known.unknown_because
    players: dict[str, list[RequestPolicy]] = {
        trained: [validated_policy(checkpoint, config) for checkpoint in checkpoints]
    }
    players |= {name: [rule()] for name, rule in heuristics_of(problem).items()}
    results = {name: [evaluate(p, problem, episodes, seed) for p in some] for name, some in players.items()}
    rows = {name: summarise(runs, known) for name, runs in results.items()}
    comparison = Comparison(rows, known, episodes, seed)
    Console(width=200).print(comparison.table())

    shares = {
        name: np.mean([run.efficiency for run in runs], axis=0) / known.optimum  # (E,)
        for name, runs in results.items()
    }
    targets = []
    for name, row in rows.items():
        if name != trained and row.decides == "alone":
            ahead = paired_difference_interval(shares[trained], shares[name], np.random.default_rng(0))
            low, estimate, high = (100.0 * value for value in (ahead.low, ahead.estimate, ahead.high))
            text = f"points of the central plan above {name}"
            targets.append((text, f"{estimate:.1f} [{low:.1f}, {high:.1f}]", low > 0.0))
    share = rows[trained].share_of_oracle or 0.0
    targets.append((f"at least {LEAST_SHARE:.0%} of the central plan", f"{share:.1%}", share >= LEAST_SHARE))
    for text, value, met in targets:
        print(f"{'met   ' if met else 'MISSED'}  {text}: {value}", flush=True)
    met_or_not = [{"target": text, "value": value, "met": met} for text, value, met in targets]
    return {"comparison": comparison.to_dict(), "targets": met_or_not}
