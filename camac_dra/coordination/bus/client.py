"""The bus client: one process's messages and its connections to the shards.

A *shard* routes messages between processes, for a subset of the agents. This module does no I/O and never
blocks. The I/O is done by a separate *transport* object. The transport calls ``collect`` to get the outgoing
data, sends that data to a shard, and passes the shard's reply to ``deliver``.

After any kind of failure, the transport reconnects to the shard by calling ``begin_session`` and then
``activate_session``. Each such connection is called a *session*, and has its own number. The client then
resends all of its unacknowledged messages.

Lock order: acquire ``link.lock`` before the lock of a send queue or an inbox, never the other way round. The
``wake`` callback is called with none of these locks held.
"""

from __future__ import annotations

import contextlib
import itertools
import pickle
import threading
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from camac_dra.coordination.bus.inbox import Delivery, Inbox, normalize_offsets
from camac_dra.coordination.bus.locks import interrupt_safe
from camac_dra.coordination.bus.outbox import Outbox
from camac_dra.coordination.bus.shard import shard_of
from camac_dra.coordination.bus.wire import (
    MAX_TRANSFER_BYTES,
    Download,
    Hello,
    Offsets,
    Segment,
    Slot,
    TopicStore,
    TopicValue,
    Upload,
)
from camac_dra.utils.errors import BusClosedError, DuplicateAgentError, UnknownAgentError, did_you_mean

if TYPE_CHECKING:
    from camac_dra.coordination.bus.journal import Journal

MAX_UNREGISTERED = 1_000  # unregistered agents whose offsets are kept
NO_OFFSETS: Offsets = normalize_offsets({})
FENCED = "another process has registered the same agent ID"
CLEANUP_SECONDS = 5.0


class Envelope(NamedTuple):
    """A received message, with its sender and recipient.

    If the recipient rejects the message, the bus uses the ``delivery`` field to identify it.
    """

    sender: str
    recipient: str
    message: dict[str, Any]
    delivery: Delivery


@dataclass(slots=True)
class Link:
    """A process's connection to one shard (message router), with unsent acknowledgements and values."""

    lock: threading.RLock = field(default_factory=lambda: interrupt_safe(threading.RLock()))
    session: int = 0
    ready: bool = False
    incarnation: str = ""
    restarts: int = 0
    inboxes: deque[Inbox] = field(default_factory=deque)  # those with pending acknowledgements
    topics: dict[Slot, None] = field(default_factory=dict)  # those with a new value


