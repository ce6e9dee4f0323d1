"""A pytest plugin that records each test's CPU time, with that of its children, daemons and servers.

Each pytest process moves into a control group of its own, which needs root and Linux. The time of a shared
Ray or server counts for the test that is running.
"""

import os
import time
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add ``--cpu-times FILE``."""
    parser.getgroup("camac-dra").addoption(
        "--cpu-times",
        metavar="FILE",
        type=Path,
        help="append each test's CPU seconds, own CPU seconds, wall-clock seconds and name to FILE",
    )


def pytest_configure(config: pytest.Config) -> None:
    if file := config.getoption("--cpu-times"):
        recorder = Recorder(file.resolve())
        config.pluginmanager.register(recorder)
        config.add_cleanup(recorder.close)


class Recorder:
    """Appends a line of tab-separated values per test."""

    def __init__(self, file: Path) -> None:
        self._file = file
        file.parent.mkdir(parents=True, exist_ok=True)
        self._parent = _own_group()
        self._group = self._parent / f"pytest-{os.getpid()}"
        try:
            self._group.mkdir()
            _enter(self._group)
        except OSError as error:
            raise pytest.UsageError(f"--cpu-times: needs root, to create a control group: {error}") from None

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        starts = self._clocks()
        result = yield
        seconds = [f"{end - start:.3f}" for start, end in zip(starts, self._clocks(), strict=True)]
        with self._file.open("a") as file:
            print(*seconds, item.nodeid, sep="\t", file=file)
        return result

    def close(self) -> None:
        _enter(self._parent)
        with suppress(OSError):  # a child is still exiting
            self._group.rmdir()

    def _clocks(self) -> tuple[float, float, float]:
        counters = dict(line.split() for line in (self._group / "cpu.stat").read_text().splitlines())
        return int(counters["usage_usec"]) / 1e6, time.process_time(), time.monotonic()


def _own_group() -> Path:
    mounts = [part.mountpoint for part in psutil.disk_partitions(all=True) if part.fstype == "cgroup2"]
    if not mounts:
        raise pytest.UsageError("--cpu-times: needs Linux with control groups of version 2")
    return Path(mounts[0], Path("/proc/self/cgroup").read_text().partition("0::/")[2].strip())


def _enter(group: Path) -> None:
    (group / "cgroup.procs").write_text(str(os.getpid()))
