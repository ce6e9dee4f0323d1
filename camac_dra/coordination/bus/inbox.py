"""The receiving side of the bus: one agent's incoming messages, and the offsets used to drop duplicates.

A *stream* is the sequence of numbered messages from one sending process to the agent. The inbox tracks three
offsets (sequence numbers) for each stream:

- ``accepted``: the last message that was received in order, without gaps.
- ``delivered``: the last message that was returned to the user.
- ``confirmed``: the last message that was acknowledged.

An inbox accepts each message only once, however often the message is resent.
"""

import pickle
import threading
import time
from collections import defaultdict, deque
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Any, NamedTuple

from camac_dra.coordination.bus.locks import interrupt_safe
from camac_dra.coordination.bus.wire import (
    DELIVERED,
    REJECTED,
    Ack,
    EnvelopeRun,
    Offsets,
    RawEnvelope,
    Rejection,
    Segment,
)
from camac_dra.migrations.journal import convert_offsets
from camac_dra.utils.errors import BusArgumentError


class Delivery(NamedTuple):
    """A delivered message, with its sequence number and the ID of the process that sent it."""

    sender_session: str
    number: int
    envelope: RawEnvelope


@dataclass(slots=True)
class _StreamOffsets:
    accepted: int
    delivered: int
    confirmed: int
    reported: int = 0  # the offset in the last acknowledgement sent


@dataclass(slots=True)
class _ArrivedRun:
    run: EnvelopeRun
    index: int  # position in the run of the next envelope to deliver
    decoded: list[RawEnvelope] | None = None

    @property
    def envelopes(self) -> list[RawEnvelope]:
        """The messages as (sender, payload) pairs, unpickled on first access to save memory."""
        if self.decoded is None:
            self.decoded = pickle.loads(self.run.block)
        return self.decoded


