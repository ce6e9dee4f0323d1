"""The sending side of the bus: a bounded log of outgoing messages for each recipient.

A message stays in the log until it is *settled*. A message is settled when the recipient has handled it, or
when it has become a dead letter. A message that is still in the log is resent whenever it may have been lost.

Updates to the log are written so that Ctrl-C cannot leave them half done. In the main thread, Python can
raise `KeyboardInterrupt` at any function call, but not between simple assignments. Each update is therefore
a series of simple assignments with a single function call at the end, such as ``list.append``. The update
then happens either completely or not at all.
"""

from __future__ import annotations

import itertools
import pickle
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from camac_dra.coordination.bus.locks import interrupt_safe
from camac_dra.coordination.bus.pickling import dumps
from camac_dra.coordination.bus.shard import shard_of
from camac_dra.coordination.bus.wire import Ack, Block, EnvelopeRun, RawEnvelope, Segment
from camac_dra.utils.errors import MessageError

if TYPE_CHECKING:
    from camac_dra.coordination.bus.journal import Journal

MAX_MESSAGE_BYTES = 16 * 2**20  # per pickled message
LARGE_BYTES = 64 * 2**10
MAX_PROCESS_BYTES = 512 * 2**20  # large messages are admitted only while the process holds less than this
MAX_QUEUE_BYTES = 64 * 2**20  # per recipient; the last message may exceed it
RUN_BYTES = 512 * 2**10  # a run is packed once it exceeds this size
MAX_DEAD_LETTERS = 10_000
MAX_DEAD_LETTER_BYTES = 64 * 2**20  # total over all dead letters


def encode(message: dict[str, Any], portable: bool = False) -> bytes:
    """Pickle a message.

    If ``portable`` is true, the result can also be loaded by a process that runs a different script.

    Raises:
        MessageError: the message is not a dict, cannot be pickled, or is too large.
    """
    if not isinstance(message, dict):
        raise MessageError(f"message: must be a dict, got {type(message).__name__}")
    try:
        payload = dumps(message, portable)
    except Exception as error:
        culprit = _describe_unpicklable(message, portable)
        raise MessageError(f"message: cannot pickle {culprit}: {error}") from error
    if len(payload) > MAX_MESSAGE_BYTES:
        raise MessageError(f"message: must be at most {MAX_MESSAGE_BYTES:,} bytes, got {len(payload):,}")
    return payload


def _describe_unpicklable(message: dict[str, Any], portable: bool) -> str:
    """Find the first unpicklable entry in a message, and describe that entry for an error message."""
    for key, value in message.items():
        try:
            dumps((key, value), portable)
        except Exception:  # noqa: BLE001  a user's __reduce__ can raise anything
            return f"the entry {key!r} (of type {type(value).__name__})"
    return "the dict"


def pack(envelopes: Sequence[RawEnvelope]) -> Block:
    """Pickle (sender, payload) pairs into one block of bytes, which shards forward without unpickling."""
    block = pickle.dumps(envelopes, 5)
    return block if len(block) < LARGE_BYTES else np.frombuffer(block, np.uint8)


class DeadLetter(NamedTuple):
    """A message that was sent but never handled by its recipient, with the reason for the failure."""

    sender: str
    recipient: str
    reason: str
    message: dict[str, Any] | None  # None if it cannot be unpickled in this process


