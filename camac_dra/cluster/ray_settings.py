"""Ray initialisation and environment variables.

No other module starts Ray. A local Ray instance listens only on the loopback interface, and requires an
authentication token.
"""

import logging
import os
import secrets
import socket
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

from camac_dra.cluster import ray_internals
from camac_dra.config.schema import Config
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.job_paths import job_environment
from camac_dra.utils.machine import available_cores

_log = logging.getLogger(__name__)

ENVIRONMENT_DEFAULTS = {
    "RAY_USAGE_STATS_ENABLED": "0",  # no usage telemetry
    "RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO": "0",  # GPUs stay visible to processes that request none
    "RAY_worker_niceness": "0",  # at Ray's default of 15, an agent gets 3 % of a contended core
    # Ray warns at four times this many processes; by default, 8 agents on 2 cores are enough for that.
    "RAY_worker_maximum_startup_concurrency": str(max(os.cpu_count() or 1, 8)),
}
OVERRIDE_JOB = "RAY_OVERRIDE_JOB_RUNTIME_ENV"  # otherwise Ray refuses a field that a job and its driver set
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
    logging.getLogger(ray_internals.TOKEN_LOGGER).setLevel(logging.ERROR)


def start_ray(**options: Any) -> None:
    """Start a token-protected Ray instance that listens on loopback only. ``options`` go to `ray.init`.

    Unlike Ray's own start, it sends no usage reports and queries no cloud's metadata address. If this process
    already runs Ray, nothing changes.

    Running code on the instance requires the token. If the user has a token in ``RAY_AUTH_TOKEN``,
    ``RAY_AUTH_TOKEN_PATH`` or ``~/.ray/auth_token``, that token is used. Otherwise a token is generated for
    this process and its children; Ray would save one in the home folder, where it changes how later clusters
    start. Only an explicit ``RAY_AUTH_MODE=disabled`` turns authentication off.

    If Ray's own time limits end the start, as on a busy machine, it is repeated once with longer ones.
    """
    import ray

    if ray.is_initialized():
        return
    set_environment_defaults()
    if not has_token():
        os.environ[TOKEN] = secrets.token_hex(32)
    options = {"address": "local", "include_dashboard": False, **QUIET_OPTIONS, **options}
    with (
        ray_internals.on_loopback(),
        ray_internals.in_separate_process_groups(),
        ray_internals.without_dashboard_process(),
        ray_internals.without_uv_copy(),
    ):
        try:
            with ray_internals.ending_processes_on_error():
                ray.init(**options)
        except Exception as error:  # Ray raises plain Exception
            if "timed out" not in str(error).lower():
                raise
            _log.warning(
                "Ray is slow to start. Trying again, for up to %d s", ray_internals.SLOW_START_SECONDS
            )
            with (
                ray_internals.ending_processes_on_error() as processes,
                ray_internals.longer_start_limits(processes),
            ):
                ray.init(**options)


def join_ray(
    address: str, files: Iterable[str] = (), configs: Sequence[Config] = (), code: Sequence[str] = ()
) -> str:
    """Connect to a running cluster at ``address`` (HOST:PORT or auto), with the user's token if there is one.

    This package, the data ``files`` and the user's code and files for ``configs`` and ``code`` are
    uploaded, so other nodes need only the packages in requirements.txt. Returns a summary of the upload.
    """
    import ray

    from camac_dra.cluster.upload.packing import packed

    if address in ("", "local"):  # with these, Ray starts an instance that listens on the network
        raise ConfigurationError(f"the address of a Ray cluster must be HOST:PORT or auto, got {address!r}")
    set_environment_defaults()
    if job_environment() is not None:
        os.environ[OVERRIDE_JOB] = "1"
    is_loopback = address.rpartition(":")[0] in ("127.0.0.1", "localhost")
    with (
        packed(configs, files, code) as upload,
        ray_internals.on_loopback() if is_loopback else nullcontext(),
        ray_internals.limited_connection_attempts(),
    ):
        ray.init(address=address, runtime_env=upload.runtime_env, **QUIET_OPTIONS)
    return upload.summary


def ensure_ray() -> None:
    """Unless Ray runs in this process, join the cluster at ``RAY_ADDRESS``, or else call `start_ray`."""
    import ray

    if not ray.is_initialized() and (address := os.environ.get("RAY_ADDRESS", "")) not in ("", "local"):
        join_ray(address)
    start_ray(num_cpus=available_cores())


def is_cluster_node() -> bool:
    """Return whether this machine is a node of a Ray cluster.

    A driver can join a cluster only from such a machine. The function waits up to 3 seconds, in case the node
    is still starting.
    """
    deadline = time.monotonic() + 3.0
    while not (node_ids := ray_internals.local_node_ids()) and time.monotonic() < deadline:
        time.sleep(0.5)
    return bool(node_ids)


def job_address() -> str | None:
    """Return the address of the cluster if this process runs as a Ray job, and None otherwise."""
    return None if job_environment() is None else os.environ.get("RAY_ADDRESS", "auto")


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
    return bool(from_environment) or os.path.isfile(os.path.expanduser("~" / TOKEN_FILE))
