"""What one process knows of a bus, and its sessions with the shards. No I/O, and nothing here blocks.

A carrier moves what ``collect`` returns to the shard, and what the shard answers into ``deliver``. When
anything fails on the way, the carrier begins a new session (``begin_session``, ``welcome``), after which
everything that is not settled goes out again: there is one way to recover, whatever happened.

Locks: ``link.lock`` may be held when an outlet's or an inbox's lock is taken, never the other way round.
``wake`` is called without any of them.
"""

from __future__ import annotations

import contextlib
import pickle
import threading
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from camac_dra.coordination.bus.inbox import Delivery, Inbox, normalize_offsets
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

MAX_UNREGISTERED = 1_000  # agents that were unregistered
NO_OFFSETS: Offsets = normalize_offsets({})
FENCED = "another process has registered it"
CLEANUP_SECONDS = 5.0


class Envelope(NamedTuple):
    """A message with who sent it to whom, and what ``reject`` needs."""

    sender: str
    recipient: str
    message: dict[str, Any]
    delivery: Delivery


@dataclass(slots=True)
class Link:
    """The session with one shard, and what waits to be told to it besides messages."""

    lock: threading.RLock = field(default_factory=threading.RLock)
    session: int = 0
    ready: bool = False
    incarnation: str = ""
    restarts: int = 0
    inboxes: deque[Inbox] = field(default_factory=deque)  # that have something to acknowledge
    topics: dict[Slot, None] = field(default_factory=dict)  # that have a new value


