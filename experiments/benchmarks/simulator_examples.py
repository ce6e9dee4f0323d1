"""The examples in experiments/simulators/, against rules and stock RLlib: the tables in docs/results.md.

    pip install mobile-env==2.1.0
    pip install libsumo==1.28.0 traci==1.28.0 sumolib==1.28.0 sumo-data==1.28.0 sumo-rl==1.4.5
    python experiments/benchmarks/simulator_examples.py [--only cologne]

Each example trains without and with neighbours, in a new process for each seed. All policies play the same
test episodes. A result is kept in --output as soon as it is complete, so the same command continues a stopped
one.

The test has 20 episodes in cologne and 100 in cells, of which random and untrained agents play only the first
2 and 20. A lead's interval combines Student's over seeds with that over episodes.

cologne has 8 signals and 2,046 trips, on libsumo in processes of its own, whose CPU time is included. Every
ten seconds, a signal chooses its green phase. For each phase, it sees the vehicles that would pass, by
distance up to 150 m, so it knows where they will turn. Its reward is the time that vehicles lose at it.
greedy serves the most vehicles within 50 m. look_ahead also counts those up to 100 m, and favours moving
ones. Neighbours are signals that trips pass one after the other. Episodes differ only in how the trips are
driven.

cells is mobile-small-ma-v0 of mobile-env, through its own MultiAgentEnv, and all phones are neighbours. The
example seeds it, caches its path losses, and pays each phone its utility less what it costs the others.
strongest_cell uses one cell. spare_cells adds any that no other phone uses. Stock RLlib's PPO gets the same
environment, steps and settings, but does not normalise observations or returns. Its score is the better of
its sampled and most likely actions.

The rules see what agents without neighbours see. look_ahead and spare_cells are the best of about 30 and 20
variants on validation episodes. PPO's settings are the best of two and four trials on seed 10, and are not
tuned for neighbours. It all takes up to 1.3 CPU hours. libsumo's warning about pyarrow's version is harmless.

[4] Ault and Sharon, "Reinforcement Learning Benchmarks for Traffic Signal Control", 2021: Pi-Star-Lab/RESCO
at commit fc65e91, resco_benchmark/utils/avg_timeLoss.py, the last 10 of 1,400 episodes. It is not like for
like: SUMO's version, the signals' logic and the observations differ, and its greedy rule has 21.9.
"""

import argparse
import hashlib
import importlib.util
import json
import multiprocessing
import os
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
from _training_runs import positive, train
from scipy import stats
from third_party import HEADINGS, HERE, Result, Task, table_row

from camac_dra.cluster.ray_session import ray_session
from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.config.schema import Config
from camac_dra.environment.score_metric import ScoreMetric
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.training.evaluation.third_party.comparison import load_baselines, run_baseline, run_policy
from camac_dra.training.evaluation.third_party.random_play import RandomPolicy
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.files import atomic_write_bytes, json_bytes

EXAMPLES_FOLDER = HERE.parent / "simulators"
QUICK = {
    "training.num_episodes": 1,
    "training.total_envs": 1,
    "training.evaluation_episodes": 1,
    "training.batch_size": 25,
}
RULES = "rules"
STOCK = "stock RLlib"


@dataclass(frozen=True)
class Example:
    """A simulator. Every seed should come within the share ``slack`` of the score of ``target_rule``."""

    packages: tuple[str, ...]
    published: str
    target_rule: str
    slack: float
    test_episodes: int
    control_episodes: int  # the first of those, for random and untrained agents. Their jams are slow to run
    against_rllib: bool = False


EXAMPLES = {
    "cologne": Example(("libsumo", "sumo_rl"), "IPPO 22.5 in 504,000 steps [4]", "greedy", 0.05, 20, 2),
    "cells": Example(("mobile_env",), "none found", "spare_cells", 0, 100, 20, against_rllib=True),
}


def cpu_seconds() -> float:
    """Return the CPU time of this process, and of its children that have ended."""
    return sum(os.times()[:4])


