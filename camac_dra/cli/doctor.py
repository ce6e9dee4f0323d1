"""The ``doctor`` command: find problems on this machine that would break or slow down a run."""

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
from camac_dra.config.command_line import EXIT_FAILURE, SETTINGS_HELP, Command
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.utils.errors import OutputError
from camac_dra.utils.files import writable_directory
from camac_dra.utils.machine import NO_GPU, available_cores, gib, gpu_names, gpu_problem, memory_bytes

RECOMMENDED_MEMORY = 4 * 2**30
RECOMMENDED_SHARED_MEMORY = 512 * 2**20
RECOMMENDED_DISK = 2 * 2**30
SHARED_MEMORY_DIR = Path("/dev/shm")
RAY_START_TIMEOUT = 90.0

_START_RAY = """
import ray
from camac_dra.cluster.ray_settings import start_ray
start_ray(num_cpus=1, object_store_memory=100 * 2**20)
print("answer", ray.get(ray.remote(lambda: 41 + 1).remote(), timeout=60))
ray.shutdown()
"""


class Severity(Enum):
    """The severity of a check's result."""

    OK = "ok"
    WARNING = "warning"
    FAILURE = "failure"


@dataclass(frozen=True)
class Check:
    """The result of one check, with a remedy if it found a problem."""

    name: str
    status: Severity
    found: str
    remedy: str = ""


def run_doctor(config: Config) -> list[Check]:
    """Check whether this machine can run the given configuration. The checks change nothing.

    Ray is started and stopped in a subprocess, which takes several seconds.
    """
    training = config.training
    return [
        check_packages(),
        check_cores(training.num_samplers, training.torch_threads, training.sampler_kind),
        check_memory(),
        check_gpu(training.num_gpus),
        check_shared_memory(),
        check_output(Path(training.output_dir)),
        check_running_rays(),
        check_ray(),
    ]


def format_checks(checks: list[Check]) -> str:
    """Format the checks as text, with each remedy below its check and a summary line at the end."""
    width = max(len(check.name) for check in checks)
    lines = []
    for check in checks:
        lines.append(f"{check.status.value:<8} {check.name:<{width}}  {check.found}")
        if check.remedy:
            lines.append(f"{'':<8} {'':<{width}}  -> {check.remedy}")
    statuses = [check.status for check in checks]
    failures = statuses.count(Severity.FAILURE)
    warnings = statuses.count(Severity.WARNING)
    return "\n".join([*lines, f"{failures} to fix, {warnings} to consider, of {len(checks)} checks"])


def check_packages() -> Check:
    """Check that all required packages are installed in compatible versions."""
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
            problems.append(f"{versions[-1]}, but {needed.specifier} is required")
    if problems:
        return Check("packages", Severity.FAILURE, "; ".join(problems), "pip install -r requirements.txt")
    return Check("packages", Severity.OK, ", ".join(versions))


def check_cores(workers: int, torch_threads: int, kind: str = "worker") -> Check:
    """Check that all processes have cores for their torch threads. With fewer, training is very slow."""
    cores = available_cores()
    found = f"{cores} available; {kind}s: {workers}; threads per process: {torch_threads}"
    if torch_threads > cores or (workers > 0 and (workers + 1) * torch_threads > cores + 1):
        remedy = f"--training.num_{kind}s {min(workers, cores)} --training.torch_threads 1"
        return Check("cores", Severity.WARNING, found, remedy)
    return Check("cores", Severity.OK, found)


def check_memory() -> Check:
    """Check that there is enough memory for Ray, torch and the environments."""
    total = memory_bytes()
    if total is None:
        return Check("memory", Severity.OK, "not reported by this system")
    return _check_size(
        "memory", total, RECOMMENDED_MEMORY, "", "reduce --training.num_workers and --training.num_envs"
    )


def check_gpu(needed: float) -> Check:
    """Check that torch can use this machine's GPU, and that there is one if the learner needs it."""
    problem = gpu_problem()
    if problem is None:
        return Check("gpu", Severity.OK, ", ".join(gpu_names()))
    remedy = "install or update the NVIDIA driver, and run `make distclean && make install TORCH_BUILD=gpu`"
    if needed:
        found = f"{problem}; training.num_gpus requires {needed:g}"
        return Check("gpu", Severity.FAILURE, found, f"{remedy}, or pass --training.num_gpus 0")
    if problem == NO_GPU:
        return Check("gpu", Severity.OK, "none; runs use the CPU")
    return Check("gpu", Severity.WARNING, f"{problem}; runs use the CPU", remedy)


