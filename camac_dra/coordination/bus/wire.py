"""The data types that bus clients and shards exchange.

Terms:

- A *sender session* is the whole time that one process spends on the bus. It is identified by the name of
  the process's client, and does not change when the client reconnects to a shard.
- A *stream* is the sequence of messages from one sender session to one recipient. The messages are numbered
  from 1.
- A *block* is a batch of messages from one stream. Each message is pickled when it is sent, and shards
  forward blocks without unpickling them.

Security: recipients unpickle messages, so all processes on a bus must trust each other, as on any Ray
cluster. Messages that are read from disk are first checked to contain only plain data.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

type RawEnvelope = tuple[str, bytes]  # (sender, pickled message)
type Block = Any  # pickled envelopes; a large block is a byte array, which Ray does not copy
type Slot = tuple[str, str]  # (sender, topic)
type Latest = tuple[int, bytes] | None  # (version, pickled message), or None if never published
type Offsets = dict[str, Any]  # a recipient's position in each stream; see `Inbox.offsets`
# Keys of `Offsets`. Users store them, so the strings must not change.
DELIVERED = "handed"
REJECTED = "returned"
MAX_TOPICS = 100_000  # per sender; the least recently updated is dropped first
MAX_TRANSFER_BYTES = 4 * 2**20  # per upload or download; the last run may exceed it


class EnvelopeRun(NamedTuple):
    """Consecutive messages from one sending process to one recipient, pickled together as one block."""

    sender_session: str
    first: int
    length: int
    block: Block

    @property
    def last(self) -> int:
        """The sequence number of the last message in this batch."""
        return self.first + self.length - 1


class Segment(NamedTuple):
    """A batch of consecutive messages (an `EnvelopeRun`) in transit to its recipient."""

    recipient: str
    run: EnvelopeRun
    settled: int  # the stream's settled offset, as known to the sender
    starts_resend: bool  # whether this is the first of the sender's unsettled runs


class Rejection(NamedTuple):
    """A record that a recipient did not handle a message, with the reason.

    ``envelope`` is an optional copy of the message. The copy is included when the sender may no longer have
    its own, because senders discard messages once they are acknowledged.
    """

    number: int
    reason: str
    envelope: RawEnvelope | None = None


class Ack(NamedTuple):
    """A recipient's acknowledgement of one sending process's messages, up to sequence number ``offset``.

    Each of those messages was either handled or rejected. ``rejections`` lists the rejected ones.
    """

    recipient: str
    sender_session: str
    offset: int
    rejections: tuple[Rejection, ...] = ()


class TopicValue(NamedTuple):
    """The latest value that a sender has published on one topic."""

    sender: str
    topic: str
    version: int
    payload: bytes
    client: str  # the client that published it
    sequence: int = 0  # orders that client's values, whose uploads may overtake each other


class TopicStore:
    """The latest value of each (sender, topic) pair."""

    def __init__(self) -> None:
        self._senders: dict[str, OrderedDict[str, TopicValue]] = {}  # topics by sender, oldest first

    def __len__(self) -> int:
        return sum(map(len, self._senders.values()))

    def put(self, value: TopicValue) -> None:
        """Store a sender's value on a topic, unless the same client published the stored one later."""
        topics = self._senders.setdefault(value.sender, OrderedDict())
        stored = topics.get(value.topic)
        if stored is not None and stored.client == value.client and stored.sequence > value.sequence:
            return
        topics[value.topic] = value
        topics.move_to_end(value.topic)
        if len(topics) > MAX_TOPICS:
            topics.popitem(last=False)

    def get(self, slot: Slot) -> TopicValue | None:
        """Return the latest value of a sender's topic, or None."""
        return self._senders.get(slot[0], OrderedDict()).get(slot[1])

    def read(self, slots: Sequence[Slot]) -> list[Latest]:
        """Return the latest (version, pickled message) of each (sender, topic) pair; None if it has none."""
        values = map(self.get, slots)
        return [None if value is None else (value.version, value.payload) for value in values]

    def have_version(self, slots: Sequence[Slot], at_least: int | None) -> bool:
        """Return whether every given (sender, topic) pair has reached version ``at_least``."""
        if at_least is None:
            return True
        return all((value := self.get(slot)) is not None and value.version >= at_least for slot in slots)

    def slots(self) -> list[Slot]:
        """Return all stored (sender, topic) pairs, each sender's least recently updated topic first."""
        return [(sender, topic) for sender, topics in list(self._senders.items()) for topic in list(topics)]

    def forget_sender(self, sender: str, keep_client: str = "") -> None:
        """Drop the values that the agent ``sender`` has published.

        An agent can move between processes, so its values may have come from different bus clients. If
        ``keep_client`` names a client, the values that came from that client are kept.
        """
        self._keep(sender, lambda value: value.client == keep_client)

    def forget_client(self, client: str) -> None:
        """Drop every topic whose latest value came from the given client."""
        for sender in list(self._senders):
            self._keep(sender, lambda value: value.client != client)

    def _keep(self, sender: str, is_kept: Callable[[TopicValue], bool]) -> None:
        topics = self._senders.pop(sender, OrderedDict())
        if kept := OrderedDict((topic, value) for topic, value in topics.items() if is_kept(value)):
            self._senders[sender] = kept


@dataclass(slots=True)
class Hello:
    """The handshake message that a client sends to a shard whenever it connects or reconnects."""

    client: str
    session: int
    names: list[str]  # agents that have sent or published from the client
    hosted: list[str]  # agents whose inboxes the client holds
    unregistered: dict[str, Offsets]  # final offsets of the agents that the client unregistered


@dataclass(slots=True)
class Upload:
    """A batch of data from a client to a shard."""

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
    """A batch of data from a shard to a client."""

    session: int
    unregistered: dict[str, Offsets] = field(default_factory=dict)  # offsets of earlier agent instances
    acks: list[Ack] = field(default_factory=list)
    segments: list[Segment] = field(default_factory=list)
    resend: list[str] = field(default_factory=list)  # recipients whose unsettled messages must be resent
    fenced: list[str] = field(default_factory=list)  # agents that another client now hosts
    moved: list[str] = field(default_factory=list)  # agents unregistered here that now have another host
    ping: bool = False

    def __bool__(self) -> bool:
        lists = (self.unregistered, self.acks, self.segments, self.resend, self.fenced, self.moved)
        return self.ping or any(lists)
