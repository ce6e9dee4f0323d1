"""A Unix socket to an actor on the same Linux machine, at a fraction of the CPU time of a call through Ray.

It carries only the calls of every decision: to the agents' processes, and from them to the bus's shards. The
socket has an abstract name, so it opens no port and leaves no file. Requests and replies are pickles; both
ends therefore refuse a process of another user.
"""

from __future__ import annotations

import asyncio
import math
import os
import select
import socket
import struct
import sys
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from weakref import WeakSet

_LENGTH = struct.Struct("<Q")  # precedes each request and reply
_CREDENTIALS = struct.Struct("iII")  # process, user and group
_CHECK_SECONDS = 0.1
_TRANSFER_SECONDS = 0.25  # for the next part of a reply that has begun to arrive
_MAX_IDLE = 8  # connections
_MAX_REQUEST_BYTES = 2**17  # fits the socket's buffer, so that a frozen actor blocks no sender

_uninherited: WeakSet[socket.socket] = WeakSet()  # closed in a forked child


async def serve(name: str, answer: Callable[[bytes], Awaitable[bytes]]) -> asyncio.Server | None:
    """Start to answer any number of clients, or return None if this system has no such sockets."""

    async def converse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError):
            _check_user(writer.get_extra_info("socket"))
            while True:
                (length,) = _LENGTH.unpack(await reader.readexactly(_LENGTH.size))
                writer.write(_framed(await answer(await reader.readexactly(length))))
                await writer.drain()

    if sys.platform == "linux":
        with suppress(OSError):
            return await asyncio.start_unix_server(converse, _address(name))
    return None


def listen(name: str) -> socket.socket | None:
    """Return a listener for `serve_client`, or None if this system has no such sockets."""
    if sys.platform == "linux":
        with suppress(OSError):
            listener = socket.create_server(_address(name), family=socket.AF_UNIX)
            _uninherited.add(listener)
            listener.setblocking(True)  # whatever the process's default timeout is
            return listener
    return None


def serve_client(listener: socket.socket, answer: Callable[[bytes], bytes]) -> None:
    """Answer one client until it disconnects. An error in ``answer`` disconnects it, and is raised.

    Connections that deliver no request do not count.
    """
    has_served = False
    while not has_served:
        connection, _ = listener.accept()
        _uninherited.add(connection)
        with connection:
            for request in _requests(connection):
                has_served = True
                reply = _framed(answer(request))
                with suppress(OSError):  # the next read notices
                    connection.sendall(reply, socket.MSG_NOSIGNAL)


class Incoming:
    """A request or a reply, which may arrive in parts.

    Attributes:
        data: the message, once it is complete.
        has_failed: whether the connection ended before the message did.
    """

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self.data: bytes | None = None
        self.has_failed = False
        self._buffer = bytearray(_LENGTH.size)
        self._filled = 0
        self._has_length = False

    @property
    def is_over(self) -> bool:
        """Whether the message is complete or has failed."""
        return self.data is not None or self.has_failed

    def read(self) -> None:
        """Read until the message is over or, on a non-blocking connection, until no data is left."""
        try:
            self._fill()
            if not self._has_length:
                (length,) = _LENGTH.unpack(self._buffer)
                self._buffer = bytearray(length)
                self._filled = 0
                self._has_length = True
                self._fill()
            self.data = bytes(self._buffer)
        except BlockingIOError:
            pass
        except OSError:
            self.has_failed = True

    def _fill(self) -> None:
        while self._filled < len(self._buffer):
            count = self.connection.recv_into(memoryview(self._buffer)[self._filled :])
            if not count:
                raise ConnectionError("the peer has closed the connection")
            self._filled += count


