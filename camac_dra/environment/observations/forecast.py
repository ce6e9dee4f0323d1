"""Observations for agents that bid from forecasts.

An agent observes its own queue and past arrivals, the public prices, and the totals of its pool: the agents
that belong to the same capacity groups. Prices are centred and scaled, so that an observation does not depend
on their unit or offset. Amounts are in `Constraints.unit`.

Axes: B environments, N agents, R resources, K capacity groups, W hours of history, T coming periods.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache
from itertools import accumulate, pairwise
from typing import Any

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.groups import Groups
from camac_dra.environment.observations.slack import required_patience, work_due_by_slack
from camac_dra.environment.observations.timeline import (
    MAX_PERIODS,
    WINDOW,
    Horizon,
    Series,
    Timeline,
    known_mean,
    known_median,
)
from camac_dra.environment.state import EnvironmentState
from camac_dra.utils.errors import ModelError

_UNKNOWN = -9.0  # stands for NaN, since observations are finite; known values are at least -2
_MAX_HOLDING_COST = 2.0  # per step: the whole range of the scaled prices, so that waiting never pays
_UNLIMITED = 1e9
_IDLE_LOAD = 1e-9  # lets pools without arrivals split a capacity


class Scalar(IntEnum):
    """The leading rows of an observation, which is a flattened table with one column per resource."""

    DAY = 0  # in steps
    HORIZON = 1  # in steps
    PREMIUM = 2  # the last clearing price; `with_premium` writes to this row
    PATIENCE = 3  # in steps
    VALUE_RANK = 4  # of the agent's weight, from 0 (lowest) to 1
    HOLDING_COST = 5  # per step, on the scale of the prices
    POOL = 6  # index
    POOL_CAPACITY = 7
    POOL_LOAD = 8  # mean arrivals per step
    COMMON_CAPACITY = 9  # which all pools share


def _row_counts(periods: int) -> list[int]:
    """Return the rows of the scalars, price, error, published prices, arrivals, queue and pool's queue."""
    return [len(Scalar), WINDOW, WINDOW, periods, WINDOW, periods + 1, periods + 1]


_NUM_ROWS = sum(_row_counts(MAX_PERIODS))  # with padding, so that a policy fits any deadline and step length


@lru_cache  # a horizon keeps its arrays
def _horizon(day: float, steps: float) -> Horizon:
    if not 1 <= day <= steps < np.inf:  # compiled loops derive indices from them
        raise ModelError(
            "an observation must begin with the steps per day and a horizon of at least a day, got "
            f"{day:g} and {steps:g}. Pass the environment's observations unchanged"
        )
    return Horizon(int(day), int(steps))


def _parts(table: np.ndarray, horizon: Horizon) -> list[np.ndarray]:
    """Return views of the parts of a ``table`` (B, N, R, rows), in the order of `_row_counts`."""
    bounds = accumulate(_row_counts(len(horizon.middles)), initial=0)
    return [table[..., start:end] for start, end in pairwise(bounds)]


def observation_size(num_resources: int) -> int:
    """Return the length of an observation."""
    return _NUM_ROWS * num_resources


def current_features(num_resources: int) -> np.ndarray:
    """Return the indices of the scalars and of the current price in an observation."""
    table = np.arange(observation_size(num_resources)).reshape(-1, num_resources)
    return table[[*Scalar, len(Scalar) + WINDOW - 1]].ravel()


