"""Authentication against a real API server, and the errors reported when access fails."""

import contextlib
import json
import math
import os
import re
import select
import shutil
import socket
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from urllib3.exceptions import HTTPError

from camac_dra.apps.plants import KubernetesPlant, http_client
from camac_dra.apps.plants.kubernetes import credentials, excess, limits
from camac_dra.apps.plants.kubernetes.api import Api
from camac_dra.utils.errors import PlantError
from tests.apps.plants.kubernetes_teams import EVICTION_RIGHTS, QUOTA_RIGHTS, Team, account_token, kubeconfig
from tests.apps.plants.plant_day import children_of
from tests.coordination.small_plants import Request, problem, serving
from tests.real_kubernetes import ControlPlane, eventually, program

PLUGIN = """
import json, os, pathlib, sys
assert json.loads(os.environ["KUBERNETES_EXEC_INFO"])["spec"] == {"interactive": False}
file = pathlib.Path(os.environ["ANSWERS"])
answer, *rest = json.loads(file.read_text())
file.write_text(json.dumps(rest))
sys.exit(answer) if isinstance(answer, str) else print(json.dumps({"status": answer}))
"""


def lists_namespaces(target: str = "") -> bool:
    with contextlib.closing(Api(target)) as api:
        return "default" in [item["metadata"]["name"] for item in api.objects("namespaces")]


