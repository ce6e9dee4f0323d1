"""The main process's account of the agents' messages. It does no I/O, and never unpickles them."""

from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass

from camac_dra.deployment.runtime.runtime_telemetry import MessageCounts
from camac_dra.deployment.runtime.user_agents.receipts import Batch, BatchId, Briefing, Receipt

MAX_INTERRUPTIONS = 3  # of a batch's delivery; more suggest that a message itself kills its recipient


@dataclass
class _Entry:
    batch: Batch
    is_late: bool = False
    interruptions: int = 0


class MessageLedger:
    """Tracks every batch from its sender's receipt until it is delivered or dead.

    A batch that no receipt reports belongs to an interrupted decision. It is never due, and never counted.
    """

    def __init__(self, num_processes: int) -> None:
        self._entries: list[dict[BatchId, _Entry]] = [{} for _ in range(num_processes)]  # by receiver
        self._waiting: list[Counter[str]] = [Counter() for _ in range(num_processes)]  # their recipients
        self._pending: dict[int, Briefing] = {}  # of the processes that have not answered
        self._to_resend: set[tuple[BatchId, int]] = set()  # with their receivers
        self._lost_in = [0] * num_processes  # the decision of each process's last death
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
        blocked = {
            process: {key for key in self._entries[process] if (key.sender in cut) != (process in cut)}
            for process in processes
        }
        waiting: dict[str, int] = {}
        for process, recipients in enumerate(self._waiting):
            waiting |= self._recipients(process, blocked[process]) if process in blocked else recipients
        published = dict(self._published)
        inside = frozenset(cut)
        outside = frozenset(range(len(self._entries))) - inside
        for process, deferred in blocked.items():
            self._note_late(process, deferred)
            self._pending[process] = Briefing(
                self._decision,
                due=frozenset(self._entries[process].keys() - deferred),
                deferred=unreported | deferred,
                unreachable=outside if process in cut else inside,
                waiting=waiting,
                published=published,
            )
        return {process: self._pending[process] for process in processes}

    def add(self, process: int, receipt: Receipt) -> None:
        """Record the receipt of a process's latest decision."""
        key = BatchId(self._pending.pop(process).decision, process)
        counts = self._counts
        for receiver, batch in receipt.sent.items():
            self._entries[receiver][key] = _Entry(batch)
            self._waiting[receiver] += batch.recipients
            counts["sent"] += batch.recipients.total()
            if key.decision <= self._lost_in[receiver]:  # it may have taken the batch off the bus
                self._to_resend.add((key, receiver))
        counts["sent"] += receipt.refused
        counts["delivered"] += self._remove(process, receipt.read) - receipt.rejected
        counts["dead"] += receipt.rejected + receipt.refused
        self._note_late(process, receipt.missed)
        self._to_resend.update((missed, process) for missed in receipt.missed)
        if receipt.has_published:
            self._published[process] = key.decision

    def add_unsent(self, count: int) -> None:
        """Record messages that were accepted after their process's last decision. They wait for good."""
        self._counts["sent"] += count

    def note_loss(self, process: int) -> None:
        """Record the death of a process, with which the batches to and from it may have been lost."""
        self._lost_in[process] = self._decision
        self._published.pop(process, None)
        for receiver, entries in enumerate(self._entries):
            self._to_resend.update((key, receiver) for key in entries if process in (key.sender, receiver))
        interrupted = self._pending.pop(process, Briefing(0)).due
        for key in interrupted:
            self._entries[process][key].interruptions += 1
        fatal = [key for key in interrupted if self._entries[process][key].interruptions >= MAX_INTERRUPTIONS]
        self._counts["dead"] += self._remove(process, fatal)

    def resend(self, send: Callable[[BatchId, int, bytes], bool]) -> None:
        """Pass the batches that may be lost to ``send(id, receiver, data)``; keep those that it refuses."""
        for key, receiver in sorted(self._to_resend):
            entry = self._entries[receiver].get(key)
            if entry is None or send(key, receiver, entry.batch.data):
                self._to_resend.remove((key, receiver))

    def _recipients(self, process: int, keys: Collection[BatchId]) -> Counter[str]:
        """Return the number of messages per agent in some batches to a process."""
        recipients: Counter[str] = Counter()
        for key in keys:
            recipients.update(self._entries[process][key].batch.recipients)
        return recipients

    def _remove(self, process: int, keys: Collection[BatchId]) -> int:
        """Forget some batches to a process, and return the number of their messages."""
        recipients = self._recipients(process, keys)
        self._waiting[process] -= recipients
        for key in keys:
            del self._entries[process][key]
        return recipients.total()

    def _note_late(self, process: int, keys: Collection[BatchId]) -> None:
        for key in keys:
            entry = self._entries[process][key]
            if not entry.is_late:
                entry.is_late = True
                self._counts["late"] += entry.batch.recipients.total()
