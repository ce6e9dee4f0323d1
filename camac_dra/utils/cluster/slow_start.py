"""Longer time limits for starting Ray on a busy machine. Ray has settings for only some of them."""

from __future__ import annotations

import os
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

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


@contextmanager
def longer_start_limits(processes: Sequence[subprocess.Popen[bytes]]) -> Iterator[None]:
    """Make `ray.init` wait for `SLOW_START_SECONDS` during the block, unless one of ``processes`` exits.

    This is not for every start: another program could take an agent's port before the agent opens it.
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
    services.get_node, Node.start_raylet = wait_for_node, start_with_ports  # type: ignore[assignment, method-assign]
    try:
        yield
    finally:
        services.get_node, Node.start_raylet = get_node, start_raylet  # type: ignore[method-assign]
        for name in variables:
            del os.environ[name]


def _free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in listeners]