def scores_of(run: Callable[..., Any], *subject: Any, config: Config, episodes: int) -> list[float]:
    """Return the deciding metric of each test episode. ``run`` is `run_policy` or `run_baseline`."""
    returns = run(
        *subject, ThirdPartyFactory.of(config.environment), episodes, config.training.evaluation_seed
    )
    return returns.metrics[config.environment.score_metric].tolist()


def run_rules(config: Config, example: Example) -> Result:
    """Return the scores of random actions and of each baseline, by name."""
    result = {
        "random": scores_of(run_policy, RandomPolicy(), config=config, episodes=example.control_episodes)
    }
    for name, rule in load_baselines(config.environment).items():
        result[name] = scores_of(run_baseline, name, rule, config=config, episodes=example.test_episodes)
    return result


def run_own(config: Config, example: Example) -> Result:
    """Train one seed. CPU time covers set-up, training and validation, with the simulators' processes."""
    with tempfile.TemporaryDirectory() as folder:
        started = cpu_seconds()
        policy, run = train(config.with_value("training.output_dir", folder))
        seconds = cpu_seconds() - started
    untrained = with_starting_weights(policy)
    return {
        "scores": scores_of(run_policy, policy, config=config, episodes=example.test_episodes),
        "untrained": scores_of(run_policy, untrained, config=config, episodes=example.control_episodes),
        "steps": run["env_steps"],
        "cpu_seconds": seconds,
    }


def run_stock(config: Config, example: Example) -> Result:
    """Train RLlib's PPO with the same settings, and keep its better action mode. Ray's start is not timed."""
    from _stock_rllib import train_stock_ppo

    with ray_session(1):
        started = cpu_seconds()
        modes, steps = train_stock_ppo(config)
        seconds = cpu_seconds() - started
    tests = [
        scores_of(run_baseline, STOCK, act, config=config, episodes=example.test_episodes) for act in modes
    ]
    best = max if config.environment.score_mode == "max" else min
    return {"scores": best(tests, key=sum), "steps": steps, "cpu_seconds": seconds}


def save(run: Callable[[Config, Example], Result], config: Config, example: Example, path: Path) -> None:
    """Write the result of ``run``."""
    atomic_write_bytes(path, json_bytes(run(config, example)))


def run_missing(name: str, args: argparse.Namespace, folder: Path) -> dict[str, list[Result]]:
    """Run whatever has no result in ``folder`` yet, and return an example's results by row and seed."""
    example = replace(EXAMPLES[name], test_episodes=2, control_episodes=1) if args.quick else EXAMPLES[name]
    seeds = range(1 if args.quick else args.seeds)
    jobs = [(RULES, run_rules, name, 0)]
    jobs += [(row, run_own, row, seed) for row in (name, f"{name}_neighbours") for seed in seeds]
    jobs += [(STOCK, run_stock, name, seed) for seed in seeds if example.against_rllib]
    paths: dict[str, list[Path]] = {}
    with ProcessPoolExecutor(args.jobs, multiprocessing.get_context("spawn"), max_tasks_per_child=1) as pool:
        pending = []
        for row, run, file, seed in jobs:
            overrides = {"training.seed": seed, **(QUICK if args.quick else {})}
            config = build_config(EXAMPLES_FOLDER / f"{file}.yaml", overrides)
            digest = hashlib.sha256(as_yaml(config).encode()).hexdigest()[:8]  # new settings, new run
            path = folder / f"{file}_{run.__name__}_{seed}_{digest}.json"
            paths.setdefault(row, []).append(path)
            if not path.exists():
                pending.append(pool.submit(save, run, config, example, path))
        try:
            for count, future in enumerate(pending, 1):
                future.result()
                print(f"{name}: {count} of {len(pending)} runs done", file=sys.stderr)
        finally:
            pool.shutdown(cancel_futures=True)
    return {row: [json.loads(path.read_text()) for path in paths[row]] for row in paths}


