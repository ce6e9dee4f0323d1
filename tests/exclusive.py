"""The ``exclusive`` marker: while a marked test runs, the other ``pytest -n`` workers start no tests."""

from __future__ import annotations

import fcntl
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest


@contextmanager
def locked(path: Path, mode: int) -> Iterator[None]:
    """Hold a shared or exclusive lock on a file."""
    with path.open("a") as file:
        fcntl.flock(file, mode)
        try:
            yield
        finally:
            fcntl.flock(file, fcntl.LOCK_UN)  # a forked child may still have the file open


@pytest.hookimpl(wrapper=True, tryfirst=True)  # outside the test's timeout
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Run each test under a file lock: an exclusive lock for marked tests, and a shared lock otherwise."""
    if not hasattr(item.config, "workerinput"):
        return (yield)
    folder = Path(item.config.option.basetemp).parent
    mode = fcntl.LOCK_EX if item.get_closest_marker("exclusive") else fcntl.LOCK_SH
    with ExitStack() as stack:
        with locked(folder / "queue.lock", fcntl.LOCK_EX):  # stops shared locks starving an exclusive one
            stack.enter_context(locked(folder / "running.lock", mode))
        return (yield)
