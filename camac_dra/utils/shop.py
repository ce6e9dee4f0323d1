"""One instance of the job shop problem, as a list of J operations."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np


@dataclass(frozen=True)
class Shop:
    """Orders with their routes. Operations are sorted by order, and then by their position on its route."""

    name: str
    orders: tuple[str, ...]  # names, by first appearance
    machines: tuple[str, ...]  # names, in natural sort order
    order: np.ndarray  # (J,) indices into ``orders``
    machine: np.ndarray  # (J,) indices into ``machines``
    time: np.ndarray  # (J,) planned durations in any unit, zero or more
    best_known: float | None = None  # the shortest known makespan
    optimal_start: np.ndarray | None = None  # (J,) start times in an optimal schedule

    @property
    def position(self) -> np.ndarray:
        """The index (J,) of each operation on its order's route."""
        return np.arange(len(self.order)) - np.searchsorted(self.order, self.order)

    @property
    def fingerprint(self) -> tuple[tuple[tuple[float, float], ...], ...]:
        """The routes and times, independent of all names and of the sequence of the orders."""
        routes = np.split(np.arange(len(self.order)), np.flatnonzero(np.diff(self.order)) + 1)
        loads = np.bincount(self.machine, self.time).round(6)[self.machine]  # they identify the machines
        operations = list(zip(loads.tolist(), self.time.tolist(), strict=True))
        return tuple(sorted(tuple(operations[index] for index in route) for route in routes))

    @property
    def lower_bound(self) -> float:
        """The longest order, or a machine's load plus the least work before and after it, if that is more."""
        totals = np.bincount(self.order, self.time)
        tail = np.cumsum(totals)[self.order] - np.cumsum(self.time)
        head = totals[self.order] - tail - self.time
        margins = np.full((len(self.machines), 2), np.inf)
        np.minimum.at(margins, self.machine, np.column_stack([head, tail]))
        return float(max(totals.max(), (np.bincount(self.machine, self.time) + margins.sum(axis=1)).max()))

    @property
    def reference(self) -> float:
        """The makespan from which gaps are measured: the best known one, or else the lower bound."""
        return self.best_known or self.lower_bound


@dataclass(frozen=True)
class Schedule:
    """The times at which a shop's operations ran."""

    shop: Shop
    spans: np.ndarray  # (J, 2) each operation's start and end

    @property
    def makespan(self) -> float:
        """The end of the last operation."""
        return float(self.spans.max())

    @property
    def gap(self) -> float:
        """The makespan's relative excess over `Shop.reference`."""
        return self.makespan / self.shop.reference - 1.0
