"""The replay of a job log, with the holding policy in front of the scheduler that ``plan`` uses.

Axes: J jobs, T hours, H hours of a forecast.
"""

import numpy as np

from camac_dra.apps.holding.jobs import Snapshot, job_records
from camac_dra.apps.holding.outlook import Observer
from camac_dra.apps.holding.policy import WAIT_COST, decide
from camac_dra.apps.holding.prices import HORIZON
from camac_dra.apps.planning.backfilling import EasyPool, EasyScheduler
from camac_dra.apps.planning.demand.rows.jobs import scheduling_limits
from camac_dra.tables.cells.timestamps import HOUR

_QUEUE_DEPTH = 2_000  # jobs in a snapshot; an overloaded pool's whole queue would make the replay quadratic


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
    limit = scheduling_limits(jobs["limit"], runtime)
    scheduler = EasyScheduler(jobs["submit"], runtime, limit, jobs["size"])
    pool = scheduler.pool(min(capacity, 2.0 * jobs["size"].sum()))
    jobs["release"] = jobs["start"] = jobs["end"] = np.inf
    if holder is None:
        _release(jobs, pool, np.arange(len(jobs)), jobs["submit"], until=np.inf)
    else:
        _hold(jobs, runtime, holder, pool)
    jobs["end"] = jobs["start"] + runtime
    return jobs


def precompile() -> None:
    """Fill Numba's cache by replaying one job."""
    job = job_records(team=0, size=1.0, submit=0.0, deadline=1.0)
    replay(job, runtime=np.ones(1), capacity=1.0, holder=Holder(0.0, np.ones((1, HORIZON))))


def _hold(jobs: np.ndarray, runtime: np.ndarray, holder: Holder, pool: EasyPool) -> None:
    """Run all jobs through the holder and the pool, hour by hour. Hours without a held job are skipped."""
    submit = np.append(jobs["submit"], np.inf)
    held = running = np.arange(0)
    arrived = 0
    now = submit[0] // HOUR * HOUR
    while now < np.inf:
        ends = jobs["start"][running] + runtime[running]
        jobs["end"][running] = np.where(ends <= now, ends, np.inf)
        snapshot = Snapshot(now, jobs.take(np.concatenate([running, pool.waiting(_QUEUE_DEPTH)])))
        running = running[ends > now]

        first, arrived = arrived, int(submit.searchsorted(now + HOUR))
        held = np.concatenate([held, np.arange(first, arrived)])
        times = holder.releases(snapshot, jobs.take(held))
        is_due = times < now + HOUR
        due, held = held[is_due], held[~is_due]

        now = now + HOUR if len(held) else np.floor(submit[arrived] / HOUR) * HOUR
        running = np.concatenate([running, _release(jobs, pool, due, times[is_due], until=now)])


def _release(
    jobs: np.ndarray, pool: EasyPool, due: np.ndarray, times: np.ndarray, until: float
) -> np.ndarray:
    """Release the jobs ``due`` at their ``times``, run the pool, and return the jobs that started."""
    jobs["release"][due] = times
    order = times.argsort(kind="stable")
    started, waits = pool.run(due[order], times[order], until)
    jobs["start"][started] = jobs["release"][started] + waits
    return started
