"""A real Kubernetes control plane for tests, provided by the fixture ``kubernetes``.

Its programs are looked up in ``$KUBE/bin`` and on PATH; ``tests/tools/kubernetes.sh`` explains how to install
them. Without them, tests are skipped, or fail if ``CI`` is set. There are no nodes, so pods stay Pending.
"""

import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import urllib3

SCRIPT = Path(__file__).parent / "tools" / "kubernetes.sh"
PROGRAMS = ("kube-apiserver", "kube-controller-manager", "kubectl", "etcd", "openssl")

_servers = ExitStack()  # holds the control plane that the tests share


def program(name: str) -> str | None:
    """Return the path of one of `PROGRAMS`, or None if it is not installed."""
    folders = [f"{kube}/bin"] if (kube := os.environ.get("KUBE")) else []
    return shutil.which(name, path=os.pathsep.join([*folders, *os.get_exec_path()]))


def why_unavailable() -> str | None:
    """Return why no control plane can start here, or None if one can."""
    missing = ", ".join(name for name in PROGRAMS if program(name) is None)
    return f"needs {missing} in $KUBE/bin or on PATH: see tests/tools/kubernetes.sh" if missing else None


def eventually[Result](condition: Callable[[], Result], seconds: float = 60.0) -> Result:
    """Poll ``condition`` and return its first truthy result. Fail after ``seconds``."""
    deadline = time.monotonic() + seconds
    pause = 0.05
    while not (result := condition()):
        assert time.monotonic() < deadline, f"the condition still returned {result!r} after {seconds:g} s"
        time.sleep(pause)
        pause = min(2.0 * pause, 0.5)  # most conditions cost requests or processes
    return result


class ControlPlane:
    """Administrator access to a running control plane.

    Attributes:
        url: the URL of the API server.
        token: the administrator's bearer token.
        folder: contains ``kubeconfig``, ``audit.log``, the server logs and the certificate ``authority``.
    """

    def __init__(self, folder: Path, url: str) -> None:
        self.folder = folder
        self.url = url
        self.token = (folder / "token").read_text()
        self.kubeconfig = folder / "kubeconfig"
        self.authority = folder / "ca.crt"
        self.pool = urllib3.PoolManager(ca_certs=str(self.authority), timeout=60.0, maxsize=8)

    def kubectl(self, *arguments: object, stdin: str = "") -> str:
        """Run kubectl and return its output; fail with its message if it fails."""
        options = [f"--kubeconfig={self.kubeconfig}", f"--cache-dir={self.folder / 'cache'}"]
        command = [str(program("kubectl")), *options, *map(str, arguments)]
        process = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=120)
        assert process.returncode == 0, process.stderr
        return process.stdout

    def request(self, method: str, path: str, body: Any = None, tolerate: tuple[int, ...] = ()) -> Any:
        """Return the parsed response, or None for a status in ``tolerate``. Much faster than `kubectl`."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        response = self.pool.request(method, self.url + path, json=body, headers=headers)
        if response.status in tolerate:
            return None
        assert response.status < 300, f"{method} {path}: {response.status} {response.data[:500]!r}"
        return response.json()

    @contextmanager
    def audit(self, user: str) -> Iterator[list[dict[str, Any]]]:
        """Yield a list that is filled, on exit, with the audit events of ``user``'s requests in the block."""
        assert user.startswith("system:serviceaccount:"), "only service accounts are audited"
        events: list[dict[str, Any]] = []
        started_at = datetime.now(UTC)  # a watch from before the block is logged when it ends
        with (self.folder / "audit.log").open("rb") as log:
            log.seek(0, os.SEEK_END)
            yield events
            self.request("GET", "/version")  # an event is logged just after its response is sent
            lines = [line for line in log if line.startswith(b'{"kind":"Event"') and line.endswith(b"\n")]
        user_events = [event for event in map(json.loads, lines) if event["user"].get("username") == user]
        events += [
            event
            for event in user_events
            if datetime.fromisoformat(event["requestReceivedTimestamp"]) >= started_at
        ]


@contextmanager
def control_plane(folder: Path) -> Iterator[ControlPlane]:
    """Run a control plane that keeps its state in ``folder``. It takes about ten seconds to start."""
    try:
        up = subprocess.run([SCRIPT, "up", folder], capture_output=True, text=True, timeout=280)
        assert up.returncode == 0, up.stderr
        plane = ControlPlane(folder, up.stdout.strip())
        with plane.pool:
            yield plane
    finally:
        subprocess.run([SCRIPT, "down", folder], check=True, timeout=60)


@pytest.fixture(scope="session")
def kubernetes_session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[], ControlPlane]]:
    """Return a function that gives the running control plane, and starts one if necessary."""
    if reason := why_unavailable():
        if os.environ.get("CI"):
            pytest.fail(reason, pytrace=False)
        pytest.skip(reason)

    @cache
    def running() -> ControlPlane:
        plane = _servers.enter_context(control_plane(tmp_path_factory.mktemp("kubernetes")))
        _servers.callback(running.cache_clear)
        return plane

    with _servers:
        yield running


@pytest.hookimpl(trylast=True)  # after the test's own fixtures
def pytest_runtest_teardown(nextitem: pytest.Item | None) -> None:
    """Stop the control plane after its last test. Its controllers would retry the leftovers for ever."""
    if "kubernetes_session" not in getattr(nextitem, "fixturenames", ()):
        _servers.close()


@pytest.fixture
def kubernetes(
    kubernetes_session: Callable[[], ControlPlane], monkeypatch: pytest.MonkeyPatch
) -> ControlPlane:
    """Return the run's control plane, and point the environment at it so that no other cluster is reached.

    Tests share it: each test must create its own namespaces.
    """
    plane = kubernetes_session()
    monkeypatch.setenv("KUBECONFIG", str(plane.kubeconfig))
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", plane.url.rpartition(":")[2])
    return plane
