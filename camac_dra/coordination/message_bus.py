"""The message bus: reliable messages between agents, and newest values beside them.

A message goes from `MessageBus.send` into the sender's log (`bus.outbox`), with the next upload of its
process (`bus.client`) to the recipient's shard (`bus.ray_carrier`, `bus.shard`), from there into the
recipient's inbox (`bus.inbox`), and out of it with `MessageBus.receive`.
"""

from __future__ import annotations

import pickle
import time
import uuid
from collections.abc import Mapping, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any, Literal

from camac_dra.coordination.bus.client import NO_OFFSETS, Envelope
from camac_dra.coordination.bus.inbox import Delivery, Inbox, normalize_offsets
from camac_dra.coordination.bus.opening import (
    CHECK_SECONDS,
    LOCK,
    OPEN_BUSES,
    BusSettings,
    OpenBus,
    check_seconds,
)
from camac_dra.coordination.bus.outbox import DeadLetter, encode
from camac_dra.coordination.bus.shard import shard_of
from camac_dra.utils.errors import (
    BusArgumentError,
    DuplicateAgentError,
    MessageDeliveryTimeout,
    UnknownAgentError,
    check_kind,
    check_rows,
    check_text,
    check_whole,
)
from camac_dra.utils.file_handler import StrPath

__all__ = ["DeadLetter", "Envelope", "MessageBus", "default_bus"]

RETRY_SECONDS = 0.05


