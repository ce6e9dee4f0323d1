"""Ray initialisation and environment variables.

No other module starts Ray. A local Ray instance listens only on the loopback interface, and requires an
authentication token.
"""

from __future__ import annotations

import json
import logging
import os
import secrets
import socket
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any

from camac_dra.utils.cluster.slow_start import SLOW_START_SECONDS, longer_start_limits
from camac_dra.utils.shipping import packed

_log = logging.getLogger(__name__)

ENVIRONMENT_DEFAULTS = {
    "RAY_USAGE_STATS_ENABLED": "0",  # no usage telemetry
    "RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO": "0",  # GPUs stay visible to processes that request none
    "RAY_event_stats": "0",  # these statistics for Ray's own logs take a tenth of a call's CPU time
    "RAY_worker_niceness": "0",  # at Ray's default of 15, an agent gets 3 % of a contended core
    # Ray warns at four times this many processes; by default, 8 agents on 2 cores are enough for that.
    "RAY_worker_maximum_startup_concurrency": str(max(os.cpu_count() or 1, 8)),
}
JOB_CONFIG_VARIABLE = "RAY_JOB_CONFIG_JSON_ENV_VAR"  # set for the entry point of a Ray job
CONNECT_ATTEMPTS = (
    4  # connection attempts, one per second; a rejected token shows only as a failure to connect
)
TOKEN = "RAY_AUTH_TOKEN"
TOKEN_PATH = "RAY_AUTH_TOKEN_PATH"
TOKEN_FILE = Path(".ray") / "auth_token"  # in the home folder, where Ray looks for it
QUIET_OPTIONS: dict[str, Any] = {
    "configure_logging": False,
    "log_to_driver": False,
    "logging_level": logging.ERROR,
}


def set_environment_defaults() -> None:
    """Set defaults for Ray's environment variables, keeping any that the user has set."""
    for name, value in ENVIRONMENT_DEFAULTS.items():
        os.environ.setdefault(name, value)
    # This logger warns whenever a token is present.
    logging.getLogger("ray._private.authentication.authentication_token_setup").setLevel(logging.ERROR)


def start_ray(**options: Any) -> None:
    """Start a token-protected Ray instance that listens on loopback only. ``options`` go to `ray.init`.

    Running code on the instance requires the token. If the user has a token in ``RAY_AUTH_TOKEN``,
    ``RAY_AUTH_TOKEN_PATH`` or ``~/.ray/auth_token``, that token is used. Otherwise a token is generated for
    this process and its children. Only an explicit ``RAY_AUTH_MODE=disabled`` turns authentication off.

    If this function did not generate a token, Ray would generate one and save it in the home folder. That is
    undesirable: other users might read the file, and the file would change how later clusters start.

    If Ray's own time limits end the start, as on a busy machine, it is repeated once with longer ones.
    """
    import ray

    set_environment_defaults()
    if not has_token():
        os.environ[TOKEN] = secrets.token_hex(32)
    options = {"address": "local", "include_dashboard": False, **QUIET_OPTIONS, **options}
    with (
        _on_loopback(),
        _in_separate_process_groups(),
        without_dashboard_process(),
        _without_monitors(forwards_logs=options["log_to_driver"]),
    ):
        try:
            with _ending_processes_on_error():
                ray.init(**options)
        except Exception as error:  # Ray raises plain Exception
            if "timed out" not in str(error).lower():
                raise
            _log.warning("Ray is slow to start. Trying again, for up to %d s", SLOW_START_SECONDS)
            with _ending_processes_on_error() as processes, longer_start_limits(processes):
                ray.init(**options)


def join_ray(address: str, files: Iterable[str] = ()) -> None:
    """Connect to a running cluster at ``address`` (HOST:PORT or auto), with the user's token if there is one.

    This process's code and the data ``files`` are shipped to the cluster, so other nodes need only the
    packages in requirements.txt.
    """
    import ray
    from ray._private import ray_constants
    from ray._private.authentication import authentication_token_setup

    set_environment_defaults()
    ray_constants.NUM_REDIS_GET_RETRIES = min(CONNECT_ATTEMPTS, ray_constants.NUM_REDIS_GET_RETRIES)
    # Before 2.61, Ray sends the token only to a cluster that it finds on this machine.
    if has_token() and hasattr(authentication_token_setup, "maybe_enable_token_auth_if_token_available"):
        authentication_token_setup.maybe_enable_token_auth_if_token_available()
    is_loopback = address.rpartition(":")[0] in ("127.0.0.1", "localhost")
    with packed(files) as modules, _on_loopback() if is_loopback else nullcontext():
        shipped = {"py_modules": modules, "excludes": ["*.pyc"]}  # nodes can reuse Numba's cache
        job = _job_environment() or {}
        # Ray refuses a field that both a job and its driver set.
        ray.init(
            address=address, runtime_env={k: v for k, v in shipped.items() if k not in job}, **QUIET_OPTIONS
        )


def is_cluster_node() -> bool:
    """Return whether this machine is a node of a Ray cluster.

    A driver can join a cluster only from such a machine. The function waits up to 3 seconds, in case the node
    is still starting.
    """
    from ray._private.services import find_node_ids  # `ray.init` polls this for a minute

    deadline = time.monotonic() + 3.0
    while not (node_ids := find_node_ids()) and time.monotonic() < deadline:
        time.sleep(0.5)
    return bool(node_ids)


def _job_environment() -> dict[str, Any] | None:
    """Return the runtime environment of the current Ray job (``ray job submit``, RayJob), or None."""
    text = os.environ.get(JOB_CONFIG_VARIABLE)
    return None if text is None else json.loads(text).get("runtime_env") or {}


