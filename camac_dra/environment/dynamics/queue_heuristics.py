"""Baseline policies for queues with deadlines: service orders and team quotas.

The ``plan`` command also uses these policies.

Axes: B parallel environments, N agents, R resources, K capacity groups, P steps of the longest deadline,
L priority ranks.
"""

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.agreement import PerfectAgreement
from camac_dra.environment.allocation.constraints import lending_shares
from camac_dra.environment.allocation.deadlines import (
    Keys,
    Order,
    Pools,
    least_slack,
    oldest_first,
    worth_first,
)
from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.vector_environment import VectorEnvironment


class LeastSlack(Heuristic):
    """A baseline that serves the work with the nearest deadline first, from one shared pool."""

    name = "least_slack"
    description = "one pool, urgent work first"
    sort_keys: Keys = staticmethod(least_slack)  # defines the service order; see `Order.of`
    agreement = PerfectAgreement()

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Return an error message if the problem has no deadlines, otherwise None."""
        return None if problem.patience is not None else "needs environment.patience"

    def begin(self, env: VectorEnvironment) -> None:
        """Compute the order in which queued work is served.

        Each environment gets its own order, because the agents' weights can differ between environments.
        """
        patience = self.field(env).patience
        unique_weights, inverse = np.unique(env.state.weights, axis=0, return_inverse=True)
        order = Order.of(patience, [self.sort_keys(patience, weights) for weights in unique_weights])
        self._newest = np.moveaxis(order.newest, 1, 2)[inverse.ravel()]  # (B, N, L + 1)
        self._pools = Pools(env.constraints.groups)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return feasible requests (B, N, R)."""
        state = env.state
        requested = np.zeros_like(env.state.pending)
        for resource in range(env.num_resources):
            recent = state.offer.recent[:, :, resource]  # type: ignore[index]
            pending = state.pending[:, :, resource, None]
            limit = state.offer.most[:, :, resource, None]
            demand_by_rank = np.maximum(pending - np.take_along_axis(recent, self._newest, axis=2), 0.0)
            # Compensates for yield losses.
            request_per_unit = np.maximum(limit / np.maximum(pending, SMALLEST), 1.0)
            requested[:, :, resource] = self._allocate(
                env, np.minimum(demand_by_rank * request_per_unit, limit), resource
            )
        return requested

    def _allocate(self, env: VectorEnvironment, demand_by_rank: np.ndarray, resource: int) -> np.ndarray:
        """Return the amount (B, N) of one resource that each agent gets; see `Pools.served`."""
        return self._pools.served(demand_by_rank, env.state.capacity[:, :, resource])


class OldestFirst(LeastSlack):
    """Serves work in order of arrival."""

    name = "first_come"
    description = "one pool, first come first served"
    sort_keys = staticmethod(oldest_first)


class WorthFirst(LeastSlack):
    """Serves the most valuable work first; among equally valuable work, the nearest deadline comes first."""

    name = "worth_first"
    description = "one pool, valuable work first"
    sort_keys = staticmethod(worth_first)


class FixedQuotas(LeastSlack):
    """Limits each team to its own quota, even if other teams leave their quotas unused.

    A team is a capacity group that is configured with ``lent: true``.
    """

    name = "fixed_quotas"
    description = "a fixed share for each team"

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Return an error message if the problem is missing team quotas or deadlines, otherwise None."""
        if not problem.lent_groups:
            return "needs team quotas. Define them in environment.constraints.groups, with lent: true"
        return super().lacks(problem)

    def begin(self, env: VectorEnvironment) -> None:
        """Look up each group's quota."""
        super().begin(env)
        teams, self._quota_shares = lending_shares(env.config)  # (K', R)
        self._teams = Pools(teams)

    def _allocate(self, env: VectorEnvironment, demand_by_rank: np.ndarray, resource: int) -> np.ndarray:
        pool = env.state.capacity[:, : env.config.constraints.num_groups, resource].sum(axis=1)  # (B or 1,)
        return self._teams.served(demand_by_rank, pool[:, None] * self._quota_shares[:, resource])


class QuotasLent(FixedQuotas):
    """Serves each team from its own quota first, then lends unused capacity to the teams that need more.

    A team is a capacity group that is configured with ``lent: true``.
    """

    name = "quotas_lent"
    description = "fixed shares, idle ones lent"

    def _allocate(self, env: VectorEnvironment, demand_by_rank: np.ndarray, resource: int) -> np.ndarray:
        from_quota = super()._allocate(env, demand_by_rank, resource)
        left = env.state.capacity[:, :, resource] - env.constraints.groups.load(from_quota[..., None])[..., 0]
        return from_quota + self._pools.served(
            np.maximum(demand_by_rank - from_quota[..., None], 0.0), np.maximum(left, 0.0)
        )


# The queue disciplines. `apps.planning.rules` builds its sharing rules from this table, in this order.
PATIENCE_HEURISTICS: tuple[type[LeastSlack], ...] = (
    FixedQuotas,
    QuotasLent,
    OldestFirst,
    LeastSlack,
    WorthFirst,
)
