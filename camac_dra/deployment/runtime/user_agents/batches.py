"""One process's sending and receiving of batches of messages, through the bus's reliable queues."""

import pickle
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from camac_dra.coordination.bus.outbox import MAX_MESSAGE_BYTES
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.deployment.runtime.user_agents.receipts import Batch, BatchId, Briefing, Receipt

_FRAMING_BYTES = 64  # an upper bound on pickle's overhead per message, without the two IDs
_MAX_BATCH_BYTES = MAX_MESSAGE_BYTES - 1024
_NO_MESSAGES = pickle.dumps([])


class Message(NamedTuple):
    """An agent's pickled message."""

    sender: str
    recipient: str
    payload: bytes


def mailbox_of(process: int) -> str:
    """Return the name under which a process receives batches on the bus."""
    return f"messages to process {process}"


def send_batch(bus: MessageBus, key: BatchId, receiver: int, data: bytes) -> bool:
    """Put a batch into the reliable queue of a process; return False if that is full."""
    return bus.send(
        mailbox_of(key.sender), mailbox_of(receiver), {"id": tuple(key), "data": data}, timeout=0.0
    )


class BatchExchange:
    """Collects the messages of one process's agents, and fetches those that are due to them.

    Only `add` may be called from other threads.

    Attributes:
        receipt: the current decision's receipt.
    """

    def __init__(self, bus: MessageBus, process: int, process_of: Mapping[str, int], max_queued: int) -> None:
        """Register with the bus. ``max_queued`` limits the messages that wait for one agent."""
        self._bus = bus
        self._process = process
        self._process_of = process_of
        self._max_queued = max_queued
        self._mailbox = mailbox_of(process)
        bus.register(self._mailbox)
        self._briefing = Briefing(0)
        self.receipt = Receipt()
        self._lock = threading.Lock()  # for the next three
        self._outgoing: defaultdict[int, list[tuple[str, str, bytes]]] = defaultdict(list)  # by process
        self._bytes: Counter[int] = Counter()  # of these
        self._queued: Counter[str] = Counter()  # their recipients
        self._arrived: dict[BatchId, bytes] = {}

    def add(self, message: Message) -> bool:
        """Queue a message for `send`, unless its recipient's queue or its batch is full."""
        sender, recipient, payload = message
        process = self._process_of[recipient]
        size = len(payload) + len(sender.encode()) + len(recipient.encode()) + _FRAMING_BYTES
        with self._lock:
            queued = self._briefing.waiting.get(recipient, 0) + self._queued[recipient]
            if queued >= self._max_queued or self._bytes[process] + size > _MAX_BATCH_BYTES:
                return False
            self._outgoing[process].append((sender, recipient, payload))  # a plain tuple pickles faster
            self._bytes[process] += size
            self._queued[recipient] += 1
        return True

    def receive(self, briefing: Briefing, deadline: float) -> list[Message]:
        """Begin a decision, and return the due messages that arrive before the monotonic ``deadline``."""
        self._briefing = briefing
        self.receipt = receipt = Receipt()
        self._read(0.0)
        while briefing.due - self._arrived.keys() and (seconds := deadline - time.monotonic()) > 0.0:
            self._read(seconds)
        self._drop_settled()
        messages: list[Message] = []
        stalled = set()  # senders whose later batches must not overtake a missing one
        for key in sorted(briefing.due):
            if key in self._arrived and key.sender not in stalled:
                messages += map(Message._make, pickle.loads(self._arrived[key]))
                self._arrived[key] = _NO_MESSAGES  # if this decision raises, the batch is due again
                receipt.read.append(key)
            else:
                stalled.add(key.sender)
                receipt.missed.append(key)
        return messages

    def send(self) -> None:
        """Send the queued messages, as one batch per receiving process."""
        key = BatchId(self._briefing.decision, self._process)
        for process, messages in self._take().items():
            data = pickle.dumps(messages)
            if process == self._process:
                self._arrived[key] = data
            elif not send_batch(self._bus, key, process, data):
                self.receipt.refused += len(messages)
                continue
            self.receipt.sent[process] = Batch(data, Counter(recipient for _, recipient, _ in messages))

    def _take(self) -> dict[int, list[tuple[str, str, bytes]]]:
        """Remove and return the queued messages by process."""
        with self._lock:
            outgoing, self._outgoing = self._outgoing, defaultdict(list)
            self._bytes.clear()
            self._queued.clear()
        return outgoing

    def _read(self, seconds: float) -> None:
        envelopes = self._bus.receive_envelopes(self._mailbox, timeout=seconds)
        batches = {BatchId(*each.message["id"]): each.message["data"] for each in envelopes}
        self._arrived = batches | self._arrived  # a batch that the main process resent may arrive twice

    def _drop_settled(self) -> None:
        """Drop the batches that were delivered, are dead, or belong to an interrupted decision."""
        briefing = self._briefing
        self._arrived = {
            key: data
            for key, data in self._arrived.items()
            if key.decision >= briefing.decision or key in briefing.due or key in briefing.deferred
        }

    def close(self) -> int:
        """Accept no further messages, since no decision follows; return the number of those never sent."""
        self._max_queued = 0
        return sum(map(len, self._take().values()))
