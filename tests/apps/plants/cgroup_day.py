"""An accelerated day on real control groups (v2): four teams use CPU, memory and files intermittently."""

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
from typing import Any

from tests.apps.plants.plant_day import TIMEOUT, Day, Streaks

ROOT = Path("/sys/fs/cgroup")
CAPACITY = {"cpu": 0.6, "memory": 0.25}  # cores, GiB
MIN_LIMITS = {"cpu": 0.01, "memory": 2.0**-5}
BUSY = "while :; do :; done"
WORK = {
    "search": BUSY,
    "shop": BUSY,
    "batch": "while :; do dd if=/dev/zero of=file bs=1M count=300; done",
    "lab": f"dd if=/dev/zero bs=150M count=1 | ({BUSY})",
}


def cgroup_root() -> Path | None:
    """Return the folder in which this user can create groups with cpu and memory controllers, or None."""
    control = ROOT / "cgroup.subtree_control"
    return (
        ROOT if os.access(control, os.W_OK) and {"cpu", "memory"} <= {*control.read_text().split()} else None
    )


class Groups:
    """Control groups in a new folder. On exit, their processes are killed and the groups are removed."""

    def __init__(self, names: list[str]) -> None:
        """Create the groups."""
        self.names = names
        self.folder = ROOT / f"camac-dra-{uuid.uuid4().hex[:6]}"
        self._processes: list[subprocess.Popen[bytes]] = []
        self.folder.mkdir()
        (self.folder / "cgroup.subtree_control").write_text("+cpu +memory")
        for name in names:
            (self.folder / name).mkdir()

    def start(self, name: str, script: str, cwd: Path | None = None) -> subprocess.Popen[bytes]:
        """Run a shell script in a control group, in a new process group."""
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
    """Metrics of one day, collected while `deploy` was running."""

    looks: int = 0
    limits_over: float = -math.inf  # the largest excess of summed limits, in multiples of MIN_LIMITS
    cores_used: float = 0.0  # by all groups together, in the busiest window of five seconds
    memory_used: float = 0.0  # peak GiB
    held_at_zero: int = 0  # the most consecutive decisions for which a busy team had the minimum cpu limit


class Teams:
    """Teams that start and stop their work at random. ``shop`` has pre-existing limits."""

    capacity = CAPACITY
    variables = dict[str, str]()  # noqa: RUF012 (never modified)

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
        self._window: tuple[float, float] | None = None  # its start time, and the CPU time used until then
        (groups.folder / "shop" / "cpu.max").write_text("15000 50000")
        (groups.folder / "shop" / "memory.high").write_text(str(2**26))

    def limits(self) -> Any:
        """Return all state that `deploy` may have changed."""
        groups = [self._groups.folder / team for team in self.teams]
        return [
            [os.listxattr(group), (group / "cpu.max").read_text(), (group / "memory.high").read_text()]
            for group in groups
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
        findings = self.findings
        folder = self._groups.folder
        sums = {
            "cpu": sum(_cores(limit[1]) for limit in limits),
            "memory": sum(float(limit[2]) for limit in limits) / 2**30,
        }
        findings.looks += 1
        findings.limits_over = max(
            findings.limits_over, *((sums[name] - CAPACITY[name]) / MIN_LIMITS[name] for name in sums)
        )
        findings.memory_used = max(findings.memory_used, int((folder / "memory.current").read_text()) / 2**30)
        now = time.monotonic()
        used = 1e-6 * int((folder / "cpu.stat").read_text().split()[1])
        if self._window is None:
            self._window = now, used
        elif now - self._window[0] >= 5.0:
            findings.cores_used = max(findings.cores_used, (used - self._window[1]) / (now - self._window[0]))
            self._window = now, used


def _cores(cpu_max: str) -> float:
    quota, period = cpu_max.split()
    return math.inf if quota == "max" else int(quota) / int(period)


def cgroup_day(folder: Path, seed: int, decisions: int, interval: float = 1.0) -> Findings:
    """Run one day with ``decisions`` per run of `deploy`. Fail if limits are left behind."""
    with Groups(list(WORK)) as groups:
        teams = Teams(groups, folder, seed)
        with contextlib.ExitStack() as undo:
            undo.callback((folder / "file").unlink, missing_ok=True)
            Day(teams, folder, interval, decisions).run(seed)
    teams.findings.held_at_zero = teams.shut_out.longest
    return teams.findings
