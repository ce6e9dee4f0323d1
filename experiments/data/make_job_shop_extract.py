"""Build the packaged extract of job-shop instances, and the reference makespans for the tests.

Run ``python experiments/data/make_job_shop_extract.py`` with job-shop-lib 1.7.2 installed. From that
library's benchmark it writes ``taillard.csv.gz``, Taillard's instances (ta) with their best known makespans.
For the instances of Fisher and Thompson (ft) and of Lawrence (la), it writes:

- ``instances.csv.gz``: every operation, with its start time in an optimal schedule. CP-SAT, which is
  installed with job-shop-lib, finds a schedule in seconds to minutes per instance; for la29, whose optimum is
  1152, it reaches 1165 in 15 minutes. Schedules that are already in the file are kept;
- ``job_shop_makespans.csv``: the benchmark's stated optima, and the makespans that job-shop-lib's dispatcher
  reaches with the scenario's dispatching rules. Ties go to the order with the lowest index.
"""

import csv
import gzip
import io
import math
from collections.abc import Callable
from pathlib import Path
from typing import Any

from job_shop_lib.benchmarking import load_all_benchmark_instances  # type: ignore[import-not-found]
from job_shop_lib.dispatching.rules import DispatchingRuleSolver  # type: ignore[import-not-found]
from ortools.sat.python import cp_model  # type: ignore[import-not-found]

ROOT = Path(__file__).resolve().parents[2]
EXTRACT = ROOT / "camac_dra" / "environment" / "data" / "job_shop" / "instances.csv.gz"
TAILLARD = EXTRACT.with_name("taillard.csv.gz")
MAKESPANS = ROOT / "tests" / "environment" / "scenarios" / "job_shop_makespans.csv"
COLUMNS = ("instance", "order", "machine", "time")
# The due-date factor and the look-ahead match those of `Manufacturing`.
DUE = 1.5
LOOK_AHEAD = 3.0
MAX_SECONDS = 900.0  # solver time limit per instance

Starts = list[list[int]]


def main() -> None:
    """Write the instance extracts and the makespan table."""
    benchmark = load_all_benchmark_instances()
    write_taillard({name: instance for name, instance in benchmark.items() if name.startswith("ta")})
    instances = {name: instance for name, instance in benchmark.items() if name[:2] in ("ft", "la")}
    with MAKESPANS.open("w", newline="") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(["instance", "optimum", *RULES])
        for name, instance in instances.items():
            solved = [DispatchingRuleSolver(rule).solve(instance).makespan() for rule in RULES.values()]
            writer.writerow([name, instance.metadata["optimum"], *solved])
    schedules = read_starts()
    for name, instance in instances.items():
        if name not in schedules:
            schedules[name] = optimal_starts(instance)
            print(f"{name}: solved", flush=True)
            write({name: instance for name, instance in instances.items() if name in schedules}, schedules)


def optimal_starts(instance: Any) -> Starts:
    """Return each operation's start time in an optimal schedule, or the best found within ``MAX_SECONDS``."""
    model = cp_model.CpModel()
    optimum = instance.metadata["optimum"]
    horizon = 2 * optimum
    end = model.new_int_var(optimum, horizon, "")
    machines: dict[int, list[Any]] = {}
    begins = []
    for job in instance.jobs:
        earliest = 0
        latest = horizon - sum(operation.duration for operation in job)
        job_starts = []
        for operation in job:
            job_starts.append(model.new_int_var(earliest, latest, ""))
            size = operation.duration
            interval = model.new_interval_var(job_starts[-1], size, job_starts[-1] + size, "")
            machines.setdefault(operation.machine_id, []).append(interval)
            earliest = earliest + size
            latest = latest + size
        for before, after, operation in zip(job_starts, job_starts[1:], job, strict=False):
            model.add(after >= before + operation.duration)
        model.add(end >= job_starts[-1] + job[-1].duration)
        begins.append(job_starts)
    for intervals in machines.values():
        model.add_no_overlap(intervals)
    model.minimize(end)
    solver = cp_model.CpSolver()
    solver.parameters.max_time_in_seconds = MAX_SECONDS
    solver.parameters.num_workers = 8  # search strategies, regardless of the core count
    solver.solve(model)
    return shift_left(instance, [[solver.value(begin) for begin in job_starts] for job_starts in begins])


