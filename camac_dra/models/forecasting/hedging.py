"""The amount of work that minimises a pool's expected cost over scenarios of price and demand.

A unit of the backlog should run now if its expected cost later exceeds the current price. In one scenario,
its cost later exceeds a threshold if the periods below that threshold have no room for it. Summing over bands
of thresholds and over scenarios therefore makes the best amount a weighted median of their plans.
The bands make it approximate: a period whose cost lies within a band offers a part of its capacity there.

Axes: K price bands, S scenarios, T coming periods; ``...`` stands for axes that broadcast.
"""

from __future__ import annotations

import numpy as np

from camac_dra.models.forecasting.pool import work_to_run_now

# Equally likely quantiles of a standard normal, paired so that price and demand are nearly uncorrelated.
DEMAND_SCENARIOS = np.array([-1.28, -0.52, 0.0, 0.52, 1.28])
PRICE_SCENARIOS = DEMAND_SCENARIOS[[1, 4, 2, 0, 3]]  # in expected absolute errors; wider ones gain nothing
BUSIEST = int(DEMAND_SCENARIOS.argmax())

# In spreads from the current price. Larger differences are clipped, so that no spike dominates the mean.
_DISTANCES = np.geomspace(0.02, 2.0, 6)
_BAND_EDGES = np.concatenate([-_DISTANCES[::-1], [0.0], _DISTANCES])
_BAND_WIDTHS = np.diff(_BAND_EDGES)
_WEIGHTS = np.repeat(_BAND_WIDTHS, len(DEMAND_SCENARIOS))  # (K * S,)
_MAJORITY = (0.5 + 1e-9) * _WEIGHTS.sum()  # in a tie, work runs now


def hedged_amount(due: np.ndarray, demand: np.ndarray, capacity: np.ndarray, cost: np.ndarray) -> np.ndarray:
    """Return the amount (...) of the backlog that is not expected to run more cheaply later.

    Args:
        due: (..., T + 1) the backlog that is due now, and by the end of each period.
        demand: (S, ..., T, T) the `interval_demand` of all future arrivals.
        capacity: (S, ..., T) the capacity of each period.
        cost: (S, ..., T) each period's cost above the current step's, in spreads.
    """
    usable = ((_BAND_EDGES[1:, None] - cost[..., None, :]) / _BAND_WIDTHS[:, None]).clip(0.0, 1.0)
    plans = work_to_run_now(due[..., None, :], demand[..., None, :, :], usable * capacity[..., None, :])
    amounts = np.moveaxis(plans, -1, 0).reshape(-1, *plans.shape[1:-1])  # (K * S, ...)
    is_upper_half = _WEIGHTS[amounts.argsort(axis=0)].cumsum(axis=0) > _MAJORITY
    return np.sort(amounts, axis=0).min(axis=0, where=is_upper_half, initial=np.inf)