class BusClient:
    """One process's part of a bus. Methods may be called from any thread.

    Attributes:
        name: of this process on the bus, new for each.
        outbox, inboxes: what it has sent, and what has come for its agents.
        topics: the newest values that it has published.
        waiters: one for each thread that waits for something to come.
        closed: why nothing goes any more.
    """

    def __init__(
        self,
        name: str,
        num_shards: int,
        max_queue_size: int,
        wake: Callable[[int], None],
        journal: Journal | None = None,
    ) -> None:
        """Begin with nothing under way. ``wake`` hears of the shards for which there is something."""
        self.name = name
        self.outbox = Outbox(self.name, num_shards, max_queue_size, wake, journal)
        self.inboxes: dict[str, Inbox] = {}
        self.topics = TopicStore()
        self.waiters: set[object] = set()
        self.links = [Link() for _ in range(num_shards)]
        self.closed = ""
        self._wake = wake
        self._lock = threading.Lock()  # of ``inboxes``
        self._unregistered: dict[
            str, Offsets
        ] = {}  # agents that were unregistered here, and how far they had come
        self._next_cleanup = 0.0

    # -- agents ----

    def open_inbox(self, agent_id: str, auto_ack: bool, offsets: Offsets, implicit: bool = False) -> Inbox:
        """Return the inbox of an agent: a new one, or the one that was opened because somebody received.

        Raises:
            DuplicateAgentError: it was registered here.
        """
        with self._lock:
            inbox = self.inboxes.get(agent_id)
            if inbox is None:
                shard = shard_of(agent_id, len(self.links))
                inbox = self.inboxes[agent_id] = Inbox(agent_id, shard, auto_ack, offsets, implicit)
                inbox.restore_offsets(self._unregistered.get(agent_id, NO_OFFSETS))
                return inbox
        if offsets != NO_OFFSETS or not (implicit or inbox.implicit):
            raise DuplicateAgentError(f"agent_id: must be new, got {agent_id!r}, which is registered here")
        if not implicit:
            inbox.auto_ack = auto_ack
            inbox.implicit = False
        return inbox

    def confirm_registration(self, inbox: Inbox, session: int) -> bool:
        """Note a shard's consent; return False where the session has changed since it was asked."""
        link = self.links[inbox.shard]
        with link.lock:
            inbox.hosted = link.session == session and link.ready
            if inbox.hosted:
                self._unregistered.pop(inbox.agent_id, None)
            return inbox.hosted

    def inbox(self, agent_id: str) -> Inbox:
        """Return the inbox of an agent that receives here; raise `UnknownAgentError` where it does not."""
        if agent_id not in self.inboxes:
            self.check_open()
            raise self._unknown_agent_error(agent_id)
        return self.inboxes[agent_id]

    def drop_inbox(self, inbox: Inbox, reason: str) -> Offsets:
        """End the life of an inbox; return how far it had come."""
        with inbox.lock:
            offsets = inbox.close(reason)
        with self._lock:
            if self.inboxes.get(inbox.agent_id) is inbox:
                del self.inboxes[inbox.agent_id]
        return offsets

    def unregister(self, agent_id: str) -> Offsets:
        """End an agent's life here; return how far it had come."""
        inbox = self.inboxes.get(agent_id)
        if inbox is None and agent_id not in self.outbox.names:
            raise self._unknown_agent_error(agent_id)
        offsets = NO_OFFSETS if inbox is None else self.drop_inbox(inbox, "it was unregistered")
        self.topics.forget_sender(agent_id)
        self.outbox.names.discard(agent_id)
        self._unregistered[agent_id] = offsets
        if len(self._unregistered) > MAX_UNREGISTERED:
            del self._unregistered[next(iter(self._unregistered))]
        return offsets

    def _unknown_agent_error(self, agent_id: str) -> UnknownAgentError:
        hint = did_you_mean(agent_id, self.inboxes)
        return UnknownAgentError(
            f"agent_id: must be registered on this bus in this process, got {agent_id!r}.{hint}"
        )

    # -- messages that have come ----

    def take(self, inbox: Inbox, max_count: int) -> list[tuple[Delivery, dict[str, Any]]]:
        """Hand over what is there, at most so many messages; what cannot be decoded goes back."""
        while True:
            with inbox.lock:
                if not inbox.unreported:  # first: who collects it waits for the lock
                    self.links[inbox.shard].inboxes.append(inbox)
                deliveries = inbox.take(max_count)
            if deliveries:
                self._wake(inbox.shard)
            messages = []
            for delivery in deliveries:
                try:
                    messages.append((delivery, pickle.loads(delivery.envelope[1])))
                except Exception as error:  # noqa: BLE001  whatever unpickling raises
                    self.reject(inbox, delivery, f"cannot be decoded: {error}")
            if messages or not deliveries:
                return messages

    def take_one(self, inbox: Inbox) -> dict[str, Any] | None:
        """Hand over the next message; None where there is none, or it went back."""
        with inbox.lock:
            if not inbox.unreported:
                self.links[inbox.shard].inboxes.append(inbox)
            delivery = inbox.take_one()
        if delivery is None:
            return None
        self._wake(inbox.shard)
        try:
            return pickle.loads(delivery.envelope[1])
        except Exception as error:  # noqa: BLE001  whatever unpickling raises
            self.reject(inbox, delivery, f"cannot be decoded: {error}")
            return None

    @contextlib.contextmanager
    def waiting(self) -> Iterator[None]:
        """Note that this thread waits for something to come."""
        token = object()
        self.waiters.add(token)
        try:
            yield
        finally:
            self.waiters.discard(token)

    def reject(self, inbox: Inbox, delivery: Delivery, reason: str) -> None:
        """Send a message that was handed over back to its sender, as a dead letter."""
        with inbox.lock:
            inbox.reject(delivery, reason)
        self.schedule_acks(inbox)

    def schedule_acks(self, inbox: Inbox) -> None:
        """Have the next upload tell what an inbox acknowledges."""
        self.links[inbox.shard].inboxes.append(inbox)
        self._wake(inbox.shard)

    # -- the newest values ----

    def publish(self, sender: str, topic: str, payload: bytes, version: int | None) -> None:
        """Make a value the newest of its topic, unless its version is older."""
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
            self.topics.put(TopicValue(sender, topic, version, payload, self.name))
        self._wake(shard)

    # -- uploads and downloads ----

    def has_upload(self, shard: int) -> bool:
        """Return whether there may be something to tell a shard."""
        link = self.links[shard]
        outbox = self.outbox
        return link.ready and bool(
            outbox.unsent[shard] or outbox.unannounced[shard] or link.inboxes or link.topics
        )

    def collect(self, shard: int) -> Upload | None:
        """Return what is to be told to a shard, about 4 MiB at most, or None."""
        link = self.links[shard]
        unannounced = self.outbox.unannounced[shard]
        with link.lock:
            if not link.ready:
                return None
            upload = Upload(self.name, link.session)
            upload.segments = self.outbox.collect(shard, MAX_TRANSFER_BYTES // 2)
            budget = MAX_TRANSFER_BYTES // 2  # so that neither has to wait for the other
            while unannounced:
                upload.names.append(unannounced.popleft())
            for _ in range(len(link.inboxes)):
                inbox = link.inboxes.popleft()
                with inbox.lock:
                    upload.acks += inbox.take_acks()
            for slot in list(link.topics):  # taking the first again and again would be quadratic
                if budget <= 0:
                    break
                del link.topics[slot]
                if (value := self.topics.get(slot)) is not None:  # else its sender has left
                    upload.values.append(value)
                    budget -= len(value.payload)
            return upload if upload else None

    def deliver(self, shard: int, download: Download) -> None:
        """Take in what a shard says; where something before it is missing, a new session must begin."""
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
        """Return what a shard must know first; whatever was on its way is void."""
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
        """Begin to talk to a shard that has heard ``begin_session``: say everything again."""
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
        """Stop talking to a shard until a new session begins."""
        self.links[shard].ready = False

    # -- time, and the end ----

    def clean_up(self, now: float) -> None:
        """Forget what nobody uses any more, every now and then."""
        if now >= self._next_cleanup:
            self._next_cleanup = now + CLEANUP_SECONDS
            self.outbox.clean_up()

    def stats(self) -> dict[str, int]:
        """Return figures of this process."""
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
        """Raise `BusClosedError` where the bus is closed."""
        if self.closed:
            raise BusClosedError(f"the message bus cannot be used: {self.closed}")

    def close(self, reason: str) -> None:
        """Wake everybody who waits; nothing is admitted or handed over any more."""
        self.closed = self.closed or reason
        for inbox in list(self.inboxes.values()):
            self.drop_inbox(inbox, reason)
        for queue in list(self.outbox.queues.values()):
            with queue.lock:
                queue.changed.notify_all()
