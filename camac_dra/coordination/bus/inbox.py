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

from camac_dra.coordination.bus.wire import HANDED, RETURNED, Ack, Letter, LetterRun, Marks, Refusal, Segment
from camac_dra.migrations.journal import marks_of
from camac_dra.utils.errors import BusArgumentError


class Delivery(NamedTuple):
    """A letter that is handed over, and its number in its stream."""

    life: str
    number: int
    letter: Letter


@dataclass(slots=True)
class _Stream:
    accepted: int
    handed: int
    confirmed: int
    reported: int = 0  # the acknowledgement that was last sent


@dataclass(slots=True)
class _Arrived:
    run: LetterRun
    index: int  # in the run, of the next letter to be handed over
    opened: list[Letter] | None = None

    @property
    def letters(self) -> list[Letter]:
        """The run's letters: as long as nobody needs them, one block is cheaper to keep."""
        if self.opened is None:
            self.opened = pickle.loads(self.run.block)
        return self.opened


class Inbox:
    """What has arrived for one agent. Whoever calls holds ``lock``; ``changed`` is notified on arrivals."""

    def __init__(
        self, agent_id: str, shard: int, automatic: bool, marks: Marks, implied: bool = False
    ) -> None:
        self.agent_id = agent_id
        self.shard = shard
        self.automatic = automatic
        self.implied = implied  # opened because somebody received, not because somebody registered
        self.hosted = False  # whether its shard knows that it is here
        self.lock = threading.Lock()
        self.changed = threading.Condition(self.lock)
        self.closed = ""  # why nothing more will arrive
        self.waiting = 0  # threads
        self.size = 0
        self.handed = 0  # messages so far
        self.doubles = 0
        self.unreported: set[str] = set()  # streams with acknowledgements to be sent
        self._arrived: deque[_Arrived] = deque()
        self._streams: dict[str, _Stream] = {}
        self._refusals: defaultdict[str, dict[int, Refusal]] = defaultdict(dict)  # that senders may not know
        self.follow(marks)

    def follow(self, marks: Marks) -> None:
        """Learn how far an earlier life of the agent had come."""
        for life, mark in marks[HANDED].items():
            stream = self._streams.setdefault(life, _Stream(mark, mark, mark))
            stream.accepted = max(stream.accepted, mark)
        for life, number, reason in marks[RETURNED]:
            self._refusals[life].setdefault(number, Refusal(number, reason))

    def accept(self, segment: Segment) -> bool:
        """Take in what is new of a segment; return whether it left no gap."""
        run = segment.run
        settled = segment.settled
        last = run.last
        life = run.life
        stream = self._streams.setdefault(life, _Stream(settled, settled, settled))
        stream.accepted = max(stream.accepted, settled)  # what is more was settled without us
        if life in self._refusals:
            self._refusals[life] = {n: found for n, found in self._refusals[life].items() if n > settled}
        fresh = last - stream.accepted
        if fresh > run.length:
            return False
        if fresh < run.length:  # its sender may have missed the acknowledgement of what is here already
            self.doubles += run.length - max(fresh, 0)
            stream.reported = min(stream.reported, settled)
            self.unreported.add(life)
        if fresh <= 0:
            return True
        arrived = _Arrived(run, run.length - fresh)
        stream.accepted = last  # no call lies between these lines: Ctrl-C finds all or none of it done
        self.size += fresh
        self._arrived.append(arrived)
        if self.waiting:
            self.changed.notify_all()
        return True

    def take(self, most: int) -> list[Delivery]:
        """Hand over up to ``most`` letters in order of arrival."""
        return list(islice(iter(self.take_one, None), most))

    def take_one(self) -> Delivery | None:
        """Hand over the next letter, None where there is none."""
        if not self._arrived:
            return None
        first = self._arrived[0]
        (life, begin, length, _), index = first.run, first.index
        letter = (first.opened or first.letters)[index]
        stream = self._streams[life]
        number = begin + index
        first.index = index + 1
        self.size -= 1
        self.handed += 1
        stream.handed = number
        if self.automatic:
            stream.confirmed = number
            self.unreported.add(life)
        if index + 1 == length:
            self._arrived.popleft()
        return tuple.__new__(Delivery, (life, number, letter))  # half the cost of ``Delivery(...)``

    def wait(self, deadline: float) -> None:
        """Wait until there is something, the inbox is closed, or that time of the monotonic clock."""
        self.waiting += 1
        try:
            while not self.size and not self.closed and (left := deadline - time.monotonic()) > 0:
                self.changed.wait(left)
        finally:
            self.waiting -= 1

    def refuse(self, delivery: Delivery, reason: str) -> None:
        """Have a letter that was handed over become a dead one once it is acknowledged."""
        life, number, letter = delivery
        self._refusals[life][number] = Refusal(number, reason, letter)
        self._streams[life].reported = min(self._streams[life].reported, number - 1)
        self.unreported.add(life)

    def confirm(self, covered: Marks | None) -> None:
        """Acknowledge everything handed over so far, or what marks cover of it."""
        for life, stream in self._streams.items():
            limit = stream.handed if covered is None else min(stream.handed, covered[HANDED].get(life, 0))
            if stream.confirmed < limit:
                stream.confirmed = limit
                self.unreported.add(life)

    def marks(self) -> Marks:
        """Return up to which letter each stream was handed over, and what was refused: plain data."""
        handed = {life: stream.handed for life, stream in self._streams.items()}
        returned = [
            [life, number, refusal.reason]
            for life, refusals in self._refusals.items()
            for number, refusal in refusals.items()
        ]
        return {HANDED: handed, RETURNED: returned}

    def take_acks(self) -> list[Ack]:
        """Return acknowledgements that were not sent yet, with all refusals that senders may not know."""
        acks = []
        for life in self.unreported:
            stream = self._streams[life]
            if stream.confirmed > stream.reported:
                refusals = self._refusals.get(life, {}).values()
                told = tuple(refusal for refusal in refusals if refusal.number <= stream.confirmed)
                acks.append(Ack(self.agent_id, life, stream.confirmed, told))
                stream.reported = stream.confirmed
        self.unreported = set()
        return acks

    def peek(self) -> list[bytes]:
        """Return the messages that have arrived and were not handed over."""
        return [payload for arrived in self._arrived for _, payload in arrived.letters[arrived.index :]]

    def accepted(self, life: str) -> int:
        """Return the number of the last letter of a stream that has arrived."""
        return self._streams[life].accepted if life in self._streams else 0

    def close(self, why: str) -> Marks:
        """End this life; return how far it had come."""
        self.closed = why
        self._arrived.clear()
        self.size = 0
        self.changed.notify_all()
        return self.marks()


def plain_marks(marks: Any) -> Marks:
    """Return marks as they are kept, checked; nothing covers nothing."""
    if not marks and isinstance(marks, Mapping):
        return {HANDED: {}, RETURNED: []}
    try:
        marks = marks_of(marks)
        handed = {str(life): int(mark) for life, mark in marks[HANDED].items()}
        returned = [[str(life), int(number), str(reason)] for life, number, reason in marks[RETURNED]]
    except (AttributeError, KeyError, TypeError, ValueError):
        raise BusArgumentError(f"marks: must be what bus.marks(agent_id) returned, got {marks!r}") from None
    return {HANDED: handed, RETURNED: returned}
