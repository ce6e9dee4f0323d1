"""The life cycle of a bus in one process: opening, monitoring, sharing and closing."""

from __future__ import annotations

import atexit
import contextlib
import os
import threading
import time
import uuid
import weakref
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Self

from camac_dra.coordination.bus.client import BusClient
from camac_dra.coordination.bus.journal import Journal
from camac_dra.coordination.bus.local_transport import LocalTransport
from camac_dra.coordination.bus.outbox import DeadLetter
from camac_dra.utils.errors import (
    BusArgumentError,
    BusClosedError,
    BusPlacementError,
    MessageDeliveryTimeout,
    check_integer,
    check_number,
)
from camac_dra.utils.files import StrPath
from camac_dra.utils.machine import available_cores

if TYPE_CHECKING:
    from camac_dra.coordination.bus.ray_transport import RayTransport

    type Transport = LocalTransport | RayTransport

MAX_DEFAULT_SHARDS = 4  # `num_shards` may be set higher
MAX_CONCURRENT_CALLS = 10_000  # per shard actor, including open polls
# Windows cannot wait for more than 49 days.
MAX_WAIT_SECONDS = min(1e9, threading.TIMEOUT_MAX - 3600.0)
START_SECONDS = 60.0  # minimum timeout for starting the actors, which is slow on a busy machine
CHECK_SECONDS = 0.1  # how often a blocked call rechecks its condition
LOCK = threading.RLock()  # prevents two threads from opening the same bus
OPEN_BUSES: weakref.WeakValueDictionary[str, OpenBus] = weakref.WeakValueDictionary()
"""The buses that are open in this process, by identity."""


