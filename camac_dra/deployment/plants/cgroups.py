"""Groups of processes on this machine, held to the processor time and memory that they are granted.

Each agent is the Linux control group (version 2) of its name below one folder, such as
``/sys/fs/cgroup/teams/search``. Resources are ``cpu`` (cores), capped by ``cpu.max``, and ``memory`` (GiB),
capped by ``memory.high``, which slows a group down instead of killing it.

A group's earlier limits are saved in an extended attribute of its folder, which needs no disk and lasts
exactly as long as the limits do.

Axes: N agents, R resources.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import threading
import time
import uuid
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

import numpy as np

from camac_dra.coordination.plant import MeasuredPlant, Measurement
from camac_dra.deployment.plants.capacity import UNLIMITED, Capacity
from camac_dra.deployment.plants.guard import Guard
from camac_dra.utils.config.validation import say_once
from camac_dra.utils.errors import ConfigurationError, PlantError
from camac_dra.utils.schema.environment import EnvironmentConfig

PERIOD = 100_000  # microseconds over which processor time is counted
GIB = 2**30
FILES = {"cpu": "cpu.max", "memory": "memory.high"}
MIN_LIMITS = {"cpu": 0.01, "memory": 2.0**-5}  # the kernel's minimum; 32 MiB, so that a process can start
HEADROOM = 0.1  # of the working set: memory that is asked for on top, for growth and cache
DEFAULT_STALL = 0.25  # assumed share of time stalled on memory, where the kernel does not report pressure
XATTR = "user.camac-dra"  # the extended attribute: {"run": ..., "before": {file: text}}


class _Counters(NamedTuple):
    """What the kernel has counted for a group so far; times are in seconds."""

    used: float = 0.0  # processor time
    throttled: float = 0.0  # by cpu.max
    waited: float = 0.0  # for a processor; NaN: unknown
    stalled: float = 0.0  # on memory; NaN: unknown
    hits: float = 0.0  # of memory.high


class CgroupPlant(MeasuredPlant):
    """Control groups as agents. Limits that they already have stay as upper bounds, and are put back."""

    demand_includes_usage = True

    def __init__(self, folder: str, config: EnvironmentConfig, interval: float) -> None:
        """Take charge of the groups below ``folder``.

        Raises:
            ConfigurationError: this is not Linux, a group is missing, a resource is not cpu or memory, or
                ``interval`` is 0.
        """
        _check_linux()
        self._groups = [Path(folder).absolute() / name for name in config.agent_ids]
        self._resources = config.resource_ids
        _check(self._groups, self._resources, interval)
        self._files = [FILES[name] for name in self._resources]
        self._min_limits = np.array([MIN_LIMITS[name] for name in self._resources])  # (R,)
        self._run = uuid.uuid4().hex
        self._guard: Guard | None = None
        self._lock, self._closed = threading.Lock(), False  # `close` may come from another thread
        self._read_original_limits()
        self._measured_at = time.monotonic()
        self._counters = np.array([self._read_counters(one) for one in self._groups])
        super().__init__(config, interval)

    def measure(self) -> Measurement:
        """Return what groups used and would have used since the last call; a missing group used nothing."""
        now = time.monotonic()
        counted = np.array([self._read_counters(group) for group in self._groups])
        rates = np.maximum(counted - self._counters, 0.0) / max(now - self._measured_at, 1e-3)  # (N, 5)
        self._measured_at = now
        self._counters = counted
        cores, throttled, waited, stalled, hits = rates.T
        used = {"cpu": cores}
        demand = {"cpu": cores + np.fmax(throttled, waited)}
        if "memory" in self._resources:
            # Cache fills any limit, so demand starts from the working set, and grows only while the limit
            # stalls the group.
            working = used["memory"] = np.array([_working_set(group) for group in self._groups])
            stall = np.nan_to_num(stalled, nan=DEFAULT_STALL).clip(max=1.0) * (hits > 0.0)
            demand["memory"] = working * (1.0 + HEADROOM + stall)
        there = np.array([group.exists() for group in self._groups])
        wanted = np.maximum(np.column_stack([demand[name] for name in self._resources]), self._min_limits)
        return Measurement(
            np.minimum(wanted, self._upper_bounds) * there[:, None],
            used=np.column_stack([used[name] for name in self._resources]),
        )

    def check_writable(self) -> None:
        """Raise `PlantError` if this user may not set a limit."""
        for path in (group / file for group in self._groups for file in self._files):
            if path.exists() and not os.access(path, os.W_OK):
                raise PlantError(
                    f"{path}: must be writable: run as root, or have the groups delegated to you"
                )

    def actuate(self, grants: np.ndarray) -> None:
        """Lower limits first, then raise the others into the room that is really free."""
        with self._lock:
            if self._closed:
                raise PlantError("the plant is closed")
            self._take_ownership()
            there = np.array([[group.exists()] for group in self._groups])
            targets = np.minimum(np.maximum(grants, self._min_limits), self._upper_bounds) * there
            limits = np.array([[_limit(group / file) for file in self._files] for group in self._groups])
            lowered = np.minimum(limits, targets)
            self._set(lowered, limits)
            self._set(self._raise_limits(lowered, targets, limits >= self._upper_bounds), lowered)

    def close(self) -> None:
        """Put the earlier limits back, if any were changed."""
        with self._lock:
            self._closed, guard, self._guard = True, self._guard, None
        super().close()
        if guard is not None:
            guard.finish()

    def _read_original_limits(self) -> None:
        """Find the limits from before any `deploy`: a killed one has left them in its note."""
        self._before = {
            str(group): {file: _read(group / file) or "max" for file in self._files} | _note(group)[1]
            for group in self._groups
        }
        self._upper_bounds = np.array(
            [[_amount(one[file], file) for file in self._files] for one in self._before.values()]
        )
        for row, column in np.argwhere(self._upper_bounds < UNLIMITED):
            path = self._groups[row] / self._files[column]
            amount = self._upper_bounds[row, column]
            say_once(f"{path} already limits {self._resources[column]} to {amount:g}: grants stay below that")

    def _take_ownership(self) -> None:
        """Start the guard, and note the earlier limits on each group before they are changed."""
        first = self._guard is None
        if first:
            self.check_writable()
            self._read_original_limits()
            self._guard = Guard(restore, self._before, self._run)
        for group in filter(Path.exists, self._groups):
            run = _note(group)[0]
            if run and run != self._run and not first:
                raise PlantError(f"{group}: must be limited by one `deploy` only, but another has taken over")
            if run != self._run:
                _save_limits(group, self._run, self._before[str(group)])

    def _raise_limits(self, limits: np.ndarray, targets: np.ndarray, new: np.ndarray) -> np.ndarray:
        """Return limits (N, R) as close to the targets as fits beside the memory that groups still hold.

        Without swap, a group can keep more than its limit. A limit that is ``new`` starts from what is held.
        """
        held = np.zeros_like(limits)
        if "memory" in self._resources:
            held[:, self._resources.index("memory")] = [*map(_working_set, self._groups)]
        safe = np.where(new, np.minimum(limits, np.maximum(held, self._min_limits)), limits)
        capacity = Capacity(self.env.constraints.membership, self.env.constraints.capacity)
        return capacity.raised(safe, targets, np.maximum(safe, held), range(len(limits)))

    def _set(self, limits: np.ndarray, before: np.ndarray) -> None:
        """Write the limits (N, R) that differ from ``before``."""
        for row, column in np.argwhere(limits != before):
            amount = limits[row, column]
            file = self._files[column]
            text = f"{round(amount * PERIOD)} {PERIOD}" if file == "cpu.max" else str(round(amount * GIB))
            _write(self._groups[row] / file, text)

    def _read_counters(self, group: Path) -> _Counters:
        counted = _Counters()
        if "cpu" in self._resources:
            stat = _read_stats(group / "cpu.stat")
            used, throttled = (1e-6 * stat.get(name, 0) for name in ("usage_usec", "throttled_usec"))
            counted = _Counters(used, throttled, _pressure(group / "cpu.pressure"))
        if "memory" in self._resources:
            hits = _read_stats(group / "memory.events").get("high", 0)
            counted = counted._replace(stalled=_pressure(group / "memory.pressure"), hits=hits)
        return counted


def restore(before: Mapping[str, Mapping[str, str]], run: str = "") -> None:
    """Write back limits, given by group and file, except where a later run than ``run`` has taken over.

    Raises:
        PlantError: a limit cannot be written; all others have been.
    """
    errors = []
    for name, files in before.items():
        group = Path(name)
        if run and _note(group)[0] not in ("", run):
            continue
        try:
            for file, text in files.items():
                _write(group / file, text)
        except PlantError as error:
            errors.append(error)
            continue
        with contextlib.suppress(OSError):
            os.removexattr(group, XATTR)  # type: ignore[attr-defined]  # Linux only
    if errors:
        raise errors[0]


def clean(folder: str) -> list[str]:
    """Put back the limits of all groups below ``folder`` that a `deploy` has changed; return those groups."""
    _check_linux()
    if not folder or not Path(folder).is_dir():
        raise PlantError(f"the folder of the control groups must exist, got {folder!r}")
    before = {group: files for group, _, _ in os.walk(folder) if (files := _note(Path(group))[1])}
    restore(before)
    return sorted(before)


def _check_linux() -> None:
    if sys.platform != "linux":
        raise ConfigurationError(
            f"--plant: control groups need Linux, got {sys.platform}: run this on the machine that has them"
        )


def _check(groups: list[Path], resources: list[str], interval: float) -> None:
    if unknown := [name for name in resources if name not in FILES]:
        raise ConfigurationError(f"--plant: resources must be cpu and memory, got {unknown[0]!r}")
    for group in groups:
        for name in resources:
            if not (group / FILES[name]).exists():
                raise ConfigurationError(
                    f"--plant: {group / FILES[name]} must exist: make the group, and switch {name} on in "
                    f"{group.parent / 'cgroup.subtree_control'}"
                )
    if interval <= 0.0:
        raise ConfigurationError("--interval: must be above 0 for control groups, which are used over time")


def _note(group: Path) -> tuple[str, dict[str, str]]:
    """Return the run that limits a group, and its earlier limits by file; both are empty without a note."""
    try:
        note = json.loads(os.getxattr(group, XATTR))  # type: ignore[attr-defined]  # Linux only
        return note["run"], {
            file: str(text) for file, text in note["before"].items() if file in FILES.values()
        }
    except (OSError, ValueError, LookupError, TypeError, AttributeError):
        return "", {}


def _save_limits(group: Path, run: str, before: Mapping[str, str]) -> None:
    note = json.dumps({"run": run, "before": before}).encode()
    try:
        os.setxattr(group, XATTR, note)  # type: ignore[attr-defined]  # Linux only
    except OSError as error:  # before Linux 5.7, or the folder belongs to somebody else
        say_once(
            f"{group}: its earlier limits cannot be saved on the folder ({error.strerror}). They are put "
            "back when `deploy` ends, but `clean` will not know them"
        )


def _working_set(group: Path) -> float:
    """Return the GiB that a group holds, without the cache that the kernel would drop first."""
    stat = _read_stats(group / "memory.stat")
    cache = stat.get("inactive_file", 0) + stat.get("slab_reclaimable", 0)
    return max(int(_read(group / "memory.current") or 0) - cache, 0) / GIB


def _pressure(path: Path) -> float:
    """Return the seconds for which some process of a group was stalled, or NaN if the kernel does not say."""
    try:
        return 1e-6 * int(path.read_text().partition("total=")[2].split()[0])
    except (OSError, ValueError, IndexError):  # a kernel booted without PSI has the file, but reading fails
        return np.nan


def _limit(path: Path) -> float:
    return _amount(_read(path) or "max", path.name)


def _amount(text: str, file: str) -> float:
    """Return the content of cpu.max in cores, or of memory.high in GiB."""
    amount, _, period = text.partition(" ")
    return UNLIMITED if amount == "max" else int(amount) / (int(period) if file == "cpu.max" else GIB)


def _read_stats(path: Path) -> dict[str, int]:
    return {name: int(value) for name, value in map(str.split, _read(path).splitlines())}


def _read(path: Path) -> str:
    """Return the content of a group's file, or an empty string if it is gone."""
    try:
        return path.read_text().strip()
    except OSError as error:
        if not path.exists():
            return ""
        raise PlantError(f"{path}: must be readable, got: {error.strerror}") from None


def _write(path: Path, text: str) -> None:
    """Write to a group's file, unless it is gone."""
    try:
        path.write_text(text)
    except OSError as error:
        if path.exists():
            raise PlantError(f"{path}: must take {text!r}, got: {error.strerror}") from None
