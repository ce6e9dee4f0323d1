"""The layout of a forecasting agent's observation, with its encoding and decoding.

Axes: B environments, N agents or n of them, R resources, W hours of history, T coming periods, F values.
"""

from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache
from itertools import accumulate, pairwise

import numpy as np

from camac_dra.environment.observations.timeline import MAX_PERIODS, WINDOW, Horizon, Series
from camac_dra.utils.compilation import compiled, dense, inlined
from camac_dra.utils.errors import ModelError
from camac_dra.utils.vectors import clip, extremes, known_mean, median

_UNKNOWN = -9.0  # stands for NaN, since observations are finite; known values are at least -2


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
        """Decode the observations (B, n, F) of one step; raise `ModelError` for another shape."""
        size = observation_size(num_resources)
        if observations.shape[2:] != (size,) or not observations.size:
            raise ModelError(
                f"observations must have the shape (environments, agents, {size}), got {observations.shape}"
            )
        table = observations.reshape(*observations.shape[:2], _NUM_ROWS, num_resources)
        table = dense(table.swapaxes(2, 3), np.float32)
        horizon = _horizon(float(table[0, 0, 0, Scalar.DAY]), float(table[0, 0, 0, Scalar.HORIZON]))
        scalars, price, error, published, arrivals, due, pool_due = pairwise(
            _part_bounds(len(horizon.middles))
        )

        def own(rows: tuple[int, int]) -> np.ndarray:
            return _read_rows(table, table.shape[1], *rows)

        def common(rows: tuple[int, int]) -> np.ndarray:
            return _read_rows(table, 1, *rows)[:, 0]

        series = Series(horizon, common(price), common(error), common(published), own(arrivals))
        return cls(own(scalars), series, own(due), own(pool_due))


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


def encode_series(series: Series, unit: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return a table (B, N, R, rows) of ``series``, the prices' scale (B, 1, R) and mean arrivals (B, N, R).

    Amounts are in each resource's ``unit`` (R,). The rows of the scalars and the queues are zero.
    """
    _, price, error, published, arrivals, *_ = _part_bounds(len(series.horizon.middles))
    table = np.zeros((*series.arrivals.shape[:3], _NUM_ROWS), np.float32)
    prices = map(dense, (series.price, series.error, series.published))
    scale = _write_prices(table, (price, error, published), *prices)
    return table, scale, _write_arrivals(table, arrivals, dense(series.arrivals), dense(unit))


def complete_table(
    table: np.ndarray, horizon: Horizon, scalars: np.ndarray, due: np.ndarray, pool_due: np.ndarray
) -> np.ndarray:
    """Add the other fields of a `ForecastView` to a table from `encode_series`; return it as (B, N, F)."""
    *_, queue, pool_queue, end = _part_bounds(len(horizon.middles))
    table[..., : len(Scalar)] = scalars
    table[..., queue:pool_queue] = due
    table[..., pool_queue:end] = pool_due
    return table.swapaxes(2, 3).reshape(*table.shape[:2], -1)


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
            own = table[env, 0, resource]
            _write_scaled(own[starts[0] :], price[env, resource], centre, scale)
            _write_scaled(own[starts[1] :], error[env, resource], 0.0, scale)
            _write_scaled(own[starts[2] :], published[env, resource], centre, scale)
            first = own[starts[0] : starts[2] + published.shape[2]]
            for agent in range(1, table.shape[1]):
                rows = table[env, agent, resource, starts[0] :]
                for row in range(len(first)):
                    rows[row] = first[row]
    return scales


@inlined
def _write_scaled(rows: np.ndarray, prices: np.ndarray, centre: float, scale: float) -> None:
    for row in range(len(prices)):
        rows[row] = _encode(clip((prices[row] - centre) / scale, -2.0, 2.0))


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
