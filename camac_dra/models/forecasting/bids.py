"""Bids that follow from forecasts: an agent asks for its part of the work that its pool should run now.

The premium expresses priority. Work with less slack bids more, and due work always bids most, in order of
value, whatever the price.

Axes: B environments, n bidding agents, m announcing agents, R resources, T coming periods, P premiums.
"""

from __future__ import annotations

import numpy as np

from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.allocation.market import PRICES
from camac_dra.environment.observations.forecast import ForecastView, Scalar
from camac_dra.environment.observations.timeline import known_mean
from camac_dra.models.forecasting.pool import RESERVE, arrivals_by_step, interval_demand, work_to_run_now
from camac_dra.models.forecasting.prices import PriceForecast

_POOL, _PATIENCE, _LOAD, _FORECAST = range(4)  # the columns of an announcement; the forecast fills the rest
_SLACK_LEVELS = 15  # the lower premiums, for work that can still wait
_ROUNDED_DOWN = 1.0 - 2e-7  # with whole units, an upward error of float32 would request one more
_DOUBT = 0.7  # width of the range of prices in which a period is partly cheaper, in expected errors
_MIN_WIDTH = 0.005  # the same for an exact price, in spreads


def announcements_of(view: ForecastView, forecast: np.ndarray) -> np.ndarray:
    """Return messages (B, n, R, 51) in which agents share their ``forecast`` (B, n, R, 48) of arrivals."""
    load = known_mean(view.series.arrivals, axis=-1)[..., None]
    return np.concatenate([view.scalars[..., [Scalar.POOL, Scalar.PATIENCE]], load, forecast], axis=-1)


def make_bids(view: ForecastView, prices: PriceForecast, announcements: np.ndarray) -> np.ndarray:
    """Return the share of its queue (B, n, P, R) that each agent requests at each premium.

    ``announcements`` (B, m, R, 51) include the agents' own. The usual load of silent agents counts as urgent.
    """
    cheaper = _cheaper_share(view, prices)
    amount = np.empty(view.due.shape[:3])
    pools = view.scalars[0, :, 0, Scalar.POOL]
    for pool in np.unique(pools):
        members = np.flatnonzero(pools == pool)
        heard = announcements[:, announcements[0, :, 0, _POOL] == pool]
        free, demand = _pool_outlook(view, members[:1], heard)
        usable = free * (cheaper if cheaper.shape[1] == 1 else cheaper[:, members])
        amount[:, members] = work_to_run_now(view.pool_due[:, members[:1]], demand, usable)
    return _bid_by_urgency(view, amount)


def _cheaper_share(view: ForecastView, prices: PriceForecast) -> np.ndarray:
    """Return the degree (B, n or 1, R, T) to which each period is cheaper than now; 0 in an exact tie."""
    saving = -prices.change
    holding_cost = view.scalars[..., Scalar.HOLDING_COST, None]
    if holding_cost.any():  # otherwise agents with one forecaster share one plan
        saving = saving - holding_cost * view.series.horizon.middles
    doubt = _DOUBT * prices.error
    width = doubt + _MIN_WIDTH * prices.spread + 1e-100
    return np.clip((saving + doubt / 2.0) / width, 0.0, 1.0)


def _pool_outlook(view: ForecastView, member: np.ndarray, heard: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the capacity (B, 1, R, T) that urgent work leaves, and the other work's `interval_demand`."""
    horizon = view.series.horizon
    scalars = view.scalars[:, member]
    patience = heard[0, :, 0, _PATIENCE].astype(int)

    def arrivals_with(steps: int) -> np.ndarray:
        return arrivals_by_step(
            heard[:, patience == steps, :, _FORECAST:].sum(axis=1, keepdims=True), horizon
        )

    silent = np.maximum(scalars[..., Scalar.POOL_LOAD] - heard[..., _LOAD].sum(axis=1, keepdims=True), 0.0)
    capacity = (1.0 - RESERVE) * scalars[..., Scalar.POOL_CAPACITY] - silent
    free = np.add.reduceat(
        np.maximum(capacity[..., None] - arrivals_with(1), 0.0), horizon.edges[:-1], axis=-1
    )
    demand = np.zeros((*free.shape, free.shape[-1]))
    for steps in np.unique(patience[patience > 1]):
        demand += interval_demand(arrivals_with(steps), steps, horizon.edges)
    return free, demand


def _bid_by_urgency(view: ForecastView, amount: np.ndarray) -> np.ndarray:
    """Return bids (B, n, P, R) for each agent's part of the most urgent ``amount`` (B, n, R) in its pool."""
    pool_work = np.diff(view.pool_due, prepend=0.0)
    taken = np.clip(amount[..., None] - (view.pool_due - pool_work), 0.0, pool_work)
    wanted = (np.diff(view.due, prepend=0.0) * (taken / np.maximum(pool_work, SMALLEST))).cumsum(axis=-1)
    shares = np.maximum(wanted, 0.0) / np.maximum(view.due[..., -1:], SMALLEST)  # (B, n, R, T + 1)
    shares = np.where(shares < _ROUNDED_DOWN, _ROUNDED_DOWN * shares, 1.0)
    urgency = np.arange(_SLACK_LEVELS, 0, -1)
    periods = np.maximum(np.rint(shares.shape[-1] ** (urgency / _SLACK_LEVELS)).astype(int), urgency)
    deferrable = shares.take(periods, axis=-1, mode="clip")
    value_ranks = np.linspace(0.0, 1.0, len(PRICES) - _SLACK_LEVELS)
    due = shares[..., :1] * (value_ranks <= view.scalars[..., Scalar.VALUE_RANK, None] + 1e-6)
    return np.concatenate([deferrable, due], axis=-1).swapaxes(2, 3).astype(np.float32)
