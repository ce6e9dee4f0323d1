"""How many units are needed, and how many are enough. W weeks, K teams, B capacities."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache

import numpy as np

from camac_dra.planning.queues import TINY, Outcome, Rule, Work, play, share_in_time

_TRIED, _FINER = 70, 16  # capacities in the first grid, and between two of them
_FURTHER = 4.0  # times as many, where none of these is enough
_MOST = 1e4  # times the highest demand: what that does not do, no number of units does


@dataclass(frozen=True)
class Need:
    """What a rule needs; None: no number of units does it."""

    needed: float | None  # units with which the share of work on time is reached
    enough: float | None  # and with which no team waits noticeably longer than today, in each single week


@dataclass(frozen=True)
class Standard:
    """What has to be reached."""

    in_time: float  # share of the work
    waits: np.ndarray  # (W, K) steps that a unit of each team's work may wait on average

    def is_reached(self, in_time: np.ndarray) -> np.ndarray:
        """Return whether shares of work on time are high enough; rounding errors do not decide a tie."""
        return in_time >= self.in_time - TINY

    def is_needed(self, outcome: Outcome) -> np.ndarray:
        """Return whether so much is done on time, all weeks taken together, (B,)."""
        return self.is_reached(outcome.total_in_time)

    def is_enough(self, outcome: Outcome) -> np.ndarray:
        """Return whether in each single week so much is on time and no team waits too long, (B,)."""
        bearable = (outcome.mean_waits <= self.waits).all(axis=(1, 2))
        return np.asarray(self.is_reached(outcome.in_time).all(axis=1) & bearable)


def need_of(work: Work, rule: Rule, standard: Standard) -> Need:
    """Return the numbers of units from which on a rule reaches the standard, to a few thousandths.

    Fewer than are wanted on average in the busiest week are never enough, however long work can wait: the
    queue would grow for ever if all weeks were like that one.
    """

    @cache
    def goals(units: float) -> tuple[bool, bool]:
        outcome = play(work, rule, np.array([units]))
        return bool(standard.is_needed(outcome)[0]), bool(standard.is_enough(outcome)[0])

    @cache
    def is_needed(units: float) -> bool:
        if rule.ignores_teams:
            return bool(standard.is_reached(share_in_time(work, rule, np.array([units])))[0])
        return goals(units)[0]

    def is_enough(units: float) -> bool:
        # A share that is missed overall is missed in some week, and that can be quicker to find out.
        return is_needed(units) and goals(units)[1]

    steps = len(work.amounts) + int(work.patience.max()) - 1  # in which work can be done on time
    low = standard.in_time * work.amounts.sum() / steps  # no rule does it with fewer
    grid = np.union1d(
        np.geomspace(low, max(work.peak, 2.0 * low), _TRIED - 2), [work.busiest_week, work.peak]
    )
    while grid[-1] < _MOST * work.peak and not is_enough(grid[-1]):
        grid = np.append(grid[:-1], np.geomspace(grid[-1], _FURTHER * grid[-1], _FINER))
    needed = _least(grid, is_needed, rule.static)
    enough = _least(grid, is_enough, rule.static)
    return Need(needed, None if enough is None else max(enough, standard.in_time * work.busiest_week))


def _least(grid: np.ndarray, good: Callable[[float], bool], monotone: bool) -> float | None:
    """Return the capacity from which on all are good, refined between grid points; None: there is none."""
    index = _first(grid, good, monotone)
    if index == len(grid):
        return None
    finer = np.geomspace(grid[max(index - 1, 0)], grid[index], _FINER)
    return float(finer[min(_first(finer, good, monotone), _FINER - 1)])


def _first(grid: np.ndarray, good: Callable[[float], bool], monotone: bool) -> int:
    """Return the index from which on all capacities are good; behind the last one, if that is not."""
    if monotone:
        return bisect_left(grid, True, key=good)
    return next((index + 1 for index in reversed(range(len(grid))) if not good(grid[index])), 0)
