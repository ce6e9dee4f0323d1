"""Simulated communication: threads run one at a time, on a clock that advances when all of them sleep."""

import bisect
import heapq
import itertools
import threading
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any

HOP_SECONDS = 0.0005  # latency between a party and the bus
POLL_SECONDS = 0.001  # interval between checks for an awaited value


class VirtualTime:
    """Runs functions in threads, one at a time, always resuming the thread with the earliest wake-up time."""

    def __init__(self) -> None:
        self.now = 0.0
        self._sleepers: list[tuple[float, int, threading.Lock]] = []
        self._numbers = itertools.count()

    def clock(self) -> float:
        """Return the time in seconds."""
        return self.now

    def sleep(self, seconds: float) -> None:
        """Suspend this thread for ``seconds`` of virtual time, letting the others run."""
        turn = self._queue(seconds)
        self._next()
        turn.acquire()

    def run(self, functions: Sequence[Callable[[], Any]]) -> list[Any]:
        """Start all functions at the same virtual time, and return their results."""
        results: dict[int, Any] = {}

        def work(number: int, turn: threading.Lock) -> None:
            turn.acquire()
            try:
                results[number] = functions[number]()
            finally:
                self._next()

        threads = [threading.Thread(target=work, args=(n, self._queue(0.0))) for n in range(len(functions))]
        for thread in threads:
            thread.start()
        self._next()
        for thread in threads:
            thread.join()
        return [results[number] for number in range(len(functions))]

    def _queue(self, seconds: float) -> threading.Lock:
        turn = threading.Lock()
        turn.acquire()
        heapq.heappush(self._sleepers, (self.now + max(0.0, seconds), next(self._numbers), turn))
        return turn

    def _next(self) -> None:
        if self._sleepers:
            self.now, _, turn = heapq.heappop(self._sleepers)
            turn.release()


class VirtualBus:
    """A simulated latest-value channel.

    While it is ``down``, reads return nothing. ``late`` maps senders to extra delays in seconds.
    """

    def __init__(self, time: VirtualTime) -> None:
        self.down = False
        self.late: dict[str, float] = {}
        self._time = time
        self._published: dict[tuple[str, str], list[tuple[float, int, Any]]] = defaultdict(list)

    def publish(self, sender: str, topic: str, message: Any, *, version: int) -> None:
        """Publish a value, which becomes visible after a short delay."""
        arrival = self._time.now + HOP_SECONDS + self.late.get(sender, 0.0)
        bisect.insort(self._published[sender, topic], (arrival, version, message), key=lambda item: -item[1])

    def latest_many(
        self, keys: Sequence[tuple[str, str]], *, at_least: int | None = None, timeout: float = 0.0
    ) -> list[tuple[int, Any] | None]:
        """Return the latest values once all have reached version ``at_least``, or after ``timeout``."""
        end = self._time.now + timeout
        self._time.sleep(HOP_SECONDS)
        while True:
            values = [self._newest(key) for key in keys]
            fresh = all(value is not None and value[0] >= (at_least or 0) for value in values)
            if fresh or self._time.now >= end:
                self._time.sleep(HOP_SECONDS)
                return values
            self._time.sleep(min(POLL_SECONDS, end - self._time.now))

    def _newest(self, key: tuple[str, str]) -> tuple[int, Any] | None:
        newest_first = () if self.down else self._published[key]
        arrived = ((version, message) for when, version, message in newest_first if when <= self._time.now)
        return next(arrived, None)
