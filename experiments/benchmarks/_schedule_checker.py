"""Checks a ``--schedule`` file against its orders. It shares no code with the package."""

from __future__ import annotations

import csv
import gzip
import math
from collections import defaultdict
from collections.abc import Iterable
from itertools import pairwise
from pathlib import Path

Row = dict[str, str]


def read_rows(path: Path) -> list[Row]:
    """Return the rows of a CSV file, which may be compressed."""
    text = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
    return list(csv.DictReader(text.decode().splitlines(keepends=True)))


def checked_makespans(orders: Path, schedule: Path, *, exact: bool = True) -> dict[str, dict[str, float]]:
    """Return the makespans by policy and instance, or raise `ValueError` if a schedule is infeasible.

    Unless the times are ``exact``, an operation may differ from its plan, but equally for all policies.
    """
    instances = _grouped(({"instance": orders.stem, **row} for row in read_rows(orders)), "instance")
    makespans: dict[str, dict[str, float]] = defaultdict(dict)
    for instance, rows in _grouped(read_rows(schedule), "instance").items():
        for policy, operations in _grouped(rows, "policy").items():
            try:
                _check_routes(instances[instance], operations, exact)
                _check_machines(operations)
            except ValueError as error:
                raise ValueError(f"{policy} on {instance}: {error}") from None
            makespans[policy][instance] = max(_span(row)[1] for row in operations)
    return dict(makespans)


def _check_routes(planned: list[Row], operations: list[Row], exact: bool) -> None:
    if len(planned) != len(operations):
        raise ValueError(f"{len(operations)} operations instead of {len(planned)}")
    by_order = _grouped(operations, "order")
    for order, route in _grouped(planned, "order").items():
        if [row["machine"] for row in route] != [row["machine"] for row in by_order[order]]:
            raise ValueError(f"order {order} leaves its route")
        previous_end = 0.0
        for plan, (start, end) in zip(route, map(_span, by_order[order]), strict=True):
            time = float(plan["time"] if exact else plan.setdefault("real", str(end - start)))
            if not math.isclose(end, start + time) or end < start:
                raise ValueError(f"an operation of order {order} has the wrong duration")
            if not start >= previous_end:
                raise ValueError(f"an operation of order {order} starts too early")
            previous_end = end


def _check_machines(operations: list[Row]) -> None:
    for machine, rows in _grouped(operations, "machine").items():
        if any(first[1] > second[0] for first, second in pairwise(sorted(map(_span, rows)))):
            raise ValueError(f"two operations overlap on {machine}")


def _span(row: Row) -> tuple[float, float]:
    return float(row["start"]), float(row["end"])


def _grouped(rows: Iterable[Row], column: str) -> dict[str, list[Row]]:
    groups = defaultdict(list)
    for row in rows:
        groups[row[column]].append(row)
    return groups
