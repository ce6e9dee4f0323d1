"""Queues with deadlines, and the order in which their work is served.

Each agent's queue is served oldest first, so the work left in a queue is always the most recent arrivals.
The age of that work can be computed from the queue length and the recent arrivals, and need not be stored.
A deadline therefore acts as a limit on the queue length. This limit varies by step, but does not depend on
the agents' actions. The slack of work is the number of steps that it can still wait.

Axes: B environments, N agents, R resources, K capacity groups, P steps to the deadline, X load levels,
L priority ranks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np

from camac_dra.environment.allocation.filling import proportional
from camac_dra.environment.allocation.groups import SMALLEST, Groups


def add_arrivals(recent: np.ndarray, arrivals: np.ndarray) -> np.ndarray:
    """Return a copy of ``recent`` (..., P + 1) that includes the ``arrivals`` of a new step.

    Along the last axis of ``recent``, entry p is the total work that arrived during the last p steps.
    """
    now = np.zeros_like(recent)
    np.add(recent[..., :-1], np.maximum(arrivals, 0.0)[..., None], out=now[..., 1:])
    return now


def deferrable_backlog(recent: np.ndarray, patience: np.ndarray) -> np.ndarray:
    """Return the largest backlog (B, N, R) that can wait another step without missing its deadline.

    ``recent`` holds the cumulative recent arrivals, and ``patience`` (N,) each agent's deadline in steps.
    """
    return np.take_along_axis(recent, (patience - 1)[None, :, None, None], axis=3)[..., 0]


def slacks(patience: np.ndarray | None) -> np.ndarray:
    """Return the bin edges (C,) that observations use to group queued work by its slack.

    Slack is the number of steps that work can still wait. The bins are wider for larger slacks.
    """
    steps = [0, 1, 2, 3]
    while patience is not None and steps[-1] < patience.max():
        steps.append(2 * steps[-2])
    return np.array([step for step in steps if patience is not None and step < patience.max() - 1], int)


def due_within(
    pending: np.ndarray, recent: np.ndarray, patience: np.ndarray, steps: np.ndarray
) -> np.ndarray:
    """Return the amount of pending work that can wait at most s more steps, for each s in ``steps`` (C,).

    The result has the shape (B, N, C, R).
    """
    younger = np.maximum(patience[:, None] - 1 - steps, 0)  # (N, C)
    rest = np.take_along_axis(recent, younger[None, :, None], axis=3)  # (B, N, R, C)
    return np.maximum(pending[..., None] - rest, 0.0).swapaxes(2, 3)


def max_waiting(
    arrivals: Sequence[np.ndarray], patience: np.ndarray, leaving: Sequence[np.ndarray | None]
) -> np.ndarray:
    """Return the backlog limits (T, B, N, R) that deadlines impose after each of T steps.

    Args:
        arrivals: (B, N, R) for each step.
        patience: (N,) deadlines, in steps.
        leaving: for each step, None or a mask (B, N) of the agents whose queues are dropped after that step.
    """
    recent = np.zeros((*arrivals[0].shape, int(patience.max()) + 1))
    limits = []
    for new, gone in zip(arrivals, leaving, strict=True):
        recent = add_arrivals(recent, new)
        limits.append(deferrable_backlog(recent, patience))
        if gone is not None:
            recent[gone] = 0.0
    return np.stack(limits)


@dataclass(frozen=True)
class Order:
    """A priority order for queued work.

    The priority depends on the agent that owns the work, on the work's age, and optionally on the load.

    The order divides the work into ranks, which are served one after another. The array ``newest`` defines
    the ranks. If ``newest[load, k, agent]`` is s, the work that the agent received in the last s steps
    (including the current step) lies outside the first k ranks. All of the agent's older work lies within
    the first k ranks.
    """

    newest: np.ndarray  # (X, L + 1, N) in steps: the agent's patience at rank 0, and 0 at rank L
    keys: np.ndarray  # (X, L + 1) sort key of each rank, ascending; padded with 0
    loads: np.ndarray  # (X - 1,) ascending thresholds of backlog / capacity

    @classmethod
    def of(cls, patience: np.ndarray, keys: Sequence[np.ndarray], loads: Sequence[float] = ()) -> Order:
        """Build the order that serves the work with the lowest key first.

        Args:
            patience: (N,) deadlines, in steps.
            keys: for each load level, the sort keys (N, P). Entry (n, p) is the key of agent n's work that
                can wait p more steps (its slack).
                Keys must not decrease with slack, because each agent's work is served oldest first.
            loads: the values of backlog / capacity at which one load level changes to the next.
        """
        newest = []
        ranks = []
        for key in keys:
            rows = [row[:steps] for row, steps in zip(key, patience, strict=True)]
            ranks.append(np.unique(np.concatenate(rows)))  # (L,)
            taken = np.stack([np.searchsorted(row, ranks[-1], "right") for row in rows], axis=1)  # (L, N)
            newest.append(patience - np.pad(taken, ((1, 0), (0, 0))))
        num_ranks = max(map(len, ranks))  # shorter orders are padded with empty ranks
        return cls(
            np.stack([np.pad(array, ((0, num_ranks + 1 - len(array)), (0, 0))) for array in newest]),
            np.stack([np.pad(array, (0, num_ranks + 1 - len(array))) for array in ranks]),
            np.asarray(loads, float),
        )


# Maps the agents' patience and value, (N,) each, to the keys (N, P) that `Order.of` takes.
Keys = Callable[[np.ndarray, np.ndarray], np.ndarray]


def least_slack(patience: np.ndarray, value: np.ndarray) -> np.ndarray:
    """Return sort keys that put the work with the least slack first."""
    return np.tile(np.arange(int(patience.max())), (len(patience), 1))


def oldest_first(patience: np.ndarray, value: np.ndarray) -> np.ndarray:
    """Return sort keys that put the work in order of arrival."""
    return least_slack(patience, value) - patience[:, None]


def worth_first(patience: np.ndarray, value: np.ndarray) -> np.ndarray:
    """Return sort keys that put the most valuable work first, breaking ties by least slack."""
    rank = np.searchsorted(np.unique(-value), -value)  # (N,) 0 is the most valuable
    return least_slack(patience, value) + rank[:, None] * int(patience.max())


# Maps a number of ranks (B, N or 1) to the part of each queue (B, N) that lies within those first ranks.
QueuePrefix = Callable[[np.ndarray], np.ndarray]


class Pools:
    """Distributes each group's capacity over its members' work, in priority order.

    The remaining capacity may cover only part of a priority rank. In that case, the same fraction of every
    member's work in that rank is served.
    """

    def __init__(self, groups: Groups) -> None:
        """Set up K ``groups``, which may overlap."""
        self._groups = groups
        self.members = groups.members.T  # (N, K)
        self.partitioned = groups.disjoint and groups.covered
        # (N,) each agent's group, or (1,) if there is only one group
        self.group = np.zeros(1, int) if groups.num_groups == 1 else groups.members.argmax(axis=0)

    def served(self, prefix: QueuePrefix, num_ranks: int, units: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Serve work from the groups' capacities ``units`` (B, K); return the amounts and the cut-off ranks.

        The amounts (B, N) are the work served for each agent. A group's cut-off rank (B, K) is the first
        priority rank that is not fully served. Cut-off ranks are computed only if every agent is in exactly
        one group, and are zero otherwise.
        """
        if not self.partitioned:
            return self._serve_rank_by_rank(prefix, num_ranks, units), np.zeros(units.shape, int)
        members = self.members
        group = self.group
        fits = np.zeros(units.shape, int)
        beyond = np.full(units.shape, num_ranks)
        for _ in range((num_ranks - 1).bit_length()):
            middle = (fits + beyond) // 2
            here = prefix(middle[:, group]) @ members <= units
            fits = np.where(here, middle, fits)
            beyond = np.where(here, beyond, middle)
        full = prefix(fits[:, group])
        part = prefix(fits[:, group] + 1) - full
        left = units - full @ members
        demand = part @ members
        share = np.clip(left / np.maximum(demand, SMALLEST), 0.0, 1.0)
        return full + part * share[:, group], fits + (demand <= left)

    def _serve_rank_by_rank(self, prefix: QueuePrefix, num_ranks: int, units: np.ndarray) -> np.ndarray:
        """Return the work served (B, N), going through the ranks one at a time."""
        before = done = prefix(np.zeros((len(units), 1), int))
        for rank in range(1, num_ranks + 1):
            now = prefix(np.full((len(units), 1), rank))
            left = np.maximum(units - done @ self.members, 0.0)
            done = done + proportional((now - before)[..., None], left[..., None], self._groups)[..., 0]
            before = now
        return done