@pytest.fixture
def log_in(kubernetes: ControlPlane, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a function that points KUBECONFIG at a new file with the given user and cluster settings."""
    return lambda user, **cluster: monkeypatch.setenv(
        "KUBECONFIG", kubeconfig(kubernetes, tmp_path / "kubeconfig", user, **cluster)
    )


def forward(plane: ControlPlane, request: Request) -> None:
    """Pass a request on to the API server, as ``kubectl proxy`` does."""
    headers = {name: request.headers[name] for name in ("Authorization", "Content-Type")}
    url = plane.url + request.path
    is_watch = "watch=1" in request.path
    response = plane.pool.request(
        request.command, url, json=request.body, headers=headers, preload_content=not is_watch
    )
    if is_watch:  # the body ends when the connection closes
        request.send_response(response.status)
        request.end_headers()
        with response, contextlib.suppress(HTTPError):  # the API server may shut down first
            request.wfile.writelines(response)
    else:
        request.reply(response.data, response.status)


@pytest.mark.slow
def test_client_certificate_loads_without_a_temporary_file(
    kubernetes, log_in: Any, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    authority = ["-CA", kubernetes.folder / "ca.crt", "-CAkey", kubernetes.folder / "key.pem"]
    files = ["-keyout", tmp_path / "client-key", "-out", tmp_path / "client-certificate"]
    subject = ["-subj", "/O=system:masters/CN=me", "-newkey", "rsa:2048", "-nodes"]
    subprocess.run(
        [program("openssl"), "req", "-x509", *authority, *files, *subject], check=True, capture_output=True
    )
    log_in(
        {
            f"{name}-data": b64encode((tmp_path / name).read_bytes()).decode()
            for name in ("client-key", "client-certificate")
        }
    )
    assert lists_namespaces()
    log_in({"client-key": "client-key", "client-certificate": "client-certificate"})  # beside the kubeconfig
    assert lists_namespaces()


@pytest.mark.slow
def test_credential_plugin_is_rerun_when_its_token_expires(
    kubernetes: ControlPlane, log_in, tmp_path: Path
) -> None:
    good = kubernetes.token
    answers = tmp_path / "answers"
    tokens = [
        {"token": good, "expirationTimestamp": "2020-01-01T00:00:00Z"},
        {"token": "revoked"},
        {"token": good},
    ]
    answers.write_text(json.dumps([*tokens, "please log in", {"clientKeyData": ""}]))
    plugin = {
        "command": sys.executable,
        "args": ["-c", PLUGIN],
        "env": [{"name": "ANSWERS", "value": str(answers)}],
    }
    log_in({"exec": {"apiVersion": "client.authentication.k8s.io/v1", **plugin}})
    with contextlib.closing(Api("")) as api:
        for _ in range(4):
            assert list(api.objects("namespaces"))
    with pytest.raises(PlantError, match=r"plugin .* failed with exit code 1: please log in"):
        lists_namespaces()
    with pytest.raises(
        PlantError, match=r"no token \(fields returned: clientKeyData\)\. .* Run `kubectl proxy`"
    ):
        lists_namespaces()


@pytest.mark.slow
def test_token_renewed_in_the_kubeconfig_is_reloaded(kubernetes, log_in):
    log_in({"token": "expired"})
    with contextlib.closing(Api("")) as api:
        log_in({"token": kubernetes.token})
        assert list(api.objects("namespaces"))


@pytest.mark.slow
def test_rotating_service_account_token_is_used_inside_a_pod(
    kubernetes: ControlPlane, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr(credentials, "ACCOUNT", tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("KUBECONFIG")
    with pytest.raises(PlantError, match="cannot load this pod's service account"):
        Api("")
    shutil.copy(kubernetes.authority, tmp_path / "ca.crt")
    (tmp_path / "token").write_text("expired")
    with contextlib.closing(Api("")) as api:
        with pytest.raises(
            PlantError, match="credentials of this pod's service account are wrong or have expired"
        ):
            list(api.objects("pods"))
        (tmp_path / "token").write_text(account_token(kubernetes))
        assert list(api.objects("namespaces"))
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST")
    assert Api("").url == "http://127.0.0.1:8001", "the default of kubectl proxy; no request is sent"


def test_first_kubeconfig_takes_precedence_when_several_are_listed(
    kubernetes: ControlPlane, tmp_path: Path, monkeypatch
) -> None:
    (tmp_path / "token").write_text(kubernetes.token)
    good = kubeconfig(kubernetes, tmp_path / "good", {"tokenFile": "token"})
    bad = kubeconfig(kubernetes, tmp_path / "bad", {"token": "expired"})
    monkeypatch.setenv("KUBECONFIG", f"{tmp_path}/none:{good}:{bad}")
    assert lists_namespaces("local")
    with pytest.raises(
        PlantError, match=r"the context must be one of local, got 'locale'\. Did you mean 'local'"
    ):
        lists_namespaces("locale")


@pytest.mark.parametrize(
    ("user", "cluster", "message"),
    [
        (
            {"token": "expired"},
            {},
            "401 Unauthorized: the credentials of the context 'local' are wrong or have",
        ),
        (
            {},
            {},
            r"403 Forbidden: .* cannot list resource \"namespaces\""
            r".*kubernetes-plant\.yaml lists the required permissions",
        ),
        ({"as": "somebody"}, {}, r"uses 'as', which is not supported\. Run `kubectl proxy`"),
        ({}, {"certificate-authority": None}, "certificate verify failed"),
        ({}, {"tls-server-name": "other.example"}, "Hostname mismatch"),
        (
            {},
            {"certificate-authority": "lost.crt"},
            "cannot load the kubeconfig: FileNotFoundError.*lost.crt",
        ),
    ],
)
def test_failed_login_reports_the_cause(log_in: Any, user: Any, cluster: Any, message: str) -> None:
    log_in(user, **cluster)
    with pytest.raises(PlantError, match=message):
        lists_namespaces()


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "the kubeconfig defines no context"),
        ("users:\n- token: secret: [", r"config, line 2: not valid YAML$"),
        ("- a list", "cannot load the kubeconfig"),
    ],
)
def test_invalid_kubeconfig_reports_the_cause(tmp_path: Path, monkeypatch, text: str, message: str) -> None:
    (tmp_path / "config").write_text(text)
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    with pytest.raises(PlantError, match=message):
        Api("")


def test_insecure_skip_tls_verify_connects_without_a_warning(kubernetes, log_in: Any, recwarn) -> None:
    log_in({"token": kubernetes.token}, **{"certificate-authority": None, "insecure-skip-tls-verify": True})
    assert lists_namespaces()
    assert not recwarn.list


@pytest.mark.slow
def test_tls_is_tunnelled_through_the_kubeconfig_proxy(kubernetes: ControlPlane, log_in: Any) -> None:
    seen = []
    logins = []
    port = int(kubernetes.url.rpartition(":")[2])

    def tunnel(request: Request) -> None:
        seen.append((request.command, request.path, request.headers["Authorization"]))
        logins.append(request.headers["Proxy-Authorization"])
        request.reply(b"")
        with socket.create_connection(("127.0.0.1", port)) as server:
            other = {server: request.connection, request.connection: server}
            while (ready := select.select(other, [], [], 30.0)[0]) and (data := ready[0].recv(2**16)):
                other[ready[0]].sendall(data)

    with serving(tunnel) as proxy:
        log_in({"token": kubernetes.token}, **{"proxy-url": proxy.replace("//", "//me:p%40ss@")})
        assert lists_namespaces()
    assert seen == [("CONNECT", f"127.0.0.1:{port}", None)]
    assert logins == ["Basic bWU6cEBzcw=="]


@pytest.mark.slow
@pytest.mark.parametrize("body", [b"<html>Log in</html>", {"hello": 1}, {"metadata": {}, "items": [{}]}])
def test_non_kubernetes_server_is_rejected(body: Any) -> None:
    with serving(lambda request: request.reply(body)) as url:
        with pytest.raises(
            PlantError,
            match=f"{url}.*: (expected a (JSON|Kubernetes API) response, got"
            "|the response is not valid for a Kubernetes API:)",
        ):
            KubernetesPlant(url, problem(cpu=1.0), 0.0)


@pytest.mark.slow
def test_plant_retries_transient_errors_and_cleans_up_after_an_outage(
    kubernetes: ControlPlane, monkeypatch
) -> None:
    """The statuses follow the Kubernetes API conventions, section "HTTP Status codes"."""
    team = Team(kubernetes, "search")
    error_statuses = {"GET": [429, 500], "PATCH": [409], "POST": [504]}
    lost = []

    def respond(request: Request) -> None:
        if error_statuses.get(request.command):
            request.reply({"kind": "Status"}, error_statuses[request.command].pop(), Retry_After="0")
        elif not lost:
            forward(kubernetes, request)

    others = set(children_of(os.getpid()))
    monkeypatch.setattr(http_client, "RETRY", http_client.RETRY.new(total=2, backoff_factor=0.0))
    monkeypatch.setenv("PLANT_TOKEN", account_token(kubernetes))
    with serving(respond) as url:
        plant = KubernetesPlant(url, problem([team.name], cpu=1.0), 0.0)
        plant.apply(np.ones((1, 1)))
        assert not any(error_statuses.values())
        lost.append(True)
        with pytest.raises(
            PlantError,
            match=r"RemoteDisconnected.* The resource limits are still in place\. A background process",
        ):
            plant.close()
        assert team.limits()
        lost.clear()
        eventually(lambda: not team.limits())
        eventually(lambda: set(children_of(os.getpid())) <= others)
    team.remove()


@pytest.mark.slow
def test_plant_only_warns_when_it_is_forbidden_to_patch_controller_status(
    kubernetes, monkeypatch, caplog
) -> None:
    def respond(request: Request) -> None:
        if request.path.endswith("/status"):
            request.headers.replace_header("Authorization", "")  # anonymous: the server's own 403
        forward(kubernetes, request)

    team = Team(kubernetes, "search")
    team.create("resourcequotas", "theirs", {"hard": {"pods": "0"}})
    eventually(lambda: team.quota("theirs"))
    team.run("replicasets", "web", 1, replicas=1)
    monkeypatch.setenv("PLANT_TOKEN", account_token(kubernetes))
    with serving(respond) as url:
        plant = KubernetesPlant(url, problem([team.name], cpu=1.0), 0.0)
        eventually(lambda: plant.apply(np.ones((1, 1))) and "replicasets/status is forbidden" in caplog.text)
        plant.close()
    assert team.quota() is None
    team.remove()


@contextlib.contextmanager
def full_namespace(plane: ControlPlane, respond: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Team]:
    """Yield a team that fills the capacity, under an idle plant whose requests go to ``respond``."""
    team = Team(plane, "search", (QUOTA_RIGHTS, EVICTION_RIGHTS))
    assert team.try_pod("first", 1)
    monkeypatch.setenv("PLANT_TOKEN", account_token(plane))
    monkeypatch.setattr(excess, "PAUSE", (0.05, 0.05))
    monkeypatch.setattr(excess, "MAX_POD_AGE", math.inf)  # independent of machine speed
    monkeypatch.setattr("camac_dra.apps.plants.kubernetes.plant.QUOTA_WAIT", (60.0, 60.0))
    with (
        serving(respond) as url,
        contextlib.closing(KubernetesPlant(url, problem([team.name], cpu=1.0), 0.0, evict=True)) as plant,
    ):
        eventually(lambda: plant.apply(np.ones((1, 1))) and team.quota())
        yield team
    team.remove()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("refused", "message"),
    [
        (
            "watch=1",
            r"Cannot watch for pods above a quota \(will retry\): .*403 Forbidden.* cannot watch "
            r".* lists the required permissions",
        ),
        ("/extra/eviction", r"/extra .*it could not be evicted: .*403 Forbidden.*pods/eviction"),
    ],
)
def test_plant_warns_once_when_it_loses_a_permission_needed_for_eviction(
    kubernetes, monkeypatch, caplog, refused, message
):
    def respond(request: Request) -> None:
        if refused in request.path:
            request.headers.replace_header("Authorization", "")
        forward(kubernetes, request)

    with full_namespace(kubernetes, respond, monkeypatch) as team:
        eventually(lambda: team.reset_quota_usage() and team.try_pod("extra", 1))
        eventually(lambda: re.search(message, caplog.text))
        assert team.held() == 2.0
    assert len(re.findall(message, caplog.text)) == 1


@pytest.mark.slow
def test_eviction_keeps_working_after_the_pod_watch_expires_or_breaks(
    kubernetes, monkeypatch, caplog
) -> None:
    """The first response follows Kubernetes API concepts, section "Efficient detection of changes"."""
    expired = {
        "type": "ERROR",
        "object": {"kind": "Status", "code": 410, "message": "too old resource version"},
    }
    broken = [expired, b"<html>", b'{"type": "ADDED", "obj', {"type": "ADDED", "object": None}, b""]
    seen = []

    def respond(request: Request) -> None:
        seen.append(request.path)
        request.reply(broken.pop(0)) if "watch=1" in request.path and broken else forward(kubernetes, request)

    with full_namespace(kubernetes, respond, monkeypatch) as team:
        eventually(lambda: not broken)
        eventually(lambda: team.reset_quota_usage() and team.try_pod("extra", 1))
        eventually(lambda: team.held() == 1.0)
    # The pods' version is read when the first quota takes effect, for the first list, and for each relist.
    assert seen.count("/api/v1/pods?limit=1") == 3, "only an expired version causes a relist"
    assert caplog.text.count("Cannot watch for pods above a quota") == 1


@pytest.mark.slow
def test_pod_is_rechecked_after_a_server_error(kubernetes, monkeypatch) -> None:
    failures = []

    def respond(request: Request) -> None:
        if "/pods?limit=500" in request.path and failures:
            request.reply({"kind": "Status"}, failures.pop())
        else:
            forward(kubernetes, request)

    monkeypatch.setattr(http_client, "RETRY", http_client.RETRY.new(total=0))
    with full_namespace(kubernetes, respond, monkeypatch) as team:
        failures += [503] * 3
        eventually(lambda: team.reset_quota_usage() and team.try_pod("extra", 1))
        eventually(lambda: team.get("pods/extra") is None)
    assert not failures


@pytest.mark.slow
def test_plant_sets_a_quota_only_if_it_has_permission_to_delete_it(
    kubernetes: ControlPlane, monkeypatch
) -> None:
    def respond(request: Request) -> None:
        if request.command == "DELETE":
            request.headers.replace_header("Authorization", "")
        forward(kubernetes, request)

    team = Team(kubernetes, "search")
    monkeypatch.setenv("PLANT_TOKEN", account_token(kubernetes))
    with (
        serving(respond) as url,
        contextlib.closing(KubernetesPlant(url, problem([team.name], cpu=1.0), 0.0)) as plant,
    ):
        with pytest.raises(
            PlantError, match=f"cannot delete resource .*{team.name}.* lists the required permissions"
        ):
            plant.actuate(np.ones((1, 1)))
        assert team.limits() == []
    team.remove()


@pytest.mark.slow
def test_clean_command_continues_with_other_namespaces_after_one_fails(kubernetes, monkeypatch) -> None:
    teams = [Team(kubernetes, name) for name in "abc"]

    def respond(request: Request) -> None:
        if f"/{teams[0].name}/" in request.path:
            request.headers.replace_header("Authorization", "")
        forward(kubernetes, request)

    for team in teams:
        team.create("resourcequotas", "camac-dra", {"hard": {"requests.cpu": "0"}})
    monkeypatch.setattr("camac_dra.apps.plants.kubernetes.api.PARALLEL", 1)
    monkeypatch.setenv("PLANT_TOKEN", account_token(kubernetes))
    with serving(respond) as url, pytest.raises(PlantError, match=f"{teams[0].name}/resourcequotas.* 403"):
        limits.clean(url, [team.name for team in teams])
    assert [bool(team.limits()) for team in teams] == [True, False, False]
    for team in teams:
        team.remove()
