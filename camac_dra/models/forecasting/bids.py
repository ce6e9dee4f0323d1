"""Bids that follow from forecasts: an agent asks for its part of the work that its pool should run now.

The premium expresses priority. Work with less slack bids more, and due work always bids most, in order of
value, whatever the price.

Axes: S scenarios, B environments, n bidding agents, m announcing agents, R resources, T coming periods,
P premiums.
"""

from __future__ import annotations

import numpy as np

from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.allocation.market import PRICES
from camac_dra.environment.observations.forecast import ForecastView, Scalar
from camac_dra.environment.observations.timeline import Horizon, known_mean
from camac_dra.models.forecasting.arrivals import daily_variance, forecast_std
from camac_dra.models.forecasting.hedging import BUSIEST, DEMAND_SCENARIOS, PRICE_SCENARIOS, hedged_amount
from camac_dra.models.forecasting.pool import RESERVE, arrivals_by_step, interval_demand, work_to_run_now
from camac_dra.models.forecasting.prices import PriceForecast

_POOL, _PATIENCE, _LOAD, _VARIANCE, _FORECAST = range(5)  # in an announcement; the forecast fills the rest
_SLACK_LEVELS = 15  # the lower premiums, for work that can still wait
_VALUE_RANKS = np.linspace(0.0, 1.0, len(PRICES) - _SLACK_LEVELS)  # of the higher premiums, for due work
_ROUNDED_DOWN = 1.0 - 2e-7  # with whole units, an upward error of float32 would request one more


def announcements_of(view: ForecastView, forecast: np.ndarray) -> np.ndarray:
    """Return messages (B, n, R, 52) in which agents share their ``forecast`` (B, n, R, 48) of arrivals."""
    history = view.series.arrivals
    moments = np.stack([known_mean(history, axis=-1), daily_variance(history)], axis=-1)
    return np.concatenate([view.scalars[..., [Scalar.POOL, Scalar.PATIENCE]], moments, forecast], axis=-1)


def make_bids(view: ForecastView, prices: PriceForecast, announcements: np.ndarray) -> np.ndarray:
    """Return the share of its queue (B, n, P, R) that each agent requests at each premium.

    ``announcements`` (B, m, R, 52) include the agents' own. The usual load of silent agents counts as urgent.
    """
    costs = _cost_scenarios(view, prices)
    amount = view.pool_due[..., 0].copy()  # agents that cannot wait need no plan
    pools = view.scalars[0, :, 0, Scalar.POOL]
    headroom = _common_headroom(view, announcements)
    for pool in np.unique(pools[view.can_wait]):
        members = np.flatnonzero(view.can_wait & (pools == pool))
        heard = announcements[:, announcements[0, :, 0, _POOL] == pool]
        cost = costs[:, :, members]
        if (cost == cost[:, :, :1]).all():  # one plan serves all members
            cost = cost[:, :, :1]
        limit = headroom * _deferrable_load(heard)
        amount[:, members] = _pool_amount(view, members[:1], heard, cost, limit)
    return _bid_by_urgency(view, amount)


def _cost_scenarios(view: ForecastView, prices: PriceForecast) -> np.ndarray:
    """Return the extra cost (S, B, n, R, T) of running a unit in each period rather than now, in spreads."""
    holding_cost = view.scalars[..., Scalar.HOLDING_COST, None] * view.series.horizon.middles
    surprise = np.multiply.outer(PRICE_SCENARIOS, prices.error)
    return (prices.change + holding_cost + surprise) / (prices.spread + 1e-100)


def _common_headroom(view: ForecastView, announcements: np.ndarray) -> np.ndarray:
    """Return the capacity (S, B, 1, R, steps) that all urgent work leaves, per unit of `_deferrable_load`."""
    is_urgent = announcements[0, :, 0, _PATIENCE] == 1
    urgent = _arrival_scenarios(announcements[:, is_urgent], view.series.horizon)
    return (view.scalars[:, :1, :, Scalar.COMMON_CAPACITY, None] - urgent) / _deferrable_load(announcements)


def _deferrable_load(announcements: np.ndarray) -> np.ndarray:
    """Return the mean arrivals (B, 1, R, 1) of the announcing agents whose work can wait; never zero."""
    load = announcements[..., _LOAD] * (announcements[..., _PATIENCE] > 1)
    return load.sum(axis=1, keepdims=True)[..., None] + SMALLEST


def _pool_amount(
    view: ForecastView, member: np.ndarray, heard: np.ndarray, cost: np.ndarray, limit: np.ndarray
) -> np.ndarray:
    """Return the work (B, n or 1, R) that a pool should run now, for its cost or for its deadlines.

    ``limit`` (S, B, 1, R, steps) is the pool's part of the `_common_headroom`.
    """
    horizon = view.series.horizon
    scalars = view.scalars[:, member]
    due = view.pool_due[:, member]
    patience = heard[0, :, 0, _PATIENCE].astype(int)

    def by_period(free: np.ndarray) -> np.ndarray:
        return np.add.reduceat(np.maximum(free, 0.0), horizon.edges[:-1], axis=-1)

    capacity = scalars[..., Scalar.POOL_CAPACITY, None]
    silent = np.maximum(scalars[..., Scalar.POOL_LOAD] - heard[..., _LOAD].sum(axis=1, keepdims=True), 0.0)
    urgent = silent[..., None] + _arrival_scenarios(heard[:, patience == 1], horizon)
    free = np.minimum(capacity - urgent, limit)
    periods = len(horizon.middles)
    demand = np.zeros((*free.shape[:-1], periods, periods))
    for steps in np.unique(patience[patience > 1]):
        arrivals = _arrival_scenarios(heard[:, patience == steps], horizon)
        demand += interval_demand(arrivals, steps, horizon.edges)
    # Whatever the prices, the backlog must meet its deadlines and leave the reserve unused.
    end = max(1, horizon.edges.searchsorted(patience.max() - 1))
    dependable = by_period(free[BUSIEST] - RESERVE * capacity)
    at_risk = work_to_run_now(due[..., : end + 1], demand[BUSIEST, ..., :end, :end], dependable[..., :end])
    return np.maximum(hedged_amount(due, demand, by_period(free), cost), at_risk)


def _arrival_scenarios(announcements: np.ndarray, horizon: Horizon) -> np.ndarray:
    """Return the total arrivals (S, B, 1, R, steps) of the announcing agents, taken as independent."""
    total = announcements.sum(axis=1, keepdims=True)
    surprise = np.multiply.outer(DEMAND_SCENARIOS, forecast_std(total[..., _VARIANCE]))
    return arrivals_by_step(np.maximum(total[..., _FORECAST:] + surprise, 0.0), horizon)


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
    due = shares[..., :1] * (view.scalars[..., Scalar.VALUE_RANK, None] + 1e-6 >= _VALUE_RANKS)
    return np.concatenate([deferrable, due], axis=-1).swapaxes(2, 3).astype(np.float32)
