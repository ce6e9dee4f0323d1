"""Shared code of the scenario benchmarks: train at the small size, and compare with baselines at each."""

import argparse
import json
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from _training_runs import positive, train_to_the_end
from rich.console import Console

from camac_dra.cluster.ray_session import quiet_ray
from camac_dra.config.command_line import parse_arguments
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.models.acting import JointPolicy
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.training.evaluation.allocation.allocation_result import Comparison, format_result
from camac_dra.training.evaluation.comparison import evaluate_against_baselines
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.verdict import UNTRAINED
from camac_dra.training.experiment import Experiment

CONFIGS = Path(__file__).resolve().parents[2] / "rllib_configs"
QUICK_MINUTES = 0.2
FULL_EPISODES = 4  # at the full size, where solving for each episode's optimum takes up to a minute


@dataclass(frozen=True)
class Variant:
    """A problem on which trained policies are compared, given by the options of ``evaluate``."""

    name: str
    size: str | None = None
    episodes: int | None = None  # None: the configuration's
    settings: Mapping[str, Any] = field(default_factory=dict)
    training_size: str | None = None  # of the problem that the policies learn on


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
    parser.add_argument("--small", action="store_true", help="Compare only on the shipped problem.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    for name, help_text in files.items():
        parser.add_argument(f"--{name}", metavar="FILE", help=help_text)
    options, settings = parse_arguments(parser, sys.argv[1:])
    seeds, minutes = (1, QUICK_MINUTES) if options.quick else (3, 5.0)
    options.seeds = options.seeds or seeds
    options.minutes = options.minutes or minutes
    return options, settings


def full_size_variants(options: argparse.Namespace, *file_options: str) -> list[Variant]:
    """Return the full size, and the same with the data files that the command line names, if any."""
    paths = {name: getattr(options, name) for name in file_options}
    data = {f"environment.dynamics.options.{name}": path for name, path in paths.items() if path}
    variants = [Variant("full", "full", FULL_EPISODES)]
    if data:
        variants.append(Variant("full, measured", "full", FULL_EPISODES, data))
    return variants


def run(
    scenario: str,
    options: argparse.Namespace,
    settings: dict[str, Any],
    variants: Sequence[Variant],
    draw: Callable[[Path, str, dict[str, Any]], None] | None = None,
) -> dict[str, list[dict[str, Any]]]:
    """Train each seed, and return its comparisons on the shipped problem and on the ``variants``, by name.

    With ``--picture``, ``draw`` gets the first seed's checkpoint, the picture's path and the settings.
    """
    quiet_ray()
    results = {}
    runs = []
    trained: dict[str | None, list[Path]] = {}  # the checkpoints, by size
    with tempfile.TemporaryDirectory() as folder:
        for variant in (Variant("small"), *(() if options.small else variants)):
            if (size := variant.training_size) not in trained:
                trained[size], stats = train_seeds(
                    scenario, options.seeds, f"{folder}/{len(trained)}", options.minutes, settings, size
                )
                runs += stats
            config = build_config(scenario, {**settings, **variant.settings}, variant.size)
            episodes = 2 if options.quick else variant.episodes or config.training.evaluation_episodes
            problem = config.environment
            print(f"\n{variant.name}: {problem.num_agents} agents, {problem.num_resources} resources")
            results[variant.name] = compare_with_baselines(trained[size], config, episodes)
        if draw is not None and options.picture:
            draw(trained[None][0], options.picture, settings)
    if options.json is not None:
        options.json.write_text(json.dumps({"runs": runs, "sizes": results}, indent=2) + "\n")
    return results


def train_seeds(
    path: str,
    seeds: int,
    folder: str,
    minutes: float,
    settings: Mapping[str, Any] | None = None,
    size: str | None = None,
) -> tuple[list[Path], list[dict[str, Any]]]:
    """Train ``seeds`` seeds in ``folder``, and return their best checkpoints and run statistics.

    Each seed trains for at most ``minutes`` minutes.
    """
    checkpoints = []
    runs = []
    for seed in range(seeds):
        run_settings = {"training.seed": seed, "training.output_dir": folder, "training.name": f"seed{seed}"}
        limit = {"training.time_limit": 60.0 * minutes, "training.report": False}
        checkpoint, stats = train(build_config(path, {**limit, **(settings or {}), **run_settings}, size))
        checkpoints.append(checkpoint)
        runs.append(stats)
        times = f"{stats['seconds']:.0f} s ({stats['cpu_seconds']:.0f} s of CPU time)"
        print(f"seed {seed}: {stats['status']} after {times}", flush=True)
    return checkpoints, runs


def train(config: Config) -> tuple[Path, dict[str, Any]]:
    """Train one seed, and return its best checkpoint (chosen on training episodes) and run statistics."""
    with Experiment.start(config) as experiment:
        start = time.process_time()
        status = train_to_the_end(experiment)
        stats = {
            "seed": config.training.seed,
            "status": status.value,
            "seconds": experiment.loop.history.seconds,
            "cpu_seconds": time.process_time() - start,  # of this process, without workers
        }
        return Path(experiment.best_checkpoint()), stats


def compare_with_baselines(
    checkpoints: Sequence[Path], config: Config, episodes: int
) -> list[dict[str, Any]]:
    """Compare each checkpoint as the ``evaluate`` command does; print and return one comparison per seed."""
    config = config.with_value("training.evaluation_episodes", episodes)
    heuristics = task_for(config).default_heuristics()
    comparisons = []
    for checkpoint in checkpoints:
        policy = load_policy_for(checkpoint, config.environment.held_out())
        comparison = evaluate_against_baselines(policy, config, heuristics, checkpoint)
        assert isinstance(comparison, Comparison)
        comparisons.append(comparison)
    Console(width=200).print(comparisons[0].table())
    for seed, comparison in enumerate(comparisons):
        assert comparison.verdict is not None
        results = (f"{name} {format_result(comparison.rows[name])}" for name in (UNTRAINED, JointPolicy.name))
        print(f"seed {seed}: {', '.join(results)}. {comparison.verdict.text()}", flush=True)
    return [comparison.to_dict() for comparison in comparisons]
