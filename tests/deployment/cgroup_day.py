"""Four teams in real control groups (version 2): they compute, hold memory and write files, on and off."""

from __future__ import annotations

import contextlib
import math
import os
import random
import signal
import subprocess
import time
import uuid
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

from tests.deployment.plant_day import TIMEOUT, Day, Streaks

ROOT = Path("/sys/fs/cgroup")
CAPACITY = {"cpu": 0.6, "memory": 0.25}  # cores, GiB
MIN_LIMITS = {"cpu": 0.01, "memory": 2.0**-5}  # the smallest limits
BUSY = "while :; do :; done"
WORK = {
    "search": BUSY,
    "shop": BUSY,
    "batch": "while :; do dd if=/dev/zero of=file bs=1M count=300; done",
    "lab": f"dd if=/dev/zero bs=150M count=1 | ({BUSY})",
}


def cgroup_root() -> Path | None:
    """Return where this user can make groups that have cpu and memory controllers; None: nowhere."""
    control = ROOT / "cgroup.subtree_control"
    return (
        ROOT if os.access(control, os.W_OK) and {"cpu", "memory"} <= {*control.read_text().split()} else None
    )


class Groups:
    """Control groups in a new folder; leaving the block ends their processes and removes them."""

    def __init__(self, names: list[str]) -> None:
        """Make the groups."""
        self.names = names
        self.folder = ROOT / f"camac-dra-{uuid.uuid4().hex[:6]}"
        self._processes: list[subprocess.Popen[bytes]] = []
        self.folder.mkdir()
        (self.folder / "cgroup.subtree_control").write_text("+cpu +memory")
        for name in names:
            (self.folder / name).mkdir()

    def start(self, name: str, script: str, cwd: Path | None = None) -> subprocess.Popen[bytes]:
        """Run a shell script in a group, as a process group of its own."""
        command = ["/bin/sh", "-c", f'echo $$ >"$0/cgroup.procs"; {script}', str(self.folder / name)]
        self._processes.append(subprocess.Popen(command, cwd=cwd, stderr=subprocess.DEVNULL, process_group=0))
        return self._processes[-1]

    def __enter__(self) -> Groups:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._processes:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait(TIMEOUT)
        deadline = time.monotonic() + TIMEOUT
        while "populated 1" in (self.folder / "cgroup.events").read_text() and time.monotonic() < deadline:
            time.sleep(0.05)
        for name in self.names:
            (self.folder / name).rmdir()
        self.folder.rmdir()


@dataclass
class Findings:
    """What happened in a day, while a `deploy` was deciding."""

    looks: int = 0
    limits_over: float = -math.inf  # the largest sum of limits above a capacity, in smallest limits
    cores_used: float = 0.0  # by all groups together, in the busiest window of five seconds
    memory_used: float = 0.0  # GiB, the most
    held_at_zero: int = 0  # decisions, at most, for which a busy team had the smallest cpu limit


class Teams:
    """Teams that start and stop their work at random; ``shop`` has limits of its own."""

    capacity = CAPACITY
    variables: ClassVar = dict[str, str]()

    def __init__(self, groups: Groups, folder: Path, seed: int) -> None:
        """Start idle; files are written to ``folder``."""
        self._groups = groups
        self._folder = folder
        self._rng = random.Random(seed)
        self.plant = f"cgroups:{groups.folder}"
        self.teams = groups.names
        self.findings = Findings()
        self.shut_out = Streaks()
        self._working: dict[str, subprocess.Popen[bytes]] = {}
        self._window: tuple[float, float] | None = None  # when it began, and the processor time until then
        (groups.folder / "shop" / "cpu.max").write_text("15000 50000")
        (groups.folder / "shop" / "memory.high").write_text(str(2**26))

    def limits(self) -> Any:
        """Return everything that `deploy` may have changed."""
        groups = [self._groups.folder / team for team in self.teams]
        return [
            [os.listxattr(one), (one / "cpu.max").read_text(), (one / "memory.high").read_text()]
            for one in groups
        ]

    def tick(self, decisions: int | None) -> None:
        """Start and stop work, and compare limits and use with the capacity."""
        for team in self.teams:
            grows = team == "lab" and team in self._working  # its memory needs many decisions
            if self._rng.random() < (0.005 if grows else 0.03):
                self._toggle(team)
        limits = self.limits()
        for team, (_, cpu, _) in zip(self.teams, limits, strict=True):
            self.shut_out.note(team, team in self._working and _cores(cpu) <= MIN_LIMITS["cpu"], decisions)
        if decisions is None:
            self._window = None
        elif limits == self.limits():  # otherwise they were read in the middle of a change
            self._check_limits(limits)

    def _toggle(self, team: str) -> None:
        if team in self._working:
            os.killpg(self._working.pop(team).pid, signal.SIGKILL)
        else:
            self._working[team] = self._groups.start(team, WORK[team], self._folder)

    def _check_limits(self, limits: Any) -> None:
        found = self.findings
        folder = self._groups.folder
        sums = {
            "cpu": sum(_cores(one[1]) for one in limits),
            "memory": sum(float(one[2]) for one in limits) / 2**30,
        }
        found.looks += 1
        found.limits_over = max(
            found.limits_over, *((sums[name] - CAPACITY[name]) / MIN_LIMITS[name] for name in sums)
        )
        found.memory_used = max(found.memory_used, int((folder / "memory.current").read_text()) / 2**30)
        now = time.monotonic()
        used = 1e-6 * int((folder / "cpu.stat").read_text().split()[1])
        if self._window is None:
            self._window = now, used
        elif now - self._window[0] >= 5.0:
            found.cores_used = max(found.cores_used, (used - self._window[1]) / (now - self._window[0]))
            self._window = now, used


def _cores(cpu_max: str) -> float:
    quota, period = cpu_max.split()
    return math.inf if quota == "max" else int(quota) / int(period)


def cgroup_day(folder: Path, seed: int, decisions: int, interval: float = 1.0) -> Findings:
    """Play one day with ``decisions`` per run of `deploy`; fail if limits are left behind."""
    with Groups(list(WORK)) as groups:
        teams = Teams(groups, folder, seed)
        with contextlib.ExitStack() as undo:
            undo.callback((folder / "file").unlink, missing_ok=True)
            Day(teams, folder, interval, decisions).live(seed)
    teams.findings.held_at_zero = teams.shut_out.longest
    return teams.findings
