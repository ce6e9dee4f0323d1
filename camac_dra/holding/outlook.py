"""The information behind an hour's decisions: the price forecast, the queue, and past run times.

Axes: H hours of a forecast, K teams, M remembered jobs.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass

import numpy as np

from camac_dra.holding.jobs import Snapshot
from camac_dra.tables.cells.timestamps import DAY, HOUR

_REMEMBERED_JOBS = 8  # of each team
_QUEUE_MEMORY = 7 * DAY  # the time constant with which past queue times are forgotten
_MAX_QUEUE_TIME = 12 * HOUR  # so that one starving job does not dominate a mean


@dataclass(frozen=True)
class Outlook:
    """The basis of all decisions from ``time`` until the next full hour."""

    time: float
    forecast: np.ndarray  # (H,) hourly prices, from the current hour on; NaN if that has none
    queue_time: float  # expected seconds from a release to the start
    mean_work: float  # unit-seconds per finished job; 0 before the first
    runtimes: np.ndarray  # (K, M) seconds that each team's latest jobs ran, padded with 0


class Observer:
    """Turns a cluster's snapshots into outlooks.

    The queue time is measured rather than simulated, so it reflects any partitions, priorities and limits.
    """

    def __init__(self) -> None:
        self._time = -math.inf
        self._runtimes = np.zeros((0, _REMEMBERED_JOBS))
        self._finished: Counter[int] = Counter()  # by team
        self._work = 0.0
        self._recent_work = 0.0
        self._recent_queueing = 0.0  # work times queue time

    def observe(self, snapshot: Snapshot, forecast: np.ndarray) -> Outlook:
        """Return the outlook at the time of a snapshot, whatever the order of its jobs."""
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
            mean_work=self._work / (self._finished.total() or 1),
            runtimes=self._runtimes.copy(),
        )

    def _remember(self, ended: np.ndarray, now: float) -> None:
        if not len(ended):
            return
        runtime = np.maximum(ended["end"] - ended["start"], 1.0)
        work = ended["size"] * runtime
        self._work += work.sum()

        decay = math.exp(min(self._time - now, 0.0) / _QUEUE_MEMORY)
        recent = work * np.exp(np.minimum(ended["end"] - now, 0.0) / _QUEUE_MEMORY)
        self._recent_work = decay * self._recent_work + recent.sum()
        self._recent_queueing = decay * self._recent_queueing + recent @ _queue_times(ended, now)
        self._time = now

        if (new_teams := ended["team"].max() + 1 - len(self._runtimes)) > 0:
            self._runtimes = np.pad(self._runtimes, ((0, new_teams), (0, 0)))
        order = np.lexsort((runtime, ended["end"]))
        for team, seconds in zip(ended["team"][order].tolist(), runtime[order].tolist(), strict=True):
            self._runtimes[team, self._finished[team] % _REMEMBERED_JOBS] = seconds
            self._finished[team] += 1


def _queue_times(jobs: np.ndarray, now: float) -> np.ndarray:
    """Return the seconds that released jobs have spent in the queue so far."""
    return (np.minimum(jobs["start"], now) - jobs["release"]).clip(0.0, _MAX_QUEUE_TIME)
