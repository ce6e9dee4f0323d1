"""The socket to an actor on the same machine."""

import asyncio
import multiprocessing
import os
import random
import select
import signal
import socket
import sys
import threading
import time
import uuid
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from camac_dra.coordination.bus import local_socket
from camac_dra.coordination.bus.local_socket import (
    Incoming,
    LocalSockets,
    await_replies,
    listen,
    serve,
    serve_client,
)

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has abstract sockets")
DEADLINE = 60.0


class Shard:
    """A server that repeats each request a thousand times, and holds ``slow`` until the next request."""

    def __init__(self):
        self.name = uuid.uuid4().hex
        self.requests = []
        self.started = threading.Event()
        self.stop = threading.Event()
        self.sockets = LocalSockets(self.stop)
        self.is_over = False

    async def run(self):
        with closing(await serve(self.name, self.answer)):
            self.started.set()
            while not self.is_over:
                await asyncio.sleep(0.005)

    async def answer(self, request):
        self.requests.append(request)
        while self.requests == [b"slow"] and not self.is_over:
            await asyncio.sleep(0.005)
        return request * 1000

    def call(self, request, seconds=DEADLINE):
        connection = self.sockets.send(self.name, request)
        return connection and self.sockets.receive(connection, time.monotonic() + seconds)


@pytest.fixture
def shard():
    shard = Shard()
    thread = threading.Thread(target=asyncio.run, args=(shard.run(),), daemon=True)
    thread.start()
    assert shard.started.wait(DEADLINE)
    yield shard
    shard.sockets.close()
    shard.is_over = True
    thread.join(DEADLINE)


def test_each_thread_gets_its_own_whole_reply(shard):
    requests = [bytes([number]) * (1 + 50 * number) for number in range(40)]
    with ThreadPoolExecutor(4) as pool:
        for request, reply in zip(requests, pool.map(shard.call, requests), strict=True):
            assert reply == request * 1000


def test_a_late_reply_answers_no_other_request(shard):
    assert shard.call(b"slow", 0.01) is None
    assert shard.call(b"next") == b"next" * 1000


def test_a_large_reply_that_came_in_time_is_read_after_the_deadline(shard, monkeypatch):
    monkeypatch.setattr(local_socket, "_TRANSFER_SECONDS", DEADLINE)
    reply = shard.sockets.send(shard.name, bytes(8000))
    poll = select.poll()
    poll.register(reply.connection, select.POLLIN)
    assert poll.poll(1000 * DEADLINE)
    assert len(shard.sockets.receive(reply, time.monotonic())) == 8_000_000


def test_few_connections_stay_open_after_a_burst(shard):
    replies = [shard.sockets.send(shard.name, b"x") for _ in range(20)]
    assert all(shard.sockets.receive(each, time.monotonic() + DEADLINE) for each in replies)
    assert sum(each.connection.fileno() >= 0 for each in replies) == 8


def test_closing_ends_a_wait(shard):
    threading.Timer(0.05, shard.stop.set).start()
    assert shard.call(b"slow", 1e9) is None


def test_a_remote_shard_and_a_large_request_are_left_to_ray(shard):
    assert shard.sockets.send(uuid.uuid4().hex, b"x") is None
    assert shard.sockets.send(shard.name, bytes(2**17 + 1)) is None


@pytest.mark.parametrize("refusing", ["client", "server"])
@pytest.mark.parametrize("in_thread", [False, True])
def test_each_end_refuses_another_user(shard, start_thread, monkeypatch, refusing, in_thread):
    user, client = os.geteuid(), threading.get_ident()

    def own_user():
        end = "client" if threading.get_ident() == client else "server"
        return user + (end == refusing)

    if in_thread:
        shard.name = start_thread(lambda request: shard.requests.append(request) or request)
    monkeypatch.setattr(os, "geteuid", own_user)
    assert shard.call(b"x") is None
    assert not shard.requests
    monkeypatch.undo()
    assert shard.call(b"y").startswith(b"y")


@pytest.fixture
def start_thread():
    """Return a function that serves one client in a new thread, and returns the socket's name."""

    def serve_once(listener, answer):
        with listener:
            serve_client(listener, answer)

    def start(answer):
        name = uuid.uuid4().hex
        threading.Thread(target=serve_once, args=(listen(name), answer), daemon=True).start()
        return name

    return start


@pytest.fixture
def sockets():
    with closing(LocalSockets()) as sockets:
        yield sockets


def test_a_hung_actor_holds_up_no_large_reply_of_another(sockets, start_thread):
    may_answer = threading.Event()
    hung = sockets.send(start_thread(lambda request: may_answer.wait() and request), b"late")
    large = sockets.send(start_thread(lambda request: request * 8_000_000), b"x")
    waiting = threading.Thread(target=await_replies, args=([hung, large], time.monotonic() + DEADLINE))
    waiting.start()
    while not large.is_over and waiting.is_alive():
        time.sleep(0.005)
    assert (len(large.data), hung.is_over) == (8_000_000, False)
    may_answer.set()
    waiting.join()
    assert hung.data == b"late"
    for reply in (hung, large):
        sockets.release(reply)


def test_a_reply_continues_over_several_waits(sockets, start_thread):
    request = random.Random(0).randbytes(2**17)
    reply = sockets.send(start_thread(lambda request: request * 64), request)
    deadline = time.monotonic() + DEADLINE
    while not reply.is_over and time.monotonic() < deadline:
        await_replies([reply], 0.0)
    sockets.release(reply)
    assert reply.data == request * 64


def test_an_error_in_an_answer_is_raised_and_fails_the_reply(sockets):
    name = uuid.uuid4().hex
    with listen(name) as listener:
        reply = sockets.send(name, b"missing/file")
        with pytest.raises(FileNotFoundError, match="missing"):
            serve_client(listener, os.stat)
    assert sockets.receive(reply, time.monotonic() + DEADLINE) is None
    assert reply.has_failed


@pytest.mark.parametrize("sent", [b"", b"\x09\0\0", b"\x09" + bytes(7) + b"half"])
def test_a_reply_that_is_cut_off_fails(sent):
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            theirs.sendall(sent)
        ours.setblocking(False)
        reply = Incoming(ours)
        await_replies([reply], time.monotonic() + DEADLINE)
    assert (reply.has_failed, reply.data) == (True, None)


@pytest.fixture
def fork():
    """Return a function that forks a child, as a pool of workers does. It lives until the test ends."""
    child = multiprocessing.get_context("fork").Process(target=signal.pause)
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # of a fork beside threads
        yield child.start
    child.kill()
    child.join()


def test_a_fork_of_the_client_does_not_hide_its_disconnection(sockets, fork):
    name = uuid.uuid4().hex
    with listen(name) as listener:
        server = threading.Thread(target=serve_client, args=(listener, bytes.upper), daemon=True)
        server.start()
        reply = sockets.send(name, b"before")
        fork()
        assert sockets.receive(reply, time.monotonic() + DEADLINE) == b"BEFORE"
        sockets.close()
        server.join(DEADLINE)
    assert not server.is_alive()


def test_a_fork_of_the_server_does_not_hide_its_end(sockets, fork):
    def answer(request):
        fork()
        raise RuntimeError("after the fork")

    name = uuid.uuid4().hex
    with listen(name) as listener:
        replies = [sockets.send(name, b"accepted"), sockets.send(name, b"still queued")]
        with pytest.raises(RuntimeError, match="after the fork"):
            serve_client(listener, answer)
    await_replies(replies, time.monotonic() + DEADLINE)
    for reply in replies:
        sockets.release(reply)
    assert [reply.has_failed for reply in replies] == [True, True]
