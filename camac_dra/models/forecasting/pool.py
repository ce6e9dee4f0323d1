"""The first step of a pool's cheapest schedule, without a solver.

With divisible work, the cheapest schedule fills the steps in order of price. The current step therefore gets
the work that the cheaper steps cannot take. By the max-flow min-cut theorem, that work is the largest total
excess of demand over capacity in any disjoint intervals of time, which a dynamic programme finds.

Axes: T coming periods, S coming steps; ``...`` stands for leading axes that broadcast.
"""

from __future__ import annotations

import numpy as np

from camac_dra.environment.observations.timeline import HOURS, Horizon
from camac_dra.models.forecasting.features import within_two_days

RESERVE = 0.03  # share of the future capacity that a plan leaves for unexpected work


def arrivals_by_step(hourly: np.ndarray, horizon: Horizon) -> np.ndarray:
    """Spread a forecast (..., 48) over the steps of the horizon (..., steps)."""
    hours = np.ceil(np.arange(1, horizon.steps + 1) * HOURS / horizon.day).astype(int)
    return hourly[..., within_two_days(hours) - 1]


def interval_demand(arrivals: np.ndarray, patience: int, edges: np.ndarray) -> np.ndarray:
    """Return the work (..., T, T) that arrives in period s or later, and is due in period t or earlier.

    ``arrivals`` (..., S) must each run within ``patience`` steps. ``edges`` are `Horizon.edges`.
    """
    arrived = np.concatenate([np.zeros_like(arrivals[..., :1]), arrivals.cumsum(axis=-1)], axis=-1)
    due = arrived[..., np.maximum(edges[1:] + 1 - patience, 0)]
    return np.maximum(due[..., None, :] - arrived[..., edges[:-1], None], 0.0)


def work_to_run_now(due: np.ndarray, demand: np.ndarray, capacity: np.ndarray) -> np.ndarray:
    """Return the amount (...) of the backlog that cannot run more cheaply later.

    Args:
        due: (..., T + 1) the backlog that is due now, and by the end of each period.
        demand: (..., T, T) the `interval_demand` of all future arrivals.
        capacity: (..., T) the capacity that is cheaper than the current step's, with all leading axes.
    """
    shape = capacity.shape[:-1]
    # Time goes first, because NumPy reduces a short last axis slowly.
    capacity = np.ascontiguousarray(np.moveaxis(capacity, -1, 0))
    due = np.moveaxis(np.broadcast_to(due, (*shape, due.shape[-1])), -1, 0)
    demand = np.moveaxis(np.broadcast_to(demand, (*shape, *demand.shape[-2:])), (-2, -1), (0, 1))
    supplied = capacity.cumsum(axis=0)
    supplied_before = supplied - capacity
    excess = np.zeros(shape)  # of the work that arrives after period `start`
    balance = np.empty(capacity.shape)  # the excess after each period, less the capacity up to its end
    for start in reversed(range(len(capacity))):
        balance[start] = excess - supplied[start]
        worst = (demand[start, start:] + balance[start:]).max(axis=0)
        excess = np.maximum(excess, worst + supplied_before[start])
    with_backlog = (due[1:] + demand[0] + balance).max(axis=0)
    return np.maximum(with_backlog - excess, due[0])
