"""JSON over HTTP for plants: every request has a deadline, every answer a size limit, and no redirect is
followed, so grants and tokens go only where the user said.
"""

from __future__ import annotations

import contextlib
import ipaddress
import json
import os
import socket
import ssl
import threading
import time
from base64 import b64encode
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from email.utils import mktime_tz, parsedate_tz
from functools import partial
from http.client import HTTPConnection, HTTPException, IncompleteRead
from typing import Any
from urllib.parse import SplitResult, unquote, urlsplit
from urllib.request import getproxies, proxy_bypass

from camac_dra.utils.errors import PlantError

TIMEOUT = 10.0  # seconds for a request, retries included
MOST_BYTES = 2**26  # of an answer
BUSY = (429, 500, 502, 503, 504)  # statuses that are worth a retry
PAUSES = (0.2, 0.4, 0.8)  # seconds before each retry, unless Retry-After asks for more
LONGEST_PAUSE = 120.0  # seconds: a longer Retry-After is cut to this


@dataclass(frozen=True, slots=True)
class _Request:
    method: str
    path: str
    data: bytes | None
    headers: dict[str, str]
    deadline: float
    each_line: Callable[[bytes], None] | None


@dataclass(frozen=True, slots=True)
class Answer:
    """A complete HTTP response."""

    url: str
    status: int
    reason: str
    body: bytes
    retry_after: float  # seconds; 0 without the header

    def json(self) -> Any:
        """Return the body, ``{}`` if it is empty; raise `PlantError` if it is not JSON."""
        try:
            return json.loads(self.body or b"{}")
        except (ValueError, RecursionError):
            start = self.body[:60].decode(errors="replace")
            raise PlantError(f"{self.url}: must answer with JSON, got {start!r}") from None


class Client:
    """Requests to one server, over connections that are kept open. Threads may share it."""

    def __init__(
        self, url: str, tls: ssl.SSLContext | None = None, server_name: str = "", proxy: str = ""
    ) -> None:
        """Prepare requests to paths below ``url``; raise `PlantError` if it is not an HTTP address.

        Args:
            tls: for https; None: trust the system's authorities.
            server_name: expected in the certificate; empty: the host of ``url``.
            proxy: address of an HTTP proxy; empty: as `proxy_for` says.
        """
        self.url = url.rstrip("/")
        self._target = _parsed(self.url, "the address")
        if self._target.username is not None:
            raise PlantError(f"{self._target.hostname}: the address must have no user name; set PLANT_TOKEN")
        self._tls = (tls or ssl.create_default_context()) if self._target.scheme == "https" else None
        self._server_name = server_name or self._target.hostname
        proxy = proxy or proxy_for(self.url)
        self._proxy = _parsed(proxy if "://" in proxy else f"http://{proxy}", "the proxy") if proxy else None
        if self._proxy is not None and self._proxy.scheme != "http":
            raise PlantError(f"the proxy for {self.url} must start with http://, got {self._proxy.scheme}://")
        self._idle: deque[HTTPConnection] = deque()
        self._refusal: tuple[float, Answer] | None = None  # the last Retry-After: when it ends, who sent it

    def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        token: str = "",
        kind: str = "application/json",
        each_line: Callable[[bytes], None] | None = None,
    ) -> Answer:
        """Return the answer, whatever its status. The request must be safe to repeat.

        `BUSY` statuses are retried. Until a Retry-After has passed nothing is sent: the call waits, or
        returns that answer again if the wait would outlast its deadline.

        Args:
            each_line: is given the lines of an answer with status 200 as they arrive; its body is then empty.

        Raises:
            PlantError: there is no complete answer within `TIMEOUT` seconds and `MOST_BYTES`.
        """
        headers = {"Content-Type": kind, "Accept": "application/json", "User-Agent": "camac-dra"}
        if not (token.isascii() and token.isprintable()):  # http.client would quote it in its error
            raise PlantError(f"{self.url}: the token must be one line of ASCII characters")
        if token:
            headers["Authorization"] = f"Bearer {token}"
        data = None if body is None else json.dumps(body).encode()
        deadline = time.monotonic() + TIMEOUT
        for pause in (0.0, *PAUSES):
            start = time.monotonic() + pause
            if (refusal := self._refusal) is not None and (start := max(start, refusal[0])) >= deadline:
                return refusal[1]
            time.sleep(max(0.0, start - time.monotonic()))
            answer = self._send(_Request(method, path, data, headers, deadline, each_line))
            if answer.status not in BUSY:
                break
            self._refusal = time.monotonic() + answer.retry_after, answer
        return answer

    def close(self) -> None:
        """Close idle connections; a later request opens a new one."""
        while (connection := self._reused()) is not None:
            connection.close()

    def _reused(self) -> HTTPConnection | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    def _send(self, request: _Request) -> Answer:
        try:
            if (connection := self._reused()) is not None:
                with contextlib.suppress(ConnectionError, ssl.SSLError):  # the server may have closed it
                    return self._exchange(connection, request)
            return self._exchange(self._connection(), request)
        except (OSError, ValueError, HTTPException) as error:
            self.close()  # the others are probably broken too
            via = f" through the proxy {self._proxy.hostname}" if self._proxy else ""
            raise PlantError(
                f"{self._shown(request.path)}: must answer with JSON{via}, "
                f"got {type(error).__name__}: {error}"
            ) from None

    def _connection(self) -> HTTPConnection:
        """Return a connection that is not open yet."""
        host = str(self._target.hostname)
        port = self._target.port or (443 if self._tls else 80)
        if self._proxy is None:
            return HTTPConnection(host, port, TIMEOUT)
        connection = HTTPConnection(str(self._proxy.hostname), self._proxy.port or 80, TIMEOUT)
        if self._tls is not None:
            connection.set_tunnel(host, port, _login(self._proxy))
        return connection

    def _connect(self, connection: HTTPConnection) -> socket.socket:
        connection.connect()
        if self._tls is not None:
            connection.sock = self._tls.wrap_socket(connection.sock, server_hostname=self._server_name)
        return connection.sock

    def _exchange(self, connection: HTTPConnection, request: _Request) -> Answer:
        """Send one request and read its answer; the connection ends up closed or idle."""
        path = request.path
        target = self._target.path + path
        headers = {**request.headers, "Host": self._target.netloc}
        if self._proxy is not None and self._tls is None:
            target = self.url + path
            headers = {**headers, **_login(self._proxy)}
        with contextlib.ExitStack() as on_error:
            on_error.callback(connection.close)
            with _Deadline(connection.sock or self._connect(connection), request.deadline):
                connection.request(request.method, target, request.data, headers)
                with connection.getresponse() as response:
                    if request.each_line is not None and response.status == 200:
                        for line in iter(partial(response.readline, MOST_BYTES), b""):
                            request.each_line(line)
                    body = response.read(MOST_BYTES + 1)
            if len(body) > MOST_BYTES:
                raise PlantError(f"{self._shown(path)}: must answer with at most {MOST_BYTES} bytes")
            if response.length:
                raise IncompleteRead(body, response.length)
            on_error.pop_all()
        self._idle.append(connection)
        pause = _seconds(response.getheader("Retry-After", ""))
        return Answer(self._shown(path), response.status, response.reason, body, pause)

    def _shown(self, path: str) -> str:
        return self.url + path.partition("?")[0]


