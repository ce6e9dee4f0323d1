"""Results on the field's benchmarks, beside published figures: the table in docs/results.md.

    pip install lbforaging rware vmas 'mpe2>=1.2,<1.3'
    python experiments/benchmarks/third_party.py [--only foraging_ppo ...] [--benchmarl PYTHON]

Each task trains a configuration in rllib_configs/, in a new process for each seed. The best checkpoint then
plays new episodes. A run's result is kept in --output as soon as it ends, so the same command continues a
stopped one. Empty that folder to measure changed code.

The test has 1,000 episodes, except for RWARE with 64, and pong and the penalty game with 100. Tic-tac-toe's
score is the mean of both sides. simulator_examples.py measures cologne and cells.

All tasks take up to three CPU hours, and BenchMARL another one. The results are from lbforaging 2.0.0, mpe2
1.2.0, vmas 1.5.2, rware 2.0.0 and pettingzoo 1.28. The penalty game and RWARE have the default settings, and
pong's are not tuned.

[1] Papoudakis, Christianos, Schäfer and Albrecht, "Benchmarking Multi-Agent Deep Reinforcement Learning
Algorithms in Cooperative Tasks", 2021, arXiv 2006.07869v4, table 3: the best evaluation during training, over
five seeds. It uses v1 of foraging, where agents do not start in the last row or column, and of RWARE. Its
speaker-listener scales rewards differently, and is left out. For runs as short as ours, RWARE's published
return is near 0.1 too (instadeepai/Mava at commit 57c8e64, images/rware_results/ff_ippo/tiny-2ag.png, whose
time axis we converted at a constant rate).

[2] MARLlib at commit 80e9973, results/mpe_cooperative/simple_speaker_listener/: the mean of four runs from
1.9 to 2 million steps, on PettingZoo's v3. The files do not define their reward; its size suggests the sum
over both agents, as here.

In foraging, runs can stall near 0.5, the return for one item. PPO therefore keeps its learning rate and
entropy bonus constant, and QMIX has layer normalisation and keeps an epsilon of 0.2.

BenchMARL 1.5.2 trains MAPPO with its own settings for VMAS, on one thread, and is tested on 200 episodes per
seed. Those settings are meant for 10 million steps; the run stops at 600,000, when its training return is
level. It needs an interpreter of its own, with ``pip install benchmarl==1.5.2 vmas``.
"""

import argparse
import hashlib
import json
import multiprocessing
import resource
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np
import torch
from _training_runs import positive, train
from scipy import stats

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.config.schema import Config
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.training.evaluation.third_party.comparison import BatchPolicy, RandomPolicy, run_policy
from camac_dra.training.evaluation.third_party.competition import plan_match
from camac_dra.training.evaluation.third_party.sides import find_sides
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.files import atomic_write_bytes, json_bytes

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent.parent))  # for the environments in experiments/
BENCHMARL_STEPS = 600_000
QUICK = {"training.num_episodes": 2, "training.total_envs": 2, "training.evaluation_episodes": 2}
HEADINGS = ["task", "score", "seeds", "random", "target", "steps", "CPU minutes", "peak GB", "published"]

Result = dict[str, Any]


@dataclass(frozen=True)
class Task:
    """A row of the table. Every seed should reach the score ``target``, and stay within ``max_gb``."""

    published: str
    target: float | None = None
    max_gb: float | None = None
    test_episodes: int = 1000
    per_agent: bool = False  # whether the score is the mean return of an agent, not that of the team
    sign: float = 1  # -1 if a lower score is better
    config: str | None = None  # the configuration's name, unless it is the task's
    overrides: dict[str, Any] = field(default_factory=dict)


TASKS = {
    "foraging_ppo": Task("IPPO and MAPPO 1.00 in 20 M steps, v1 [1]", 0.95),
    "foraging_qmix": Task("QMIX 0.96 ± 0.07 in 2 M steps, v1 [1]", 0.9),
    "speaker_listener": Task("QMIX -25.7 and MAPPO -16.3 at 2 M steps, v3 [2]", -25.0),
    "speaker_listener_rllib": Task(
        "as above", -25.0, config="speaker_listener", overrides={"training.trainer": "rllib"}
    ),
    "penalty_game": Task("250 in 2.5 M steps [1]", 250.0, test_episodes=100),
    "vmas_navigation": Task("none found; see BenchMARL's row", per_agent=True),
    "rware": Task("IPPO 20.2 ± 1.8 in 40 M steps, v1 [1]", max_gb=4, test_episodes=64),
    "cooperative_pong": Task("none found", max_gb=4, test_episodes=100),
    "tictactoe": Task("none", 0.8),
}


