"""What this machine has, and the record of what made a run."""

from __future__ import annotations

import ctypes
import importlib.metadata
import math
import os
import platform
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import cache
from pathlib import Path, PurePosixPath
from typing import Any

from camac_dra import __version__

COMMIT = "commit.txt"  # beside an installed package's metadata, see setup.py
CGROUPS = Path("/sys/fs/cgroup")
OWN_CGROUPS = Path("/proc/self/cgroup")  # lines of ID:CONTROLLERS:PATH; version 2 names no controllers
MMAP_THRESHOLD = -3  # glibc's names for mallopt are not exported
TRIM_THRESHOLD = -1
MAX_POOLED_BYTES = 32 * 2**20  # bytes; larger arrays still go back to the system at once
LARGEST_KEPT = 512 * 2**20  # bytes of free memory that a process keeps at most


def available_cores() -> int:
    """Return the cores this process may use, by its affinity and its CPU quota.

    A fractional quota is rounded down, as Ray does, but not below one.
    """
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return max(1, int(min(cores, _cpu_limit())))


def memory_bytes() -> int | None:
    """Return the memory that this process may use, or None where the system does not tell."""
    physical = physical_memory_bytes()
    return None if physical is None else int(min(physical, _memory_limit()))


def physical_memory_bytes() -> int | None:
    """Return the machine's memory, whatever this process's limit, or None where the system does not tell."""
    if sys.platform == "win32":
        status = (ctypes.c_uint64 * 8)(64)  # MEMORYSTATUSEX: its own size in bytes, then ullTotalPhys
        return status[1] if ctypes.windll.kernel32.GlobalMemoryStatusEx(status) else None
    try:
        return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    except (ValueError, OSError, AttributeError):
        return None


def gib(size: float) -> str:
    """Return a number of bytes in GiB."""
    return f"{size / 2**30:.3g} GiB" if size >= 1e14 else f"{size / 2**30:.1f} GiB"


def gpu_names() -> list[str]:
    """Return the names of the GPUs that torch sees."""
    import torch

    return [torch.cuda.get_device_name(i) for i in range(torch.cuda.device_count())]


def keep_freed_memory() -> None:
    """Let this process reuse freed arrays of up to 32 MiB instead of asking the system for new pages.

    Sampling and learning free and allocate arrays of about a megabyte thousands of times per second; glibc
    gives such memory back and the kernel then clears every page anew, which took a fifth of a training step.
    With other C libraries than glibc nothing changes.
    """
    with suppress(OSError, AttributeError):
        mallopt = ctypes.CDLL("libc.so.6").mallopt
        mallopt(MMAP_THRESHOLD, MAX_POOLED_BYTES)
        mallopt(TRIM_THRESHOLD, LARGEST_KEPT)


def provenance() -> dict[str, Any]:
    """Return when, by which command, code and packages, and on which machine this process runs, for JSON."""
    return {
        "time": datetime.now(UTC).isoformat(timespec="seconds"),
        "command": shlex.join([sys.executable, *sys.argv]),
        "commit": package_commit(),
        "python": platform.python_version(),
        "packages": {found.name: found.version for found in importlib.metadata.distributions()},
        "machine": {
            "system": platform.platform(),
            "processor": _processor(),
            "cores": available_cores(),
            "memory_bytes": memory_bytes(),
            "gpus": gpu_names(),
        },
    }


@cache
def package_commit() -> str | None:
    """Return the commit of this package: its repository's, or the one that it was built from and installed.

    None where it is neither.
    """
    file = Path(__file__).resolve()
    if (found := commit_of(file)) is not None:
        return found
    with suppress(importlib.metadata.PackageNotFoundError):
        installed = importlib.metadata.distribution("camac-dra")
        if file.parents[1] == Path(str(installed.locate_file("camac_dra"))).resolve():  # not another copy
            return installed.read_text(COMMIT)
    return None


def made_by() -> str:
    """Return the version that writes a file, as ``camac-dra 0.1.0 (74f5e3e)``."""
    commit = package_commit()
    return f"camac-dra {__version__}" + (f" ({commit[:7]}{commit[40:]})" if commit else "")


def commit_of(file: Path) -> str | None:
    """Return the git commit that a file's repository is at, with ``-dirty`` where tracked files differ.

    None where there is no git, or the file is not tracked, as that of a package installed inside somebody
    else's repository.
    """
    git = ["git", "-C", str(file.parent)]
    try:
        subprocess.run([*git, "ls-files", "--error-unmatch", file.name], check=True, capture_output=True)
        found = subprocess.run(
            [*git, "describe", "--always", "--dirty", "--abbrev=40", "--exclude=*"],
            check=True,
            capture_output=True,
            text=True,
        )
    except (OSError, subprocess.CalledProcessError):
        return None
    return found.stdout.strip()


def _processor() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    except OSError:
        lines = []
    models = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    return models[0] if models else platform.processor()


# Control groups, versions 1 and 2. A limit binds all groups below it: a container has it on the root of the
# hierarchy that it sees, Slurm and systemd on the process's own group or a parent. The smallest one counts.


def _cpu_limit() -> float:
    """Return the CPU quota in cores, which may be fractional; infinity where there is none."""
    quotas = [_read_words(group / "cpu.max") for group in _cgroup_folders("")]
    quotas += [
        _read_words(group / "cpu.cfs_quota_us") + _read_words(group / "cpu.cfs_period_us") for group in _cgroup_folders("cpu")
    ]
    cores = [int(quota[0]) / int(quota[1]) for quota in quotas if _is_limit(quota, 2)]
    return min(cores, default=math.inf)


def _memory_limit() -> float:
    """Return the memory limit in bytes; infinity, or in version 1 about 2**63, where there is none."""
    limits = [_read_words(group / "memory.max") for group in _cgroup_folders("")]
    limits += [_read_words(group / "memory.limit_in_bytes") for group in _cgroup_folders("memory")]
    return min((int(limit[0]) for limit in limits if _is_limit(limit, 1)), default=math.inf)


def _cgroup_folders(controller: str) -> Iterator[Path]:
    """Yield the folders of this process's group and its parents, for a controller of version 1 or ``""``.

    Some may not exist: a container can see its group's path on the host, but has that group as its root.
    """
    yield CGROUPS / controller
    for line in _read_text(OWN_CGROUPS).splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if controller in controllers.split(","):
            group = PurePosixPath(path.lstrip("/"))
            for name in {controller, controllers}:  # cpu is usually, not always, a link to cpu,cpuacct
                yield from (CGROUPS / name / each for each in (group, *group.parents))


def _is_limit(words: list[str], count: int) -> bool:
    """Return whether these are ``count`` positive numbers; ``max`` and ``-1`` mean no limit."""
    return len(words) == count and all(word.isdecimal() and int(word) > 0 for word in words)


def _read_words(file: Path) -> list[str]:
    return _read_text(file).split()


def _read_text(file: Path) -> str:
    try:
        return file.read_text(encoding="utf-8", errors="surrogateescape")
    except OSError:
        return ""
