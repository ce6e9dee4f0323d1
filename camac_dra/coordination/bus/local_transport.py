"""The bus within one process: the same client and shard, and plain calls between them."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from camac_dra.coordination.bus.client import BusClient
from camac_dra.coordination.bus.shard import Shard
from camac_dra.coordination.bus.wire import Latest, Slot
from camac_dra.utils.errors import BusArgumentError

Result = TypeVar("Result")


class LocalTransport:
    """Carries between a client and a shard in the same process; whoever has something to say carries it."""

    num_shards = 1

    def __init__(self) -> None:
        self.client: BusClient
        self._shard = Shard(now=0.0)
        self._lock = threading.Condition()  # notified of new values

    def start(self, client: BusClient) -> None:
        """Begin to carry for a client."""
        self.client = client

    def wake(self, index: int) -> None:
        """Carry where somebody waits for it; else leave it to whoever needs it first (``urge``)."""
        if self.client.waiters:
            self.pump(index)

    def pump(self, index: int) -> None:
        """Carry everything there is, both ways."""
        self._pump_and_call(lambda shard: None)

    def _pump_and_call(self, call: Callable[[Shard], Result]) -> Result:
        """Carry everything there is, and return what a call to the shard returns."""
        with self._lock:
            published = self._shard.published
            try:
                self._exchange()
                result = call(self._shard)
            except BaseException:  # Ctrl-C: who knows what it left half done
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
        """Return the answer of the shard to a call of a method of its."""
        return [self._pump_and_call(lambda shard: getattr(shard, method)(*arguments))]

    def register(self, index: int, agent_id: str) -> tuple[str, int]:
        """Return the shard's answer to who wants to receive for an agent, and the session."""
        name = self.client.name
        link = self.client.links[0]
        status = self._pump_and_call(lambda s: s.register(time.monotonic(), name, link.session, agent_id))
        return status, link.session

    def read_latest(self, slots: Sequence[Slot], at_least: int | None, timeout: float) -> dict[Slot, Latest]:
        """Return what this process has published: there is nobody else."""
        topics = self.client.topics
        with self._lock:
            self._lock.wait_for(lambda: topics.have_version(slots, at_least), timeout)
        return dict(zip(slots, topics.read(slots), strict=True))

    def kill(self, index: int) -> None:
        """Raise `BusArgumentError`: there is no actor to kill."""
        raise BusArgumentError(f"number: must be of the 0 actors of the bus, got {index!r}")

    def handle(self) -> int:
        """Return what others are told who would like to join."""
        return os.getpid()

    def close(self) -> None:
        """There is nothing to end."""
