"""Simulate a cluster: train with up to 32 workers on a simulator that sleeps instead of computing.

Run it with ``python experiments/benchmarks/many_workers.py [--only CASE ...] [--quick] [--json FILE]``. Each
run is a whole command with default evaluation, and one environment per worker. Its
figures come from the simulator's own log of steps:

- speedup: the duration of all steps, over the time from the first step to the end of the command.
- alone: the duration of the steps in those two-second windows in which only one process made steps.
- busy: the workers' share of time in steps, from their first step to the last iteration.

Networks, learning and Ray run on the machine's real cores, and there are no network delays.

Each worker trains for 20 episodes of 100 steps. Iterations grow with the workers, and larger iterations make
fewer updates from the same steps, so quality need not follow the speedup. In the uneven cases, each episode
draws its speed from a log-normal distribution.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

import numpy as np
import psutil
from _intervals import with_interval
from _sleeping import EPISODE_STEPS
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from camac_dra.cluster.work_time import WAITING_SHARE

WINDOW_SECONDS = 2.0
WATCH_SECONDS = 2.0
RUN_TIMEOUT = 1800.0
MAX_ALONE_SECONDS = 15.0
MIN_SPEEDUPS = {8: 6.5, 16: 12.0}
MIN_LEARNER_SHARE = 0.9
MIN_BUSY = 0.8


@dataclass(frozen=True)
class Case:
    """The settings of a row. An ``algorithm`` of None stands for the project's own PPO."""

    algorithm: str | None
    workers: int
    step_seconds: float
    spread: float = 0.0
    seeds: int = 1
    episodes_per_worker: int = 20
    evaluation_episodes: int | None = None  # None for the default
    learners_sample: bool = False  # RLlib's learners take the place of the workers


CASES = {
    "fast_rllib": Case("PPO", 8, 0.02),
    "fast_own": Case(None, 8, 0.02),
    "rllib_8": Case("PPO", 8, 0.1),
    "rllib_16": Case("PPO", 16, 0.1),
    "rllib_32": Case("PPO", 32, 0.1),
    "learners_16": Case("PPO", 16, 0.1, learners_sample=True),
    "own_8": Case(None, 8, 0.1),
    "own_16": Case(None, 16, 0.1),
    "uneven_ppo": Case("PPO", 8, 0.02, spread=0.7, seeds=3),
    "uneven_appo": Case("APPO", 8, 0.02, spread=0.7, seeds=3),
    "uneven_appo_longer": Case("APPO", 8, 0.02, spread=0.7, seeds=3, episodes_per_worker=30),
    "uneven_impala": Case("IMPALA", 8, 0.02, spread=0.7, seeds=3),
}
QUICK = Case("APPO", 2, 0.001, spread=0.7, evaluation_episodes=2)


@dataclass(frozen=True)
class Run:
    """The figures of one command. Times begin with the simulator's first step."""

    seconds: float
    training_seconds: float
    speedup: float
    alone_seconds: float
    busy: float
    waiting_share: float  # the median of TensorBoard's curve
    megabytes_per_worker: float  # of private memory, at its peak
    driver_cores_per_worker: float
    returns: dict[str, float]  # per agent on the test episodes, by row of the final comparison


def build_command(case: Case, seed: int, folder: Path) -> list[str]:
    """Return the training command, which writes its run and its log of steps into ``folder``."""
    options = {"log": str(folder / "steps"), "step_seconds": case.step_seconds, "spread": case.spread}
    settings = {
        "environment.factory": "_sleeping.SleepingSimulator",
        "environment.factory_options": json.dumps(options),
        "environment.max_episode_length": EPISODE_STEPS,
        "model.hidden_sizes": [32],
        "training.num_learners" if case.learners_sample else "training.num_workers": case.workers,
        "training.num_envs": 1,
        "training.num_episodes": case.episodes_per_worker * case.workers,
        "training.seed": seed,
        "training.output_dir": folder,
        "training.name": "run",
    }
    if case.algorithm is not None:
        settings |= {"training.trainer": "rllib", "training.algorithm": case.algorithm}
    if case.evaluation_episodes is not None:
        settings["training.evaluation_episodes"] = case.evaluation_episodes
    words = [word for name, value in settings.items() for word in (f"--{name}", str(value))]
    return [sys.executable, "-m", "camac_dra.run", *words]


def watch(driver: psutil.Popen, log: Path) -> tuple[dict[int, int], float]:
    """Wait for the command. Return each child's peak bytes, and its CPU seconds since the first step."""
    memory: dict[int, int] = {}
    before = latest = 0.0
    deadline = time.monotonic() + RUN_TIMEOUT
    while driver.poll() is None:
        if time.monotonic() > deadline:
            driver.terminate()
            raise TimeoutError(f"the command took over {RUN_TIMEOUT:g} s")
        with suppress(psutil.Error):
            latest = sum(driver.cpu_times()[:2])
            before = before if log.exists() else latest
            for child in driver.children(recursive=True) if log.exists() else ():
                memory[child.pid] = max(memory.get(child.pid, 0), child.memory_full_info().uss)
        with suppress(psutil.TimeoutExpired):
            driver.wait(WATCH_SECONDS)
    return memory, latest - before


