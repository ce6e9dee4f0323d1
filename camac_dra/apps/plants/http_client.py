"""A JSON client for plants, built on urllib3.

Every request has a total deadline, from the name lookup to the last byte, and every response a size limit.
Redirects are never followed, so grants and tokens reach only the configured server. Credentials leave this
machine only over HTTPS, and messages show no part of a URL that may hold a key.
"""

import contextlib
import ipaddress
import json
import os
import socket
import ssl
import threading
import time
import weakref
from base64 import b64encode
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from http.client import HTTPException
from typing import Any
from urllib.parse import unquote_to_bytes, urlsplit
from urllib.request import getproxies, proxy_bypass

from urllib3 import BaseHTTPResponse, Retry
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import HTTPError, InvalidHeader, MaxRetryError
from urllib3.util import Url, parse_url

from camac_dra.utils.errors import PlantError
from camac_dra.utils.time_limit import in_thread
from camac_dra.utils.urls import keys_in, redact

TIMEOUT = 10.0  # seconds per request, including retries
MAX_RESPONSE_BYTES = 2**26  # per response
RETRY = Retry(total=3, status_forcelist=(429, 500, 502, 503, 504), allowed_methods=None, backoff_factor=0.2)
MAX_RETRY_AFTER = 120.0  # seconds: the cap on Retry-After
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
        if self._target.auth is not None or self._target.query:
            raise PlantError(
                f"{self.url}: the URL must not include a user name or a query. To authenticate, set the "
                "environment variable PLANT_TOKEN to a bearer token"
            )
        self._tls = (tls or ssl.create_default_context()) if self._target.scheme == "https" else None
        self._server_name = server_name or _host(self._target)
        proxy = proxy or find_proxy(self._target.url)
        self._proxy = (
            _parse_url(proxy if "://" in proxy else f"http://{proxy}", "the proxy") if proxy else None
        )
        if self._proxy is not None and self._proxy.scheme != "http":
            raise PlantError(
                f"cannot use the proxy configured for {self.url}: the proxy's URL must start with http://, "
                f"not {self._proxy.scheme}://"
            )
        self._idle: deque[HTTPConnection] = deque()  # at most one for each concurrent request
        weakref.finalize(self, _close_all, self._idle)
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
        stays_local = self._proxy is None and _is_loopback(_host(self._target))
        if (has_token or keys_in(path)) and self._tls is None and not stays_local:
            secret = self._token_name if has_token else "the key in the URL"
            raise PlantError(f"{self.url}: {secret} would be sent in clear text. Use https://")
        values = "".join(headers.values())
        if not (values.isascii() and values.isprintable()):  # http.client would quote them in its error
            raise PlantError(f"{self.url}: the authentication token must be one line of ASCII characters")
        data = None if body is None else json.dumps(body).encode()
        request = _Request(method, path, data, headers, time.monotonic() + TIMEOUT, on_line, on_status)
        # `RETRY` is applied here because urllib3's pools would sleep past the deadline, drain bodies of any
        # size, and forget Retry-After between requests.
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
        _close_all(self._idle)

    def _send(self, request: _Request) -> HttpResponse:
        """Send a request, and once more if a reused keep-alive connection turns out to be broken."""
        try:
            if (connection := _take_open(self._idle)) is not None:
                try:
                    return self._exchange(connection, request)
                except _TRANSPORT_ERRORS as error:
                    if not isinstance(_root_cause(error), ConnectionError | ssl.SSLError):
                        raise
                self.close()
            return self._exchange(self._connect(request.deadline), request)
        except _TRANSPORT_ERRORS as error:
            self.close()  # the other connections are probably broken too
            cause = _root_cause(error)
            reason = f"no complete response within {TIMEOUT:g} s" if type(cause) is TimeoutError else cause
            via = f" through the proxy {self._proxy.host}" if self._proxy else ""
            raise PlantError(
                f"{self._display_url(request.path)}: the request{via} failed with "
                f"{type(cause).__name__}: {reason}"
            ) from None

    def _connect(self, deadline: float) -> HTTPConnection:
        """Return a new connection. It is opened in a thread, since a name lookup has no timeout."""
        peer = self._proxy or self._target
        address = _host(peer), peer.port or (443 if peer.scheme == "https" else 80)
        if self._tls is None:
            connection = HTTPConnection(*address, timeout=TIMEOUT)
        else:
            connection = HTTPSConnection(
                *address, timeout=TIMEOUT, ssl_context=self._tls, server_hostname=self._server_name
            )
            if self._proxy is not None:
                login = _proxy_auth_headers(self._proxy)
                connection.set_tunnel(str(self._target.host), self._target.port or 443, login)
        opening = in_thread(connection.connect)
        try:
            opening.result(deadline - time.monotonic())
        except BaseException:
            _shut_down(connection.sock)  # ends a proxy's tunnel; `TIMEOUT` ends a TLS handshake
            opening.add_done_callback(lambda _: connection.close())
            raise
        return connection

    def _exchange(self, connection: HTTPConnection, request: _Request) -> HttpResponse:
        """Send one request and read its response. Keep the connection only if that succeeds."""
        url = self._display_url(request.path)
        try:
            with (
                _time_limit(connection.sock, request.deadline),
                contextlib.closing(self._begin(connection, request)) as response,
            ):
                if request.on_status is not None:
                    request.on_status(response.status)
                body = _read_body(response, url, request.on_line if response.status == 200 else None)
        except BaseException:
            connection.close()
            raise
        self._idle.append(connection)
        retry_after = _parse_retry_after(response.headers.get("Retry-After", ""))
        secrets = [value.rpartition(" ")[2] for name, value in request.headers.items() if name not in _PUBLIC]
        for secret in (*secrets, *keys_in(request.path)):  # errors quote answers, which may repeat them
            body = body.replace(secret.encode(), b"...") if len(secret) >= _MIN_SECRET_LENGTH else body
        return HttpResponse(url, response.status, response.reason or "", body, retry_after)

    def _begin(self, connection: HTTPConnection, request: _Request) -> BaseHTTPResponse:
        """Send a request and return the response with its body unread."""
        path = parse_url(self._target.url + request.path).request_uri  # percent-encoded
        headers = {**request.headers, "Host": str(self._target.netloc)}
        if self._proxy is not None and self._tls is None:
            path = f"http://{self._target.netloc}{path}"
            headers |= _proxy_auth_headers(self._proxy)
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):  # the server may have answered early
            connection.request(request.method, path, request.data, headers, preload_content=False)
        return connection.getresponse()

    def _display_url(self, path: str) -> str:
        return self.url + path.partition("?")[0] if self._show_paths else self.url


