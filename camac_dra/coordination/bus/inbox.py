"""The recipient's side: what has arrived for one agent, and the marks that weed out doubles.

Each stream (all that one life of a process has said to the agent) has marks: ``accepted`` (arrived, in order
and without gaps), ``handed`` (given to the user), ``confirmed`` (acknowledged). What an inbox has accepted
once is never accepted again, however often it is delivered.
"""

from __future__ import annotations

import pickle
import threading
import time
from collections import defaultdict, deque
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Any, NamedTuple

from camac_dra.coordination.bus.wire import (
    HANDED,
    RETURNED,
    Ack,
    EnvelopeRun,
    Offsets,
    RawEnvelope,
    Rejection,
    Segment,
)
from camac_dra.migrations.journal import marks_of
from camac_dra.utils.errors import BusArgumentError


class Delivery(NamedTuple):
    """A letter that is handed over, and its number in its stream."""

    sender_session: str
    number: int
    envelope: RawEnvelope


@dataclass(slots=True)
class _StreamOffsets:
    accepted: int
    delivered: int
    confirmed: int
    reported: int = 0  # the acknowledgement that was last sent


@dataclass(slots=True)
class _ArrivedRun:
    run: EnvelopeRun
    index: int  # in the run, of the next letter to be handed over
    decoded: list[RawEnvelope] | None = None

    @property
    def envelopes(self) -> list[RawEnvelope]:
        """The run's letters: as long as nobody needs them, one block is cheaper to keep."""
        if self.decoded is None:
            self.decoded = pickle.loads(self.run.block)
        return self.decoded


