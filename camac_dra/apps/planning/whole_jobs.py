"""Replay of jobs that cannot be split or paused, and the search for the capacity they need.

Axes: J jobs, K teams, W weeks, B capacities.
"""

import math
from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, cached_property

import numpy as np

from camac_dra.apps.planning.backfilling import EasyScheduler
from camac_dra.apps.planning.capacity import Need, ServiceLevel
from camac_dra.apps.planning.queues import TINY, QueueOutcome

# More units can make a backfilled schedule worse, so these multiples of a capacity must pass too.
_NEIGHBOURS = np.linspace(1.005, 1.05, 10)
_ROUNDING = 5e-7  # seconds: the scheduler counts whole microseconds


@dataclass(frozen=True)
class Jobs:
    """A non-empty log of jobs on one resource, in order of submission.

    Sizes and runtimes are positive. Times are in seconds since the first submission.

    Weeks also start at the first submission, rather than on a fixed weekday. Results therefore do not depend
    on the date on which the log begins. If the last week is less than half complete, it is merged into the
    previous week.
    """

    submit: np.ndarray  # (J,)
    runtime: np.ndarray  # (J,)
    limit: np.ndarray  # (J,) at least the runtime; the scheduler knows only this
    size: np.ndarray  # (J,) units
    team: np.ndarray  # (J,) index
    deadline: np.ndarray  # (J,) the longest wait that is on time
    quotas: np.ndarray  # (K,) units
    step: float  # seconds in a step, the unit of time of an `QueueOutcome`
    week: float  # seconds in a week; infinite if times have no known unit
    origin: float = 0.0  # the first submission, on the table's clock
    requested: np.ndarray | float = np.inf  # (J,) the limit as the table gives it; infinite if it gives none

    @property
    def peak(self) -> float:
        """Peak concurrent usage if no job waits."""
        return self._pool.peak

    @cached_property
    def team_peaks(self) -> np.ndarray:
        """Each team's peak concurrent usage if no job waits, (K,)."""
        return np.array([scheduler.peak for scheduler in self._team_pools])

    @cached_property
    def busiest_week(self) -> float:
        """Mean usage in the busiest week if no job waits."""
        edges = np.concatenate([[0.0], self._week_boundaries(self.length), [self.length]])
        usage = [self.size @ np.clip(edge - self.submit, 0.0, self.runtime) for edge in edges]
        return min(float((np.diff(usage) / np.diff(edges)).max()), self.peak)

    @cached_property
    def length(self) -> float:
        """Seconds from the first submission to the end of the last job, assuming that no job waits."""
        return float((self.submit + self.runtime).max())

    @cached_property
    def work(self) -> np.ndarray:
        """The work of each job (J,): the job's size multiplied by its runtime, with the runtime in steps."""
        return np.asarray(self.size * (self.runtime / self.step))

    @cached_property
    def week_index(self) -> np.ndarray:
        """The index of the week in which each job was submitted, (J,).

        Only the period up to the last submission is divided into weeks, even if jobs run beyond it.
        """
        return np.searchsorted(self._week_boundaries(float(self.submit[-1])), self.submit, side="right")

    def waits(self, capacity: float, *, fixed: bool = False) -> np.ndarray:
        """Return each job's wait in seconds (J,); infinite for a job that is larger than its pool.

        With ``fixed``, each team has its own pool: the capacity is split in the proportions of the quotas.
        """
        if not fixed:
            return self._pool.waits(capacity)
        scale = float(capacity) / max(float(self.quotas.sum()), TINY)
        waits = np.empty(len(self.submit))
        for quota, members, scheduler in zip(self.quotas, self._members, self._team_pools, strict=True):
            waits[members] = scheduler.waits(quota * scale if quota else 0.0)
        return waits

    def _week_boundaries(self, end: float) -> np.ndarray:
        """Return the boundaries between consecutive weeks, for the period from time 0 to ``end``."""
        return self.week * np.arange(1, round(end / self.week))

    @cached_property
    def _members(self) -> list[np.ndarray]:
        """Indices of each team's jobs."""
        counts = np.bincount(self.team, minlength=len(self.quotas))
        return np.split(np.argsort(self.team, kind="stable"), np.cumsum(counts)[:-1])

    @cached_property
    def _pool(self) -> EasyScheduler:
        return EasyScheduler(self.submit, self.runtime, self.limit, self.size)

    @cached_property
    def _team_pools(self) -> list[EasyScheduler]:
        columns = self.submit, self.runtime, self.limit, self.size
        return [EasyScheduler(*(column[members] for column in columns)) for members in self._members]

    @cached_property
    def _cell(self) -> np.ndarray:
        """Each job's flat index (J,) into a (W, K) array of weeks and teams."""
        return np.asarray(self.week_index * len(self.quotas) + self.team)

    def by_week_and_team(self, values: np.ndarray) -> np.ndarray:
        """Sum an array with one number per job (J,) into totals (W, K) by week of submission and team."""
        shape = (self.week_index[-1] + 1, len(self.quotas))
        return np.bincount(self._cell, values, math.prod(shape)).reshape(shape)


