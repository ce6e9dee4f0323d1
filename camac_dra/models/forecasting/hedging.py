"""The amount of work that minimises a pool's expected cost over scenarios of price and demand.

A unit of the backlog should run now if its expected cost later exceeds the current price. In one scenario,
its cost later exceeds a threshold if the periods below that threshold have no room for it. Summing over bands
of thresholds and over scenarios therefore makes the best amount a weighted median of their plans.
The bands make it approximate: a period whose cost lies within a band offers a part of its capacity there.

Axes: K price bands, S scenarios, T coming periods.
"""

import numpy as np

from camac_dra.models.forecasting.pool import work_to_run_now
from camac_dra.utils.compilation import compiled, inlined
from camac_dra.utils.vectors import clip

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


@compiled
def hedged_amount(due: np.ndarray, demand: np.ndarray, capacity: np.ndarray, cost: np.ndarray) -> float:
    """Return the amount of the backlog that is not expected to run more cheaply later.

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
