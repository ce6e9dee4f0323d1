"""A network that estimates the cost of deferring work, and turns this *waiting cost* into an agent's bid.

The waiting cost depends on the work's *slack*, the number of steps left until its deadline. More slack makes
waiting cheaper, because the price is more likely to drop at some step before the deadline. Work with no slack
cannot wait, so the agent bids the cost of missing the deadline.

Observations come from `SlackObserver`. Prices are expressed as multiples of the mean agent weight. An agent's
weight is the value that it earns per served unit of work.

Axes: n stacked networks, R resources, C observation columns, S slack values, P prices, K knots. The knots are
the slack values at which the network estimates a cost.
"""

from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Any, Self

import numpy as np
import torch
from torch import nn

from camac_dra.config.schema import ModelConfig
from camac_dra.environment.allocation.market import PRICES
from camac_dra.environment.observations.slack import NUM_COLUMNS, SlackFeature
from camac_dra.models.layers import make_activation
from camac_dra.models.stacking import stackable

SOFTNESS = 0.01  # temperature of the bid curve, relative to the price scale
_MAX_KNOTS = 16
_BLOCK = 256  # slack values that are skipped together if they hold no work
_INITIAL_COST = 1.5  # relative to the price scale; high enough that untrained agents rarely wait
_MIN_COST = 6 * SOFTNESS  # so that free capacity is always taken
_MAX_PREMIUM = 0.7  # fraction of the premium for due work: one step down the market's price grid
_MAX_FEATURE = 5.0
_NUM_FEATURES = NUM_COLUMNS - SlackFeature.PREMIUM


def slack_knots(num_slacks: int) -> np.ndarray:
    """Return the K slack values at which the network estimates the cost of deferring work.

    Slack is the number of steps left until a deadline. The returned values start at 1. Costs for the slack
    values between them are interpolated.
    """
    longest = max(num_slacks - 1, 1)
    if longest <= _MAX_KNOTS:
        return np.arange(1, longest + 1)
    return np.unique(np.rint(np.geomspace(1, longest, _MAX_KNOTS)).astype(int))


