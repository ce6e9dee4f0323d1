"""A Unix socket to a shard on the same Linux machine, at a fraction of the CPU time of a call through Ray.

It carries only `ShardActor.exchange`, which agents call in every round of a decision. The socket has an
abstract name, so it opens no port and leaves no file. Requests and replies are pickles; both ends therefore
refuse a process of another user.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
import sys
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing, suppress

_LENGTH = struct.Struct("<Q")  # precedes each request and reply
_CREDENTIALS = struct.Struct("iII")  # process, user and group
_CHECK_SECONDS = 0.1
_TRANSFER_SECONDS = 0.25  # for the rest of a reply that has begun to arrive
_MAX_IDLE = 8  # connections
_MAX_REQUEST_BYTES = 2**16  # fits the socket's buffer, so that a frozen shard blocks no sender


async def serve(incarnation: str, answer: Callable[[bytes], Awaitable[bytes]]) -> asyncio.Server | None:
    """Start to answer the requests for a shard, or return None if this system has no such sockets."""

    async def serve_client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError):
            _check_user(writer.get_extra_info("socket"))
            while True:
                (length,) = _LENGTH.unpack(await reader.readexactly(_LENGTH.size))
                reply = await answer(await reader.readexactly(length))
                writer.write(_LENGTH.pack(len(reply)) + reply)
                await writer.drain()

    if sys.platform == "linux":
        with suppress(OSError):
            return await asyncio.start_unix_server(serve_client, _address(incarnation))
    return None


class ShardSockets:
    """A process's connections to one shard, one for each request in flight. Thread-safe."""

    def __init__(self, stop: threading.Event) -> None:
        """Start without connections. Setting ``stop`` ends all waits."""
        self._stop = stop
        self._idle: deque[socket.socket] = deque()

    def send(self, incarnation: str, request: bytes) -> socket.socket | None:
        """Send a request without blocking, and return its connection, or None if Ray must carry it."""
        if sys.platform != "linux" or len(request) > _MAX_REQUEST_BYTES:
            return None
        with suppress(OSError), ExitStack() as on_failure:
            try:
                connection = on_failure.enter_context(self._idle.pop())
            except IndexError:
                connection = on_failure.enter_context(socket.socket(socket.AF_UNIX))
                connection.setblocking(False)
                connection.connect(_address(incarnation))
                _check_user(connection)
            connection.sendall(_LENGTH.pack(len(request)) + request, socket.MSG_NOSIGNAL)
            on_failure.pop_all()
            return connection
        return None

    def receive(self, connection: socket.socket, deadline: float) -> bytearray | None:
        """Return the reply to `send`, or None if the shard has died or missed the monotonic ``deadline``."""
        with suppress(OSError), ExitStack() as unless_reused:
            unless_reused.enter_context(connection)  # a late reply must not answer another request
            (length,) = _LENGTH.unpack(self._read(connection, _LENGTH.size, deadline))
            # Another shard may have used up the time, while this one waited for room in the buffer.
            reply = self._read(connection, length, max(deadline, time.monotonic() + _TRANSFER_SECONDS))
            connection.setblocking(False)
            if len(self._idle) < _MAX_IDLE:
                unless_reused.pop_all()
                self._idle.append(connection)
            if self._stop.is_set():
                self.close()
            return reply
        return None

    def close(self) -> None:
        """Close the idle connections."""
        with suppress(IndexError):
            while True:
                self._idle.pop().close()

    def _read(self, connection: socket.socket, length: int, deadline: float) -> bytearray:
        data = bytearray(length)
        missing = memoryview(data)
        while missing:
            remaining = 0.0 if self._stop.is_set() else max(deadline - time.monotonic(), 0.0)
            connection.settimeout(min(remaining, _CHECK_SECONDS))
            with suppress(TimeoutError):  # a timeout of zero raises `BlockingIOError` instead
                count = connection.recv_into(missing)
                if not count:
                    raise ConnectionError("the shard has closed the connection")
                missing = missing[count:]
        return data


def _address(incarnation: str) -> str:
    return f"\0camac-dra-bus-{incarnation}"


def _check_user(connection: socket.socket) -> None:
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    _, user, _ = _CREDENTIALS.unpack(credentials)
    if user != os.geteuid():
        raise PermissionError(f"the peer belongs to user {user}")
