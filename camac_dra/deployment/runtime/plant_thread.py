"""Timeouts and retries for calls to a plant that may fail or hang."""

import contextlib
import logging
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any

from camac_dra.utils.errors import PlantError

CLOSE_TIMEOUT = 25.0  # seconds allowed for closing a plant; longer than two request timeouts
_STOP_POLL_SECONDS = 0.2  # seconds between checks for a stop request
_STOP_GRACE_SECONDS = 2.0  # seconds that a call may keep running after a stop request
_MAX_DISTINCT_PROBLEMS = 100  # maximum distinct problems; messages with timestamps would grow without bound
_RETRY_SECONDS = 0.2  # seconds from a failure to the next attempt

_log = logging.getLogger(__name__)


def count_problem(problems: Counter[str], problem: str) -> bool:
    """Count ``problem``, or ``others`` beyond 100 distinct messages; return whether the message is new."""
    new = problem not in problems and len(problems) < _MAX_DISTINCT_PROBLEMS
    problems[problem if new or problem in problems else "others"] += 1
    return new


class PlantThread:
    """Runs all plant calls on one thread, so that the caller can abandon a hung call.

    Attributes:
        stop: returns True once a stop has been requested.
        problems: counts of the errors raised by calls.
    """

    def __init__(self, stop: Callable[[], bool] = lambda: False) -> None:
        """Start the thread."""
        self.stop = stop
        self.problems: Counter[str] = Counter()
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        threading.Thread(target=self._serve, name="plant", daemon=True).start()

    def call_with_retries[Result](self, call: Callable[[], Result], seconds: float) -> Result:
        """Return the result of ``call()``, retrying on errors for at most ``seconds``.

        Raises:
            PlantError: the call has not succeeded within ``seconds``. Once ``self.stop()`` is true, there are
                no more retries, so a single failed or hung attempt raises this error.
        """
        end = time.monotonic() + seconds
        while True:
            try:
                return self.call(call, end - time.monotonic())
            except Exception as error:  # a user-defined plant may raise anything
                problem = f"{type(error).__name__}: {error}"
                if time.monotonic() + _RETRY_SECONDS >= end or self.stop():
                    raise PlantError(
                        f"the plant kept failing for {seconds:g} s. Last error: {problem}"
                    ) from error
                if count_problem(self.problems, problem):
                    _log.warning("A call to the plant failed; retrying for up to %g s: %s", seconds, problem)
            time.sleep(_RETRY_SECONDS)

    def call[Result](self, call: Callable[[], Result], seconds: float) -> Result:
        """Run ``call()`` on the plant thread and return its result, or re-raise its exception.

        Raises:
            TimeoutError: the call took longer than ``seconds``. Once ``self.stop()`` is true, the remaining
                wait is cut to a short grace period. A call that has timed out keeps running, and blocks
                the plant thread.
        """
        future: Future[Result] = Future()
        self._calls.put((call, future))
        end = time.monotonic() + seconds
        stopping = False
        while not future.done():
            now = time.monotonic()
            if not stopping and self.stop():
                end = min(end, now + _STOP_GRACE_SECONDS)
                stopping = True
            if now >= end:
                raise TimeoutError("the plant did not respond in time")
            with contextlib.suppress(TimeoutError):
                future.exception(min(_STOP_POLL_SECONDS, end - now))
        return future.result()

    def close(self) -> None:
        """Stop the thread once its pending calls have finished."""
        self._calls.put(None)

    def _serve(self) -> None:
        while (item := self._calls.get()) is not None:
            call, future = item
            try:
                future.set_result(call())
            except BaseException as error:  # noqa: BLE001 - re-raised in the caller
                future.set_exception(error)
