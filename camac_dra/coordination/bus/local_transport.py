"""The in-process transport, which connects a bus client to a shard through direct method calls."""

import os
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

from camac_dra.coordination.bus.client import BusClient
from camac_dra.coordination.bus.shard import Shard
from camac_dra.coordination.bus.wire import Latest, Slot
from camac_dra.utils.errors import BusArgumentError


class LocalTransport:
    """Connects a client to a shard in the same process. Data is moved by the calling thread."""

    num_shards = 1

    def __init__(self) -> None:
        self.client: BusClient
        self._shard = Shard(now=0.0)
        self._lock = threading.Condition()  # notified when a value is published

    def start(self, client: BusClient) -> None:
        """Attach the transport to a client."""
        self.client = client

    def wake(self, index: int) -> None:
        """Transfer pending data now if a thread waits in a bus call; otherwise the next ``pump`` does."""
        if self.client.waiters:
            self.pump(index)

    def pump(self, index: int) -> None:
        """Transfer all pending data between the client and the shard, in both directions."""
        self._pump_and_call(lambda shard: None)

    def _pump_and_call[Result](self, call: Callable[[Shard], Result]) -> Result:
        """Transfer all pending data between the client and the shard, then return ``call(shard)``."""
        with self._lock:
            published = self._shard.published
            try:
                self._exchange()
                result = call(self._shard)
            except BaseException:  # Ctrl-C may have left the shard inconsistent
                self._shard = Shard(now=0.0)
                self.client.suspend(0)
                raise
            if self._shard.published != published:
                self._lock.notify_all()
        return result

    def _exchange(self) -> None:
        client = self.client
        shard = self._shard
        now = time.monotonic()
        link = client.links[0]
        client.clean_up(now)
        shard.alive(now, client.name, link.session)
        shard.tick(now)
        while True:
            if not link.ready:
                shard.hello(now, client.begin_session(0))
                client.activate_session(0)
            upload = client.collect(0)
            if upload is not None:
                shard.push(now, upload)
            download = shard.collect(client.name)
            if download is not None:
                client.deliver(0, download)
            if upload is None and download is None:
                return

    def call_shard(self, method: str, *arguments: Any, timeout: float, shard: int | None = None) -> list[Any]:
        """Call a method of the shard, and return its result in a one-element list."""
        return [self._pump_and_call(lambda shard: getattr(shard, method)(*arguments))]

    def register(self, index: int, agent_id: str) -> tuple[str, int]:
        """Register an agent; return the status from `Shard.register` and the client's session number.

        That number identifies the client's connection to the shard, and rises on each reconnect.
        """
        name = self.client.name
        link = self.client.links[0]
        status = self._pump_and_call(lambda s: s.register(time.monotonic(), name, link.session, agent_id))
        return status, link.session

    def read_latest(self, slots: Sequence[Slot], at_least: int | None, timeout: float) -> dict[Slot, Latest]:
        """Wait until all given topics have reached version ``at_least``, then return their latest values.

        If the wait exceeds ``timeout`` seconds, the current values are returned anyway. No shard is queried,
        because a local bus stores all published values in this process.
        """
        topics = self.client.topics
        self.client.release_values()
        with self._lock:
            self._lock.wait_for(lambda: topics.have_version(slots, at_least), timeout)
        return dict(zip(slots, topics.read(slots), strict=True))

    def kill(self, index: int) -> None:
        """Raise `BusArgumentError`, because a local bus has no actors."""
        raise BusArgumentError(
            f"number: cannot kill shard {index!r}, because a local bus has no shard actors. "
            "kill_shard() requires a bus with backend='ray'"
        )

    def handle(self) -> int:
        """Return this process's ID, for the error that another process gets on unpickling a local bus."""
        return os.getpid()

    def close(self) -> None:
        """Do nothing, because a local transport holds no resources."""