def check_shared_memory() -> Check:
    """Check that Ray's object store has enough shared memory. With too little it uses the disk, slowly."""
    if not SHARED_MEMORY_DIR.is_dir():
        return Check("shared memory", Severity.OK, "not needed on this system")
    remedy = (
        "start the container with --shm-size=2g, or on a host run `mount -o remount,size=2G "
        f"{SHARED_MEMORY_DIR}`"
    )
    return _check_size(
        "shared memory",
        shutil.disk_usage(SHARED_MEMORY_DIR).free,
        RECOMMENDED_SHARED_MEMORY,
        f" free in {SHARED_MEMORY_DIR}",
        remedy,
    )


def check_output(folder: Path) -> Check:
    """Check that the output folder is writable and that its disk has enough free space."""
    nearest = next(path for path in (folder, *folder.absolute().parents) if path.exists())
    try:
        writable_directory(nearest)
    except OutputError as error:
        remedy = "set --training.output_dir to a writable folder"
        return Check("output", Severity.FAILURE, str(error), remedy)
    free = shutil.disk_usage(nearest).free
    remedy = "free up space, or set --training.output_dir to another disk"
    return _check_size("output", free, RECOMMENDED_DISK, f" free for {folder.absolute()}", remedy)


def _check_size(name: str, size: int, recommended: int, where: str, remedy: str) -> Check:
    if size < recommended:
        found = f"{gib(size)}{where}, {gib(recommended)} recommended"
        return Check(name, Severity.WARNING, found, remedy)
    return Check(name, Severity.OK, f"{gib(size)}{where}")


def check_running_rays() -> Check:
    """Warn if a Ray server on this machine is running without token authentication.

    Anyone who can connect to such a server can execute code on this machine.
    """
    import psutil

    unguarded = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):  # raised for other users' processes
            if process.name() not in ("gcs_server", "raylet"):
                continue
            if process.environ().get("RAY_AUTH_MODE", _default_auth_mode(process.exe())).lower() != "token":
                unguarded.append(f"{process.name()} {process.pid}")
    if not unguarded:
        return Check("running Rays", Severity.OK, "no unauthenticated Ray server is running")
    found = f"{', '.join(unguarded)}: no token is required, so anyone who can connect can run code"
    remedy = "stop Ray, export RAY_AUTH_MODE=token, run `ray get-auth-token --generate`, then start Ray"
    return Check("running Rays", Severity.WARNING, found, remedy)


def _default_auth_mode(server: str) -> str:
    """Return the default authentication mode of a Ray server executable: ``token`` from Ray 2.61 on."""
    for folder in Path(server).parents:
        for distribution in importlib.metadata.distributions(name="ray", path=[str(folder)]):
            return "token" if Version(distribution.version).release >= (2, 61) else "disabled"
    return "disabled"


def check_ray() -> Check:
    """Use a subprocess to check that Ray can start and run a task."""
    environment = {**os.environ, "PYTHONWARNINGS": "ignore"}
    command = [sys.executable, "-c", _START_RAY]
    logs = "check the logs under /tmp/ray/session_latest/logs"
    try:
        result = subprocess.run(
            command, capture_output=True, text=True, timeout=RAY_START_TIMEOUT, check=False, env=environment
        )
    except subprocess.TimeoutExpired:
        remedy = f"{logs}. The usual causes are a busy machine and a firewall that blocks localhost"
        return Check("ray", Severity.FAILURE, f"did not start within {RAY_START_TIMEOUT:g} s", remedy)
    if result.returncode == 0 and "answer 42" in result.stdout:
        return Check("ray", Severity.OK, "starts and runs a task")
    last = (result.stderr.strip() or "no message").splitlines()[-1]
    return Check("ray", Severity.FAILURE, f"does not start: {last}", logs)


def _doctor(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    checks = run_doctor(build_config(args.config, overrides, args.size))
    print(format_checks(checks))
    return EXIT_FAILURE if any(check.status is Severity.FAILURE for check in checks) else 0


COMMAND = Command(
    _doctor,
    "Check this machine for problems, and suggest fixes.",
    {**CONFIG, **PROCESSES},
    epilog=SETTINGS_HELP,
)
