"""Checks a ``--schedule`` file against its orders, and scores it. It shares no code with the package.

The orders are a table of plain numbers with the columns ``order``, ``machine`` and ``time``, and optionally:

- ``instance``: the shop.
- ``step``: a route runs in increasing steps, and the rows of one step are alternatives.
- ``release``, ``due``, ``weight``: the order's, from its first row that has one.
- ``quantity``: multiplies the row's time.
- ``setup``, ``family``: the set-up counts between start and end, unless the machine's last operation had the
  same, non-empty family.
"""

from __future__ import annotations

import csv
import gzip
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from statistics import fmean

Row = dict[str, str]
Factors = dict[str, list[tuple[float, float]]]  # by operation, the possible ranges of real over planned time
_DURATION_TOLERANCE = 1e-9  # relative to the operation's end
_DATE_TOLERANCE = 1e-12  # relative to a release or due date


@dataclass(frozen=True)
class _Operation:
    """A scheduled operation, with its plan on the chosen machine."""

    name: str
    machine: str
    start: float
    end: float
    time: float
    setup: float
    family: str

    def setup_after(self, family: str) -> float:
        return 0.0 if family and family == self.family else self.setup


def read_rows(path: Path) -> list[Row]:
    """Return the rows of a CSV file, which may be compressed."""
    text = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
    return list(csv.DictReader(text.decode().splitlines(keepends=True)))


def checked_metrics(
    orders: Path, schedule: Path, *, exact: bool = True
) -> dict[str, dict[str, dict[str, float]]]:
    """Return the metrics by policy and instance, or raise `ValueError` if a schedule is infeasible.

    They are the ``makespan``, the weighted sum of ``tardiness``, the share ``on_time`` of the orders with a
    due date (1 if there are none), and the mean ``flow_time`` from an order's release to its end.

    Unless the times are ``exact``, an operation runs for its planned time on the chosen machine times a
    factor that is the same for all policies. Set-ups are always exact.
    """
    instances = _grouped(({"instance": orders.stem, **row} for row in read_rows(orders)), "instance")
    metrics: dict[str, dict[str, dict[str, float]]] = defaultdict(dict)
    for instance, rows in _grouped(read_rows(schedule), "instance").items():
        plans = _grouped(instances[instance], "order")
        factors: Factors = defaultdict(lambda: [(1.0, 1.0) if exact else (0.0, math.inf)])
        for policy, scheduled in _grouped(rows, "policy").items():
            try:
                metrics[policy][instance] = _metrics(plans, _checked_ends(plans, scheduled, factors))
            except ValueError as error:
                raise ValueError(f"{policy} on {instance}: {error}") from None
    return dict(metrics)


def checked_makespans(orders: Path, schedule: Path, *, exact: bool = True) -> dict[str, dict[str, float]]:
    """Return only the makespans of `checked_metrics`."""
    return {
        policy: {instance: metrics["makespan"] for instance, metrics in instances.items()}
        for policy, instances in checked_metrics(orders, schedule, exact=exact).items()
    }


def _checked_ends(plans: dict[str, list[Row]], scheduled: list[Row], factors: Factors) -> dict[str, float]:
    """Check one policy's schedule of one shop, and return the end of each order."""
    expected = sum(len(_steps(plan)) for plan in plans.values())
    if len(scheduled) != expected:
        raise ValueError(f"{len(scheduled)} operations instead of {expected}")
    by_order = _grouped(scheduled, "order")
    by_machine = defaultdict(list)
    ends = {}
    for order, plan in plans.items():
        ready = _number(plan, "release", 0.0) * (1.0 - _DATE_TOLERANCE)
        for operation in _route(order, plan, by_order[order]):
            if not operation.start >= ready:
                raise ValueError(f"{operation.name} starts too early, at {operation.start} before {ready:g}")
            if not operation.start <= operation.end < math.inf:
                raise ValueError(f"{operation.name} has a negative or infinite duration")
            ready = operation.end
            by_machine[operation.machine].append(operation)
        ends[order] = ready
    for operations in by_machine.values():
        _check_machine(operations, factors)
    return ends


def _steps(rows: list[Row]) -> dict[float, list[Row]]:
    """Return an order's rows by increasing step. Without that column, each row is a step, counted from 1."""
    steps = defaultdict(list)
    for position, row in enumerate(rows, 1):
        steps[float(row.get("step", position))].append(row)
    return dict(sorted(steps.items()))


