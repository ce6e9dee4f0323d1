"""Compare three PPO implementations: the project's, RLlib's with array sampling, and stock RLlib.

Run it with ``python experiments/benchmarks/rllib.py [--only PART] [--quick]``. All three use the same
network, batches and epochs. The speed part measures agent-steps per CPU second, including learning. It takes
the best of several rounds, which alternate between the three in one single-threaded process.

The learning part trains the first two on the default problem, with 5 seeds each and the same number of steps,
and evaluates them on the same held-out episodes. Scores are interquartile means of the share of the
clairvoyant optimum, with stratified bootstrap 95 % intervals (Agarwal et al. 2021).
"""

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

from camac_dra.cluster.ray_session import quiet_ray, ray_session
from camac_dra.config.config_loader import build_config
from camac_dra.rllib import PPOArrays, RLlibEnvironment, network_spec, policies
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.evaluation.comparison import compare
from camac_dra.training.evaluation.episodes import reference_points

AGENTS = (10, 100)
NUM_ENVS = {10: {"own": 32, "arrays": 32, "stock": 8}, 100: {"own": 4, "arrays": 4, "stock": 1}}
STEPS = 50  # per environment and iteration
MINIBATCH = 2000
ROUNDS = {False: 12, True: 1}
EPISODES = 400  # 800,000 agent-steps
TARGET_RATIO = 4.0
TARGET_POINTS = 3.0


def build_rllib_ppo(kind: type[PPOConfig], agents: int, num_envs: int) -> Algorithm:
    """Build RLlib's PPO with the same settings as the project's PPO."""
    problem = {"num_agents": agents}
    rows = num_envs * STEPS * agents
    config = kind().environment(RLlibEnvironment, env_config=problem, disable_env_checking=True)
    config.multi_agent(**policies(problem), count_steps_by="agent_steps")
    config.rl_module(rl_module_spec=network_spec())
    config.env_runners(num_env_runners=0, num_envs_per_env_runner=num_envs)
    config.training(lr=1e-3, gamma=0.95, lambda_=0.9, clip_param=0.2, use_kl_loss=False, entropy_coeff=0.01)
    config.training(vf_clip_param=float("inf"), vf_loss_coeff=0.5, grad_clip=0.5, grad_clip_by="global_norm")
    config.training(num_epochs=4, minibatch_size=MINIBATCH, train_batch_size_per_learner=rows)
    return config.build_algo()


def train_iteration(algorithm: Algorithm) -> int:
    """Run one training iteration, and return the number of agent-steps sampled."""
    return int(sum(algorithm.train()["env_runners"]["num_agent_steps_sampled"].values()))


def measure_rates(agents: int, rounds: int) -> dict[str, float]:
    """Return each implementation's agent-steps per CPU second."""
    num_envs = NUM_ENVS[agents]
    sizes = {"num_envs": num_envs["own"], "fragment_length": STEPS, "batch_size": MINIBATCH}
    own = make_algorithm(build_config({"environment": {"num_agents": agents}, "training": sizes}))
    arrays = build_rllib_ppo(PPOArrays, agents, num_envs["arrays"])
    stock = build_rllib_ppo(PPOConfig, agents, num_envs["stock"])

    def train_own() -> int:
        before = own.counters.agent_steps
        own.train()
        return own.counters.agent_steps - before

    trainers: dict[str, Callable[[], int]] = {
        "own": train_own,
        "arrays": lambda: train_iteration(arrays),
        "stock": lambda: train_iteration(stock),
    }
    best = dict.fromkeys(trainers, 0.0)
    for _ in range(1 + rounds):  # the first round is a warm-up, so it is never the fastest
        for name, train_once in trainers.items():
            start = time.process_time()
            steps = train_once()
            best[name] = max(best[name], steps / (time.process_time() - start))
    for algorithm in (own, arrays, stock):
        algorithm.stop()
    return best


def measure_share(trainer: str, seeds: int, quick: bool, folder: str) -> dict[str, Any]:
    """Train several seeds with one trainer, and return their share of the optimum with its interval."""
    trained = []
    for seed in range(seeds):
        run_settings = {"trainer": trainer, "seed": seed, "output_dir": folder, "name": f"{trainer}_{seed}"}
        sizes = {"num_episodes": 32, "evaluation_episodes": 4} if quick else {"num_episodes": EPISODES}
        config = build_config({"training": {**run_settings, **sizes}})
        policy, stats = train(config)
        trained.append(policy)
        print(
            f"{trainer}, seed {seed}: {stats['agent_steps']:,} agent-steps in {stats['seconds']:.0f} s",
            flush=True,
        )
    problem = config.held_out()
    episodes = config.training.evaluation_episodes
    seed = config.training.evaluation_seed
    comparison = compare(trained, problem, episodes, seed, reference_points(problem, episodes, seed))
    row = comparison.rows["trained"]
    assert row.interval is not None
    return {"estimate": row.interval.estimate, "low": row.interval.low, "high": row.interval.high}


def main() -> None:
    """Run the selected parts, print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument(
        "--seeds", type=positive(int), metavar="N", help="Train N seeds in the learning part (default: 5)."
    )
    parser.add_argument("--only", choices=("speed", "learning"), help="Run only this part.")
    parser.add_argument(
        "--quick", action="store_true", help="Finish in a minute, with one seed and few steps and rounds."
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    speed = options.only != "learning"
    learning = options.only != "speed"
    torch.set_num_threads(1)
    quiet_ray()
    results: dict[str, Any] = {"rates": {}, "shares": {}}
    with ray_session(1), tempfile.TemporaryDirectory() as folder:
        for agents in AGENTS[: 1 if options.quick else None] if speed else ():
            measured = results["rates"][agents] = measure_rates(agents, ROUNDS[options.quick])
            ratio = measured["arrays"] / measured["stock"]
            print(f"{agents} agents, agent-steps per CPU second:")
            for name, rate in measured.items():
                print(f"  {name:8}{rate:10,.0f}, {rate / measured['stock']:.1f} times stock RLlib")
            print(
                f"{'met   ' if ratio >= TARGET_RATIO else 'MISSED'}  "
                f"array sampling is at least {TARGET_RATIO:g} times as fast as stock RLlib"
            )
        for trainer in ("own", "rllib") if learning else ():
            measured = results["shares"][trainer] = measure_share(
                trainer, options.seeds or (1 if options.quick else 5), options.quick, folder
            )
            print(
                f"{trainer}: {measured['estimate']:.1%} "
                f"[{measured['low']:.1%}, {measured['high']:.1%}] of the optimum"
            )
    if learning:
        gap = 100.0 * abs(results["shares"]["own"]["estimate"] - results["shares"]["rllib"]["estimate"])
        met = gap <= TARGET_POINTS
        print(
            f"{'met   ' if met else 'MISSED'}  scores differ by at most {TARGET_POINTS:g} points: {gap:.1f}"
        )
    if options.json is not None:
        options.json.write_text(json.dumps(results, indent=2))


if __name__ == "__main__":
    main()
