"""How much work waits when a published price ties with the current one, as on a tariff.

A plan is indifferent between such steps, but its arrivals are only a forecast. Running early leaves cheap
steps unused if less work arrives. Running late pushes work into a peak, or past its deadline, if more does.
The agents and the planner therefore run the larger amount of two plans:

- one for the forecast arrivals, in which tied steps count as cheaper than the current one;
- one for `QUIET_SHARE` of the deferrable arrivals, in which they count as more expensive.

Work then waits only if it may be needed to fill a clearly cheaper step. The margin of a tie depends on the
whole horizon, because a backlog displaces later work, up to a peak beyond its own deadline.
"""

import numpy as np

from camac_dra.utils.compilation import compiled

QUIET_SHARE = 0.15
_MARGIN = 0.03  # of the largest coming change in cost: a dip to reach, or a peak to avoid
_MAX_CHANGE = 2.0  # in spreads, so that a spike does not make all other prices tie


@compiled
def tie_margin(cost: np.ndarray, published: np.ndarray) -> float:
    """Return the difference in cost within which periods tie with the current step, or 0 if no tie matters.

    Args:
        cost: (T,) each coming period's cost above the current step's, in spreads.
        published: (T,) NaN for the periods that have no published price.
    """
    change = 0.0
    for difference in cost:
        change = max(change, abs(difference))
    margin = _MARGIN * min(change, _MAX_CHANGE)
    for period in range(len(cost)):
        if abs(cost[period]) < margin and not np.isnan(published[period]):
            return margin
    return 0.0
