"""Compare training with two workers and without workers.

Run it with ``python experiments/benchmarks/scaling.py [--only PROBLEM] [--quick] [--json FILE]`` on two idle
cores. Both settings train for the same number of steps, in iterations of the same size. The final policies
are scored on the same validation episodes, which no checkpoint selection has used. All settings take
turns by iteration, so that a change in the machine's speed affects them equally.

The ceiling is the speedup of two independent trainings of half size that run at once. It shows what is left
after the work that cannot be divided, and after the cores' competition for caches and memory.
"""

import os

os.environ.setdefault("OMP_NUM_THREADS", "1")

import argparse
import json
import math
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import numpy as np
import ray
from _intervals import with_interval

from camac_dra.cluster.ray_session import quiet_ray, ray_session
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.algorithms.learner import total_env_steps
from camac_dra.training.evaluation.comparison import validate

TARGET = 1.5
SEEDS = 3
PAIR_TIMEOUT = 600.0
THOUSAND_AGENTS = {
    "environment.num_agents": 1000,
    "environment.topology": "ring",
    "environment.max_episode_length": 20,
    "training.total_envs": 4,  # the default for this problem
    "training.num_episodes": 30,
    "training.evaluation_episodes": 4,
}
SMALL_SPREAD = {  # iterations that are short enough for several in a minute
    "model.learning_rate": 0.002,
    "training.total_envs": 32,
    "training.fragment_length": 50,
    "training.batch_size": 1024,
    "training.num_epochs": 8,
}
# Per problem: the configuration, and overrides that make it train for less than a minute without workers.
PROBLEMS: dict[str, tuple[str | None, dict[str, Any]]] = {
    "1000_agents": ("default", THOUSAND_AGENTS),
    "1000_agents_advised": ("default", {**THOUSAND_AGENTS, "training.batch_size": 8192}),
    "pettingzoo_large": (
        "simple_spread",
        {
            "environment.factory_options": {"N": 8},
            **SMALL_SPREAD,
            "training.batch_size": 4096,
            "training.num_episodes": 256,
            "training.evaluation_episodes": 20,
        },
    ),
    "pettingzoo": ("simple_spread", {**SMALL_SPREAD, "training.num_episodes": 640}),
    "evolution_large": (
        "evolution",
        {"training.total_envs": 1024, "training.population": 128, "training.num_episodes": 5120},
    ),
    "evolution": ("evolution", {"training.total_envs": 256, "training.num_episodes": 2560}),
    "default": (None, {"training.total_envs": 32, "training.num_episodes": 128}),
    "per_agent": (
        None,
        {"training.total_envs": 32, "training.num_episodes": 96, "training.policies": "per_agent"},
    ),
    "market": ("market", {"training.total_envs": 10, "training.num_episodes": 50}),
}
WITH_TARGET = ("1000_agents_advised", "pettingzoo_large", "evolution_large")


@dataclass(frozen=True)
class Run:
    """The times in seconds of one training run, and the score of its final policy."""

    startup: float  # until the end of the first iteration
    iteration: float  # mean of the others
    iterations: int
    env_steps: int
    score: float


class TimedTraining:
    """One seed's training, which advances by one iteration at a time."""

    def __init__(self, config: Config) -> None:
        """Start the training, and run its first iteration."""
        started = time.perf_counter()
        self._config = config
        self.algorithm = make_algorithm(config)
        self.algorithm.train()
        self._startup = time.perf_counter() - started
        self._seconds: list[float] = []

    def is_complete(self) -> bool:
        """Return whether all steps have been trained."""
        return self.algorithm.counters.env_steps >= total_env_steps(self._config)

    def iterate(self) -> None:
        """Run and time one iteration."""
        started = time.perf_counter()
        self.algorithm.train()
        self._seconds.append(time.perf_counter() - started)

    def finish(self) -> Run:
        """Stop the training, and return its times. Only a complete run is scored."""
        score = math.nan
        if self.is_complete():
            score = validate(self._config, self.algorithm.joint_policy())["score"]
        self.algorithm.stop()
        counters = self.algorithm.counters
        return Run(
            self._startup, float(np.mean(self._seconds)), counters.iterations, counters.env_steps, score
        )