class MessageBus(OpenBus):
    """Carries messages (plain dicts, with arrays and tensors in them) between agents, whatever dies in
    between.

    Whoever sends, receives or is sent to is known from then on; ``register`` is for its options.

    ``send`` returning True means admitted: the message is in this process's log, which holds up to
    ``max_queue_size`` messages or 64 MiB for one recipient, from admission to acknowledgement. Every admitted
    message ends in one of two ways: handed to the recipient's ``receive`` once, in the order in which its
    sender sent it; or in ``dead_letters`` of the sender's process with a reason. That survives the death of
    any actor of the bus. It survives the death of the recipient's process where that registers again with the
    ``marks`` that it kept with its state (``acknowledge="manual"``: nothing is acknowledged before that state
    is safe). It survives the death of the sender's process where the bus has a ``journal``: then True means
    written and synced, and messages must be plain data.

    ``publish`` and ``latest`` carry newest values: one for each topic of a sender, as long as its process
    lives. They may be lost, and never block.

    A message is a snapshot of the moment of ``send``, of up to 16 MiB. A view of a tensor counts with its
    own size. Classes and functions of a script or notebook travel with the message, as in Ray's own calls.

    All methods may be called from any thread. A bus pickles to a handle on the same bus, for Ray tasks and
    actors; the process that created it ends it with ``close``. A process that was forked is refused.
    """

    def __init__(
        self,
        timeout: float = 5.0,
        *,
        backend: Literal["ray", "local"] = "ray",
        max_queue_size: int = 1000,
        num_shards: int | None = None,
        journal: StrPath | None = None,
    ) -> None:
        """Start a bus.

        Args:
            timeout: seconds that calls wait unless told otherwise.
            backend: `local` for a bus within this process.
            max_queue_size: messages that may be under way to one recipient.
            num_shards: actors that recipients are spread over; None: by the cores, up to 4.
            journal: folder for what is not acknowledged yet.

        Raises:
            BusArgumentError: an argument is out of range.
            BusPlacementError: the bus's actors do not start.
            JournalError: the journal cannot be written, or holds what is no message.
        """
        settings = BusSettings(timeout, backend, max_queue_size, num_shards)
        super().__init__(uuid.uuid4().hex, settings, settings.start(), journal)

    # -- agents ----

    def register(
        self,
        agent_id: str,
        *,
        acknowledge: Literal["auto", "manual"] = "auto",
        marks: Mapping[str, Any] | None = None,
    ) -> None:
        """Make this process the place where an agent receives.

        ``auto``: a message is acknowledged when it is handed over; ``manual``: when ``acknowledge`` says
        so. What was not acknowledged by an earlier life of the agent is handed over again, except what
        ``marks`` cover. Where another process serves the agent, it is asked for a sign of life first (2 s).

        Raises:
            DuplicateAgentError: the agent is registered and its process lives.
        """
        _check_name("agent_id", agent_id)
        if acknowledge not in ("auto", "manual"):
            raise BusArgumentError(f"acknowledge: must be 'auto' or 'manual', got {acknowledge!r}")
        self._client.check_open()
        self._register_inbox(
            self._client.open_inbox(agent_id, acknowledge == "auto", normalize_offsets(marks or {}))
        )

    def _register_inbox(self, inbox: Inbox) -> None:
        """Have the shard know that an inbox is here; wait while another process that has it may be dead."""
        deadline = time.monotonic() + max(self._settings.timeout, 5.0)
        taken_before = (
            False  # what a killed process had said last may arrive after the question whether it lives
        )
        try:
            while not inbox.hosted:
                status, session = self._transport.register(inbox.shard, inbox.agent_id)
                if status == "ok" and self._client.confirm_registration(inbox, session):
                    return
                if status == "taken" and taken_before:
                    raise DuplicateAgentError(
                        f"agent_id: must be new, got {inbox.agent_id!r}, which another process has "
                        "registered and serves"
                    )
                taken_before = taken_before or status == "taken"
                self._client.check_open()
                if time.monotonic() > deadline:
                    raise MessageDeliveryTimeout(
                        f"register({inbox.agent_id!r}): the bus did not answer in time"
                    )
                time.sleep(RETRY_SECONDS)
        except BaseException:
            self._client.drop_inbox(inbox, "not registered")
            raise

    def _inbox(self, agent_id: str) -> Inbox:
        """Return the inbox of an agent; whoever receives is known from then on."""
        if type(agent_id) is not str or not agent_id:
            _check_name("agent_id", agent_id)
        inbox = self._client.inboxes.get(agent_id)
        if inbox is None or not inbox.hosted:
            self._client.check_open()
            inbox = self._client.open_inbox(agent_id, True, NO_OFFSETS, implicit=True)
            self._register_inbox(inbox)
        return inbox

    def unregister(self, agent_id: str) -> None:
        """End an agent's life: what it was not handed, and what is sent to it before it comes again, becomes
        its senders' dead letters.
        """
        _check_name("agent_id", agent_id)
        self._client.check_open()
        shard = shard_of(agent_id, self.num_shards)
        offsets = self._client.unregister(agent_id)
        arguments = self._client.name, agent_id, offsets
        self._transport.call_shard("unregister", *arguments, timeout=self._settings.timeout, shard=shard)

    # -- reliable messages ----

    def send(
        self,
        sender_id: str,
        recipient_id: str,
        message: dict[str, Any],
        *,
        timeout: float | None = None,
    ) -> bool:
        """Admit a message; return False where there is no room within ``timeout`` seconds.

        Raises:
            MessageError: the message is no dict, cannot be encoded, or is too large.
        """
        seconds = self._resolve_timeout(timeout)
        if type(sender_id) is not str or type(recipient_id) is not str or not (sender_id and recipient_id):
            _check_name("sender_id", sender_id)
            _check_name("recipient_id", recipient_id)
        direct = self._journal is None and not self._client.closed
        payload = encode(message, self._portable) if direct else self._encode(message)
        if direct and self._client.outbox.send(sender_id, recipient_id, (payload,)):
            return True
        return self._admit(sender_id, [(recipient_id, payload)], seconds)[0]

    def send_many(
        self,
        sender_id: str,
        items: Sequence[tuple[str, dict[str, Any]]],
        *,
        timeout: float | None = None,
    ) -> list[bool]:
        """Send (recipient, message) pairs in order; return for each what ``send`` would. One timeout for
        all.
        """
        seconds = self._resolve_timeout(timeout)
        _check_name("sender_id", sender_id)
        rows = check_rows("items:", items, ("recipient", "message"), BusArgumentError)
        for recipient, _ in groupby(rows, itemgetter(0)):
            _check_name("recipient_id", recipient)
        encoded = [(recipient, self._encode(message)) for recipient, message in rows]
        return self._admit(sender_id, encoded, seconds)

    def broadcast(self, sender_id: str, message: dict[str, Any]) -> list[str]:
        """Send to all known agents but the sender; return those for whom the message was admitted."""
        _check_name("sender_id", sender_id)
        payload = self._encode(message)
        outbox = self._client.outbox
        self._client.check_open()
        sent_to = {name for name, queue in list(outbox.queues.items()) if queue.outstanding}
        others = self._transport.call_shard("recipients", timeout=self._settings.timeout)
        known = sent_to.union(outbox.names, *others)
        items = [(name, payload) for name in sorted(known - {sender_id})]
        admitted = self._admit(sender_id, items, self._settings.timeout)
        return [name for (name, _), sent in zip(items, admitted, strict=True) if sent]

    def _encode(self, message: dict[str, Any]) -> bytes:
        if self._journal is None:
            return encode(message, self._portable)
        payload = encode(message)  # plain data needs no definitions, and a refusal can name the class
        self._journal.check_data(message, payload)
        return payload

    def _admit(self, sender: str, items: Sequence[tuple[str, bytes]], seconds: float) -> list[bool]:
        """Put messages into the log, in order and as room is made; return which were in time."""
        self._client.check_open()
        if self._journal is not None:
            self._journal.check()
        deadline = time.monotonic() + seconds
        admitted: list[bool] = []
        for recipient, group in groupby(items, itemgetter(0)):
            payloads = [payload for _, payload in group]
            count = self._send_until(deadline, sender, recipient, payloads)
            admitted += [True] * count + [False] * (len(payloads) - count)
        if self._journal is not None and any(admitted):
            self._journal.sync()
        return admitted

    def _send_until(self, deadline: float, sender: str, recipient: str, payloads: list[bytes]) -> int:
        """Put messages into the log; return for how many there was room before the deadline."""
        outbox = self._client.outbox
        count = outbox.send(sender, recipient, payloads)
        while count < len(payloads):
            queue = outbox.queue_for(recipient)
            remaining = deadline - time.monotonic()
            self._transport.pump(queue.shard)
            count += outbox.send(sender, recipient, payloads[count:])
            if remaining <= 0:
                break
            with queue.lock:
                if queue.full:
                    queue.changed.wait(min(remaining, CHECK_SECONDS))
            self._client.check_open()
        return count

    def receive(self, agent_id: str, timeout: float | None = None) -> dict[str, Any] | None:
        """Return the next message for an agent, or None after ``timeout`` (None: the bus's own; 0: do not
        wait).
        """
        seconds = self._resolve_timeout(timeout)
        inbox = self._client.inboxes.get(agent_id) if type(agent_id) is str else None
        if inbox is not None and inbox.size and inbox.hosted:  # the usual case, at two thirds of the cost
            message = self._client.take_one(inbox)
            if message is not None:
                return message
        batch = self._receive_batch(agent_id, 1, seconds)
        return batch[0][1] if batch else None

    def receive_envelopes(
        self, agent_id: str, max_messages: int | None = None, timeout: float | None = None
    ) -> list[Envelope]:
        """Wait for a message; return it with whatever else is there, and who sent each as which number."""
        check_whole("max_messages:", max_messages, 1, BusArgumentError, optional="for all")
        max_count = max_messages or self._settings.max_queue_size
        batch = self._receive_batch(agent_id, max_count, self._resolve_timeout(timeout))
        return [Envelope(delivery.envelope[0], agent_id, message, delivery) for delivery, message in batch]

    def _receive_batch(
        self, agent_id: str, max_count: int, seconds: float
    ) -> list[tuple[Delivery, dict[str, Any]]]:
        """Wait for a message for so many seconds; return up to ``most`` that are there."""
        inbox = self._inbox(agent_id)
        if not inbox.size:
            self._transport.pump(inbox.shard)
        batch = self._client.take(inbox, max_count)
        if not batch and seconds:
            deadline = time.monotonic() + seconds
            with self._client.waiting():
                self._transport.pump(inbox.shard)
                while not batch and not inbox.closed and time.monotonic() < deadline:
                    with inbox.lock:
                        inbox.wait(deadline)
                    batch = self._client.take(inbox, max_count)
        if not batch and inbox.closed:
            self._client.check_open()
            raise UnknownAgentError(f"{agent_id!r} does not receive any more: {inbox.closed}")
        return batch

    def acknowledge(self, agent_id: str, marks: Mapping[str, Any] | None = None) -> None:
        """Confirm (``manual``) everything handed over so far, or what earlier ``marks`` cover of it."""
        if marks is not None:
            marks = normalize_offsets(check_kind("marks:", marks, dict, BusArgumentError))
        inbox = self._client.inbox(_check_name("agent_id", agent_id))
        with inbox.lock:
            inbox.confirm(marks)
        self._client.schedule_acks(inbox)

    def reject(self, envelope: Envelope, reason: str) -> None:
        """Return a message that could not be handled to its sender's dead letters.

        Where it is still to be acknowledged (``manual``) it goes back with the acknowledgement. In ``auto``
        mode that was given already, and the dead letter is lost where this process dies at once.
        """
        check_kind("envelope:", envelope, Envelope, BusArgumentError)
        self._client.reject(self._client.inbox(envelope.recipient), envelope.delivery, str(reason))

    def marks(self, agent_id: str) -> dict[str, Any]:
        """Return what was handed over so far, to be kept with the state that it led to (plain dicts)."""
        inbox = self._client.inbox(_check_name("agent_id", agent_id))
        with inbox.lock:
            return inbox.offsets()

    def get_message_queue(self, agent_id: str) -> list[dict[str, Any]]:
        """Return the messages that wait for an agent, without handing them over."""
        inbox = self._inbox(agent_id)
        queue = self._client.outbox.queue_for(agent_id)
        deadline = time.monotonic() + self._settings.timeout
        while True:  # until what this process has sent is there
            self._transport.pump(inbox.shard)
            with queue.lock:
                last = queue.last
            with inbox.lock:
                if time.monotonic() > deadline or inbox.accepted(self._client.name) >= last:
                    return [pickle.loads(payload) for payload in inbox.peek()]
            time.sleep(RETRY_SECONDS)

    # -- the newest values ----

    def publish(
        self, sender_id: str, topic: str, message: dict[str, Any], *, version: int | None = None
    ) -> None:
        """Make a value the newest of (sender, topic); never waits. Without a version: one more than the
        last.

        Where another process receives for the sender, only its values count.
        """
        _check_name("sender_id", sender_id)
        _check_name("topic", topic)
        check_whole("version:", version, 0, BusArgumentError, optional="for the next")
        self._client.check_open()
        self._client.publish(sender_id, topic, encode(message, self._portable), version)

    def latest(self, sender_id: str, topic: str) -> tuple[int, dict[str, Any]] | None:
        """Return version and value of (sender, topic), or None where nothing was published."""
        return self.latest_many([(sender_id, topic)])[0]

    def latest_many(
        self, keys: Sequence[tuple[str, str]], *, at_least: int | None = None, timeout: float = 0.0
    ) -> list[tuple[int, dict[str, Any]] | None]:
        """Return version and value of each (sender, topic), as they are once all have a version of at least
        ``at_least``, or after ``timeout`` seconds (a quarter more where an actor of the bus is down).
        """
        slots = [
            (_check_name("sender_id", sender), _check_name("topic", topic))
            for sender, topic in check_rows("keys:", keys, ("sender", "topic"), BusArgumentError)
        ]
        check_whole("at_least:", at_least, 0, BusArgumentError, optional="for any")
        seconds = check_seconds("timeout", timeout)
        self._client.check_open()
        local_topics = self._client.topics
        remote_slots = [
            s
            for s in dict.fromkeys(slots)
            if local_topics.get(s) is None or not local_topics.have_version([s], at_least)
        ]
        with self._client.waiting():
            remote_values = (
                self._transport.read_latest(remote_slots, at_least, seconds) if remote_slots else {}
            )
        local_values = zip(slots, local_topics.read(slots), strict=True)
        values = [
            max(filter(None, (remote_values.get(slot), local)), key=itemgetter(0), default=None)
            for slot, local in local_values
        ]
        return [None if value is None else (value[0], pickle.loads(value[1])) for value in values]


def default_bus() -> MessageBus:
    """Return this process's own bus for agents that were made without one; it is local."""
    with LOCK:
        bus = OPEN_BUSES.get("default")
        if not isinstance(bus, MessageBus) or bus._client.closed:
            bus = OPEN_BUSES["default"] = MessageBus(backend="local")
        return bus


def _check_name(name: str, value: Any) -> str:
    return check_text(f"{name}:", value, BusArgumentError)