def await_replies(replies: Iterable[Incoming], deadline: float, transfer_deadline: float = 0.0) -> None:
    """Read replies until all are over, or until the monotonic ``deadline``. A later call continues them.

    A large reply arrives only while it is read. As long as parts keep coming, the wait may therefore go on
    until ``transfer_deadline``.
    """
    pending = {reply.connection.fileno(): reply for reply in replies if not reply.is_over}
    if not pending:  # Windows has no `poll`
        return
    poll = select.poll()
    for descriptor in pending:
        poll.register(descriptor, select.POLLIN)
    while pending:
        remaining = max(deadline - time.monotonic(), 0.0)
        for descriptor, _ in poll.poll(math.ceil(1000.0 * min(remaining, _CHECK_SECONDS))):
            pending[descriptor].read()
            if pending[descriptor].is_over:
                poll.unregister(descriptor)
                del pending[descriptor]
            else:
                deadline = max(deadline, min(time.monotonic() + _TRANSFER_SECONDS, transfer_deadline))
        if not remaining and time.monotonic() >= deadline:
            return


class LocalSockets:
    """A process's connections to one actor, one for each request in flight. Thread-safe."""

    def __init__(self, stop: threading.Event | None = None) -> None:
        """Start without connections. Setting ``stop`` ends all waits in `receive`."""
        self._stop = stop or threading.Event()
        self._idle: deque[socket.socket] = deque()

    def send(self, name: str, request: bytes) -> Incoming | None:
        """Send a request without blocking, and return its coming reply, or None if Ray must carry it.

        Pass the reply to `receive`, or to `await_replies` and then to `release`.
        """
        if sys.platform != "linux" or len(request) > _MAX_REQUEST_BYTES:
            return None
        with suppress(OSError), ExitStack() as on_failure:
            try:
                connection = on_failure.enter_context(self._idle.pop())
            except IndexError:
                connection = on_failure.enter_context(socket.socket(socket.AF_UNIX))
                _uninherited.add(connection)
                connection.setblocking(False)
                connection.connect(_address(name))
                _check_user(connection)
            connection.sendall(_framed(request), socket.MSG_NOSIGNAL)
            on_failure.pop_all()
            return Incoming(connection)
        return None

    def receive(self, reply: Incoming, deadline: float) -> bytes | None:
        """Return a reply's data, or None if the actor has died or missed the monotonic ``deadline``."""
        try:
            while not reply.is_over and not self._stop.is_set() and time.monotonic() < deadline:
                await_replies([reply], min(deadline, time.monotonic() + _CHECK_SECONDS))
            # Another actor may have used up the time, while this one waited for room in the buffer.
            await_replies([reply], deadline=0.0, transfer_deadline=time.monotonic() + _TRANSFER_SECONDS)
        finally:
            self.release(reply)
        return reply.data

    def release(self, reply: Incoming) -> None:
        """Reuse a reply's connection, or close it, so that a late reply answers no other request."""
        if reply.data is not None and len(self._idle) < _MAX_IDLE:
            self._idle.append(reply.connection)
        else:
            reply.connection.close()
        if self._stop.is_set():
            self.close()

    def close(self) -> None:
        """Close the idle connections."""
        with suppress(IndexError):
            while True:
                self._idle.pop().close()


def _requests(connection: socket.socket) -> Iterator[bytes]:
    """Yield a client's requests until it disconnects; none if it belongs to another user."""
    with suppress(OSError):
        connection.setblocking(True)
        _check_user(connection)
        while True:
            request = Incoming(connection)
            request.read()
            if request.data is None:
                return
            yield request.data


def _framed(message: bytes) -> bytes:
    return _LENGTH.pack(len(message)) + message


def _address(name: str) -> str:
    return f"\0camac-dra-{name}"


def _check_user(connection: socket.socket) -> None:
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    _, user, _ = _CREDENTIALS.unpack(credentials)
    if user != os.geteuid():
        raise PermissionError(f"the peer belongs to user {user}")


def _close_inherited_sockets() -> None:
    """Close a forked child's copies, which would hide the parent's disconnection or death from its peer."""
    for inherited in _uninherited:
        inherited.close()


if hasattr(os, "register_at_fork"):  # Windows does not fork
    os.register_at_fork(after_in_child=_close_inherited_sockets)
