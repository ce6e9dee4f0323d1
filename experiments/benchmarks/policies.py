"""Compare a policy per agent with a shared policy in time, and stacked with looped learning in quality.

Run it with ``python experiments/benchmarks/policies.py [--quick] [--json FILE]``; it takes three minutes.
The time is the CPU time of whole PPO iterations with 100 agents, which alternate in one process. The quality
is the team's mean reward after a complete run with 10 agents.
"""

import os

os.environ.setdefault("OMP_NUM_THREADS", "1")

import argparse
import json
import time
from contextlib import ExitStack
from pathlib import Path

import numpy as np

from camac_dra.config.config_loader import build_config
from camac_dra.training.algorithm import TrainingAlgorithm, make_algorithm
from camac_dra.training.algorithms.learner import total_env_steps
from camac_dra.training.algorithms.ppo import PPO
from camac_dra.training.evaluation.episodes import evaluate

TARGET = 1.3
AGENTS = 100
ROUNDS = {"fast": 7, "default": 3}  # by configuration
SEEDS = 3
TEST_EPISODES = 32
TEST_SEED = 1000


class LoopedPPO(PPO):
    """PPO without changes. As a subclass, it trains one policy after the other."""


def measure_ratios(name: str, agents: int, rounds: int) -> list[float]:
    """Return the time of an iteration with ``per_agent`` policies over that with a shared one, by round."""
    with ExitStack() as stack:
        algorithms = []
        for policies in ("per_agent", "shared"):
            config = build_config(name, {"environment.num_agents": agents, "training.policies": policies})
            algorithms.append(make_algorithm(config))
            stack.callback(algorithms[-1].stop)
        seconds = np.array([[time_iteration(each) for each in algorithms] for _ in range(1 + rounds)])
    return (seconds[1:, 0] / seconds[1:, 1]).tolist()  # the first round warms up


def time_iteration(algorithm: TrainingAlgorithm) -> float:
    """Return the CPU seconds of one iteration."""
    started = time.process_time()
    algorithm.train()
    return time.process_time() - started


def measure_reward(kind: str, seed: int, quick: bool) -> float:
    """Train ``per_agent`` policies with the ``model.type`` ``kind``, and return their mean test reward."""
    config = build_config(
        "fast", {"model.type": kind, "training.policies": "per_agent", "training.seed": seed}
    )
    algorithm = make_algorithm(config)
    while algorithm.counters.env_steps < (1 if quick else total_env_steps(config)):
        algorithm.train()
    algorithm.stop()
    return evaluate(algorithm.joint_policy(), config, TEST_EPISODES, TEST_SEED).means()["avg_reward"]


def main() -> None:
    """Measure the ratios and rewards, print them, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--quick", action="store_true", help="Use 10 agents, one seed and one iteration.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    agents, seeds = (10, 1) if options.quick else (AGENTS, SEEDS)
    results = {}
    for name, rounds in ROUNDS.items():
        results[name] = ratios = measure_ratios(name, agents, 1 if options.quick else rounds)
        missed = not options.quick and np.median(ratios) > TARGET
        print(
            f"{name}, {agents} agents: per_agent takes {np.median(ratios):.2f} times as long as shared "
            f"[{min(ratios):.2f}, {max(ratios):.2f}]"
            + (f"; missed the target of {TARGET}" if missed else ""),
            flush=True,
        )
    for label, kind in {"stacked": "actor_critic", "looped": f"{__name__}.LoopedPPO"}.items():
        results[label] = [measure_reward(kind, seed, options.quick) for seed in range(seeds)]
        print(f"reward by seed, {label}:", ", ".join(f"{reward:.1f}" for reward in results[label]))
    if options.json is not None:
        options.json.write_text(json.dumps(results, indent=2))


if __name__ == "__main__":
    main()
