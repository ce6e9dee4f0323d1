"""Compare RLlib's PPO with two learners that sample, and without any.

Run it with ``python experiments/benchmarks/learners.py [--only PROBLEM ...] [--quick] [--json FILE]`` in the
project's folder, on two idle cores. All settings take turns by iteration, so that a change in the machine's
speed affects them equally. Times leave out the start, the first iteration and validation.

- same: two learners divide the iteration and the minibatches.
- twice: each learner has an iteration and minibatches of the original size.
- ceiling: two independent runs at once, which exchange nothing.
- own: the project's own trainer with two workers, if it can train the problem.
"""

import os

os.environ.setdefault("OMP_NUM_THREADS", "1")

import argparse
import json
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import ray
import torch
from _intervals import with_interval
from scaling import PAIR_TIMEOUT, THOUSAND_AGENTS, TimedTraining

from camac_dra.cluster.ray_session import quiet_ray, ray_session
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment.dynamics_api import fit_run_to_data
from camac_dra.rllib.failures import on_learners
from camac_dra.rllib.runs import RLlibTraining

ROOT = Path(__file__).resolve().parents[2]
SEEDS = 3
EXCHANGES = 200
AIMS = {"same": 0.85, "twice": 0.93}  # as shares of the ceiling
# Per problem: the configuration, its overrides, and the number of timed iterations.
PROBLEMS: dict[str, tuple[Any, dict[str, Any], int]] = {
    "talking_shop": ("talking_shop", {}, 8),
    "junction": (ROOT / "examples" / "junction.yaml", {}, 8),
    "1000_agents": ("default", {**THOUSAND_AGENTS, "training.batch_size": 8192}, 4),
}


def time_exchange(learner: Any) -> tuple[int, float]:
    """Return the bytes of a learner's gradient, and the seconds of its all-reduce without stragglers."""
    weights = [weight for module in learner.module.values() for weight in module.parameters()]
    gradient = torch.zeros(sum(weight.numel() for weight in weights))
    torch.distributed.barrier()
    started = time.perf_counter()
    for _ in range(EXCHANGES):
        torch.distributed.all_reduce(gradient)
    return gradient.nbytes, (time.perf_counter() - started) / EXCHANGES


def settings_of(problem: str, seed: int) -> dict[str, Config]:
    """Return the configurations to compare."""
    name, overrides, _ = PROBLEMS[problem]

    def build(**training: Any) -> Config:
        changes = {f"training.{key}": value for key, value in (training | {"seed": seed}).items()}
        return fit_run_to_data(build_config(name, overrides | changes))

    alone = build(trainer="rllib")
    assert alone.training.total_envs is not None
    doubled = {"total_envs": 2 * alone.training.total_envs, "batch_size": 2 * alone.training.batch_size}
    configs = {"none": alone, "same": build(trainer="rllib", num_learners=2)}
    configs["twice"] = build(trainer="rllib", num_learners=2, **doubled)
    return configs | ({"own": build(num_workers=2)} if problem == "1000_agents" else {})


def measure(problem: str, seed: int, iterations: int) -> dict[str, float]:
    """Return one seed's speedups in steps per second, and the cost of an iteration and of an exchange."""
    configs = settings_of(problem, seed)
    pair: list[Any] = [ray.remote(num_cpus=0)(TimedTraining).remote(configs["none"]) for _ in range(2)]
    ray.get([each.is_complete.remote() for each in pair], timeout=PAIR_TIMEOUT)  # waits for their start
    trainings = {}
    with ExitStack() as stack:
        for name, config in configs.items():
            trainings[name] = TimedTraining(config)
            stack.callback(trainings[name].algorithm.stop)
        for _ in range(iterations):
            for training in trainings.values():
                training.iterate()
            ray.get([each.iterate.remote() for each in pair], timeout=PAIR_TIMEOUT)
        divided = trainings["same"].algorithm
        assert isinstance(divided, RLlibTraining)
        size, exchange = on_learners(divided.rllib, time_exchange)[0]
        runs = {name: training.finish() for name, training in trainings.items()}
    rates = {name: run.env_steps / run.iterations / run.iteration for name, run in runs.items()}
    independent = ray.get([each.finish.remote() for each in pair], timeout=PAIR_TIMEOUT)
    rates["ceiling"] = sum(run.env_steps / run.iterations / run.iteration for run in independent)
    speedups = {name: rate / rates["none"] for name, rate in rates.items() if name != "none"}
    return speedups | {"seconds": runs["none"].iteration, "bytes": size, "exchange_ms": 1e3 * exchange}


def report(problem: str, seeds: list[dict[str, float]]) -> None:
    """Print a problem's figures, with 95 % intervals over the seeds."""
    print(f"{problem}:")
    for name in seeds[0]:
        print(f"  {name}: {with_interval([each[name] for each in seeds], 2)}")
    for name, aim in AIMS.items():
        shares = [each[name] / each["ceiling"] for each in seeds]
        print(f"  {name}, as a share of the ceiling: {with_interval(shares, 2)}, aim {aim}", flush=True)
    if "own" in seeds[0]:
        print(f"  time against our trainer's: {with_interval([s['own'] / s['same'] for s in seeds], 2)}")


def main() -> None:
    """Measure the selected problems, print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--only", choices=PROBLEMS, nargs="+", help="Measure only these problems.")
    parser.add_argument("--quick", action="store_true", help="Time two iterations of the main job.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    sys.path.append(str(ROOT))  # for the junction
    os.environ["PYTHONPATH"] = os.pathsep.join(sys.path)
    quiet_ray()
    results = {}
    with ray_session(8):
        for problem in options.only or (["talking_shop"] if options.quick else PROBLEMS):
            iterations = 2 if options.quick else PROBLEMS[problem][2]
            seeds = range(1 if options.quick else SEEDS)
            results[problem] = [measure(problem, seed, iterations) for seed in seeds]
            report(problem, results[problem])
    if options.json is not None:
        options.json.write_text(json.dumps(results, indent=2))


if __name__ == "__main__":
    main()
