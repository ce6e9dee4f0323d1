"""The one place where Ray is started: for this machine alone, behind a token; and what it reads from the
environment.
"""

from __future__ import annotations

import json
import logging
import os
import secrets
import socket
import sys
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any

from camac_dra.utils.shipping import packed

SURROUNDINGS = {
    "RAY_USAGE_STATS_ENABLED": "0",  # no reports to its makers
    "RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO": "0",  # GPUs stay visible to processes that ask for none
    "RAY_worker_niceness": "0",  # at Ray's 15, an agent gets 3 % of a core that another program wants
}
JOB = "RAY_JOB_CONFIG_JSON_ENV_VAR"  # set for the entry point of a Ray job
TRIES = 4  # to connect, one a second: a cluster that does not take the token says nothing else
TOKEN = "RAY_AUTH_TOKEN"
TOKEN_PATH = "RAY_AUTH_TOKEN_PATH"
TOKEN_FILE = Path(".ray") / "auth_token"  # in the home folder, where Ray looks for it
QUIET: dict[str, Any] = {
    "configure_logging": False,
    "log_to_driver": False,
    "logging_level": logging.ERROR,
}


def set_surroundings() -> None:
    """Set what Ray reads from the environment, where the user has not."""
    for name, value in SURROUNDINGS.items():
        os.environ.setdefault(name, value)
    # It warns that there is a token.
    logging.getLogger("ray._private.authentication.authentication_token_setup").setLevel(logging.ERROR)


def start_ray(**options: Any) -> None:
    """Start a Ray that only this machine can reach, and only with its token; ``options`` are `ray.init`'s.

    Without the token nobody can run code there. It is the user's own where there is one, as Ray finds it
    (``RAY_AUTH_TOKEN``, ``RAY_AUTH_TOKEN_PATH``, ``~/.ray/auth_token``). Else it is made up for this process
    and its children: Ray by itself would leave one in the home folder, which others may read, and which
    changes how clusters start. Only ``RAY_AUTH_MODE=disabled``, where the user says so, does without.
    """
    import ray

    set_surroundings()
    if not has_token():
        os.environ[TOKEN] = secrets.token_hex(32)
    with _on_loopback(), _in_own_process_groups():
        ray.init(address="local", include_dashboard=False, **{**QUIET, **options})


def join_ray(address: str, files: Iterable[str] = ()) -> None:
    """Connect to a Ray that runs (``address`` is HOST:PORT, or auto), with the user's token if there is one.

    The code that this process runs goes along, and so do these data ``files``: other nodes need only what
    requirements.txt lists.
    """
    import ray
    from ray._private import ray_constants
    from ray._private.authentication import authentication_token_setup

    set_surroundings()
    ray_constants.NUM_REDIS_GET_RETRIES = min(TRIES, ray_constants.NUM_REDIS_GET_RETRIES)
    # Before 2.61, Ray sends the token only to a cluster that it finds on this machine.
    if has_token() and hasattr(authentication_token_setup, "maybe_enable_token_auth_if_token_available"):
        authentication_token_setup.maybe_enable_token_auth_if_token_available()
    here = address.rpartition(":")[0] in ("127.0.0.1", "localhost")
    with packed(files) as modules, _on_loopback() if here else nullcontext():
        ours = {"py_modules": modules, "excludes": ["__pycache__"]}
        job = _job_environment() or {}
        # Ray refuses a field that both a job and its driver set.
        ray.init(address=address, runtime_env={k: v for k, v in ours.items() if k not in job}, **QUIET)


def is_node() -> bool:
    """Return whether a Ray node runs on this machine, or starts within 3 s. A driver needs one."""
    from ray._private.services import find_node_ids  # what `ray.init` asks, for a minute

    deadline = time.monotonic() + 3.0
    while not (found := find_node_ids()) and time.monotonic() < deadline:
        time.sleep(0.5)
    return bool(found)


def _job_environment() -> dict[str, Any] | None:
    """Return the runtime environment of the Ray job (``ray job submit``, RayJob) that this is, or None."""
    text = os.environ.get(JOB)
    return None if text is None else json.loads(text).get("runtime_env") or {}


def job_address() -> str | None:
    """Return the address of the cluster that runs this process as a Ray job, or None."""
    return None if _job_environment() is None else os.environ.get("RAY_ADDRESS", "auto")


def lasting(path: str) -> str:
    """Return where to write: a Ray job's folder is temporary, so its relative paths start at home."""
    return str(Path.home() / path) if "working_dir" in (_job_environment() or {}) else path


def pinned(node_id: str | None = None) -> dict[str, Any]:
    """Return the options of an actor that reserves no core and runs on a node; None: the caller's."""
    import ray
    from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

    there = NodeAffinitySchedulingStrategy(node_id or ray.get_runtime_context().get_node_id(), soft=False)
    # Ray hands an actor without any resource to a random node to schedule, which may be one that is lost.
    return {"num_cpus": 0, "memory": 1, "scheduling_strategy": there}


def answers(node: dict[str, Any]) -> bool:
    """Return within a second whether an entry of ``ray.nodes()`` accepts a connection, however busy it is.

    Ray itself takes from 15 s to a minute to declare a node dead.
    """
    for _ in range(2):  # a packet may be lost
        with suppress(OSError):
            socket.create_connection((node["NodeManagerAddress"], node["NodeManagerPort"]), 0.5).close()
            return True
    return False


def silent_nodes() -> set[str]:
    """Return the ids of the nodes that Ray considers alive, and that do not answer."""
    import ray

    alive = [node for node in ray.nodes() if node["Alive"]]
    with ThreadPoolExecutor(32) as pool:
        return {node["NodeID"] for node, up in zip(alive, pool.map(answers, alive), strict=True) if not up}


def has_token() -> bool:
    """Return whether the user has a Ray token."""
    named = os.environ.get(TOKEN) or os.environ.get(TOKEN_PATH)
    return bool(named) or (Path.home() / TOKEN_FILE).is_file()


@contextmanager
def _on_loopback() -> Iterator[None]:
    """Let Ray start as it does where it knows no clusters (macOS, Windows): all its ports on 127.0.0.1.

    Contract with Ray: 127.0.0.1 is replaced by the machine's address in the network, also where one
    connects to it, unless this constant says so; any other loopback address opens the ports to everybody.
    """
    from ray._private import ray_constants

    before = ray_constants.ENABLE_RAY_CLUSTER
    ray_constants.ENABLE_RAY_CLUSTER = False
    try:
        yield
    finally:
        ray_constants.ENABLE_RAY_CLUSTER = before


@contextmanager
def _in_own_process_groups() -> Iterator[None]:
    """Start Ray's processes outside this process's group, which a closing terminal and ``timeout`` signal as
    a whole: a last checkpoint needs them alive.

    Contract with Ray: it starts them all with this class. On Linux the kernel ends them with this process;
    elsewhere Ray finds them by the group, so they stay in it.
    """
    from ray._private import services

    before = services.ConsolePopen
    if sys.platform == "linux":
        services.ConsolePopen = partial(before, process_group=0)  # type: ignore[assignment, misc]
    try:
        yield
    finally:
        services.ConsolePopen = before  # type: ignore[misc]
