"""The decision when to release each held job, for the replay and for deployed agents alike.

A release time has three costs: the forecast price of the run that it starts, the waiting until then, and the
risk that the queue delays the start beyond the deadline. The time with the lowest sum is chosen. An hour of
waiting costs the same for every job, so small jobs, which save little, go first. The time in the queue is
taken to be exponentially distributed.

Axes: J jobs, C candidate releases, H hours of a forecast, M possible run times.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from camac_dra.holding.outlook import Outlook
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.utils.errors import ConfigurationError

WAIT_COST = 0.5  # per cent of the mean job's cost, per hour that a job is held
WAIT_COSTS = (0.12, WAIT_COST, 1.0)

REASONS = (
    "no later start is worth the wait",
    "a later start might miss the deadline",
    "there is no current price",
)
_BEST_START, _DEADLINE, _NO_PRICE = range(3)

_LOOKAHEAD = 48  # hours with candidate releases; the forecast covers as many more for the run
_MARGIN = 0.01  # share of the patience that is left for polling and for the scheduler's cycle
_HERDING = 0.125  # share of the patience, up to a day's, that is spent behind jobs held for the same hour
# Per unit-hour that starts late, in standard deviations of the price. It grows with the cube of the cost of
# waiting, so that the one setting ranges from ignoring the queue to hardly ever risking a deadline.
_LATE_COST = 1.1


@dataclass(frozen=True)
class Decisions:
    """The plan for some held jobs."""

    release: np.ndarray  # (J,) Unix times; those in later hours are provisional
    advantage: np.ndarray  # (J,) of starting now over the best later start, in price x unit-hours
    reason: np.ndarray  # (J,) index in `REASONS`: why the release is no later


def check_wait_cost(value: float) -> None:
    """Raise `ConfigurationError` unless the cost of waiting is valid."""
    if not 0.0 <= value <= 100.0:
        raise ConfigurationError(f"--wait_cost: must be a percentage from 0 to 100, got {value:g}")


def decide(jobs: np.ndarray, outlook: Outlook, wait_cost: float = WAIT_COST) -> Decisions:
    """Plan the release of held `JOB` records, each on its own. No job is held beyond its deadline."""
    earliest = np.maximum(jobs["submit"], outlook.time)
    if not len(jobs) or not np.isfinite(outlook.forecast).all():
        return Decisions(earliest, np.zeros(len(jobs)), np.full(len(jobs), _NO_PRICE))
    patience = jobs["deadline"] - jobs["submit"]
    latest = np.maximum(jobs["submit"] + (1.0 - _MARGIN) * patience, earliest)
    hours = (outlook.time // HOUR + np.arange(len(outlook.forecast) + 1)) * HOUR
    count = min(hours.searchsorted(latest.max()), _LOOKAHEAD) + 1
    times = hours[:count, None].clip(earliest, latest)  # (C, J)

    runs = outlook.possible_runtimes(jobs)
    work = jobs["size"] * runs.mean(axis=1) / HOUR
    mean_cost = (outlook.mean_work or work) * np.abs(outlook.forecast).mean()
    cost = jobs["size"] * _run_cost(times, runs, hours, outlook.forecast)
    cost += wait_cost / 100.0 * mean_cost * (times - earliest) / HOUR
    late_risk = np.exp((times - latest) / (outlook.queue_time + _HERDING * patience.clip(1.0, DAY)))
    total = cost + _LATE_COST * (wait_cost / WAIT_COST) ** 3 * outlook.forecast.std() * work * late_risk

    best = total.argmin(axis=0)
    release = times[best, np.arange(len(jobs))]
    advantage = total.min(axis=0, where=times > earliest, initial=np.inf) - total[0]
    is_hurried = (release == latest) | (cost.argmin(axis=0) > best)
    return Decisions(
        release, np.where(advantage < np.inf, advantage, 0.0), np.where(is_hurried, _DEADLINE, _BEST_START)
    )


def _run_cost(times: np.ndarray, runs: np.ndarray, hours: np.ndarray, forecast: np.ndarray) -> np.ndarray:
    """Return the mean cost (C, J) of one unit over ``runs`` (J, M), up to a constant for each job.

    ``hours`` (H + 1,) are the edges of the forecast. Whole days after the first cost the same for any start.
    """
    totals = np.append(0.0, (forecast - forecast[0]).cumsum())
    lengths = np.minimum(runs, DAY + runs % DAY).T
    at_end = sum(np.interp(times + length, hours, totals) for length in lengths) / len(lengths)
    return at_end - np.interp(times, hours, totals)
