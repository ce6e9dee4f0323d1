"""Observations for agents that bid from forecasts.

An agent observes its own queue and past arrivals, the public prices, and the totals of its pool: the agents
that belong to the same capacity groups. Prices are centred and scaled, so that an observation does not depend
on their unit or offset. Amounts are in `Constraints.unit`.

Axes: B environments, N agents, R resources, K capacity groups, T coming periods.
"""

from typing import Any

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.groups import Groups
from camac_dra.environment.observations.forecast_table import (
    Scalar,
    complete_table,
    encode_series,
    observation_size,
)
from camac_dra.environment.observations.slack import required_patience, work_due_by_slack
from camac_dra.environment.observations.timeline import Timeline
from camac_dra.environment.state import EnvironmentState

_MAX_HOLDING_COST = 2.0  # per step: the whole range of the scaled prices, so that waiting never pays
_UNLIMITED = 1e9
_IDLE_LOAD = 1e-9  # lets pools without arrivals split a capacity


class ForecastObserver:
    """Builds the observations that `ForecastView` decodes."""

    def __init__(self, constraints: Constraints, dynamics: Any) -> None:
        """Set up the observer; raise `ConfigurationError` if the problem has no deadlines."""
        self._constraints = constraints
        self._dynamics = dynamics
        self._patience = required_patience(dynamics)  # (N,)
        self._can_wait = self._patience[:, None] > 1
        self._limits = np.minimum(constraints.agent_limit / constraints.unit, _UNLIMITED)  # (N, R)
        self._pool = np.unique(constraints.membership.T, axis=0, return_inverse=True)[1].ravel()  # (N,)
        self._pools = Groups.from_membership(self._pool == np.unique(self._pool)[:, None])
        self._common_groups = constraints.membership.all(axis=1)  # (K,)
        self.shape: tuple[int, ...] = (observation_size(dynamics.num_resources),)

    @staticmethod
    def size(num_resources: int, patience: int) -> int:
        """Return the length of an observation, which is the same for all deadlines."""
        return observation_size(num_resources)

    def begin(self, weights: np.ndarray, preferences: np.ndarray | None) -> None:
        """Start new episodes, whose history is the scenario's past."""
        self._timeline = Timeline(self._dynamics, len(weights))
        ranks = np.stack([np.unique(row, return_inverse=True)[1] for row in weights])  # (B, N)
        self._scalars = scalars = np.zeros((*weights.shape, self._dynamics.num_resources, len(Scalar)))
        scalars[..., Scalar.DAY] = self._timeline.horizon.day
        scalars[..., Scalar.HORIZON] = self._timeline.horizon.steps
        scalars[..., Scalar.PATIENCE] = self._patience[:, None]
        scalars[..., Scalar.VALUE_RANK] = (ranks / np.maximum(ranks.max(axis=1, keepdims=True), 1))[..., None]
        scalars[..., Scalar.POOL] = self._pool[:, None]

    def observe(self, state: EnvironmentState, rng: np.random.Generator) -> np.ndarray:
        """Return observations (B, N, F) float32."""
        self._timeline.observe(state)
        series = self._timeline.series()
        unit = self._constraints.unit
        table, scale, load = encode_series(series, unit)
        self._write_scalars(state, load + _IDLE_LOAD, scale)
        due = work_due_by_slack(state, self._dynamics, self._patience, series.horizon.edges)
        due = due.swapaxes(2, 3) / unit[:, None]  # (B, N, R, T + 1)
        return complete_table(table, series.horizon, self._scalars, due, self._pool_total(due))

    def _write_scalars(self, state: EnvironmentState, load: np.ndarray, price_scale: np.ndarray) -> None:
        """Update the scalars that vary, given the mean arrivals (B, N, R) and the prices' scale (B, 1, R)."""
        groups = self._constraints.groups
        unit = self._constraints.unit
        pool_load = self._pool_total(load)
        # Pools that share a group plan with parts of its capacity, in proportion to their loads.
        capacity = pool_load * groups.min_over_groups(state.capacity / unit / groups.load(load))
        max_use = self._pool_total(np.where(self._can_wait, self._limits, load))
        holding_cost = state.weights[..., None] * self._dynamics.problem.holding_cost / price_scale
        self._scalars[..., Scalar.PREMIUM] = state.last_paid
        self._scalars[..., Scalar.HOLDING_COST] = np.minimum(holding_cost, _MAX_HOLDING_COST)
        self._scalars[..., Scalar.POOL_LOAD] = pool_load
        self._scalars[..., Scalar.POOL_CAPACITY] = np.minimum(capacity, max_use)
        common = state.capacity[:, self._common_groups] / unit
        self._scalars[..., Scalar.COMMON_CAPACITY] = common.min(axis=1, keepdims=True, initial=_UNLIMITED)

    def _pool_total(self, amounts: np.ndarray) -> np.ndarray:
        """Replace each agent's ``amounts`` (B, N, ...) by the sum over its pool."""
        totals = self._pools.load(amounts.reshape(*amounts.shape[:2], -1))
        return totals.take(self._pool, axis=1).reshape(amounts.shape)