def lead(gains: np.ndarray) -> str:
    """Describe paired gains (seeds, episodes). The 95 % interval adds Student's over each axis in squares."""
    means = [gains.mean(axis) for axis in (0, 1)]
    if min(gains.shape) < 2:
        return f"{gains.mean():+.3g}"
    margin = np.hypot(*(stats.t.ppf(0.975, len(values) - 1) * stats.sem(values) for values in means))
    verdict = "no lead" if abs(gains.mean()) <= margin else "win" if gains.mean() > 0 else "loss"
    return f"{gains.mean():+.3g} ± {margin:.2g}: {verdict}"


def result_rows(name: str, results: dict[str, list[Result]], metric: ScoreMetric) -> list[str]:
    """Return an example's rows for the table of all results."""
    example = EXAMPLES[name]
    rules = {rule: float(np.mean(scores)) for rule, scores in results[RULES][0].items()}
    target = rules[example.target_rule] - metric.sign * example.slack * abs(rules[example.target_rule])
    task = Task(example.published, target, sign=metric.sign)
    rows = []
    for row in (row for row in results if row != RULES):
        runs = [{**run, "score": np.mean(run["scores"]), "random": rules["random"]} for run in results[row]]
        rows.append(
            table_row(f"{name}, {STOCK}", runs, Task("–")) if row == STOCK else table_row(row, runs, task)
        )
    return rows


def rival_rows(name: str, results: dict[str, list[Result]], metric: ScoreMetric) -> list[str]:
    """Return a row for each rival: its score, and our lead over it without and with neighbours."""
    ours = {row: np.array([run["scores"] for run in results[row]]) for row in (name, f"{name}_neighbours")}
    rivals = {rule: np.array([scores]) for rule, scores in results[RULES][0].items() if rule != "random"}
    if STOCK in results:
        rivals[STOCK] = np.array([run["scores"] for run in results[STOCK]])
    rows = [
        [rival, f"{theirs.mean():.3g}", *(lead(metric.sign * (scores - theirs)) for scores in ours.values())]
        for rival, theirs in rivals.items()
    ]
    alone, together = ours.values()
    rows.append(["no neighbours", f"{alone.mean():.3g}", "–", lead(metric.sign * (together - alone))])
    untrained = (np.mean([run["untrained"] for run in results[row]]) for row in ours)
    rows.append(["untrained", "{:.4g}; with neighbours {:.4g}".format(*untrained), "–", "–"])
    return [f"| {name} | {' | '.join(row)} |" for row in rows]


def main() -> None:
    """Complete the unfinished runs, and print the tables."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", nargs="+", choices=list(EXAMPLES), default=list(EXAMPLES))
    parser.add_argument("--seeds", type=positive(int), default=3)
    parser.add_argument("--jobs", type=positive(int), default=2, help="runs at a time")
    parser.add_argument("--output", type=Path, default=Path("runs/simulators"), help="folder of results")
    parser.add_argument("--quick", action="store_true", help="one episode of one seed; keeps no results")
    parser.add_argument("--json", type=Path)
    args = parser.parse_args()
    results = {}
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch) if args.quick else args.output
        folder.mkdir(parents=True, exist_ok=True)
        for name in args.only:
            if all(map(importlib.util.find_spec, EXAMPLES[name].packages)):
                results[name] = run_missing(name, args, folder)
            else:
                print(f"{name}: not run, its simulator is not installed (see --help)")
    rival_headings = ["task", "rival", "its score", "our lead", "our lead with neighbours"]
    for headings, rows in ((HEADINGS, result_rows), (rival_headings, rival_rows)):
        print(f"\n| {' | '.join(headings)} |\n{'|---' * len(headings)}|")
        for name, runs in results.items():
            metric = ScoreMetric.of(build_config(EXAMPLES_FOLDER / f"{name}.yaml").environment)
            assert metric is not None
            print(*rows(name, runs, metric), sep="\n")
    if args.json is not None:
        atomic_write_bytes(args.json, json_bytes({"results": results}))


if __name__ == "__main__":
    main()
