"""This machine's resources, and the provenance record of a run."""

import ctypes
import gc
import importlib.metadata
import math
import os
import platform
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import cache
from pathlib import Path, PurePosixPath
from typing import Any

from camac_dra import __version__

COMMIT = "commit.txt"  # beside an installed package's metadata, see setup.py
NO_GPU = "torch finds no GPU"
CGROUPS = Path("/sys/fs/cgroup")
OWN_CGROUPS = Path("/proc/self/cgroup")  # lines of ID:CONTROLLERS:PATH; version 2 names no controllers
MMAP_THRESHOLD = -3  # glibc's names for mallopt are not exported
TRIM_THRESHOLD = -1
MAX_POOLED_BYTES = 32 * 2**20  # larger arrays are still returned to the system immediately
MAX_RETAINED_BYTES = 512 * 2**20  # maximum bytes of freed memory that a process retains
RELEASE_INTERVAL = 256  # steps


def available_cores() -> int:
    """Return the number of cores this process may use, given its CPU affinity and quota.

    A fractional quota is rounded down, as Ray does, but not below one.
    """
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return max(1, int(min(cores, _cpu_limit())))


def memory_bytes() -> int | None:
    """Return the memory available to this process in bytes, or None if it is unknown."""
    physical = physical_memory_bytes()
    return None if physical is None else int(min(physical, _memory_limit()))


def physical_memory_bytes() -> int | None:
    """Return the machine's physical memory in bytes, ignoring cgroup limits, or None if it is unknown."""
    if sys.platform == "win32":
        status = (ctypes.c_uint64 * 8)(64)  # MEMORYSTATUSEX: its own size in bytes, then ullTotalPhys
        return status[1] if ctypes.windll.kernel32.GlobalMemoryStatusEx(status) else None
    try:
        return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    except ValueError, OSError, AttributeError:
        return None


def gib(size: float) -> str:
    """Format a size in bytes as GiB."""
    return f"{size / 2**30:.3g} GiB" if size >= 1e14 else f"{size / 2**30:.1f} GiB"


def gpu_names() -> list[str]:
    """Return the names of the GPUs, or none if CUDA does not start."""
    import torch

    try:
        return [torch.cuda.get_device_name(i) for i in range(torch.cuda.device_count())]
    except Exception:  # noqa: BLE001 (`gpu_problem` reports it)
        return []


def gpu_problem() -> str | None:
    """Return why torch cannot compute on a GPU, or None if it can.

    Torch also counts GPUs whose driver is too old, or for which its build has no code, so one is tried.
    """
    import torch

    if not torch.cuda.device_count():
        return NO_GPU
    try:
        torch.ones(1, device="cuda")
    except Exception as error:  # noqa: BLE001 (torch raises several unrelated classes)
        reason = str(error).strip().partition("\n")[0].partition(". ")[0]
        return f"torch {torch.__version__} cannot use the GPU: {reason}"
    return None


def keep_freed_memory() -> None:
    """Tell the C allocator to keep freed memory blocks of up to 32 MiB for reuse.

    Sampling and learning allocate and free megabyte-sized arrays thousands of times per second. By default,
    glibc returns freed memory to the kernel, which must zero each page before it is used again. That
    overhead takes a fifth of the time of a training step. This function has no effect without glibc.
    """
    with suppress(OSError, AttributeError):
        mallopt = ctypes.CDLL("libc.so.6").mallopt
        mallopt(MMAP_THRESHOLD, MAX_POOLED_BYTES)
        mallopt(TRIM_THRESHOLD, MAX_RETAINED_BYTES)


