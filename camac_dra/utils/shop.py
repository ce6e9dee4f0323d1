"""One instance of a shop scheduling problem, and its schedule.

Axes: N orders, M machines, J operations, O options. An option is one machine that can do one operation, so O
equals J in a shop without a choice of machines.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import compress
from typing import TYPE_CHECKING

import numpy as np

if TYPE_CHECKING:
    from camac_dra.utils.timeline import Timeline

NO_FAMILY = -1  # such an operation always needs its set-up
_ROUNDING = 1e-12  # relative; an order that ends this close to its due date is on time
_BY_OPTION = ("machine", "time", "step", "setup", "family", "running")
_BY_ORDER = ("release", "due", "weight")


@dataclass(frozen=True)
class Shop:
    """Orders with their routes. Options are sorted by order, and then by their position on its route.

    All times have one unit, and count from the same instant. A field is None if the shop has no such data.

    A ``running`` operation is the first of its order, which is released at time 0. It has one option, whose
    ``time`` is what is left, and no set-up. A machine runs at most one, from the time when it is available.
    """

    name: str
    orders: tuple[str, ...]  # names, by first appearance
    machines: tuple[str, ...]  # names, in natural sort order
    order: np.ndarray  # (O,) indices into ``orders``
    machine: np.ndarray  # (O,) indices into ``machines``; at most once per operation
    time: np.ndarray  # (O,) planned durations for the whole quantity, zero or more
    best_known: float | None = None  # the shortest known makespan
    optimal_start: np.ndarray | None = None  # (J,) start times in an optimal schedule
    step: np.ndarray | None = None  # (O,) indices into ``steps``, equal for the options of one operation
    steps: tuple[str, ...] = ()  # names, such as "10"
    setup: np.ndarray | None = None  # (O,) paid unless the machine's last operation had the same family
    family: np.ndarray | None = None  # (O,) codes from 0, or `NO_FAMILY`
    release: np.ndarray | None = None  # (N,) when an order becomes known and may start, zero or more
    due: np.ndarray | None = None  # (N,) infinite for an order without one
    weight: np.ndarray | None = None  # (N,) the cost per unit of tardiness, zero or more
    families: tuple[str, ...] = ()  # names, by code
    running: np.ndarray | None = None  # (O,) whether the option is in progress at time 0
    available: np.ndarray | None = None  # (M,) the time until which a machine does no work, zero or more
    machine_family: np.ndarray | None = None  # (M,) that of the last operation before time 0, or `NO_FAMILY`
    unit: float | None = None  # the length of the unit of time, in seconds
    timeline: Timeline | None = None  # the dates of the times

    @cached_property
    def operation(self) -> np.ndarray:
        """The index (O,) of each option's operation."""
        if self.step is None:
            return np.arange(len(self.order))
        is_new = (self.order[1:] != self.order[:-1]) | (self.step[1:] != self.step[:-1])
        return np.append(0, is_new.cumsum())

    @cached_property
    def first_option(self) -> np.ndarray:
        """The index (J,) of each operation's first option."""
        operation = self.operation
        return operation.searchsorted(np.arange(operation[-1] + 1))

    @property
    def position(self) -> np.ndarray:
        """The index (O,) of each option's operation on its order's route."""
        operation = self.operation
        return operation - operation[np.searchsorted(self.order, self.order)]

    @property
    def step_names(self) -> list[str]:
        """The name (O,) of each option's step, or else its position on the route, counted from 1."""
        if self.step is not None and self.steps:
            return [self.steps[step] for step in self.step]
        return [str(position + 1) for position in self.position]

    @property
    def opening(self) -> float:
        """The time of the first release."""
        return 0.0 if self.release is None else float(self.release.min())

    @property
    def num_due_dates(self) -> int:
        """The number of orders that have a due date."""
        return 0 if self.due is None else int(np.isfinite(self.due).sum())

    @property
    def fingerprint(self) -> Hashable:
        """The routes and times, independent of all names and of the sequence of the orders."""
        routes = np.split(np.arange(len(self.order)), np.flatnonzero(np.diff(self.order)) + 1)
        loads = np.bincount(self.machine, self.time).round(6)[self.machine]  # they identify the machines
        operations = list(zip(loads.tolist(), self.time.tolist(), strict=True))
        return tuple(sorted(tuple(operations[index] for index in route) for route in routes))

    @property
    def lower_bound(self) -> float:
        """A bound on the makespan, from the quickest options and without set-ups.

        It is the largest of an order's earliest end, the mean load, and a machine's own work plus the least
        time before and after it.
        """
        first = self.first_option
        order, machine = self.order[first], self.machine[first]
        time = np.minimum.reduceat(self.time, first)
        totals = np.bincount(order, time)
        ends = totals if self.release is None else self.release + totals
        tail = np.cumsum(totals)[order] - np.cumsum(time)
        head = ends[order] - tail - time
        is_fixed = np.bincount(self.operation) == 1
        margins = np.full((len(self.machines), 2), np.inf)
        np.minimum.at(margins, machine[is_fixed], np.column_stack([head, tail])[is_fixed])
        spans = np.bincount(machine, time * is_fixed, len(self.machines)) + margins.sum(axis=1)
        mean_load = np.bincount(machine, time, len(self.machines)).mean()
        return float(max(ends.max(), spans.max(where=np.isfinite(spans), initial=self.opening + mean_load)))

    @property
    def reference(self) -> float:
        """The makespan from which gaps are measured: the best known one, or else the lower bound."""
        return self.best_known or self.lower_bound

    @property
    def gap_origin(self) -> float:
        """The time from which a gap's makespans count: the `opening`, or 0 for a best known makespan."""
        return 0.0 if self.best_known else self.opening

    def subset(self, name: str, kept: np.ndarray) -> Shop:
        """Return the shop with only the orders in the mask ``kept`` (N,), and with all of its machines."""
        masks = dict.fromkeys(_BY_OPTION, kept[self.order]) | dict.fromkeys(_BY_ORDER, kept)
        columns = {field: getattr(self, field) for field in masks}
        return replace(
            self,
            name=name,
            orders=tuple(compress(self.orders, kept)),
            order=(np.cumsum(kept) - 1)[self.order[kept[self.order]]],
            best_known=None,
            optimal_start=None,
            **{field: column[masks[field]] for field, column in columns.items() if column is not None},
        )


