"""All uses of Ray core's private names, each with the reason why no public API will do.

Importing this module neither imports nor changes Ray. Only `call_before_disconnect` and
`drop_dashboard_process` patch Ray for good; the other patches end with their ``with`` blocks. The tests begin
in ``tests/test_ray_internals.py``.
"""

import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import cache, partial, wraps
from typing import Any

# These loggers warn of things that the user cannot change, and Ray has no option to silence them.
TOKEN_LOGGER = "ray._private.authentication.authentication_token_setup"  # whenever a token is present
DEPRECATION_LOGGER = "ray._common.deprecation"  # of RLlib's own calls
BACKEND_LOGGER = "ray.train._internal.backend_executor"  # of a restart of learners that RLlib never makes

CONNECT_ATTEMPTS = 4
SLOW_START_SECONDS = 300
POLL_SECONDS = 0.5
LIMIT_VARIABLES = {
    "RAY_gcs_server_port_wait_time_s": SLOW_START_SECONDS,
    "RAY_agent_register_timeout_ms": SLOW_START_SECONDS * 1000,
    "RAY_worker_register_timeout_seconds": SLOW_START_SECONDS,
}
# The raylet aborts if its agents take 15 s to publish their ports, unless it knows them already.
AGENT_PORTS = ("metrics_agent_port", "metrics_export_port", "runtime_env_agent_port")
NO_PORT = -1
_UNTIL_EXIT = ExitStack()


# -- starting Ray ----


def on_loopback() -> AbstractContextManager[None]:
    """Make Ray bind all its ports to 127.0.0.1 during the block, as it does on macOS and Windows.

    By default, Ray replaces 127.0.0.1 with the machine's network address, both when starting and when
    connecting. Passing a different loopback address does not help, because Ray then exposes its ports to the
    network.
    """
    from ray._private import ray_constants

    return _replaced(ray_constants, "ENABLE_RAY_CLUSTER", False)


def without_dashboard_process() -> AbstractContextManager[None]:
    """Keep a Ray head that starts during the block from launching its dashboard process.

    With ``include_dashboard=False``, Ray still launches that process for its usage statistics. Even if those
    are disabled, the process queries the metadata services of three clouds.
    """
    from ray._private import services

    return _replaced(services, "start_api_server", lambda *_, **__: ("", None))  # no address, no process


def without_uv_copy() -> AbstractContextManager[None]:
    """Keep Ray from giving workers a copy of the current folder, without its ignored files, under ``uv run``.

    Ray reads the variable that controls this on import. If the user has set it, nothing changes.
    """
    from ray._private import ray_constants

    name = "RAY_ENABLE_UV_RUN_RUNTIME_ENV"
    return nullcontext() if name in os.environ else _replaced(ray_constants, name, False)


def drop_dashboard_process(parameters: Any, is_head: bool) -> None:
    """Apply `without_dashboard_process` to a whole ``ray start`` command, as its ``RAY_START_HOOK``."""
    _UNTIL_EXIT.enter_context(without_dashboard_process())


def in_separate_process_groups() -> AbstractContextManager[None]:
    """Make Ray start its processes outside the driver's process group during the block.

    Closing the terminal signals the driver's whole process group, and so does the ``timeout`` command. Ray's
    processes must survive that signal, so that the driver can still save a final checkpoint.

    The patch applies only on Linux, where the kernel terminates Ray's processes when the driver exits. On
    other platforms, Ray finds its processes by their group, so they must stay in the driver's group.
    """
    from ray._private import services

    in_new_group = partial(services.ConsolePopen, process_group=0)
    return _replaced(services, "ConsolePopen", in_new_group) if sys.platform == "linux" else nullcontext()


@contextmanager
def ending_processes_on_error() -> Iterator[list[subprocess.Popen[bytes]]]:
    """Yield the processes that Ray starts during the block. If it fails, end them, which Ray does not do."""
    from ray._private import services

    start_process = services.start_ray_process
    processes: list[subprocess.Popen[bytes]] = []

    def start_and_record(*arguments: Any, **options: Any) -> Any:
        started = start_process(*arguments, **options)
        processes.append(started.process)
        return started

    try:
        with _replaced(services, "start_ray_process", start_and_record):
            yield processes
    except BaseException:
        for process in processes:
            process.kill()
            process.wait()
        raise


@contextmanager
def longer_start_limits(processes: Sequence[subprocess.Popen[bytes]]) -> Iterator[None]:
    """Make `ray.init` wait for `SLOW_START_SECONDS` during the block, unless one of ``processes`` exits.

    A busy machine exceeds Ray's time limits, and Ray has settings for only some of them. This is not for
    every start: another program could take an agent's port before the agent opens it.
    """
    from ray._private import services
    from ray._private.node import Node
    from ray._raylet import DASHBOARD_AGENT_LISTEN_PORT_NAME, persist_port  # type: ignore[attr-defined]

    get_node, start_raylet = services.get_node, Node.start_raylet
    deadline = time.monotonic() + SLOW_START_SECONDS

    def wait_for_node(*arguments: Any) -> Any:  # Ray polls for a fixed 30 s
        while time.monotonic() < deadline and all(process.poll() is None for process in processes):
            with suppress(RuntimeError):
                return get_node(*arguments)
            time.sleep(POLL_SECONDS)
        return get_node(*arguments)

    def start_with_ports(node: Any, *arguments: Any, **options: Any) -> None:
        node._ray_params.update(**dict(zip(AGENT_PORTS, _free_ports(len(AGENT_PORTS)), strict=True)))
        # Ray never passes this port to the raylet. Only the dashboard uses it.
        persist_port(node._session_dir, node._node_id, DASHBOARD_AGENT_LISTEN_PORT_NAME, NO_PORT)
        start_raylet(node, *arguments, **options)

    variables = {name: str(value) for name, value in LIMIT_VARIABLES.items() if name not in os.environ}
    os.environ.update(variables)
    try:
        with (
            _replaced(services, "get_node", wait_for_node),
            _replaced(Node, "start_raylet", start_with_ports),
        ):
            yield
    finally:
        for name in variables:
            del os.environ[name]


