"""Derives training settings from deadlines and prices, so that a generated configuration needs no editing.

Axes: N agents, R resources with a price.
"""

from __future__ import annotations

import math

import numpy as np

from camac_dra.tables import Demand
from camac_dra.tables.configuration import Costs, Schedule
from camac_dra.tables.prices.alignment import Prices
from camac_dra.tables.prices.tariffs import WEEK
from camac_dra.utils.errors import TraceError

_MAX_EPISODE = 700  # steps, unless the deadlines need longer episodes
_MIN_DEADLINES = 4  # minimum episode length over the longest deadline, so truncation affects little work
_TRAINING_STEPS = 13_000
_MIN_EPISODES = 40
_LOSS_COST = 9  # including the forgone value, late work costs ten times the mean price
_MIN_LATE_COST_RATIO = 2.0  # minimum cost of late work, as a multiple of the highest price


def derive_schedule(demand: Demand, patience: int) -> Schedule:
    """Return the training schedule for a demand table; ``patience`` is the longest deadline, in steps."""
    training = demand.first_held_out
    length = demand.episode_length
    if demand.step_seconds is not None and training * demand.step_seconds >= 2 * WEEK:
        length = round(WEEK / demand.step_seconds)
    length = min(max(min(length, _MAX_EPISODE), _MIN_DEADLINES * patience), training)
    return Schedule(length, max(_MIN_EPISODES, round(_TRAINING_STEPS / length)), [32], 0.003)


def derive_costs(demand: Demand, prices: Prices, worth: np.ndarray) -> Costs:
    """Return the cost of late work and the agents' weights (N,).

    An agent's weight is the value of serving one unit of its work. The cost and the weights are scaled to the
    prices in the training period of the demand table. For example, the smallest weight equals the mean price.

    Raises:
        TraceError: the training period has no positive price.
    """
    training = prices.values[: demand.first_held_out]  # (steps, R)
    mean = float(f"{training.mean():.4g}")
    if mean <= 0.0:
        raise TraceError(
            f"--price: the training period, {demand.times[0]} to {demand.times[len(training) - 1]}, has only "
            "zero or negative prices. Training needs prices above 0"
        )
    weights = [float(f"{weight:.6g}") for weight in mean * worth / worth.min()]
    return Costs(
        weights, max(_LOSS_COST, math.ceil(_MIN_LATE_COST_RATIO * training.max() / mean - 1.0)), mean
    )
