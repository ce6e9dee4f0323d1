"""Converts grants to quotas.

A quota can differ from its grant, because pods are indivisible and running pods are never stopped.

This module does no I/O. Amounts are whole numbers. Axes: N namespaces, R resources.
"""

from collections.abc import Sequence

import numpy as np

from camac_dra.apps.plants.capacity import Capacity
from camac_dra.apps.plants.kubernetes.snapshot import Namespace


def compute_quotas(
    grants: np.ndarray, namespaces: Sequence[Namespace], capacity: Capacity, allowed: np.ndarray, turn: int
) -> np.ndarray:
    """Convert the namespaces' grants to quotas (N, R) that fit whole pods.

    Some capacities are shared by a group of namespaces. The quotas keep every such group within its capacity,
    no matter which pods start or end.

    A "waiting" pod is one that a namespace needs but has not created yet. Free capacity is added to the
    quotas in four stages:

    1. If a waiting pod needs a resource and its namespace has none of that resource yet, the namespace gets
       room for that one pod. This stage ignores the grants.
    2. Each namespace gets room for the waiting pods that fit within its grant.
    3. Grants are rounded up to whole pods. If the rest of a namespace's grant covers only part of a waiting
       pod, the namespace gets room for that whole pod.
    4. Each namespace gets spare room for one pod that it might create unexpectedly. One namespace, chosen in
       rotation, then gets additional spare room.

    Args:
        grants: (N, R) the amounts granted to each namespace.
        allowed: (N, R) the most that the configuration allows each namespace to use.
        turn: a counter that rotates the order of the namespaces.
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
    ledger.distribute_headroom([row for row in active if ledger.is_satisfied(row)], turn)
    return ledger.quotas


def rotate[Key](rows: list[Key], turn: int) -> list[Key]:
    """Return namespaces' indices or names rotated left by ``turn``, so that they take turns to go first."""
    first = turn % max(len(rows), 1)
    return rows[first:] + rows[:first]


