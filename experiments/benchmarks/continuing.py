"""Measure the episodes that trained agents save on a larger problem, and the advice to train longer.

Run it with ``python experiments/benchmarks/continuing.py [--quick] [--json FILE]``. All runs use
``--config fast``. Those that converge get four times its episodes, and those that are cut short a fifth.

Converged agents for 10 teams are adapted to 20 teams, beside a fresh start. After each iteration, both play
the held-out episodes. The goals are 70 % of the optimum, and the share at which the fresh start ends.
"""

import os

os.environ.setdefault("OMP_NUM_THREADS", "1")

import argparse
import json
import math
import tempfile
from pathlib import Path
from typing import Any

from _intervals import with_interval
from _training_runs import train_to_the_end

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.models.acting import JointPolicy
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.evaluation.episodes import evaluate, reference_points, summarise
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.experiment import Experiment

GOAL = 0.7  # share of the optimum
TARGET_RATIO = 0.5
EPISODES = {"cut short": 40, "converged": 768}
QUICK = {"environment.max_episode_length": 5, "training.evaluation_episodes": 2}


class Judge:
    """The held-out episodes of a problem, on which policies get a share of the optimum."""

    def __init__(self, config: Config) -> None:
        training = config.training
        self._episodes = config.held_out(), training.evaluation_episodes, training.evaluation_seed
        self._reference = reference_points(*self._episodes)

    def share(self, policy: RequestPolicy) -> float:
        """Return a policy's share of the optimum."""
        return summarise([evaluate(policy, *self._episodes)], self._reference).share_of_oracle or 0.0

    def curve(self, config: Config) -> dict[float, float]:
        """Train, and return the share in the better action mode by the number of episodes so far."""
        algorithm = make_algorithm(config)
        shares: dict[float, float] = {}
        episodes = 0.0
        while episodes <= config.training.num_episodes:
            policy = algorithm.joint_policy()
            modes = (JointPolicy(policy.actors, policy.team, config, mode) for mode in policy.action_modes)
            shares[episodes] = max(map(self.share, modes))
            algorithm.train()
            episodes = algorithm.counters.env_steps / config.environment.max_episode_length
        algorithm.stop()
        return shares


def measure_advice(config: Config, num_seeds: int) -> tuple[dict[str, int], list[Path]]:
    """Return the number of runs of each length that advise training longer, and the converged runs."""
    advised = dict.fromkeys(EPISODES, 0)
    runs = []
    for seed in range(num_seeds):
        for length, episodes in EPISODES.items():
            settings = {"training.seed": seed, "training.num_episodes": episodes}
            with Experiment.start(build_config(config, settings)) as experiment:
                train_to_the_end(experiment)
                advised[length] += experiment.advice_to_continue() is not None
        runs.append(experiment.run.path)
    return advised, runs


def measure_adapting(config: Config, sources: list[Path]) -> dict[str, Any]:
    """Return each seed's curve from a fresh start and from its source, and each rule's share."""
    judge = Judge(config)
    results: dict[str, Any] = {"fresh": [], "adapted": []}
    for seed, source in enumerate(sources):
        seeded = config.with_value("training.seed", seed)
        results["fresh"].append(judge.curve(seeded))
        results["adapted"].append(judge.curve(seeded.with_value("training.initial_checkpoint", str(source))))
    rules = task_for(config).heuristics()
    return results | {"rules": {name: judge.share(rule()) for name, rule in rules.items()}}


def episodes_until(curve: dict[float, float], goal: float) -> float:
    """Return the episodes after which a curve first reaches ``goal``; infinity if it never does."""
    return min((episodes for episodes, share in curve.items() if share >= goal), default=math.inf)


def print_adapting(
    fresh: list[dict[float, float]], adapted: list[dict[float, float]], *, quick: bool
) -> None:
    """Print the first and last shares of each kind of start, and each seed's episodes until the goals."""
    for name, curves in {"fresh": fresh, "adapted": adapted}.items():
        first, last = ([100 * curve[end(curve)] for curve in curves] for end in (min, max))
        print(f"{name}: from {with_interval(first, 1)} % to {with_interval(last, 1)} %")
    goals = {
        f"{GOAL:.0%}": [GOAL] * len(fresh),
        "the fresh start's end": [curve[max(curve)] for curve in fresh],
    }
    for name, by_seed in goals.items():
        anew, continued = (
            list(map(episodes_until, curves, by_seed, strict=True)) for curves in (fresh, adapted)
        )
        missed = sum(continued) > TARGET_RATIO * sum(anew) and not quick
        print(f"episodes until {name}: fresh {anew}, adapted {continued}" + "; missed the target" * missed)


def main() -> None:
    """Measure, print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--quick", action="store_true", help="Train one seed on short episodes.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    num_seeds = 1 if options.quick else 10
    with tempfile.TemporaryDirectory() as folder:
        settings = {"training.output_dir": folder} | (QUICK if options.quick else {})
        advised, runs = measure_advice(build_config("fast", settings), num_seeds)
        results = measure_adapting(build_config("fast", settings | {"environment.num_agents": 20}), runs[:3])
    for length, count in advised.items():
        missed = (count > 1 if length == "converged" else not count) and not options.quick
        print(
            f"{length}: {count} of {num_seeds} runs advise training longer" + "; missed the target" * missed
        )
    print_adapting(results["fresh"], results["adapted"], quick=options.quick)
    best = max(results["rules"], key=results["rules"].get)
    print(f"best rule: {best}, at {100 * results['rules'][best]:.1f} %")
    if options.json is not None:
        options.json.write_text(json.dumps(results | {"advised": advised}, indent=2))


if __name__ == "__main__":
    main()