@contextlib.contextmanager
def _time_limit(sock: socket.socket, deadline: float) -> Iterator[None]:
    """Shut down the socket if the deadline passes; the ``with`` block then raises `TimeoutError`.

    urllib3's own timeouts are not sufficient. They apply to each read separately, so they never expire while
    a server keeps sending a few bytes at a time.
    """
    expired = threading.Event()
    # A duplicate stays valid when the response closes the socket, and bypasses TLS, which is not thread-safe.
    duplicate = socket.fromfd(sock.fileno(), sock.family, sock.type)

    def expire() -> None:
        expired.set()
        _shut_down(duplicate)

    timer = threading.Timer(deadline - time.monotonic(), expire)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        duplicate.close()
        if expired.is_set():
            raise TimeoutError


def _shut_down(sock: socket.socket | None) -> None:
    if sock is not None:
        with contextlib.suppress(OSError):  # already closed
            sock.shutdown(socket.SHUT_RDWR)


def _take_open(idle: deque[HTTPConnection]) -> HTTPConnection | None:
    """Remove and return the latest idle connection that the server has not closed, if there is one."""
    with contextlib.suppress(IndexError):
        while not (connection := idle.pop()).is_connected:
            connection.close()
        return connection
    return None


def _close_all(idle: deque[HTTPConnection]) -> None:
    while (connection := _take_open(idle)) is not None:
        connection.close()


def _read_body(response: BaseHTTPResponse, url: str, on_line: Callable[[bytes], None] | None) -> bytes:
    """Return a response's body, or else pass it to ``on_line``, with the size limit on each line."""
    body = bytearray()
    # Never decompress, so a small body cannot outgrow the size limit.
    while data := response.read1(2**16, decode_content=False):
        body += data
        if len(body) > MAX_RESPONSE_BYTES:
            raise PlantError(f"{url}: the response exceeds the limit of {MAX_RESPONSE_BYTES} bytes")
        if on_line is not None and b"\n" in data:
            *lines, body = body.split(b"\n")
            for line in lines:
                on_line(bytes(line) + b"\n")
    if on_line is not None and body:
        on_line(bytes(body))
        body.clear()
    return bytes(body)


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


def _parse_url(url: str, label: str) -> Url:
    with contextlib.suppress(ValueError):
        parts = parse_url(url)
        if parts.scheme in ("http", "https") and parts.host and parts.port != 0:
            return parts._replace(query=parts.query or None, fragment=None)
    raise PlantError(f"{label} must look like http://HOST:PORT/PATH, got {redact(url).rpartition('@')[2]!r}")


def _host(url: Url) -> str:
    return str(url.host).strip("[]")


def _proxy_auth_headers(proxy: Url) -> dict[str, str]:
    """Return the Proxy-Authorization header for the credentials in a proxy URL, if it has any."""
    if proxy.auth is None:
        return {}
    pair = unquote_to_bytes(proxy.auth if ":" in proxy.auth else f"{proxy.auth}:")
    return {"Proxy-Authorization": f"Basic {b64encode(pair).decode()}"}  # UTF-8, unlike make_headers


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