class Inbox:
    """What has arrived for one agent. Whoever calls holds ``lock``; ``changed`` is notified on arrivals."""

    def __init__(
        self, agent_id: str, shard: int, auto_ack: bool, offsets: Offsets, implicit: bool = False
    ) -> None:
        self.agent_id = agent_id
        self.shard = shard
        self.auto_ack = auto_ack
        self.implicit = implicit  # opened because somebody received, not because somebody registered
        self.hosted = False  # whether its shard knows that it is here
        self.lock = threading.Lock()
        self.changed = threading.Condition(self.lock)
        self.closed = ""  # why nothing more will arrive
        self.waiting = 0  # threads
        self.size = 0
        self.delivered = 0  # messages so far
        self.duplicates = 0
        self.unreported: set[str] = set()  # streams with acknowledgements to be sent
        self._arrived: deque[_ArrivedRun] = deque()
        self._streams: dict[str, _StreamOffsets] = {}
        self._rejections: defaultdict[str, dict[int, Rejection]] = defaultdict(
            dict
        )  # that senders may not know
        self.restore_offsets(offsets)

    def restore_offsets(self, offsets: Offsets) -> None:
        """Learn how far an earlier life of the agent had come."""
        for sender_session, offset in offsets[HANDED].items():
            stream = self._streams.setdefault(sender_session, _StreamOffsets(offset, offset, offset))
            stream.accepted = max(stream.accepted, offset)
        for sender_session, number, reason in offsets[RETURNED]:
            self._rejections[sender_session].setdefault(number, Rejection(number, reason))

    def accept(self, segment: Segment) -> bool:
        """Take in what is new of a segment; return whether it left no gap."""
        run = segment.run
        settled = segment.settled
        last = run.last
        sender_session = run.sender_session
        stream = self._streams.setdefault(sender_session, _StreamOffsets(settled, settled, settled))
        stream.accepted = max(stream.accepted, settled)  # what is more was settled without us
        if sender_session in self._rejections:
            self._rejections[sender_session] = {
                n: rejection for n, rejection in self._rejections[sender_session].items() if n > settled
            }
        num_new = last - stream.accepted
        if num_new > run.length:
            return False
        if num_new < run.length:  # its sender may have missed the acknowledgement of what is here already
            self.duplicates += run.length - max(num_new, 0)
            stream.reported = min(stream.reported, settled)
            self.unreported.add(sender_session)
        if num_new <= 0:
            return True
        arrived = _ArrivedRun(run, run.length - num_new)
        stream.accepted = last  # no call lies between these lines: Ctrl-C finds all or none of it done
        self.size += num_new
        self._arrived.append(arrived)
        if self.waiting:
            self.changed.notify_all()
        return True

    def take(self, max_count: int) -> list[Delivery]:
        """Hand over up to ``most`` letters in order of arrival."""
        return list(islice(iter(self.take_one, None), max_count))

    def take_one(self) -> Delivery | None:
        """Hand over the next letter, None where there is none."""
        if not self._arrived:
            return None
        first = self._arrived[0]
        (sender_session, begin, length, _), index = first.run, first.index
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
        return tuple.__new__(
            Delivery, (sender_session, number, envelope)
        )  # half the cost of ``Delivery(...)``

    def wait(self, deadline: float) -> None:
        """Wait until there is something, the inbox is closed, or that time of the monotonic clock."""
        self.waiting += 1
        try:
            while not self.size and not self.closed and (remaining := deadline - time.monotonic()) > 0:
                self.changed.wait(remaining)
        finally:
            self.waiting -= 1

    def reject(self, delivery: Delivery, reason: str) -> None:
        """Have a letter that was handed over become a dead one once it is acknowledged."""
        sender_session, number, envelope = delivery
        self._rejections[sender_session][number] = Rejection(number, reason, envelope)
        self._streams[sender_session].reported = min(self._streams[sender_session].reported, number - 1)
        self.unreported.add(sender_session)

    def confirm(self, covered: Offsets | None) -> None:
        """Acknowledge everything handed over so far, or what marks cover of it."""
        for sender_session, stream in self._streams.items():
            limit = (
                stream.delivered
                if covered is None
                else min(stream.delivered, covered[HANDED].get(sender_session, 0))
            )
            if stream.confirmed < limit:
                stream.confirmed = limit
                self.unreported.add(sender_session)

    def offsets(self) -> Offsets:
        """Return up to which letter each stream was handed over, and what was refused: plain data."""
        delivered = {sender_session: stream.delivered for sender_session, stream in self._streams.items()}
        returned = [
            [sender_session, number, rejection.reason]
            for sender_session, rejections in self._rejections.items()
            for number, rejection in rejections.items()
        ]
        return {HANDED: delivered, RETURNED: returned}

    def take_acks(self) -> list[Ack]:
        """Return acknowledgements that were not sent yet, with all refusals that senders may not know."""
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
        """Return the messages that have arrived and were not handed over."""
        return [payload for arrived in self._arrived for _, payload in arrived.envelopes[arrived.index :]]

    def accepted(self, sender_session: str) -> int:
        """Return the number of the last letter of a stream that has arrived."""
        return self._streams[sender_session].accepted if sender_session in self._streams else 0

    def close(self, reason: str) -> Offsets:
        """End this life; return how far it had come."""
        self.closed = reason
        self._arrived.clear()
        self.size = 0
        self.changed.notify_all()
        return self.offsets()


def normalize_offsets(offsets: Any) -> Offsets:
    """Return marks as they are kept, checked; nothing covers nothing."""
    if not offsets and isinstance(offsets, Mapping):
        return {HANDED: {}, RETURNED: []}
    try:
        offsets = marks_of(offsets)
        delivered = {str(sender_session): int(offset) for sender_session, offset in offsets[HANDED].items()}
        returned = [
            [str(sender_session), int(number), str(reason)]
            for sender_session, number, reason in offsets[RETURNED]
        ]
    except (AttributeError, KeyError, TypeError, ValueError):
        raise BusArgumentError(f"marks: must be what bus.marks(agent_id) returned, got {offsets!r}") from None
    return {HANDED: delivered, RETURNED: returned}
