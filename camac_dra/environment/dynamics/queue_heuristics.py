"""Rules for queues that end by patience: who is served first, and with whose units. `plan` compares the same
ones.

Axes: B parallel copies, N agents, R resources, K capacity groups, P steps of patience, L places in an order.
"""

from __future__ import annotations

import numpy as np

from camac_dra.environment.agreement import PerfectAgreement
from camac_dra.environment.allocation.constraints import lending_shares
from camac_dra.environment.allocation.deadlines import Order, Pools, least_slack, oldest_first, worth_first
from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.schema.environment import EnvironmentConfig


class LeastSlack(Heuristic):
    """One pool, in which work goes in an order, up to where nothing is left."""

    name = "least_slack"
    description = "one pool, urgent work first"
    agreement = PerfectAgreement()

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Say that work can wait for ever."""
        return None if problem.patience is not None else "needs environment.patience"

    def begin(self, env: VectorEnvironment) -> None:
        """Put the work of each copy in order, since agents may be worth something else in each."""
        patience = self.field(env).patience
        worths, which = np.unique(env.state.weights, axis=0, return_inverse=True)
        order = Order.of(patience, [self._keys(patience, worth) for worth in worths])
        self._newest = np.moveaxis(order.newest, 1, 2)[which.ravel()]  # (B, N, L + 1)
        self._pools = Pools(env.constraints.groups)

    def _keys(self, patience: np.ndarray, worth: np.ndarray) -> np.ndarray:
        """Return what orders the work of agents with this patience and worth, as `Order.of` takes it."""
        return least_slack(patience, worth)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R), which fit."""
        state = env.state
        asked = np.zeros_like(env.state.pending)
        for resource in range(env.num_resources):
            recent = state.offer.recent[:, :, resource]  # type: ignore[index]
            pending = state.pending[:, :, resource, None]
            most = state.offer.most[:, :, resource, None]
            first = np.maximum(pending - np.take_along_axis(recent, self._newest, axis=2), 0.0)
            each = np.maximum(most / np.maximum(pending, SMALLEST), 1.0)  # what is lost on the way included
            asked[:, :, resource] = self._shared(env, np.minimum(first * each, most), resource)
        return asked

    def _shared(self, env: VectorEnvironment, first: np.ndarray, resource: int) -> np.ndarray:
        """Return what each agent gets of a resource (B, N), where its work in the first 0, 1, ... places
        takes so much (B, N, L + 1).
        """
        return _served(self._pools, first, env.state.capacity[:, :, resource])


class OldestFirst(LeastSlack):
    """What came first is served first."""

    name = "first_come"
    description = "one pool, first come first served"

    def _keys(self, patience: np.ndarray, worth: np.ndarray) -> np.ndarray:
        return oldest_first(patience, worth)


class WorthFirst(LeastSlack):
    """What is worth most is served first, and of that what can wait least."""

    name = "worth_first"
    description = "one pool, valuable work first"

    def _keys(self, patience: np.ndarray, worth: np.ndarray) -> np.ndarray:
        return worth_first(patience, worth)


class FixedQuotas(LeastSlack):
    """Each group that is ``lent`` has its part of the pool, and nobody else uses it."""

    name = "fixed_quotas"
    description = "a fixed share for each team"

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Say that nobody knows who has what."""
        if not problem.lent_groups:
            return "needs groups that say who has what: environment.constraints.groups with lent: true"
        return super().lacks(problem)

    def begin(self, env: VectorEnvironment) -> None:
        """Look up who has what."""
        super().begin(env)
        teams, self._parts = lending_shares(env.config)  # (K', R)
        self._teams = Pools(teams)

    def _shared(self, env: VectorEnvironment, first: np.ndarray, resource: int) -> np.ndarray:
        pool = env.state.capacity[:, : env.config.constraints.num_groups, resource].sum(axis=1)  # (B or 1,)
        return _served(self._teams, first, pool[:, None] * self._parts[:, resource])


class QuotasLent(FixedQuotas):
    """Each group that is ``lent`` has its part of the pool first; what it leaves idle is for all."""

    name = "quotas_lent"
    description = "fixed shares, idle ones lent"

    def _shared(self, env: VectorEnvironment, first: np.ndarray, resource: int) -> np.ndarray:
        own = super()._shared(env, first, resource)
        left = env.state.capacity[:, :, resource] - env.constraints.groups.load(own[..., None])[..., 0]
        return own + _served(self._pools, np.maximum(first - own[..., None], 0.0), np.maximum(left, 0.0))


def _served(pools: Pools, first: np.ndarray, units: np.ndarray) -> np.ndarray:
    """Return what is done (B, N) with units (B or 1, K) of what is in the first places (B, N, L + 1)."""
    copies, agents, places = first.shape

    def in_first(place: np.ndarray) -> np.ndarray:
        where = np.broadcast_to(place, (copies, agents))[..., None]
        return np.take_along_axis(first, where, axis=2)[..., 0]

    return pools.served(in_first, places - 1, np.broadcast_to(units, (copies, units.shape[1])))[0]


PATIENCE_HEURISTICS: tuple[type[Heuristic], ...] = (
    FixedQuotas,
    QuotasLent,
    OldestFirst,
    LeastSlack,
    WorthFirst,
)
