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
from camac_dra.environment.observations.timeline import MAX_PERIODS, WINDOW, Horizon, Series, Timeline
from camac_dra.environment.state import EnvironmentState
from camac_dra.utils.compilation import compiled, dense, inlined
from camac_dra.utils.errors import ModelError
from camac_dra.utils.vectors import clip, extremes, known_mean, median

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


@lru_cache
def _part_bounds(periods: int) -> tuple[int, ...]:
    """Return the first row of each part in `_row_counts`, and the end of the last one."""
    return tuple(accumulate(_row_counts(periods), initial=0))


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
        table = observations.reshape(*observations.shape[:2], _NUM_ROWS, num_resources)
        table = dense(table.swapaxes(2, 3), np.float32)
        horizon = _horizon(float(table[0, 0, 0, Scalar.DAY]), float(table[0, 0, 0, Scalar.HORIZON]))
        parts = list(pairwise(_part_bounds(len(horizon.middles))))
        prices = [_read_rows(table, 1, *rows)[:, 0] for rows in parts[1:4]]  # the same for all agents
        scalars, arrivals, due, pool_due = (
            _read_rows(table, table.shape[1], *rows) for rows in (parts[0], *parts[4:])
        )
        return cls(scalars, Series(horizon, prices[0], prices[1], prices[2], arrivals), due, pool_due)


@compiled
def _read_rows(table: np.ndarray, agents: int, start: int, end: int) -> np.ndarray:
    """Return a part (B, agents, R, rows) of ``table`` (B, n, R, rows), with NaN for unknown values."""
    values = np.empty((len(table), agents, table.shape[2], end - start))
    for env in range(len(table)):
        for agent in range(agents):
            for resource in range(table.shape[2]):
                rows, decoded = table[env, agent, resource, start:end], values[env, agent, resource]
                for row in range(len(rows)):
                    decoded[row] = np.nan if rows[row] == _UNKNOWN else rows[row]
    return values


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
        *_, queue, pool_queue, end = _part_bounds(len(series.horizon.middles))
        table[..., : len(Scalar)] = self._scalars
        table[..., queue:pool_queue] = due
        table[..., pool_queue:end] = self._pool_total(due)
        return table.swapaxes(2, 3).reshape(*due.shape[:2], -1)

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


def encode_series(series: Series, unit: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return a table (B, N, R, rows) of ``series``, the prices' scale (B, 1, R) and mean arrivals (B, N, R).

    Amounts are in each resource's ``unit`` (R,). The rows of the scalars and the queues are zero.
    """
    _, price, error, published, arrivals, *_ = _part_bounds(len(series.horizon.middles))
    table = np.zeros((*series.arrivals.shape[:3], _NUM_ROWS), np.float32)
    prices = map(dense, (series.price, series.error, series.published))
    scale = _write_prices(table, (price, error, published), *prices)
    return table, scale, _write_arrivals(table, arrivals, dense(series.arrivals), dense(unit))


@compiled
def _write_prices(
    table: np.ndarray,
    starts: tuple[int, int, int],
    price: np.ndarray,
    error: np.ndarray,
    published: np.ndarray,
) -> np.ndarray:
    """Write the prices of a `Series` to ``table`` (B, N, R, rows), and return their scale (B, 1, R)."""
    scales = np.empty((len(table), 1, table.shape[2]))
    for env in range(len(table)):
        for resource in range(table.shape[2]):
            centre, scale = _price_scale(price[env, resource], published[env, resource])
            scales[env, 0, resource] = scale
            parts = (price[env, resource], error[env, resource], published[env, resource])
            for part, offset in enumerate((centre, 0.0, centre)):
                for row, value in enumerate(parts[part]):
                    table[env, 0, resource, starts[part] + row] = _encode(
                        clip((value - offset) / scale, -2.0, 2.0)
                    )
            first = table[env, 0, resource, starts[0] : starts[2] + published.shape[2]]
            for agent in range(1, table.shape[1]):
                rows = table[env, agent, resource, starts[0] :]
                for row in range(len(first)):
                    rows[row] = first[row]
    return scales


@compiled
def _price_scale(history: np.ndarray, published: np.ndarray) -> tuple[float, float]:
    """Return a centre and a scale that map all known prices into [-1, 1].

    Around the median, float32 keeps the differences between ordinary prices, however large a spike is.
    The centre is NaN if no price is known.
    """
    prices = np.empty(len(history) + len(published))
    for index in range(len(prices)):
        prices[index] = history[index] if index < len(history) else published[index - len(history)]
    centre = median(prices)
    lowest, highest = extremes(prices)
    return centre, max(highest - centre, centre - lowest) if highest > lowest else 1.0


@compiled
def _write_arrivals(table: np.ndarray, start: int, arrivals: np.ndarray, unit: np.ndarray) -> np.ndarray:
    """Write ``arrivals`` (B, N, R, W) to ``table`` in each resource's ``unit``, and return their means."""
    means = np.empty(arrivals.shape[:3])
    for env in range(len(table)):
        for agent in range(table.shape[1]):
            for resource in range(len(unit)):
                history, rows = arrivals[env, agent, resource], table[env, agent, resource, start:]
                size = unit[resource]
                for hour in range(len(history)):
                    rows[hour] = _encode(history[hour] / size)
                means[env, agent, resource] = known_mean(history) / size
    return means


@inlined
def _encode(value: float) -> float:
    return _UNKNOWN if np.isnan(value) else value
