"""The time that a worker process spends on sampling, learning and evaluation, rather than on waiting."""

import time
from collections.abc import Iterable
from typing import NamedTuple

WAITING_SHARE = "worker_waiting_share"  # key of an iteration's result


class WorkTime(NamedTuple):
    """A period of ``elapsed`` seconds, of which a worker worked for ``busy``."""

    busy: float = 0.0
    elapsed: float = 0.0


class WorkClock:
    """Sums up a process's work. The first period begins with the first work."""

    def __init__(self) -> None:
        self._busy = 0.0
        self._start: float | None = None

    def add(self, seconds: float) -> None:
        """Count work that has just ended."""
        self._busy += seconds
        if self._start is None:
            self._start = time.monotonic() - seconds

    def take(self) -> WorkTime:
        """End the current period, and return it."""
        if self._start is None:
            return WorkTime()
        now = time.monotonic()
        period = WorkTime(self._busy, now - self._start)
        self._busy, self._start = 0.0, now
        return period


WORK_CLOCK = WorkClock()  # of this process


def waiting_share(periods: Iterable[WorkTime]) -> float | None:
    """Return the share of the periods' time, from 0 to 1, that was not work. Without any, return None."""
    busy, elapsed = map(sum, zip(WorkTime(), *periods, strict=True))
    return max(0.0, 1.0 - busy / elapsed) if elapsed else None
