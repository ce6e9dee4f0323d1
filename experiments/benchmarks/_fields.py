"""Shared code of the scenario benchmarks: train at the small size, and compare with baselines at each."""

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
MIN_SHARE = 0.9  # target, as a share of the central plan's score
QUICK_MINUTES = 0.2
FULL_EPISODES = 4  # at the full size, where solving for each episode's optimum takes up to a minute


def parse_options(description: str, files: Mapping[str, str]) -> tuple[argparse.Namespace, dict[str, Any]]:
    """Parse the command line, and return the options and the setting overrides.

    ``files`` maps the name of each extra file option to its help text.
    """
    parser = argparse.ArgumentParser(description=description.partition("\n\n")[0], allow_abbrev=False)
    parser.add_argument(
        "--seeds", type=positive(int), metavar="N", help="Train with seeds 0 to N - 1 (default: 3)."
    )
    parser.add_argument(
        "--minutes",
        type=positive(float),
        metavar="M",
        help="Train each seed for at most M minutes (default: 5).",
    )
    parser.add_argument(
        "--quick",
        action="store_true",
        help="Train one seed for a few seconds, and evaluate only a few episodes.",
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    for name, help_text in files.items():
        parser.add_argument(f"--{name}", metavar="FILE", help=help_text)
    options, settings = parse_arguments(parser, sys.argv[1:])
    seeds, minutes = (1, QUICK_MINUTES) if options.quick else (3, 5.0)
    options.seeds = options.seeds or seeds
    options.minutes = options.minutes or minutes
    return options, settings


def data_settings(options: argparse.Namespace, *names: str) -> dict[str, str]:
    """Return the data files that were passed on the command line, as scenario settings."""
    paths = {name: getattr(options, name) for name in names}
    return {f"environment.dynamics.options.{name}": path for name, path in paths.items() if path}


def run(
    scenario: str,
    options: argparse.Namespace,
    settings: dict[str, Any],
    data: dict[str, str],
    show: Callable[[Path], None] = lambda checkpoint: None,
) -> int:
    """Train each seed at the small size, evaluate at the small and full sizes, and report the results.

    If ``data`` contains measured data files, the full size is also evaluated on them. ``show`` is called with
    the first seed's checkpoint.
    """
    quiet_ray()
    path = str(CONFIGS / f"{scenario}.yaml")
    results: dict[str, Any] = {}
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
            results[name] = compare_with_baselines(checkpoints, config, 2 if options.quick else episodes)
        show(checkpoints[0])
    if options.json is not None:
        options.json.write_text(json.dumps({"runs": runs, "sizes": results}, indent=2) + "\n")
    return 0


def train_seeds(
    path: str, seeds: int, folder: str, minutes: float, settings: Mapping[str, Any] | None = None
) -> tuple[list[Path], list[dict[str, Any]]]:
    """Train ``seeds`` seeds in ``folder``, and return their best checkpoints and run statistics.

    Each seed trains for at most ``minutes`` minutes.
    """
    checkpoints = []
    runs = []
    for seed in range(seeds):
        run_settings = {"training.seed": seed, "training.output_dir": folder, "training.name": f"seed{seed}"}
        limit = {"training.time_limit": 60.0 * minutes, "training.report": False}
        checkpoint, stats = train(build_config(path, {**limit, **(settings or {}), **run_settings}))
        checkpoints.append(checkpoint)
        runs.append(stats)
        print(f"seed {seed}: {stats['status']} after {stats['seconds']:.0f} s", flush=True)
    return checkpoints, runs


def train(config: Config) -> tuple[Path, dict[str, Any]]:
    """Train one seed, and return its best checkpoint (chosen on training episodes) and run statistics."""
    with Experiment.start(config) as experiment:
        status = experiment.train()
        seconds = experiment.loop.history.seconds
        stats = {"seed": config.training.seed, "status": status.value, "seconds": seconds}
        return Path(experiment.best_checkpoint()), stats


def load_validated_policy(checkpoint: Path, config: Config) -> JointPolicy:
    """Load a policy for a size it was not trained on, using the action mode that validates best there."""
    policy = load_policy_for(checkpoint, config.environment.held_out())
    if len(policy.action_modes) > 1:
        policy.action_mode = validate(config, policy)["action_mode"]
    return policy


def compare_with_baselines(checkpoints: Sequence[Path], config: Config, episodes: int) -> dict[str, Any]:
    """Evaluate the checkpoints and baselines on the same held-out episodes; print and return the results."""
    problem = config.environment.held_out()
    seed = config.training.evaluation_seed
    reference = reference_points(problem, episodes, seed)
    trained = JointPolicy.name
    assert reference.optimum is not None, reference.unknown_because
    policies: dict[str, list[RequestPolicy]] = {
        trained: [load_validated_policy(checkpoint, config) for checkpoint in checkpoints]
    }
    policies |= {name: [rule()] for name, rule in heuristics_of(problem).items()}
    results = {
        name: [evaluate(p, problem, episodes, seed) for p in group] for name, group in policies.items()
    }
    rows = {name: summarise(runs, reference) for name, runs in results.items()}
    comparison = Comparison(rows, reference, episodes, seed)
    Console(width=200).print(comparison.table())

    shares = {
        name: np.mean([run.efficiency for run in runs], axis=0) / reference.optimum  # (E,)
        for name, runs in results.items()
    }
    targets = []
    for name, row in rows.items():
        if name != trained and row.decides == "alone":
            ahead = paired_difference_interval(shares[trained], shares[name], np.random.default_rng(0))
            low, estimate, high = (100.0 * value for value in (ahead.low, ahead.estimate, ahead.high))
            text = f"lead over {name}, in percentage points of the central plan"
            targets.append((text, f"{estimate:.1f} [{low:.1f}, {high:.1f}]", low > 0.0))
    share = rows[trained].share_of_oracle or 0.0
    targets.append((f"at least {MIN_SHARE:.0%} of the central plan", f"{share:.1%}", share >= MIN_SHARE))
    for text, value, met in targets:
        print(f"{'met   ' if met else 'MISSED'}  {text}: {value}", flush=True)
    target_rows = [{"target": text, "value": value, "met": met} for text, value, met in targets]
    return {"comparison": comparison.to_dict(), "targets": target_rows}