def half_size(config: Config) -> Config:
    """Return a configuration whose iterations hold the work of one of two workers."""
    training = config.training
    assert training.total_envs is not None
    halved = config.with_value("training.total_envs", training.total_envs // 2)
    return halved.with_value("training.batch_size", training.batch_size // 2)


def measure_seed(config: Config, *, quick: bool) -> dict[str, list[Run]]:
    """Return one seed's runs: without workers, with two, and a pair at half size."""
    trainings = {
        "none": TimedTraining(config),
        "two": TimedTraining(config.with_value("training.num_workers", 2)),
    }
    pair: list[Any] = [ray.remote(num_cpus=0)(TimedTraining).remote(half_size(config)) for _ in range(2)]
    ray.get([each.is_complete.remote() for each in pair], timeout=PAIR_TIMEOUT)  # waits for their start
    while True:
        for training in trainings.values():
            training.iterate()
        ray.get([each.iterate.remote() for each in pair], timeout=PAIR_TIMEOUT)
        if quick or trainings["none"].is_complete():
            break
    runs = {key: [training.finish()] for key, training in trainings.items()}
    assert runs["none"][0].env_steps == runs["two"][0].env_steps
    return {**runs, "pair": ray.get([each.finish.remote() for each in pair], timeout=PAIR_TIMEOUT)}


def measure(problem: str, *, quick: bool) -> dict[str, list[Run]]:
    """Return the runs of all seeds, with the keys of `measure_seed`."""
    name, overrides = PROBLEMS[problem]
    by_seed = [
        measure_seed(build_config(name, {**overrides, "training.seed": seed}), quick=quick)
        for seed in range(1 if quick else SEEDS)
    ]
    return {key: [run for runs in by_seed for run in runs[key]] for key in by_seed[0]}


def mean_iteration(runs: list[Run]) -> float:
    """Return the mean seconds per iteration."""
    return float(np.mean([run.iteration for run in runs]))


def report(problem: str, runs: dict[str, list[Run]], *, quick: bool) -> None:
    """Print a problem's measured and computed figures."""
    pairs = list(zip(runs["none"], runs["two"], strict=True))
    speedups = [none.iteration / two.iteration for none, two in pairs]
    missed = not quick and problem in WITH_TARGET and np.mean(speedups) < TARGET
    remark = f"; missed the target of {TARGET}" * bool(missed)
    ceiling = mean_iteration(runs["none"]) / mean_iteration(runs["pair"])
    print(
        f"{problem}: {with_interval(speedups, 2)} times the steps per second, ceiling {ceiling:.2f}{remark}"
    )
    for key in ("none", "two"):
        total = np.mean([run.startup + (run.iterations - 1) * run.iteration for run in runs[key]])
        score = with_interval([run.score for run in runs[key]], 1)
        print(f"  {key:4} workers: score {score} after {total:.1f} s, including the workers' start")


def main() -> None:
    """Measure the selected problems, print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--only", choices=PROBLEMS, nargs="+", help="Measure only these problems.")
    parser.add_argument("--quick", action="store_true", help="Run two iterations of the default problem.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    results = {}
    quiet_ray()
    started = time.perf_counter()
    with ray_session(2):
        print(f"Ray started in {time.perf_counter() - started:.1f} s")
        for problem in options.only or (["default"] if options.quick else PROBLEMS):
            runs = measure(problem, quick=options.quick)
            report(problem, runs, quick=options.quick)
            results[problem] = {key: [asdict(run) for run in each] for key, each in runs.items()}
    if options.json is not None:
        options.json.write_text(json.dumps(results, indent=2))


if __name__ == "__main__":
    main()
