"""Bids that follow from forecasts: an agent asks for its part of the work that its pool should run now.

The premium expresses priority. Work with less slack bids more, and due work always bids most, in order of
value, whatever the price.

Axes: S scenarios, B environments, n bidding agents, m announcing agents, R resources, T coming periods,
H coming steps, P premiums, K price bands. Compiled functions handle one resource of one environment.
"""

from functools import cache
from itertools import product
from typing import NamedTuple

import numpy as np

from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.allocation.market import PRICES
from camac_dra.environment.observations.forecast_table import ForecastView, Scalar
from camac_dra.models.forecasting.arrivals import ERROR_GROWTH, arrival_moments
from camac_dra.models.forecasting.pool import RESERVE, add_interval_demand, forecast_hours, work_to_run_now
from camac_dra.models.forecasting.prices import PriceForecast
from camac_dra.models.forecasting.ties import QUIET_SHARE, tie_margin
from camac_dra.utils.compilation import compiled, dense, inlined
from camac_dra.utils.errors import ModelError
from camac_dra.utils.vectors import are_equal, clip

# Equally likely quantiles of a standard normal, paired so that price and demand are nearly uncorrelated.
DEMAND_SCENARIOS = np.array([-1.28, -0.52, 0.0, 0.52, 1.28])
PRICE_SCENARIOS = DEMAND_SCENARIOS[[1, 4, 2, 0, 3]]  # in expected absolute errors; wider ones gain nothing
BUSIEST = int(DEMAND_SCENARIOS.argmax())

# In spreads from the current price. Larger differences are clipped, so that no spike dominates the mean.
_DISTANCES = np.geomspace(0.02, 2.0, 6)
_BAND_EDGES = np.concatenate([-_DISTANCES[::-1], [0.0], _DISTANCES])
_BAND_WIDTHS = np.diff(_BAND_EDGES)
_WEIGHTS = np.repeat(_BAND_WIDTHS, len(DEMAND_SCENARIOS))  # (K * S,)
_MAJORITY = (0.5 + 1e-9) * _WEIGHTS.sum()  # if waiting gains nothing, work runs now

_POOL, _PATIENCE, _LOAD, _VARIANCE, _FORECAST = range(5)  # in an announcement; the forecast fills the rest
_ANNOUNCED = _FORECAST + len(ERROR_GROWTH)
_SLACK_LEVELS = 15  # the lower premiums, for work that can still wait
_VALUE_RANKS = np.linspace(0.0, 1.0, len(PRICES) - _SLACK_LEVELS)  # of the higher premiums, for due work
_ROUNDED_DOWN = 1.0 - 2e-7  # with whole units, an upward error of float32 would request one more
_SCENARIOS = len(DEMAND_SCENARIOS)
_EXPECTED = int(np.abs(DEMAND_SCENARIOS).argmin())


class _Outlook(NamedTuple):
    """The announced arrivals of some agents, and the horizon of a plan for them."""

    announcements: np.ndarray  # (m, 52)
    hours: np.ndarray  # (H,) the `forecast_hours`
    edges: np.ndarray  # (T + 1,) the `Horizon.edges`


class _Plan(NamedTuple):
    """The parts of a pool's planning problem that do not depend on the price."""

    due: np.ndarray  # (T + 1,) the backlog that is due now, and by the end of each period
    demand: np.ndarray  # (S, T, T) the coming deferrable work by interval
    free: np.ndarray  # (S, T) the capacity for it
    at_risk: float  # the work that must run now to keep its deadline


def announcements_of(view: ForecastView, forecast: np.ndarray) -> np.ndarray:
    """Return messages (B, n, R, 52) in which agents share their ``forecast`` (B, n, R, 48) of arrivals."""
    moments = arrival_moments(view.series.arrivals)
    return np.concatenate([view.scalars[..., [Scalar.POOL, Scalar.PATIENCE]], moments, forecast], axis=-1)