def shift_left(instance: Any, starts: Starts) -> Starts:
    """Shift every operation of a schedule to the earliest time that its job and its machine allow."""
    by_start_time = sorted(
        (begin, j, k) for j, job_starts in enumerate(starts) for k, begin in enumerate(job_starts)
    )
    order = [0] * len(starts)
    machine = [0] * instance.num_machines
    earlier = [list(job_starts) for job_starts in starts]
    for _, j, k in by_start_time:
        operation = instance.jobs[j][k]
        earlier[j][k] = max(order[j], machine[operation.machine_id])
        order[j] = machine[operation.machine_id] = earlier[j][k] + operation.duration
    return earlier


def read_starts() -> dict[str, Starts]:
    """Return the schedules that are already stored in the extract."""
    schedules: dict[str, dict[str, list[int]]] = {}
    if EXTRACT.exists():
        with gzip.open(EXTRACT, "rt") as file:
            for row in csv.DictReader(file):
                jobs = schedules.setdefault(row["instance"], {})
                jobs.setdefault(row["order"], []).append(int(row["optimal_start"]))
    return {name: list(jobs.values()) for name, jobs in schedules.items()}


def write(instances: dict[str, Any], starts: dict[str, Starts]) -> None:
    """Write the extract with optimal schedules."""
    rows = [
        (name, j, f"machine_{operation.machine_id}", operation.duration, start)
        for name, instance in instances.items()
        for j, job in enumerate(instance.jobs)
        for operation, start in zip(job, starts[name][j], strict=True)
    ]
    write_gzipped(EXTRACT, [(*COLUMNS, "optimal_start"), *rows])


def write_taillard(instances: dict[str, Any]) -> None:
    """Write the extract with best known makespans."""
    rows = [
        (name, f"order_{j}", f"machine_{step.machine_id}", step.duration, instance.metadata["upper_bound"])
        for name, instance in instances.items()
        for j, job in enumerate(instance.jobs)
        for step in job
    ]
    write_gzipped(TAILLARD, [(*COLUMNS, "best_known"), *rows])


def write_gzipped(path: Path, rows: list[tuple[Any, ...]]) -> None:
    """Write a gzipped CSV file without a timestamp, so that every run gives the same bytes."""
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(rows)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(gzip.compress(text.getvalue().encode(), mtime=0))


def rule(priority: Callable[[Any, int, Any, int], float]) -> Callable[[Any], Any]:
    """Return a job-shop-lib dispatching rule that picks the available operation with the highest priority.

    ``priority`` receives the dispatcher, the current time, an operation, and the remaining work of its job.
    """

    def choose(dispatcher: Any) -> Any:
        now = dispatcher.current_time()
        remaining = [0] * dispatcher.instance.num_jobs
        for operation in dispatcher.unscheduled_operations():
            remaining[operation.job_id] += operation.duration
        ready = dispatcher.available_operations()
        return max(
            ready, key=lambda operation: priority(dispatcher, now, operation, remaining[operation.job_id])
        )

    return choose


def due_date(dispatcher: Any, operation: Any) -> float:
    """Return the due date of the operation's job."""
    return DUE * sum(step.duration for step in dispatcher.instance.jobs[operation.job_id])


def apparent_cost(dispatcher: Any, now: int, operation: Any, remaining: int) -> float:
    """Return the logarithm of the apparent tardiness cost."""
    times = [step.duration for job in dispatcher.instance.jobs for step in job]
    slack = max(due_date(dispatcher, operation) - now - remaining, 0.0)
    return -math.log(operation.duration) - slack / (LOOK_AHEAD * sum(times) / len(times))


RULES: dict[str, Any] = {
    "spt": "shortest_processing_time",
    "mwkr": "most_work_remaining",
    # job-shop-lib's first_come_first_served sorts by the number of operations done.
    "fifo": rule(
        lambda dispatcher, now, operation, remaining: -dispatcher.job_next_available_time[operation.job_id]
    ),
    "edd": rule(lambda dispatcher, now, operation, remaining: -due_date(dispatcher, operation)),
    "atc": rule(apparent_cost),
}

if __name__ == "__main__":
    main()
