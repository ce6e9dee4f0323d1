"""Derives training settings from deadlines and prices, so that a generated configuration needs no editing.

Axes: N agents, R resources with a price.
"""

import math

import numpy as np

from camac_dra.apps.planning.configuration import Costs, Schedule
from camac_dra.tables import Demand
from camac_dra.tables.prices.alignment import Prices
from camac_dra.tables.prices.series import spread_of
from camac_dra.tables.prices.tariffs import WEEK
from camac_dra.utils.schema.model import FORECAST_LEARNING_RATE

_MAX_EPISODE = 700  # steps, unless the deadlines need longer episodes
_MIN_DEADLINES = 4  # minimum episode length over the longest deadline, so truncation affects little work
_TRAINING_STEPS = 13_000
_MIN_EPISODES = 40
_LOSS_COST = 9  # in spreads of the price, so lateness costs far more than waiting usually saves
_MIN_LATE_COST_RATIO = 2.0  # minimum cost of late work, as a multiple of the highest price


def derive_schedule(demand: Demand, patience: int, *, priced: bool = False) -> Schedule:
    """Return the training schedule for a demand table; ``patience`` is the longest deadline, in steps."""
    training = demand.first_held_out
    length = demand.episode_length
    if demand.step_seconds is not None and training * demand.step_seconds >= 2 * WEEK:
        length = round(WEEK / demand.step_seconds)
    length = min(max(min(length, _MAX_EPISODE), _MIN_DEADLINES * patience), training)
    if priced:
        return Schedule(
            length,
            num_episodes=10,
            hidden_sizes=None,
            learning_rate=FORECAST_LEARNING_RATE,
            bidding="forecast",
            evaluation_interval=1,
        )
    return Schedule(length, max(_MIN_EPISODES, round(_TRAINING_STEPS / length)), [32], 0.003)


def derive_costs(demand: Demand, prices: Prices, worth: np.ndarray) -> Costs:
    """Return the cost of late work and the agents' weights (N,), which are the values of a unit of work.

    The smallest weight is the spread of the price in the training period, or 1 if the price is constant.
    Late work costs at least twice that period's highest price, so the reward never favours dropping work.
    """
    training = prices.values[: demand.first_held_out]  # (steps, R)
    spread = float(f"{max(map(spread_of, training.T)):.4g}") or 1.0
    weights = [float(f"{weight:.6g}") for weight in spread * worth / worth.min()]
    needed = math.ceil(_MIN_LATE_COST_RATIO * training.max() / spread - 1.0)  # late work also loses its value
    return Costs(weights, max(_LOSS_COST, needed), spread)
