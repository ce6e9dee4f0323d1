"""The message bus, which delivers messages reliably between agents and stores their published values.

A message travels as follows:

1. `MessageBus.send` appends the message to the sender's log (`bus.outbox`).
2. The sending process (`bus.client`) uploads the message through a transport (`bus.ray_transport`) to the
   shard that is responsible for the recipient.
3. The shard (`bus.shard`) forwards the message to the recipient's inbox (`bus.inbox`).
4. `MessageBus.receive` reads the message from the inbox.
"""

import logging
import pickle
import time
import uuid
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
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
from camac_dra.utils.customisation import overridden_methods
from camac_dra.utils.errors import (
    BusArgumentError,
    DuplicateAgentError,
    MessageDeliveryTimeout,
    UnknownAgentError,
    check_instance,
    check_integer,
    check_rows,
    check_text,
)
from camac_dra.utils.files import StrPath
from camac_dra.utils.logger import warn_once

__all__ = ["DeadLetter", "Envelope", "MessageBus", "default_bus"]

RETRY_SECONDS = 0.05
_log = logging.getLogger(__name__)


class MessageBus(OpenBus):
    """Delivers messages between agents exactly once and in order, even if processes crash.

    A message is a dict, and may contain arrays and tensors. An agent is registered automatically when it
    first sends or receives. Call `register` only if you need to set the agent's options.

    If `send` returns True, the bus has accepted (*admitted*) the message. The message then stays in the
    sending process's log until it is acknowledged. The log holds up to ``max_queue_size`` messages or
    64 MiB per recipient. Every accepted message has one of two outcomes:

    - The recipient's `receive` returns the message exactly once. Messages from the same sender arrive in
      the order in which they were sent.
    - The message is listed, with a reason, in `dead_letters` in the sender's process.

    This guarantee still holds after the following crashes:

    - A crash of any of the bus's actors.
    - A crash of the recipient's process, if the recipient uses ``acknowledge="manual"``. Before each
      acknowledgement, the recipient must save its read offsets (from `marks`) together with its state.
      After a restart, it must pass the saved offsets to `register`.
    - A crash of the sender's process, if the bus has a ``journal``. With a journal, messages must be plain
      data, and `send` returns True only after the message is synced to disk.

    Separately from messages, agents can share values with `publish` and read them with `latest`. The bus
    keeps only the latest value for each sender and topic, and only while the sender's process is alive.
    Published values may be lost, and publishing never blocks.

    A message is copied when it is sent, and may be up to 16 MiB. For a tensor view, only the elements of
    the view count toward this limit. Classes and functions defined in a script or notebook are pickled with
    the message, as they are in Ray's remote calls.

    All methods are thread-safe, and raise `BusArgumentError` for an invalid argument. Once the bus is
    closed, all methods except `close` and `dead_letters` raise `BusClosedError`.

    Pickling a bus gives a handle to the same bus, which can be passed to Ray tasks and actors. To shut the
    bus down, call `close` in the process that created it, or use the bus as a context manager there. A
    forked process cannot use its parent's bus.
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
            timeout: default timeout of blocking calls, in seconds.
            backend: `ray` to connect processes through Ray actors, or `local` to stay within this process.
            max_queue_size: maximum number of unacknowledged messages from one process to one recipient.
            num_shards: number of actors to spread the recipients over; None uses one per two cores, up to 4.
            journal: folder in which unacknowledged messages are stored; None keeps them in memory only.

        Raises:
            BusArgumentError: an argument is out of range.
            BusPlacementError: the bus's actors do not start in time.
            JournalError: the journal cannot be written, or its folder contains an invalid journal file.
        """
        settings = BusSettings(timeout, backend, max_queue_size, num_shards)
        if backend == "local" and num_shards not in (None, 1):
            _log.warning("num_shards: %d has no effect with backend 'local', which has one shard", num_shards)
        super().__init__(uuid.uuid4().hex, settings, settings.start(), journal)

    # -- agents ----

    def register(
        self,
        agent_id: str,
        *,
        acknowledge: Literal["auto", "manual"] = "auto",
        marks: Mapping[str, Any] | None = None,
    ) -> None:
        """Register this process as the receiver of an agent's messages.

        Messages that a previous instance of the agent did not acknowledge are delivered again, unless
        ``marks`` records them as already delivered.

        If another process has registered the agent, the bus pings that process. If no reply arrives within
        2 seconds, the calling process takes over the agent.

        Args:
            agent_id: the agent's ID.
            acknowledge: `auto` acknowledges each message on delivery; `manual` waits for a call to
                `acknowledge`.
            marks: delivery offsets saved from an earlier call to `marks`.

        Raises:
            DuplicateAgentError: the agent is already registered in a live process.
            MessageDeliveryTimeout: the bus did not respond in time.
        """
        _check_name("agent_id", agent_id)
        if acknowledge not in ("auto", "manual"):
            raise BusArgumentError(f"acknowledge: must be 'auto' or 'manual', got {acknowledge!r}")
        self._client.check_open()
        self._register_inbox(
            self._client.open_inbox(agent_id, acknowledge == "auto", normalize_offsets(marks or {}))
        )

    def _register_inbox(self, inbox: Inbox) -> None:
        """Register an inbox with its shard, retrying while the shard checks if an earlier host is alive."""
        deadline = time.monotonic() + max(self._settings.timeout, 5.0)
        taken_before = False  # ask twice: a killed process's last call may arrive after the ping
        try:
            while not inbox.hosted:
                status, session = self._transport.register(inbox.shard, inbox.agent_id)
                if status == "ok" and self._client.confirm_registration(inbox, session):
                    return
                if status == "taken" and taken_before:
                    raise DuplicateAgentError(
                        f"agent_id: {inbox.agent_id!r} is already registered in another live process"
                    )
                taken_before = taken_before or status == "taken"
                self._client.check_open()
                if time.monotonic() > deadline:
                    raise MessageDeliveryTimeout(
                        f"register({inbox.agent_id!r}): timed out waiting for the message bus to register "
                        "this agent"
                    )
                time.sleep(RETRY_SECONDS)
        except BaseException:
            self._client.drop_inbox(inbox, "not registered")
            raise

    def _inbox(self, agent_id: str) -> Inbox:
        """Return an agent's inbox, registering the agent on first use."""
        if type(agent_id) is not str or not agent_id:
            _check_name("agent_id", agent_id)
        inbox = self._client.inboxes.get(agent_id)
        if inbox is None or not inbox.hosted:
            self._client.check_open()
            inbox = self._client.open_inbox(agent_id, True, NO_OFFSETS, implicit=True)
            self._register_inbox(inbox)
        return inbox

    def unregister(self, agent_id: str) -> None:
        """Remove an agent from the bus, along with its published values.

        Undelivered messages to the agent become dead letters in their senders' processes. New messages to
        the agent also become dead letters, until the agent registers again.

        Raises:
            UnknownAgentError: the agent has not sent, published or received in this process.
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
        """Send a message, waiting for room if the recipient's queue is full.

        Args:
            sender_id: the sending agent.
            recipient_id: the receiving agent, which need not be registered yet.
            message: the dict to send. Later changes to it do not affect the recipient's copy.
            timeout: seconds to wait for room; None uses the bus's default, and 0 does not wait.

        Returns:
            True if the bus accepted the message, False if the queue stayed full until the timeout.

        Raises:
            MessageError: the message is not a dict, cannot be pickled or is too large; or the bus has a
                journal and the message is not plain data.
            JournalError: the journal cannot be written.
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
        """Send several messages in order, with one timeout for the whole batch.

        Args:
            sender_id: the sending agent.
            items: (recipient, message) pairs.
            timeout: total seconds to wait for room; None uses the bus's default.

        Returns:
            For each item, whether the bus accepted the message.

        Raises:
            MessageError: a message is invalid (see `send`). In that case nothing is sent.
            JournalError: the journal cannot be written.
        """
        seconds = self._resolve_timeout(timeout)
        warn_of_bypassed_override(self, "send", "send_many")
        _check_name("sender_id", sender_id)
        rows = check_rows("items:", items, ("recipient", "message"), BusArgumentError)
        for recipient, _ in groupby(rows, itemgetter(0)):
            _check_name("recipient_id", recipient)
        encoded = [(recipient, self._encode(message)) for recipient, message in rows]
        return self._admit(sender_id, encoded, seconds)

    def broadcast(self, sender_id: str, message: dict[str, Any]) -> list[str]:
        """Send a message to every known agent except the sender.

        If a recipient's queue is full, this method waits for room. The total wait is limited to the bus's
        default timeout.

        Returns:
            The sorted IDs of the recipients for which the bus accepted the message.

        Raises:
            MessageError: the message is invalid (see `send`).
            JournalError: the journal cannot be written.
        """
        warn_of_bypassed_override(self, "send", "broadcast")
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
        payload = encode(message)  # not portable: plain data has no classes, and the error can name any
        self._journal.check_data(message, payload)
        return payload

    def _admit(self, sender: str, items: Sequence[tuple[str, bytes]], seconds: float) -> list[bool]:
        """Queue messages in order, waiting for room; return for each whether it was queued in time."""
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
        """Queue messages for one recipient, waiting for room until ``deadline``; return how many fitted."""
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
        """Remove and return an agent's next message, or return None if none arrives in time.

        A message that cannot be unpickled is skipped, and becomes a dead letter.

        Args:
            agent_id: the receiving agent, which is registered on first use.
            timeout: seconds to wait; None uses the bus's default, and 0 does not wait.

        Raises:
            DuplicateAgentError: the agent is registered in another live process.
            UnknownAgentError: the agent was unregistered, or moved to another process, during the wait.
        """
        seconds = self._resolve_timeout(timeout)
        inbox = self._client.inboxes.get(agent_id) if type(agent_id) is str else None
        if inbox is not None and inbox.size and inbox.hosted:  # fast path, a third cheaper
            message = self._client.take_one(inbox)
            if message is not None:
                return message
        batch = self._receive_batch(agent_id, 1, seconds)
        return batch[0][1] if batch else None

    def receive_envelopes(
        self, agent_id: str, max_messages: int | None = None, timeout: float | None = None
    ) -> list[Envelope]:
        """Receive a batch of messages, each in an `Envelope` that names its sender.

        The call returns as soon as at least one message is available. It raises the same errors as `receive`.

        Args:
            agent_id: the receiving agent, which is registered on first use.
            max_messages: maximum size of the batch; None allows up to ``max_queue_size``.
            timeout: seconds to wait; None uses the bus's default, and 0 does not wait.

        Returns:
            The envelopes in order of arrival, or an empty list on timeout.
        """
        check_integer("max_messages:", max_messages, 1, BusArgumentError, optional="for all")
        max_count = max_messages or self._settings.max_queue_size
        batch = self._receive_batch(agent_id, max_count, self._resolve_timeout(timeout))
        return [Envelope(delivery.envelope[0], agent_id, message, delivery) for delivery, message in batch]

    def _receive_batch(
        self, agent_id: str, max_count: int, seconds: float
    ) -> list[tuple[Delivery, dict[str, Any]]]:
        """Wait up to ``seconds`` for a message, then return up to ``max_count`` available messages."""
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
            raise UnknownAgentError(f"{agent_id!r} can no longer receive messages: {inbox.closed}")
        return batch

    def acknowledge(self, agent_id: str, marks: Mapping[str, Any] | None = None) -> None:
        """Acknowledge the messages delivered to an agent that uses ``acknowledge="manual"``.

        Senders then drop these messages from their logs, so call this only after saving the agent's state.

        Args:
            agent_id: the receiving agent.
            marks: offsets returned by the `marks` method. Only messages up to these offsets are
                acknowledged. If None, all delivered messages are acknowledged.

        Raises:
            UnknownAgentError: the agent is not registered in this process.
        """
        if marks is not None:
            marks = normalize_offsets(check_instance("marks:", marks, dict, BusArgumentError))
        inbox = self._client.inbox(_check_name("agent_id", agent_id))
        with inbox.lock:
            inbox.confirm(marks)
        self._client.schedule_acks(inbox)

    def reject(self, envelope: Envelope, reason: str) -> None:
        """Report that a received message could not be handled.

        The process that sent the message then records it as a dead letter.

        If the recipient was registered with ``acknowledge="manual"``, the rejection is sent together with the
        message's acknowledgement. With ``acknowledge="auto"``, the message was already acknowledged on
        delivery, so the rejection is sent separately. If this process crashes before that happens, no dead
        letter is recorded.

        Args:
            envelope: an envelope returned by `receive_envelopes`.
            reason: the text to record as `DeadLetter.reason`.

        Raises:
            UnknownAgentError: the recipient is not registered in this process.
        """
        check_instance("envelope:", envelope, Envelope, BusArgumentError)
        self._client.reject(self._client.inbox(envelope.recipient), envelope.delivery, str(reason))

    def marks(self, agent_id: str) -> dict[str, Any]:
        """Return an agent's delivery offsets, which record how far it has read from each sending process.

        The offsets are JSON-serializable. Save them atomically with the agent's state, and then pass them to
        `acknowledge`. After a restart, pass the saved offsets to `register`.

        Raises:
            UnknownAgentError: the agent is not registered in this process.
        """
        inbox = self._client.inbox(_check_name("agent_id", agent_id))
        with inbox.lock:
            return inbox.offsets()

    def get_message_queue(self, agent_id: str) -> list[dict[str, Any]]:
        """Return copies of an agent's pending messages, oldest first, without consuming them.

        If this process has sent messages to the agent that are still in transit, the call first waits for
        them to arrive. The wait is limited to the bus's default timeout. The agent is registered on first
        use.
        """
        inbox = self._inbox(agent_id)
        queue = self._client.outbox.queue_for(agent_id)
        deadline = time.monotonic() + self._settings.timeout
        while True:  # wait for this process's own messages to arrive
            self._transport.pump(inbox.shard)
            with queue.lock:
                last = queue.last
            with inbox.lock:
                if time.monotonic() > deadline or inbox.accepted(self._client.name) >= last:
                    return [pickle.loads(payload) for payload in inbox.peek()]
            time.sleep(RETRY_SECONDS)

    # -- latest values ----

    def publish(
        self, sender_id: str, topic: str, message: dict[str, Any], *, version: int | None = None
    ) -> None:
        """Set the latest value of a sender's topic, without blocking.

        Publish from the process in which the sender is registered. If the sender is registered in a different
        process, the value published here is not visible to other processes.

        Args:
            sender_id: the publishing agent.
            topic: the name of the topic.
            message: the new value, a dict.
            version: the value's version; None increments the previous one, starting at 1. A value with a
                lower version than the current one is ignored.

        Raises:
            MessageError: the value is not a dict, cannot be pickled, or is too large.
        """
        _check_name("sender_id", sender_id)
        _check_name("topic", topic)
        check_integer("version:", version, 0, BusArgumentError, optional="for the next version")
        self._client.check_open()
        self._client.publish(sender_id, topic, encode(message, self._portable), version)

    def batched(self) -> AbstractContextManager[None]:
        """Return a block in which this thread's published values travel with its next read.

        That saves a round trip. Without a read, they leave when the block ends, at the latest.
        """
        return self._client.holding_values()

    def latest(self, sender_id: str, topic: str) -> tuple[int, dict[str, Any]] | None:
        """Return the latest (version, value) of a sender's topic, or None if nothing was published."""
        return self.latest_many([(sender_id, topic)])[0]

    def latest_many(
        self, keys: Sequence[tuple[str, str]], *, at_least: int | None = None, timeout: float = 0.0
    ) -> list[tuple[int, dict[str, Any]] | None]:
        """Return the latest values of several topics, optionally waiting for a minimum version.

        Args:
            keys: (sender, topic) pairs.
            at_least: the version that every topic should reach; None accepts any.
            timeout: seconds to wait for that version. If one of the bus's actors is unresponsive, the call
                can take 0.25 seconds longer.

        Returns:
            For each key, (version, value), or None if no value is available. After a timeout, versions may be
                lower than ``at_least``.
        """
        slots = [
            (_check_name("sender_id", sender), _check_name("topic", topic))
            for sender, topic in check_rows("keys:", keys, ("sender", "topic"), BusArgumentError)
        ]
        check_integer("at_least:", at_least, 0, BusArgumentError, optional="for any version")
        seconds = check_seconds(timeout)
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
    """Return the process-wide local bus, which agents use when they are created without a bus."""
    with LOCK:
        bus = OPEN_BUSES.get("default")
        if not isinstance(bus, MessageBus) or bus._client.closed:
            bus = OPEN_BUSES["default"] = MessageBus(backend="local")
        return bus


def warn_of_bypassed_override(bus: MessageBus, override: str, used: str) -> None:
    """Warn if the bus's method ``override`` is the user's, but the method ``used`` in its place is not."""
    if overridden_methods(bus, MessageBus, (override, used)) == [override]:
        warn_once(f"{type(bus).__name__}.{override} is not called by {used}, which is in use. Override both")


def _check_name(name: str, value: Any) -> str:
    return check_text(f"{name}:", value, BusArgumentError)
