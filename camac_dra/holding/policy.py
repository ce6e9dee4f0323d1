"""The decision when to release each held job, for the replay and for deployed agents alike.

A release time has three costs: the forecast price of the run that it starts, the waiting until then, and the
risk that the queue delays the start beyond the deadline. The time with the lowest sum is chosen. An hour of
waiting costs the same for every job, so small jobs, which save little, go first.

Axes: J jobs, H hours of a forecast, K teams, M remembered jobs.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np

from camac_dra.holding.outlook import Outlook
from camac_dra.planning.compilation import compiled, inlined
from camac_dra.tables.cells.timestamps import HOUR
from camac_dra.utils.errors import ConfigurationError

WAIT_COST = 0.5  # per cent of the mean job's cost, per hour that a job is held
WAIT_COSTS = (0.1, WAIT_COST, 1.0, 2.0)

REASONS = (
    "no later start is worth the wait",
    "a later start might miss the deadline",
    "there is no current price",
)
_BEST_START, _DEADLINE, _NO_PRICE = range(3)

_LOOKAHEAD = 48  # hours with candidate releases; the forecast covers as many more for the run
_FIRST_GUESS = 2.0  # hours of a job without a time limit, until its team has finished one
_MARGIN = 0.01  # share of the patience that is left for polling and for the scheduler's cycle
_HERDING = 0.5  # hours of extra queueing, since other held jobs aim at the same hours
_LATE_COST = 2.0  # per unit-hour that starts late, in standard deviations of the price, at a wait cost of 1


@dataclass(frozen=True)
class Decisions:
    """The plan for some held jobs."""

    release: np.ndarray  # (J,) Unix times; those in later hours are provisional
    advantage: np.ndarray  # (J,) of starting now over the best later start, in price x unit-hours
    reason: np.ndarray  # (J,) index in `REASONS`: why the release is no later


def check_wait_cost(value: float) -> None:
    """Raise `ConfigurationError` unless the cost of waiting is valid."""
    if not 0.0 <= value < math.inf:
        raise ConfigurationError(f"--wait_cost: must be a percentage of 0 or more, got {value:g}")


def decide(jobs: np.ndarray, outlook: Outlook, wait_cost: float = WAIT_COST) -> Decisions:
    """Plan the release of held `JOB` records, each on its own. No job is held beyond its deadline."""
    earliest = np.maximum(jobs["submit"], outlook.time)
    decisions = Decisions(earliest, np.zeros(len(jobs)), np.full(len(jobs), _NO_PRICE))
    forecast = outlook.forecast
    if not np.isfinite(forecast).all():
        return decisions
    _choose(
        jobs,
        outlook.runtimes,
        origin=outlook.time // HOUR * HOUR,
        totals=np.append(0.0, (forecast - forecast[0]).cumsum()),
        queue_time=outlook.queue_time / HOUR + _HERDING,
        mean_work=outlook.mean_work / HOUR,
        hourly_cost=wait_cost / 100.0 * np.abs(forecast).mean(),
        late_cost=wait_cost * _LATE_COST * forecast.std(),
        out=(decisions.release, decisions.advantage, decisions.reason),
    )
    return decisions


@compiled
def _choose(
    jobs: np.ndarray,
    runtimes: np.ndarray,
    origin: float,
    totals: np.ndarray,
    queue_time: float,
    mean_work: float,
    hourly_cost: float,
    late_cost: float,
    out: tuple[np.ndarray, np.ndarray, np.ndarray],
) -> None:
    """Compare each job's earliest release, which ``out`` holds, with the full hours and its latest release.

    Times are hours since the Unix time ``origin``, and ``totals`` (H + 1,) is the integral of the forecast.
    The time in the queue is taken to be exponentially distributed.
    """
    release, advantage, reason = out
    buffer = np.empty(runtimes.shape[1])
    for index, job in enumerate(jobs):
        runs = buffer[: _possible_runs(job, runtimes, buffer)]
        work = job["size"] * runs.sum() / len(runs)
        earliest = (release[index] - origin) / HOUR
        deadline = ((1.0 - _MARGIN) * (job["deadline"] - job["submit"]) + job["submit"] - origin) / HOUR
        latest = min(deadline, _LOOKAHEAD)
        reason[index] = _DEADLINE
        if latest <= earliest:
            continue
        cost_now = best = best_later = best_without_risk = np.inf
        for hour in range(int(earliest), math.ceil(latest) + 1):
            start = min(max(hour, earliest), latest)
            cost = job["size"] * _run_cost(totals, start, runs) + hourly_cost * (mean_work or work) * start
            if cost < best_without_risk:
                best_without_risk = cost
                reason[index] = _DEADLINE
            cost += late_cost * work * math.exp((start - deadline) / queue_time)
            if cost < best:
                best = cost
                reason[index] = _BEST_START if start < deadline else _DEADLINE
                if start > earliest:
                    release[index] = origin + start * HOUR
            if start > earliest:
                best_later = min(best_later, cost)
            else:
                cost_now = cost
        advantage[index] = best_later - cost_now


@inlined
def _possible_runs(job: np.void, runtimes: np.ndarray, out: np.ndarray) -> int:
    """Write equally likely run times in hours, and count them: the time limit, or else the team's latest."""
    count = 0
    if job["limit"] == np.inf and job["team"] < len(runtimes):
        while count < len(out) and runtimes[job["team"], count] > 0.0:
            out[count] = runtimes[job["team"], count] / HOUR
            count += 1
    if not count:
        out[0] = _FIRST_GUESS if job["limit"] == np.inf else job["limit"] / HOUR
    return max(count, 1)


@inlined
def _run_cost(totals: np.ndarray, start: float, runs: np.ndarray) -> float:
    """Return the mean cost of a unit over the ``runs``, without the later whole days, which cancel out."""
    cost = 0.0
    for run in runs:
        cost += _interpolate(totals, start + min(run, 24.0 + run % 24.0)) - _interpolate(totals, start)
    return cost / len(runs)


@inlined
def _interpolate(totals: np.ndarray, time: float) -> float:
    hour = min(int(time), len(totals) - 2)
    return totals[hour] + (time - hour) * (totals[hour + 1] - totals[hour])
