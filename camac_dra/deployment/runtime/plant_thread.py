"""Calls to a plant that may fail or hang: every wait has an end, and what failed is tried again."""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, wait
from queue import SimpleQueue
from typing import Any, TypeVar

from camac_dra.utils.errors import PlantError

Result = TypeVar("Result")

_LOOK = 0.2  # seconds between two looks at whether to stop
_LEAVE = 2.0  # seconds that a call may go on once there is reason to stop
_KINDS = 100  # of problems that are told apart: some say the time, and are always new
_AGAIN = 0.2  # seconds from a failure to the next attempt

_log = logging.getLogger(__name__)


def note(problems: Counter[str], problem: str) -> bool:
    """Count a problem; return whether it is new. After a hundred kinds all new ones are ``others``."""
    new = problem not in problems and len(problems) < _KINDS
    problems[problem if new or problem in problems else "others"] += 1
    return new


class PlantThread:
    """The one thread that calls a plant, so that whoever waits for it can leave.

    Attributes:
        stop: whether to wait no longer.
        problems: what calls raised, and how often.
    """

    def __init__(self) -> None:
        """Start the thread."""
        self.stop: Callable[[], bool] = lambda: False
        self.problems: Counter[str] = Counter()
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        threading.Thread(target=self._serve, name="plant", daemon=True).start()

    def insist(self, call: Callable[[], Result], seconds: float) -> Result:
        """Return what ``call()`` returns, called again where it raised, for so many seconds at most.

        Raises:
            PlantError: it still fails, or hangs; or there is reason to stop.
        """
        end = time.monotonic() + seconds
        while True:
            try:
                return self.call(call, end - time.monotonic())
            except Exception as error:  # whatever a plant of somebody else's raises
                problem = f"{type(error).__name__}: {error}"
                if time.monotonic() + _AGAIN >= end or self.stop():
                    raise PlantError(
                        f"the plant must work, it failed for {seconds:g} s: {problem}"
                    ) from error
                if note(self.problems, problem):
                    _log.warning("The plant failed, trying again for %g s: %s", seconds, problem)
            time.sleep(_AGAIN)

    def call(self, call: Callable[[], Result], seconds: float) -> Result:
        """Return what ``call()`` returns, or raise what it raises.

        Raises:
            TimeoutError: it takes longer than ``seconds``, or there is reason to stop and it goes on; it is
                left to itself then, and this thread with it.
        """
        future: Future[Result] = Future()
        self._calls.put((call, future))
        end = time.monotonic() + seconds
        stopping = False
        while not future.done():
            now = time.monotonic()
            if not stopping and self.stop():
                end = min(end, now + _LEAVE)
                stopping = True
            if now >= end:
                raise TimeoutError("no answer")
            wait([future], min(_LOOK, end - now))
        return future.result()

    def close(self) -> None:
        """End the thread once it has nothing to do."""
        self._calls.put(None)

    def _serve(self) -> None:
        while (item := self._calls.get()) is not None:
            call, future = item
            try:
                future.set_result(call())
            except BaseException as error:  # noqa: BLE001 - it is for whoever waits
                future.set_exception(error)
