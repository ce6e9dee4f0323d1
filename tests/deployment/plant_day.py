"""A day in fast motion: teams come and go on a plant while the real ``deploy`` command is killed three times.

The day is paced by decisions, not by seconds, so that its findings also hold on a busy machine.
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
TIMEOUT = 240.0  # seconds for anything that is waited for
COMMAND = [sys.executable, "-m", "camac_dra.run"]


class World(Protocol):
    """Teams on a plant, and what is observed of them."""

    plant: str  # as --plant takes it
    teams: list[str]
    capacity: dict[str, float]
    variables: dict[str, str]  # of the environment of `deploy`

    def tick(self, decisions: int | None) -> None:
        """Let the teams act. ``decisions`` counts those of the running `deploy`; None: none is deciding."""

    def limits(self) -> Any:
        """Return everything that `deploy` may have changed."""


class Day:
    """Runs `deploy` four times on a world: three end with SIGKILL, and the last as systemd stops a unit."""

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

    def live(self, seed: int) -> None:
        """Play the day; fail unless the limits are as before after each end that promises it."""
        try:
            for life, end in enumerate([*random.Random(seed).sample(KILLS, len(KILLS)), "stop"]):
                self._end(self._deploy(self._folder / f"life_{life}"), end)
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
        while (made := _decisions_in(log)) < self._decisions:
            assert process.poll() is None, f"deploy ended by itself: {self._output()}"
            assert time.monotonic() < deadline, f"deploy made only {made} decisions: {self._output()}"
            self._world.tick(made or None)
            time.sleep(TICK)
        return process

    def _end(self, process: subprocess.Popen[bytes], how: str) -> None:
        number = signal.SIGTERM if how == "stop" else signal.SIGKILL
        for pid in [*(children_of(process.pid) if how != "crash" else ()), process.pid]:
            os.kill(pid, number)
        self._until(lambda: process.poll() is not None, "deploy to end")
        if how == "lost machine":
            assert self._world.limits() != self._before, "nobody was left to remove the limits"
            return
        if how == "crash":
            self._until(lambda: self._world.limits() == self._before, "the guard to remove the limits")
        elif how == "stop":
            assert process.returncode == 128 + signal.SIGTERM, self._output()
        else:
            cleaning = self._start("clean")
            self._until(lambda: cleaning.poll() is not None, "clean to end")
            assert cleaning.returncode == 0, self._output()
        assert self._world.limits() == self._before, f"after {how}: {self._world.limits()}"

    def _until(self, done: Callable[[], bool], what: str) -> None:
        deadline = time.monotonic() + TIMEOUT
        while not done():
            assert time.monotonic() < deadline, f"waited in vain for {what}: {self._output()}"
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
        """Record whether it holds now; nothing counts while no `deploy` is deciding."""
        if holds and decisions is not None:
            self.longest = max(self.longest, decisions - self._since.setdefault(team, decisions))
        else:
            self._since.pop(team, None)


def children_of(parent: int) -> list[int]:
    """Return the processes that one has started (Linux)."""
    found = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):  # it has just ended
            if int(stat.read_text().rpartition(")")[2].split()[1]) == parent:
                found.append(int(stat.parent.name))
    return found


def _decisions_in(log: Path) -> int:
    return sum(file.read_bytes().count(b"allocation/reward") for file in log.glob("events.*"))
