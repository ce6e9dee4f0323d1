"""Delays `ray.shutdown` until no bus thread is inside a Ray call.

At shutdown, Ray frees its core worker without waiting for other threads. This causes two kinds of failure:

- A thread that is blocked in `ray.get` or `ray.wait` accesses freed memory, and may hang or crash.
- A thread that calls Ray just after the shutdown either terminates the process or starts a new cluster.

Checking that Ray is running before each call prevents neither failure, because the shutdown can begin right
after the check. The shutdown must therefore wait for the bus's threads.
"""

import contextlib
import logging
import os
import threading
import time
import weakref
from collections.abc import Callable, Iterator

from camac_dra.cluster.ray_internals import call_before_disconnect

DRAIN_SECONDS = 30.0  # longer than any single call of the bus to Ray
CHECK_SECONDS = 0.005
_log = logging.getLogger(__name__)
_connections: weakref.WeakSet[RayConnection] = weakref.WeakSet()


class RayConnection:
    """Tracks which threads of a bus are calling Ray, so that `ray.shutdown` can wait for them.

    Before calling Ray, a thread must enter an `in_use` block and then check that ``ended`` is false.
    """

    def __init__(self, interrupt: Callable[[], None]) -> None:
        """Start tracking the threads of one bus.

        ``interrupt`` is a callback that runs when Ray shuts down. It must make all of those threads leave
        their ``with in_use():`` blocks.
        """
        self.ended = False
        self._interrupt = interrupt
        self._threads: set[int] = set()
        _connections.add(self)
        call_before_disconnect(_end_connections)

    @contextlib.contextmanager
    def in_use(self) -> Iterator[None]:
        """Mark this thread as using Ray for the duration of a ``with`` block.

        If another thread calls `ray.shutdown`, that call waits for the block to end. A `ray.shutdown` call
        made from inside the block, for example by a signal handler, does not wait for the block.
        """
        thread = threading.get_ident()
        try:
            self._threads.add(thread)
            yield
        finally:
            self._threads.discard(thread)

    def end(self) -> None:
        """Interrupt the threads that are using Ray, and wait up to `DRAIN_SECONDS` for them to stop."""
        if self.ended:
            return
        self.ended = True
        self._interrupt()
        deadline = time.monotonic() + DRAIN_SECONDS
        while self._threads - {threading.get_ident()}:  # a signal handler may have interrupted this thread
            if time.monotonic() > deadline:
                _log.warning(
                    "The message bus is still using Ray %g s after the call to ray.shutdown()", DRAIN_SECONDS
                )
                return
            time.sleep(CHECK_SECONDS)


def _end_connections() -> None:
    for connection in list(_connections):
        connection.end()


if hasattr(os, "register_at_fork"):  # Windows does not fork
    os.register_at_fork(after_in_child=_connections.clear)  # the threads and sessions are the parent's
