"""A JSON client for plants, built on urllib3.

Every request has a total deadline, from the name lookup to the last byte, and every response a size limit.
Redirects are never followed, so grants and tokens reach only the configured server. Credentials leave this
machine only over HTTPS, and messages show no part of a URL that may hold a key.
"""

import contextlib
import io
import ipaddress
import json
import os
import socket
import ssl
import threading
import time
from base64 import b64encode
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from http.client import HTTPException
from typing import Any
from urllib.parse import SplitResult, unquote, urlsplit
from urllib.request import getproxies, proxy_bypass

from urllib3 import BaseHTTPResponse, HTTPConnectionPool, PoolManager, ProxyManager, Retry
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import ClosedPoolError, HTTPError, InvalidHeader, MaxRetryError

from camac_dra.utils.errors import PlantError
from camac_dra.utils.threads import in_thread
from camac_dra.utils.urls import keys_in, redact

TIMEOUT = 10.0  # seconds per request, including retries
MAX_RESPONSE_BYTES = 2**26  # per response
RETRY = Retry(total=3, status_forcelist=(429, 500, 502, 503, 504), allowed_methods=None, backoff_factor=0.2)
MAX_RETRY_AFTER = 120.0  # seconds: the cap on Retry-After
_POOL_SIZE = 64  # idle connections to keep; more than any plant has threads
_PUBLIC = ("Content-Type", "Accept", "User-Agent")  # any other header is a credential
_MIN_SECRET_LENGTH = 8  # a shorter text may occur in an answer by chance
_TRANSPORT_ERRORS = (HTTPError, HTTPException, OSError, ValueError)


@dataclass(frozen=True, slots=True)
class _Request:
    method: str
    path: str
    data: bytes | None
    headers: dict[str, str]
    deadline: float
    on_line: Callable[[bytes], None] | None
    on_status: Callable[[int], None] | None


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """A complete HTTP response."""

    url: str
    status: int
    reason: str
    body: bytes
    retry_after: float  # seconds; 0 without the header

    def json(self) -> Any:
        """Return the parsed body, or ``{}`` if it is empty. Raise `PlantError` if it is not JSON."""
        try:
            return json.loads(self.body or b"{}")
        except ValueError, RecursionError:
            start = self.body[:60].decode(errors="replace")
            raise PlantError(f"{self.url}: expected a JSON response, got {start!r}") from None