def make_bids(view: ForecastView, prices: PriceForecast, announcements: np.ndarray) -> np.ndarray:
    """Return the share of its queue (B, n, P, R) that each agent requests at each premium.

    ``announcements`` (B, m, R, 52) include the agents' own. The usual load of silent agents counts as urgent.
    """
    if announcements.shape[-1] != _ANNOUNCED:
        raise ModelError(f"an announcement must have {_ANNOUNCED} values, got {announcements.shape[-1]}")
    horizon = view.series.horizon
    hours = forecast_hours(horizon)
    periods = _periods_by_premium(len(horizon.edges))
    envs, agents, resources, _ = view.due.shape
    bids = np.empty((envs, agents, len(PRICES), resources), np.float32)
    parts = (view.scalars, view.due, view.pool_due, prices.change, prices.error, prices.spread, announcements)
    for env, resource in product(range(envs), range(resources)):
        scalars, due, pool_due, change, error, spread, heard = (
            dense(part[env, :, resource]) for part in parts
        )
        costs = _expected_costs(scalars, change, error, spread[0, 0], horizon.middles)
        published = dense(view.series.published[env, resource])
        amounts = _pool_amounts(scalars, pool_due, costs, published, _Outlook(heard, hours, horizon.edges))
        bids[env, ..., resource] = _bid_by_urgency(scalars, due, pool_due, amounts, periods)
    return bids


@compiled
def _expected_costs(
    scalars: np.ndarray, change: np.ndarray, error: np.ndarray, spread: float, steps: np.ndarray
) -> np.ndarray:
    """Return a unit's extra cost after each of ``steps`` (T,) over now, and its error: (n, 2, T), in spreads.

    The price's ``change`` and ``error`` are (n or 1, T).
    """
    spread += 1e-100
    costs = np.empty((len(scalars), 2, len(steps)))
    for agent in range(len(scalars)):
        row = agent % len(change)
        for period, step in enumerate(steps):
            holding_cost = scalars[agent, Scalar.HOLDING_COST.value] * step
            costs[agent, 0, period] = (change[row, period] + holding_cost) / spread
            costs[agent, 1, period] = error[row, period] / spread
    return costs


@cache
def _periods_by_premium(count: int) -> np.ndarray:
    """Return the last of ``count`` deadlines whose work bids each of the lower premiums."""
    urgency = np.arange(_SLACK_LEVELS, 0, -1)
    return np.rint(count ** (urgency / _SLACK_LEVELS)).astype(int).clip(urgency, count - 1)


@compiled
def _pool_amounts(
    scalars: np.ndarray, pool_due: np.ndarray, costs: np.ndarray, published: np.ndarray, outlook: _Outlook
) -> np.ndarray:
    """Return the work (n,) that each agent's pool should run now, by that agent's ``costs`` (n, 2, T)."""
    amounts = np.empty(len(scalars))
    headroom = _common_headroom(scalars[0, Scalar.COMMON_CAPACITY.value], outlook)
    unplanned = np.empty(len(scalars))  # the pool of each agent that still needs a plan, or NaN
    for agent in range(len(scalars)):
        amounts[agent] = pool_due[agent, 0]  # agents that cannot wait need no plan
        can_wait = scalars[agent, Scalar.PATIENCE.value] > 1
        unplanned[agent] = scalars[agent, Scalar.POOL.value] if can_wait else np.nan
    for agent, pool in enumerate(unplanned):
        if np.isnan(pool):
            continue
        own = _Outlook(_announcements_in(pool, outlook.announcements), outlook.hours, outlook.edges)
        plan = _prepare_plan(scalars[agent], pool_due[agent], headroom, own)
        previous = -1
        for member in range(agent, len(scalars)):
            if unplanned[member] == pool:
                is_repeated = previous >= 0 and are_equal(costs[member].ravel(), costs[previous].ravel())
                amounts[member] = (
                    amounts[previous] if is_repeated else _amount_at(costs[member], published, plan)
                )
                unplanned[member] = np.nan
                previous = member
    return amounts


@compiled
def _announcements_in(pool: float, announcements: np.ndarray) -> np.ndarray:
    selected = np.empty(announcements.shape)
    count = 0
    for announcement in announcements:
        if announcement[_POOL] == pool:
            for index in range(len(announcement)):
                selected[count, index] = announcement[index]
            count += 1
    return selected[:count]


@compiled
def _common_headroom(capacity: float, outlook: _Outlook) -> np.ndarray:
    """Return the ``capacity`` (S, H) that all urgent work leaves, per unit of deferrable load."""
    urgent = _arrival_scenarios(outlook, 1.0)
    _, deferrable = _loads(outlook.announcements)
    headroom = np.empty(urgent.shape)
    for scenario in range(_SCENARIOS):
        for step in range(len(outlook.hours)):
            headroom[scenario, step] = (capacity - urgent[scenario, step]) / deferrable
    return headroom


