"""Finds a cluster and its credentials from a URL, a kubeconfig, or this pod's service account."""

import json
import math
import os
import shutil
import ssl
import subprocess
import tempfile
import threading
import time
from base64 import b64decode
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from camac_dra.apps.plants.http_client import HttpClient, plant_token
from camac_dra.utils.errors import PlantError, did_you_mean
from camac_dra.utils.urls import redact

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
KUBECTL_PROXY = "http://127.0.0.1:8001"
PLUGIN_SECONDS = 60.0  # the timeout for a credential plugin
_RENEWAL_MARGIN = 30.0  # a token is renewed this many seconds before it expires
_UNSUPPORTED = ("auth-provider", "username", "as", "as-uid", "as-groups", "as-user-extra")
_PROXY_HINT = f"Run `kubectl proxy` and give {KUBECTL_PROXY} as the context in --plant"

Entry = dict[str, Any]  # a context, cluster or user of a kubeconfig, with the "folder" of its file


@dataclass(frozen=True, slots=True)
class Login:
    """The HTTP client and credentials for one cluster."""

    target: str  # makes `login` open the same cluster again, even if the current context changes
    source: str  # the origin of the credentials, for error messages
    client: HttpClient
    token: Callable[[], str]  # returns the current bearer token, or an empty string
    expire: Callable[[], None] = lambda: None  # called when the server has rejected the token


def login(target: str) -> Login:
    """Return the client and credentials for ``target``, which is a URL or a kubeconfig context.

    If ``target`` is empty, the first available of these is used: the kubeconfig's current context, this
    pod's service account, or ``kubectl proxy`` at its default address.

    Raises:
        PlantError: the context does not exist, or its settings cannot be used.
    """
    if target.startswith(("http://", "https://")):
        return Login(target, "PLANT_TOKEN", HttpClient(target), plant_token)
    kubeconfig = os.environ.get("KUBECONFIG") or os.path.expanduser("~/.kube/config")
    if target or os.environ.get("KUBECONFIG") or os.path.exists(kubeconfig):
        try:
            return _from_kubeconfig(kubeconfig, target)
        except (OSError, ValueError, LookupError, TypeError, AttributeError) as error:
            raise PlantError(f"{kubeconfig}: cannot load the kubeconfig: {_format_error(error)}") from None
    if host := os.environ.get("KUBERNETES_SERVICE_HOST"):
        return _from_service_account(host, os.environ.get("KUBERNETES_SERVICE_PORT", "443"))
    return login(KUBECTL_PROXY)


def _from_service_account(host: str, port: str) -> Login:
    try:
        tls = _create_tls_context({"folder": ACCOUNT, "certificate-authority": "ca.crt"}, {})
    except OSError as error:
        raise PlantError(
            f"{ACCOUNT}: cannot load this pod's service account: {_format_error(error)}"
        ) from None
    url = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    return Login(
        "", "this pod's service account", HttpClient(url, tls), partial(_read_token, ACCOUNT / "token")
    )


def _from_kubeconfig(kubeconfig: str, name: str) -> Login:
    paths = [Path(file) for file in kubeconfig.split(os.pathsep) if os.path.isfile(file)]
    current, entries = _merge_kubeconfigs(paths)
    if not any(entries.values()):
        raise PlantError(f"{kubeconfig}: the kubeconfig defines no context")

    def entry(kind: str, wanted: str) -> Entry:
        if wanted not in (by_name := entries[kind]):
            names = ", ".join(list(by_name)[:9])
            hint = did_you_mean(wanted, by_name)
            raise PlantError(
                f"{kubeconfig}: the {kind} must be one of {names}, got {redact(wanted)!r}.{hint}"
            )
        return by_name[wanted]

    name = name or current
    context = entry("context", name)
    source = f"the context {name!r}"
    cluster = entry("cluster", context["cluster"])
    user = entry("user", context["user"]) if context.get("user") else {}
    if unsupported := [key for key in _UNSUPPORTED if user.get(key)]:
        raise PlantError(
            f"{kubeconfig}: {source} uses {unsupported[0]!r}, which is not supported. {_PROXY_HINT}"
        )
    tls = _create_tls_context(cluster, user)
    server_name, proxy = cluster.get("tls-server-name", ""), cluster.get("proxy-url", "")
    client = HttpClient(cluster["server"], tls, server_name, proxy, token_name=f"the token of {source}")
    if user.get("tokenFile"):
        return Login(name, source, client, partial(_read_token, user["folder"] / user["tokenFile"]))
    if user.get("exec") and not user.get("token"):
        plugin = _Plugin(user["exec"], user["folder"], cluster)
        return Login(name, source, client, plugin.token, plugin.expire)

    def reload() -> None:
        """Reload the token, in case it has been renewed in the kubeconfig."""
        with suppress(OSError, PlantError, LookupError, TypeError, AttributeError):
            user["token"] = _merge_kubeconfigs(paths)[1]["user"][context["user"]]["token"]

    return Login(name, source, client, lambda: str(user.get("token") or ""), reload)


