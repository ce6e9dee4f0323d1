"""``doctor``: what on this machine would make a run fail or crawl, and how to mend it."""

from __future__ import annotations

import argparse
import importlib
import importlib.metadata
import os
import platform
import shutil
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement
from packaging.version import Version

from camac_dra.cli.options import CONFIG, PROCESSES
from camac_dra.utils.command_line import EXIT_FAILURE, Command
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.errors import OutputError
from camac_dra.utils.file_handler import writable_directory
from camac_dra.utils.machine import available_cores, gib, gpu_names, memory_bytes
from camac_dra.utils.schema import Config

RECOMMENDED_MEMORY = 4 * 2**30
RECOMMENDED_SHARED_MEMORY = 512 * 2**20
RECOMMENDED_DISK = 2 * 2**30
SHARED_MEMORY_DIR = Path("/dev/shm")
RAY_START_TIMEOUT = 90.0

_START_RAY = """
import ray
from camac_dra.utils.cluster.ray_settings import start_ray
start_ray(num_cpus=1, object_store_memory=100 * 2**20)
print("answer", ray.get(ray.remote(lambda: 41 + 1).remote(), timeout=60))
ray.shutdown()
"""


class Severity(Enum):
    """How bad it is."""

    OK = "ok"
    WARNING = "warning"
    FAILURE = "failure"


Status = Severity  # as released


@dataclass(frozen=True)
class Check:
    """One thing that was looked at: what was found, and how to mend it where that is needed."""

    name: str
    status: Severity
    found: str
    remedy: str = ""


def run_doctor(config: Config) -> list[Check]:
    """Look at what a run with this configuration needs; nothing is changed.

    Ray is started in a process of its own and ended again, which takes several seconds.
    """
    training = config.training
    return [
        check_packages(),
        check_cores(training.num_workers, training.torch_threads),
        check_memory(),
        check_gpu(training.num_gpus),
        check_shared_memory(),
        check_output(Path(training.output_dir)),
        check_running_rays(),
        check_ray(),
    ]


def format_checks(checks: list[Check]) -> str:
    """Return the checks as lines of text, remedies under what they mend, and a closing line."""
    width = max(len(check.name) for check in checks)
    lines = []
    for check in checks:
        lines.append(f"{check.status.value:<8} {check.name:<{width}}  {check.found}")
        if check.remedy:
            lines.append(f"{'':<8} {'':<{width}}  -> {check.remedy}")
    found = [check.status for check in checks]
    failures = found.count(Severity.FAILURE)
    warnings = found.count(Severity.WARNING)
    return "\n".join([*lines, f"{failures} to fix, {warnings} to consider, of {len(checks)} checks"])


def check_packages() -> Check:
    """All packages must be there in versions that fit."""
    versions = [f"Python {platform.python_version()}"]
    problems = []
    for needed in map(Requirement, importlib.metadata.requires("camac-dra") or ()):
        if needed.marker is not None and not needed.marker.evaluate({"extra": ""}):
            continue
        try:
            version = importlib.metadata.version(needed.name)
        except importlib.metadata.PackageNotFoundError:
            version = "missing"
        versions.append(f"{needed.name} {version}")
        if version == "missing" or not needed.specifier.contains(version, prereleases=True):
            problems.append(f"{versions[-1]}, must be {needed.specifier}")
    if problems:
        return Check("packages", Severity.FAILURE, "; ".join(problems), "pip install -r requirements.txt")
    return Check("packages", Severity.OK, ", ".join(versions))


def check_cores(workers: int, torch_threads: int) -> Check:
    """Processes times threads should not exceed the cores: else they run many times slower."""
    cores = available_cores()
    found = f"{cores} for {workers} sampling processes and the learner, {torch_threads} torch threads each"
    if torch_threads > cores or (workers > 0 and (workers + 1) * torch_threads > cores + 1):
        remedy = f"--training.num_workers {max(0, cores - 1)} --training.torch_threads 1"
        return Check("cores", Severity.WARNING, found, remedy)
    return Check("cores", Severity.OK, found)


def check_memory() -> Check:
    """Ray, torch and the environments need a few GiB."""
    total = memory_bytes()
    if total is None:
        return Check("memory", Severity.OK, "the system does not tell")
    return _check_size("memory", total, RECOMMENDED_MEMORY, "", "fewer --training.num_workers and --training.num_envs")


