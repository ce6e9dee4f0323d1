"""Observations for agents that bid according to how long their work can wait.

An agent observes its own queue, the public prices and the backlog of its resource pool. The slack of work is
the number of steps that it can still wait.

An observation is a flattened table (C + S, R). The first C rows hold the features listed in `SlackFeature`.
The other S rows hold the fractions of the queue with a slack of 0, 1, ..., S - 1. Prices and costs are
divided by the mean agent weight. No feature depends on the episode length, so the same observation works in a
deployment that runs indefinitely.

Axes: B parallel environments, N agents, R resources, C features, S slacks, D steps of a day.
"""

from enum import IntEnum
from typing import Any

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.deadlines import due_within
from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.allocation.market import capacity_per_served_unit
from camac_dra.environment.dynamics_api import Dynamics, day_length
from camac_dra.environment.state import EnvironmentState
from camac_dra.utils.errors import ConfigurationError

_PROFILE_DAYS = 4.0  # days over which the daily price profile is averaged
_LOOKAHEADS = np.array([0.0, 0.2, 0.35, 0.65, 1.0])  # shares of the longest slack
_HORIZONS = np.array([0.25, 0.5, 0.75, 1.0])  # shares of the longest deadline
_TYPICAL_LOAD = 0.7
_LOAD_GAIN = 3.0


class SlackFeature(IntEnum):
    """The row index of each feature in a slack observation, which is a table with one column per resource.

    After these rows, the table has further rows that group the agent's work by how long it can wait.
    """

    PRICE_KNOWN = 0  # 0 if the plant has no current price
    PATIENCE = 1  # in steps
    PREMIUM = 2  # the last clearing price above the tariff; `with_premium` writes to this row
    TARIFF = 3
    RECENT_TARIFF = 4  # averaged over an eighth of a day
    DAILY_TARIFF = 5  # averaged over a day
    USUAL_TARIFF = 6  # at this time of the last few days
    LOWEST_AHEAD = 7  # five rows: the lowest usual tariff within each of `_LOOKAHEADS`
    LATE_COST = 12  # cost of a unit that misses its deadline
    HOLDING_COST = 13  # cost of a unit that waits for a step
    CLOCK = 14  # four rows: sine and cosine of the time of day, and of twice that
    # The rest is about the agent's fullest pool, relative to its capacity and centred on zero.
    POOL_BACKLOG = 18  # four rows: the work that is due within each of `_HORIZONS`
    POOL_ARRIVALS = 22  # in this step
    POOL_LOAD = 23  # arrivals averaged over a day


NUM_COLUMNS = SlackFeature.POOL_LOAD + 1


def observation_size(num_resources: int, patience: int) -> int:
    """Return the length of an observation, if the longest deadline is ``patience`` steps."""
    return (NUM_COLUMNS + patience) * num_resources


def pool_load(columns: Any) -> Any:
    """Return the load of an agent's resource pool, decoded from the agent's observed features.

    ``columns`` is an array or tensor (..., C), and the result has the shape (...). The load is the demand
    that arrives at the pool per step, averaged over a day and divided by the pool's capacity.
    """
    return columns[..., SlackFeature.POOL_LOAD] / _LOAD_GAIN + _TYPICAL_LOAD


def hide_price(observations: np.ndarray, num_resources: int) -> np.ndarray:
    """Return a copy of the observations (n, F) with the current price marked as unknown."""
    hidden = observations.copy()
    hidden[:, SlackFeature.PRICE_KNOWN * num_resources : (SlackFeature.PRICE_KNOWN + 1) * num_resources] = 0.0
    return hidden


def required_patience(dynamics: Dynamics) -> np.ndarray:
    """Return the agents' deadlines (N,) in steps; raise `ConfigurationError` if there are none."""
    patience = getattr(dynamics, "patience", None)
    if patience is None:
        raise ConfigurationError(
            f"environment.observation_type: {dynamics.problem.observation_type!r} needs deadlines. "
            "Set environment.patience, such as 12h"
        )
    return patience


def work_due_by_slack(
    state: EnvironmentState, dynamics: Dynamics, patience: np.ndarray, slacks: np.ndarray
) -> np.ndarray:
    """Return how much of each agent's pending work (B, N, S, R) can wait at most ``slacks`` (S,) steps.

    Besides deadlines, two limits can make work more urgent:

    - Work that would exceed the backlog limit is due immediately.
    - If an agent's usage per step is limited, work that takes several steps must start that much earlier.
    """
    assert state.offer.recent is not None
    limited = np.isfinite(dynamics.constraints.agent_limit)  # (N, R)
    steps = np.arange(patience.max()) if limited.any() else slacks
    due = due_within(state.pending, state.offer.recent, patience, steps)
    if dynamics.problem.backlog_limit is not None:
        overflow = state.pending - dynamics.problem.backlog_limit * dynamics.constraints.fair_share
        due = np.maximum(due, overflow[:, :, None])
    if limited.any():  # work that takes several steps must start that much earlier
        rate = np.where(limited, dynamics.constraints.agent_limit, state.pending)  # (B, N, R)
        served = rate[:, :, None] * steps[:, None]
        due = np.maximum.accumulate((due - served)[:, :, ::-1], axis=2)[:, :, ::-1] + served
        due = due.take(slacks, axis=2, mode="clip")
    return due