def _free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in listeners]


# -- joining a cluster ----


def saved_address() -> str | None:
    """Return the address that ``ray start`` saved on this machine. Ray reads it only to connect there."""
    from ray._private.utils import read_ray_address

    return read_ray_address()


def local_node_ids() -> set[str]:
    """Return the ids of the Ray nodes on this machine. If there is none, `ray.init` polls for a minute."""
    from ray._private.services import find_node_ids

    return find_node_ids()


def limited_connection_attempts() -> AbstractContextManager[None]:
    """Make `ray.init` give up after `CONNECT_ATTEMPTS` during the block, since it takes no deadline.

    Ray would make 20 attempts. If the head has died, each takes 40 s.
    """
    from ray._private import ray_constants

    attempts = min(CONNECT_ATTEMPTS, ray_constants.NUM_REDIS_GET_RETRIES)
    return _replaced(ray_constants, "NUM_REDIS_GET_RETRIES", attempts)


# -- while Ray runs ----


@cache
def call_before_disconnect(callback: Callable[[], None]) -> None:
    """Make every `ray.shutdown` run ``callback`` while Ray is still usable. A repeated call has no effect.

    Ray has no hook that runs before it frees the core worker, which other threads may still be using.
    """
    from ray._private import worker

    disconnect = worker.disconnect

    @wraps(disconnect)
    def call_and_disconnect(*arguments: Any, **options: Any) -> None:
        callback()
        disconnect(*arguments, **options)

    worker.disconnect = call_and_disconnect


def metrics_export_seconds() -> float:
    """Return Ray's setting for the period of its metrics export, which no public API reports."""
    import ray

    return ray._config.metrics_report_interval_ms() / 1000.0


def free_resources_by_node() -> dict[str, dict[str, float]]:
    """Return the free resources by node id. `ray.available_resources` only gives their sum."""
    from ray._private import state

    return state.available_resources_per_node()


@dataclass(frozen=True)
class ActorRecord:
    """An entry of Ray's table of actors."""

    id: str
    is_own: bool  # this process has created it
    class_name: str
    node_id: str
    host: str
    port: int  # of its gRPC server; 0 while it has no process
    restartable: bool
    restarts: int
    dead: bool  # for good
    was_lost: bool  # it has died at some time, and not from an error in its constructor


def job_actors() -> list[ActorRecord]:
    """Return the actors of this Ray job. The public `list_actors` needs the dashboard."""
    from ray._private import state, worker
    from ray.core.generated.gcs_pb2 import ActorTableData

    this = worker.global_worker
    table = state.state._connect_and_get_accessor().get_actor_table(this.current_job_id, None)
    return [
        ActorRecord(
            id=row.actor_id.hex(),
            is_own=row.owner_address.worker_id == this.worker_id,
            class_name=row.class_name,
            node_id=row.address.node_id.hex(),
            host=row.address.ip_address,
            port=row.address.port,
            restartable=row.max_restarts != 0,
            restarts=row.num_restarts,
            dead=(dead := row.state == ActorTableData.DEAD),
            was_lost=row.num_restarts > 0
            or (dead and not row.death_cause.HasField("creation_task_failure_context")),
        )
        for row in map(ActorTableData.FromString, table)
    ]


def actor_id(handle: Any) -> str:
    """Return the id by which `job_actors` lists an actor. Only the actor itself has a public way to ask."""
    return handle._actor_id.hex()


def kill_actor(identifier: str, *, restart: bool) -> None:
    """Kill one of `job_actors`. `ray.kill` needs its handle, which a library may not have returned yet."""
    import ray
    from ray._private import worker

    with suppress(ray.exceptions.ActorHandleNotFoundError):  # it has ended with its last handle
        worker.global_worker.core_worker.kill_actor(ray.ActorID.from_hex(identifier), not restart)


# -- Ray's copy of cloudpickle ----


def is_pickled_by_reference(definition: Any) -> bool:
    """Return whether Ray sends a class or function by name. Only a pickle's contents would show this."""
    from ray.cloudpickle import cloudpickle

    return bool(cloudpickle._should_pickle_by_reference(definition))


def definition_id(definition: Any) -> str:
    """Return the identifier by which Ray recognizes a class or function that it has pickled by value."""
    from ray.cloudpickle import cloudpickle

    return cloudpickle._get_or_create_tracker_id(definition)


def known_definition(identifier: str) -> Any:
    """Return this process's definition with a `definition_id`, or None. Unpickling would overwrite it."""
    from ray.cloudpickle import cloudpickle

    return cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID.get(identifier)


@contextmanager
def _replaced(owner: Any, name: str, value: Any) -> Iterator[None]:
    """Replace an attribute during the block. Raises `AttributeError` if Ray no longer has it."""
    original = getattr(owner, name)
    setattr(owner, name, value)
    try:
        yield
    finally:
        setattr(owner, name, original)