class SendQueue:
    """The unacknowledged messages from this process to one recipient.

    Callers must hold ``lock``. The condition variable ``changed`` is notified when room becomes available.
    Messages recovered from the journals of dead processes are sent before this process's own messages.
    """

    def __init__(self, recipient: str, shard: int, sender_session: str, max_count: int, first: int) -> None:
        self.recipient = recipient
        self.shard = shard
        self.lock = interrupt_safe(threading.Lock())
        self.changed = threading.Condition(self.lock)
        self.outstanding = 0  # number of unsettled messages
        self.bytes = 0
        self.settled = {sender_session: first - 1}  # settled offset of each sender session
        self.dropped = False
        self.used = True  # since the last call to `idle`
        self._sender_session = sender_session
        self._max_size = max_count
        self._runs: deque[EnvelopeRun] = deque()
        self._sent = 0  # number of runs sent since the last resend
        self._packed = first - 1  # sequence number of the last packed message
        self._unpacked: list[RawEnvelope] = []  # admitted but not yet packed into a run
        self._unpacked_bytes = 0

    @property
    def full(self) -> bool:
        """Whether the queue has reached its message limit or its byte limit."""
        return self.outstanding >= self._max_size or self.bytes + self._unpacked_bytes >= MAX_QUEUE_BYTES

    @property
    def last(self) -> int:
        """The sequence number of the newest message."""
        return self._packed + len(self._unpacked)

    @property
    def unsent(self) -> bool:
        """Whether any message is waiting to be sent."""
        return bool(self._unpacked) or self._sent < len(self._runs)

    def admit(self, envelope: RawEnvelope) -> bool:
        """Append an envelope (sender ID, pickled message), or return False if the queue is full."""
        if self.full:
            return False
        if self._unpacked_bytes > RUN_BYTES:
            self._pack_run()
        size = len(envelope[1])
        self.used = True
        self.outstanding += 1
        self._unpacked_bytes += size
        self._unpacked.append(envelope)
        return True

    def _pack_run(self) -> None:
        envelopes = self._unpacked
        if envelopes:
            run = EnvelopeRun(self._sender_session, self._packed + 1, len(envelopes), pack(envelopes))
            size = len(run.block)
            last = run.last
            self._unpacked = []
            self._unpacked_bytes = 0
            self.bytes += size
            self._packed = last
            self._runs.append(run)

    def take(self, budget: int) -> list[Segment]:
        """Return the next batches of messages to send, stopping once their size reaches ``budget`` bytes."""
        self._pack_run()
        segments: list[Segment] = []
        for run in itertools.islice(self._runs, self._sent, None):
            if budget <= 0:
                break
            segments.append(
                Segment(self.recipient, run, self.settled[run.sender_session], starts_resend=self._sent == 0)
            )
            self._sent += 1
            budget -= len(run.block)
        return segments

    def resend_unsettled(self) -> None:
        """Mark all unacknowledged messages for resending."""
        self._sent = 0

    def settle(self, ack: Ack) -> bool:
        """Remove the messages that ``ack`` acknowledges; return False if all were already acknowledged."""
        sender_session = ack.sender_session
        offset = ack.offset
        before = self.settled.get(sender_session, offset)
        if offset <= before:
            return False
        self.settled[sender_session] = offset
        self.outstanding -= offset - before
        while self._runs and self._runs[0].last <= self.settled[self._runs[0].sender_session]:
            self.bytes -= len(self._runs.popleft().block)
            self._sent = max(0, self._sent - 1)
        self.changed.notify_all()
        return True

    def rejected(self, ack: Ack) -> Iterator[tuple[int, str, RawEnvelope]]:
        """Yield (sequence number, reason, envelope) for each message that ``ack`` marks as rejected.

        The envelope normally comes from this queue. However, a recipient may reject a message after
        acknowledging it, and by then the queue has dropped the message. In that case, the envelope must come
        from ``ack``. If ``ack`` does not include the envelope, the message is skipped.
        """
        reasons = {}
        for number, reason, envelope in ack.rejections:
            if envelope is not None:
                yield number, reason, envelope
            elif number > self.settled.get(ack.sender_session, ack.offset):
                reasons[number] = reason
        for run in self._runs if reasons else ():
            if run.sender_session == ack.sender_session and run.first <= ack.offset:
                envelopes = enumerate(pickle.loads(run.block), run.first)
                yield from (
                    (number, reasons[number], envelope) for number, envelope in envelopes if number in reasons
                )

    def adopt(self, runs: Sequence[EnvelopeRun], settled: int) -> None:
        """Add a dead process's unacknowledged messages to this queue."""
        self.settled[runs[0].sender_session] = settled
        self.outstanding += runs[-1].last - settled
        self.bytes += sum(len(run.block) for run in runs)
        self._runs.extend(runs)

    def idle(self) -> bool:
        """Return whether the queue is empty and has been unused since this method was last called."""
        idle = not (self.used or self.outstanding)
        self.used = False
        return idle


