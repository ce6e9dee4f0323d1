"""Empty cells in a table with a column for each agent or resource: missing readings, or no demand.

T steps, N agents, R resources.
"""

from __future__ import annotations

import numpy as np

from camac_dra.tables.cells.timestamps import DAY
from camac_dra.tables.inference.steps import Grid

_SPARSE = 0.2  # share of empty cells above which a column leaves 0 blank, or was not in use
_AT_AN_END = 2  # readings that may be missing before the first or after the last; with more, nobody was there


def fill_missing(grid: Grid, amounts: np.ndarray, number: np.ndarray) -> list[str]:
    """Estimate missing readings in amounts (T, N, R), given the number of readings (T, N, R); return notes.

    Steps without any reading are left as they are: they are gaps of the whole table.
    """
    read = number.sum(axis=(1, 2)) > 0  # (T,)
    empty = (number == 0) & (amounts == 0) & read[:, None, None]
    filled = 0
    for agent, resource in np.argwhere(empty.any(axis=0)):
        values, known = amounts[:, agent, resource], number[:, agent, resource] > 0  # (T,)
        blank = empty[:, agent, resource]
        # Counts that go down to 1 but never to 0 have a blank in its place.
        if blank.sum() <= _SPARSE * read.sum() and known.any() and values[known].min() != 1:
            missing = blank & grid.gaps(~known, values) & _is_there(known)
            _interpolate(values, known, missing, round(DAY / (grid.seconds or DAY)))
            filled += int(missing.sum())
    cells = int(read.sum()) * amounts[0].size
    return [
        f"{count:,} of {cells:,} cells {'has' if count == 1 else 'have'} no amount: {treated}."
        for count, treated in (
            (filled, "taken as missing readings, and estimated from the nearest days or steps"),
            (int(empty.sum()) - filled, "taken as no demand"),
        )
        if count
    ]


def _is_there(known: np.ndarray) -> np.ndarray:
    """Return the steps (T,) in which a pod or a meter exists, given those with a reading (T,)."""
    before = ~np.logical_or.accumulate(known)
    after = ~np.logical_or.accumulate(known[::-1])[::-1]
    return ~(before & (before.sum() > _AT_AN_END) | after & (after.sum() > _AT_AN_END))


def _interpolate(values: np.ndarray, known: np.ndarray, missing: np.ndarray, per_day: int) -> None:
    """Set missing values (T,) from known ones at the same time of day, or else from the nearest steps."""
    steps = np.arange(len(values))
    period = max(1, per_day)
    values[missing] = np.interp(steps[missing], steps[known], values[known])
    for phase in np.unique(steps[missing] % period):
        own = steps[phase::period]
        if known[own].any():
            wanted = own[missing[own]]
            given = own[known[own]]
            values[wanted] = np.interp(wanted, given, values[given])
