"""Ray is started where sampling needs it, and is not where it does not; failures are said plainly."""

from __future__ import annotations

import os
import signal
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import ray

from camac_dra.utils.cluster.ray_session import ray_session
from camac_dra.utils.cluster.ray_settings import SURROUNDINGS
from camac_dra.utils.command_line import run_command
from camac_dra.utils.errors import ConfigurationError


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, Any]]:
    """Pretend that Ray does not run; return what it is started with."""
    calls: list[dict[str, Any]] = []
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(ray, "init", lambda **options: calls.append(options))
    monkeypatch.setattr(ray, "shutdown", lambda: calls.append({"shutdown": True}))
    return calls


def test_without_workers_ray_is_not_started(started: list[dict[str, Any]]) -> None:
    with ray_session(0):
        pass
    assert started == []


def test_workers_get_a_ray_with_room_for_each_of_them(started: list[dict[str, Any]]) -> None:
    with ray_session(64):
        assert len(started) == 1
    assert (started[0]["address"], started[0]["num_cpus"]) == ("local", 65)
    assert started[0]["include_dashboard"] is False
    assert started[1] == {"shutdown": True}
    assert all(os.environ[name] for name in SURROUNDINGS)


def test_a_ray_that_runs_already_is_used_and_left(
    started: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    with ray_session(2):
        pass
    assert started == []


def test_ray_is_left_when_something_fails(started: list[dict[str, Any]]) -> None:
    with pytest.raises(KeyError, match="broken"), ray_session(1):
        raise KeyError("broken")
    assert started[-1] == {"shutdown": True}


@pytest.mark.parametrize("ctrl_c", [signal.default_int_handler, signal.SIG_IGN])
def test_sigterm_interrupts_what_runs_on_ray(started: list[dict[str, Any]], ctrl_c: Any) -> None:
    """Also in the background of a script, where Ctrl-C is ignored."""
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
def test_a_command_on_ray_exits_with_the_code_of_its_signal(started: list[Any], number: int) -> None:
    def command() -> int:
        with ray_session(1):
            signal.raise_signal(number)
        return 0

    assert run_command(command) == 128 + number
    assert started[-1] == {"shutdown": True}


@pytest.mark.ray
@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere Ray needs them in the group")
def test_signals_to_our_process_group_miss_the_processes_of_ray(ray_cluster: Any) -> None:
    processes = ray._private.worker._global_node.all_processes
    groups = {os.getpgid(processes[name][0].process.pid) for name in ("raylet", "gcs_server")}
    assert os.getpgrp() not in groups


@pytest.mark.ray
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no niceness")
def test_the_processes_of_ray_have_the_priority_of_ours(ray_cluster: Any) -> None:
    """With a lower one, agents miss their deadlines whenever another program is busy."""
    niceness = ray.remote(lambda: os.nice(0))
    assert ray.get(niceness.remote(), timeout=120) == os.nice(0)


def test_a_ray_that_does_not_start_is_a_message(
    started: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(**options: Any) -> None:
        raise Exception("The current node timed out during startup.\nMore.")

    monkeypatch.setattr(ray, "init", fail)
    with (
        pytest.raises(
            ConfigurationError, match=r"need Ray, which did not start here: The current node timed out"
        ),
        ray_session(1),
    ):
        pass


@pytest.mark.parametrize(
    "address", ["127.0.0.1:1", "nonsense", "http://127.0.0.1:1", "127.0.0.1:" + "9" * 30]
)
def test_an_address_where_nobody_answers_is_a_message(
    started: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch, address: str
) -> None:
    def fail(**options: Any) -> None:
        raise ValueError(f"Invalid address format: {options['address']}")

    monkeypatch.setattr(ray, "init", fail)
    with (
        pytest.raises(
            ConfigurationError, match=f"--address: must be where a Ray cluster answers .*'{address}'"
        ),
        ray_session(0, address),
    ):
        pass


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answer", "message"),
    [
        (b"HTTP/1.1 400 Bad Request", "not the port of Ray's head"),
        (b"", "timed out"),
        (b"\0\0\0\x04\0\0\0\0\0", "not one of its nodes; run `ray start --address 127"),
    ],
    ids=["a web server", "silence", "no node here"],
)
def test_what_cannot_be_joined_is_refused_before_ray_tries(started, monkeypatch, answer, message):
    monkeypatch.setattr("camac_dra.utils.cluster.ray_session.CONNECT_SECONDS", 1.0)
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
