"""The first step of a pool's cheapest schedule, without a solver.

With divisible work, the cheapest schedule fills the steps in order of price. The current step therefore gets
the work that the cheaper steps cannot take. By the max-flow min-cut theorem, that work is the largest total
excess of demand over capacity in any disjoint intervals of time, which a dynamic programme finds.

Axes: T coming periods, H coming steps.
"""

from functools import lru_cache

import numpy as np

from camac_dra.environment.observations.timeline import HOURS, Horizon
from camac_dra.utils.compilation import compiled

RESERVE = 0.03  # share of the future capacity that a plan leaves for unexpected work


@lru_cache
def forecast_hours(horizon: Horizon) -> np.ndarray:
    """Return the index (H,) of each step in a forecast of 48 hours. Later days repeat the second one."""
    hours = np.ceil(np.arange(1, horizon.steps + 1) * HOURS / horizon.day).astype(int)
    return np.minimum(hours - 1, HOURS + (hours - 1) % HOURS)


@compiled
def add_interval_demand(demand: np.ndarray, arrivals: np.ndarray, patience: int, edges: np.ndarray) -> None:
    """Add to ``demand`` (T, T) at [t, s] the work that is due by period t, and arrives in period s or later.

    ``arrivals`` (H,) must each run within ``patience`` steps, at least 1. ``edges`` are `Horizon.edges`.
    """
    arrived = np.zeros(len(arrivals) + 1)
    for step in range(len(arrivals)):
        arrived[step + 1] = arrived[step] + arrivals[step]
    for end in range(len(demand)):
        due = arrived[max(edges[end + 1] + 1 - patience, 0)]
        for start in range(end + 1):
            demand[end, start] += max(due - arrived[edges[start]], 0.0)


@compiled
def work_to_run_now(due: np.ndarray, demand: np.ndarray, capacity: np.ndarray) -> float:
    """Return the amount of the backlog that cannot run more cheaply later.

    Args:
        due: (T + 1,) the backlog that is due now, and by the end of each period.
        demand: (T, T) all future arrivals, from `add_interval_demand`.
        capacity: the capacity that is cheaper than the current step's, in up to T periods. The plan ignores
            work that is due after them.
    """
    # The excess of the work that arrives after period `end`, less the capacity up to that period.
    balance = 0.0
    worst = np.empty(len(capacity))  # the largest balance with an interval that starts in each period
    for period in range(len(capacity)):
        balance -= capacity[period]
        worst[period] = -np.inf
    with_backlog = -np.inf
    for end in range(len(capacity) - 1, -1, -1):
        for start in range(end + 1):
            worst[start] = max(worst[start], demand[end, start] + balance)
        with_backlog = max(with_backlog, due[end + 1] + demand[end, 0] + balance)
        balance = max(worst[end], balance + capacity[end])
    return max(with_backlog - balance, due[0])
