"""The one owner of what a process remembers during a run, such as facts about a simulator.

A run, an evaluation, a deployment and a command each open a `run_scope`. A module declares what it remembers
with `RunLocal` or `cached_for_run`, and holds none of it itself. Workers and child processes open no scope,
since they end with their run.
"""

import threading
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from functools import update_wrapper
from typing import Any


class _Scope:
    """The values of all `RunLocal` objects. A run's threads share them, so this is no context variable."""

    def __init__(self) -> None:
        self.values: dict[RunLocal[Any], Any] = {}
        self._num_blocks = 0
        self._lock = threading.RLock()  # the garbage collector may close an abandoned run's block

    def enter(self) -> None:
        with self._lock:
            if not self._num_blocks:
                self.values = {}
            self._num_blocks += 1

    def leave(self) -> None:
        with self._lock:
            self._num_blocks -= 1
            if not self._num_blocks:
                self.values = {}


_scope = _Scope()


@contextmanager
def run_scope() -> Iterator[None]:
    """Begin with nothing remembered, and forget everything at the end. It also works as a decorator.

    Blocks that nest or overlap count as one. What is remembered outside any block lasts until the next one.
    """
    _scope.enter()
    try:
        yield
    finally:
        _scope.leave()


class RunLocal[T]:
    """A value of which each `run_scope` has its own, as each thread has with ``threading.local``."""

    def __init__(self, create: Callable[[], T]) -> None:
        """``create`` returns the value with which a run starts, such as an empty dict."""
        self._create = create

    def get(self) -> T:
        """Return the value of the current run."""
        values = _scope.values
        if self not in values:
            values.setdefault(self, self._create())  # another thread may be first
        return values[self]


class _CachedFunction[**P, T]:
    def __init__(self, function: Callable[P, T], key: Callable[..., Hashable]) -> None:
        update_wrapper(self, function)
        self._function = function
        self._key = key
        self._results = RunLocal[dict[Hashable, T]](dict)

    def __call__(self, *arguments: P.args, **keywords: P.kwargs) -> T:
        results = self._results.get()
        key = self._key(*arguments, **keywords)
        if key not in results:
            results[key] = self._function(*arguments, **keywords)
        return results[key]

    def __reduce__(self) -> str:
        """Pickle by name, as a function does, so that another process uses its own results."""
        return self._function.__qualname__

    def cache_clear(self) -> None:
        """Forget the results, as with ``functools.cache``."""
        self._results.get().clear()


def cached_for_run[**P, T](key: Callable[..., Hashable]) -> Callable[[Callable[P, T]], _CachedFunction[P, T]]:
    """Return a decorator that keeps a function's results until the `run_scope` ends. Errors are not kept.

    ``key`` gets the function's arguments, and returns all that the result depends on.
    """
    return lambda function: _CachedFunction(function, key)
