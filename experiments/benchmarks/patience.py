"""Measure how memory and time grow with the patience, the steps and the teams, against the memory check.

Run it with ``python experiments/benchmarks/patience.py [--only CASE ...] [--designs NAME ...] [--steps N]
[--quick] [--json FILE]`` on Linux. A case enlarges the ``gpu_teams`` tables, and passes them to ``init``.
Each design gets a new process, which trains for one iteration, solves the optimum, and begins every baseline.
"""

import argparse
import json
import multiprocessing
import resource
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from dataclasses import asdict, dataclass
from importlib import import_module
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from _memory import MIB
from _training_runs import positive

import camac_dra
from camac_dra.config.config_loader import build_config
from camac_dra.models.heuristics import make_heuristic
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.algorithms.learner import learner_class_for
from camac_dra.training.environments import check_training_setup, estimate_run
from camac_dra.training.evaluation.episodes import evaluate, reference_points
from camac_dra.training.evaluation.tasks.baselines import select_heuristics
from camac_dra.utils.errors import OutOfTimeError
from camac_dra.utils.time_limit import time_limit

DATA = Path(camac_dra.__file__).parent / "environment" / "data"
DAY = pd.Timedelta(days=1)
TRACE_DAYS = 23
MAX_ADDRESS_SPACE = 8 * 2**30  # bytes, so that a fault cannot exhaust the machine
TARGET_MIB = 2e9 / MIB
TARGET_FACTOR = 2.0
OPTIMUM_SECONDS = 30.0
BASELINE_SECONDS = 0.3  # their memory does not grow after the first steps
DESIGNS: dict[str, dict[str, Any]] = {
    "forecast": {},
    "slack": {"model.bidding": "slack", "model.hidden_sizes": [32], "model.learning_rate": 0.003},
    "ppo": {"model.type": "actor_critic", "model.bidding": None},
}


@dataclass(frozen=True)
class Case:
    """A problem's size."""

    copies: int = 1  # of each team
    days: int = TRACE_DAYS
    minutes: int = 60  # per step
    patience: str = "12h"  # of large jobs


CASES = {
    "base": Case(),
    "teams": Case(copies=10),
    "year": Case(days=365),
    "week": Case(patience="168h"),
    "fine": Case(minutes=5),
    "fine_week": Case(minutes=5, patience="168h"),
}


@dataclass(frozen=True)
class Measurement:
    """The cost of one design in one case. Memory is resident memory, in MiB."""

    steps: int  # of the iteration, summed over its environments
    step_seconds: float  # CPU time for sampling and learning, per step
    imports: float
    training_peak: float
    peak: float  # with the comparison
    estimate: float

    def __str__(self) -> str:
        added = self.peak - self.imports
        met = self.peak < TARGET_MIB and 1.0 / TARGET_FACTOR < self.estimate / added < TARGET_FACTOR
        return (
            f"{self.steps} steps of {1e3 * self.step_seconds:.2f} ms, peak {self.training_peak:.0f} MiB in "
            f"training and {self.peak:.0f} in all, {added:.0f} above the imports, "
            f"estimated {self.estimate:.0f}{'' if met else '; missed the target'}"
        )