def _route(order: str, plan: list[Row], scheduled: list[Row]) -> Iterator[_Operation]:
    """Yield an order's operations, after checking that each step ran once, on one of its machines."""
    steps = _steps(plan)
    ran = _steps(scheduled)
    is_complete = len(scheduled) == len(ran) == len(steps)
    if not is_complete or ("step" in scheduled[0] and ran.keys() != steps.keys()):
        raise ValueError(f"order {order} leaves its route: each of its steps must run once")
    for (step, options), (row,) in zip(steps.items(), ran.values(), strict=True):
        chosen = [option for option in options if option["machine"] == row["machine"]]
        if not chosen:
            raise ValueError(f"order {order} leaves its route: {row['machine']} cannot do step {step:g}")
        yield _Operation(
            name=f"step {step:.15g} of order {order}",
            machine=row["machine"],
            start=float(row["start"]),
            end=float(row["end"]),
            time=float(chosen[0]["time"]) * _number(chosen + plan, "quantity", 1.0),
            setup=_number(chosen, "setup", 0.0),
            family=chosen[0].get("family", ""),
        )


def _check_machine(operations: list[_Operation], factors: Factors) -> None:
    """Check that a machine's operations do not overlap, and last as long as their set-ups and runs.

    The file does not give the sequence of operations that share an instant, so any sequence is accepted.
    """
    free = 0.0
    families = {""}  # those that the machine may have run last
    for (start, end), group in groupby(sorted(operations, key=_span), _span):
        simultaneous = list(group)
        if start < free or (end > start and len(simultaneous) > 1):
            raise ValueError(f"two operations overlap on {operations[0].machine} at {start:g}")
        free = end
        if end > start:
            (operation,) = simultaneous
            _check_duration(operation, {operation.setup_after(family) for family in families}, factors)
            families = {operation.family}
        else:
            for operation in simultaneous:
                _check_duration(operation, {0.0}, factors)
            families = _families_after_instant(simultaneous, families)


def _families_after_instant(operations: list[_Operation], before: set[str]) -> set[str]:
    """Check that operations without a duration need no set-up, and return the families that may come last."""
    without_setup = {operation.family for operation in operations if not operation.setup}
    for operation in operations:
        if all(operation.setup_after(family) for family in without_setup):
            before = {family for family in before if not operation.setup_after(family)}
            if not before:
                raise ValueError(f"{operation.name} has no duration, but needs its set-up")
    return without_setup or before


def _check_duration(operation: _Operation, setups: set[float], factors: Factors) -> None:
    """Check the duration against each possible set-up, and narrow the operation's ``factors`` to fit it."""
    duration = operation.end - operation.start
    margin = _DURATION_TOLERANCE * operation.end
    runs = [duration - setup for setup in setups]
    if operation.time:
        ranges = [
            (max(low, (run - margin) / operation.time), min(high, (run + margin) / operation.time))
            for run in runs
            for low, high in factors[operation.name]
        ]
        factors[operation.name] = [(low, high) for low, high in ranges if low <= high]
        fits = bool(factors[operation.name])
    else:
        fits = any(abs(run) <= margin for run in runs)
    if not fits:
        raise ValueError(
            f"{operation.name} has the wrong duration: {duration:g}, for a set-up of {max(setups):g} and a "
            f"planned time of {operation.time:g}"
        )


def _metrics(plans: dict[str, list[Row]], ends: dict[str, float]) -> dict[str, float]:
    tardiness = 0.0
    on_time = []
    for order, plan in plans.items():
        due = _number(plan, "due", math.inf)
        is_late = ends[order] > due and not math.isclose(ends[order], due, rel_tol=_DATE_TOLERANCE)
        if due < math.inf:
            on_time.append(not is_late)
        if is_late:
            tardiness += _number(plan, "weight", 1.0) * (ends[order] - due)
    return {
        "makespan": max(ends.values()),
        "tardiness": tardiness,
        "on_time": fmean(on_time) if on_time else 1.0,
        "flow_time": fmean(ends[order] - _number(plan, "release", 0.0) for order, plan in plans.items()),
    }


def _number(rows: list[Row], column: str, default: float) -> float:
    """Return the first number in a column, which may be missing or empty."""
    return next((float(row[column]) for row in rows if row.get(column)), default)


def _span(operation: _Operation) -> tuple[float, float]:
    return operation.start, operation.end


def _grouped(rows: Iterable[Row], column: str) -> dict[str, list[Row]]:
    groups = defaultdict(list)
    for row in rows:
        groups[row[column]].append(row)
    return groups