@dataclass(frozen=True)
class Schedule:
    """The times at which a shop's operations ran, and their machines."""

    shop: Shop
    spans: np.ndarray  # (J, 2) each operation's start and end, which include its set-up
    chosen: np.ndarray | None = None  # (J,) the options that ran; None in a scenario without a choice

    @property
    def option(self) -> np.ndarray:
        """The index (J,) of each operation's option."""
        return np.arange(len(self.spans)) if self.chosen is None else self.chosen

    @property
    def setups(self) -> np.ndarray:
        """The set-up time (J,) with which each operation begins, or 0."""
        shop, option = self.shop, self.option
        if shop.setup is None or shop.family is None:
            return np.zeros(len(option)) if shop.setup is None else shop.setup[option]
        machine, family = shop.machine[option], shop.family[option]
        by_start = np.lexsort((self.spans[:, 1], self.spans[:, 0], machine))
        is_first = np.diff(machine[by_start], prepend=-1) > 0
        initial = NO_FAMILY if shop.machine_family is None else shop.machine_family[machine[by_start]]
        previous = np.empty_like(family)
        previous[by_start] = np.where(is_first, initial, np.roll(family[by_start], 1))
        return shop.setup[option] * ((family != previous) | (family == NO_FAMILY))

    @property
    def trails_work(self) -> np.ndarray:
        """Whether (J,) an operation has no duration and directly follows work on its order.

        At a break, such an operation belongs to the shift that ends, and any other to the next.
        """
        start, end = self.spans.T
        order = self.shop.order[self.option]
        last_work = np.maximum.accumulate(np.where(end > start, np.arange(len(start)), 0))
        return (
            (end == start) & (end > start)[last_work] & (order[last_work] == order) & (end[last_work] == end)
        )

    @property
    def makespan(self) -> float:
        """The end of the last operation."""
        return float(self.spans.max())

    @property
    def gap(self) -> float:
        """The makespan's relative excess over `Shop.reference`."""
        return float(gap(self.makespan, self.shop.reference, self.shop.gap_origin))

    @property
    def completion(self) -> np.ndarray:
        """The end (N,) of each order."""
        return self.spans[np.cumsum(np.bincount(self.shop.order[self.option])) - 1, 1]

    @property
    def tardiness(self) -> np.ndarray:
        """The time (N,) by which each order misses its due date, or 0."""
        return tardiness(self.completion, np.inf if self.shop.due is None else self.shop.due)

    @property
    def weighted_tardiness(self) -> float:
        """The sum of the orders' tardiness times their weights."""
        return float(self.tardiness.sum() if self.shop.weight is None else self.tardiness @ self.shop.weight)

    def outcome(self) -> dict[str, str]:
        """Return the objective, and the late orders if there are due dates, as texts by their labels."""
        if self.shop.due is None:
            return {"makespan": f"{self.makespan:.10g}"}
        return {
            "tardiness": f"{self.weighted_tardiness:.8g}",
            "late orders": f"{np.count_nonzero(self.tardiness):,} of {self.shop.num_due_dates:,}",
        }

    def headline(self) -> str:
        """Return the words that follow the shop's name in a heading."""
        if self.shop.due is None:
            return f"is done at {self.makespan:.10g}"
        return f"has {self.outcome()['late orders']} orders late"


def gap(
    makespan: np.ndarray | float, reference: np.ndarray | float, origin: np.ndarray | float
) -> np.ndarray:
    """Return the relative excess over ``reference``, counted from ``origin``, or 0 if no work is left."""
    span = np.asarray(reference - origin, float)
    return np.divide(makespan - origin, span, out=np.ones_like(span), where=span > 0.0) - 1.0


def tardiness(completion: np.ndarray, due: np.ndarray | float) -> np.ndarray:
    """Return the positive part of ``completion - due``, and 0 where that is only a rounding error."""
    lateness = completion - due
    return np.where(lateness > _ROUNDING * completion, lateness, 0.0)