class BusClient:
    """One process's side of a bus. All methods are thread-safe.

    Attributes:
        name: this process's unique name on the bus, which also identifies the messages that it sends.
        outbox: the messages sent from this process that have not yet been acknowledged or rejected.
        inboxes: the received messages, by agent.
        topics: the latest values published by this process.
        waiters: one token for each thread that is blocked on the bus.
        closed: the reason that the bus is closed; empty while it is open.
    """

    def __init__(
        self,
        name: str,
        num_shards: int,
        max_queue_size: int,
        wake: Callable[[int], None],
        journal: Journal | None = None,
    ) -> None:
        """Create an empty client, which calls ``wake`` with a shard's index when it has data for it."""
        self.name = name
        self.outbox = Outbox(self.name, num_shards, max_queue_size, wake, journal)
        self.inboxes: dict[str, Inbox] = {}
        self.topics = TopicStore()
        self.waiters: set[object] = set()
        self.links = [Link() for _ in range(num_shards)]
        self.closed = ""
        self._wake = wake
        self._lock = interrupt_safe(threading.Lock())  # guards ``inboxes``
        self._unregistered: dict[str, Offsets] = {}  # final offsets of agents unregistered here
        self._next_cleanup = 0.0
        self._sequence = itertools.count()  # of published values
        self._holders: set[int] = set()  # threads inside `holding_values`

    # -- agents ----

    def open_inbox(self, agent_id: str, auto_ack: bool, offsets: Offsets, implicit: bool = False) -> Inbox:
        """Return an inbox for an agent, creating the inbox if necessary.

        An agent that tries to receive messages before it registers is given an inbox at that point
        (``implicit=True``). When the agent registers later, it keeps that inbox.

        Raises:
            DuplicateAgentError: the agent is already registered in this process.
        """
        with self._lock:
            inbox = self.inboxes.get(agent_id)
            if inbox is None:
                shard = shard_of(agent_id, len(self.links))
                inbox = self.inboxes[agent_id] = Inbox(agent_id, shard, auto_ack, offsets, implicit)
                inbox.restore_offsets(self._unregistered.get(agent_id, NO_OFFSETS))
                return inbox
        if offsets != NO_OFFSETS or not (implicit or inbox.implicit):
            raise DuplicateAgentError(f"agent_id: {agent_id!r} is already registered in this process")
        if not implicit:
            inbox.auto_ack = auto_ack
            inbox.implicit = False
        return inbox

    def confirm_registration(self, inbox: Inbox, session: int) -> bool:
        """Record a shard's acceptance of an agent; return False if connection ``session`` has ended."""
        link = self.links[inbox.shard]
        with link.lock:
            inbox.hosted = link.session == session and link.ready
            if inbox.hosted:
                self._unregistered.pop(inbox.agent_id, None)
            return inbox.hosted

    def inbox(self, agent_id: str) -> Inbox:
        """Return an agent's inbox; raise `UnknownAgentError` if it is not registered in this process."""
        if agent_id not in self.inboxes:
            self.check_open()
            raise self._unknown_agent_error(agent_id)
        return self.inboxes[agent_id]

    def drop_inbox(self, inbox: Inbox, reason: str) -> Offsets:
        """Close and remove an agent's inbox, and return its final read offsets."""
        with inbox.lock:
            offsets = inbox.close(reason)
        with self._lock:
            if self.inboxes.get(inbox.agent_id) is inbox:
                del self.inboxes[inbox.agent_id]
        return offsets

    def unregister(self, agent_id: str) -> Offsets:
        """Remove an agent from this process. Return the offsets that record how far the agent has read."""
        inbox = self.inboxes.get(agent_id)
        if inbox is None and agent_id not in self.outbox.names:
            raise self._unknown_agent_error(agent_id)
        offsets = NO_OFFSETS if inbox is None else self.drop_inbox(inbox, "the agent was unregistered")
        self.topics.forget_sender(agent_id)
        self.outbox.names.discard(agent_id)
        self._unregistered[agent_id] = offsets
        if len(self._unregistered) > MAX_UNREGISTERED:
            del self._unregistered[next(iter(self._unregistered))]
        return offsets

    def _unknown_agent_error(self, agent_id: str) -> UnknownAgentError:
        hint = did_you_mean(agent_id, self.inboxes)
        return UnknownAgentError(
            f"agent_id: must be an agent that this process has registered on the bus, got {agent_id!r}.{hint}"
        )

    # -- receiving ----

    def take(self, inbox: Inbox, max_count: int) -> list[tuple[Delivery, dict[str, Any]]]:
        """Remove and unpickle up to ``max_count`` messages. Those that fail to unpickle are rejected."""
        while True:
            with inbox.lock:
                if not inbox.unreported:  # safe to enqueue first: the collector needs this lock
                    self.links[inbox.shard].inboxes.append(inbox)
                deliveries = inbox.take(max_count)
            if deliveries:
                self._wake(inbox.shard)
            messages = []
            for delivery in deliveries:
                try:
                    messages.append((delivery, pickle.loads(delivery.envelope[1])))
                except Exception as error:  # noqa: BLE001  unpickling can raise anything
                    self.reject(inbox, delivery, f"the message cannot be decoded: {error}")
            if messages or not deliveries:
                return messages

    def take_one(self, inbox: Inbox) -> dict[str, Any] | None:
        """Return the next message, or None if the inbox is empty or the message cannot be decoded."""
        with inbox.lock:
            if not inbox.unreported:
                self.links[inbox.shard].inboxes.append(inbox)
            delivery = inbox.take_one()
        if delivery is None:
            return None
        self._wake(inbox.shard)
        try:
            return pickle.loads(delivery.envelope[1])
        except Exception as error:  # noqa: BLE001  unpickling can raise anything
            self.reject(inbox, delivery, f"the message cannot be decoded: {error}")
            return None

    @contextlib.contextmanager
    def waiting(self) -> Iterator[None]:
        """Mark the calling thread as waiting on the bus, for the duration of the ``with`` block."""
        token = object()
        self.waiters.add(token)
        try:
            yield
        finally:
            self.waiters.discard(token)

    def reject(self, inbox: Inbox, delivery: Delivery, reason: str) -> None:
        """Reject a received message, which the sending process then records as a dead letter."""
        with inbox.lock:
            inbox.reject(delivery, reason)
        self.schedule_acks(inbox)

    def schedule_acks(self, inbox: Inbox) -> None:
        """Acknowledge the messages read from ``inbox`` with the next upload to its shard."""
        self.links[inbox.shard].inboxes.append(inbox)
        self._wake(inbox.shard)

    # -- latest values ----

    def publish(self, sender: str, topic: str, payload: bytes, version: int | None) -> None:
        """Publish ``payload`` on ``topic``, replacing the value that ``sender`` last published there.

        The value is stored locally and queued for upload. The call is ignored if the stored value has a
        higher version number than ``version``.
        """
        self.outbox.announce(sender)
        shard = shard_of(sender, len(self.links))
        slot = (sender, topic)
        link = self.links[shard]
        with link.lock:
            current = self.topics.get(slot)
            if version is None:
                version = 1 if current is None else current.version + 1
            elif current is not None and version < current.version:
                return
            link.topics[slot] = None
            self.topics.put(TopicValue(sender, topic, version, payload, self.name, next(self._sequence)))
        if threading.get_ident() not in self._holders:
            self._wake(shard)

    @contextlib.contextmanager
    def holding_values(self) -> Iterator[None]:
        """Keep this thread's `publish` calls from waking the transport until the ``with`` block ends."""
        thread = threading.get_ident()
        try:
            self._holders.add(thread)
            yield
        finally:
            self._holders.discard(thread)
            self.release_values()

    def release_values(self) -> None:
        """Wake the transport for every shard that has values to upload."""
        for shard, link in enumerate(self.links):
            if link.topics:
                self._wake(shard)

    def collect_values(self, shard: int) -> Upload | None:
        """Return an upload of only the new values, if there are any. It may overtake other uploads."""
        link = self.links[shard]
        with link.lock:
            if not (link.ready and link.topics):
                return None
            return Upload(self.name, link.session, values=self._take_values(link))

    def requeue_values(self, shard: int, upload: Upload) -> None:
        """Upload the latest values of an upload's topics again, because it may not have arrived."""
        link = self.links[shard]
        with link.lock:
            link.topics.update(dict.fromkeys((value.sender, value.topic) for value in upload.values))
        self._wake(shard)

    def _take_values(self, link: Link) -> list[TopicValue]:
        values = []
        budget = MAX_TRANSFER_BYTES // 2  # apart from that of messages, so that neither can starve the other
        for slot in list(link.topics):  # repeatedly popping the first key would be quadratic
            if budget <= 0:
                break
            del link.topics[slot]
            if (value := self.topics.get(slot)) is not None:  # None if its sender was unregistered
                values.append(value)
                budget -= len(value.payload)
        return values

    # -- uploads and downloads ----

    def has_upload(self, shard: int) -> bool:
        """Return whether data seems ready for upload to a shard. `collect` may still find none."""
        link = self.links[shard]
        outbox = self.outbox
        return link.ready and bool(
            outbox.unsent[shard] or outbox.unannounced[shard] or link.inboxes or link.topics
        )

    def collect(self, shard: int) -> Upload | None:
        """Return the next upload for a shard (about 4 MiB at most), or None if there is nothing to send."""
        link = self.links[shard]
        unannounced = self.outbox.unannounced[shard]
        with link.lock:
            if not link.ready:
                return None
            upload = Upload(self.name, link.session)
            upload.segments = self.outbox.collect(shard, MAX_TRANSFER_BYTES // 2)
            while unannounced:
                upload.names.append(unannounced.popleft())
            for _ in range(len(link.inboxes)):
                inbox = link.inboxes.popleft()
                with inbox.lock:
                    upload.acks += inbox.take_acks()
            upload.values = self._take_values(link)
            return upload if upload else None

    def deliver(self, shard: int, download: Download) -> None:
        """Process the messages, acknowledgements and registration changes downloaded from a shard.

        After a gap in the sequence numbers, the transport must reconnect, so that lost messages are resent.
        """
        link = self.links[shard]
        with link.lock:
            if download.session != link.session:
                return
            for name, offsets in download.unregistered.items():
                if (inbox := self.inboxes.get(name)) is not None:
                    with inbox.lock:
                        inbox.restore_offsets(offsets)
            for ack in download.acks:
                self.outbox.settle(ack)
            self.outbox.resend_unsettled(self.outbox.queue_for(name) for name in download.resend)
            for segment in download.segments:
                self._accept(link, segment)
            for name in download.moved:
                self._unregistered.pop(name, None)
            for name in download.fenced:
                if (inbox := self.inboxes.get(name)) is not None:
                    self.drop_inbox(inbox, FENCED)
                    self.topics.forget_sender(name)

    def _accept(self, link: Link, segment: Segment) -> None:
        if (inbox := self.inboxes.get(segment.recipient)) is not None:
            with inbox.lock:
                link.ready &= inbox.accept(segment)
                if inbox.unreported:
                    link.inboxes.append(inbox)

    # -- sessions ----

    def begin_session(self, shard: int) -> Hello:
        """Start a new session (a numbered connection) with a shard, and return the handshake message to send.

        Any data still in flight from the previous session is discarded. Once the shard has received the
        handshake, call `activate_session`.
        """
        link = self.links[shard]
        with link.lock:
            link.session += 1
            link.ready = False
            names = [name for name in list(self.outbox.names) if self._is_on_shard(shard, name)]
            hosted = [n for n, inbox in list(self.inboxes.items()) if inbox.shard == shard and inbox.hosted]
            unregistered = {
                name: offsets
                for name, offsets in list(self._unregistered.items())
                if self._is_on_shard(shard, name)
            }
            return Hello(self.name, link.session, names, hosted, unregistered)

    def activate_session(self, shard: int, incarnation: str = "") -> None:
        """Start uploads to a shard that has received the handshake from `begin_session`.

        The shard may have lost earlier uploads, so unacknowledged messages and published values are resent.
        """
        link = self.links[shard]
        with link.lock:
            link.restarts += link.incarnation not in ("", incarnation)
            link.incarnation = incarnation
            link.topics.update(
                dict.fromkeys(s for s in self.topics.slots() if self._is_on_shard(shard, s[0]))
            )
            self.outbox.resend_unsettled([o for o in list(self.outbox.queues.values()) if o.shard == shard])
            link.ready = True
        self._wake(shard)

    def _is_on_shard(self, shard: int, name: str) -> bool:
        return shard_of(name, len(self.links)) == shard

    def suspend(self, shard: int) -> None:
        """Stop uploading to a shard until the client has reconnected to it (see `activate_session`)."""
        self.links[shard].ready = False

    # -- housekeeping and shutdown ----

    def clean_up(self, now: float) -> None:
        """Drop idle send queues, at most once every `CLEANUP_SECONDS`."""
        if now >= self._next_cleanup:
            self._next_cleanup = now + CLEANUP_SECONDS
            self.outbox.clean_up()

    def stats(self) -> dict[str, int]:
        """Return this process's message counters."""
        inboxes = list(self.inboxes.values())
        return {
            "outstanding": sum(queue.outstanding for queue in list(self.outbox.queues.values())),
            "dead_letters": self.outbox.num_dead_letters,
            "handed": sum(inbox.delivered for inbox in inboxes),
            "waiting": sum(inbox.size for inbox in inboxes),
            "doubles": sum(inbox.duplicates for inbox in inboxes),
            "shard_restarts": sum(link.restarts for link in self.links),
        }

    def check_open(self) -> None:
        """Raise `BusClosedError` if the bus is closed."""
        if self.closed:
            raise BusClosedError(f"the message bus cannot be used: {self.closed}")

    def close(self, reason: str) -> None:
        """Stop sending and receiving, and wake all waiting threads."""
        self.closed = self.closed or reason
        for inbox in list(self.inboxes.values()):
            self.drop_inbox(inbox, reason)
        for queue in list(self.outbox.queues.values()):
            with queue.lock:
                queue.changed.notify_all()