def seconds_alone(processes: np.ndarray, starts: np.ndarray, durations: np.ndarray) -> float:
    """Return the duration of the steps in the windows that only one process has steps in."""
    windows = starts // WINDOW_SECONDS
    members = (windows == window for window in np.unique(windows))
    return float(sum(durations[steps].sum() for steps in members if len(set(processes[steps])) == 1))


def measure(case: Case, seed: int, folder: Path) -> Run:
    """Run one command in the empty ``folder``, and return its figures."""
    command = build_command(case, seed, folder)
    variables = {"OMP_NUM_THREADS": "1", **os.environ}
    with (folder / "output").open("w") as output:
        driver = psutil.Popen(
            command, cwd=Path(__file__).parent, env=variables, stdout=output, stderr=subprocess.STDOUT
        )
        memory, driver_seconds = watch(driver, folder / "steps")
    ended = time.time()
    if driver.returncode:
        raise RuntimeError(f"the command failed:\n{(folder / 'output').read_text()}")

    processes, starts, durations = np.loadtxt(folder / "steps", unpack=True)
    first = starts.min()
    in_worker = processes != driver.pid
    curve = EventAccumulator(str(folder / "run")).Reload().Scalars(f"timing/{WAITING_SHARE}")
    trained = curve[-1].wall_time
    workers_began = starts[in_worker].min()
    rows = json.loads((folder / "run" / "comparison.json").read_text())["rows"]
    return Run(
        seconds=ended - first,
        training_seconds=trained - first,
        speedup=durations.sum() / (ended - first),
        alone_seconds=seconds_alone(processes, starts, durations),
        busy=durations[in_worker & (starts < trained)].sum() / case.workers / (trained - workers_began),
        waiting_share=float(np.median([point.value for point in curve])),
        megabytes_per_worker=float(np.mean([memory[int(pid)] for pid in set(processes[in_worker])])) / 1e6,
        driver_cores_per_worker=driver_seconds / (ended - first) / case.workers,
        returns={row["name"]: row["return_per_agent"]["estimate"] for row in rows},
    )


def report(name: str, runs: Sequence[Run]) -> None:
    """Print the means of a case's runs, and the intervals of their returns."""
    figures = {key: np.mean([getattr(run, key) for run in runs]) for key in vars(runs[0]) if key != "returns"}
    print(f"{name}:", ", ".join(f"{key} {value:.4g}" for key, value in figures.items()))
    for row in runs[0].returns:
        print(f"  {row}: {with_interval([run.returns[row] for run in runs], 1)}", flush=True)


def judge(results: dict[str, list[Run]]) -> dict[str, bool]:
    """Return whether each target was met, as far as its cases have run."""

    def mean(name: str, figure: str) -> float:
        return float(np.mean([getattr(run, figure) for run in results[name]]))

    targets = {}
    for name in sorted(results.keys() & CASES.keys()):
        case = CASES[name]
        if name.startswith("fast"):
            met = mean(name, "alone_seconds") <= MAX_ALONE_SECONDS
            targets[f"{name}: at most {MAX_ALONE_SECONDS:g} s with one simulator alone"] = met
        elif case.spread and case.algorithm != "PPO":
            targets[f"{name}: at least {MIN_BUSY:.0%} busy"] = mean(name, "busy") >= MIN_BUSY
        elif case.learners_sample:
            met = mean(name, "busy") >= MIN_LEARNER_SHARE
            targets[f"{name}: training gains at least {MIN_LEARNER_SHARE:g} of their number"] = met
        elif not case.spread and (speedup := MIN_SPEEDUPS.get(case.workers)):
            targets[f"{name}: a speedup of at least {speedup:g}"] = mean(name, "speedup") >= speedup
    if {"uneven_ppo", "uneven_appo_longer"} <= results.keys():
        pair = "uneven_ppo", "uneven_appo_longer"
        ppo_seconds, appo_seconds = (mean(name, "training_seconds") for name in pair)
        ppo, appo = (float(np.mean([run.returns["trained"] for run in results[name]])) for name in pair)
        targets["uneven_appo_longer: PPO's return in less time"] = appo >= ppo and appo_seconds < ppo_seconds
    return targets


def main() -> None:
    """Measure the selected cases, print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--only", choices=CASES, nargs="+", help="Measure only these cases.")
    parser.add_argument("--quick", action="store_true", help="Run two workers with very short steps.")
    parser.add_argument("--output", type=Path, metavar="FOLDER", help="Keep the runs and logs in FOLDER.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    cases = {"quick": QUICK} if options.quick else {name: CASES[name] for name in options.only or CASES}
    results: dict[str, list[Run]] = {name: [] for name in cases}
    with tempfile.TemporaryDirectory() as temporary:
        for name, case in cases.items():
            for seed in range(case.seeds):
                folder = (options.output or Path(temporary)).resolve() / f"{name}_seed_{seed}"
                folder.mkdir(parents=True)
                results[name].append(measure(case, seed, folder))
            report(name, results[name])
    for target, met in judge(results).items():
        print(f"{'met   ' if met else 'MISSED'}  {target}")
    if options.json is not None:
        plain = {name: [asdict(run) for run in runs] for name, runs in results.items()}
        options.json.write_text(json.dumps(plain, indent=2))


if __name__ == "__main__":
    main()