class HttpClient:
    """A thread-safe client for one server, with keep-alive connections. Its ``url`` is redacted."""

    def __init__(
        self,
        url: str,
        tls: ssl.SSLContext | None = None,
        server_name: str = "",
        proxy: str = "",
        *,
        token_name: str = "PLANT_TOKEN",
        show_paths: bool = True,
    ) -> None:
        """Create a client for paths below ``url``. Raise `PlantError` if it is not an HTTP or HTTPS URL.

        Args:
            tls: the context for HTTPS. By default, the system's certificate authorities are trusted.
            server_name: the name expected in the certificate. Defaults to the host of ``url``.
            proxy: the URL of an HTTP proxy. Defaults to the result of `find_proxy`.
            token_name: how errors refer to the credentials.
            show_paths: whether errors may name a request's path.
        """
        self.url = redact(url)
        self._token_name = token_name
        self._show_paths = show_paths
        self._target = _parse_url(url.rstrip("/"), "the address")
        if self._target.username is not None or self._target.query:
            raise PlantError(
                f"{self.url}: the URL must not include a user name or a query. To authenticate, set the "
                "environment variable PLANT_TOKEN to a bearer token"
            )
        self._tls = (tls or ssl.create_default_context()) if self._target.scheme == "https" else None
        self._server_name = server_name or self._target.hostname
        proxy = proxy or find_proxy(url)
        self._proxy = (
            _parse_url(proxy if "://" in proxy else f"http://{proxy}", "the proxy") if proxy else None
        )
        if self._proxy is not None and self._proxy.scheme != "http":
            raise PlantError(
                f"cannot use the proxy configured for {self.url}: the proxy's URL must start with http://, "
                f"not {self._proxy.scheme}://"
            )
        self._pool: HTTPConnectionPool | None = None  # created on first use
        self._pool_lock = threading.Lock()
        self._backoff: tuple[float, HttpResponse] | None = None  # the last Retry-After: end time, response

    def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        token: str = "",
        content_type: str = "application/json",
        on_line: Callable[[bytes], None] | None = None,
        headers: Mapping[str, str] | None = None,
        on_status: Callable[[int], None] | None = None,
    ) -> HttpResponse:
        """Send an idempotent request and return the response, even if it has an error status.

        The request is retried if the response has one of the statuses in `RETRY`. After a connection error,
        the request is retried once, but only if it was sent on a reused connection.

        An earlier response may have asked for a delay through its Retry-After header. In that case, the call
        waits for the delay to end before sending. If this wait would use up the call's time limit of
        `TIMEOUT` seconds, nothing is sent, and that earlier response is returned.

        Args:
            on_line: called with each line of a 200 response as it arrives; the returned body is then empty.
            headers: further headers. All but Accept count as credentials.
            on_status: called with the status of each response, before its body is read.

        Raises:
            PlantError: no complete response arrived within `TIMEOUT` seconds, or the response is larger
                than `MAX_RESPONSE_BYTES`, or credentials would leave this machine unencrypted.
        """
        defaults = {"Content-Type": content_type, "Accept": "application/json", "User-Agent": "camac-dra"}
        headers = {**defaults, **(headers or {})}
        if token:
            headers["Authorization"] = f"Bearer {token}"
        has_token = bool(headers.keys() - _PUBLIC)
        stays_local = self._proxy is None and _is_loopback(str(self._target.hostname))
        if (has_token or keys_in(path)) and self._tls is None and not stays_local:
            secret = self._token_name if has_token else "the key in the URL"
            raise PlantError(f"{self.url}: {secret} would be sent in clear text. Use https://")
        values = "".join(headers.values())
        if not (values.isascii() and values.isprintable()):  # http.client would quote them in its error
            raise PlantError(f"{self.url}: the authentication token must be one line of ASCII characters")
        data = None if body is None else json.dumps(body).encode()
        request = _Request(method, path, data, headers, time.monotonic() + TIMEOUT, on_line, on_status)
        # `RETRY` is applied here because urlopen would sleep past the deadline, drain bodies of any size,
        # and forget Retry-After between requests.
        retry = RETRY
        pause = 0.0
        while True:
            start = time.monotonic() + pause
            if (backoff := self._backoff) and (start := max(start, backoff[0])) >= request.deadline:
                return backoff[1]
            time.sleep(max(0.0, start - time.monotonic()))
            response = self._send(request)
            if not retry.is_retry(method, response.status):
                return response
            self._backoff = time.monotonic() + response.retry_after, response
            try:
                retry = retry.increment(method, path)
            except MaxRetryError:
                return response
            pause = max(retry.get_backoff_time(), retry.backoff_factor)  # urllib3's first backoff is 0

    def close(self) -> None:
        """Close idle connections. A later request opens a new one."""
        with self._pool_lock:
            pool, self._pool = self._pool, None
        if pool is not None:
            pool.close()

    def _send(self, request: _Request) -> HttpResponse:
        """Send a request, and once more if a reused keep-alive connection turns out to be broken."""
        attempt = _Attempt(request.deadline)
        try:
            try:
                return self._exchange(request, attempt)
            except _TRANSPORT_ERRORS as error:
                if not (attempt.reused and isinstance(_root_cause(error), ConnectionError | ssl.SSLError)):
                    raise
            self.close()
            return self._exchange(request, _Attempt(request.deadline))
        except _TRANSPORT_ERRORS as error:
            self.close()  # the other connections are probably broken too
            cause = _root_cause(error)
            via = f" through the proxy {self._proxy.hostname}" if self._proxy else ""
            raise PlantError(
                f"{self._display_url(request.path)}: the request{via} failed with "
                f"{type(cause).__name__}: {cause}"
            ) from None

    def _exchange(self, request: _Request, attempt: _Attempt) -> HttpResponse:
        """Send one request and read its response. Then close the connection or return it to the pool."""
        url = self._display_url(request.path)
        with attempt, contextlib.closing(self._urlopen(request)) as response:
            if request.on_status is not None:
                request.on_status(response.status)
            if request.on_line is not None and response.status == 200:
                stream = io.BufferedReader(_ResponseStream(response))
                for line in iter(partial(stream.readline, MAX_RESPONSE_BYTES), b""):
                    request.on_line(line)
            body = response.read(MAX_RESPONSE_BYTES + 1)
            if len(body) > MAX_RESPONSE_BYTES:
                raise PlantError(f"{url}: the response exceeds the limit of {MAX_RESPONSE_BYTES} bytes")
            response.read(1)  # urllib3 detects a truncated body only on the read after the last byte
        retry_after = _parse_retry_after(response.headers.get("Retry-After", ""))
        secrets = [value.rpartition(" ")[2] for name, value in request.headers.items() if name not in _PUBLIC]
        for secret in (*secrets, *keys_in(request.path)):  # errors quote answers, which may repeat them
            body = body.replace(secret.encode(), b"...") if len(secret) >= _MIN_SECRET_LENGTH else body
        return HttpResponse(url, response.status, response.reason or "", body, retry_after)

    def _urlopen(self, request: _Request) -> BaseHTTPResponse:
        """Send a request and return the response with its body unread."""
        forwarded = self._proxy is not None and self._tls is None
        while True:
            with contextlib.suppress(ClosedPoolError):  # another thread called `close`; nothing was sent
                return self._get_pool().urlopen(
                    request.method,
                    (self._target.geturl() if forwarded else self._target.path) + request.path,
                    body=request.data,
                    headers={**request.headers, "Host": self._target.netloc},
                    retries=False,
                    redirect=False,
                    assert_same_host=False,
                    preload_content=False,
                    decode_content=False,  # never decompress, so a small body cannot outgrow the size limit
                )

    def _get_pool(self) -> HTTPConnectionPool:
        with self._pool_lock:
            if self._pool is None:
                self._pool = self._create_pool()
            return self._pool

    def _create_pool(self) -> HTTPConnectionPool:
        options: dict[str, Any] = {
            "maxsize": _POOL_SIZE,
            "timeout": TIMEOUT,
            "socket_options": HTTPConnection.default_socket_options,  # TCP_NODELAY, also through a proxy
        }
        if self._tls is not None:
            options |= {"ssl_context": self._tls, "server_hostname": self._server_name}
        if self._proxy is None:
            manager = PoolManager(**options)
        else:
            address = f"http://{_url_host(self._proxy)}:{self._proxy.port or 80}"  # without credentials
            manager = ProxyManager(address, proxy_headers=_proxy_auth_headers(self._proxy), **options)
        pool = manager.connection_from_host(_url_host(self._target), self._target.port, self._target.scheme)
        pool.ConnectionCls = _Connection if self._tls is None else _TlsConnection
        return pool

    def _display_url(self, path: str) -> str:
        return self.url + path.partition("?")[0] if self._show_paths else self.url