class _Ledger:
    """Tracks each namespace's planned quota while `compute_quotas` distributes the free capacity."""

    def __init__(
        self, grants: np.ndarray, namespaces: Sequence[Namespace], capacity: Capacity, allowed: np.ndarray
    ) -> None:
        self._grants = grants
        self._namespaces = namespaces
        self._capacity = capacity
        self._held = np.array([namespace.held for namespace in namespaces])  # (N, R)
        external_limits = [namespace.external_limit for namespace in namespaces]
        self._upper_bounds = np.minimum(allowed, external_limits)  # (N, R)
        # The number of pods in each waiting batch that have no room yet.
        self._remaining = [[pods.count for pods in namespace.waiting] for namespace in namespaces]
        self._taken = self._held.copy()  # (N, R) held, or allowed by the quota
        self._reserved = np.zeros_like(self._held)  # (N, R) kept free for granted pods that do not fit yet
        # A quota equal to current usage would let a namespace replace every pod that ends, even above its
        # grant or while others keep the group above its capacity.
        ceilings = [capacity.ceiling(row, self._held) for row in range(len(namespaces))]
        self.quotas = np.minimum(np.minimum(self._held, grants), ceilings)  # (N, R)

    def share_of_grant(self, row: int) -> float:
        return float((self._taken[row] / np.maximum(self._grants[row], 1.0)).max())

    def is_satisfied(self, row: int) -> bool:
        """Return whether a namespace's quota covers both its existing pods and those it has yet to create."""
        return not any(self._remaining[row]) and bool((self.quotas[row] >= self._held[row]).all())

    def admit_first(self, row: int) -> None:
        for index, pod in self._unplaced_pods(row):
            if not self._taken[row][pod > 0.0].all():
                self._remaining[row][index] -= self._admit(row, pod, 1)

    def admit_granted(self, row: int) -> None:
        for index, pod in self._unplaced_pods(row):
            granted = _count_fitting(pod, self._grants[row] - self._taken[row], self._remaining[row][index])
            self._remaining[row][index] -= self._admit(row, pod, granted)

    def reserve(self, row: int) -> None:
        """Reserve capacity for a waiting pod that fits in its namespace's grant but cannot start yet.

        Such a pod is larger than the capacity that is currently free. Without the reservation, smaller pods
        could keep taking capacity as soon as it becomes free, and the large pod would never start.
        """
        room = np.minimum(self._grants[row], self._upper_bounds[row]) - self._taken[row]
        self._reserved[row] = next(
            (pod for _, pod in self._unplaced_pods(row) if _count_fitting(pod, room, 1)), 0.0
        )

    def round_up(self, row: int) -> None:
        for index, pod in self._unplaced_pods(row):
            if (self._taken[row] < self._grants[row])[pod > 0.0].all() and self._admit(row, pod, 1):
                self._remaining[row][index] -= 1
                return

    def distribute_headroom(self, rows: list[int], turn: int) -> None:
        """Give each namespace enough spare quota (headroom) to start another pod as large as its largest pod.

        Idle namespaces come first. The one that ``turn`` selects in rotation then gets extra headroom.
        """
        empty = rotate([row for row in rows if not self._taken[row].any()], turn)
        largest = np.max([namespace.largest for namespace in self._namespaces], axis=0)  # (R,)
        for row in [*empty, *rotate([row for row in rows if self._taken[row].any()], turn)]:
            own = self._namespaces[row].largest
            pod = own if own.any() else largest
            fits = pod <= self._available_capacity(row)  # a pod without GPUs needs no free GPU
            self._admit(row, pod * fits, 1)
        # Every other turn goes to the empty namespaces, which have no other way to reveal their demand.
        for row in rotate(empty if empty and turn % 2 else rows, turn // 2)[:1]:
            self.quotas[row] += self._extra_headroom(row, largest)

    def _extra_headroom(self, row: int, largest: np.ndarray) -> np.ndarray:
        """Return extra spare quota (R,) for one namespace, so that it can start an unusually large pod.

        A namespace without workload controllers (such as Jobs) gets all available capacity. Controllers would
        fill it at once, whatever the agents decide, so their quota rises only to the larger of an equal share
        and their usage plus ``largest`` (R,), the largest pod in any namespace.
        """
        room = self._available_capacity(row)
        if self._namespaces[row].has_controllers:
            share = self._capacity.ceiling(row, np.zeros_like(self._held)) // len(self._namespaces)
            enough = np.maximum(share, self._held[row] + largest)
            room = np.minimum(room, (enough - self.quotas[row]).clip(0.0))
        return room

    def _unplaced_pods(self, row: int) -> list[tuple[int, np.ndarray]]:
        waiting = self._namespaces[row].waiting
        return [(index, pods.pod) for index, pods in enumerate(waiting) if self._remaining[row][index]]

    def _available_capacity(self, row: int) -> np.ndarray:
        """Return the headroom (R,) of a namespace's quota. An idle namespace may take others' reserves."""
        taken = self._taken + self._reserved if self._held[row].any() else self._taken
        return (
            np.minimum(self._capacity.ceiling(row, taken), self._upper_bounds[row]) - self._taken[row]
        ).clip(0.0)

    def _admit(self, row: int, pod: np.ndarray, count: int) -> int:
        """Raise a quota for up to ``count`` more pods of size ``pod`` (R,), and return how many fit."""
        if count := count and _count_fitting(pod, self._available_capacity(row), count):
            self._taken[row] += count * pod
            self.quotas[row] = np.where(pod > 0.0, self._taken[row], self.quotas[row])
        return count


def _count_fitting(pod: np.ndarray, room: np.ndarray, count: int) -> int:
    """Return how many pods of size ``pod`` (R,) fit into ``room`` (R,), up to a maximum of ``count``."""
    needed = pod > 0.0
    return max(0, int((room[needed] // pod[needed]).min(initial=count)))