class SlackObserver:
    """Builds observations that show each agent how urgent its queued work is.

    The agent's queued work is grouped by the number of steps left until its deadline. The observations also
    include prices and the backlog of the agent's resource pool. The observer maintains running averages of
    the price and of the pool's load, and includes those too.
    """

    size = staticmethod(observation_size)

    def __init__(self, constraints: Constraints, dynamics: Dynamics) -> None:
        """Set up the observer; raise `ConfigurationError` if the problem has no deadlines."""
        patience = required_patience(dynamics)
        self._constraints = constraints
        self._dynamics = dynamics
        self._problem = dynamics.problem
        self._patience: np.ndarray = patience  # (N,)
        self._slacks = np.arange(int(patience.max()))  # (S,)
        self._day = day_length(dynamics)
        self._lookaheads = np.clip(np.rint(_LOOKAHEADS * self._slacks[-1]).astype(int), 1, self._day) - 1
        self._horizons = np.ceil(_HORIZONS * len(self._slacks)).astype(int)  # in steps
        self.shape: tuple[int, ...] = (observation_size(dynamics.num_resources, len(self._slacks)),)

    def begin(self, weights: np.ndarray, preferences: np.ndarray | None) -> None:
        """Start new episodes, and reset the running averages of the price and of the resource pool's load."""
        num_envs, num_agents = weights.shape
        resources = self._dynamics.num_resources
        relative = weights[..., None] / self._problem.mean_weight  # (B, N, 1)
        late_cost = relative * (1.0 + self._problem.loss_cost)
        self._max_tariff = float(late_cost.max())
        self._table = np.zeros((num_envs, num_agents, NUM_COLUMNS + len(self._slacks), resources), np.float32)
        self._table[:, :, SlackFeature.PRICE_KNOWN] = 1.0
        self._table[:, :, SlackFeature.PATIENCE] = self._patience[:, None]
        self._table[:, :, SlackFeature.LATE_COST] = late_cost
        self._table[:, :, SlackFeature.HOLDING_COST] = relative * self._problem.holding_cost
        self._averages = np.zeros((2, num_envs, resources))  # the recent and the daily tariff
        self._profile = np.zeros((self._day, num_envs, resources))  # (D, B, R)
        self._load: np.ndarray | float = 0.0  # (B, N or 1, R)

    def observe(self, state: EnvironmentState, rng: np.random.Generator) -> np.ndarray:
        """Return observations (B, N, F) float32."""
        due = work_due_by_slack(state, self._dynamics, self._patience, self._slacks)  # (B, N, S, R)
        self._write_prices(state)
        self._write_clock(state.time)
        self._write_pool(state, due)
        shares = due / np.maximum(state.pending, SMALLEST)[:, :, None]
        self._table[:, :, NUM_COLUMNS] = shares[:, :, 0]
        np.subtract(shares[:, :, 1:], shares[:, :, :-1], out=self._table[:, :, NUM_COLUMNS + 1 :])
        return self._table.reshape(*self._table.shape[:2], -1).copy()

    def _write_prices(self, state: EnvironmentState) -> None:
        """Write the tariff (base price), its averages and daily profile, and the last premium over it."""
        tariff = state.price / self._problem.mean_weight  # (B or 1, 1, R)
        # A faulty reading must not distort the averages for days.
        bounded = np.clip(tariff[:, 0], -self._max_tariff, self._max_tariff)
        spans = np.clip([self._day / 8, self._day], 1.0, state.time + 1.0)
        self._averages += (bounded - self._averages) / spans[:, None, None]
        days, slot = divmod(state.time, self._day)
        if days == 0:  # the rest of the day has not been seen yet
            self._profile[slot:] = self._averages[1]
        usual = self._profile[slot].copy()
        self._profile[slot] += (bounded - usual) / min(_PROFILE_DAYS, days + 1.0)
        ahead = self._profile.take(slot + 1 + np.arange(self._lookaheads[-1] + 1), axis=0, mode="wrap")
        lowest = np.minimum.accumulate(ahead)[self._lookaheads]
        history = np.concatenate([self._averages, usual[None], lowest]).swapaxes(0, 1)  # (B, 8, R)
        # (B, N, R) granted units per served one
        needed = capacity_per_served_unit(state.offer.most, state.pending)
        self._table[:, :, SlackFeature.PREMIUM] = state.last_paid * needed
        self._table[:, :, SlackFeature.TARIFF] = tariff * needed
        self._table[:, :, SlackFeature.RECENT_TARIFF : SlackFeature.LATE_COST] = (
            history[:, None] * needed[:, :, None]
        )

    def _write_clock(self, time: int) -> None:
        sine, cosine = (np.reshape(part, (-1, 1, 1)) for part in self._dynamics.clock(time))
        for offset, part in enumerate((sine, cosine, 2.0 * sine * cosine, cosine**2 - sine**2)):
            self._table[:, :, SlackFeature.CLOCK + offset] = part

    def _write_pool(self, state: EnvironmentState, due: np.ndarray) -> None:
        """Write the features that describe the resource pool: its backlog, its arrivals and its load.

        An agent that belongs to several capacity groups sees the highest value among those groups.
        """
        groups = self._constraints.groups
        capacity = np.maximum(state.capacity, SMALLEST)
        slacks = len(self._slacks)

        def steps_of_capacity(work: np.ndarray) -> np.ndarray:
            return np.minimum(groups.highest(groups.load(work) / capacity), 10.0 * slacks)

        arrivals = steps_of_capacity(np.maximum(state.pending - state.backlog, 0.0))
        self._load = self._load + (arrivals - self._load) / min(self._day, state.time + 1)
        for row, horizon in enumerate(self._horizons, SlackFeature.POOL_BACKLOG):
            backlog = steps_of_capacity(due[:, :, horizon - 1])
            self._table[:, :, row] = backlog / max(horizon / 3, 1.0) - 0.5
        self._table[:, :, SlackFeature.POOL_ARRIVALS] = arrivals - _TYPICAL_LOAD
        self._table[:, :, SlackFeature.POOL_LOAD] = _LOAD_GAIN * (self._load - _TYPICAL_LOAD)
