"""The decision when to release each held job, for the replay and for deployed agents alike.

A release time has three costs: the forecast price of the run that it starts, the waiting until then, and the
risk that the queue delays the start beyond the deadline. The time with the lowest sum is chosen. An hour of
waiting costs the same for every job, so small jobs, which save little, go first. The time in the queue is
taken to be exponentially distributed.

Axes: J jobs, H hours of a forecast, M possible run times.
"""

import math
from dataclasses import dataclass

import numpy as np

from camac_dra.apps.holding.outlook import Outlook
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.utils.compilation import compiled, inlined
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
    runs = outlook.possible_runtimes(jobs)
    numbers = (outlook.time // HOUR * HOUR, outlook.queue_time, outlook.mean_work, wait_cost)
    # Numba would compile again for the read-only arrays that Ray delivers.
    return Decisions(*_choose(jobs.copy(), earliest, runs, outlook.forecast.copy(), *map(float, numbers)))


@compiled
def _choose(
    jobs: np.ndarray,
    earliest: np.ndarray,
    runs: np.ndarray,
    forecast: np.ndarray,
    origin: float,
    queue_time: float,
    mean_work: float,
    wait_cost: float,
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the fields of `Decisions`. The candidates are the earliest, the latest and the full hours.

    ``runs`` (J, M) are in seconds, and the ``forecast`` (H,) begins at the Unix time ``origin``.
    """
    release, advantage, reason = earliest.copy(), np.zeros(len(jobs)), np.full(len(jobs), _DEADLINE)
    hourly_cost = wait_cost / 100.0 * np.abs(forecast).mean()
    late_cost = _LATE_COST * (wait_cost / WAIT_COST) ** 3 * forecast.std()
    prices = forecast - forecast[0]  # so that equal prices tie exactly
    totals = prices.cumsum()
    times, cost, total = np.empty((3, _LOOKAHEAD + 1))
    for index, job in enumerate(jobs):
        patience = job["deadline"] - job["submit"]
        latest = job["submit"] + (1.0 - _MARGIN) * patience
        if latest <= earliest[index]:
            continue
        work = job["size"] * runs[index].mean() / HOUR
        queueing = queue_time + _HERDING * min(max(patience, 1.0), DAY)
        count = math.ceil(min((latest - origin) / HOUR, _LOOKAHEAD)) + 1
        for hour in range(count):
            times[hour] = min(max(origin + hour * HOUR, earliest[index]), latest)
            cost[hour] = job["size"] * _run_cost(prices, totals, times[hour] - origin, runs[index])
            cost[hour] += hourly_cost * (mean_work or work) * (times[hour] - earliest[index]) / HOUR
            total[hour] = cost[hour] + late_cost * work * math.exp((times[hour] - latest) / queueing)
        best = total[:count].argmin()
        release[index] = times[best]
        advantage[index] = total[1:count].min() - total[0]
        if times[best] < latest and best == cost[:count].argmin():
            reason[index] = _BEST_START
    return release, advantage, reason


@inlined
def _run_cost(prices: np.ndarray, totals: np.ndarray, start: float, runs: np.ndarray) -> float:
    """Return a unit's mean cost over ``runs`` (M,). Whole days after the first cancel out, and are cut."""
    at_end = 0.0
    for run in runs:
        at_end += _integral(prices, totals, start + min(run, DAY + run % DAY))
    return at_end / len(runs) - _integral(prices, totals, start)


@inlined
def _integral(prices: np.ndarray, totals: np.ndarray, seconds: float) -> float:
    """Integrate hourly ``prices`` (H,), whose running ``totals`` are given, over their first seconds."""
    hour = min(int(seconds / HOUR), len(prices) - 1)
    return totals[hour] - (hour + 1 - seconds / HOUR) * prices[hour]
