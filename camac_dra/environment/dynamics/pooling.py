"""Pooling of interchangeable agents into one queue per class, to shrink the planning problem.

Agents are interchangeable if they have the same deadline, weight and groups, and have no individual limits.
Pooling such agents does not change the optimum. A pooled queue is served oldest first. Among work that
arrived in the same step, each agent is served in proportion to its arrivals.

Axes: T steps, B parallel environments, N agents, C classes of agents, R resources, K capacity groups.
"""

from dataclasses import dataclass, replace

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints


@dataclass(frozen=True)
class AgentClasses:
    """Classes of agents with the same deadline, weight and constraints, each planned as one queue."""

    index: np.ndarray  # (N,) class of each agent
    members: np.ndarray  # (C, N) 0/1
    patience: np.ndarray | None  # (C,) steps
    weights: np.ndarray  # (B, C)
    constraints: Constraints  # per class, in the same unit as the agents' constraints

    @classmethod
    def of(
        cls,
        problem: EnvironmentConfig,
        constraints: Constraints,
        patience: np.ndarray | None,
        weights: np.ndarray,
    ) -> AgentClasses:
        """Put agents into the same class if they have equal deadlines, weights and constraints.

        ``patience`` (N,) holds the deadlines, and ``weights`` is (B, N).

        Pooling could change the optimum if the problem has a backlog limit, a usage limit for any agent, or
        ``leontief`` coupling. In these cases, each agent gets a class to itself.
        """
        agents = weights.shape[1]
        traits = [weights, constraints.membership]
        if patience is not None:
            traits.append(patience[None])
        if constraints.access is not None:
            traits.append(constraints.access.T)
        limited = problem.backlog_limit is not None or np.isfinite(constraints.agent_limit).any()
        if limited or problem.coupling == "leontief":
            traits.insert(0, np.arange(agents)[None])
        _, first, index = np.unique(np.vstack(traits).T, axis=0, return_index=True, return_inverse=True)
        index = index.ravel()
        members = (index == np.arange(len(first))[:, None]).astype(float)
        access = None if constraints.access is None else constraints.access[first]
        membership = constraints.membership[:, first]
        pooled = Constraints.build(membership, constraints.capacity, constraints.agent_limit[first], access)
        pooled = replace(pooled, unit=constraints.unit, fair_share=members @ constraints.fair_share)
        return cls(index, members, None if patience is None else patience[first], weights[:, first], pooled)

    def pooled(self, amounts: np.ndarray) -> np.ndarray:
        """Sum per-agent amounts (..., N, R) into per-class amounts (..., C, R)."""
        return self.members @ amounts

    def split(self, served: np.ndarray, arrivals: np.ndarray) -> np.ndarray:
        """Distribute the amount served from each class's pooled queue among the agents in that class.

        ``served`` is (T, B, C, R). ``arrivals`` and the result are (T, B, N, R). Each class's queue starts
        empty and is served oldest first, so ``arrivals`` determines whose demand was served.
        """
        cumulative = np.cumulative_sum(arrivals, axis=0, include_initial=True)  # (T + 1, B, N, R)
        total = self.pooled(cumulative)  # (T + 1, B, C, R)
        start, end = np.zeros((2, *served.shape))  # each step's service range, in cumulative arrivals
        position = np.zeros(served.shape[1:])
        classes = np.arange(len(self.members))
        for step, amount in enumerate(served):
            if self.patience is not None:
                expired = total[np.maximum(step + 1 - self.patience, 0), :, classes].swapaxes(0, 1)
                position = np.maximum(position, expired)
            start[step] = position
            position = end[step] = np.minimum(position + amount, total[step + 1])
        parts = np.zeros_like(arrivals)
        for env, agent, resource in np.ndindex(*arrivals.shape[1:]):
            queue = (slice(None), env, self.index[agent], resource)
            agent_queue = (slice(None), env, agent, resource)
            before, after = np.interp([start[queue], end[queue]], total[queue], cumulative[agent_queue])
            parts[agent_queue] = np.maximum(after - before, 0.0)
        return parts
