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
    # Time goes first, because NumPy reduces a short last axis slowly.
    others = range(capacity.ndim - 1)
    due, capacity = (
        np.array(values, ndmin=capacity.ndim).transpose(-1, *others) for values in (due, capacity)
    )
    demand = np.array(demand, ndmin=capacity.ndim + 1, copy=None).transpose(-2, -1, *others)
    # At t: the excess of the work that arrives in period t or later, less the capacity before that period.
    balance = np.empty((len(capacity) + 1, *capacity.shape[1:]))
    balance[-1] = -capacity.sum(axis=0)
    for start in reversed(range(len(capacity))):
        worst = (demand[start, start:] + balance[start + 1 :]).max(axis=0)
        balance[start] = np.maximum(worst, balance[start + 1] + capacity[start])
    with_backlog = (due[1:] + demand[0] + balance[1:]).max(axis=0)
    return np.maximum(with_backlog - balance[0], due[0])
