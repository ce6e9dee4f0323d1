"""An accelerated day: teams come and go on a plant while the real ``deploy`` command is killed three times.

The day is paced by decisions, not by seconds, so that its results also hold on a busy machine.
"""

import contextlib
import ctypes
import json
import multiprocessing
import os
import random
import signal
import sys
import time
from collections.abc import Callable, Sequence
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any, Protocol

KILLS = ("crash", "lost machine", "lost machine, then clean")
TICK = 0.1  # seconds
TIMEOUT = 240.0  # seconds, for every wait
DOWNTIME = 20  # ticks before each start of `deploy`
PRELOADED = ["camac_dra.run", "camac_dra.deployment.trial"]  # imports take seconds, so commands are forked


class World(Protocol):
    """The teams that use a plant, and the measurements taken of them."""

    plant: str  # the value of --plant
    teams: list[str]
    capacity: dict[str, float]
    variables: dict[str, str]  # environment variables for `deploy`

    def tick(self, decisions: int | None) -> None:
        """Advance the teams. ``decisions`` is the running `deploy`'s count, or None if it is not deciding."""

    def limits(self) -> Any:
        """Return all state that `deploy` may have changed."""


class Day:
    """Runs `deploy` four times on a world. Three runs end with SIGKILL, and the last with SIGTERM."""

    def __init__(
        self, world: World, folder: Path, interval: float, decisions: int, options: Sequence[str] = ()
    ) -> None:
        """Keep logs in ``folder``; each `deploy` gets ``options``, and decides every ``interval`` seconds."""
        self._options = options
        self._world = world
        self._folder = folder
        self._interval = interval
        self._decisions = decisions
        self._before = world.limits()
        self._running: list[BaseProcess] = []
        folder.mkdir(parents=True, exist_ok=True)
        problem = {"agent_names": world.teams, "resource_limits": world.capacity}
        config = {
            "environment": {**problem, "num_resources": len(world.capacity)},
            "training": {"report": False},
        }
        (folder / "output.txt").touch()
        (folder / "teams.json").write_text(json.dumps(config))

    def run(self, seed: int) -> None:
        """Run the day. Fail unless the limits are restored after every kind of exit that guarantees it."""
        try:
            for index, end in enumerate([*random.Random(seed).sample(KILLS, len(KILLS)), "stop"]):
                self._end(self._deploy(self._folder / f"life_{index}"), end)
        finally:
            for process in self._running:
                process.kill()
                process.join()

    def _start(self, command: str, *arguments: object) -> BaseProcess:
        words = [command, "--plant", self._world.plant, *map(str, arguments)]
        variables = {**os.environ, **self._world.variables}
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload(PRELOADED)
        process = context.Process(target=_run_command, args=(words, variables, self._folder / "output.txt"))
        process.start()
        self._running.append(process)
        return process

    def _deploy(self, log: Path) -> BaseProcess:
        """Leave the teams alone for a while, start `deploy`, and return it once it has made its decisions."""
        self._tick(None, DOWNTIME)
        problem = ["--config", self._folder / "teams.json", "--policy", "greedy", *self._options]
        process = self._start(
            "deploy", *problem, "--interval", self._interval, "--steps", 10**6, "--log", log
        )
        deadline = time.monotonic() + TIMEOUT + self._decisions * self._interval
        while (count := _decisions_in(log)) < self._decisions:
            assert process.is_alive(), f"deploy exited unexpectedly: {self._output()}"
            assert time.monotonic() < deadline, f"deploy made only {count} decisions: {self._output()}"
            self._tick(count or None)
        return process

    def _end(self, process: BaseProcess, how: str) -> None:
        assert process.pid is not None
        number = signal.SIGTERM if how == "stop" else signal.SIGKILL
        for pid in [*(children_of(process.pid) if how != "crash" else ()), process.pid]:
            os.kill(pid, number)
        self._wait_until(lambda: not process.is_alive(), "deploy to end")
        if how == "lost machine":
            assert self._world.limits() != self._before, "the limits must remain when the guard is killed"
            return
        if how == "crash":
            self._wait_until(lambda: self._world.limits() == self._before, "the guard to clean up", ticks=10)
        elif how == "stop":
            assert process.exitcode == 128 + signal.SIGTERM, self._output()
        else:
            cleaning = self._start("clean")
            self._wait_until(lambda: not cleaning.is_alive(), "clean to end")
            assert cleaning.exitcode == 0, self._output()
        assert self._world.limits() == self._before, f"after {how}: {self._world.limits()}"

    def _wait_until(self, done: Callable[[], bool], description: str, ticks: int = 1) -> None:
        """Keep the teams going until ``done()``, which is called once every ``ticks``."""
        deadline = time.monotonic() + TIMEOUT
        while not done():
            assert time.monotonic() < deadline, f"timed out waiting for {description}: {self._output()}"
            self._tick(None, ticks)

    def _tick(self, decisions: int | None, times: int = 1) -> None:
        for _ in range(times):
            self._world.tick(decisions)
            time.sleep(TICK)

    def _output(self) -> str:
        return (self._folder / "output.txt").read_text()[-2000:]


class Streaks:
    """The longest time, in decisions, for which a condition has held for any team."""

    def __init__(self) -> None:
        """Start at zero."""
        self.longest = 0
        self._since: dict[str, int] = {}

    def note(self, team: str, holds: bool, decisions: int | None) -> None:
        """Record whether the condition holds now. Time without a running `deploy` does not count."""
        if holds and decisions is not None:
            self.longest = max(self.longest, decisions - self._since.setdefault(team, decisions))
        else:
            self._since.pop(team, None)


def children_of(parent: int) -> list[int]:
    """Return the ids of a process's children (Linux only)."""
    children = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):  # the process has just exited
            if int(stat.read_text().rpartition(")")[2].split()[1]) == parent:
                children.append(int(stat.parent.name))
    return children


def _run_command(words: list[str], variables: dict[str, str], output: Path) -> None:
    """Run ``camac-dra`` in this process, and exit with its code."""
    from camac_dra import run

    os.environ.clear()
    os.environ.update(variables)
    with output.open("ab") as file:
        for stream in (sys.stdout, sys.stderr):
            os.dup2(file.fileno(), stream.fileno())
    sys.argv[1:] = words
    ctypes.pythonapi.Py_Exit(run.command())  # multiprocessing would skip the interpreter's shutdown


def _decisions_in(log: Path) -> int:
    return sum(file.read_bytes().count(b"allocation/reward") for file in log.glob("events.*"))
