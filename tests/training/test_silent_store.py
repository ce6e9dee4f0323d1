"""An unresponsive remote store never blocks process exit, and a slow one is waited for."""

import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from camac_dra.training.persistence import mirror
from camac_dra.training.persistence.stores import Store
from camac_dra.utils.errors import OutputError
from tests.real_kubernetes import eventually
from tests.training.test_storage import checkpoints, save

DEADLINE = 30.0  # PyArrow waits for a silent store three times as long
# Leaves calls in progress, as an error or Ctrl-C would, and exits when its standard input closes.
PROGRAM = """
import atexit, sys, threading
from camac_dra.training.persistence.stores import Store
atexit.register(print, "exit handler")
store = Store(sys.argv[1])
for call in (store.names, lambda: store.read("a"), lambda: store.write("a", b"a")):
    threading.Thread(target=call, daemon=True).start()
print("buffered output")
sys.stdin.read()
sys.exit(7)
"""


@pytest.fixture
def silent(monkeypatch):
    """Return a socket that accepts connections and never answers, and the URL of a bucket there."""
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "key")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(DEADLINE)
        port = server.getsockname()[1]
        yield server, f"s3://bucket/run?endpoint_override=127.0.0.1:{port}&scheme=http&region=us-east-1"


@pytest.fixture
def workers(monkeypatch):
    """Return the processes that the test has started so far."""
    started = []
    start = subprocess.Popen

    def record(*arguments, **options):
        started.append(start(*arguments, **options))
        return started[-1]

    monkeypatch.setattr(subprocess, "Popen", record)
    return started


def not_found(connection):
    """Answer a request as S3 does for a missing object."""
    with connection:
        connection.recv(65536)
        connection.sendall(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")


@pytest.mark.slow
@pytest.mark.parametrize("killed", [False, True], ids=["exit", "killed"])
def test_program_and_its_workers_exit_even_while_storage_calls_are_blocked(silent, root, killed):
    server, url = silent
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", PROGRAM, url], cwd=root, text=True, **pipes) as program:
        try:
            with server.accept()[0], server.accept()[0], server.accept()[0]:
                if killed:
                    program.kill()
                output, _ = program.communicate(timeout=DEADLINE)  # a worker would hold standard error open
        finally:
            program.kill()
    if not killed:
        assert (program.returncode, output) == (7, "buffered output\nexit handler\n")


@pytest.mark.slow
def test_store_and_its_worker_are_closed_if_opening_times_out(silent, workers, tmp_path, monkeypatch):
    _, url = silent
    store = Store(url)
    monkeypatch.setattr(mirror, "ANSWER_SECONDS", 0.2)
    with (
        pytest.raises(OutputError, match="url: cannot be opened: no answer"),
        mirror.mirrored(lambda: store, tmp_path, "url"),
    ):
        pass
    assert [worker.poll() is None for worker in workers] == [False]
    with pytest.raises(OSError, match="the run's storage is already closed"):
        store.names()


@pytest.mark.slow
def test_store_survives_signals_sent_to_its_worker_process(silent, workers):
    server, url = silent
    with ThreadPoolExecutor() as pool, closing(Store(url)) as store:
        (worker,) = workers
        read = pool.submit(store.read, "a")
        connection, _ = server.accept()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            worker.send_signal(number)
        not_found(connection)
        assert read.result(DEADLINE) is None

        read = pool.submit(store.read, "a")
        with server.accept()[0]:
            worker.kill()
            with pytest.raises(OSError, match="process that accesses the run's storage has exited"):
                read.result(DEADLINE)

        read = pool.submit(store.read, "a")
        not_found(server.accept()[0])
        assert read.result(DEADLINE) is None


class Stalling(Store):
    """A folder whose calls wait while ``answering`` is clear."""

    def __init__(self, place):
        super().__init__(place)
        self.answering = threading.Event()
        self.answering.set()

    def _call(self, method, *arguments):
        self.answering.wait(DEADLINE)
        return super()._call(method, *arguments)


def test_slow_final_upload_completes_with_a_warning(tmp_path, monkeypatch, caplog):
    def recover():
        eventually(lambda: "waiting for the last upload; press Ctrl-C to abandon it" in caplog.text)
        store.answering.set()

    store = Stalling(str(tmp_path / "store"))
    with ThreadPoolExecutor() as pool, mirror.mirrored(lambda: store, tmp_path / "here", "url"):
        monkeypatch.setattr(mirror, "ANSWER_SECONDS", 0.01)
        store.answering.clear()
        save(tmp_path / "here", 1)
        recovered = pool.submit(recover)
    recovered.result()
    assert checkpoints(tmp_path / "store") == {"iteration_000001": 3}
