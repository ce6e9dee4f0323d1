"""From grants to quotas. Pods come whole and running pods stay, so a quota cannot simply be the grant.

No I/O happens here. Amounts are whole numbers. Axes: N namespaces, R resources.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from camac_dra.deployment.plants.capacity import Capacity
from camac_dra.deployment.plants.kubernetes.snapshot import Namespace


def compute_quotas(
    grants: np.ndarray, namespaces: Sequence[Namespace], capacity: Capacity, allowed: np.ndarray, turn: int
) -> np.ndarray:
    """Return quotas (N, R) under which no new pod takes a group above its capacity, whichever pods end.

    Free room goes, in this order, to:

    1. one pod of each namespace that holds nothing of a resource it waits for, whatever its grant;
    2. waiting pods within the grants;
    3. one more pod where a grant covers part of one;
    4. pods that nobody can foresee: room for one per namespace, and more for one namespace in turn.

    Args:
        grants: (N, R).
        allowed: (N, R) the most that the configuration lets each agent have.
        turn: rotates who goes first.
    """
    ledger = _Ledger(grants, namespaces, capacity, allowed)
    active = [row for row, namespace in enumerate(namespaces) if namespace.active]
    waiting = rotate([row for row in active if namespaces[row].waiting], turn)
    waiting.sort(key=lambda row: not namespaces[row].waiting[0].controller)  # real pods before expected ones
    for row in waiting:
        ledger.admit_first(row)
    waiting.sort(key=ledger.share_of_grant)
    for stage in (ledger.admit_granted, ledger.reserve, ledger.round_up):
        for row in waiting:
            stage(row)
    ledger.share_spare([row for row in active if ledger.is_satisfied(row)], turn)
    return ledger.quotas


def rotate(rows: list[int], turn: int) -> list[int]:
    """Return the rows rotated, so that each is first once in so many turns."""
    first = turn % max(len(rows), 1)
    return rows[first:] + rows[:first]


class _Ledger:
    """Quotas while room is handed out."""

    def __init__(
        self, grants: np.ndarray, namespaces: Sequence[Namespace], capacity: Capacity, allowed: np.ndarray
    ) -> None:
        self._grants = grants
        self._namespaces = namespaces
        self._capacity = capacity
        self._held = np.array([namespace.held for namespace in namespaces])  # (N, R)
        self._upper_bounds = np.minimum(allowed, [namespace.external_limit for namespace in namespaces])  # (N, R)
        self._left = [[one.count for one in namespace.waiting] for namespace in namespaces]  # pods without room yet
        self._taken = self._held.copy()  # (N, R) held, or allowed by the quota
        self._reserved = np.zeros_like(self._held)  # (N, R) kept free for granted pods that do not fit yet
        # A quota of what is held would let a namespace replace every pod that ends, even above its grant or
        # while others keep the group above its capacity.
        ceilings = [capacity.ceiling(row, self._held) for row in range(len(namespaces))]
        self.quotas = np.minimum(np.minimum(self._held, grants), ceilings)  # (N, R)

    def share_of_grant(self, row: int) -> float:
        return float((self._taken[row] / np.maximum(self._grants[row], 1.0)).max())

    def is_satisfied(self, row: int) -> bool:
        """Whether all its waiting pods have room, and it holds no more than its quota."""
        return not any(self._left[row]) and bool((self.quotas[row] >= self._held[row]).all())

    def admit_first(self, row: int) -> None:
        for place, pod in self._unplaced(row):
            if not self._taken[row][pod > 0.0].all():
                self._left[row][place] -= self._admit(row, pod, 1)

    def admit_granted(self, row: int) -> None:
        for place, pod in self._unplaced(row):
            granted = _count_fitting(pod, self._grants[row] - self._taken[row], self._left[row][place])
            self._left[row][place] -= self._admit(row, pod, granted)

    def reserve(self, row: int) -> None:
        """Keep room for a granted pod that does not fit yet; smaller ones would take it as it comes free."""
        room = np.minimum(self._grants[row], self._upper_bounds[row]) - self._taken[row]
        self._reserved[row] = next((pod for _, pod in self._unplaced(row) if _count_fitting(pod, room, 1)), 0.0)

    def round_up(self, row: int) -> None:
        for place, pod in self._unplaced(row):
            if (self._taken[row] < self._grants[row])[pod > 0.0].all() and self._admit(row, pod, 1):
                self._left[row][place] -= 1
                return

    def share_spare(self, rows: list[int], turn: int) -> None:
        """Give each row room for a pod like its largest, empty namespaces first, and one row more."""
        empty = rotate([row for row in rows if not self._taken[row].any()], turn)
        largest = np.max([namespace.largest for namespace in self._namespaces], axis=0)  # (R,)
        for row in [*empty, *rotate([row for row in rows if self._taken[row].any()], turn)]:
            own = self._namespaces[row].largest
            pod = own if own.any() else largest
            self._admit(row, pod * (pod <= self._room(row)), 1)  # a pod without GPUs needs no free GPU
        # Every other turn belongs to the empty ones: nothing else tells us that they want something.
        for row in rotate(empty if empty and turn % 2 else rows, turn // 2)[:1]:
            self.quotas[row] += self._extra(row, largest)

    def _extra(self, row: int, largest: np.ndarray) -> np.ndarray:
        """Return the room (R,) that a namespace gets in its turn, for a pod larger than any it has had.

        Controllers would fill any room at once and for good, past the agents. So their namespace gets only
        an equal share, or the ``largest`` pod (R,) of all namespaces.
        """
        room = self._room(row)
        if self._namespaces[row].has_controllers:
            share = self._capacity.ceiling(row, np.zeros_like(self._held)) // len(self._namespaces)
            enough = np.maximum(share, self._held[row] + largest)
            room = np.minimum(room, (enough - self.quotas[row]).clip(0.0))
        return room

    def _unplaced(self, row: int) -> list[tuple[int, np.ndarray]]:
        waiting = self._namespaces[row].waiting
        return [(place, one.pod) for place, one in enumerate(waiting) if self._left[row][place]]

    def _room(self, row: int) -> np.ndarray:
        """Return what a namespace could still get (R,). Reservations do not hold back an empty one."""
        taken = self._taken + self._reserved if self._held[row].any() else self._taken
        return (np.minimum(self._capacity.ceiling(row, taken), self._upper_bounds[row]) - self._taken[row]).clip(0.0)

    def _admit(self, row: int, pod: np.ndarray, count: int) -> int:
        """Raise a quota by up to ``count`` pods (R,); return how many there was room for."""
        if count := count and _count_fitting(pod, self._room(row), count):
            self._taken[row] += count * pod
            self.quotas[row] = np.where(pod > 0.0, self._taken[row], self.quotas[row])
        return count


def _count_fitting(pod: np.ndarray, room: np.ndarray, count: int) -> int:
    """Return how many of ``count`` pods (R,) fit into ``room`` (R,)."""
    needed = pod > 0.0
    return max(0, int((room[needed] // pod[needed]).min(initial=count)))