class _Attempt:
    """A context manager that enforces a deadline on one attempt to connect, send and read the response.

    If the deadline passes, the socket is shut down and the ``with`` block raises `TimeoutError`.

    urllib3's own timeouts are not sufficient. They apply to each read separately, so they never expire while
    a server keeps sending a few bytes at a time.

    Attributes:
        reused: whether the connection had served an earlier request.
    """

    current: ContextVar[_Attempt] = ContextVar("attempt")  # urlopen cannot pass arguments to a connection

    def __init__(self, deadline: float) -> None:
        self.reused = False
        self._deadline = deadline
        self._expired = False
        self._watching = contextlib.ExitStack()

    def open(self, connect: Callable[[], socket.socket]) -> socket.socket:
        """Return the socket from ``connect``. It runs in a thread, since a name lookup has no timeout."""
        opening = in_thread(connect)
        try:
            return opening.result(self._deadline - time.monotonic())
        except BaseException:
            opening.add_done_callback(_close_late_socket)
            raise

    def watch(self, connection: _Connection, sock: socket.socket) -> None:
        """Start a timer that shuts down the socket of ``connection`` when this attempt's deadline passes."""
        connection.attempt = self
        # A duplicate stays valid when TLS takes over the socket, and bypasses TLS, which is not thread-safe.
        duplicate = self._watching.enter_context(socket.fromfd(sock.fileno(), sock.family, sock.type))
        timer = threading.Timer(self._deadline - time.monotonic(), self._expire, (connection, duplicate))
        timer.daemon = True
        timer.start()
        self._watching.callback(timer.cancel)

    def _expire(self, connection: _Connection, sock: socket.socket) -> None:
        self._expired = True
        if connection.attempt is self:  # urllib3 hands it to the next request once the body has been read
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)

    def __enter__(self) -> None:
        self._token = self.current.set(self)

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        self.current.reset(self._token)
        self._watching.close()
        if self._expired or (error is not None and isinstance(_root_cause(error), TimeoutError)):
            raise TimeoutError(f"no complete response within {TIMEOUT:g} s")


