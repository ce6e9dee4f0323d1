"""Cooperative, nestable time limits: ``with time_limit(20.0): ...``.

Long-running code polls `seconds_left` and returns a partial result, or calls `check_time_left` to abort.
A call that cannot poll runs `in_thread`, so that its caller can stop waiting.
"""

import math
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from camac_dra.utils.errors import OutOfTimeError

MAX_STEP_OVERRUN = 4.0  # a step may take this multiple of its equal share of the remaining time
WARMUP_FRACTION = 0.1  # fraction of the steps to time before extrapolating the total


@dataclass
class TimeLimit:
    """An active time limit. A nested limit expires no later than the limit that encloses it."""

    deadline: float  # on the `time.monotonic` clock
    outer: TimeLimit | None

    def left(self) -> float:
        """Return the remaining seconds, which are negative after the deadline."""
        remaining = self.deadline - time.monotonic()
        return remaining if self.outer is None else min(remaining, self.outer.left())

    def shorten(self, seconds: float) -> None:
        """Bring the deadline forward, so that at most ``seconds`` remain.

        This method is safe to call from a signal handler.
        """
        self.deadline = min(self.deadline, time.monotonic() + seconds)


_limit: ContextVar[TimeLimit | None] = ContextVar("limit", default=None)


@contextmanager
def time_limit(seconds: float) -> Iterator[TimeLimit]:
    """Limit the block to ``seconds``, or to the remainder of the enclosing limit if that is shorter."""
    limit = TimeLimit(time.monotonic() + seconds, _limit.get())
    with _limit.set(limit):
        yield limit


def seconds_left() -> float:
    """Return the seconds remaining under the current time limit, or infinity if there is no limit."""
    limit = _limit.get()
    return math.inf if limit is None else limit.left()


def check_time_left(needed: float = 0.0) -> None:
    """Raise `OutOfTimeError` if the deadline has passed or fewer than ``needed`` seconds remain."""
    left = seconds_left()
    if left < 0.0:
        raise OutOfTimeError("the time limit was exceeded")
    if needed > left:
        raise OutOfTimeError(
            f"the remaining work would take about {duration(needed)}, but the time limit will be reached in "
            f"{duration(left)}"
        )


def duration(seconds: float) -> str:
    """Format a duration in a suitable unit, from seconds to years."""
    for unit, length in (("years", 3.2e7), ("days", 86_400.0), ("hours", 3600.0), ("minutes", 60.0)):
        if seconds >= 2 * length:
            return f"{seconds / length:.3g} {unit}"
    return f"{math.ceil(seconds)} s"


class StepBudget:
    """Divides the time left under the current limit among a series of similar steps.

    The series is aborted early if the steps cannot all finish in time.
    """

    def __init__(self, steps: int) -> None:
        self._steps = steps
        self._done = 0
        self._start_time = time.monotonic()

    @contextmanager
    def step(self) -> Iterator[None]:
        """Run the block as the next step, with a time limit for that step alone.

        The time left is divided equally among the unfinished steps. This step may take up to
        `MAX_STEP_OVERRUN` times its share.

        Raises:
            OutOfTimeError: this step took too long, or the remaining steps are projected to exceed the
                overall time limit.
        """
        with time_limit(MAX_STEP_OVERRUN * seconds_left() / (self._steps - self._done)):
            yield
            check_time_left()
        self._done += 1
        if self._done >= WARMUP_FRACTION * self._steps:
            elapsed = time.monotonic() - self._start_time
            check_time_left(elapsed / self._done * (self._steps - self._done))


def in_thread[Result](work: Callable[[], Result]) -> Future[Result]:
    """Start ``work`` in a daemon thread and return its future."""
    future: Future[Result] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001 (raised in the caller)
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future
