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
