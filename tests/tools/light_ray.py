"""Start Ray with forked workers and agents, and without the services that no test uses.

``python light_ray.py MODULE ARGUMENT...`` runs a module that starts Ray, such as ``ray.scripts.scripts``.
`tests.fork_server` copies this file to its folder. It must run on nodes that lack the project.
"""

import os
import runpy
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

WITHOUT_MONITORING = {
    "RAY_enable_metrics_collection": "0",
    "RAY_memory_monitor_refresh_ms": "0",
    "REPORTER_UPDATE_INTERVAL_MS": "3600000",  # of statistics about the machine
}


@contextmanager
def light_ray(folder: Path, *, metrics: bool = False) -> Iterator[None]:
    """Make the Ray nodes that start during the block use the fork server in ``folder``.

    Only with ``metrics`` does a node export them, which needs the full dashboard agent.
    """
    from ray._private import parameter, ray_constants, services

    client = str(folder / "forked_worker.py")

    def interpreter(component: str, *_: object) -> list[str]:
        is_minimal = component == ray_constants.PROCESS_TYPE_DASHBOARD_AGENT and not metrics
        return [sys.executable, client, *([str(folder / "minimal_agent.py")] if is_minimal else [])]

    # No driver prints the workers' logs, and the log monitor would poll more files with each worker.
    parameters = partial(
        parameter.RayParams, setup_worker_path=client, include_log_monitor=False, no_monitor=True
    )
    with (
        patch.object(parameter, "RayParams", parameters),
        patch.object(services, "_build_python_executable_command_memory_profileable", interpreter),
    ):
        yield


def fork_workers(parameters: Any, is_head: bool) -> None:
    """Make a launcher's ``ray start`` fork its workers, as its ``RAY_START_HOOK``. The dashboard stays."""
    client = Path(__file__).with_name("forked_worker.py")
    parameters.update(setup_worker_path=str(client), include_log_monitor=False, ray_client_server_port=None)


def main() -> None:
    """Run the module without Ray's dashboard and client server, and with metrics only if they have a port."""
    from ray._private import node, services

    del sys.argv[0]
    metrics = any(argument.startswith("--metrics-export-port") for argument in sys.argv)
    os.environ.update(WITHOUT_MONITORING, RAY_enable_metrics_collection=str(int(metrics)))
    with (
        light_ray(Path(__file__).parent, metrics=metrics),
        patch.object(services, "start_api_server", return_value=("", None)),
        patch.object(node.Node, "start_ray_client_server"),
    ):
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