def score(policy: BatchPolicy, config: Config, task: Task, episodes: int) -> Result:
    """Return the mean test return or, in a competitive game, the share of games won against random play."""
    problem = config.environment
    seed = config.training.evaluation_seed
    if find_sides(problem):
        sides = plan_match(policy, RandomPolicy(), problem, episodes, seed)()
        won = {result.side: result.shares()["won"] for result in sides}
        return {"score": float(np.mean(list(won.values()))), "won": won}
    returns = run_policy(policy, ThirdPartyFactory.of(problem), episodes, seed)
    return {"score": float((returns.per_agent if task.per_agent else returns.reward).mean())}


def run_task(name: str, config: Config, quick: bool, path: Path) -> None:
    """Train one seed and write its result. CPU time covers set-up, training and validation."""
    task = TASKS[name]
    episodes = 2 if quick else task.test_episodes
    with tempfile.TemporaryDirectory() as folder:
        started = time.process_time()
        policy, run = train(config.with_value("training.output_dir", folder))
        cpu_seconds = time.process_time() - started
    untrained = with_starting_weights(policy)
    assert untrained is not None
    result = {
        **score(policy, config, task, episodes),
        "random": score(RandomPolicy(), config, task, min(episodes, 200))["score"],
        "untrained": score(untrained, config, task, min(episodes, 200))["score"],
        "steps": run["env_steps"],
        "cpu_seconds": cpu_seconds,
        "peak_bytes": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        * (1 if sys.platform == "darwin" else 1024),
    }
    atomic_write_bytes(path, json_bytes(result))


def run_benchmarl(python: str, seed: int, path: Path) -> None:
    """Train BenchMARL's MAPPO on VMAS navigation with the interpreter ``python``."""
    unfinished = path.with_suffix(".part")
    arguments = ["--seed", str(seed), "--steps", str(BENCHMARL_STEPS), "--json", str(unfinished)]
    subprocess.run([python, str(HERE / "_benchmarl_navigation.py"), *arguments], check=True)
    unfinished.replace(path)


def read_benchmarl(path: Path) -> Result:
    """Return a report of BenchMARL in the form of our results."""
    report = json.loads(path.read_text())
    last = report["iterations"][-1]
    return {
        "score": report["evaluation"]["mean_return"],
        "steps": last["steps"],
        "cpu_seconds": last["cpu_seconds"],
    }


def adapter_overhead(num_envs: int, episodes: int) -> float:
    """Return the CPU time of our adapter relative to VMAS alone, alternating between them at every step."""
    torch.set_num_threads(1)
    factory = ThirdPartyFactory.of(build_config("vmas_navigation").environment)
    adapter = factory(num_envs, 0)
    simulator = factory.make(num_envs=num_envs)
    adapter.reset()
    rng = np.random.default_rng(0)
    seconds = np.zeros(2)
    assert factory.max_episode_length is not None
    for step in range(1, episodes * factory.max_episode_length + 1):
        actions = rng.uniform(-1, 1, (*adapter.present.shape, 2)).astype(np.float32)
        batches = list(torch.tensor(actions.swapaxes(0, 1)))
        started = time.process_time()
        adapter.step(actions)
        between = time.process_time()
        simulator.step(batches)
        if step % factory.max_episode_length == 0:
            simulator.reset()
        seconds += between - started, time.process_time() - between
    return float(seconds[0] / seconds[1])