@contextmanager
def permanent_objects() -> Iterator[None]:
    """Exempt all objects until the end of the block from garbage collection, such as those of imports."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        if was_enabled:
            gc.enable()


def release_freed_memory(steps: int) -> None:
    """Return freed memory to the system, if a loop's number of ``steps`` is a multiple of `RELEASE_INTERVAL`.

    Small results that a loop keeps lie between the large temporary tensors of its steps. glibc cannot reuse
    those gaps for tensors of the same size, so the process would grow with every step. This function has no
    effect without glibc.
    """
    if steps % RELEASE_INTERVAL == 0:
        with suppress(OSError, AttributeError):
            ctypes.CDLL("libc.so.6").malloc_trim(0)


def provenance() -> dict[str, Any]:
    """Return the time, command line, folder, git commit, package versions and hardware as JSON-ready data."""
    return {
        "time": datetime.now(UTC).isoformat(timespec="seconds"),
        "command": shlex.join([sys.executable, *sys.argv]),
        "folder": os.getcwd(),
        "version": __version__,  # recorded since 0.3.0
        "commit": package_commit(),
        "python": platform.python_version(),
        "packages": dict(_package_versions()),
        "machine": {
            "system": platform.platform(),
            "processor": processor_name(),
            "cores": available_cores(),
            "memory_bytes": memory_bytes(),
            "gpus": gpu_names(),
        },
    }


@cache
def _package_versions() -> dict[str, str]:
    """Return the version of each installed package. Of several copies, Python imports the first on its path.

    The result is cached because the lookup is slow.
    """
    first: dict[str, tuple[str, str]] = {}  # by normalised name, since releases spell theirs differently
    for package in importlib.metadata.distributions():
        if name := package.name:  # a failed uninstallation leaves an empty folder of metadata
            first.setdefault(re.sub(r"[-_.]+", "-", name).lower(), (name, package.version))
    return dict(first.values())


@cache
def package_commit() -> str | None:
    """Return the git commit of this checkout, or of the installed build; None if it is unknown."""
    file = Path(__file__).resolve()
    if (commit := commit_of(file)) is not None:
        return commit
    with suppress(importlib.metadata.PackageNotFoundError):
        installed = importlib.metadata.distribution("camac-dra")
        if file.parents[1] == Path(str(installed.locate_file("camac_dra"))).resolve():  # not another copy
            return installed.read_text(COMMIT)
    return None


def made_by() -> str:
    """Return the version stamp for saved files, such as ``camac-dra 0.1.0 (74f5e3e)``."""
    commit = package_commit()
    return f"camac-dra {__version__}" + (f" ({commit[:7]}{commit[40:]})" if commit else "")


def commit_of(file: Path) -> str | None:
    """Return the hash of the HEAD commit in the git repository that contains ``file``.

    ``-dirty`` is appended if any tracked file has uncommitted changes. The result is None if git is
    unavailable or does not track ``file``. For example, a package that is installed inside an unrelated
    repository is untracked.
    """
    git = ["git", "-C", str(file.parent)]
    try:
        subprocess.run([*git, "ls-files", "--error-unmatch", file.name], check=True, capture_output=True)
        result = subprocess.run(
            [*git, "describe", "--always", "--dirty", "--abbrev=40", "--exclude=*"],
            check=True,
            capture_output=True,
            text=True,
        )
    except OSError, subprocess.CalledProcessError:
        return None
    return result.stdout.strip()


def processor_name() -> str:
    """Return the processor's model name, which may be empty."""
    lines = _read_text(Path("/proc/cpuinfo")).splitlines()
    models = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    return models[0] if models else platform.processor()


# Control groups, versions 1 and 2. A limit applies to all descendant groups, so the smallest one wins.
# Containers set it on the visible root; Slurm and systemd set it on the process's group or an ancestor.


def _cpu_limit() -> float:
    """Return the CPU quota in cores, which may be fractional, or infinity if there is no quota."""
    quotas = [_read_words(group / "cpu.max") for group in _cgroup_folders("")]
    quotas += [
        _read_words(group / "cpu.cfs_quota_us") + _read_words(group / "cpu.cfs_period_us")
        for group in _cgroup_folders("cpu")
    ]
    cores = [int(quota[0]) / int(quota[1]) for quota in quotas if _is_limit(quota, 2)]
    return min(cores, default=math.inf)


def _memory_limit() -> float:
    """Return the cgroup memory limit in bytes. No limit gives infinity, or about 2**63 with cgroups v1."""
    limits = [_read_words(group / "memory.max") for group in _cgroup_folders("")]
    limits += [_read_words(group / "memory.limit_in_bytes") for group in _cgroup_folders("memory")]
    return min((int(limit[0]) for limit in limits if _is_limit(limit, 1)), default=math.inf)


def _cgroup_folders(controller: str) -> Iterator[Path]:
    """Yield the folders that may hold the limits of this process's cgroup and of its ancestor cgroups.

    For cgroups v2, pass an empty string as ``controller``.

    Some of the folders may not exist. For example, inside a container the kernel may report the cgroup's path
    on the host, while the container sees that same cgroup at the root of its cgroup file system.
    """
    yield CGROUPS / controller
    for line in _read_text(OWN_CGROUPS).splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if controller in controllers.split(","):
            group = PurePosixPath(path.lstrip("/"))
            for name in {controller, controllers}:  # cpu is usually, not always, a link to cpu,cpuacct
                yield from (CGROUPS / name / each for each in (group, *group.parents))


def _is_limit(words: list[str], count: int) -> bool:
    """Return whether a cgroup file's ``words`` are ``count`` positive integers, unlike ``max`` or ``-1``."""
    return len(words) == count and all(word.isdecimal() and int(word) > 0 for word in words)


def _read_words(file: Path) -> list[str]:
    return _read_text(file).split()


def _read_text(file: Path) -> str:
    try:
        return file.read_text(encoding="utf-8", errors="surrogateescape")
    except OSError:
        return ""
