"""Where a cluster is and how to log in: by address, by kubeconfig, or as the service account of this pod."""

from __future__ import annotations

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

from camac_dra.deployment.plants.http_client import HttpClient, plant_token
from camac_dra.utils.errors import PlantError, did_you_mean

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
KUBECTL_PROXY = "http://127.0.0.1:8001"
PLUGIN_SECONDS = 60.0  # that a credential plugin may take
_RENEWAL_MARGIN = 30.0  # seconds before its expiry at which a token is renewed
_UNSUPPORTED = ("auth-provider", "username", "as", "as-uid", "as-groups", "as-user-extra")
_PROXY_HINT = f"run `kubectl proxy` and use --plant kubernetes:{KUBECTL_PROXY}"

Entry = dict[str, Any]  # a context, cluster or user of a kubeconfig, with the "folder" of its file


@dataclass(frozen=True, slots=True)
class Login:
    """Access to one cluster."""

    where: str  # leads `login` to the same cluster again, even if the current context changes
    source: str  # of the credentials, for messages
    client: HttpClient
    token: Callable[[], str]  # the bearer token to send now; empty: none
    expire: Callable[[], None] = lambda: None  # called when the server has rejected the token


def login(where: str) -> Login:
    """Return access to the cluster at an address, or of a context of the kubeconfig.

    An empty ``where`` means the current context; without a kubeconfig, this pod's service account; and
    outside a pod, ``kubectl proxy`` at its usual address.

    Raises:
        PlantError: the context does not exist, or its settings cannot be used.
    """
    if where.startswith(("http://", "https://")):
        return Login(where, "PLANT_TOKEN", HttpClient(where), plant_token)
    listed = os.environ.get("KUBECONFIG") or os.path.expanduser("~/.kube/config")
    if where or os.environ.get("KUBECONFIG") or os.path.exists(listed):
        try:
            return _from_kubeconfig(listed, where)
        except (OSError, ValueError, LookupError, TypeError, AttributeError) as error:
            raise PlantError(f"{listed}: must be a usable kubeconfig, got {_format_error(error)}") from None
    if host := os.environ.get("KUBERNETES_SERVICE_HOST"):
        return _from_service_account(host, os.environ.get("KUBERNETES_SERVICE_PORT", "443"))
    return login(KUBECTL_PROXY)


def _from_service_account(host: str, port: str) -> Login:
    try:
        tls = _tls({"folder": ACCOUNT, "certificate-authority": "ca.crt"}, {})
    except OSError as error:
        raise PlantError(f"{ACCOUNT}: must hold this pod's service account, got {_format_error(error)}") from None
    url = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    return Login("", "this pod's service account", HttpClient(url, tls), partial(_read_token, ACCOUNT / "token"))


def _from_kubeconfig(listed: str, name: str) -> Login:
    paths = [Path(one) for one in listed.split(os.pathsep) if os.path.isfile(one)]
    current, entries = _merged(paths)
    if not any(entries.values()):
        raise PlantError(f"{listed}: must be a kubeconfig with a context, got none")

    def entry(kind: str, wanted: str) -> Entry:
        if wanted not in (known := entries[kind]):
            names = ", ".join(list(known)[:9])
            hint = did_you_mean(wanted, known)
            raise PlantError(f"{listed}: the {kind} must be one of {names}, got {wanted!r}.{hint}")
        return known[wanted]

    name = name or current
    context = entry("context", name)
    source = f"the context {name!r}"
    cluster = entry("cluster", context["cluster"])
    user = entry("user", context["user"]) if context.get("user") else {}
    if unsupported := [key for key in _UNSUPPORTED if user.get(key)]:
        raise PlantError(f"{listed}: {source} uses {unsupported[0]!r}, which is not supported: {_PROXY_HINT}")
    tls = _tls(cluster, user)
    client = HttpClient(cluster["server"], tls, cluster.get("tls-server-name", ""), cluster.get("proxy-url", ""))
    if user.get("tokenFile"):
        return Login(name, source, client, partial(_read_token, user["folder"] / user["tokenFile"]))
    if user.get("exec") and not user.get("token"):
        plugin = _Plugin(user["exec"], user["folder"], cluster)
        return Login(name, source, client, plugin.token, plugin.expire)

    def reload() -> None:
        """Take a token that was renewed in the file."""
        with suppress(OSError, PlantError, LookupError, TypeError, AttributeError):
            user["token"] = _merged(paths)[1]["user"][context["user"]]["token"]

    return Login(name, source, client, lambda: str(user.get("token") or ""), reload)


