"""Ray is started only if sampling needs it, and failures produce clear errors."""

import os
import signal
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import ray
from ray._private import parameter, services
from ray._private.node import Node

from camac_dra.cluster import ray_internals
from camac_dra.cluster.ray_session import ray_session
from camac_dra.cluster.ray_settings import ENVIRONMENT_DEFAULTS
from camac_dra.config.command_line import run_command
from camac_dra.utils.errors import ConfigurationError


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, Any]]:
    """Mock Ray as not running, and return a list that records its init and shutdown calls."""
    calls: list[dict[str, Any]] = []
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(ray, "init", lambda **options: calls.append(options))
    monkeypatch.setattr(ray, "shutdown", lambda: calls.append({"shutdown": True}))
    return calls


def test_without_workers_ray_is_not_started(started: list[dict[str, Any]]) -> None:
    with ray_session(0):
        pass
    assert started == []


def test_ray_starts_with_a_cpu_for_each_worker(started: list[dict[str, Any]]) -> None:
    with ray_session(64):
        assert len(started) == 1
    assert (started[0]["address"], started[0]["num_cpus"]) == ("local", 65)
    assert started[0]["include_dashboard"] is False
    assert started[1] == {"shutdown": True}
    assert all(os.environ[name] for name in ENVIRONMENT_DEFAULTS)


def test_running_ray_is_reused_and_not_shut_down(
    started: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    with ray_session(2):
        pass
    assert started == []


def test_ray_is_shut_down_after_an_exception(started: list[dict[str, Any]]) -> None:
    with pytest.raises(KeyError, match="broken"), ray_session(1):
        raise KeyError("broken")
    assert started[-1] == {"shutdown": True}


@pytest.mark.parametrize("ctrl_c", [signal.default_int_handler, signal.SIG_IGN])
def test_sigterm_interrupts_a_ray_session(started: list[dict[str, Any]], ctrl_c: Any) -> None:
    """This also holds in background jobs, where Ctrl-C is ignored."""
    before = signal.getsignal(signal.SIGTERM)
    usual = signal.signal(signal.SIGINT, ctrl_c)
    try:
        with pytest.raises(KeyboardInterrupt, match=r"^$"), ray_session(1):
            signal.raise_signal(signal.SIGTERM)
    finally:
        signal.signal(signal.SIGINT, usual)
    assert started[-1] == {"shutdown": True}
    assert signal.getsignal(signal.SIGTERM) is before


@pytest.mark.usefixtures("hangup_not_ignored")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_signal_during_a_ray_session_gives_exit_code_128_plus_the_signal_number(
    started: list[Any], number: int
) -> None:
    def command() -> int:
        with ray_session(1):
            signal.raise_signal(number)
        return 0

    assert run_command(command) == 128 + number
    assert started[-1] == {"shutdown": True}


@pytest.mark.ray
@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere Ray needs them in the group")
def test_ray_processes_run_in_a_separate_process_group(ray_cluster: Any) -> None:
    processes = ray._private.worker._global_node.all_processes
    groups = {os.getpgid(processes[name][0].process.pid) for name in ("raylet", "gcs_server")}
    assert os.getpgrp() not in groups


@pytest.mark.ray
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no niceness")
def test_ray_workers_have_the_same_priority_as_the_driver(ray_cluster: Any) -> None:
    """At a lower priority, agents miss their deadlines whenever another program is busy."""
    niceness = ray.remote(lambda: os.nice(0))
    assert ray.get(niceness.remote(), timeout=120) == os.nice(0)


def test_ray_startup_failure_raises_configuration_error(
    started: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(**options: Any) -> None:
        raise Exception("The current node timed out during startup.\nMore.")

    monkeypatch.setattr(ray, "init", fail)
    with (
        pytest.raises(
            ConfigurationError, match=r"Ray is needed .* failed to start: The current node timed out"
        ),
        ray_session(1),
    ):
        pass


def test_a_start_that_times_out_is_cleaned_up_and_repeated_with_longer_limits(
    started: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    raylets: list[Mock] = []

    def start_raylet(node: Mock) -> None:
        raylets.append(services.start_ray_process().process)

    def init(**options: Any) -> None:
        node = Mock(_ray_params=parameter.RayParams(), _session_dir=str(tmp_path), _node_id="ab" * 28)
        Node.start_raylet(node)
        if not (node._ray_params.runtime_env_agent_port and any(tmp_path.glob("dashboard_agent_listen*"))):
            raise Exception("The current node timed out during startup.")
        assert services.get_node("address", "id") == "node"
        assert os.environ.keys() >= ray_internals.LIMIT_VARIABLES.keys()

    monkeypatch.setattr(ray, "init", init)
    monkeypatch.setattr(Node, "start_raylet", start_raylet)
    monkeypatch.setattr(services, "start_ray_process", lambda: Mock(process=Mock(poll=lambda: None)))
    monkeypatch.setattr(services, "get_node", Mock(side_effect=[RuntimeError, RuntimeError, "node"]))
    monkeypatch.setattr(ray_internals, "POLL_SECONDS", 0)
    with ray_session(1):
        assert [raylet.kill.called for raylet in raylets] == [True, False]
        assert not os.environ.keys() & ray_internals.LIMIT_VARIABLES.keys()


def test_a_process_that_has_exited_is_not_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(services, "get_node", Mock(side_effect=[RuntimeError("no node"), "node"]))
    with (
        ray_internals.longer_start_limits([Mock(poll=lambda: 1)]),
        pytest.raises(RuntimeError, match="no node"),
    ):
        services.get_node("address", "id")


@pytest.mark.slow
@pytest.mark.parametrize(
    "address", ["127.0.0.1:1", "nonsense", "http://127.0.0.1:1", "127.0.0.1:" + "9" * 30]
)
def test_unreachable_address_raises_configuration_error(
    started: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch, address: str
) -> None:
    def fail(**options: Any) -> None:
        raise ValueError(f"Invalid address format: {options['address']}")

    monkeypatch.setattr(ray, "init", fail)
    with (
        pytest.raises(ConfigurationError, match=f"--address: cannot connect to a Ray cluster at '{address}'"),
        ray_session(0, address),
    ):
        pass


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answer", "message"),
    [
        (b"HTTP/1.1 400 Bad Request", "this port is not a Ray head"),
        (b"", "timed out"),
        (b"\0\0\0\x04\0\0\0\0\0", "not a node of the cluster; run `ray start --address 127"),
    ],
    ids=["a web server", "silence", "no node here"],
)
def test_unusable_address_is_rejected_before_ray_init(started, monkeypatch, answer, message):
    monkeypatch.setattr("camac_dra.cluster.ray_session.CONNECT_SECONDS", 1.0)
    monkeypatch.setattr("ray._private.services.find_node_ids", set)

    def serve():
        with server.accept()[0] as connection:
            connection.recv(99)
            connection.sendall(answer)
            connection.recv(99)

    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
        pool.submit(serve)
        with (
            pytest.raises(ConfigurationError, match=message) as refused,
            ray_session(0, f"127.0.0.1:{server.getsockname()[1]}"),
        ):
            pass
    assert "token" not in str(refused.value)
    assert not started


def test_too_many_processes_for_the_memory_start_only_without_the_check(
    started: list[dict[str, Any]],
) -> None:
    with pytest.raises(ConfigurationError, match=r"training\.check_memory"), ray_session(10**6):
        pass
    assert started == []
    with ray_session(10**6, check_memory=False):
        assert len(started) == 1
