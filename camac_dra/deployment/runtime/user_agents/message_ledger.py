"""The main process's account of the agents' messages. It does no I/O, and never unpickles them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass

from camac_dra.deployment.runtime.telemetry import MessageCounts
from camac_dra.deployment.runtime.user_agents.receipts import BatchId, Briefing, Receipt

MAX_INTERRUPTIONS = 3  # of a batch's delivery; more suggest that a message itself kills its recipient


@dataclass
class _Entry:
    data: bytes
    recipients: Counter[str]
    is_late: bool = False
    interruptions: int = 0


class MessageLedger:
    """Tracks every batch from its sender's receipt until it is delivered or dead.

    A batch that no receipt reports belongs to an interrupted decision. It is never due, and never counted.
    """

    def __init__(self, num_processes: int) -> None:
        self._batches: list[dict[BatchId, _Entry]] = [{} for _ in range(num_processes)]  # by receiver
        self._waiting: list[Counter[str]] = [Counter() for _ in range(num_processes)]  # their recipients
        self._pending: dict[int, Briefing] = {}  # of the processes that have not answered
        self._orphans: set[tuple[BatchId, int]] = set()  # with their receivers; see `resend_orphans`
        self._published: dict[int, int] = {}
        self._decision = 0
        self._counts: Counter[str] = Counter()

    def counts(self) -> MessageCounts:
        """Return the numbers of messages so far."""
        counts = self._counts
        waiting = counts["sent"] - counts["delivered"] - counts["dead"]
        return MessageCounts(counts["sent"], counts["delivered"], counts["dead"], waiting, counts["late"])

    def brief(self, processes: Collection[int], cut: Collection[int] = ()) -> dict[int, Briefing]:
        """Begin a decision of these ``processes``. Those in ``cut`` are on one side of a partition."""
        self._decision += 1
        for process in processes:
            self._pending.pop(process, None)  # its call has raised
        unreported = frozenset(BatchId(each.decision, busy) for busy, each in self._pending.items())
        waiting: dict[str, int] = {}
        for process, recipients in enumerate(self._waiting):
            if cut or process not in processes:
                waiting |= recipients
        published = dict(self._published)
        for process in processes:
            batches = self._batches[process]
            due = frozenset(key for key in batches if (key.sender in cut) == (process in cut))
            blocked = batches.keys() - due
            self._note_late(process, blocked)
            briefing = Briefing(self._decision, due, unreported | blocked, waiting, published)
            self._pending[process] = briefing
        return {process: self._pending[process] for process in processes}

    def add(self, process: int, receipt: Receipt) -> None:
        """Record the receipt of a process's latest decision."""
        decision = self._pending.pop(process).decision
        counts = self._counts
        for receiver, (data, recipients) in receipt.sent.items():
            self._batches[receiver][BatchId(decision, process)] = _Entry(data, recipients)
            self._waiting[receiver] += recipients
            counts["sent"] += recipients.total()
        counts["sent"] += receipt.refused
        counts["delivered"] += self._remove(process, receipt.read) - receipt.rejected
        counts["dead"] += receipt.rejected + receipt.refused
        self._note_late(process, receipt.missed)
        if receipt.has_published:
            self._published[process] = decision

    def note_loss(self, process: int) -> None:
        """Record the death of a process, which takes its unacknowledged batches with it."""
        self._published.pop(process, None)
        for receiver, batches in enumerate(self._batches):
            self._orphans.update((key, receiver) for key in batches if key.sender == process)
        interrupted = self._pending.pop(process, Briefing(0)).due
        for key in interrupted:
            self._batches[process][key].interruptions += 1
        fatal = [key for key in interrupted if self._batches[process][key].interruptions >= MAX_INTERRUPTIONS]
        self._counts["dead"] += self._remove(process, fatal)

    def resend_orphans(self, send: Callable[[BatchId, int, bytes], bool]) -> None:
        """Pass the batches of dead senders to ``send(id, receiver, data)``; keep those that it refuses."""
        for key, receiver in sorted(self._orphans):
            entry = self._batches[receiver].get(key)
            if entry is None or send(key, receiver, entry.data):
                self._orphans.remove((key, receiver))

    def _remove(self, process: int, keys: Collection[BatchId]) -> int:
        """Forget some batches to a process, and return the number of their messages."""
        recipients: Counter[str] = Counter()
        for key in keys:
            recipients.update(self._batches[process].pop(key).recipients)
        self._waiting[process] -= recipients
        return recipients.total()

    def _note_late(self, process: int, keys: Collection[BatchId]) -> None:
        for batch in (self._batches[process][key] for key in keys):
            self._counts["late"] += 0 if batch.is_late else batch.recipients.total()
            batch.is_late = True