class Inbox:
    """One agent's received messages.

    Callers must hold ``lock``. The condition variable ``changed`` is notified whenever messages arrive.
    """

    def __init__(
        self, agent_id: str, shard: int, auto_ack: bool, offsets: Offsets, implicit: bool = False
    ) -> None:
        self.agent_id = agent_id
        self.shard = shard
        self.auto_ack = auto_ack
        self.implicit = implicit  # opened by a receive call, not by `register`
        self.hosted = False  # whether the shard has accepted the registration
        self.lock = interrupt_safe(threading.Lock())
        self.changed = threading.Condition(self.lock)
        self.closed = ""  # the reason for closing; empty while open
        self.waiting = 0  # number of blocked threads
        self.size = 0
        self.delivered = 0  # number of messages delivered so far
        self.duplicates = 0
        self.unreported: set[str] = set()  # streams with acknowledgements to be sent
        self._arrived: deque[_ArrivedRun] = deque()
        self._streams: dict[str, _StreamOffsets] = {}
        # Rejections that are not known to be settled, by sender session and sequence number.
        self._rejections: defaultdict[str, dict[int, Rejection]] = defaultdict(dict)
        self.restore_offsets(offsets)

    def restore_offsets(self, offsets: Offsets) -> None:
        """Restore which messages were read or rejected, from the `offsets` of this agent's earlier inbox."""
        for sender_session, offset in offsets[DELIVERED].items():
            stream = self._streams.setdefault(sender_session, _StreamOffsets(offset, offset, offset))
            stream.accepted = max(stream.accepted, offset)
        for sender_session, number, reason in offsets[REJECTED]:
            self._rejections[sender_session].setdefault(number, Rejection(number, reason))

    def accept(self, segment: Segment) -> bool:
        """Add the messages of an incoming batch (``segment``) to the inbox, skipping duplicates.

        Returns False, and stores nothing, if earlier messages from the same sending process are missing.
        """
        run = segment.run
        settled = segment.settled
        last = run.last
        sender_session = run.sender_session
        stream = self._streams.setdefault(sender_session, _StreamOffsets(settled, settled, settled))
        stream.accepted = max(stream.accepted, settled)  # a previous instance may have settled more
        if sender_session in self._rejections:
            self._rejections[sender_session] = {
                n: rejection for n, rejection in self._rejections[sender_session].items() if n > settled
            }
        num_new = last - stream.accepted
        if num_new > run.length:
            return False
        if num_new < run.length:  # duplicates: the sender may have missed an acknowledgement
            self.duplicates += run.length - max(num_new, 0)
            stream.reported = min(stream.reported, settled)
            self.unreported.add(sender_session)
        if num_new <= 0:
            return True
        arrived = _ArrivedRun(run, run.length - num_new)
        stream.accepted = last  # no calls between these lines, so Ctrl-C cannot split them
        self.size += num_new
        self._arrived.append(arrived)
        if self.waiting:
            self.changed.notify_all()
        return True

    def take(self, max_count: int) -> list[Delivery]:
        """Remove and return up to ``max_count`` envelopes, in order of arrival."""
        return list(islice(iter(self.take_one, None), max_count))

    def take_one(self) -> Delivery | None:
        """Remove and return the next envelope, or None if the inbox is empty."""
        if not self._arrived:
            return None
        first = self._arrived[0]
        sender_session, begin, length, _ = first.run
        index = first.index
        envelope = (first.decoded or first.envelopes)[index]
        stream = self._streams[sender_session]
        number = begin + index
        first.index = index + 1
        self.size -= 1
        self.delivered += 1
        stream.delivered = number
        if self.auto_ack:
            stream.confirmed = number
            self.unreported.add(sender_session)
        if index + 1 == length:
            self._arrived.popleft()
        # This is twice as fast as ``Delivery(...)``.
        return tuple.__new__(Delivery, (sender_session, number, envelope))

    def wait(self, deadline: float) -> None:
        """Wait until a message is available, the inbox is closed, or the monotonic ``deadline`` passes."""
        self.waiting += 1
        try:
            while not self.size and not self.closed and (remaining := deadline - time.monotonic()) > 0:
                self.changed.wait(remaining)
        finally:
            self.waiting -= 1

    def reject(self, delivery: Delivery, reason: str) -> None:
        """Mark a delivered message as rejected. Its acknowledgement will make it the sender's dead letter."""
        sender_session, number, envelope = delivery
        self._rejections[sender_session][number] = Rejection(number, reason, envelope)
        self._streams[sender_session].reported = min(self._streams[sender_session].reported, number - 1)
        self.unreported.add(sender_session)

    def confirm(self, covered: Offsets | None) -> None:
        """Acknowledge the delivered messages up to the offsets ``covered``, or all of them if None."""
        for sender_session, stream in self._streams.items():
            limit = stream.delivered
            if covered is not None:
                limit = min(limit, covered[DELIVERED].get(sender_session, 0))
            if stream.confirmed < limit:
                stream.confirmed = limit
                self.unreported.add(sender_session)

    def offsets(self) -> Offsets:
        """Return the last number read from each sending process and the rejections, as plain data."""
        delivered = {sender_session: stream.delivered for sender_session, stream in self._streams.items()}
        returned = [
            [sender_session, number, rejection.reason]
            for sender_session, rejections in self._rejections.items()
            for number, rejection in rejections.items()
        ]
        return {DELIVERED: delivered, REJECTED: returned}

    def take_acks(self) -> list[Ack]:
        """Return the acknowledgements that have not been sent yet, and mark them as sent.

        One acknowledgement covers all messages from one sending process, up to a sequence number. It also
        lists which of those messages the agent rejected. A rejection that was already reported is listed
        again, in case the sender missed the earlier acknowledgement.
        """
        acks = []
        for sender_session in self.unreported:
            stream = self._streams[sender_session]
            if stream.confirmed > stream.reported:
                rejections = self._rejections.get(sender_session, {}).values()
                covered = tuple(rejection for rejection in rejections if rejection.number <= stream.confirmed)
                acks.append(Ack(self.agent_id, sender_session, stream.confirmed, covered))
                stream.reported = stream.confirmed
        self.unreported = set()
        return acks

    def peek(self) -> list[bytes]:
        """Return the pickled messages that the agent has not read yet, leaving them in the inbox."""
        return [payload for arrived in self._arrived for _, payload in arrived.envelopes[arrived.index :]]

    def accepted(self, sender_session: str) -> int:
        """Return the sequence number of the last message received from the given sending process."""
        return self._streams[sender_session].accepted if sender_session in self._streams else 0

    def close(self, reason: str) -> Offsets:
        """Close the inbox, discard its undelivered messages, and return its final `offsets`."""
        self.closed = reason
        self._arrived.clear()
        self.size = 0
        self.changed.notify_all()
        return self.offsets()


def normalize_offsets(offsets: Any) -> Offsets:
    """Validate saved read offsets, and convert them from any older format. Empty means nothing read."""
    if not offsets and isinstance(offsets, Mapping):
        return {DELIVERED: {}, REJECTED: []}
    try:
        offsets = convert_offsets(offsets)
        delivered = {str(session): int(offset) for session, offset in offsets[DELIVERED].items()}
        returned = [[str(session), int(number), str(reason)] for session, number, reason in offsets[REJECTED]]
    except AttributeError, KeyError, TypeError, ValueError:
        raise BusArgumentError(
            f"marks: must be a value returned by bus.marks(agent_id), got {offsets!r}"
        ) from None
    return {DELIVERED: delivered, REJECTED: returned}
