"""An accelerated day: teams come and go on a plant while the real ``deploy`` command is killed three times.

The day is paced by decisions, not by seconds, so that its results also hold on a busy machine.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Protocol

KILLS = ("crash", "lost machine", "lost machine, then clean")
TICK = 0.1  # seconds
TIMEOUT = 240.0  # seconds, for every wait
COMMAND = [sys.executable, "-m", "camac_dra.run"]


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
        self._running: list[subprocess.Popen[bytes]] = []
        folder.mkdir(parents=True, exist_ok=True)
        problem = {"agent_names": world.teams, "resource_limits": world.capacity}
        config = {
            "environment": {**problem, "num_resources": len(world.capacity)},
            "training": {"report": False},
        }
        (folder / "teams.json").write_text(json.dumps(config))

    def run(self, seed: int) -> None:
        """Run the day. Fail unless the limits are restored after every kind of exit that guarantees it."""
        try:
            for index, end in enumerate([*random.Random(seed).sample(KILLS, len(KILLS)), "stop"]):
                self._end(self._deploy(self._folder / f"life_{index}"), end)
        finally:
            for process in self._running:
                process.kill()
                process.wait()

    def _start(self, command: str, *arguments: object) -> subprocess.Popen[bytes]:
        words = [*COMMAND, command, "--plant", self._world.plant, *map(str, arguments)]
        with (self._folder / "output.txt").open("ab") as output:
            variables = {**os.environ, **self._world.variables}
            self._running.append(subprocess.Popen(words, stdout=output, stderr=output, env=variables))
        return self._running[-1]

    def _deploy(self, log: Path) -> subprocess.Popen[bytes]:
        """Start `deploy`, and return it once it has made its decisions."""
        problem = ["--config", self._folder / "teams.json", "--policy", "greedy", *self._options]
        process = self._start(
            "deploy", *problem, "--interval", self._interval, "--steps", 10**6, "--log", log
        )
        deadline = time.monotonic() + TIMEOUT + self._decisions * self._interval
        while (count := _decisions_in(log)) < self._decisions:
            assert process.poll() is None, f"deploy exited unexpectedly: {self._output()}"
            assert time.monotonic() < deadline, f"deploy made only {count} decisions: {self._output()}"
            self._world.tick(count or None)
            time.sleep(TICK)
        return process

    def _end(self, process: subprocess.Popen[bytes], how: str) -> None:
        number = signal.SIGTERM if how == "stop" else signal.SIGKILL
        for pid in [*(children_of(process.pid) if how != "crash" else ()), process.pid]:
            os.kill(pid, number)
        self._wait_until(lambda: process.poll() is not None, "deploy to end")
        if how == "lost machine":
            assert self._world.limits() != self._before, "the limits must remain when the guard is killed"
            return
        if how == "crash":
            self._wait_until(lambda: self._world.limits() == self._before, "the guard to remove the limits")
        elif how == "stop":
            assert process.returncode == 128 + signal.SIGTERM, self._output()
        else:
            cleaning = self._start("clean")
            self._wait_until(lambda: cleaning.poll() is not None, "clean to end")
            assert cleaning.returncode == 0, self._output()
        assert self._world.limits() == self._before, f"after {how}: {self._world.limits()}"

    def _wait_until(self, done: Callable[[], bool], description: str) -> None:
        deadline = time.monotonic() + TIMEOUT
        while not done():
            assert time.monotonic() < deadline, f"timed out waiting for {description}: {self._output()}"
            self._world.tick(None)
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


def _decisions_in(log: Path) -> int:
    return sum(file.read_bytes().count(b"allocation/reward") for file in log.glob("events.*"))
