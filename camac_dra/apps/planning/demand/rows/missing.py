"""Decide whether empty cells mean missing data or zero demand, in a table with one column per time series.

An empty cell is taken to mean zero demand in any of these cases:

- More than a fifth of its column is empty. If its values are far from 0, such cells count as unusable.
- The smallest number in its column is 1, which suggests that zeros were left blank.
- The column is usually empty or low at that time of the day or week.
- The cell is one of three or more consecutive empty cells at the start or end of the column.

Any other empty cell is a missing reading. It is interpolated from the same time of day on the nearest days.

Shapes: T steps, N agents, R resources.
"""

import numpy as np

from camac_dra.tables.cells.timestamps import DAY
from camac_dra.tables.inference.steps import Grid
from camac_dra.tables.table import Table, count_rows

_SPARSE = 0.2  # share of empty cells above which a column leaves 0 blank, or was not in use
_MAX_MISSING_AT_EDGE = 2  # missing readings at either end; a longer run means that the agent was absent


def fill_missing(grid: Grid, amounts: np.ndarray, number: np.ndarray, table: Table) -> None:
    """Replace the missing readings in ``amounts`` (T, N, R) with estimates, and add notes for the user.

    ``amounts`` is modified in place. ``number`` (T, N, R) is the number of readings for each step, agent and
    resource. Steps in which no agent has a reading are left unchanged.
    """
    read = number.sum(axis=(1, 2)) > 0  # (T,)
    empty = (number == 0) & (amounts == 0) & read[:, None, None]
    filled = 0
    for agent, resource in np.argwhere(empty.any(axis=0)):
        values = amounts[:, agent, resource]  # (T,)
        known = number[:, agent, resource] > 0  # (T,)
        blank = empty[:, agent, resource]
        # Counts that go down to 1 but never to 0 use a blank for 0.
        if not known.any() or values[known].min() == 1:
            continue
        missing = blank & grid.gaps(~known, values) & _active_steps(known)
        if blank.sum() <= _SPARSE * read.sum():
            _interpolate(values, known, missing, round(DAY / (grid.seconds or DAY)))
            filled += int(missing.sum())
        elif values[known].min() > values[known].mean() / 2.0:
            problem = f"{count_rows(missing)} no amount in a column whose other values are far from 0"
            table.count_unknown_loss(problem, missing, 1.0 / amounts[0].size)
    cells = int(read.sum()) * amounts[0].size
    table.notes += [
        f"{count:,} of {cells:,} cells {'has' if count == 1 else 'have'} no amount: {treated}."
        for count, treated in (
            (filled, "treated as missing readings, and estimated from the nearest days or steps"),
            (int(empty.sum()) - filled, "treated as zero demand"),
        )
        if count
    ]


def _active_steps(known: np.ndarray) -> np.ndarray:
    """Return a mask (T,) of the steps in which a source was in service, given those with a reading."""
    before = ~np.logical_or.accumulate(known)
    after = ~np.logical_or.accumulate(known[::-1])[::-1]
    return ~(before & (before.sum() > _MAX_MISSING_AT_EDGE) | after & (after.sum() > _MAX_MISSING_AT_EDGE))


def _interpolate(values: np.ndarray, known: np.ndarray, missing: np.ndarray, per_day: int) -> None:
    """Interpolate missing ``values`` (T,) in place from the same time on other days, or else nearby steps."""
    steps = np.arange(len(values))
    period = max(1, per_day)
    values[missing] = np.interp(steps[missing], steps[known], values[known])
    for phase in np.unique(steps[missing] % period):
        same_phase = steps[phase::period]
        if known[same_phase].any():
            wanted = same_phase[missing[same_phase]]
            sources = same_phase[known[same_phase]]
            values[wanted] = np.interp(wanted, sources, values[sources])
