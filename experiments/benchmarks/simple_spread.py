"""Speed on simple_spread: our side of the comparison with JaxMARL in docs/results.md.

    pip install vmas 'mpe2>=1.2,<1.3'
    python experiments/benchmarks/simple_spread.py [--parts check split curves] [--rival_return R]

check: how far experiments/batched_spread.py is from mpe2 in the same states with the same actions.
split: the CPU time of a training step, divided into the simulator, learning, and the adapter with acting.
curves: the time from the start of the command until its training return has covered 90 % of the way from
random play to the better final return, ours or --rival_return. Returns are those of the training episodes,
with sampled actions, averaged over the latest five iterations (1,280 episodes).

The task is mpe2's simple_spread_v4: 3 agents, 5 actions and 25 steps. VMAS's own version has other forces,
actions and rewards, so we train --config vmas_simple_spread with mpe2's rules from batched_spread.py. JaxMARL
runs MPE_simple_spread_v3 with max_steps=24, which ends an episode after 25 steps. In 1,000 steps from mpe2's
states with random actions, both matched its observations and rewards to within 0.0001.

Both sides have a shared actor and critic with two tanh layers of 64 units each, no agent ids, 256
environments, 25 steps per iteration, 3 epochs of 8 minibatches, a learning rate that falls linearly from
0.005, gamma 0.9, lambda 0.8, a clip range of 0.2, an entropy bonus of 0.01 and a gradient norm of at most
0.5. Ours also normalises observations and returns, bootstraps at the time limit, and lets the entropy bonus
fall to 0; its times include validation and checkpoints. JaxMARL's clips the value loss. Times are wall-clock
times. Each side has one core.

This script does not run JaxMARL. Its figures are from version 0.2.0 with JAX 0.10.2: the unchanged make_train
of baselines/IPPO/ippo_ff_mpe.py at commit c793d09, for one seed, without Hydra, Weights & Biases or a
compilation cache. About 12 s of its start are imports. On seed 10, its own settings (16 environments, 128
steps, 4 epochs of 4 minibatches, a rate of 0.00025, gamma 0.99, lambda 0.95) were at -22.9 after 107 s. Three
settings with 64 environments learned no faster in wall-clock time than those above.

The runs differ in length, 640,000 steps against 1,600,000, and the learning rate falls to 0 over each. A
longer run of JaxMARL may end above ours and raise the goal. Our time needs the batched simulator: mpe2 alone
takes longer than JaxMARL's whole run.
"""

import argparse
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

import numpy as np
import torch
from _training_runs import positive
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.evaluation.third_party.comparison import RandomPolicy, run_policy
from camac_dra.utils.files import atomic_write_bytes, json_bytes

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT))  # for experiments.batched_spread
PARTS = ("check", "split", "curves")
SAME_TASK = {  # the rules and the network inputs of JaxMARL's IPPO
    "environment.factory": "experiments.batched_spread.make_env",
    "environment.factory_options": {},
    "training.agent_ids": False,
}
QUICK = {"training.num_episodes": 8, "training.total_envs": 2, "training.evaluation_episodes": 2}
GOAL = 0.9  # of the way from random play to the better final return
WINDOW = 5  # iterations over which a curve is averaged


def differences_from_mpe2(episodes: int) -> dict[str, float]:
    """Return the largest differences in a step of random play, with VMAS put into mpe2's state before it."""
    batch = ThirdPartyFactory.of(build_config("vmas_simple_spread", SAME_TASK).environment).make(
        num_envs=episodes
    )
    factory = ThirdPartyFactory.of(build_config("simple_spread").environment)
    originals = [factory.make() for _ in range(episodes)]
    for seed, env in enumerate(originals):
        env.reset(seed=seed)
    worlds = [env.unwrapped.world for env in originals]
    largest = {"observation": 0.0, "reward": 0.0}
    for actions in np.random.default_rng(0).integers(5, size=(25, episodes, 3)):
        for index, entity in enumerate([*batch.world.agents, *batch.world.landmarks]):
            states = [world.entities[index].state for world in worlds]
            entity.set_pos(torch.tensor(np.array([state.p_pos for state in states], np.float32)), None)
            entity.set_vel(torch.tensor(np.array([state.p_vel for state in states], np.float32)), None)
        results = batch.step(list(torch.tensor(actions.T)))
        expected = [
            env.step(dict(zip(env.agents, row, strict=True)))
            for env, row in zip(originals, actions, strict=True)
        ]
        for part, name in enumerate(largest):
            wanted = np.array([list(result[part].values()) for result in expected])  # (B, N, ...)
            difference = np.abs(torch.stack(results[part], 1).numpy() - wanted).max()
            largest[name] = max(largest[name], float(difference))
    return largest


