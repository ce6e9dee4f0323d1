"""Search for the minimum capacity that meets a service level. Axes: W weeks, K teams, B capacities."""

from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache

import numpy as np

from camac_dra.apps.planning.queues import TINY, QueueOutcome, Rule, Work, share_in_time, simulate_queues

_COARSE_POINTS = 70  # points in the coarse grid
_FINE_POINTS = 16  # points in the refinement between two coarse points
_EXTENSION_FACTOR = 4.0  # factor by which the grid is extended if no capacity in it is enough
_MAX_PEAK_MULTIPLE = 1e4  # multiple of peak demand at which the search gives up


@dataclass(frozen=True)
class Need:
    """The capacities that a sharing rule requires to meet a `ServiceLevel`.

    ``needed`` is the lower requirement. At this capacity, the target share of the work is done on time over
    the period as a whole. ``enough`` is the stricter one. At this capacity, the target share is reached in
    every single week, and no team's mean wait exceeds its limit in any week.

    A field is None if no capacity meets its requirement.
    """

    needed: float | None  # meets the on-time target overall
    enough: float | None  # meets it in every week, with no team waiting noticeably longer than today


@dataclass(frozen=True)
class ServiceLevel:
    """The service-level targets: the share of work that must be on time, and limits on the mean wait."""

    in_time: float  # share of the work
    waits: np.ndarray  # (W, K) maximum mean wait per unit of work, in steps

    def is_share_sufficient(self, in_time: np.ndarray) -> np.ndarray:
        """Return whether each on-time share meets the target, allowing for rounding errors."""
        return in_time >= self.in_time - TINY

    def meets_overall_target(self, outcome: QueueOutcome) -> np.ndarray:
        """Return whether the on-time share over all weeks meets the target, (B,)."""
        return self.is_share_sufficient(outcome.total_in_time)

    def meets_weekly_targets(self, outcome: QueueOutcome) -> np.ndarray:
        """Return whether every week meets both the on-time target and the wait limits, (B,)."""
        waits_acceptable = (outcome.mean_waits <= self.waits).all(axis=(1, 2))
        return np.asarray(self.is_share_sufficient(outcome.in_time).all(axis=1) & waits_acceptable)


def required_capacity(work: Work, rule: Rule, standard: ServiceLevel) -> Need:
    """Return the minimum capacities at which a sharing rule meets the service level.

    The capacities are accurate to within a few tenths of a percent.

    `Need.enough`, the capacity that meets the targets in every week, has a lower bound. For example, if the
    busiest week's mean demand is 100 and 95 % of the work must be on time, the bound is 95. Long deadlines
    could let a smaller capacity pass the simulation. Its backlog, however, would grow without limit if every
    week were that busy.
    """

    @cache
    def targets_met(units: float) -> tuple[bool, bool]:
        outcome = simulate_queues(work, rule, np.array([units]))
        return standard.meets_overall_target(outcome).item(), standard.meets_weekly_targets(outcome).item()

    @cache
    def meets_overall_target(units: float) -> bool:
        if rule.ignores_teams:
            return bool(standard.is_share_sufficient(share_in_time(work, rule, np.array([units])))[0])
        return targets_met(units)[0]

    def meets_weekly_targets(units: float) -> bool:
        # Missing the target overall implies missing it in some week, and can be cheaper to check.
        return meets_overall_target(units) and targets_met(units)[1]

    steps = len(work.amounts) + int(work.patience.max()) - 1  # in which work can be done on time
    low = standard.in_time * work.amounts.sum() / steps  # lower bound for any rule
    grid = np.union1d(
        np.geomspace(low, max(work.peak, 2.0 * low), _COARSE_POINTS - 2), [work.busiest_week, work.peak]
    )
    while grid[-1] < _MAX_PEAK_MULTIPLE * work.peak and not meets_weekly_targets(grid[-1]):
        grid = np.append(grid[:-1], np.geomspace(grid[-1], _EXTENSION_FACTOR * grid[-1], _FINE_POINTS))
    needed = _smallest_passing(grid, meets_overall_target, rule.static)
    enough = _smallest_passing(grid, meets_weekly_targets, rule.static)
    return Need(needed, None if enough is None else max(enough, standard.in_time * work.busiest_week))


def _smallest_passing(grid: np.ndarray, passes: Callable[[float], bool], monotone: bool) -> float | None:
    """Return the capacity from which on all pass, refined between the points of ``grid``; or None."""
    index = _index_after_last_failure(grid, passes, monotone)
    if index == len(grid):
        return None
    finer = np.geomspace(grid[max(index - 1, 0)], grid[index], _FINE_POINTS)
    return float(finer[min(_index_after_last_failure(finer, passes, monotone), _FINE_POINTS - 1)])


def _index_after_last_failure(grid: np.ndarray, passes: Callable[[float], bool], monotone: bool) -> int:
    """Return the index from which every capacity in ``grid`` passes; ``len(grid)`` if the last fails."""
    if monotone:
        return bisect_left(grid, True, key=passes)
    return next((index + 1 for index in reversed(range(len(grid))) if not passes(grid[index])), 0)