def _merge_kubeconfigs(paths: list[Path]) -> tuple[str, dict[str, dict[str, Entry]]]:
    """Return the current context and ``entries[kind][name]``. The first definition wins, as in kubectl."""
    current = ""
    entries: dict[str, dict[str, Entry]] = {"context": {}, "cluster": {}, "user": {}}
    for path in paths:
        try:
            config = yaml.safe_load(path.read_bytes()) or {}
        except yaml.YAMLError as error:  # its message quotes the line, which may contain a token
            line = getattr(getattr(error, "problem_mark", None), "line", 0) + 1
            raise PlantError(f"{path}, line {line}: not valid YAML") from None
        current = current or config.get("current-context") or ""
        for kind, by_name in entries.items():
            for item in config.get(f"{kind}s") or ():
                by_name.setdefault(
                    str(item["name"]), {**(item.get(kind) or {}), "folder": path.absolute().parent}
                )
    return current, entries


def _create_tls_context(cluster: Entry, user: Entry) -> ssl.SSLContext:
    # Not create_default_context: since Python 3.13 it rejects the CA certificates of older clusters.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if cluster.get("insecure-skip-tls-verify"):
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
    elif authority := _read_pem(cluster, "certificate-authority"):
        tls.load_verify_locations(cadata=authority.decode())
    else:
        tls.load_default_certs()
    if certificate := _read_pem(user, "client-certificate"):
        _load_identity(tls, certificate + b"\n" + _read_pem(user, "client-key"))
    return tls


def _load_identity(tls: ssl.SSLContext, pem: bytes) -> None:
    """Load a client certificate and its key into the TLS context, through a temporary file.

    The file is needed because the ssl module can read a key only from a file. On Linux the file is kept in
    memory. The program can therefore log in to the cluster and remove its quotas even when the disk is full.
    """
    if os.access("/dev/shm", os.W_OK):  # some builds of Python, such as conda-forge's, lack os.memfd_create
        with tempfile.TemporaryFile(dir="/dev/shm") as file:
            file.write(pem)
            file.flush()
            tls.load_cert_chain(f"/proc/self/fd/{file.fileno()}", password="")
        return
    with tempfile.TemporaryDirectory() as folder:  # Windows cannot reopen an open temporary file
        path = Path(folder) / "identity.pem"
        path.write_bytes(pem)
        tls.load_cert_chain(path, password="")


def _read_pem(entry: Entry, key: str) -> bytes:
    """Return a kubeconfig entry's inline or referenced certificate or key; empty if it has none."""
    if data := entry.get(f"{key}-data"):
        return b64decode(data)
    return (entry["folder"] / entry[key]).read_bytes() if entry.get(key) else b""


def _read_token(path: Path) -> str:
    """Return the token in a file. Each request rereads the file, because the kubelet rotates the token."""
    try:
        return path.read_text(encoding="utf-8").strip()
    except (OSError, ValueError) as error:
        raise PlantError(f"{path}: cannot read the token: {_format_error(error)}") from None


class _Plugin:
    """A kubeconfig ``exec`` credential plugin, as on EKS, GKE and AKS, run again when its token expires."""

    def __init__(self, settings: Mapping[str, Any], folder: Path, cluster: Entry) -> None:
        command = settings["command"]
        self._command = [
            str(folder / command) if os.path.dirname(command) else shutil.which(command) or command,
            *(settings.get("args") or ()),
        ]
        spec: dict[str, Any] = {"interactive": False}
        if settings.get("provideClusterInfo"):
            spec["cluster"] = {
                key: value for key, value in cluster.items() if key not in ("folder", "extensions")
            }
        request = {"apiVersion": settings["apiVersion"], "kind": "ExecCredential", "spec": spec}
        self._variables = {variable["name"]: str(variable["value"]) for variable in settings.get("env") or ()}
        self._variables["KUBERNETES_EXEC_INFO"] = json.dumps(request)
        self._lock = threading.Lock()
        self._token = ""
        self._expiry = -math.inf

    def token(self) -> str:
        with self._lock:
            if time.time() >= self._expiry:
                self._token, self._expiry = self._run()
            return self._token

    def expire(self) -> None:
        self._expiry = -math.inf

    def _run(self) -> tuple[str, float]:
        """Return a new token, and the time at which to renew it."""
        plugin = f"the credential plugin {self._command[0]}"
        try:
            process = subprocess.run(
                self._command,
                env=os.environ | self._variables,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=PLUGIN_SECONDS,
                check=False,
            )
            if process.returncode:
                output = process.stderr.decode(errors="replace").strip()[-300:]
                raise PlantError(f"{plugin} failed with exit code {process.returncode}: {output}")
            status = json.loads(process.stdout)["status"]
            if "token" not in status:
                raise PlantError(
                    f"{plugin} returned no token (fields returned: {', '.join(status)}). "
                    f"Only plugins that return a token are supported. {_PROXY_HINT}"
                )
            stamp = status.get("expirationTimestamp")
            expiry = datetime.fromisoformat(stamp).timestamp() if stamp else math.inf
            return status["token"], expiry - _RENEWAL_MARGIN
        except subprocess.TimeoutExpired:
            raise PlantError(f"{plugin} timed out after {PLUGIN_SECONDS:g} s") from None
        except (OSError, ValueError, LookupError, TypeError) as error:
            raise PlantError(f"{plugin} did not return a token: {_format_error(error)}") from None


def _format_error(error: Exception) -> str:
    return f"no {error}" if isinstance(error, KeyError) else f"{type(error).__name__}: {error}"