def write_tables(case: Case, folder: Path) -> None:
    """Write a case's tables. Fine steps repeat hours, teams are shifted copies, and a year repeats weeks."""
    demand = pd.read_csv(DATA / "gpu_teams" / "demand.csv", parse_dates=["time"])
    quotas = pd.read_csv(DATA / "gpu_teams" / "quotas.csv")
    carbon = pd.read_csv(DATA / "ev_acn" / "emissions_2021.csv.gz", usecols=["time", "price"])
    start = demand.time.min()
    if case.days > TRACE_DAYS:
        weeks = demand[demand.time < start + 21 * DAY]
        demand = pd.concat(weeks.assign(time=weeks.time + day * DAY) for day in range(0, case.days, 21))
        demand = demand[demand.time < start + case.days * DAY]
        times = pd.date_range("2020-05-01 07:00", periods=(case.days + 1) * 288, freq="5min")
        prices = np.resize(carbon.price.to_numpy()[: 123 * 288], len(times))
        carbon = pd.DataFrame({"time": times.strftime("%Y-%m-%dT%H:%MZ"), "price": prices})
    copies = range(case.copies)
    demand = pd.concat(
        demand.assign(
            team=demand.team + f"x{n}", time=start + (demand.time - start + n * DAY) % (case.days * DAY)
        )
        for n in copies
    )
    offsets = pd.to_timedelta(np.arange(0, 60, case.minutes), unit="min")
    demand = pd.concat(demand.assign(time=demand.time + offset) for offset in offsets)
    demand.sort_values(["time", "team"]).to_csv(folder / "demand.csv", index=False)
    pd.concat(quotas.assign(team=quotas.team + f"x{n}") for n in copies).to_csv(
        folder / "quotas.csv", index=False
    )
    carbon.to_csv(folder / "carbon.csv", index=False)


def initialise(case: Case, folder: Path) -> Path:
    """Return the configuration file that ``init`` writes for a case."""
    write_tables(case, folder)
    arguments = (
        f"init demand.csv --kind jobs --patience large={case.patience},small=1h --quotas quotas.csv "
        "--price carbon.csv --timezone America/Los_Angeles --output my.yaml"
    )
    command = [sys.executable, "-m", "camac_dra.run", *arguments.split()]
    subprocess.run(command, cwd=folder, stdout=subprocess.DEVNULL, check=True)
    return folder / "my.yaml"


def peak_mib() -> float:
    """Return this process's peak resident memory. ``getrusage`` would include its parent's."""
    status = Path("/proc/self/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) / 1024


def measure(file: Path, design: str, max_steps: int | None) -> Measurement:
    """Run one design in this process, which must be new."""
    resource.setrlimit(resource.RLIMIT_AS, (MAX_ADDRESS_SPACE, MAX_ADDRESS_SPACE))
    import_module("camac_dra.environment.dynamics.queue_plan")  # the solver
    imports = peak_mib()
    config = build_config(str(file), DESIGNS[design])
    if max_steps is not None and max_steps < config.environment.max_episode_length:
        config = config.with_value("environment.max_episode_length", max_steps)
    check_training_setup(config)
    algorithm = make_algorithm(config)
    started = time.process_time()
    algorithm.train()
    steps = algorithm.counters.env_steps
    step_seconds = (time.process_time() - started) / steps
    training_peak = peak_mib()
    with time_limit(OPTIMUM_SECONDS):
        reference_points(config.held_out(), 1, 0)
    for name in select_heuristics(config):
        with suppress(OutOfTimeError), time_limit(BASELINE_SECONDS):
            evaluate(make_heuristic(name, config), config.held_out(), 1, 0)
    estimate = estimate_run(learner_class_for(config), config).memory / MIB
    return Measurement(steps, step_seconds, imports, training_peak, peak_mib(), estimate)


def main() -> None:
    """Measure the selected cases, print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--only", choices=CASES, nargs="+", help="Measure only these cases.")
    parser.add_argument("--designs", choices=DESIGNS, nargs="+", help="Measure only these designs.")
    parser.add_argument(
        "--steps", type=positive(int), metavar="N", help="Shorten training episodes to N steps."
    )
    parser.add_argument("--quick", action="store_true", help="Measure one design in one case.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    results = []
    context = multiprocessing.get_context("spawn")
    for name in options.only or (["week"] if options.quick else CASES):
        with tempfile.TemporaryDirectory() as folder:
            file = initialise(CASES[name], Path(folder))
            for design in options.designs or (["slack"] if options.quick else DESIGNS):
                with ProcessPoolExecutor(1, context) as pool:
                    measurement = pool.submit(measure, file, design, options.steps).result()
                print(f"{name}, {design}: {measurement}", flush=True)
                results.append({"case": name, "design": design, **asdict(measurement)})
    if options.json is not None:
        options.json.write_text(json.dumps(results, indent=2))


if __name__ == "__main__":
    main()
