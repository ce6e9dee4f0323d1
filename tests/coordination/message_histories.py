"""A checker that finds lost, duplicated, reordered and invented messages in a history.

The method is Jepsen's (Kingsbury): clients record their operations, every message carries a unique value, and
after the faults end the combined history is checked against the guarantee. For ``MessageBus``, every admitted
message is either delivered exactly once, in the order in which its sender sent it to that recipient, or
becomes a dead letter, but never both.
"""

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from typing import Any

from camac_dra.utils.errors import BusArgumentError

type Route = tuple[str, str]  # (sender, recipient)
SENT = "sent"
REFUSED = "refused"
MAYBE = "maybe"
RECEIVED = "received"
DEAD = "dead"
KINDS = (SENT, REFUSED, MAYBE, RECEIVED, DEAD)
SHOWN = 5


@dataclass(frozen=True)
class Report:
    """The violations found by a check. Each entry is (sender, recipient, value)."""

    lost: list[tuple[str, str, Any]]  # admitted, neither received nor dead
    duplicated: list[tuple[str, str, Any]]  # received more than once
    reordered: list[tuple[str, str, Any]]  # received after one that was sent later
    never_sent: list[tuple[str, str, Any]]  # received, but never sent or not admitted
    contradictory: list[tuple[str, str, Any]]  # received and dead
    sent: int = 0
    received: int = 0
    dead: int = 0

    @property
    def ok(self) -> bool:
        """Whether the history satisfies the guarantee."""
        return not (self.lost or self.duplicated or self.reordered or self.never_sent or self.contradictory)

    def __str__(self) -> str:
        faults = {
            name.replace("_", " "): getattr(self, name)
            for name in ("lost", "duplicated", "reordered", "never_sent", "contradictory")
        }
        parts = [
            f"{len(entries)} {name} ({', '.join(map(repr, entries[:SHOWN]))}"
            f"{', ...' if len(entries) > SHOWN else ''})"
            for name, entries in faults.items()
            if entries
        ]
        summary = "; ".join(parts) or "nothing lost, duplicated, reordered or never sent"
        return f"{self.sent} sent, {self.received} received, {self.dead} dead letters: {summary}"


@dataclass
class History:
    """The sends, receipts and dead letters recorded by a bus's clients. Thread-safe.

    Values must be hashable, and unique per (sender, recipient). Record each pair's sends in order.
    """

    events: list[tuple[str, str, str, Any]] = field(default_factory=list)  # (kind, sender, recipient, value)

    def sent(self, sender: str, recipient: str, value: Hashable, admitted: bool | None = True) -> None:
        """Record a send as admitted (True), refused (False) or unknown (None, such as after a crash)."""
        kind = MAYBE if admitted is None else SENT if admitted else REFUSED
        self.events.append((kind, sender, recipient, value))

    def received(self, sender: str, recipient: str, value: Hashable) -> None:
        """Record that a message was delivered."""
        self.events.append((RECEIVED, sender, recipient, value))

    def dead(self, sender: str, recipient: str, value: Hashable) -> None:
        """Record a dead letter."""
        self.events.append((DEAD, sender, recipient, value))

    def extend(self, other: History) -> None:
        """Add another client's history."""
        self.events.extend(other.events)

    def check(self) -> Report:
        """Check the history against the delivery guarantee."""
        routes: dict[Route, dict[str, list[Any]]] = defaultdict(lambda: {kind: [] for kind in KINDS})
        orders: dict[Route, dict[Any, int]] = defaultdict(dict)
        for kind, sender, recipient, value in list(self.events):
            route = (sender, recipient)
            routes[route][kind].append(value)
            if kind in (SENT, MAYBE):
                if value in orders[route]:
                    raise BusArgumentError(
                        f"value: must be unique from {sender!r} to {recipient!r}, got {value!r} twice"
                    )
                orders[route][value] = len(orders[route])
        violations: dict[str, list[tuple[str, str, Any]]] = defaultdict(list)
        for route, kinds in routes.items():
            for name, values in _check_route(kinds, orders[route]).items():
                violations[name].extend((*route, value) for value in values)
        counts = Counter(event[0] for event in self.events)
        names = ("lost", "duplicated", "reordered", "never_sent", "contradictory")
        faults = {name: violations[name] for name in names}
        return Report(**faults, sent=counts[SENT], received=counts[RECEIVED], dead=counts[DEAD])


def _check_route(kinds: dict[str, list[Any]], order: dict[Any, int]) -> dict[str, Iterable[Any]]:
    received = Counter(kinds[RECEIVED])
    dead = set(kinds[DEAD])
    reordered = []
    newest = -1
    seen = set()
    for value in kinds[RECEIVED]:
        if value in seen or value not in order:
            continue
        seen.add(value)
        if order[value] < newest:
            reordered.append(value)
        newest = max(newest, order[value])
    return {
        "lost": [value for value in kinds[SENT] if value not in received and value not in dead],
        "duplicated": [value for value, times in received.items() if times > 1],
        "reordered": reordered,
        "never_sent": [value for value in {**received, **dict.fromkeys(dead)} if value not in order],
        "contradictory": [value for value in received if value in dead],
    }
