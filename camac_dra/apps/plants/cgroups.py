"""A plant that enforces CPU and memory grants on local processes through Linux control groups (cgroup v2).

Each agent corresponds to a control group with the same name, and all these groups share one parent folder.
For example, with the folder ``/sys/fs/cgroup/teams``, the agent ``search`` controls
``/sys/fs/cgroup/teams/search``.

There are two resources. ``cpu`` is measured in cores and limited through ``cpu.max``. ``memory`` is measured
in GiB and limited through ``memory.high``, which throttles a group instead of killing it.

Before a group's limits are changed, their original values are saved in an extended file attribute (xattr) of
the group's folder. The attribute needs no disk space. Like the limits, it lasts until the group is removed.
Where the attribute cannot be set, a file in the user's home folder takes its place.

Axes: N agents, R resources.
"""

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

from camac_dra.apps.plants.capacity import UNLIMITED, Capacity
from camac_dra.apps.plants.guard import Guard
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.coordination.plant import MeasuredPlant, Measurement
from camac_dra.utils.errors import ConfigurationError, OutputError, PlantError
from camac_dra.utils.files import atomic_write_bytes
from camac_dra.utils.logger import warn_once

PERIOD = 100_000  # microseconds: the accounting period of cpu.max
GIB = 2**30
FILES = {"cpu": "cpu.max", "memory": "memory.high"}
MIN_LIMITS = {"cpu": 0.01, "memory": 2.0**-5}  # the kernel's minimum; 32 MiB, so that a process can start
HEADROOM = 0.1  # extra memory demand for growth and cache, as a fraction of the working set
DEFAULT_STALL = 0.25  # assumed fraction of time stalled on memory, if the kernel does not report pressure
XATTR = "user.camac-dra"  # the extended attribute: {"run": ..., "before": {file: text}}
BACKUPS = "~/.local/state/camac-dra"


class _Counters(NamedTuple):
    """A group's cumulative kernel counters. Times are in seconds."""

    used: float = 0.0  # CPU time
    throttled: float = 0.0  # time throttled by cpu.max
    waited: float = 0.0  # time waiting for a CPU; NaN if unknown
    stalled: float = 0.0  # time stalled on memory; NaN if unknown
    hits: float = 0.0  # number of times that usage reached memory.high


