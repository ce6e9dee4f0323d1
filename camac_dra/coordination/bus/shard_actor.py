"""The Ray actor that runs a shard. It imports little, so that it starts and restarts quickly."""

import asyncio
import pickle
import time
import uuid
from typing import Any

import ray

from camac_dra.coordination.bus.shard import TICK_SECONDS, Shard
from camac_dra.coordination.bus.wire import Download, Hello, Slot, Upload

GRACE_SECONDS = 1.0  # time for clients to reconnect after an actor restarts
HELLO_REQUIRED = "hello"  # the reply to a client whose session the shard does not know


class ShardActor:
    """A Ray actor that exposes a shard's state machine to the clients."""

    def __init__(self) -> None:
        restarted = ray.get_runtime_context().was_current_actor_reconstructed
        self._shard = Shard(now=time.monotonic(), grace=GRACE_SECONDS if restarted else 0.0)
        self._incarnation = uuid.uuid4().hex
        self._events: dict[str, asyncio.Event] = {}
        self._readers: dict[asyncio.Event, tuple[list[Slot], int]] = {}  # the version that each awaits
        self._ticker: asyncio.Task[None] | None = None

    async def hello(self, hello: Hello) -> str:
        """Process the handshake with which a client connects or reconnects to this shard.

        Returns an ID that changes whenever this actor restarts, so that the client can detect restarts.
        """
        if self._ticker is None:
            self._ticker = asyncio.create_task(self._tick())
        self._shard.hello(time.monotonic(), hello)
        self._wake()
        return self._incarnation

    async def push(self, upload: Upload) -> bool:
        """Process a client's upload, and return whether it was accepted.

        False means that the shard does not recognize the connection on which the upload was sent. The client
        must then reconnect by calling `hello`.
        """
        known = self._shard.push(time.monotonic(), upload)
        self._wake()
        if upload.values:
            for event, awaited in self._readers.items():
                if self._shard.topics.have_version(*awaited):
                    event.set()
        return known

    async def poll(self, client: str, session: int, seconds: float) -> Download | str | None:
        """Return the next download for a client, or None if no data arrives within ``seconds``.

        ``session`` is the number of the client's connection to this shard. If the shard does not recognize
        that connection, the result is `HELLO_REQUIRED`. The client must then reconnect by calling `hello`.
        """
        if not self._shard.alive(time.monotonic(), client, session):
            return HELLO_REQUIRED
        download = self._shard.collect(client)
        if download is None:
            event = self._events[client] = asyncio.Event()
            await _wait(event, seconds)
            if not self._shard.knows(client, session):  # a wake-up does not prove that the client is alive
                return HELLO_REQUIRED
            download = self._shard.collect(client)
        return download

    async def register(self, client: str, session: int, agent_id: str) -> str:
        """Register an agent for a client, and return the status; see `Shard.register`."""
        status = self._shard.register(time.monotonic(), client, session, agent_id)
        self._wake()
        return status

    async def exchange(self, request: bytes) -> bytes:
        """Store a client's new values, wait for the topics that it reads, and return their latest values.

        ``request`` is a pickled (`Upload` or None, slots, version, seconds), and the result is a pickled list
        of `Latest`. Ray passes bytes much faster than objects. If the slots do not all reach the version in
        time, their current values are returned.
        """
        upload, slots, at_least, seconds = pickle.loads(request)
        if upload is not None:
            await self.push(upload)
        if seconds > 0 and not self._shard.topics.have_version(slots, at_least):
            event = asyncio.Event()
            self._readers[event] = slots, at_least
            await _wait(event, seconds)
            del self._readers[event]
        return pickle.dumps(self._shard.topics.read(slots))

    async def call_shard(self, method: str, *arguments: Any) -> Any:
        """Call the named method of the shard, and return its result."""
        reply = getattr(self._shard, method)(*arguments)
        self._wake()
        return reply

    def _wake(self) -> None:
        while self._shard.woken:
            if (event := self._events.pop(self._shard.woken.pop(), None)) is not None:
                event.set()

    async def _tick(self) -> None:
        while True:
            await asyncio.sleep(TICK_SECONDS)
            self._shard.tick(time.monotonic())
            self._wake()


async def _wait(event: asyncio.Event, seconds: float) -> None:
    """Wait at most ``seconds`` for an event, without the task that `asyncio.wait_for` would start."""
    timer = asyncio.get_running_loop().call_later(seconds, event.set)
    await event.wait()
    timer.cancel()