def replay(jobs: Jobs, capacities: np.ndarray, *, fixed: bool = False) -> QueueOutcome:
    """Simulate the scheduling of all jobs at each capacity (B,).

    The teams share one pool. If ``fixed`` is true, each team has its own pool instead. A job's work and
    waiting time are attributed to the week in which the job was submitted.

    A job that is larger than its pool never starts, and its work is reported as both overdue and lost. Its
    infinite wait is replaced by the duration of the whole log. If a job that does start waits even longer,
    the longest such wait is used instead.
    """
    demanded = jobs.by_week_and_team(jobs.work)  # (W, K)
    overdue, waits = np.zeros((2, len(capacities), *demanded.shape))
    undone = np.zeros((len(capacities), len(jobs.quotas)))
    for index, capacity in enumerate(capacities):
        wait = jobs.waits(capacity, fixed=fixed)
        never = np.isinf(wait)
        overdue[index] = jobs.by_week_and_team(jobs.work * (never | (wait > jobs.deadline + _ROUNDING)))
        if never.any():
            undone[index] = jobs.by_week_and_team(jobs.work * never).sum(axis=0)
            wait[never] = wait.max(where=~never, initial=jobs.length)
        waits[index] = jobs.by_week_and_team(jobs.work * wait) / jobs.step
    return QueueOutcome(demanded, overdue, waits, undone, undone > 0.0, (demanded - overdue).sum(axis=(1, 2)))


def required_job_capacity(jobs: Jobs, standard: ServiceLevel, *, fixed: bool = False) -> Need:
    """Return the minimum capacities at which the jobs meet the service level.

    `Need.needed` meets the on-time target over the log as a whole. `Need.enough` meets the on-time target and
    the wait limits in every single week. Both have three significant digits, and are integers if all job
    sizes are integers. Each is verified by replaying the jobs at that capacity and at ten capacities up to
    5 % larger.

    `Need.enough` also has a lower bound. For example, if the busiest week's mean usage is 100 and 95 % of the
    work must be on time, the bound is 95. With less capacity, the queue would grow without limit if every
    week were that busy.
    """

    @cache
    def targets_met(capacity: float) -> tuple[bool, bool]:
        outcome = replay(jobs, np.array([capacity]), fixed=fixed)
        return standard.meets_overall_target(outcome).item(), standard.meets_weekly_targets(outcome).item()

    candidates = _candidates(jobs, standard.in_time, fixed)
    needed = _smallest_passing(candidates, lambda capacity: targets_met(capacity)[0])
    if needed is None:
        return Need(None, None)
    lower_bound = min(max(needed, (1.0 - TINY) * standard.in_time * jobs.busiest_week), candidates[-1])
    enough = _smallest_passing(candidates[candidates >= lower_bound], lambda units: targets_met(units)[1])
    return Need(needed, enough)


def round_up_until_sufficient(
    jobs: Jobs, standard: ServiceLevel, units: float, round_up: Callable[[float], float]
) -> float:
    """Round ``units`` up, and keep raising it until the jobs meet the service level in one shared pool."""
    capacity = round_up(units)
    while capacity < jobs.peak and not standard.meets_weekly_targets(replay(jobs, np.array([capacity])))[0]:
        capacity = round_up(max(1.001 * capacity, float(jobs.size.min())))
    return capacity


def _candidates(jobs: Jobs, in_time: float, fixed: bool) -> np.ndarray:
    """Return ascending capacities to try, with three significant digits, up to one at which no job waits."""
    high = jobs.peak
    if fixed:
        has_quota = jobs.quotas > 0.0
        scale = (jobs.team_peaks[has_quota] / jobs.quotas[has_quota]).max(initial=0.0)
        high = max(high, float(f"{scale * jobs.quotas.sum():.14g}"))
    last_end = (jobs.submit + jobs.deadline + jobs.runtime).max()  # of a job that starts on time
    low = (1.0 - TINY) * max(in_time * (jobs.size @ jobs.runtime) / last_end, jobs.size.min())
    exponents = range(math.floor(math.log10(low)) - 2, math.floor(math.log10(high)) - 1)
    capacities = np.array(
        [float(f"{digits}e{exponent}") for exponent in exponents for digits in range(100, 1000)]
    )
    capacities = np.append(capacities, [jobs.size.max(), jobs.quotas.sum()])  # the results jump at these
    capacities = np.append(capacities[(low <= capacities) & (capacities < high)], high)
    return np.unique(np.ceil(capacities) if (jobs.size == np.rint(jobs.size)).all() else capacities)


def _smallest_passing(candidates: np.ndarray, passes: Callable[[float], bool]) -> float | None:
    """Search ``candidates`` by bisection for the lowest capacity for which ``passes`` is true.

    A larger capacity can fail even though a smaller one passes. Several capacities up to 5 % above the result
    are therefore tested too. If one fails, the result is raised above it and these tests are repeated.

    The candidate just below the result is always one that fails. Returns None if the largest candidate fails.
    """
    last = len(candidates) - 1
    if not passes(candidates[last]):
        return None
    passing = len(candidates) - bisect_left(candidates[::-1], True, lo=1, key=lambda units: not passes(units))
    while True:
        neighbours = np.searchsorted(candidates, _NEIGHBOURS * candidates[passing]).clip(max=last)
        failures = (index for index in (*neighbours[::-1], passing) if not passes(candidates[index]))
        highest = next(failures, None)
        if highest is None:
            return float(candidates[passing])
        passing = highest + 1
