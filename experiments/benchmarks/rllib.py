"""PPO in three ways: the project's own, RLlib's with arrays, and RLlib's as it is.

Run it with ``python experiments/benchmarks/rllib.py [--only PART] [--quick]``. Network, batches and
epochs are the same. First come agent-steps per processor second, learning included: the best of
several rounds, which alternate between the three in one process with one thread. Then the project's own
and RLlib's with arrays train 5 seeds each on the default problem, for equally many steps, and play the same
held-out episodes; figures are interquartile means of the share of the clairvoyant optimum, with stratified
bootstrap 95 % intervals (Agarwal et al. 2021).
"""

from __future__ import annotations

import os

os.environ.setdefault("OMP_NUM_THREADS", "1")
os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")

import argparse
import json
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from _training_runs import positive, train
from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.algorithms.ppo import PPOConfig

from camac_dra.rllib import PPOArrays, RLlibEnvironment, network_spec, policies
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.evaluation.comparison import compare
from camac_dra.training.evaluation.episodes import reference_points
from camac_dra.utils.cluster.ray_session import quiet_ray, ray_session
from camac_dra.utils.config.config_loader import build_config

AGENTS = (10, 100)
COPIES = {10: {"own": 32, "arrays": 32, "stock": 8}, 100: {"own": 4, "arrays": 4, "stock": 1}}
STEPS = 50  # of each copy in an iteration
MINIBATCH = 2000
ROUNDS = {False: 12, True: 1}
EPISODES = 400  # 800,000 agent-steps
TARGET_RATIO = 4.0
TARGET_POINTS = 3.0


def rllib(kind: type[PPOConfig], agents: int, copies: int) -> Algorithm:
    """Return RLlib's PPO with the settings of the project's."""
    problem = {"num_agents": agents}
    rows = copies * STEPS * agents
    config = kind().environment(RLlibEnvironment, env_config=problem, disable_env_checking=True)
    config.multi_agent(**policies(problem), count_steps_by="agent_steps")
    config.rl_module(rl_module_spec=network_spec())
    config.env_runners(num_env_runners=0, num_envs_per_env_runner=copies)
    config.training(lr=1e-3, gamma=0.95, lambda_=0.9, clip_param=0.2, use_kl_loss=False, entropy_coeff=0.01)
    config.training(vf_clip_param=float("inf"), vf_loss_coeff=0.5, grad_clip=0.5, grad_clip_by="global_norm")
    config.training(num_epochs=4, minibatch_size=MINIBATCH, train_batch_size_per_learner=rows)
    return config.build_algo()


def steps_of(algorithm: Algorithm) -> int:
    """Train once; return how many agent-steps were learned from."""
    return int(sum(algorithm.train()["env_runners"]["num_agent_steps_sampled"].values()))


def rates(agents: int, rounds: int) -> dict[str, float]:
    """Return agent-steps per processor second of each way."""
    copies = COPIES[agents]
    sizes = {"num_envs": copies["own"], "fragment_length": STEPS, "batch_size": MINIBATCH}
    own = make_algorithm(build_config({"environment": {"num_agents": agents}, "training": sizes}))
    arrays = rllib(PPOArrays, agents, copies["arrays"])
    stock = rllib(PPOConfig, agents, copies["stock"])

    def train_own() -> int:
        before = own.counters.agent_steps
        own.train()
        return own.counters.agent_steps - before

    ways: dict[str, Callable[[], int]] = {
        "own": train_own,
        "arrays": lambda: steps_of(arrays),
        "stock": lambda: steps_of(stock),
    }
    best = dict.fromkeys(ways, 0.0)
    for _ in range(1 + rounds):  # the first one is for warming up, and never the best
        for name, train_once in ways.items():
            start = time.process_time()
            steps = train_once()
            best[name] = max(best[name], steps / (time.process_time() - start))
    for algorithm in (own, arrays, stock):
        algorithm.stop()
    return best


def shares(trainer: str, seeds: int, quick: bool, folder: str) -> dict[str, Any]:
    """Return the share of the optimum that seeds of a trainer reach after equally many steps."""
    trained = []
    for seed in range(seeds):
        given = {"trainer": trainer, "seed": seed, "output_dir": folder, "name": f"{trainer}_{seed}"}
        sizes = {"num_episodes": 32, "evaluation_episodes": 4} if quick else {"num_episodes": EPISODES}
        config = build_config({"training": {**given, **sizes}})
        policy, took = train(config)
        trained.append(policy)
        print(
            f"{trainer}, seed {seed}: {took['agent_steps']:,} agent-steps in {took['seconds']:.0f} s",
            flush=True,
        )
    problem = config.held_out()
    episodes = config.training.evaluation_episodes
    seed = config.training.evaluation_seed
    found = compare(trained, problem, episodes, seed, reference_points(problem, episodes, seed))
    row = found.rows["trained"]
    assert row.interval is not None
    return {"estimate": row.interval.estimate, "low": row.interval.low, "high": row.interval.high}


def main() -> None:
    """Measure, print, write."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument(
        "--seeds", type=positive(int), metavar="N", help="of the part on learning (default: 5)"
    )
    parser.add_argument("--only", choices=("speed", "learning"), help="one of the two parts")
    parser.add_argument("--quick", action="store_true", help="a minute: one seed, few steps and rounds")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the figures to FILE")
    options = parser.parse_args()
    speed = options.only != "learning"
    learning = options.only != "speed"
    torch.set_num_threads(1)
    quiet_ray()
    figures: dict[str, Any] = {"rates": {}, "shares": {}}
    with ray_session(1), tempfile.TemporaryDirectory() as folder:
        for agents in AGENTS[: 1 if options.quick else None] if speed else ():
            found = figures["rates"][agents] = rates(agents, ROUNDS[options.quick])
            ratio = found["arrays"] / found["stock"]
            print(f"{agents} agents, agent-steps per processor second:")
            for name, rate in found.items():
                print(f"  {name:8}{rate:10,.0f}, {rate / found['stock']:.1f} times RLlib's as it is")
            print(
                f"{'met   ' if ratio >= TARGET_RATIO else 'MISSED'}  arrays: at least {TARGET_RATIO:g} times"
            )
        for trainer in ("own", "rllib") if learning else ():
            found = figures["shares"][trainer] = shares(
                trainer, options.seeds or (1 if options.quick else 5), options.quick, folder
            )
            print(
                f"{trainer}: {found['estimate']:.1%} [{found['low']:.1%}, {found['high']:.1%}] of the optimum"
            )
    if learning:
        apart = 100.0 * abs(figures["shares"]["own"]["estimate"] - figures["shares"]["rllib"]["estimate"])
        met = apart <= TARGET_POINTS
        print(f"{'met   ' if met else 'MISSED'}  at most {TARGET_POINTS:g} points apart: {apart:.1f}")
    if options.json is not None:
        options.json.write_text(json.dumps(figures, indent=2))


if __name__ == "__main__":
    main()
