"""A Ray instance started by the package accepts only clients that have its token."""

import importlib
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from camac_dra.cli import doctor
from camac_dra.cluster.ray_settings import start_ray

pytestmark = [pytest.mark.ray, pytest.mark.timeout(300)]

# Ray normally rewrites 127.0.0.1 to the machine's network address. This client disables that.
UNAUTHENTICATED_CLIENT = """
import sys, ray
from ray._private import ray_constants
ray_constants.ENABLE_RAY_CLUSTER = False
ray.init(address=sys.argv[1], log_to_driver=False)
print("the stranger ran", ray.get(ray.remote(lambda: "code").remote(), timeout=30))
"""


def external_address() -> str | None:
    """Return this machine's non-loopback address, or None if it has none. No packets are sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("192.0.2.1", 9))
        except OSError:
            return None
        found: str = probe.getsockname()[0]
    return None if found.startswith("127.") else found


def connect_without_credentials(
    address: str, home: Path, **variables: str
) -> subprocess.CompletedProcess[str]:
    """Try to run code at ``address`` from a process that does not inherit the test's credentials."""
    return subprocess.run(
        [sys.executable, "-c", UNAUTHENTICATED_CLIENT, address],
        env={"PATH": os.environ["PATH"], "HOME": str(home), "RAY_NUM_REDIS_GET_RETRIES": "2", **variables},
        cwd=home,
        capture_output=True,
        text=True,
        timeout=200,
    )


def test_unauthenticated_client_cannot_run_code(ray_cluster: Any, tmp_path: Path) -> None:
    address = ray_cluster.get_runtime_context().gcs_address
    assert address.startswith("127.0.0.1:")
    wrong = {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": "0" * 64}
    with ThreadPoolExecutor() as pool:
        tries = [
            pool.submit(connect_without_credentials, address, tmp_path, **credentials)
            for credentials in ({}, wrong)
        ]
    for done in (attempt.result() for attempt in tries):
        assert done.returncode != 0, done.stdout
        assert "the stranger ran" not in done.stdout
        assert "uthenticat" in done.stderr, done.stderr


def test_another_process_can_join_with_the_token(ray_cluster: Any, root: Path) -> None:
    script = """
from camac_dra.coordination import MessageBus
with MessageBus() as bus:
    bus.register("a")
    bus.register("b")
    print(bus.send("a", "b", {"said": 1}), bus.receive("b", timeout=20.0))
"""
    address = ray_cluster.get_runtime_context().gcs_address
    done = subprocess.run(
        [sys.executable, "-c", script],
        env={**os.environ, "PYTHONPATH": str(root), "RAY_ADDRESS": address},
        capture_output=True,
        text=True,
        timeout=200,
    )
    assert done.stdout.startswith("True"), done.stderr
    assert "said" in done.stdout


def test_ray_runs_without_the_process_that_queries_cloud_metadata(ray_cluster: Any) -> None:
    processes = ray_cluster._private.worker._global_node.all_processes
    assert "raylet" in processes
    assert ray_cluster._private.ray_constants.PROCESS_TYPE_DASHBOARD not in processes


def test_ray_ports_are_not_exposed_to_the_network(ray_cluster: Any) -> None:
    psutil = importlib.import_module("psutil")  # bundled with Ray
    session = Path(ray_cluster._private.worker._global_node.get_session_dir_path()).name
    processes = psutil.process_iter(["cmdline"])  # cmdline is None if the process has exited
    servers = [process for process in processes if session in " ".join(process.info["cmdline"] or ())]
    connections = [found for process in servers for found in process.net_connections("tcp")]
    ports = {found.laddr.port for found in connections if found.status == psutil.CONN_LISTEN}
    assert int(ray_cluster.get_runtime_context().gcs_address.rpartition(":")[2]) in ports
    here = external_address()
    for port in ports if here is not None else ():
        with socket.socket() as probe:
            assert probe.connect_ex((here, port)) != 0, port
    found = doctor.check_running_rays().found
    assert not any(f" {server.pid}" in found for server in servers), found


@pytest.mark.parametrize("user_token", [None, "f" * 64])
def test_token_is_generated_if_the_user_has_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, user_token: str | None
) -> None:
    if user_token is not None:
        (tmp_path / ".ray").mkdir()
        (tmp_path / ".ray" / "auth_token").write_text(user_token)
    for name in ("RAY_AUTH_TOKEN", "RAY_AUTH_TOKEN_PATH"):
        monkeypatch.setenv(name, "")
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr("ray.init", lambda **options: None)
    monkeypatch.setattr("ray.is_initialized", lambda: False)  # other tests may have started it
    start_ray()
    assert len(os.environ.get("RAY_AUTH_TOKEN", "")) == (64 if user_token is None else 0)


def test_start_keeps_a_running_ray(ray_cluster: Any) -> None:
    address = ray_cluster.get_runtime_context().gcs_address
    start_ray(num_cpus=1)
    assert ray_cluster.get_runtime_context().gcs_address == address


def test_tests_cannot_start_ray_implicitly() -> None:
    program = "import ray; ray.init = lambda: print('started'); ray.put(0)"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=200)
    assert "has not been started" in result.stderr
    assert not result.stdout
