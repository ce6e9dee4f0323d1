"""Queues with deadlines, and the order in which their work is served.

Each agent's queue is served oldest first, so the work left in a queue is always the most recent arrivals.
The age of that work can be computed from the queue length and the recent arrivals, and need not be stored.

A deadline therefore acts as a limit on the queue length. For example, if work may be at most three steps old,
the queue must not hold more than the arrivals of the last three steps. This limit varies by step, but does
not depend on the agents' actions.

The "slack" of a piece of work is the number of steps that it can still wait.

Axes: B environments, N agents, R resources, K capacity groups, P steps to the deadline, X load levels,
L priority ranks.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np

from camac_dra.environment.allocation.filling import proportional
from camac_dra.environment.allocation.groups import SMALLEST, Groups


def add_arrivals(recent: np.ndarray, arrivals: np.ndarray) -> np.ndarray:
    """Return the running totals of recent arrivals, advanced by one step that brings ``arrivals``.

    Along the last axis of ``recent`` (..., P + 1), entry p is the total work that arrived during the last p
    steps. The result has the same layout. ``recent`` is not modified.
    """
    now = np.empty_like(recent)
    now[..., 0] = 0.0
    np.add(recent[..., :-1], np.maximum(arrivals, 0.0)[..., None], out=now[..., 1:])
    return now


def deferrable_backlog(recent: np.ndarray, patience: np.ndarray) -> np.ndarray:
    """Return the largest backlog (B, N, R) that can wait another step without missing its deadline.

    ``recent[..., p]`` is the total work that arrived during the last p steps. ``patience`` (N,) is the number
    of steps within which each agent's work must be served.
    """
    return arrived_within(recent, patience[:, None] - 1)[..., 0]


def late_prices(price: np.ndarray, patience: np.ndarray | None) -> np.ndarray:
    """Return the price (T, ...) charged for work that is lost in each step: the highest within a deadline."""
    deadline = 1 if patience is None else int(patience.max())
    padded = np.concatenate([np.repeat(price[:1], deadline - 1, axis=0), price])
    return np.lib.stride_tricks.sliding_window_view(padded, deadline, axis=0).max(axis=-1)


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
    """Return how much pending work is due within each of C time horizons, as an array (B, N, C, R).

    ``steps`` (C,) holds the horizons. A horizon of s covers the work that can wait at most s more steps.
    """
    younger = np.maximum(patience[:, None] - 1 - steps, 0)  # (N, C)
    due = pending[..., None] - arrived_within(recent, younger)  # (B, N, R, C)
    return np.maximum(due, 0.0, out=due).swapaxes(2, 3)


def arrived_within(recent: np.ndarray, steps: np.ndarray) -> np.ndarray:
    """Return the work (B, N, R, C) that arrived during each agent's last ``steps`` (N, C) steps."""
    queues = np.arange(0, recent[0].size, recent.shape[3]).reshape(*recent.shape[1:3], 1)
    flat = recent.reshape(len(recent), -1)  # one flat index is faster than np.take_along_axis
    return flat.take(queues + steps[:, None], axis=1)


def max_waiting(
    arrivals: Sequence[np.ndarray], patience: np.ndarray, leaving: Sequence[np.ndarray | None]
) -> np.ndarray:
    """Return, for each of T steps, the most work (T, B, N, R) that can stay queued without becoming late.

    Args:
        arrivals: for each step, the work (B, N, R) that arrives in it.
        patience: (N,) the number of steps within which each agent's work must be served.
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

    The priority depends on the agent that owns the work and on the work's age. It may also depend on the load
    level, which classifies the ratio of backlog to capacity.

    The order divides the work into ranks, which are served one after another. An agent's older work is always
    served before its newer work, so an age is enough to mark the boundary between two ranks. The array
    ``newest[load_level, k, agent]`` holds that age for the boundary after the first k ranks. For example, a
    value of 2 means that the agent's arrivals of this step and the previous step come after the boundary. All
    its older work is in the first k ranks.
    """

    newest: np.ndarray  # (X, L + 1, N) in steps: the agent's patience at rank 0, and 0 at rank L
    keys: np.ndarray  # (X, L + 1) sort key of each rank, ascending; padded with 0
    loads: np.ndarray  # (X - 1,) ascending thresholds of backlog / capacity

    @classmethod
    def of(cls, patience: np.ndarray, keys: Sequence[np.ndarray], loads: Sequence[float] = ()) -> Order:
        """Build a priority order from sort keys, so that the work with the lowest key is served first.

        Args:
            patience: (N,) deadlines, in steps.
            keys: one array (N, P) of sort keys for each load level. Entry (n, p) is the key of agent n's work
                that can wait p more steps. The keys must not decrease as p grows, because each agent's work
                is served oldest first.
            loads: the thresholds of backlog / capacity that separate the load levels. For example, one
                threshold gives two levels, and so needs two arrays in ``keys``.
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
    """Return sort keys that put the most valuable work first, breaking ties by the earliest deadline."""
    rank = np.searchsorted(np.unique(-value), -value)  # (N,) 0 is the most valuable
    return least_slack(patience, value) + rank[:, None] * int(patience.max())


class Pools:
    """Distributes each group's capacity over its members' queued work, in priority order.

    The work is divided into priority ranks, which are served one after another. The capacity may run out
    partway through a rank. Every member then gets the same fraction of its work in that rank served.
    """

    def __init__(self, groups: Groups) -> None:
        """Prepare to distribute the capacity of K ``groups``; an agent may belong to several of them."""
        self._groups = groups
        self._members = groups.members.T  # (N, K)
        self._partitioned = groups.disjoint and groups.covered
        # (N,) each agent's group, or (1,) if there is only one group
        self._group = np.zeros(1, int) if groups.num_groups == 1 else groups.members.argmax(axis=0)

    def served(self, work: np.ndarray, units: np.ndarray) -> np.ndarray:
        """Serve queued work in priority order, and return the amount (B, N) served for each agent.

        Args:
            work: (B, N, L + 1) entry k is each agent's work in the first k of L priority ranks.
            units: (B or 1, K) the capacity of each group.
        """
        units = np.broadcast_to(units, (len(work), units.shape[1]))
        if not self._partitioned:
            return self._serve_rank_by_rank(work, units)
        members = self._members
        num_ranks = work.shape[2] - 1

        def work_before(ranks: np.ndarray) -> np.ndarray:
            return np.take_along_axis(work, ranks[:, self._group, None], axis=2)[..., 0]

        fits = np.zeros(units.shape, int)
        beyond = np.full(units.shape, num_ranks)
        for _ in range((num_ranks - 1).bit_length()):
            middle = (fits + beyond) // 2
            here = work_before(middle) @ members <= units
            fits = np.where(here, middle, fits)
            beyond = np.where(here, beyond, middle)
        full = work_before(fits)
        part = work_before(fits + 1) - full
        left = units - full @ members
        share = np.clip(left / np.maximum(part @ members, SMALLEST), 0.0, 1.0)
        return full + part * share[:, self._group]

    def _serve_rank_by_rank(self, work: np.ndarray, units: np.ndarray) -> np.ndarray:
        """Serve queued work one priority rank at a time, and return the amount served per agent (B, N)."""
        done = work[..., 0].copy()
        for rank in range(work.shape[2] - 1):
            left = np.maximum(units - done @ self._members, 0.0)
            wanted = work[..., rank + 1] - work[..., rank]
            done = done + proportional(wanted[..., None], left[..., None], self._groups)[..., 0]
        return done