@dataclass(frozen=True)
class ForecastView:
    """The decoded observations of n agents."""

    scalars: np.ndarray  # (B, n, R, len(Scalar))
    series: Series
    due: np.ndarray  # (B, n, R, T + 1) the agent's work that is due by each of `Horizon.edges`
    pool_due: np.ndarray  # (B, n, R, T + 1)

    @property
    def can_wait(self) -> np.ndarray:
        """(n,) whether each agent's work may run after the step in which it arrives."""
        return self.scalars[0, :, 0, Scalar.PATIENCE] > 1

    @classmethod
    def of(cls, observations: np.ndarray, num_resources: int) -> ForecastView:
        """Decode the observations (B, n, F) of one step."""
        table = observations.reshape(*observations.shape[:2], _NUM_ROWS, num_resources).swapaxes(2, 3)
        horizon = _horizon(float(table[0, 0, 0, Scalar.DAY]), float(table[0, 0, 0, Scalar.HORIZON]))
        scalars, price, error, published, arrivals, due, pool_due = _parts(table, horizon)
        series = Series(horizon, *map(_decode, (price[:, 0], error[:, 0], published[:, 0], arrivals)))
        return cls(scalars.astype(float), series, due.astype(float), pool_due.astype(float))


def _encode(values: np.ndarray) -> np.ndarray:
    return np.fmax(values.astype(np.float32), _UNKNOWN)


def _decode(values: np.ndarray) -> np.ndarray:
    decoded = values.astype(float)
    np.putmask(decoded, decoded == _UNKNOWN, np.nan)
    return decoded


class ForecastObserver:
    """Builds the observations that `ForecastView` decodes."""

    def __init__(self, constraints: Constraints, dynamics: Any) -> None:
        """Set up the observer; raise `ConfigurationError` if the problem has no deadlines."""
        self._constraints = constraints
        self._dynamics = dynamics
        self._patience = required_patience(dynamics)  # (N,)
        self._pool = np.unique(constraints.membership.T, axis=0, return_inverse=True)[1].ravel()  # (N,)
        self._pools = Groups.from_membership(self._pool == np.unique(self._pool)[:, None])
        self._common_groups = constraints.membership.all(axis=1)  # (K,)
        self.shape: tuple[int, ...] = (observation_size(dynamics.num_resources),)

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
        unit = self._constraints.unit[:, None]
        centre, scale = _price_scale(series)
        prices = (series.price - centre, series.error, series.published - centre)
        due = work_due_by_slack(state, self._dynamics, self._patience, series.horizon.edges)
        due = due.swapaxes(2, 3) / unit  # (B, N, R, T + 1)
        self._write_scalars(state, series, scale[:, None, :, 0])
        contents = [
            self._scalars,
            *(_encode((part / scale).clip(-2.0, 2.0))[:, None] for part in prices),
            _encode(series.arrivals / unit),
            due,
            self._pool_total(due),
        ]
        table = np.zeros((*due.shape[:3], _NUM_ROWS), np.float32)
        for part, values in zip(_parts(table, series.horizon), contents, strict=True):
            part[:] = values
        return table.swapaxes(2, 3).reshape(*due.shape[:2], -1)

    def _write_scalars(self, state: EnvironmentState, series: Series, price_scale: np.ndarray) -> None:
        groups = self._constraints.groups
        unit = self._constraints.unit
        load = known_mean(series.arrivals, axis=-1) / unit + _IDLE_LOAD  # (B, N, R)
        pool_load = self._pool_total(load)
        # Pools that share a group plan with parts of its capacity, in proportion to their loads.
        capacity = pool_load * groups.min_over_groups(state.capacity / unit / groups.load(load))
        limits = np.minimum(self._constraints.agent_limit / unit, _UNLIMITED)
        max_use = self._pool_total(np.where(self._patience[:, None] > 1, limits, load))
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
        return totals[:, self._pool].reshape(amounts.shape)


def _price_scale(series: Series) -> tuple[np.ndarray, np.ndarray]:
    """Return a centre and a scale, (B, R, 1) each, that map all known prices into [-1, 1].

    Around the median, float32 keeps the differences between ordinary prices, however large a spike is.
    The centre is NaN if no price is known.
    """
    prices = np.concatenate([series.price, series.published], axis=-1)
    centre = known_median(prices, axis=-1)
    scale = np.fmax.reduce(np.abs(prices - centre), axis=-1, keepdims=True)
    return centre, np.where(scale > 0.0, scale, 1.0)