class CgroupPlant(MeasuredPlant):
    """A plant that enforces each agent's grants by setting the limits of a Linux control group (cgroup).

    A limit is never raised above the value that it had before the deployment. `close` restores those
    original values.
    """

    demand_includes_usage = True

    def __init__(self, folder: str, config: EnvironmentConfig, interval: float) -> None:
        """Attach to the control groups below ``folder``.

        Raises:
            ConfigurationError: this is not Linux, a group is missing, a resource is not cpu or memory, or
                ``interval`` is 0.
        """
        _check_linux()
        self._groups = [Path(folder).absolute() / name for name in config.agent_ids]
        self._resources = config.resource_ids
        _check_arguments(self._groups, self._resources, interval)
        self._files = [FILES[name] for name in self._resources]
        self._min_limits = np.array([MIN_LIMITS[name] for name in self._resources])  # (R,)
        self._run = uuid.uuid4().hex
        self._guard: Guard | None = None
        self._lock = threading.Lock()  # `close` may be called from another thread
        self._closed = False
        self._group_locks = contextlib.ExitStack()
        self._read_original_limits()
        self._measured_at = time.monotonic()
        self._counters = np.array([self._read_counters(group) for group in self._groups])
        super().__init__(config, interval)

    def measure(self) -> Measurement:
        """Return each group's usage and demand since the previous measurement; 0 if it was removed."""
        now = time.monotonic()
        counters = np.array([self._read_counters(group) for group in self._groups])
        rates = np.maximum(counters - self._counters, 0.0) / max(now - self._measured_at, 1e-3)  # (N, 5)
        self._measured_at = now
        self._counters = counters
        cores, throttled, waited, stalled, hits = rates.T
        used = {"cpu": cores}
        demand = {"cpu": cores + np.fmax(throttled, waited)}
        if "memory" in self._resources:
            # Cache fills any limit, so demand starts from the working set, and grows only while the limit
            # stalls the group.
            working = used["memory"] = np.array([_working_set(group) for group in self._groups])
            stall = np.nan_to_num(stalled, nan=DEFAULT_STALL).clip(max=1.0) * (hits > 0.0)
            demand["memory"] = working * (1.0 + HEADROOM + stall)
        present = np.array([group.exists() for group in self._groups])
        wanted = np.maximum(np.column_stack([demand[name] for name in self._resources]), self._min_limits)
        return Measurement(
            np.minimum(wanted, self._upper_bounds) * present[:, None],
            used=np.column_stack([used[name] for name in self._resources]),
        )

    def _continued_work(self, served: np.ndarray) -> np.ndarray:
        """Return zero: a group's processes take turns, so all of its usage serves the work that waits."""
        return np.zeros_like(served)

    def check_writable(self) -> None:
        """Lock the groups until `close`. Raise `PlantError` if one is read-only, or another run has it."""
        import fcntl  # not on Windows

        for path in (group / file for group in self._groups for file in self._files):
            if path.exists() and not os.access(path, os.W_OK):
                raise PlantError(
                    f"{path}: is not writable. Run as root, or give this user write access to the control "
                    "groups (cgroup delegation)"
                )
        self._group_locks.close()
        for group in filter(Path.exists, self._groups):
            descriptor = os.open(group, os.O_RDONLY)
            self._group_locks.callback(os.close, descriptor)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)  # the kernel releases it after a crash
            except BlockingIOError:
                raise _taken_error(group) from None

    def actuate(self, grants: np.ndarray) -> None:
        """Lower the limits that exceed their grants, and then raise the others within the capacity."""
        with self._lock:
            if self._closed:
                raise PlantError("cannot set control group limits, because the plant is closed")
            self._take_ownership()
            present = np.array([[group.exists()] for group in self._groups])
            targets = np.minimum(np.maximum(grants, self._min_limits), self._upper_bounds) * present
            limits = np.array([[_read_limit(group / file) for file in self._files] for group in self._groups])
            lowered = np.minimum(limits, targets)
            self._write_limits(lowered, limits)
            self._write_limits(self._raise_limits(lowered, targets, limits >= self._upper_bounds), lowered)

    def close(self) -> None:
        """Restore the original limits, if any were changed."""
        with self._lock:
            self._closed = True
            guard, self._guard = self._guard, None
        super().close()
        with self._group_locks:
            if guard is not None:
                guard.finish()

    def _read_original_limits(self) -> None:
        """Read each group's limits from before any `deploy`: a killed run's backup, or the current ones."""
        self._original = {
            str(group): {file: _read(group / file) or "max" for file in self._files}
            | _read_saved_limits(group)[1]
            for group in self._groups
        }
        self._upper_bounds = np.array(
            [[_parse_limit(texts[file], file) for file in self._files] for texts in self._original.values()]
        )
        for row, column in np.argwhere(self._upper_bounds < UNLIMITED):
            path = self._groups[row] / self._files[column]
            amount = self._upper_bounds[row, column]
            warn_once(
                f"{path} already limits {self._resources[column]} to {amount:g}, so grants are capped at "
                "this limit"
            )

    def _take_ownership(self) -> None:
        """Back up each group's original limits as this run's. The first call starts a `Guard`."""
        first = self._guard is None
        if first:
            self.check_writable()
            self._read_original_limits()
            self._guard = Guard(restore, self._original, self._run)
        for group in filter(Path.exists, self._groups):
            run = _read_saved_limits(group)[0]
            if run and run != self._run and not first:
                raise _taken_error(group)
            if run != self._run:
                _save_limits(group, self._run, self._original[str(group)])

    def _raise_limits(self, limits: np.ndarray, targets: np.ndarray, new: np.ndarray) -> np.ndarray:
        """Return ``limits`` (N, R), raised towards ``targets`` as far as the shared capacity allows.

        Without swap, a group's memory usage can stay above its limit. That memory counts as occupied, and is
        not given to other groups.

        ``new`` (N, R) is True for each limit that is being set for the first time. Such a limit is first
        reduced to the smallest allowed limit, and is then raised like the others. A memory limit is not
        reduced below the group's current usage in this step.
        """
        held = np.zeros_like(limits)
        if "memory" in self._resources:
            held[:, self._resources.index("memory")] = [*map(_working_set, self._groups)]
        safe = np.where(new, np.minimum(limits, np.maximum(held, self._min_limits)), limits)
        capacity = Capacity(self.env.constraints.membership, self.env.constraints.capacity)
        return capacity.raise_limits(safe, targets, np.maximum(safe, held), range(len(limits)))

    def _write_limits(self, limits: np.ndarray, before: np.ndarray) -> None:
        """Write the ``limits`` (N, R) that differ from those ``before``."""
        for row, column in np.argwhere(limits != before):
            amount = limits[row, column]
            file = self._files[column]
            text = f"{round(amount * PERIOD)} {PERIOD}" if file == "cpu.max" else str(round(amount * GIB))
            _write(self._groups[row] / file, text)

    def _read_counters(self, group: Path) -> _Counters:
        counters = _Counters()
        if "cpu" in self._resources:
            stat = _read_stats(group / "cpu.stat")
            used, throttled = (1e-6 * stat.get(name, 0) for name in ("usage_usec", "throttled_usec"))
            counters = _Counters(used, throttled, _read_pressure(group / "cpu.pressure"))
        if "memory" in self._resources:
            hits = _read_stats(group / "memory.events").get("high", 0)
            counters = counters._replace(stalled=_read_pressure(group / "memory.pressure"), hits=hits)
        return counters