class Outbox:
    """All messages that a process has sent and that are not yet acknowledged. Thread-safe and non-blocking.

    Attributes:
        queues: the send queue for each recipient.
        names: the agents that have sent or published from this process.
        unsent: for each shard, the send queues that have data to send.
        unannounced: for each shard, the agent names that have not been uploaded yet.
        num_dead_letters: the total number of dead letters so far.
    """

    def __init__(
        self,
        sender_session: str,
        num_shards: int,
        max_queue_size: int,
        wake: Callable[[int], None],
        journal: Journal | None = None,
    ) -> None:
        """Create an empty outbox.

        Whenever the outbox has data to upload to a shard, it calls ``wake`` with that shard's index.
        """
        self.queues: dict[str, SendQueue] = {}
        self.names: set[str] = set()
        self.unsent: list[deque[SendQueue]] = [deque() for _ in range(num_shards)]
        self.unannounced: list[deque[str]] = [deque() for _ in range(num_shards)]
        self.num_dead_letters = 0
        self._sender_session = sender_session
        self._max_queue_size = max_queue_size
        self._wake = wake
        self._journal = journal
        self._lock = interrupt_safe(threading.Lock())  # guards ``queues``
        self._first = 1  # a new queue's first sequence number, above those of all dropped queues
        # Keyed to avoid duplicates.
        self._dead_letters: dict[tuple[str, str, int], tuple[str, RawEnvelope]] = {}
        self._dead_letter_bytes = 0

    def announce(self, name: str) -> None:
        """Queue the name of a sending agent for upload to its shard. Repeated calls do nothing."""
        if name not in self.names:
            self.unannounced[shard_of(name, len(self.unannounced))].append(name)
            self.names.add(name)

    def queue_for(self, recipient: str) -> SendQueue:
        """Return the send queue for a recipient, creating it on first use."""
        with self._lock:
            queue = self.queues.get(recipient)
            if queue is None:
                shard = shard_of(recipient, len(self.unsent))
                queue = SendQueue(recipient, shard, self._sender_session, self._max_queue_size, self._first)
                self.queues[recipient] = queue
        return queue

    def send(self, sender: str, recipient: str, payloads: Sequence[bytes]) -> int:
        """Enqueue messages until the recipient's queue is full; return the number enqueued."""
        if sender not in self.names:
            self.announce(sender)
        while True:
            queue = self.queues.get(recipient) or self.queue_for(recipient)
            with queue.lock:
                if queue.dropped:
                    continue
                if not queue.unsent:  # safe to enqueue first: the collector needs this lock
                    self.unsent[queue.shard].append(queue)
                count = 0
                for payload in payloads:
                    if len(payload) > LARGE_BYTES and not self._has_room():
                        break
                    if not queue.admit((sender, payload)):
                        break
                    count += 1
                if count and self._journal is not None:
                    envelopes = [(sender, payload) for payload in payloads[:count]]
                    self._journal.add(recipient, self._sender_session, queue.last - count + 1, envelopes)
            if count:
                self._wake(queue.shard)
            return count

    def _has_room(self) -> bool:
        """Return whether the total size of this process's queued messages is below `MAX_PROCESS_BYTES`."""
        return sum(queue.bytes for queue in list(self.queues.values())) < MAX_PROCESS_BYTES

    def adopt(self, recipient: str, runs: Sequence[EnvelopeRun], settled: int) -> None:
        """Queue a dead process's unacknowledged messages, which were recovered from its journal.

        Call this before the client first connects to a shard.
        """
        queue = self.queue_for(recipient)
        queue.adopt(runs, settled)
        self.unsent[queue.shard].append(queue)

    def settle(self, ack: Ack) -> None:
        """Remove acknowledged messages from their send queue, and store rejected ones as dead letters."""
        queue = self.queue_for(ack.recipient)
        with queue.lock:
            rejected = list(queue.rejected(ack))
            advanced = queue.settle(ack)
        if advanced and self._journal is not None:
            self._journal.settle(ack.recipient, ack.sender_session, ack.offset)
        for number, reason, envelope in rejected:
            self._store_dead_letter((ack.recipient, ack.sender_session, number), reason, envelope)

    def _store_dead_letter(self, key: tuple[str, str, int], reason: str, envelope: RawEnvelope) -> None:
        if key not in self._dead_letters:
            self.num_dead_letters += 1
            self._dead_letters[key] = reason, envelope
            self._dead_letter_bytes += len(envelope[1])
        while len(self._dead_letters) > MAX_DEAD_LETTERS or (
            self._dead_letter_bytes > MAX_DEAD_LETTER_BYTES and len(self._dead_letters) > 1
        ):
            _, (_, oldest) = self._dead_letters.pop(next(iter(self._dead_letters)))
            self._dead_letter_bytes -= len(oldest)

    def dead_letters(self, sender: str | None = None) -> list[DeadLetter]:
        """Return the stored dead letters, oldest first: all of them, or only those sent by ``sender``."""
        return [
            DeadLetter(name, recipient, reason, _try_decode(payload))
            for (recipient, _, _), (reason, (name, payload)) in list(self._dead_letters.items())
            if sender in (None, name)
        ]

    def resend_unsettled(self, queues: Iterable[SendQueue]) -> None:
        """Mark the unacknowledged messages in these queues for resending."""
        for queue in queues:
            with queue.lock:
                self.unsent[queue.shard].append(queue)
                queue.resend_unsettled()

    def collect(self, shard: int, budget: int) -> list[Segment]:
        """Return the next batches of messages for a shard, stopping once they total ``budget`` bytes."""
        segments: list[Segment] = []
        while self.unsent[shard] and budget > 0:
            queue = self.unsent[shard].popleft()
            with queue.lock:
                batch = queue.take(budget)
                if queue.unsent:
                    self.unsent[shard].append(queue)
            segments += batch
            budget -= sum(len(segment.run.block) for segment in batch)
        return segments

    def clean_up(self) -> None:
        """Drop the empty send queues that have been unused since this method was last called."""
        for name, queue in list(self.queues.items()):
            with queue.lock:
                if queue.idle():
                    with self._lock:
                        queue.dropped = True
                        self._first = max(self._first, queue.last + 1)
                        del self.queues[name]


def _try_decode(payload: bytes) -> dict[str, Any] | None:
    try:
        return pickle.loads(payload)
    except Exception:  # noqa: BLE001  unpickling can raise anything; it is still a dead letter
        return None