def _merged(paths: list[Path]) -> tuple[str, dict[str, dict[str, Entry]]]:
    """Return the current context, and entries by kind and name. As in kubectl, the first file wins."""
    current = ""
    entries: dict[str, dict[str, Entry]] = {"context": {}, "cluster": {}, "user": {}}
    for path in paths:
        try:
            config = yaml.safe_load(path.read_bytes()) or {}
        except yaml.YAMLError as error:  # its text quotes the line, which may hold a token
            line = getattr(getattr(error, "problem_mark", None), "line", 0) + 1
            raise PlantError(f"{path}, line {line}: must be valid YAML") from None
        current = current or config.get("current-context") or ""
        for kind, known in entries.items():
            for one in config.get(f"{kind}s") or ():
                known.setdefault(
                    str(one["name"]), {**(one.get(kind) or {}), "folder": path.absolute().parent}
                )
    return current, entries


def _tls(cluster: Entry, user: Entry) -> ssl.SSLContext:
    # Not create_default_context: since Python 3.13 it rejects the authorities of older clusters.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if cluster.get("insecure-skip-tls-verify"):
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
    elif authority := _pem(cluster, "certificate-authority"):
        tls.load_verify_locations(cadata=authority.decode())
    else:
        tls.load_default_certs()
    if certificate := _pem(user, "client-certificate"):
        _load_identity(tls, certificate + b"\n" + _pem(user, "client-key"))
    return tls


def _load_identity(tls: ssl.SSLContext, pem: bytes) -> None:
    """Load a certificate and its key, which ssl reads only from a file.

    On Linux that file is in memory, so that quotas can be removed even when the disk is full.
    """
    if hasattr(os, "memfd_create"):
        with open(os.memfd_create("key"), "wb") as file:
            file.write(pem)
            file.flush()
            tls.load_cert_chain(f"/proc/self/fd/{file.name}", password="")
        return
    with tempfile.TemporaryDirectory() as folder:  # Windows cannot reopen an open temporary file
        path = Path(folder) / "identity.pem"
        path.write_bytes(pem)
        tls.load_cert_chain(path, password="")


def _pem(entry: Entry, key: str) -> bytes:
    """Return a certificate or key that is given inline or as a file; empty if it is not given."""
    if data := entry.get(f"{key}-data"):
        return b64decode(data)
    return (entry["folder"] / entry[key]).read_bytes() if entry.get(key) else b""


def _read_token(path: Path) -> str:
    """Read a token for each request, because the kubelet rotates it."""
    try:
        return path.read_text(encoding="utf-8").strip()
    except (OSError, ValueError) as error:
        raise PlantError(f"{path}: must hold a token, got {_format_error(error)}") from None


class _Plugin:
    """A program that prints a token, as the kubeconfigs of EKS, GKE and AKS use. It runs again on expiry."""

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
        self._variables = {one["name"]: str(one["value"]) for one in settings.get("env") or ()}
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
        rule = f"the credential plugin {self._command[0]} must print a token"
        try:
            done = subprocess.run(
                self._command,
                env=os.environ | self._variables,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=PLUGIN_SECONDS,
                check=False,
            )
            if done.returncode:
                said = done.stderr.decode(errors="replace").strip()[-300:]
                raise PlantError(f"{rule}, got exit code {done.returncode}: {said}")
            status = json.loads(done.stdout)["status"]
            if "token" not in status:
                raise PlantError(f"{rule}, got only {', '.join(status)}: {_PROXY_HINT}")
            stamp = status.get("expirationTimestamp")
            expiry = datetime.fromisoformat(stamp).timestamp() if stamp else math.inf
            return status["token"], expiry - _RENEWAL_MARGIN
        except subprocess.TimeoutExpired:
            raise PlantError(f"{rule}, got none within {PLUGIN_SECONDS:g} s") from None
        except (OSError, ValueError, LookupError, TypeError) as error:
            raise PlantError(f"{rule}, got {_format_error(error)}") from None


def _format_error(error: Exception) -> str:
    return f"no {error}" if isinstance(error, KeyError) else f"{type(error).__name__}: {error}"