def restore(before: Mapping[str, Mapping[str, str]], run: str = "") -> None:
    """Restore the original limits of control groups.

    Args:
        before: the original limits. It maps each group's path to the former contents of its control files.
        run: the ID of the deployment whose changes are being undone. Groups that another deployment has
            since taken over are skipped. If the ID is empty, no group is skipped.

    Raises:
        PlantError: a limit could not be written. The other groups have still been restored.
    """
    errors = []
    for name, files in before.items():
        group = Path(name)
        if run and _read_saved_limits(group)[0] not in ("", run):
            continue
        try:
            for file, text in files.items():
                _write(group / file, text)
        except PlantError as error:
            errors.append(error)
            continue
        with contextlib.suppress(OSError):
            os.removexattr(group, XATTR)  # type: ignore[attr-defined]  # Linux only
        with contextlib.suppress(OSError):
            _backup_file(group).unlink()
    if errors:
        raise errors[0]


def clean(folder: str) -> list[str]:
    """Restore the groups below ``folder`` that a deployment has changed, and return their paths."""
    _check_linux()
    if not folder or not Path(folder).is_dir():
        raise PlantError(f"the control group folder {folder!r} does not exist")
    before = {
        group: files for group, _, _ in os.walk(folder) if (files := _read_saved_limits(Path(group))[1])
    }
    restore(before)
    return sorted(before)


def _taken_error(group: Path) -> PlantError:
    return PlantError(f"{group}: another `deploy` sets this control group's limits. Stop it, or add --shadow")


def _check_linux() -> None:
    if sys.platform != "linux":
        raise ConfigurationError(
            f"--plant: control groups need Linux, but this platform is {sys.platform}. Run the command on "
            "the machine that hosts the groups"
        )


def _check_arguments(groups: list[Path], resources: list[str], interval: float) -> None:
    if unknown := [name for name in resources if name not in FILES]:
        raise ConfigurationError(f"--plant: control groups can limit only cpu and memory, not {unknown[0]!r}")
    for group in groups:
        for name in resources:
            if not (group / FILES[name]).exists():
                raise ConfigurationError(
                    f"--plant: {group / FILES[name]} does not exist. Create the control group, and enable "
                    f"the {name} controller in {group.parent / 'cgroup.subtree_control'}"
                )
    if interval <= 0.0:
        raise ConfigurationError(
            "--interval: must be greater than 0 for control groups, because usage is measured over time"
        )


def _read_saved_limits(group: Path) -> tuple[str, dict[str, str]]:
    """Return the run that backed up a group's limits, and the limits by file; both empty if none did."""
    for read in (lambda: _backup_file(group).read_bytes(), lambda: os.getxattr(group, XATTR)):  # type: ignore[attr-defined]
        with contextlib.suppress(OSError, ValueError, LookupError, TypeError, AttributeError):
            saved = json.loads(read())
            return saved["run"], {
                file: str(text) for file, text in saved["before"].items() if file in FILES.values()
            }
    return "", {}


def _save_limits(group: Path, run: str, before: Mapping[str, str]) -> None:
    saved = json.dumps({"run": run, "before": before}).encode()
    try:
        os.setxattr(group, XATTR, saved)  # type: ignore[attr-defined]  # Linux only
    except OSError:  # before Linux 5.7, or the folder belongs to another user
        try:
            atomic_write_bytes(_backup_file(group), saved)
        except (OSError, OutputError) as error:
            raise PlantError(f"{group}: its original limits cannot be saved: {error}") from None


def _backup_file(group: Path) -> Path:
    """Return the file for a group's original limits. Its name changes if the group is created again."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return Path(os.path.expanduser(BACKUPS), f"cgroup_{boot}_{group.stat().st_ino}.json")


def _working_set(group: Path) -> float:
    """Return a group's memory usage in GiB, excluding the cache that the kernel would reclaim first."""
    stat = _read_stats(group / "memory.stat")
    cache = stat.get("inactive_file", 0) + stat.get("slab_reclaimable", 0)
    return max(int(_read(group / "memory.current") or 0) - cache, 0) / GIB


def _read_pressure(path: Path) -> float:
    """Return the total seconds for which some process was stalled, or NaN if the kernel does not say."""
    try:
        return 1e-6 * int(path.read_text().partition("total=")[2].split()[0])
    except OSError, ValueError, IndexError:  # a kernel booted without PSI has the file, but reading fails
        return np.nan


def _read_limit(path: Path) -> float:
    return _parse_limit(_read(path) or "max", path.name)


def _parse_limit(text: str, file: str) -> float:
    """Parse a limit from a control file. The result is in cores for cpu.max, and in GiB for memory.high."""
    amount, _, period = text.partition(" ")
    return UNLIMITED if amount == "max" else int(amount) / (int(period) if file == "cpu.max" else GIB)


def _read_stats(path: Path) -> dict[str, int]:
    return {name: int(value) for name, value in map(str.split, _read(path).splitlines())}


def _read(path: Path) -> str:
    """Return the content of a control group file, or an empty string if the file no longer exists."""
    try:
        return path.read_text().strip()
    except OSError as error:
        if not path.exists():
            return ""
        raise PlantError(f"{path}: cannot be read: {error.strerror}") from None


def _write(path: Path, text: str) -> None:
    """Write text to a control group file. Do nothing if the file no longer exists."""
    try:
        path.write_text(text)
    except OSError as error:
        if path.exists():
            raise PlantError(f"{path}: cannot write {text!r}: {error.strerror}") from None