def _close_late_socket(opening: Future[socket.socket]) -> None:
    if opening.exception() is None:
        opening.result().close()


class _Connection(HTTPConnection):
    """An HTTP connection whose socket is shut down when the current `_Attempt` reaches its deadline."""

    attempt: _Attempt | None = None  # the latest one on the open socket

    def _new_conn(self) -> socket.socket:
        """Open the socket, and watch it before a proxy's tunnel and TLS are set up on it."""
        attempt = _Attempt.current.get()
        sock = attempt.open(super()._new_conn)
        attempt.watch(self, sock)
        return sock

    def request(self, *args: Any, **kwargs: Any) -> None:  # type: ignore[override]
        attempt = _Attempt.current.get()
        if self.is_closed:
            self.connect()
        elif self.attempt is not attempt:
            attempt.reused = True
            attempt.watch(self, self.sock)
        super().request(*args, **kwargs)


class _TlsConnection(_Connection, HTTPSConnection):
    """A `_Connection` with TLS, which checks the certificate as far as the SSL context requires."""

    def connect(self) -> None:
        super().connect()
        self.is_verified = True  # or urllib3 warns about a kubeconfig's explicit insecure-skip-tls-verify


class _ResponseStream(io.RawIOBase):
    """A stream over a response's body, whose reads return as soon as some bytes are available."""

    def __init__(self, response: BaseHTTPResponse) -> None:
        self._response = response

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._response.read1(len(buffer))
        buffer[: len(data)] = data
        return len(data)


def plant_token() -> str:
    """Return the bearer token in PLANT_TOKEN, or an empty string."""
    return os.environ.get("PLANT_TOKEN", "").strip()


def find_proxy(url: str) -> str:
    """Return the environment's proxy for ``url``; empty for loopback and NO_PROXY's hosts and networks."""
    target = urlsplit(url)
    proxies = getproxies()
    host = (target.hostname or "").rstrip(".")
    if _is_loopback(host) or host.endswith(".localhost") or proxy_bypass(target.netloc):
        return ""
    return "" if _is_within(host, *proxies.get("no", "").split(",")) else proxies.get(target.scheme, "")


def _is_loopback(host: str) -> bool:
    """Return whether traffic to a host name or IP address stays on this machine."""
    return host == "localhost" or _is_within(host, "127.0.0.0/8", "::1", "::ffff:127.0.0.0/104")


def _is_within(host: str, *networks: str) -> bool:
    for network in networks:
        with contextlib.suppress(ValueError):  # the host or the entry is a name, not an IP address
            if ipaddress.ip_address(host) in ipaddress.ip_network(network.strip(), strict=False):
                return True
    return False


def _parse_url(url: str, label: str) -> SplitResult:
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0:
            return parts
    raise PlantError(f"{label} must look like http://HOST:PORT/PATH, got {redact(url).rpartition('@')[2]!r}")


def _url_host(url: SplitResult) -> str:
    host = str(url.hostname)
    return f"[{host}]" if ":" in host else host


def _proxy_auth_headers(proxy: SplitResult) -> dict[str, str]:
    """Return the Proxy-Authorization header for the credentials in a proxy URL, if it has any."""
    if proxy.username is None:
        return {}
    pair = f"{unquote(proxy.username)}:{unquote(proxy.password or '')}"
    return {"Proxy-Authorization": f"Basic {b64encode(pair.encode()).decode()}"}  # UTF-8, unlike make_headers


def _parse_retry_after(header: str) -> float:
    """Return the seconds to wait according to a Retry-After header; 0 if the header is missing or invalid."""
    try:
        return min(RETRY.parse_retry_after(header), MAX_RETRY_AFTER)
    except InvalidHeader, ValueError, OverflowError:
        return 0.0


def _root_cause(error: BaseException) -> BaseException:
    """Return the socket, TLS or protocol error that urllib3 wrapped in ``error``, or else ``error``."""
    if isinstance(error, HTTPError):
        for inner in (*error.args, error.__cause__):
            if isinstance(inner, BaseException):
                return _root_cause(inner)
    return error
