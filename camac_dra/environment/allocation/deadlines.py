"""Work that can wait so long and no longer, and who is served first of what waits.

Each agent's queue is served oldest first. So it always holds what came last, and how much of it is how old
follows from how much waits and from what came in the last steps: nothing is kept by age. What is too old is a
limit of the queue, which changes from step to step and does not depend on what agents do.

Axes: B copies, N agents, R resources, K capacity groups, P steps of patience, X loads, L places in an order.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np

from camac_dra.environment.allocation.filling import proportional
from camac_dra.environment.allocation.groups import SMALLEST, Groups


def with_new(recent: np.ndarray, arrivals: np.ndarray) -> np.ndarray:
    """Return what came in the last 0, 1, ... P steps (..., P + 1) after one more, with ``arrivals`` (...)."""
    now = np.zeros_like(recent)
    np.add(recent[..., :-1], np.maximum(arrivals, 0.0)[..., None], out=now[..., 1:])
    return now


def young(recent: np.ndarray, patience: np.ndarray) -> np.ndarray:
    """Return what can wait for another step (B, N, R), of what came ``recent`` and of agents with so much
    ``patience`` (N,).
    """
    return np.take_along_axis(recent, (patience - 1)[None, :, None, None], axis=3)[..., 0]


def slacks(patience: np.ndarray | None) -> np.ndarray:
    """Return steps to spare (C,), fewer the longer: agents see how much of their queue has no more."""
    steps = [0, 1, 2, 3]
    while patience is not None and steps[-1] < patience.max():
        steps.append(2 * steps[-2])
    return np.array([step for step in steps if patience is not None and step < patience.max() - 1], int)


def due_within(
    pending: np.ndarray, recent: np.ndarray, patience: np.ndarray, steps: np.ndarray
) -> np.ndarray:
    """Return what of queues (B, N, R) can be spared no more than so many ``steps`` (C,), (B, N, C, R)."""
    younger = np.maximum(patience[:, None] - 1 - steps, 0)  # (N, C)
    rest = np.take_along_axis(recent, younger[None, :, None], axis=3)  # (B, N, R, C)
    return np.maximum(pending[..., None] - rest, 0.0).swapaxes(2, 3)


def most_waiting(
    arrivals: Sequence[np.ndarray], patience: np.ndarray, leaving: Sequence[np.ndarray | None]
) -> np.ndarray:
    """Return what can wait on after each of T steps (T, B, N, R), whatever was served.

    Args:
        arrivals: (B, N, R) in each step.
        patience: (N,) steps.
        leaving: (B, N) bool in each step, whose queues end with it; None: nobody's.
    """
    recent = np.zeros((*arrivals[0].shape, int(patience.max()) + 1))
    found = []
    for came, gone in zip(arrivals, leaving, strict=True):
        recent = with_new(recent, came)
        found.append(young(recent, patience))
        if gone is not None:
            recent[gone] = 0.0
    return np.stack(found)


@dataclass(frozen=True)
class Order:
    """Which work goes first, agent by agent and age by age; it may depend on how much waits.

    The first ``place`` places hold all of an agent's work but what came in its last
    ``newest[load, place, agent]`` steps, the present one included.
    """

    newest: np.ndarray  # (X, L + 1, N) steps; at place 0 as many as work can be old, at place L none
    keys: np.ndarray  # (X, L + 1) by which places are ordered, the lowest first; 0 behind the last
    loads: np.ndarray  # (X - 1,) waiting / capacity, rising

    @classmethod
    def of(cls, patience: np.ndarray, keys: Sequence[np.ndarray], loads: Sequence[float] = ()) -> Order:
        """Return the order in which work with the lowest key goes first.

        Args:
            patience: (N,) steps.
            keys: for each load, the key of each agent's work that has 0, 1, ... steps to spare, (N, P). It
                must not fall with them, since each agent's work is done oldest first.
            loads: how much waits for a unit where one load passes into the next.
        """
        newest = []
        places = []
        for key in keys:
            known = [row[:steps] for row, steps in zip(key, patience, strict=True)]
            places.append(np.unique(np.concatenate(known)))  # (L,)
            taken = np.stack([np.searchsorted(row, places[-1], "right") for row in known], axis=1)  # (L, N)
            newest.append(patience - np.pad(taken, ((1, 0), (0, 0))))
        most = max(map(len, places))  # where there are fewer, the last ones are empty
        return cls(
            np.stack([np.pad(one, ((0, most + 1 - len(one)), (0, 0))) for one in newest]),
            np.stack([np.pad(one, (0, most + 1 - len(one))) for one in places]),
            np.asarray(loads, float),
        )


# Takes patience and worth of agents, (N,) each, and returns keys (N, P) as `Order.of` takes them.
Keys = Callable[[np.ndarray, np.ndarray], np.ndarray]


def least_slack(patience: np.ndarray, worth: np.ndarray) -> np.ndarray:
    """Work goes first that can wait least: keys are the steps to spare."""
    return np.tile(np.arange(int(patience.max())), (len(patience), 1))


def oldest_first(patience: np.ndarray, worth: np.ndarray) -> np.ndarray:
    """Work goes first that came first."""
    return least_slack(patience, worth) - patience[:, None]


def worth_first(patience: np.ndarray, worth: np.ndarray) -> np.ndarray:
    """Work goes first that is worth most, and of that what can wait least."""
    place = np.searchsorted(np.unique(-worth), -worth)  # (N,) 0: worth most
    return least_slack(patience, worth) + place[:, None] * int(patience.max())


# Takes places (B, N or 1), and returns what of each queue (B, N) is in so many first ones.
First = Callable[[np.ndarray], np.ndarray]


class Pools:
    """Units that agents share, group by group, and that go to the first places in an order.

    Within a place all who share a group are cut by the same share.
    """

    def __init__(self, groups: Groups) -> None:
        """Prepare for K ``groups``, which may overlap."""
        self._groups, self.members = groups, groups.members.T  # (N, K)
        self.apart = groups.disjoint and groups.covered
        # (N,), or (1,) where all are in one
        self.group = np.zeros(1, int) if groups.num_groups == 1 else groups.members.argmax(axis=0)

    def served(self, first: First, places: int, units: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return what of each queue (B, N) is done with the groups' units (B, K), and the first place whose
        work was not all done (B, K), which is not known where groups overlap.
        """
        if not self.apart:
            return self._one_by_one(first, places, units), np.zeros(units.shape, int)
        members = self.members
        group = self.group
        fits = np.zeros(units.shape, int)
        beyond = np.full(units.shape, places)
        for _ in range((places - 1).bit_length()):
            middle = (fits + beyond) // 2
            here = first(middle[:, group]) @ members <= units
            fits = np.where(here, middle, fits)
            beyond = np.where(here, beyond, middle)
        whole = first(fits[:, group])
        part = first(fits[:, group] + 1) - whole
        left = units - whole @ members
        wanted = part @ members
        share = np.clip(left / np.maximum(wanted, SMALLEST), 0.0, 1.0)
        return whole + part * share[:, group], fits + (wanted <= left)

    def _one_by_one(self, first: First, places: int, units: np.ndarray) -> np.ndarray:
        """Return what is done (B, N), one place after the other."""
        before = done = first(np.zeros((len(units), 1), int))
        for place in range(1, places + 1):
            now = first(np.full((len(units), 1), place))
            left = np.maximum(units - done @ self.members, 0.0)
            done = done + proportional((now - before)[..., None], left[..., None], self._groups)[..., 0]
            before = now
        return done