def job_address() -> str | None:
    """Return the address of the cluster if this process runs as a Ray job, and None otherwise."""
    return None if _job_environment() is None else os.environ.get("RAY_ADDRESS", "auto")


def persistent_output_path(path: str) -> str:
    """Return a version of ``path`` at which output files are kept after a Ray job ends.

    A Ray job's working directory is temporary. Inside such a job, a relative ``path`` is therefore resolved
    against the home folder. Outside a job, ``path`` is returned unchanged.
    """
    return str(Path.home() / path) if "working_dir" in (_job_environment() or {}) else path


def pinned_actor_options(node_id: str | None = None) -> dict[str, Any]:
    """Return actor options that reserve no CPU and pin the actor to a node (by default, the caller's)."""
    import ray
    from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

    strategy = NodeAffinitySchedulingStrategy(node_id or ray.get_runtime_context().get_node_id(), soft=False)
    # Request one byte of memory: Ray schedules zero-resource actors via a random node, which may be dead.
    return {"num_cpus": 0, "memory": 1, "scheduling_strategy": strategy}


def node_responds(node: dict[str, Any]) -> bool:
    """Return whether a node from ``ray.nodes()`` accepts a connection within a second.

    A live node passes this check even under load. The check detects a dead node much sooner than Ray does:
    Ray takes from 15 s to a minute to declare a node dead.
    """
    for _ in range(2):  # a packet may be lost
        with suppress(OSError):
            socket.create_connection((node["NodeManagerAddress"], node["NodeManagerPort"]), 0.5).close()
            return True
    return False


def unresponsive_nodes() -> set[str]:
    """Return the ids of nodes that Ray considers alive but that do not respond."""
    import ray

    alive = [node for node in ray.nodes() if node["Alive"]]
    with ThreadPoolExecutor(32) as pool:
        return {
            node["NodeID"] for node, up in zip(alive, pool.map(node_responds, alive), strict=True) if not up
        }


def has_token() -> bool:
    """Return whether the user has a Ray token."""
    from_environment = os.environ.get(TOKEN) or os.environ.get(TOKEN_PATH)
    return bool(from_environment) or (Path.home() / TOKEN_FILE).is_file()


@contextmanager
def _on_loopback() -> Iterator[None]:
    """Make Ray bind all its ports to 127.0.0.1 during the block.

    By default, Ray replaces 127.0.0.1 with the machine's network address, both when starting and when
    connecting. Passing a different loopback address does not help, because Ray then exposes its ports to the
    network.

    This function turns the replacement off by setting Ray's internal flag ``ENABLE_RAY_CLUSTER`` to False.
    Ray then behaves as it does on platforms without cluster support (macOS, Windows).
    """
    from ray._private import ray_constants

    original = ray_constants.ENABLE_RAY_CLUSTER
    ray_constants.ENABLE_RAY_CLUSTER = False
    try:
        yield
    finally:
        ray_constants.ENABLE_RAY_CLUSTER = original


@contextmanager
def without_dashboard_process() -> Iterator[None]:
    """Keep a Ray head that starts during the block from launching its dashboard process.

    With ``include_dashboard=False``, Ray still launches that process for its usage statistics. Even if those
    are disabled, the process queries the metadata services of three clouds.
    """
    from ray._private import services

    original = services.start_api_server
    services.start_api_server = lambda *arguments, **options: ("", None)  # no address, no process
    try:
        yield
    finally:
        services.start_api_server = original


@contextmanager
def _without_monitors(*, forwards_logs: bool) -> Iterator[None]:
    """Start Ray without the autoscaler's process, and without the one that forwards logs unless it is needed.

    Each takes over a second of CPU time to start. `ray.init` lacks these options of ``ray start``.
    """
    from ray._private import parameter

    original = parameter.RayParams
    parameter.RayParams = partial(original, no_monitor=True, include_log_monitor=forwards_logs)  # type: ignore[assignment, misc]
    try:
        yield
    finally:
        parameter.RayParams = original  # type: ignore[misc]


@contextmanager
def _in_separate_process_groups() -> Iterator[None]:
    """Make Ray start its processes outside the driver's process group during the block.

    Closing the terminal signals the driver's whole process group, and so does the ``timeout`` command. Ray's
    processes must survive that signal, so that the driver can still save a final checkpoint. This function
    patches Ray's ``ConsolePopen`` class, and relies on Ray starting every process through that class.

    The patch applies only on Linux, where the kernel terminates Ray's processes when the driver exits. On
    other platforms, Ray finds its processes by their group, so they must stay in the driver's group.
    """
    from ray._private import services

    original = services.ConsolePopen
    if sys.platform == "linux":
        services.ConsolePopen = partial(original, process_group=0)  # type: ignore[assignment, misc]
    try:
        yield
    finally:
        services.ConsolePopen = original  # type: ignore[misc]


@contextmanager
def _ending_processes_on_error() -> Iterator[list[subprocess.Popen[bytes]]]:
    """Yield the processes that Ray starts during the block. If it fails, end them, which Ray does not do."""
    from ray._private import services

    original = services.start_ray_process
    processes: list[subprocess.Popen[bytes]] = []

    def start(*arguments: Any, **options: Any) -> Any:
        started = original(*arguments, **options)
        processes.append(started.process)
        return started

    services.start_ray_process = start
    try:
        yield processes
    except BaseException:
        for process in processes:
            process.kill()
            process.wait()
        raise
    finally:
        services.start_ray_process = original