def table_row(name: str, results: list[Result], task: Task) -> str:
    """Return a row in Markdown, with the 95 % Student interval of the mean over seeds."""
    scores = [result["score"] for result in results]
    mean = f"{np.mean(scores):.3g}"
    if len(scores) > 1:
        mean += f" ± {stats.t.ppf(0.975, len(scores) - 1) * stats.sem(scores):.2g}"
    verdicts = []
    if task.target is not None:
        met = all(task.sign * (value - task.target) >= 0 for value in scores)
        verdicts.append(f"{task.target:.3g}: {'met' if met else 'missed'}")
    peak_gb = max(result.get("peak_bytes", 0) for result in results) / 1e9
    if task.max_gb is not None:
        verdicts.append(f"{task.max_gb:g} GB: {'met' if peak_gb <= task.max_gb else 'missed'}")
    cells = [
        name,
        mean,
        ", ".join(f"{value:.3g}" for value in scores),
        f"{np.mean([result['random'] for result in results]):.3g}" if "random" in results[0] else "–",
        "; ".join(verdicts) or "–",
        f"{max(result['steps'] for result in results):,}",
        f"{np.mean([result['cpu_seconds'] for result in results]) / 60:.1f}",
        f"{peak_gb:.1f}" if peak_gb else "–",
        task.published,
    ]
    return f"| {' | '.join(cells)} |"


def run_missing(args: argparse.Namespace, folder: Path) -> dict[str, list[Result]]:
    """Run each task and seed that has no result in ``folder`` yet, and return all results by task."""
    seeds = range(1 if args.quick else args.seeds)
    paths: dict[str, list[Path]] = {}
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(args.jobs, context, max_tasks_per_child=1) as pool:
        pending = []
        for name in args.only:
            for seed in seeds:
                settings = {**TASKS[name].overrides, "training.seed": seed, **(QUICK if args.quick else {})}
                config = build_config(TASKS[name].config or name, settings)
                digest = hashlib.sha256(as_yaml(config).encode()).hexdigest()[:8]  # new settings, new run
                path = folder / f"{name}_{seed}_{digest}.json"
                paths.setdefault(name, []).append(path)
                if not path.exists():
                    pending.append(pool.submit(run_task, name, config, args.quick, path))
        rivals = [folder / f"benchmarl_{seed}.json" for seed in seeds] if args.benchmarl else []
        for seed, path in enumerate(rivals):
            if not path.exists():
                pending.append(pool.submit(run_benchmarl, args.benchmarl, seed, path))
        try:
            for count, future in enumerate(pending, 1):
                future.result()
                print(f"{count} of {len(pending)} runs done", file=sys.stderr)
        finally:
            pool.shutdown(cancel_futures=True)
    results = {name: [json.loads(path.read_text()) for path in paths[name]] for name in paths}
    return results | ({"BenchMARL": list(map(read_benchmarl, rivals))} if rivals else {})


def main() -> None:
    """Complete the unfinished runs, and print the table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", nargs="+", choices=list(TASKS), default=list(TASKS), metavar="TASK")
    parser.add_argument("--seeds", type=positive(int), default=3)
    parser.add_argument("--jobs", type=positive(int), default=2, help="runs at a time, each on one core")
    parser.add_argument("--output", type=Path, default=Path("runs/third_party"), help="folder of results")
    parser.add_argument("--benchmarl", metavar="PYTHON", help="an interpreter that has benchmarl and vmas")
    parser.add_argument("--quick", action="store_true", help="a few steps of one seed; keeps no results")
    parser.add_argument("--json", type=Path)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch) if args.quick else args.output
        folder.mkdir(parents=True, exist_ok=True)
        results = run_missing(args, folder)
    print(f"| {' | '.join(HEADINGS)} |\n{'|---' * len(HEADINGS)}|")
    for name, runs in results.items():
        print(table_row(name, runs, TASKS.get(name, Task("–"))))
    for name, runs in results.items():
        if untrained := [f"{run['untrained']:.3g}" for run in runs if "untrained" in run]:
            print(f"{name}, untrained: {', '.join(untrained)}")
    for run in results.get("tictactoe", ()):
        print(
            "tictactoe, won by side:", ", ".join(f"{side} {share:.1%}" for side, share in run["won"].items())
        )
    overheads = {}
    for num_envs in (32, 600) if "vmas_navigation" in results else ():
        overheads[num_envs] = adapter_overhead(num_envs, 1 if args.quick else 5)
        print(f"VMAS adapter, batch of {num_envs}: {overheads[num_envs]:.2f} times the simulator's CPU time")
    if args.json is not None:
        atomic_write_bytes(args.json, json_bytes({"results": results, "adapter_overhead": overheads}))


if __name__ == "__main__":
    main()