@stackable
class SlackNetwork(nn.Module):
    """Maps observations to bids, each of which is the fraction of pending work to request at one price.

    An instance holds n independent networks, and every parameter has a leading axis of size n. A single
    policy has n = 1. `stack_networks` combines many agents' networks to run in one batched matrix product.

    Attributes:
        price_scale: (n,) the typical tariff during training. Prices are divided by this value before they
            enter the layers, and the layers' outputs are multiplied by it.
        knots: (K,) the slack values (steps until a deadline) at which the network estimates the cost of
            waiting. Costs for other slack values are interpolated.
    """

    price_scale: torch.Tensor
    prices: torch.Tensor
    interpolation: torch.Tensor

    def __init__(
        self,
        num_resources: int,
        observation_size: int,
        hidden_sizes: Sequence[int],
        activation: str,
        generator: torch.Generator | None = None,
    ) -> None:
        super().__init__()
        self.num_resources = num_resources
        self.num_slacks = observation_size // num_resources - NUM_COLUMNS
        self.knots = slack_knots(self.num_slacks)
        self.output_size = len(PRICES) * num_resources
        self.activation = make_activation(activation)
        self.weights = nn.ParameterList()
        self.biases = nn.ParameterList()
        for inputs, outputs in pairwise([_NUM_FEATURES, *hidden_sizes]):
            self.weights.append(torch.randn(1, inputs, outputs, generator=generator) / inputs**0.5)
            self.biases.append(torch.zeros(1, 1, outputs))
        # The output also reads the features directly: most of a price forecast is linear.
        self.output_weight = nn.Parameter(torch.zeros(1, hidden_sizes[-1] + _NUM_FEATURES, len(self.knots)))
        self.output_bias = nn.Parameter(torch.full((1, 1, len(self.knots)), _INITIAL_COST))
        self.register_buffer("price_scale", torch.ones(1))
        self.register_buffer("prices", torch.tensor(PRICES, dtype=torch.float32), persistent=False)
        slacks = np.arange(1, self.num_slacks)
        between = np.array([np.interp(slacks, self.knots, row) for row in np.eye(len(self.knots))])
        self.register_buffer("interpolation", torch.tensor(between, dtype=torch.float32), persistent=False)

    @classmethod
    def build(
        cls,
        model: ModelConfig,
        num_resources: int,
        observation_size: int,
        make_body: Callable[[int], Any],
        generator: torch.Generator | None,
    ) -> Self:
        """Return a network with the settings of ``model``."""
        return cls(num_resources, observation_size, model.hidden_sizes, model.activation, generator)

    def tables(self, observations: torch.Tensor) -> torch.Tensor:
        """Reshape observations (..., F) to one row per resource (..., R, C + S)."""
        return observations.unflatten(-1, (-1, self.num_resources)).transpose(-1, -2)

    def forward(self, observations: torch.Tensor) -> torch.Tensor:
        """Return bids (rows, P * R) for observations (rows, F).

        If this instance holds n networks, the rows are split into n consecutive blocks of equal size.
        The first network processes the first block, and so on.
        """
        tables = self.tables(observations).reshape(len(self.price_scale), -1, NUM_COLUMNS + self.num_slacks)
        columns, queue = tables.split([NUM_COLUMNS, self.num_slacks], -1)
        waiting = self.waiting_costs(columns) @ self.interpolation  # (n, rows, S - 1)
        # If the price is unknown, no work is held back for it.
        tariff = columns[..., SlackFeature.TARIFF, None] * columns[..., SlackFeature.PRICE_KNOWN, None]
        due = columns[..., SlackFeature.LATE_COST, None] - tariff
        deferrable = torch.minimum(waiting - tariff, _MAX_PREMIUM * due)
        premiums = torch.cat([due, deferrable], -1)  # (n, rows, S) maximum bid above the tariff
        softness = (SOFTNESS * self.price_scale).repeat_interleave(tables.shape[1])
        bids = self._requested_shares(premiums.flatten(0, 1), queue.flatten(0, 1), softness)
        return bids.reshape(len(observations), self.num_resources, -1).transpose(1, 2).flatten(1)

    def _requested_shares(
        self, premiums: torch.Tensor, queue: torch.Tensor, softness: torch.Tensor
    ) -> torch.Tensor:
        """Return the share (rows, P) of each ``queue`` (rows, S) whose ``premiums`` exceed each price.

        With long deadlines, most of a queue is empty. ``softness`` (rows,) is the temperature of each curve.
        """
        shares = queue.new_zeros(len(queue), len(self.prices))
        for premium, work in zip(premiums.split(_BLOCK, 1), queue.split(_BLOCK, 1), strict=True):
            rows = slice(None) if self.num_slacks <= _BLOCK else work.abs().sum(1).nonzero()[:, 0]
            margins = premium[rows, None] - self.prices[:, None]  # (rows, P, block)
            taken = margins.div_(softness[rows, None, None]).sigmoid_()
            shares[rows] += (taken * work[rows, None]).sum(-1)
        return shares.clamp(0.0, 1.0)

    def estimate(self, columns: torch.Tensor) -> torch.Tensor:
        """Estimate the costs (n, rows, K) of deferring work, as unclipped multiples of `price_scale`.

        ``columns`` (n, rows, C) holds the observed features of one resource in each row.
        """
        features = hidden = self._features(columns)
        for weight, bias in zip(self.weights, self.biases, strict=True):
            hidden = self.activation(torch.baddbmm(bias, hidden, weight))
        return torch.baddbmm(self.output_bias, torch.cat([hidden, features], -1), self.output_weight)

    def waiting_costs(self, columns: torch.Tensor) -> torch.Tensor:
        """Return the costs (n, rows, K) of deferring work, adjusted for use as bids.

        The outputs of `estimate` are made positive, and are capped at the cost of missing the deadline. They
        are also lowered where needed, so that having more time until the deadline never raises the cost.
        """
        costs = self.estimate(columns).clamp(min=_MIN_COST) * self.price_scale[:, None, None]
        return torch.minimum(costs, columns[..., SlackFeature.LATE_COST, None]).cummin(-1).values

    def _features(self, columns: torch.Tensor) -> torch.Tensor:
        """Return the input features (n, rows, features), centred, scaled to roughly 1, and clipped."""
        scale = self.price_scale[:, None, None]
        parts = [
            columns[..., SlackFeature.PREMIUM, None] / scale,
            columns[..., SlackFeature.TARIFF : SlackFeature.LATE_COST] / scale - 1.0,
            torch.log1p(columns[..., SlackFeature.LATE_COST, None] / scale) / 2.0 - 1.0,
            columns[..., SlackFeature.HOLDING_COST, None] / scale,
            columns[..., SlackFeature.CLOCK :],
        ]
        return torch.cat(parts, -1).clamp(-_MAX_FEATURE, _MAX_FEATURE)