def add_timer(owner: Any, method: str, seconds: dict[str, float], label: str) -> None:
    """Add the CPU time of each call of a method to ``seconds[label]``."""
    function = getattr(owner, method)

    def timed(*arguments: Any, **options: Any) -> Any:
        started = time.thread_time()
        result = function(*arguments, **options)
        seconds[label] += time.thread_time() - started
        return result

    setattr(owner, method, timed)


def split_step(name: str, settings: dict[str, Any], iterations: int) -> dict[str, float]:
    """Return the CPU microseconds that each part of training takes per environment step."""
    algorithm: Any = make_algorithm(build_config(name, settings))
    algorithm.train()  # warms up
    seconds: dict[str, float] = defaultdict(float)
    for instance, _, _ in algorithm.env_runner.env.own_views():
        add_timer(instance, "step", seconds, "simulator")
        add_timer(instance, "reset", seconds, "simulator")
    add_timer(algorithm.learner, "learn", seconds, "learning")
    steps_before = algorithm.counters.env_steps
    started = time.thread_time()
    for _ in range(iterations):
        algorithm.train()
    seconds["adapter and acting"] = time.thread_time() - started - sum(seconds.values())
    steps = algorithm.counters.env_steps - steps_before
    return {part: 1e6 * value / steps for part, value in seconds.items()}


def training_curve(settings: dict[str, Any]) -> dict[str, list[float]]:
    """Run the command, and return each iteration's seconds since its start, steps and training return."""
    with tempfile.TemporaryDirectory() as folder:
        place = {"training.output_dir": folder, "training.name": "run"}
        path = Path(folder, "config.yaml")
        path.write_text(as_yaml(build_config("vmas_simple_spread", SAME_TASK | settings | place)))
        command = [sys.executable, "-m", "camac_dra.run", "--config", str(path), "--quiet"]
        started = time.time()
        subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.DEVNULL)
        points = EventAccumulator(f"{folder}/run").Reload().Scalars("training/return_per_agent")
    return {
        "seconds": [point.wall_time - started for point in points],
        "steps": [point.step for point in points],
        "returns": [point.value for point in points],
    }


def print_curves(curves: list[dict[str, list[float]]], rival_return: float) -> None:
    """Print each seed's throughput, final return and time to the goal."""
    factory = ThirdPartyFactory.of(build_config("vmas_simple_spread", SAME_TASK).environment)
    random_return = run_policy(RandomPolicy(), factory, 4096, 0).per_agent.mean()
    finals = [np.mean(curve["returns"][-WINDOW:]) for curve in curves]
    goal = random_return + GOAL * (max(float(np.mean(finals)), rival_return) - random_return)
    print(f"random play {random_return:.2f}, goal {goal:.2f}")
    for seed, (curve, final) in enumerate(zip(curves, finals, strict=True)):
        seconds, steps, returns = curve["seconds"], curve["steps"], curve["returns"]
        ends = range(WINDOW - 1, len(returns))
        end = next((end for end in ends if np.mean(returns[end + 1 - WINDOW : end + 1]) >= goal), None)
        reached = "not reached" if end is None else f"after {seconds[end]:.0f} s and {steps[end]:,} steps"
        print(
            f"seed {seed}: first update after {seconds[0]:.0f} s, then "
            f"{(steps[-1] - steps[0]) / (seconds[-1] - seconds[0]):,.0f} steps per second; "
            f"final return {final:.2f}; goal {reached}"
        )


def main() -> None:
    """Run the selected parts, and print their results."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--seeds", type=positive(int), default=3)
    parser.add_argument("--rival_return", type=float, default=-np.inf, help="another library's final return")
    parser.add_argument("--quick", action="store_true", help="a few steps of one seed")
    parser.add_argument("--json", type=Path)
    args = parser.parse_args()
    torch.set_num_threads(1)
    settings: dict[str, Any] = QUICK if args.quick else {}
    results: dict[str, Any] = {}
    if "check" in args.parts:
        results["differences"] = differences_from_mpe2(2 if args.quick else 40)
        print("largest differences from mpe2:", results["differences"])
    for name in ("simple_spread", "vmas_simple_spread") if "split" in args.parts else ():
        results[name] = parts = split_step(name, settings, 1 if args.quick else 4)
        listed = ", ".join(f"{part} {value:.0f}" for part, value in parts.items())
        print(f"{name}, us per step: {listed}; {1e6 / sum(parts.values()):,.0f} steps per CPU second")
    if "curves" in args.parts:
        seeds = range(1 if args.quick else args.seeds)
        results["curves"] = [training_curve({**settings, "training.seed": seed}) for seed in seeds]
        print_curves(results["curves"], args.rival_return)
    if args.json is not None:
        atomic_write_bytes(args.json, json_bytes(results))


if __name__ == "__main__":
    main()
