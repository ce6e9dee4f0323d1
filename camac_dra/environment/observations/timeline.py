"""The recent prices and arrivals, and the published prices, on which every forecast is based.

History is hourly whatever the step length, so the cost of a forecast does not depend on it. An "hour" is a
24th of `day_length`.

Axes: B environments, N agents, R resources, W hours of history, T coming periods.
"""

from collections import deque
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np

from camac_dra.environment.dynamics_api import day_length
from camac_dra.environment.state import HISTORY_DAYS, Draw, EnvironmentState
from camac_dra.utils.compilation import compiled

HOURS = 24
WINDOW = HISTORY_DAYS * HOURS
MAX_PERIODS = 96

_SINGLE_STEPS = 48  # leading periods that last one step
_MAX_STALE_HOURS = 2  # for which the last valid price stands in for a missing one


@dataclass(frozen=True)
class Horizon:
    """The coming steps 1 to ``steps``, divided into at most `MAX_PERIODS` periods."""

    day: int  # steps
    steps: int

    @cached_property
    def edges(self) -> np.ndarray:
        """(T + 1,) the current step, 0, followed by the last step of each period."""
        if self.steps <= MAX_PERIODS:
            return np.arange(self.steps + 1)
        later = np.linspace(_SINGLE_STEPS, self.steps, MAX_PERIODS - _SINGLE_STEPS + 1)
        return np.concatenate([np.arange(_SINGLE_STEPS), np.rint(later).astype(int)])

    @cached_property
    def middles(self) -> np.ndarray:
        """(T,) the step that represents each period."""
        return (self.edges[:-1] + 1 + self.edges[1:]) // 2


@dataclass(frozen=True)
class Series:
    """The information that is known at one step. Histories end with that step, and NaN means unknown."""

    horizon: Horizon
    price: np.ndarray  # (B, R, W)
    error: np.ndarray  # (B, R, W) the price minus the value that was published for it
    published: np.ndarray  # (B, R, T)
    arrivals: np.ndarray  # (B, N, R, W) per step, averaged over each hour

    def of_env(self, index: int) -> Series:
        """Return the part of one environment, with B = 1."""
        arrays = (self.price, self.error, self.published, self.arrivals)
        return Series(self.horizon, *(array[index : index + 1] for array in arrays))


class Timeline:
    """Records the steps of running episodes in ring buffers, starting from the scenario's past."""

    def __init__(self, dynamics: Any, num_envs: int, day: int | None = None) -> None:
        """Load the past of the episodes that ``dynamics``, a `Queues`, has begun. ``day`` is in steps."""
        day = day or day_length(dynamics)
        self.horizon = Horizon(day, dynamics.horizon)
        self._lags = np.arange(WINDOW)[::-1] * day // HOURS  # (W,) in steps
        self._hour = max(1, round(day / HOURS))  # steps
        self._length = self._lags[0] + 1
        self._price = np.full((num_envs, dynamics.num_resources, self._length), np.nan)
        self._error = self._price.copy()
        cells = (num_envs, *dynamics.cells[1:])
        self._arrivals = np.full((*cells, self._length), np.nan)  # the mean of the hour up to each step
        # The running totals of the arrivals and of the steps that measured them, over the last hour.
        self._totals = deque([np.zeros((2, *cells))], maxlen=self._hour + 1)
        self._published = np.full((num_envs, len(self.horizon.middles), dynamics.num_resources), np.nan)
        self._position = 0
        self._stale_steps = np.inf
        if (past := dynamics.past()) is not None:
            for step in range(past.price.shape[1]):
                self._append(past.price[:, step], past.published[:, step], past.arrivals[:, step])

    def observe(self, state: EnvironmentState) -> None:
        """Record the next step. Arrivals in step 0 are unknown, since a real plant starts with a backlog."""
        arrivals = state.pending - state.backlog
        self.add(state.draw, arrivals if state.time else np.full_like(arrivals, np.nan))

    def add(self, draw: Draw, arrivals: np.ndarray) -> None:
        """Record the next step's prices, and its ``arrivals`` (B, N, R)."""
        announced = self._published[:, 0]
        price = draw.price
        self._stale_steps = 0 if draw.price_known else self._stale_steps + 1
        if not draw.price_known:
            is_recent = self._stale_steps <= _MAX_STALE_HOURS * self._hour
            price = np.where(np.isnan(announced), price if is_recent else np.nan, announced)
        self._append(price, announced, arrivals)
        self._published[:] = np.nan if draw.published is None else draw.published[:, self.horizon.middles - 1]

    def series(self) -> Series:
        """Return a copy of the information that is known after the last `add`."""
        price, error, arrivals = (
            read_ring(ring, self._position, self._lags) for ring in (self._price, self._error, self._arrivals)
        )
        return Series(self.horizon, price, error, self._published.swapaxes(1, 2).copy(), arrivals)

    def _append(self, price: np.ndarray, published: np.ndarray, arrivals: np.ndarray) -> None:
        self._position = position = (self._position + 1) % self._length
        self._price[..., position] = price
        self._error[..., position] = price - published
        totals = self._totals[-1].copy()
        totals[0] += np.fmax(arrivals, 0.0)
        totals[1] += np.isfinite(arrivals)
        self._totals.append(totals)
        arrived, measured = totals - self._totals[0]
        self._arrivals[..., position] = arrived / np.where(measured > 0, measured, np.nan)


def read_ring(ring: np.ndarray, position: int, lags: np.ndarray) -> np.ndarray:
    """Return the values (..., W) that lie ``lags`` (W,) before ``position`` in ring buffers (..., length)."""
    return _read_rings(ring.reshape(-1, ring.shape[-1]), position, lags).reshape(*ring.shape[:-1], len(lags))


@compiled
def _read_rings(rings: np.ndarray, position: int, lags: np.ndarray) -> np.ndarray:
    values = np.empty((len(rings), len(lags)))
    for index in range(len(rings)):
        ring, row = rings[index], values[index]
        for hour in range(len(lags)):
            row[hour] = ring[position - lags[hour]]
    return values
