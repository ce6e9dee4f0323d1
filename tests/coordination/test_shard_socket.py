"""The socket between a bus client and a shard on the same machine."""

import asyncio
import os
import select
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from camac_dra.coordination.bus import shard_socket
from camac_dra.coordination.bus.shard_socket import ShardSockets, serve

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has abstract sockets")
DEADLINE = 60.0


class Shard:
    """A server that repeats each request a thousand times, and holds ``slow`` until the next request."""

    def __init__(self):
        self.name = uuid.uuid4().hex
        self.requests = []
        self.started = threading.Event()
        self.stop = threading.Event()
        self.sockets = ShardSockets(self.stop)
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
    monkeypatch.setattr(shard_socket, "_TRANSFER_SECONDS", DEADLINE)
    connection = shard.sockets.send(shard.name, bytes(8000))
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    assert poll.poll(1000 * DEADLINE)
    assert len(shard.sockets.receive(connection, time.monotonic())) == 8_000_000


def test_few_connections_stay_open_after_a_burst(shard):
    connections = [shard.sockets.send(shard.name, b"x") for _ in range(20)]
    assert all(shard.sockets.receive(each, time.monotonic() + DEADLINE) for each in connections)
    assert sum(each.fileno() >= 0 for each in connections) == 8


def test_closing_ends_a_wait(shard):
    threading.Timer(0.05, shard.stop.set).start()
    assert shard.call(b"slow", 1e9) is None


def test_a_remote_shard_and_a_large_request_are_left_to_ray(shard):
    assert shard.sockets.send(uuid.uuid4().hex, b"x") is None
    assert shard.sockets.send(shard.name, bytes(100_000)) is None


@pytest.mark.parametrize("refusing", ["client", "shard"])
def test_each_end_refuses_another_user(shard, monkeypatch, refusing):
    user, client = os.geteuid(), threading.get_ident()

    def own_user():
        end = "client" if threading.get_ident() == client else "shard"
        return user + (end == refusing)

    monkeypatch.setattr(os, "geteuid", own_user)
    assert shard.call(b"x") is None
    assert not shard.requests
