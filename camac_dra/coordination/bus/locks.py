"""Locks that Ctrl-C cannot leave locked.

Python 3.14 can raise `KeyboardInterrupt` between a lock's ``__enter__`` and the body of the ``with``
statement, and then never calls ``__exit__`` (https://github.com/python/cpython/issues/148874).
"""

from operator import attrgetter
from typing import Any, cast


def interrupt_safe[AnyLock](lock: AnyLock) -> AnyLock:
    """Return ``lock``, wrapped so that a ``with`` statement always releases it."""
    return cast(AnyLock, _GuardedLock(lock))


class _GuardedLock:
    """A lock whose ``__enter__`` is a Python function, after which Python does not check for signals."""

    def __init__(self, lock: Any) -> None:
        self._lock = lock
        self.acquire = lock.acquire
        self.release = lock.release
        self.locked = lock.locked  # for `threading.Condition`

    def __enter__(self) -> None:
        acquired: list[bool] = []
        try:
            acquired.extend(map(self.acquire, [True]))  # one call, so Ctrl-C cannot lose the result
        except BaseException:
            if acquired:
                self.release()
            raise

    # The lock's own method, because Ctrl-C could interrupt a Python function before it releases the lock.
    __exit__ = property(attrgetter("_lock.__exit__"))
