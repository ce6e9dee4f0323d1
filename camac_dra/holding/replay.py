"""The replay of a job log, with the holding policy in front of the scheduler that ``plan`` uses.

Axes: J jobs, T hours, H hours of a forecast.
"""

from __future__ import annotations

import numpy as np

from camac_dra.holding.jobs import Snapshot
from camac_dra.holding.outlook import Observer
from camac_dra.holding.policy import WAIT_COST, decide
from camac_dra.planning.backfilling import EasyPool, EasyScheduler
from camac_dra.tables.cells.timestamps import HOUR


class Holder:
    """The policy of a deployment, in one process and with forecasts that were computed beforehand."""

    def __init__(self, start: float, forecasts: np.ndarray, wait_cost: float = WAIT_COST) -> None:
        """Create a holder for one replay. ``forecasts`` (T, H) begin at the Unix time ``start``."""
        self._start = start
        self._forecasts = forecasts
        self._unknown = np.full(forecasts.shape[1], np.nan)
        self._wait_cost = wait_cost
        self._observer = Observer()

    def releases(self, snapshot: Snapshot, held: np.ndarray) -> np.ndarray:
        """Return the planned release times of the jobs that are held in the hour after a snapshot."""
        hour = int((snapshot.time - self._start) // HOUR)
        forecast = self._forecasts[hour] if 0 <= hour < len(self._forecasts) else self._unknown
        return decide(held, self._observer.observe(snapshot, forecast), self._wait_cost).release


def replay(
    jobs: np.ndarray, runtime: np.ndarray, capacity: float, holder: Holder | None = None
) -> np.ndarray:
    """Return a copy of `JOB` records (J,) with the times of their release, start and end.

    The jobs must be in order of submission, and fit into the capacity. The holder learns a job's ``runtime``
    only after its end. Without a holder, each job is released when it is submitted.
    """
    jobs = jobs.copy()
    if not len(jobs):
        return jobs
    limit = np.maximum(np.nan_to_num(jobs["limit"], posinf=0.0), runtime)
    scheduler = EasyScheduler(jobs["submit"], runtime, limit, jobs["size"])
    pool = scheduler.pool(min(capacity, 2.0 * jobs["size"].sum()))
    everyone = np.arange(len(jobs))
    if holder is None:
        jobs["release"] = jobs["submit"]
        pool.run(everyone, jobs["release"])
    else:
        _hold(jobs, runtime, capacity, holder, pool)
    jobs["start"] = jobs["release"] + pool.waits(everyone)
    jobs["end"] = jobs["start"] + runtime
    return jobs


def _hold(jobs: np.ndarray, runtime: np.ndarray, capacity: float, holder: Holder, pool: EasyPool) -> None:
    """Run all jobs through the holder and the pool, hour by hour, and record their release times."""
    submit = np.append(jobs["submit"], np.inf)
    release, start, end = jobs["release"], jobs["start"], jobs["end"]
    release[:] = start[:] = end[:] = np.inf
    held = active = np.arange(0)
    arrived = 0
    now = submit[0] // HOUR * HOUR
    while now < np.inf:
        start[active] = release[active] + pool.waits(active)
        has_ended = start[active] + runtime[active] <= now
        ended = active[has_ended]
        end[ended] = start[ended] + runtime[ended]
        snapshot = Snapshot(now, capacity, jobs.take(np.concatenate([active, held])))

        first, arrived = arrived, int(submit.searchsorted(now + HOUR))
        held = np.concatenate([held, np.arange(first, arrived)])
        times = holder.releases(snapshot, jobs.take(held))
        is_due = times < now + HOUR
        order = times.argsort(kind="stable")[: np.count_nonzero(is_due)]
        released = held[order]
        release[released] = times[order]

        active = np.concatenate([active[~has_ended], released])
        held = held[~is_due]
        now = now + HOUR if len(held) else np.floor(submit[arrived] / HOUR) * HOUR
        pool.run(released, times[order], until=now)
