"""The life of a bus in a process: opened, watched, passed on, closed."""

from __future__ import annotations

import atexit
import contextlib
import os
import threading
import time
import uuid
import weakref
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Self, TypeAlias

from camac_dra.coordination.bus.client import BusClient
from camac_dra.coordination.bus.journal import Journal
from camac_dra.coordination.bus.local_transport import LocalTransport
from camac_dra.coordination.bus.outbox import DeadLetter
from camac_dra.utils.errors import (
    BusArgumentError,
    BusClosedError,
    BusPlacementError,
    MessageDeliveryTimeout,
    check_number,
    check_whole,
)
from camac_dra.utils.file_handler import StrPath
from camac_dra.utils.machine import available_cores

if TYPE_CHECKING:
    from camac_dra.coordination.bus.ray_transport import RayTransport

    Transport: TypeAlias = LocalTransport | RayTransport

MAX_DEFAULT_SHARDS = 4  # unless more are asked for
MAX_CONCURRENT_CALLS = 10_000  # that one of them keeps open at once
MAX_WAIT_SECONDS = min(
    1e9, threading.TIMEOUT_MAX - 3600.0
)  # seconds; Windows cannot wait for more than 49 days
START_SECONDS = 60.0  # for them to start, at least: a busy machine takes its time
CHECK_SECONDS = 0.1  # of a wait, between looks at what only time brings about
LOCK = threading.RLock()  # of opening a bus that this process may have by then
OPEN_BUSES: weakref.WeakValueDictionary[str, OpenBus] = weakref.WeakValueDictionary()
"""The buses that are open here, by identity."""