@dataclass(frozen=True)
class BusSettings:
    """The settings of a bus; see `MessageBus`. Times are in seconds."""

    timeout: float
    backend: str
    max_queue_size: int
    num_shards: int | None

    def __post_init__(self) -> None:
        """Raise `BusArgumentError` if a setting is out of range."""
        if not (isinstance(self.timeout, int | float) and 0 < self.timeout < float("inf")):
            raise BusArgumentError(f"timeout: must be a positive number of seconds, got {self.timeout!r}")
        if self.backend not in ("ray", "local"):
            raise BusArgumentError(f"backend: must be 'ray' or 'local', got {self.backend!r}")
        check_integer("max_queue_size:", self.max_queue_size, 1, BusArgumentError)
        check_integer("num_shards:", self.num_shards, 1, BusArgumentError, optional="for the default")

    def start(self) -> Transport:
        """Start the transport for a new bus."""
        if self.backend == "local":
            return LocalTransport()
        count = self.num_shards or max(1, min(MAX_DEFAULT_SHARDS, available_cores() // 2))
        return _start_shards(count, max(self.timeout, START_SECONDS))

    def join(self, handle: Any) -> Transport:
        """Return a transport that connects to another process's bus, given its ``transport.handle()``."""
        if self.backend == "local":
            raise BusClosedError(
                "cannot connect to the local bus: it is closed or belongs to another process (the bus was "
                f"created by PID {handle}, and this is PID {os.getpid()}). To share a bus between "
                "processes, create the bus with backend='ray'"
            )
        from camac_dra.coordination.bus.ray_transport import RayTransport

        return RayTransport(handle)


def _start_shards(count: int, seconds: float) -> RayTransport:
    """Start ``count`` shard actors, and Ray if necessary; see `ensure_ray`."""
    import ray

    from camac_dra.cluster.ray_settings import ensure_ray, pinned_actor_options
    from camac_dra.coordination.bus.ray_transport import RayTransport
    from camac_dra.coordination.bus.shard_actor import ShardActor

    started_ray = not ray.is_initialized()
    ensure_ray()
    factory: Any = ray.remote(
        num_cpus=0, max_restarts=-1, max_concurrency=MAX_CONCURRENT_CALLS, enable_task_events=False
    )(ShardActor)
    # The actors die with this process anyway, so pinning them to its node protects them from other failures.
    actors = [factory.options(**pinned_actor_options()).remote() for _ in range(count)]
    transport = RayTransport(actors, owner=True, started_ray=started_ray)
    try:
        ready, missing = ray.wait(
            [a.call_shard.remote("stats") for a in actors], num_returns=count, timeout=seconds
        )
        if missing:
            raise BusPlacementError(
                f"message bus: only {len(ready)} of {count} Ray actors started within {seconds:g} s. "
                "Check whether this machine is overloaded"
            )
    except BaseException:
        transport.close()
        raise
    return transport


class OpenBus:
    """A bus that is open in this process. Pickling it produces a handle to the same bus."""

    def __init__(
        self, identity: str, settings: BusSettings, transport: Transport, journal: StrPath | None
    ) -> None:
        """Start the transport, after queueing any messages that dead processes left in the journal."""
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
        # Exit handlers run in reverse order, so registering again closes the bus before Ray shuts down.
        atexit.unregister(_close_all)
        atexit.register(_close_all)

    def flush(self, timeout: float | None = None) -> None:
        """Wait until every message sent from this process is acknowledged or has become a dead letter.

        Args:
            timeout: seconds to wait; None uses the bus's default.

        Raises:
            MessageDeliveryTimeout: messages are still outstanding after the timeout.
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
                    f"flush: timed out after {seconds:g} s with "
                    f"{sum(queue.outstanding for queue in pending.values())} unacknowledged messages. Agent "
                    f"{queue.recipient!r} is the recipient of {queue.outstanding} of them, the largest "
                    "share. Check that this agent is reading its messages, or increase the timeout"
                )
            with queue.lock:
                if queue.outstanding:
                    queue.changed.wait(min(CHECK_SECONDS, max(0.0, deadline - time.monotonic())))

    def _pump_transport(self) -> None:
        """Check that the bus is open, and let the transport move any pending data."""
        self._client.check_open()
        for shard in range(self.num_shards):
            self._transport.pump(shard)

    def stats(self, *, shards: bool = True) -> dict[str, Any]:
        """Return this process's message counters.

        Args:
            shards: whether to query the shards too, which may block for up to the bus's default timeout.

        Returns:
            A dict with these keys:

            - `outstanding`: the number of messages sent but not yet acknowledged or rejected.
            - `dead_letters`: the number of sent messages that became dead letters.
            - `handed`: the number of messages delivered to agents in this process.
            - `waiting`: the number of messages waiting in an inbox.
            - `doubles`: the number of duplicate messages dropped.
            - `shard_restarts`: the number of times that a shard has restarted.
            - `shards` (only if requested): one dict for each shard that responded, with the counts
              `recipients`, `queued` and `topics`.
        """
        self._pump_transport()
        counters: dict[str, Any] = dict(self._client.stats())
        if shards:
            counters["shards"] = self._transport.call_shard("stats", timeout=self._settings.timeout)
        return counters

    @property
    def num_shards(self) -> int:
        """The number of shards that the recipients are spread over. A local bus has one."""
        return self._transport.num_shards

    def kill_shard(self, number: int) -> None:
        """Kill a shard actor to simulate a crash. Ray restarts the actor, and no sent message is lost.

        The call may return before the actor has exited.

        Args:
            number: the index of the shard, below `num_shards`.

        Raises:
            BusArgumentError: the index is out of range, or the bus is local and has no actors.
        """
        self._transport.kill(number)

    def dead_letters(self, sender_id: str | None = None) -> list[DeadLetter]:
        """Return the dead letters, oldest first.

        A dead letter is a message that this process sent but that its recipient never handled.

        The bus keeps the newest 10,000 dead letters, up to 64 MiB in total. They remain available after
        `close`.

        Args:
            sender_id: return only this sender's dead letters; None returns those of all senders.
        """
        if not self._client.closed:
            self._pump_transport()
        return self._client.outbox.dead_letters(sender_id)

    def close(self) -> None:
        """Close the bus in this process.

        If this process created the bus, the bus is shut down for all processes. Otherwise, this process
        only disconnects from the bus.

        Unacknowledged messages are lost unless the bus has a journal, so call `flush` first. Calls that are
        blocked on the bus raise `BusClosedError`. Calling `close` again has no effect.
        """
        if OPEN_BUSES.pop(self._identity, None) is None:
            return
        self._client.close("it was closed")
        self._transport.close()
        if self._journal is not None:
            self._journal.close()

    def _disable_after_fork(self) -> None:
        """Disable a forked child's copy of the bus, whose connections only the parent may use."""
        self._client.closed = "it was opened by the parent of this forked process. Open a new bus here"
        if self._journal is not None:
            self._journal.abandon()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __reduce__(self) -> tuple[Any, ...]:
        if self._client.closed:
            raise BusClosedError("a closed message bus cannot be pickled or passed to another process")
        journal = None if self._journal is None else self._journal.folder
        return _rejoin, (type(self), self._identity, self._settings, self._transport.handle(), journal)

    def _resolve_timeout(self, timeout: float | None) -> float:
        return self._default_timeout if timeout is None else check_seconds(timeout)


def _rejoin(
    bus_class: type[OpenBus], identity: str, settings: BusSettings, handle: Any, journal: StrPath | None
) -> OpenBus:
    """Unpickle a bus as this process's object for it, connecting first if it is not open here."""
    with LOCK:
        bus = OPEN_BUSES.get(identity)
        if bus is None:
            bus = bus_class.__new__(bus_class)
            OpenBus.__init__(bus, identity, settings, settings.join(handle), journal)
        return bus


def check_seconds(value: float) -> float:
    """Validate a non-negative timeout, and cap it at the longest wait that the system supports."""
    return min(check_number("timeout:", value, BusArgumentError, least=0.0, of="seconds"), MAX_WAIT_SECONDS)


def _disable_after_fork() -> None:
    LOCK.release()
    for bus in list(OPEN_BUSES.values()):
        bus._disable_after_fork()
    OPEN_BUSES.clear()


if hasattr(os, "register_at_fork"):  # Windows does not fork
    os.register_at_fork(before=LOCK.acquire, after_in_parent=LOCK.release, after_in_child=_disable_after_fork)


def _close_all() -> None:
    for bus in list(OPEN_BUSES.values()):
        with contextlib.suppress(Exception):
            bus.close()