@compiled
def _loads(announcements: np.ndarray) -> tuple[float, float]:
    """Return the mean arrivals of all announcing agents, and of those that can wait (at least `SMALLEST`)."""
    total = deferrable = 0.0
    for agent in range(len(announcements)):
        total += announcements[agent, _LOAD]
        if announcements[agent, _PATIENCE] > 1:
            deferrable += announcements[agent, _LOAD]
    return total, deferrable + SMALLEST


@compiled
def _prepare_plan(scalars: np.ndarray, due: np.ndarray, headroom: np.ndarray, outlook: _Outlook) -> _Plan:
    """Describe a pool, given any member's ``scalars``, and an ``outlook`` of only its own announcements."""
    edges = outlook.edges
    demand, patience = _deferrable_demand(outlook)
    # Whatever the prices, the backlog must meet its deadlines and leave the reserve unused.
    end = 1
    while end < len(edges) and edges[end] < patience - 1:
        end += 1
    dependable = _free_capacity(scalars, headroom, outlook, RESERVE)[BUSIEST]
    at_risk = work_to_run_now(due, demand[BUSIEST], dependable[:end])
    return _Plan(due, demand, _free_capacity(scalars, headroom, outlook, 0.0), at_risk)


@compiled
def _amount_at(costs: np.ndarray, published: np.ndarray, plan: _Plan) -> float:
    """Return the work that a pool should run now, given one agent's expected ``costs`` (2, T)."""
    margin = tie_margin(costs[0], published)
    cost = np.empty(plan.free.shape)
    for scenario in range(_SCENARIOS):
        for period in range(costs.shape[1]):
            cost[scenario, period] = costs[0, period] - margin + PRICE_SCENARIOS[scenario] * costs[1, period]
    amount = max(hedged_amount(plan.due, plan.demand, plan.free, cost), plan.at_risk)
    return max(amount, _quiet_amount(costs[0], margin, plan)) if margin > 0.0 else amount


@compiled
def _quiet_amount(cost: np.ndarray, margin: float, plan: _Plan) -> float:
    """Return the work that periods cheaper by over ``margin`` cannot take, even if little else arrives."""
    periods = len(cost)
    usable = np.empty(periods)
    demand = np.empty((periods, periods))
    for end in range(periods):
        usable[end] = plan.free[_EXPECTED, end] * (cost[end] < -margin)
        for start in range(periods):
            demand[end, start] = QUIET_SHARE * plan.demand[_EXPECTED, end, start]
    return work_to_run_now(plan.due, demand, usable)


@compiled
def _free_capacity(
    scalars: np.ndarray, headroom: np.ndarray, outlook: _Outlook, reserve: float
) -> np.ndarray:
    """Return a pool's capacity (S, T) for deferrable work, less the share ``reserve`` of all its capacity."""
    edges = outlook.edges
    capacity = scalars[Scalar.POOL_CAPACITY.value]
    announced, deferrable = _loads(outlook.announcements)
    silent = max(scalars[Scalar.POOL_LOAD.value] - announced, 0.0)
    urgent = _arrival_scenarios(outlook, 1.0)
    free = np.zeros((_SCENARIOS, len(edges) - 1))
    for scenario in range(_SCENARIOS):
        for period in range(len(edges) - 1):
            for step in range(edges[period], edges[period + 1]):
                left = min(capacity - silent - urgent[scenario, step], headroom[scenario, step] * deferrable)
                free[scenario, period] += max(left - reserve * capacity, 0.0)
    return free


@compiled
def _deferrable_demand(outlook: _Outlook) -> tuple[np.ndarray, float]:
    """Return the demand by interval (S, T, T) of the agents that can wait, and their longest patience."""
    periods = len(outlook.edges) - 1
    demand = np.zeros((_SCENARIOS, periods, periods))
    longest = 1.0
    patience = _next_patience(outlook.announcements, longest)
    while patience <= len(outlook.hours):
        arrivals = _arrival_scenarios(outlook, patience)
        for scenario in range(_SCENARIOS):
            add_interval_demand(demand[scenario], arrivals[scenario], int(patience), outlook.edges)
        longest = patience
        patience = _next_patience(outlook.announcements, longest)
    return demand, longest


@compiled
def _next_patience(announcements: np.ndarray, previous: float) -> float:
    """Return the shortest announced patience above ``previous``, or infinity."""
    shortest = np.inf
    for agent in range(len(announcements)):
        if previous < announcements[agent, _PATIENCE] < shortest:
            shortest = announcements[agent, _PATIENCE]
    return shortest


