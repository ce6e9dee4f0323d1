"""How long the work in hand may take, as a scope around it: ``with time_limit(20.0): ...``.

Whatever takes long asks `seconds_left` now and then and ends early with what it has, or calls `refuse_late`.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from camac_dra.utils.errors import OutOfTimeError

MAX_STEP_OVERRUN = 4.0  # times its even part of what is left that a step may take, since steps differ
WARMUP_FRACTION = 0.1  # of all steps, after which their pace is known


@dataclass
class TimeLimit:
    """A limit in force, within that of the work around it."""

    deadline: float  # by `time.monotonic`
    outer: TimeLimit | None

    def left(self) -> float:
        """Return the seconds that are left, below 0 where the time is over."""
        own = self.deadline - time.monotonic()
        return own if self.outer is None else min(own, self.outer.left())

    def shorten(self, seconds: float) -> None:
        """Leave so many seconds at most from now on; a signal handler may call this."""
        self.deadline = min(self.deadline, time.monotonic() + seconds)


_limit: ContextVar[TimeLimit | None] = ContextVar("limit", default=None)


@contextmanager
def time_limit(seconds: float) -> Iterator[TimeLimit]:
    """Limit the block to so many seconds, or to what is left of the limit around it."""
    limit = TimeLimit(time.monotonic() + seconds, _limit.get())
    token = _limit.set(limit)
    try:
        yield limit
    finally:
        _limit.reset(token)


def seconds_left() -> float:
    """Return the seconds that are left for the work in hand; infinity without a limit."""
    limit = _limit.get()
    return math.inf if limit is None else limit.left()


def refuse_late(needed: float = 0.0) -> None:
    """Raise `OutOfTimeError` where the time is over, or ``needed`` seconds are more than what is left."""
    left = seconds_left()
    if left < 0.0:
        raise OutOfTimeError("it takes longer than there is time for")
    if needed > left:
        raise OutOfTimeError(f"it would take about {duration(needed)}, and {duration(left)} are left")


def duration(seconds: float) -> str:
    """Return so many seconds in the unit that suits them."""
    for unit, length in (("years", 3.2e7), ("days", 86_400.0), ("hours", 3600.0), ("minutes", 60.0)):
        if seconds >= 2 * length:
            return f"{seconds / length:.3g} {unit}"
    return f"{math.ceil(seconds)} s"


class Pace:
    """Steps alike that share the limit in force: they are given up as soon as they are seen not to fit."""

    def __init__(self, steps: int) -> None:
        self._steps = steps
        self._done = 0
        self._start_time = time.monotonic()

    @contextmanager
    def step(self) -> Iterator[None]:
        """Limit the block, which is one of the steps.

        Raises:
            OutOfTimeError: this one took too long, or all of them would.
        """
        with time_limit(MAX_STEP_OVERRUN * seconds_left() / (self._steps - self._done)):
            yield
            refuse_late()
        self._done += 1
        if self._done >= WARMUP_FRACTION * self._steps:
            elapsed = time.monotonic() - self._start_time
            refuse_late(elapsed / self._done * (self._steps - self._done))
