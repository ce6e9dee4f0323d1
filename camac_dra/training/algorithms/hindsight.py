"""Compute, in hindsight, the cost of postponing work, given the prices that were recorded.

A network gives each piece of queued work a bid, which is the highest price worth paying to run it now.
Postponed work runs in the first step in which the price is below its bid. If no such step comes in time, the
work misses its deadline.

Applying this rule backwards through the recorded prices gives the cost of postponing work for every step and
every slack (the number of steps left until the deadline). Both training and online learning use these costs
as regression targets for their networks. This is the least-squares method of Longstaff and Schwartz (2001)
for optimal stopping.

Axes: n networks, Q price sequences per network, T steps, C observation columns, K knots (the slack values at
which a network estimates the cost).
"""

from dataclasses import dataclass

import numpy as np
import torch

from camac_dra.environment.observations.slack import SlackFeature
from camac_dra.models.networks.slack import SOFTNESS, SlackNetwork


@dataclass(frozen=True)
class ObservationHistory:
    """Sequences of observations without the queue's features, and the actual price in each step."""

    columns: torch.Tensor  # (n, Q, T, C), zero in steps that are not valid
    prices: torch.Tensor  # (n, Q, T) tariff plus premium
    valid: torch.Tensor  # (n, Q, T) bool, false for gaps, unknown prices and faulty readings

    @classmethod
    def of(cls, observed: torch.Tensor) -> ObservationHistory:
        """Build a history of T steps from T + 1 consecutive observations.

        ``observed`` has the shape (n, Q, T + 1, C): n networks, Q sequences per network, and C columns. The
        extra observation is needed because a step's actual price is known only from the next observation. A
        row of NaN marks a gap in a sequence.
        """
        columns = observed[:, :, :-1]
        prices = columns[..., SlackFeature.TARIFF] + observed[:, :, 1:, SlackFeature.PREMIUM]
        plausible = columns[..., SlackFeature.TARIFF] > -columns[..., SlackFeature.LATE_COST]
        is_known = columns[..., SlackFeature.PRICE_KNOWN] > 0.0
        valid = (columns.sum(-1) + prices).isfinite() & plausible & is_known
        return cls(columns.where(valid[..., None], 0.0), prices.where(valid, 0.0), valid)

    def last(self, steps: int) -> ObservationHistory:
        """Return the most recent ``steps`` steps."""
        return ObservationHistory(
            self.columns[:, :, -steps:], self.prices[:, :, -steps:], self.valid[:, :, -steps:]
        )

    def settled(self, patience: int) -> torch.Tensor:
        """Return a mask (n, Q, T) of the steps whose newly arrived work has a computable cost.

        Work may run in any step from t to ``t + patience - 1``, so all of their prices must be known.
        """
        padded = torch.nn.functional.pad(self.valid, (0, patience - 1), value=False)
        return padded.unfold(2, patience, 1).all(-1)


@dataclass(frozen=True)
class Hindsight:
    """The costs that queued work would have incurred at the recorded prices, given a network's bids.

    All costs are divided by the network's ``price_scale``.
    """

    targets: torch.Tensor  # (n, Q, T, K) the cost of work that waits in a step, by its slack
    known: torch.Tensor  # (n, Q, T) bool, whether a target is based on a recorded price
    costs: torch.Tensor  # (n, Q, T) the cost of work that arrives in a step


@torch.no_grad()
def compute_hindsight(network: SlackNetwork, history: ObservationHistory) -> Hindsight:
    """Return the costs that queued work would have incurred at the recorded prices, given a network's bids.

    The cost of waiting in one step is computed from the prices of the following steps. Where a price is
    missing from ``history``, the network's own estimate of that cost is used instead.
    """
    columns = history.columns
    prices = history.prices
    scale = network.price_scale[:, None, None]
    late_cost = columns[..., SlackFeature.LATE_COST].contiguous()
    holding_cost = columns[..., SlackFeature.HOLDING_COST].contiguous()
    fresh_slack = columns[..., SlackFeature.PATIENCE] - 1.0
    estimates = network.waiting_costs(columns.flatten(1, 2)).unflatten(1, prices.shape[1:])  # (n, Q, T, K)
    known = history.valid & history.valid.roll(-1, 2)
    known[:, :, -1] = False
    by_knot = estimates.movedim(-1, 0).contiguous()  # (K, n, Q, T)
    targets = by_knot.clone()
    cost = torch.minimum(prices, late_cost)  # cost of work with the loop's current slack
    costs = cost
    for slack in range(1, network.num_slacks):
        knot = int(np.searchsorted(network.knots, slack))
        bid = by_knot[knot]
        if network.knots[knot] != slack:
            bid = torch.lerp(by_knot[knot - 1], bid, network.interpolation[knot, slack - 1])
        waited = torch.where(known, holding_cost + cost.roll(-1, 2), bid)
        runs = torch.sigmoid((bid - prices) / (SOFTNESS * scale))
        cost = torch.lerp(waited, prices, runs)
        costs = torch.where(fresh_slack == slack, cost, costs)
        targets[knot] = waited  # the last write is for the knot's own slack
    return Hindsight((targets / scale).movedim(0, -1), known, costs / scale)


def squared_error(network: SlackNetwork, columns: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
    """Return the squared error of the networks' cost estimates, for each network and observation.

    ``columns`` (n, rows, C) holds the observations of the n networks. ``targets`` (n, rows, K) holds K target
    costs per observation. The error is averaged over these K costs, so the result has the shape (n, rows).
    """
    return (network.estimate(columns) - targets).square().mean(-1)