def check_gpu(needed: float) -> Check:
    """A GPU is optional, unless the learner is to have one."""
    names = gpu_names()
    if len(names) < needed:
        found = f"{', '.join(names) or 'torch sees none'}; training.num_gpus asks for {needed:g}"
        remedy = "install an NVIDIA driver and run `make install TORCH_BUILD=gpu`, or --training.num_gpus 0"
        return Check("gpu", Severity.FAILURE, found, remedy)
    return Check("gpu", Severity.OK, ", ".join(names) or "none; runs use the CPU")


def check_shared_memory() -> Check:
    """Ray keeps objects in shared memory; without enough it falls back to the disk and crawls."""
    if not SHARED_MEMORY_DIR.is_dir():
        return Check("shared memory", Severity.OK, "not needed on this system")
    remedy = f"in a container: --shm-size=2g; else: mount -o remount,size=2G {SHARED_MEMORY_DIR}"
    return _check_size(
        "shared memory", shutil.disk_usage(SHARED_MEMORY_DIR).free, RECOMMENDED_SHARED_MEMORY, f" free in {SHARED_MEMORY_DIR}", remedy
    )


def check_output(folder: Path) -> Check:
    """Results must be writable, and the disk must have room for them."""
    nearest = next(path for path in (folder, *folder.absolute().parents) if path.exists())
    try:
        writable_directory(nearest)
    except OutputError as error:
        remedy = "--training.output_dir DIR, a folder you may write"
        return Check("output", Severity.FAILURE, str(error), remedy)
    free = shutil.disk_usage(nearest).free
    remedy = "free space, or --training.output_dir on another disk"
    return _check_size("output", free, RECOMMENDED_DISK, f" free for {folder.absolute()}", remedy)


def _check_size(name: str, size: int, recommended: int, where: str, remedy: str) -> Check:
    if size < recommended:
        found = f"{gib(size)}{where}, {gib(recommended)} are comfortable"
        return Check(name, Severity.WARNING, found, remedy)
    return Check(name, Severity.OK, f"{gib(size)}{where}")


def check_running_rays() -> Check:
    """Whoever reaches the ports of a running Ray runs code as its user, unless it asks for a token."""
    importlib.import_module("ray")  # brings psutil along
    psutil = importlib.import_module("psutil")
    unguarded = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):  # of other users
            if process.name() not in ("gcs_server", "raylet"):
                continue
            if process.environ().get("RAY_AUTH_MODE", _default_auth_mode(process.exe())).lower() != "token":
                unguarded.append(f"{process.name()} {process.pid}")
    if not unguarded:
        return Check("running Rays", Severity.OK, "none that strangers can use")
    found = f"{', '.join(unguarded)}: everybody who reaches their ports can run code, without a token"
    remedy = "end it, then: export RAY_AUTH_MODE=token, `ray get-auth-token --generate`, and start it again"
    return Check("running Rays", Severity.WARNING, found, remedy)


def _default_auth_mode(server: str) -> str:
    """Return the mode of a Ray server without ``RAY_AUTH_MODE``, given its program: tokens from 2.61 on."""
    for folder in Path(server).parents:
        for found in importlib.metadata.distributions(name="ray", path=[str(folder)]):
            return "token" if Version(found.version).release >= (2, 61) else "disabled"
    return "disabled"


def check_ray() -> Check:
    """Start Ray in a process of its own, run a task, end it."""
    environment = {**os.environ, "PYTHONWARNINGS": "ignore"}
    command = [sys.executable, "-c", _START_RAY]
    logs = "look at the logs under /tmp/ray/session_latest/logs"
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=RAY_START_TIMEOUT, check=False, env=environment
        )
    except subprocess.TimeoutExpired:
        remedy = f"{logs}; a firewall on loopback is the usual cause"
        return Check("ray", Severity.FAILURE, f"did not start within {RAY_START_TIMEOUT:g} s", remedy)
    if done.returncode == 0 and "answer 42" in done.stdout:
        return Check("ray", Severity.OK, "starts and runs a task")
    last = (done.stderr.strip() or "no message").splitlines()[-1]
    return Check("ray", Severity.FAILURE, f"does not start: {last}", logs)


def _doctor(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    checks = run_doctor(build_config(args.config, overrides, args.size))
    print(format_checks(checks))
    return EXIT_FAILURE if any(check.status is Severity.FAILURE for check in checks) else 0


COMMAND = Command(_doctor, "say what on this machine would fail, and how to fix it", {**CONFIG, **PROCESSES})
