"""TCP connections between every two members of a group, and the exchange of bytes over them.

The calling thread does all the work. A transport with threads of its own, such as torch's Gloo, spends
milliseconds on each exchange waiting for them to be scheduled, because training keeps every core busy.

Members sign their greetings with the group's secret; nothing is encrypted. A member listens only between
sampling and learning, and only on the address of its Ray node, which is loopback for a local Ray instance.
"""

import hmac
import ipaddress
import os
import selectors
import socket
import struct
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress

import numpy as np
import psutil

from camac_dra.utils.errors import ConfigurationError

Address = tuple[str, int]  # host and port
INTERFACE_VARIABLE = "GLOO_SOCKET_IFNAME"  # the one that torch.distributed reads

_NUMBER = struct.Struct("<Q")  # the length of a message in bytes
_SIGNATURE_SIZE = 32  # bytes
# Unlike epoll, poll needs no system calls to register a socket. Windows has only select.
_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


def open_listener(host: str) -> socket.socket:
    """Return a socket that listens on a free port of the address ``host``."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return socket.create_server((host, 0), family=family, backlog=socket.SOMAXCONN)


def listening_address(host: str) -> str:
    """Return the only address on which a worker listens, which is normally its Ray address ``host``.

    On a cluster, the first interface that the user has named in ``GLOO_SOCKET_IFNAME`` takes precedence.

    Raises:
        ConfigurationError: this machine does not have that address or interface.
    """
    is_loopback = ipaddress.ip_address(socket.getaddrinfo(host, None)[0][4][0]).is_loopback
    interface = "" if is_loopback else os.environ.get(INTERFACE_VARIABLE, "").partition(",")[0]
    try:
        address = _first_address(interface) if interface else host
        open_listener(address).close()
    except OSError as error:
        wanted = f"the interface {interface}" if interface else f"its Ray address {host}"
        raise ConfigurationError(
            f"{socket.gethostname()} cannot listen on {wanted}. Set {INTERFACE_VARIABLE} to the interface "
            "that reaches the other nodes before you run `ray start`"
        ) from error
    return address


def interface_of(host: str) -> str | None:
    """Return the name of the network interface that has the address ``host``, if there is one."""
    interfaces = psutil.net_if_addrs()
    return next((name for name in interfaces if any(each.address == host for each in interfaces[name])), None)


def _first_address(interface: str) -> str:
    for entry in psutil.net_if_addrs().get(interface, ()):
        if entry.family in (socket.AF_INET, socket.AF_INET6):
            return str(entry.address)
    raise OSError(f"{interface} has no IP address")


def connect(
    listener: socket.socket, addresses: Sequence[Address], rank: int, timeout: float, secret: bytes
) -> dict[int, socket.socket]:
    """Return a non-blocking connection to each other member, given all listeners' addresses by rank.

    Raises:
        OSError: a member cannot be reached, or has not appeared after ``timeout`` seconds. Or a connection
            comes from someone without the ``secret``.
    """

    def sign(sender: int, receiver: int) -> bytes:
        return hmac.digest(secret, f"{sender} to {receiver}".encode(), "sha256")

    connections = {}
    with ExitStack() as on_failure:
        listener.settimeout(timeout)
        for peer in range(rank):
            connections[peer] = on_failure.enter_context(socket.create_connection(addresses[peer], timeout))
            connections[peer].sendall(sign(rank, peer))
        awaited = {sign(peer, rank): peer for peer in range(rank + 1, len(addresses))}
        while awaited:
            connection = on_failure.enter_context(listener.accept()[0])
            connection.settimeout(timeout)
            greeting = connection.recv(_SIGNATURE_SIZE)
            if greeting not in awaited:
                raise ConnectionError("a connection came from outside the group")
            connections[awaited.pop(greeting)] = connection
        for connection in connections.values():
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.setblocking(False)
        on_failure.pop_all()
    return connections


def exchange(outgoing: Mapping[socket.socket, np.ndarray], timeout: float) -> list[np.ndarray]:
    """Send one uint8 vector over each connection, and return the one that arrives on each, in that order.

    All connections send and receive at once, so messages of any size cannot deadlock.

    Raises:
        OSError: a connection was closed, or none has made progress for ``timeout`` seconds.
    """
    transfers = [_Transfer(connection, data) for connection, data in outgoing.items()]
    with _Selector() as selector:
        for connection, transfer in zip(outgoing, transfers, strict=True):
            if events := transfer.advance():
                selector.register(connection, events, transfer)
        while selector.get_map():
            ready = selector.select(timeout)
            if not ready:
                raise TimeoutError(f"a peer stayed silent beyond the timeout of {timeout:.0f} s")
            for key, _ in ready:
                if events := key.data.advance():
                    selector.modify(key.fileobj, events, key.data)
                else:
                    selector.unregister(key.fileobj)
    return [transfer.received for transfer in transfers]


class _Transfer:
    """One message in each direction of a connection. Each is preceded by its length."""

    def __init__(self, connection: socket.socket, data: np.ndarray) -> None:
        self._connection = connection
        parts = (memoryview(_NUMBER.pack(len(data))), data.data)
        self._unsent = deque(part for part in parts if part)
        self._has_length = False
        self.received = np.empty(_NUMBER.size, np.uint8)  # first the length, then the message
        self._missing = self.received.data

    def advance(self) -> int:
        """Move as many bytes as possible without blocking, and return the selector events to wait for."""
        try:
            with suppress(BlockingIOError):
                self._send()
            with suppress(BlockingIOError):
                self._receive()
        except (ConnectionError, EOFError) as error:  # the kind depends on when the peer left
            raise ConnectionError("connection closed by peer") from error
        writing = selectors.EVENT_WRITE if self._unsent else 0
        reading = selectors.EVENT_READ if self._missing else 0
        return writing | reading

    def _send(self) -> None:
        while self._unsent:
            self._unsent[0] = self._unsent[0][self._connection.send(self._unsent[0]) :]
            if not self._unsent[0]:
                self._unsent.popleft()

    def _receive(self) -> None:
        while self._missing:
            count = self._connection.recv_into(self._missing)
            if not count:
                raise EOFError
            self._missing = self._missing[count:]
            if not self._missing and not self._has_length:
                self._has_length = True
                self.received = np.empty(_NUMBER.unpack(self.received.data), np.uint8)
                self._missing = self.received.data