@compiled
def _arrival_scenarios(outlook: _Outlook, patience: float) -> np.ndarray:
    """Return the total arrivals (S, H) of the agents with this ``patience``, taken as independent."""
    announcements = outlook.announcements
    total = np.zeros(announcements.shape[1])
    for agent in range(len(announcements)):
        if announcements[agent, _PATIENCE] == patience:
            for index in range(len(total)):
                total[index] += announcements[agent, index]
    deviation = np.sqrt(total[_VARIANCE])
    arrivals = np.empty((_SCENARIOS, len(outlook.hours)))
    for scenario in range(_SCENARIOS):
        for step, hour in enumerate(outlook.hours):
            surprise = DEMAND_SCENARIOS[scenario] * deviation * ERROR_GROWTH[hour]
            arrivals[scenario, step] = max(total[_FORECAST + hour] + surprise, 0.0)
    return arrivals


@compiled
def _bid_by_urgency(
    scalars: np.ndarray, due: np.ndarray, pool_due: np.ndarray, amounts: np.ndarray, periods: np.ndarray
) -> np.ndarray:
    """Return bids (n, P) for each agent's part of the most urgent ``amounts`` (n,) in its pool."""
    bids = np.empty((len(due), len(PRICES)))
    for agent in range(len(due)):
        shares = _wanted_shares(due[agent], pool_due[agent], amounts[agent])
        for level in range(_SLACK_LEVELS):
            bids[agent, level] = shares[periods[level]]
        rank = scalars[agent, Scalar.VALUE_RANK.value] + 1e-6
        for level in range(len(_VALUE_RANKS)):
            bids[agent, _SLACK_LEVELS + level] = shares[0] * (rank >= _VALUE_RANKS[level])
    return bids


@compiled
def _wanted_shares(due: np.ndarray, pool_due: np.ndarray, amount: float) -> np.ndarray:
    """Return the share (T + 1,) of an agent's queue that is part of ``amount``, up to each deadline."""
    shares = np.empty(len(due))
    wanted = earlier = pool_earlier = 0.0
    for period in range(len(due)):
        pool_work = pool_due[period] - pool_earlier
        taken = clip(amount - pool_earlier, 0.0, pool_work)
        wanted += (due[period] - earlier) * (taken / max(pool_work, SMALLEST))
        share = max(wanted, 0.0) / max(due[-1], SMALLEST)
        shares[period] = _ROUNDED_DOWN * share if share < _ROUNDED_DOWN else 1.0
        earlier, pool_earlier = due[period], pool_due[period]
    return shares


@compiled
def hedged_amount(due: np.ndarray, demand: np.ndarray, capacity: np.ndarray, cost: np.ndarray) -> float:
    """Return the amount of the backlog that is not expected to run more cheaply later.

    In one scenario of price and demand, a unit's cost later exceeds a threshold if the periods below that
    threshold have no room for it. Summing over bands of thresholds and over scenarios therefore makes the
    best amount a weighted median of their plans. The bands make it approximate: a period whose cost lies
    within a band offers a part of its capacity there.

    Args:
        due: (T + 1,) the backlog that is due now, and by the end of each period.
        demand: (S, T, T) all future arrivals, from `add_interval_demand`.
        capacity: (S, T) the capacity of each period.
        cost: (S, T) each period's cost above the current step's, in spreads.
    """
    scenarios, periods = capacity.shape
    amounts = np.empty(len(_WEIGHTS))
    usable = np.empty(periods)
    for scenario in range(scenarios):
        for band in range(len(_BAND_WIDTHS)):
            for period in range(periods):
                share = (_BAND_EDGES[band + 1] - cost[scenario, period]) / _BAND_WIDTHS[band]
                usable[period] = clip(share, 0.0, 1.0) * capacity[scenario, period]
            amounts[band * scenarios + scenario] = work_to_run_now(due, demand[scenario], usable)
    return _weighted_median(amounts)


@inlined
def _weighted_median(amounts: np.ndarray) -> float:
    """Return the smallest of ``amounts`` (K * S,) that covers a majority of the plans."""
    median = np.inf
    for amount in amounts:
        covered = 0.0
        for plan in range(len(amounts)):
            covered += _WEIGHTS[plan] * (amounts[plan] <= amount)
        if covered > _MAJORITY:
            median = min(median, amount)
    return median
