"""Make the extract of job-shop instances that comes with the package, and the makespans that tests go by.

Run ``python experiments/data/make_job_shop_extract.py`` where job-shop-lib is installed. Of its benchmark it
takes the instances of Fisher and Thompson (ft) and of Lawrence (la). It writes

- ``instances.csv.gz``: every operation, and when it begins in an optimal schedule. CP-SAT finds that, which
  job-shop-lib brings, in seconds to minutes per instance; for la29, whose optimum is 1152, it finds 1165 in a
  quarter of an hour. Schedules that the file has already are kept;
- ``job_shop_makespans.csv``: the optima that the benchmark states, and the makespans that job-shop-lib's own
  dispatcher reaches by the rules of the field. Of equal priorities, it takes the order of the lowest number.
"""

from __future__ import annotations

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
MAKESPANS = ROOT / "tests" / "environment" / "scenarios" / "job_shop_makespans.csv"
COLUMNS = ("instance", "order", "machine", "time", "optimal_start")
DUE, LOOK_AHEAD = 1.5, 3.0  # as in `Manufacturing`
MOST_SECONDS = 900.0  # for an optimum

Starts = list[list[int]]


def main() -> None:
    """Write both files."""
    instances = {name: i for name, i in load_all_benchmark_instances().items() if name[:2] in ("ft", "la")}
    with MAKESPANS.open("w", newline="") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(["instance", "optimum", *RULES])
        for name, instance in instances.items():
            solved = [DispatchingRuleSolver(rule).solve(instance).makespan() for rule in RULES.values()]
            writer.writerow([name, instance.metadata["optimum"], *solved])
    known = read_starts()
    for name, instance in instances.items():
        if name not in known:
            known[name] = optimal_starts(instance)
            print(f"{name}: solved", flush=True)
            write({name: instance for name, instance in instances.items() if name in known}, known)


def optimal_starts(instance: Any) -> Starts:
    """Return when each operation begins in the best schedule found: the optimum that the benchmark states, or
    what takes ``MOST_SECONDS`` to find.
    """
    model = cp_model.CpModel()
    optimum = instance.metadata["optimum"]
    horizon = 2 * optimum
    end = model.new_int_var(optimum, horizon, "")
    machines: dict[int, list[Any]] = {}
    begins = []
    for job in instance.jobs:
        earliest = 0
        latest = horizon - sum(operation.duration for operation in job)
        mine = []
        for operation in job:
            mine.append(model.new_int_var(earliest, latest, ""))
            size = operation.duration
            interval = model.new_interval_var(mine[-1], size, mine[-1] + size, "")
            machines.setdefault(operation.machine_id, []).append(interval)
            earliest = earliest + size
            latest = latest + size
        for before, after, operation in zip(mine, mine[1:], job, strict=False):
            model.add(after >= before + operation.duration)
        model.add(end >= mine[-1] + job[-1].duration)
        begins.append(mine)
    for intervals in machines.values():
        model.add_no_overlap(intervals)
    model.minimize(end)
    solver = cp_model.CpSolver()
    solver.parameters.max_time_in_seconds = MOST_SECONDS
    solver.parameters.num_workers = 8  # strategies, on however many cores
    solver.solve(model)
    return at_once(instance, [[solver.value(begin) for begin in mine] for mine in begins])


def at_once(instance: Any, starts: Starts) -> Starts:
    """Return the same schedule with every operation as early as its order and its machine allow."""
    line = sorted((begin, j, k) for j, mine in enumerate(starts) for k, begin in enumerate(mine))
    order = [0] * len(starts)
    machine = [0] * instance.num_machines
    earlier = [list(mine) for mine in starts]
    for _, j, k in line:
        operation = instance.jobs[j][k]
        earlier[j][k] = max(order[j], machine[operation.machine_id])
        order[j] = machine[operation.machine_id] = earlier[j][k] + operation.duration
    return earlier


def read_starts() -> dict[str, Starts]:
    """Return the schedules that the extract has already."""
    known: dict[str, dict[str, list[int]]] = {}
    if EXTRACT.exists():
        with gzip.open(EXTRACT, "rt") as file:
            for row in csv.DictReader(file):
                jobs = known.setdefault(row["instance"], {})
                jobs.setdefault(row["order"], []).append(int(row["optimal_start"]))
    return {name: list(jobs.values()) for name, jobs in known.items()}


def write(instances: dict[str, Any], starts: dict[str, Starts]) -> None:
    """Write the extract."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(COLUMNS)
    for name, instance in instances.items():
        for j, job in enumerate(instance.jobs):
            for operation, start in zip(job, starts[name][j], strict=True):
                writer.writerow([name, j, f"machine_{operation.machine_id}", operation.duration, start])
    EXTRACT.parent.mkdir(parents=True, exist_ok=True)
    EXTRACT.write_bytes(gzip.compress(text.getvalue().encode(), mtime=0))


def rule(priority: Callable[[Any, int, Any, int], float]) -> Callable[[Any], Any]:
    """Return a rule of job-shop-lib: of the operations that can begin now, the one of the highest priority.

    ``priority`` gets the dispatcher, the time, an operation, and the work of its job from there on.
    """

    def choose(dispatcher: Any) -> Any:
        now = dispatcher.current_time()
        left = [0] * dispatcher.instance.num_jobs
        for operation in dispatcher.unscheduled_operations():
            left[operation.job_id] += operation.duration
        ready = dispatcher.available_operations()
        return max(ready, key=lambda operation: priority(dispatcher, now, operation, left[operation.job_id]))

    return choose


def due(dispatcher: Any, operation: Any) -> float:
    """Return when the operation's job is due."""
    return DUE * sum(one.duration for one in dispatcher.instance.jobs[operation.job_id])


def apparent_cost(dispatcher: Any, now: int, operation: Any, left: int) -> float:
    """Return the logarithm of the apparent tardiness cost."""
    times = [one.duration for job in dispatcher.instance.jobs for one in job]
    slack = max(due(dispatcher, operation) - now - left, 0.0)
    return -math.log(operation.duration) - slack / (LOOK_AHEAD * sum(times) / len(times))


RULES: dict[str, Any] = {
    "spt": "shortest_processing_time",
    "mwkr": "most_work_remaining",
    # Its own first_come_first_served goes by the number of operations done.
    "fifo": rule(
        lambda dispatcher, now, operation, left: -dispatcher.job_next_available_time[operation.job_id]
    ),
    "edd": rule(lambda dispatcher, now, operation, left: -due(dispatcher, operation)),
    "atc": rule(apparent_cost),
}

if __name__ == "__main__":
    main()
