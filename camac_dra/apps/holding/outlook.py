"""The information behind an hour's decisions: the price forecast, the queue, and past run times.

Axes: J jobs, H hours of a forecast, M possible run times.
"""

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

import numpy as np

from camac_dra.apps.holding.jobs import NO_LIMIT, Snapshot
from camac_dra.tables.cells.timestamps import DAY, HOUR

_SAMPLES = 8  # run times that are remembered for each kind of job
_AT_LIMIT = 2  # of them are replaced by the time limit, since long runs do most of the work
_FIRST_GUESS = 2 * HOUR  # for a new kind of job without a time limit
_MAX_KINDS = 4_096
_QUEUE_MEMORY = 7 * DAY  # the time constant with which past queue times are forgotten
_MAX_QUEUE_TIME = 12 * HOUR  # so that one starving job does not dominate a mean

Kind = tuple[int, float, float]  # team, size and time limit


@dataclass(frozen=True)
class Outlook:
    """The basis of all decisions from ``time`` until the next full hour."""

    time: float
    forecast: np.ndarray  # (H,) hourly prices, from the current hour on; NaN if that has none
    queue_time: float  # expected seconds from a release to the start
    mean_work: float  # unit-hours per finished job; 0 before the first
    runtimes: Mapping[Kind, tuple[float, ...]]  # M each, oldest first

    def possible_runtimes(self, jobs: np.ndarray) -> np.ndarray:
        """Return equally likely run times (J, M) in seconds, from time limits and the teams' past jobs."""
        unknown = (math.inf,) * _SAMPLES
        runs = np.array([self.runtimes.get(kind, unknown) for kind in _kinds(jobs)])
        runs[jobs["limit"] < NO_LIMIT, :_AT_LIMIT] = math.inf
        runs = np.minimum(runs, jobs["limit"][:, None])
        return np.where(runs < NO_LIMIT, runs, _FIRST_GUESS)


class Observer:
    """Turns a cluster's snapshots into outlooks.

    The queue time is measured rather than simulated, so it reflects any partitions, priorities and limits.
    """

    def __init__(self) -> None:
        self._time = -math.inf
        self._runtimes: dict[Kind, tuple[float, ...]] = {}  # in order of last use
        self._finished = 0
        self._work = 0.0
        self._recent_work = 0.0
        self._recent_queueing = 0.0  # work times queue time

    def observe(self, snapshot: Snapshot, forecast: np.ndarray) -> Outlook:
        """Return the outlook at the time of a snapshot, whatever its order. The next call invalidates it."""
        jobs = snapshot.jobs
        has_ended = jobs["end"] < math.inf
        self._remember(jobs.compress(has_ended), snapshot.time)
        queue_times = []
        if self._recent_work > 0.0:
            queue_times.append(self._recent_queueing / self._recent_work)
        active = jobs.compress(~has_ended & (jobs["release"] <= snapshot.time))
        queue_times.append(active["size"] @ _queue_times(active, snapshot.time) / (active["size"].sum() or 1))
        return Outlook(
            time=snapshot.time,
            forecast=forecast,
            queue_time=sum(queue_times) / len(queue_times),
            mean_work=self._work / (self._finished or 1),
            runtimes=self._runtimes,
        )

    def _remember(self, ended: np.ndarray, now: float) -> None:
        if not len(ended):
            return
        runtime = np.maximum(ended["end"] - ended["start"], 1.0)
        work = ended["size"] * runtime / HOUR
        self._finished += len(ended)
        self._work += work.sum()

        decay = math.exp(min(self._time - now, 0.0) / _QUEUE_MEMORY)
        recent = work * np.exp(np.minimum(ended["end"] - now, 0.0) / _QUEUE_MEMORY)
        self._recent_work = decay * self._recent_work + recent.sum()
        self._recent_queueing = decay * self._recent_queueing + recent @ _queue_times(ended, now)
        self._time = now

        order = np.lexsort((runtime, ended["end"]))
        for kind, seconds in zip(_kinds(ended.take(order)), runtime[order].tolist(), strict=True):
            self._runtimes[kind] = (*self._runtimes.pop(kind, (seconds,) * _SAMPLES)[1:], seconds)
            if len(self._runtimes) > _MAX_KINDS:
                del self._runtimes[next(iter(self._runtimes))]


def _kinds(jobs: np.ndarray) -> Iterator[Kind]:
    return zip(jobs["team"].tolist(), jobs["size"].tolist(), jobs["limit"].tolist(), strict=True)


def _queue_times(jobs: np.ndarray, now: float) -> np.ndarray:
    """Return the seconds that released jobs have spent in the queue so far."""
    return (np.minimum(jobs["start"], now) - jobs["release"]).clip(0.0, _MAX_QUEUE_TIME)