class _Deadline:
    """Shuts a socket down at a deadline: its own timeout starts anew with every byte that trickles in."""

    def __init__(self, connected: socket.socket, deadline: float) -> None:
        self._socket = connected
        self._passed = False
        self._timer = threading.Timer(deadline - time.monotonic(), self._cut)
        self._timer.daemon = True

    def _cut(self) -> None:
        self._passed = True
        with contextlib.suppress(OSError):
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)  # below TLS, which is not thread-safe

    def __enter__(self) -> None:
        self._timer.start()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._timer.cancel()
        if self._passed or kind is TimeoutError:
            raise TimeoutError(f"no whole answer within {TIMEOUT:g} s")


def plant_token() -> str:
    """Return the bearer token in PLANT_TOKEN, or an empty string."""
    return os.environ.get("PLANT_TOKEN", "").strip()


def proxy_for(url: str) -> str:
    """Return the environment's proxy for ``url``, or an empty string.

    Loopback never has one, nor has what NO_PROXY lists: hosts, domains, or networks such as 10.0.0.0/8.
    """
    target = urlsplit(url)
    proxies = getproxies()
    host = (target.hostname or "").rstrip(".")
    if host.rpartition(".")[2] == "localhost" or proxy_bypass(target.netloc):
        return ""
    for network in ("127.0.0.0/8", "::1", "::ffff:127.0.0.0/104", *proxies.get("no", "").split(",")):
        with contextlib.suppress(ValueError):  # one of the two is a name
            if ipaddress.ip_address(host) in ipaddress.ip_network(network.strip(), strict=False):
                return ""
    return proxies.get(target.scheme, "")


def _parsed(url: str, what: str) -> SplitResult:
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0:
            return parts
    raise PlantError(f"{what} must look like http://HOST:PORT/PATH, got {url.rpartition('@')[2]!r}")


def _login(proxy: SplitResult) -> dict[str, str]:
    """Return the header for the user name and password in a proxy's address, if it has them."""
    if proxy.username is None:
        return {}
    pair = f"{unquote(proxy.username)}:{unquote(proxy.password or '')}"
    return {"Proxy-Authorization": f"Basic {b64encode(pair.encode()).decode()}"}


def _seconds(retry_after: str) -> float:
    """Return the pause that a Retry-After header asks for, as seconds or as a date; 0 if it is neither."""
    try:
        date = parsedate_tz(retry_after)
        seconds = int(retry_after) if date is None else mktime_tz(date) - time.time()
    except (ValueError, OverflowError):
        return 0.0
    return min(max(seconds, 0.0), LONGEST_PAUSE)