@dataclass(frozen=True)
class BusSettings:
    """The settings of a bus, see `MessageBus`; times in seconds."""

    timeout: float
    backend: str
    max_queue_size: int
    num_shards: int | None

    def __post_init__(self) -> None:
        """Raise `BusArgumentError` where a setting is out of range."""
        if not (isinstance(self.timeout, int | float) and 0 < self.timeout < float("inf")):
            raise BusArgumentError(f"timeout: must be seconds above 0, got {self.timeout!r}")
        if self.backend not in ("ray", "local"):
            raise BusArgumentError(f"backend: must be 'ray' or 'local', got {self.backend!r}")
        check_whole("max_queue_size:", self.max_queue_size, 1, BusArgumentError)
        check_whole("num_shards:", self.num_shards, 1, BusArgumentError, optional="for as many as suit")

    def start(self) -> Transport:
        """Start what carries a new bus."""
        if self.backend == "local":
            return LocalTransport()
        count = self.num_shards or max(1, min(MAX_DEFAULT_SHARDS, available_cores() // 2))
        return _start_shards(count, max(self.timeout, START_SECONDS))

    def join(self, handle: Any) -> Transport:
        """Return what carries a bus that another process has passed on; see the carriers' `handle`."""
        if self.backend == "local":
            raise BusClosedError(
                f"a local bus lives in one process ({handle}) until it is closed; to reach other processes "
                f"(this is {os.getpid()}), make it with backend='ray'"
            )
        from camac_dra.coordination.bus.ray_transport import RayTransport

        return RayTransport(handle)


def _start_shards(count: int, seconds: float) -> RayTransport:
    """Start so many actors, on the cluster of ``RAY_ADDRESS`` or one of this process where it has none."""
    import ray

    from camac_dra.coordination.bus.ray_transport import RayTransport, ShardActor
    from camac_dra.utils.cluster.ray_settings import join_ray, pinned, start_ray

    started_ray = not ray.is_initialized()
    if started_ray and (address := os.environ.get("RAY_ADDRESS")):
        join_ray(address)
    elif started_ray:
        start_ray(num_cpus=available_cores())
    factory: Any = ray.remote(
        num_cpus=0, max_restarts=-1, max_concurrency=MAX_CONCURRENT_CALLS, enable_task_events=False
    )(ShardActor)
    # The actors end with this process anyway: beside it, the loss of another node cannot take them.
    actors = [factory.options(**pinned()).remote() for _ in range(count)]
    transport = RayTransport(actors, owner=True, started_ray=started_ray)
    try:
        ready, missing = ray.wait(
            [a.call_shard.remote("stats") for a in actors], num_returns=count, timeout=seconds
        )
        if missing:
            raise BusPlacementError(
                f"message bus: {count} actors must start within {seconds:g} s, got {len(ready)} that did"
            )
    except BaseException:
        transport.close()
        raise
    return transport


class OpenBus:
    """A bus as a process has it open. Pickled, it becomes a handle on the same bus."""

    def __init__(
        self, identity: str, settings: BusSettings, transport: Transport, journal: StrPath | None
    ) -> None:
        """Begin to carry, first what a dead process has left in the journal."""
        self._identity = identity
        self._settings = settings
        self._transport = transport
        self._default_timeout = min(settings.timeout, MAX_WAIT_SECONDS)
        self._portable = settings.backend == "ray"  # whether messages may reach other processes
        self._journal: Journal | None = None
        try:
            self._journal = None if journal is None else Journal(journal)
            self._client = BusClient(
                uuid.uuid4().hex, transport.num_shards, settings.max_queue_size, transport.wake, self._journal
            )
            for recovered in () if self._journal is None else self._journal.recover():
                self._client.outbox.adopt(*recovered)
        except BaseException:
            transport.close()
            if self._journal is not None:
                self._journal.close()
            raise
        transport.start(self._client)
        OPEN_BUSES[identity] = self
        # Ray leaves its cluster when the process ends. What is registered later runs earlier: the bus first.
        atexit.unregister(_close_all)
        atexit.register(_close_all)

    def flush(self, timeout: float | None = None) -> None:
        """Wait until everything that was admitted here is acknowledged or dead.

        Raises:
            MessageDeliveryTimeout: some of it is not in time.
        """
        seconds = self._resolve_timeout(timeout)
        deadline = time.monotonic() + seconds
        while True:
            self._pump_transport()
            pending = {q.recipient: q for q in list(self._client.outbox.queues.values()) if q.outstanding}
            if not pending:
                return
            queue = max(pending.values(), key=lambda queue: queue.outstanding)
            if time.monotonic() > deadline:
                raise MessageDeliveryTimeout(
                    f"flush: all messages must be acknowledged within {seconds:g} s, got "
                    f"{sum(queue.outstanding for queue in pending.values())} that are not, most of them for "
                    f"{queue.recipient!r} ({queue.outstanding}); see whether it receives, or raise timeout"
                )
            with queue.lock:
                if queue.outstanding:
                    queue.changed.wait(min(CHECK_SECONDS, max(0.0, deadline - time.monotonic())))

    def _pump_transport(self) -> None:
        """See to what only time brings about."""
        self._client.check_open()
        for shard in range(self.num_shards):
            self._transport.pump(shard)

    def stats(self, *, shards: bool = True) -> dict[str, Any]:
        """Return figures of this process; with ``shards``, those too, for which it may have to wait."""
        self._pump_transport()
        counters: dict[str, Any] = dict(self._client.stats())
        if shards:
            counters["shards"] = self._transport.call_shard("stats", timeout=self._settings.timeout)
        return counters

    @property
    def num_shards(self) -> int:
        """Number of actors (or, with backend ``local``, of their state machines) that recipients are spread
        over.
        """
        return self._transport.num_shards

    def kill_shard(self, number: int) -> None:
        """Kill an actor of the bus as a crash would, to see that nothing is lost; Ray starts it again.

        Raises:
            BusArgumentError: the bus has no actor of that number.
        """
        self._transport.kill(number)

    def dead_letters(self, sender_id: str | None = None) -> list[DeadLetter]:
        """Return messages sent from this process that were admitted and not handled (the newest 10,000)."""
        if not self._client.closed:
            self._pump_transport()
        return self._client.outbox.dead_letters(sender_id)

    def close(self) -> None:
        """Stop: the process that created the bus ends it for all, others let it go.

        What is not acknowledged by then is lost, unless there is a journal: ``flush`` first.
        """
        if OPEN_BUSES.pop(self._identity, None) is None:
            return
        self._client.close("it was closed")
        self._transport.close()
        if self._journal is not None:
            self._journal.close()

    def _forked(self) -> None:
        """Refuse to work in a process that was forked: what carries messages is in the other."""
        self._client.closed = "this process was forked from the one that opened it; open another here"
        if self._journal is not None:
            self._journal.abandon()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __reduce__(self) -> tuple[Any, ...]:
        if self._client.closed:
            raise BusClosedError("a message bus that was closed cannot be passed on")
        journal = None if self._journal is None else self._journal.folder
        return _rejoin, (type(self), self._identity, self._settings, self._transport.handle(), journal)

    def _resolve_timeout(self, timeout: float | None) -> float:
        return self._default_timeout if timeout is None else check_seconds("timeout", timeout)


def _rejoin(
    bus_class: type[OpenBus], identity: str, settings: BusSettings, handle: Any, journal: StrPath | None
) -> OpenBus:
    """Return this process's handle on a bus that was pickled."""
    with LOCK:
        bus = OPEN_BUSES.get(identity)
        if bus is None:
            bus = bus_class.__new__(bus_class)
            OpenBus.__init__(bus, identity, settings, settings.join(handle), journal)
        return bus


def check_seconds(name: str, value: float) -> float:
    """Return seconds from 0 up; for ever is as long as the system can wait."""
    return min(check_number(f"{name}:", value, BusArgumentError, least=0.0, of="seconds"), MAX_WAIT_SECONDS)


def _forked() -> None:
    LOCK.release()
    for bus in list(OPEN_BUSES.values()):
        bus._forked()
    OPEN_BUSES.clear()


if hasattr(os, "register_at_fork"):  # Windows does not fork
    os.register_at_fork(before=LOCK.acquire, after_in_parent=LOCK.release, after_in_child=_forked)


def _close_all() -> None:
    for bus in list(OPEN_BUSES.values()):
        with contextlib.suppress(Exception):
            bus.close()
