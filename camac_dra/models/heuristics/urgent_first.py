"""Serves queued work in order of urgency, for baselines that defer work to cheaper steps.

Axes: B parallel environments, N agents, R resources, K capacity groups, P steps until the deadline.
"""

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.deadlines import Pools, arrived_within
from camac_dra.environment.allocation.filling import proportional
from camac_dra.environment.allocation.groups import SMALLEST


class UrgentFirst:
    """Serves the most urgent work first, up to the capacity of each group.

    Urgency is measured by slack, the number of steps that work can still wait.

    Attributes:
        num_slacks: P, the number of distinct slack values. Without deadlines P is 2: work that would
            overflow its queue has slack 0, and all other work has slack 1.
        backlog_limit: (N, R) the maximum backlog in each resource's units, or infinity if there is no limit.
    """

    def __init__(
        self, problem: EnvironmentConfig, constraints: Constraints, patience: np.ndarray | None
    ) -> None:
        """Initialize the scheduler. ``patience`` (N,) is the number of steps each agent's work may wait."""
        self._constraints = constraints
        self._pools = Pools(constraints.groups)
        self._coupled = problem.coupling == "leontief"
        shares = np.inf if problem.backlog_limit is None else problem.backlog_limit
        self.backlog_limit = shares * constraints.fair_share
        self.num_slacks = 2 if patience is None else int(patience.max())
        self._newest = None  # (N, P) number of recent steps whose arrivals have slack above 0, 1, ...
        if patience is not None:
            self._newest = np.maximum(patience[:, None] - 1 - np.arange(self.num_slacks), 0)

    def due(self, pending: np.ndarray, recent: np.ndarray | None) -> np.ndarray:
        """Return the cumulative work (B, N, R, P): entry p is the work with at most p steps of slack.

        Args:
            pending: (B, N, R) the work that is waiting to be served.
            recent: (B or 1, N, R, P + 1) the total arrivals in the last 0, 1, ..., P steps. None if the
                problem has no deadlines.
        """
        overflow = np.maximum(pending - self.backlog_limit, 0.0)
        if recent is None or self._newest is None:
            return np.stack([overflow, pending], axis=-1)
        later = arrived_within(recent, self._newest)
        return np.maximum(pending[..., None] - later, overflow[..., None])

    def grants(self, due: np.ndarray, wanted: np.ndarray, capacity: np.ndarray) -> np.ndarray:
        """Reduce the ``wanted`` amounts (B, N, R) to fit ``capacity`` (B or 1, K, R), and return them.

        If capacity is short, the most urgent work is kept. The argument ``due`` says how urgent the work is,
        and comes from the method of the same name.
        """
        groups = self._constraints.groups
        grants = np.minimum(wanted, self._constraints.agent_limit)
        capacity = np.broadcast_to(capacity, (len(grants), *capacity.shape[1:]))
        for resource in np.flatnonzero((groups.load(grants) > capacity).any(axis=(0, 1))):
            capped = np.minimum(due[:, :, resource], grants[:, :, resource, None])
            work = np.concatenate([np.zeros_like(capped[..., :1]), capped], axis=2)  # (B, N, P + 1)
            grants[:, :, resource] = self._pools.served(work, capacity[:, :, resource])
        if self._coupled:  # a bundle runs at the pace of its scarcest resource
            pending = due[..., -1]
            share = np.where(pending > 0.0, grants / np.maximum(pending, SMALLEST), 1.0)
            grants = share.min(axis=2, keepdims=True) * pending
        return proportional(grants, capacity, groups)


def split_by_slack(due: np.ndarray, amounts: np.ndarray, members: np.ndarray) -> np.ndarray:
    """Divide the amounts planned for classes of agents among the individual agents, most urgent work first.

    A class is a set of interchangeable agents that a planner treats as one.

    Args:
        due: (B, N, R, P) each agent's work by urgency, from `UrgentFirst.due`.
        amounts: (B, C, R) the amount to serve for each of the C classes.
        members: (C, N) 1 where an agent belongs to a class, and 0 elsewhere.

    Returns:
        The amount (B, N, R) to serve for each agent.
    """
    work = due.copy()
    work[..., 1:] -= due[..., :-1]
    pooled = np.einsum("cn,bnrp->bcrp", members, work)
    taken = np.clip(amounts[..., None] - (pooled.cumsum(axis=3) - pooled), 0.0, pooled)
    share = taken / np.maximum(pooled, SMALLEST)
    return (work * share[:, members.argmax(axis=0)]).sum(axis=3)
