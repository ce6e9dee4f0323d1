"""What clients and shards tell each other.

A *life* is one process's time on the bus, named as its client is. All that a life says to one recipient is
one stream, numbered from 1. A message is a snapshot of the moment when it is sent: one pickle. Messages from
one process to one recipient travel together, as a block that shards never look into.

Trust: recipients unpickle, so a bus is for parties that trust each other, as everything on one Ray cluster
must. What comes from a disk is checked first: it must be plain data.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeAlias

RawEnvelope: TypeAlias = tuple[str, bytes]  # (sender, message), the message pickled
Block: TypeAlias = Any  # letters pickled; large ones as an array of them, which Ray does not copy
Slot: TypeAlias = tuple[str, str]  # (sender, topic)
Latest: TypeAlias = tuple[int, bytes] | None  # version and message of a topic; None: nothing was published
Offsets: TypeAlias = dict[str, Any]  # how far a recipient has come, see `Inbox.offsets`
HANDED, RETURNED = "handed", "returned"  # keys of marks
MAX_TOPICS = 100_000  # of one sender; the oldest is forgotten first
MAX_TRANSFER_BYTES = 4 * 2**20  # after which an upload or a download ends; its last run may exceed it


class EnvelopeRun(NamedTuple):
    """Letters of one stream with consecutive numbers, packed."""

    sender_session: str
    first: int
    length: int
    block: Block

    @property
    def last(self) -> int:
        """Number of the last letter."""
        return self.first + self.length - 1


class Segment(NamedTuple):
    """A run on its way to its recipient."""

    recipient: str
    run: EnvelopeRun
    settled: int  # up to which its sender knows the stream to be settled
    starts_resend: bool  # whether all that is not settled begins with it


class Rejection(NamedTuple):
    """Why a letter was not handled; with the letter where its sender may have dropped it already."""

    number: int
    reason: str
    envelope: RawEnvelope | None = None


class Ack(NamedTuple):
    """All of a stream up to ``mark`` is settled: handled, or refused."""

    recipient: str
    sender_session: str
    offset: int
    rejections: tuple[Rejection, ...] = ()


class TopicValue(NamedTuple):
    """The newest value of a sender's topic."""

    sender: str
    topic: str
    version: int
    payload: bytes
    client: str  # whose process published it


class TopicStore:
    """The newest value of each topic of each sender."""

    def __init__(self) -> None:
        self._senders: dict[str, OrderedDict[str, TopicValue]] = {}  # of each sender, oldest first

    def __len__(self) -> int:
        return sum(map(len, self._senders.values()))

    def put(self, value: TopicValue) -> None:
        """Make a value the newest of its topic."""
        topics = self._senders.setdefault(value.sender, OrderedDict())
        topics[value.topic] = value
        topics.move_to_end(value.topic)
        if len(topics) > MAX_TOPICS:
            topics.popitem(last=False)

    def get(self, slot: Slot) -> TopicValue | None:
        """Return the newest value of a sender's topic."""
        return self._senders.get(slot[0], OrderedDict()).get(slot[1])

    def read(self, slots: Sequence[Slot]) -> list[Latest]:
        """Return version and message of each."""
        values = map(self.get, slots)
        return [None if value is None else (value.version, value.payload) for value in values]

    def have_version(self, slots: Sequence[Slot], at_least: int | None) -> bool:
        """Return whether each has a version of at least so much."""
        if at_least is None:
            return True
        return all((value := self.get(slot)) is not None and value.version >= at_least for slot in slots)

    def slots(self) -> list[Slot]:
        """Return all of them, oldest first within a sender."""
        return [(sender, topic) for sender, topics in list(self._senders.items()) for topic in list(topics)]

    def forget_sender(self, sender: str, keep_client: str = "") -> None:
        """End all topics of a sender, but those whose newest value is of one client."""
        topics = self._senders.pop(sender, OrderedDict())
        if kept := OrderedDict(
            (topic, value) for topic, value in topics.items() if value.client == keep_client
        ):
            self._senders[sender] = kept

    def forget_client(self, client: str) -> None:
        """End all topics whose newest value is of a client."""
        for sender, topics in list(self._senders.items()):
            self._senders[sender] = OrderedDict(
                (topic, value) for topic, value in topics.items() if value.client != client
            )
            if not self._senders[sender]:
                del self._senders[sender]


@dataclass(slots=True)
class Hello:
    """What a shard must know of a client before anything else; all the rest is sent again after it."""

    client: str
    session: int
    names: list[str]  # agents that have spoken there
    hosted: list[str]  # agents that it receives for
    unregistered: dict[
        str, Offsets
    ]  # agents that it does not receive for any more, and how far they had come


@dataclass(slots=True)
class Upload:
    """What a client tells a shard."""

    client: str
    session: int
    names: list[str] = field(default_factory=list)
    acks: list[Ack] = field(default_factory=list)
    segments: list[Segment] = field(default_factory=list)
    values: list[TopicValue] = field(default_factory=list)

    def __bool__(self) -> bool:
        return bool(self.names or self.acks or self.segments or self.values)


@dataclass(slots=True)
class Download:
    """What a shard tells a client."""

    session: int
    unregistered: dict[str, Offsets] = field(
        default_factory=dict
    )  # how far earlier lives of its agents had come
    acks: list[Ack] = field(default_factory=list)
    segments: list[Segment] = field(default_factory=list)
    resend: list[str] = field(default_factory=list)  # recipients who are to be sent everything again
    fenced: list[str] = field(default_factory=list)  # recipients that another client receives for by now
    moved: list[str] = field(default_factory=list)  # that left here, and are elsewhere now
    ping: bool = False

    def __bool__(self) -> bool:
        lists = (self.unregistered, self.acks, self.segments, self.resend, self.fenced, self.moved)
        return self.ping or any(lists)
