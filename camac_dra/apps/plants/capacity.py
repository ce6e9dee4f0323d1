"""Raises the agents' resource limits without exceeding a shared capacity.

When an agent's limit is lowered, its usage may stay above the new limit for a while. That usage still
occupies capacity, so it is taken into account when the limits of other agents are raised.

Axes: N agents, R resources, K capacity groups.
"""

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np

UNLIMITED = 1e30  # stands for "no limit": infinity would turn sums over groups into NaN


@dataclass(frozen=True, slots=True)
class Capacity:
    """The shared capacity of each group of agents."""

    membership: np.ndarray  # (K, N) 0/1
    amounts: np.ndarray  # (K, R) infinite if the group does not limit the resource

    def ceiling(self, agent: int, taken: np.ndarray) -> np.ndarray:
        """Return the largest amount (R,) that an agent can have without exceeding a shared capacity.

        ``taken`` (N, R) holds the amounts that the other agents occupy.
        """
        groups = self.membership[:, agent] > 0
        others = self.membership[groups].astype(float)  # (K', N)
        others[:, agent] = 0.0
        return (self.amounts[groups] - others @ taken).min(axis=0, initial=UNLIMITED).clip(0.0)

    def raise_limits(
        self, limits: np.ndarray, targets: np.ndarray, taken: np.ndarray, order: Iterable[int]
    ) -> np.ndarray:
        """Return a copy of ``limits``, raised towards ``targets`` as far as the shared capacity allows.

        Args:
            limits: (N, R) the agents' current limits.
            targets: (N, R) the desired limits.
            taken: (N, R) the capacity that each agent already occupies. This counts both the capacity that
                the agent is using and the capacity that its current limit reserves.
            order: the agents' indices. Limits are raised one agent at a time, so earlier agents get the free
                capacity first.
        """
        limits = limits.copy()
        taken = taken.copy()
        for agent in order:
            limits[agent] = np.maximum(limits[agent], np.minimum(targets[agent], self.ceiling(agent, taken)))
            taken[agent] = np.maximum(taken[agent], limits[agent])
        return limits
