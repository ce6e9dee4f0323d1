"""A network that derives an agent's bids from the estimated value of letting work wait.

An agent can serve a unit of work now or leave it in the queue. Serving it now earns the agent's weight (its
value per served unit) minus the tariff (the resource's base price). The value of leaving it in the queue is
estimated by the network, for each resource and queue length.

The difference between these two values is the most that the agent will bid for the unit. For example, with a
weight of 1, a tariff of 0.2 and a waiting value of 0.5, the agent bids up to 0.3. At each price, the agent
requests the units for which it would bid more than that price.

All inputs come from the agent's own `partial` observation and from moving averages of earlier observations.

Axes: n rows (agents across environments), R resources, P prices, L queue lengths, C columns per resource.
"""

from collections.abc import Callable, Sequence
from typing import Any, Self

import torch
from torch import nn

from camac_dra.environment.allocation.market import PRICES
from camac_dra.environment.observations.observer import (
    CAPACITY,
    ELAPSED,
    EQUAL_WEIGHT,
    HIGHER_WEIGHT,
    LAST_REQUEST,
    LOWER_WEIGHT,
    NEW,
    PARTIAL_PER_RESOURCE,
    PRICE,
    WAITING,
    WEIGHT,
)
from camac_dra.models.layers import linear
from camac_dra.models.scaling import ObservationScaler
from camac_dra.models.stacking import stackable

LENGTHS = 9  # queue lengths at which waiting is valued: 0 to 8 units, and above
# Observed columns per resource; LAST_REQUEST holds the price paid.
_INPUT_COLUMNS = (NEW, WAITING, LAST_REQUEST, PRICE, CAPACITY, HIGHER_WEIGHT, EQUAL_WEIGHT, LOWER_WEIGHT)
_AVERAGED_COLUMNS = (0, 2, 3, 4, 5, 6, 7)  # indices into _SEEN that are averaged: all but the queue
_TIME_SCALES = (3.0, 12.0, 50.0)  # moving-average time scales in steps
_END_DECAY_RATES = (20.0, 66.0)  # decay rates of the end-of-episode features, per episode length
_TEMPERATURE = 0.025  # decision temperature in mean weights; value estimates are no more precise than this
_MAX_LOGIT = 30.0  # the sigmoid is flat beyond this, and its denormal results would be slow
_SOFTPLUS_OFFSET = 3.0  # softplus offset that makes the initial values nearly flat in the queue length
# (L + 1, L) the weight of each queue length in the valuation of each unit of a queue
_TRAPEZOIDS = torch.block_diag(
    (torch.eye(LENGTHS)[:, :-1] + torch.eye(LENGTHS)[:, 1:]) / 2.0, torch.ones(1, 1)
)


@stackable
class BiddingNetwork(nn.Module):
    """Maps observations to bids (n, P * R) for R resources at P prices.

    A bid is the fraction of its pending work that the agent requests at one price.

    Attributes:
        queue_unit: the amount of work that counts as a queue length of 1. It is given as a multiple of the
            agent's fair share of the capacity.
        mean_weight: the mean of all agents' weights. An agent's weight is the value that it earns per served
            unit of work. Prices and values are expressed as multiples of this mean.
        scaler: normalizes the input features.
    """

    queue_unit: torch.Tensor
    mean_weight: torch.Tensor
    prices: torch.Tensor

    def __init__(
        self,
        num_resources: int,
        observation_size: int,
        make_body: Callable[[int], Any],
        generator: torch.Generator | None = None,
    ) -> None:
        """Build the layers.

        ``make_body`` creates the hidden layers. It is called with S, the number of features per resource.
        It must return a module that maps (..., R, S) to (..., R, H) and has ``output_size`` equal to H.
        """
        super().__init__()
        self.num_resources = num_resources
        others = observation_size - PARTIAL_PER_RESOURCE * num_resources
        num_averages = len(_AVERAGED_COLUMNS) * len(_TIME_SCALES)
        size = len(_INPUT_COLUMNS) + 2 * num_averages + others + 1 + len(_END_DECAY_RATES)
        self.memory_size = num_resources * num_averages + 1  # the last one counts steps
        self.output_size = len(PRICES) * num_resources
        self.scaler = ObservationScaler(size)
        self.body = make_body(size)
        self.output = linear(self.body.output_size, LENGTHS + 1, 0.1, generator)
        self.register_buffer("queue_unit", torch.ones(()))
        self.register_buffer("mean_weight", torch.ones(()))
        self.register_buffer("prices", torch.tensor(PRICES, dtype=torch.float32), persistent=False)

    @classmethod
    def build(cls, model: object, *arguments: Any) -> Self:
        """Return a network from the constructor's arguments. ``make_body`` already holds the settings."""
        return cls(*arguments)

    @property
    def has_learned(self) -> bool:
        """Whether training has begun, as indicated by a non-zero mean in the input scaler."""
        return bool(self.scaler.mean.any())

    def recurrent_step(self, x: torch.Tensor, memory: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return bids (n, P * R) for observations (n, F), and the updated hidden state (n, M)."""
        features, memory = self.build_features(x, memory)
        return self.bids(x, self.gain(x, self.waiting(features))), memory

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return bids (n, P * R) computed from an empty hidden state."""
        return self.recurrent_step(x, x.new_zeros(len(x), self.memory_size))[0]

    def build_features(self, x: torch.Tensor, memory: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the per-resource input features (n, R, S) and the updated hidden state (n, M)."""
        resources = _select(self._by_resource(x), _INPUT_COLUMNS)  # (n, R, C)
        count = memory[:, -1:] + 1.0
        # Columns and time scales share one axis, because operations along a short one are not vectorised.
        columns = [column for column in _AVERAGED_COLUMNS for _ in _TIME_SCALES]
        rate = 1.0 / torch.minimum(count[:, :, None], x.new_tensor(_TIME_SCALES * len(_AVERAGED_COLUMNS)))
        past = memory[:, :-1].reshape(len(x), self.num_resources, len(columns))
        averages = past + rate * (_select(resources, columns) - past)  # (n, R, C * time scales)
        rest = x[:, PARTIAL_PER_RESOURCE * self.num_resources :]
        elapsed = rest[:, ELAPSED, None]
        weight = rest[:, WEIGHT, None]
        ends = torch.exp((elapsed - 1.0) * x.new_tensor(_END_DECAY_RATES))
        agent_features = torch.cat([rest, 1.0 / weight.clamp(min=1e-3), ends], 1)
        parts = [
            resources,
            averages,
            averages.mean(1, keepdim=True).expand_as(averages),
            agent_features[:, None].expand(-1, self.num_resources, -1),
        ]
        return torch.cat(parts, 2), torch.cat([averages.flatten(1), count], 1)

    def waiting(self, features: torch.Tensor) -> torch.Tensor:
        """Return the value (..., R, L + 1) of leaving one more unit of work queued, at each queue length.

        This value decreases as the queue gets longer. The last entry also applies to all longer queues.
        A value of 1 means that leaving the unit queued is worth as much as the agent earns by serving it.
        """
        first, raw_drops = self.output(self.body(self.scaler(features))).split([1, LENGTHS], -1)
        drops = nn.functional.softplus(raw_drops - _SOFTPLUS_OFFSET).cumsum(-1)
        return torch.cat([first, first - drops], -1)

    def gain(self, x: torch.Tensor, waiting: torch.Tensor) -> torch.Tensor:
        """Return the gain (n, R, L + 1) from serving a unit of work now instead of leaving it queued.

        The gain is the amount that the agent earns by serving the unit, minus the resource's base price,
        minus the value of leaving the unit queued (``waiting``). It is expressed as a multiple of
        `mean_weight`, the average amount that an agent earns per unit.
        """
        weight = x[:, PARTIAL_PER_RESOURCE * self.num_resources + WEIGHT, None, None]
        tariff = _in_units(self._by_resource(x)[:, :, PRICE], self.mean_weight)[..., None]
        return weight * (1.0 - waiting) - tariff

    def bids(self, x: torch.Tensor, gain: torch.Tensor) -> torch.Tensor:
        """Return the fraction of pending work requested at each price (n, P * R)."""
        pending = _in_units(self._by_resource(x)[:, :, [NEW, WAITING]].sum(2), self.queue_unit)  # (n, R)
        taken = served(gain, self.prices[:, None, None], pending)  # (P, n, R)
        return (taken / pending.clamp(min=1e-6)).clamp(0.0, 1.0).transpose(0, 1).flatten(1)

    def _by_resource(self, x: torch.Tensor) -> torch.Tensor:
        """Extract the per-resource columns (n, R, C) from observations (n, F)."""
        resources = x[:, : PARTIAL_PER_RESOURCE * self.num_resources]
        return resources.unflatten(1, (PARTIAL_PER_RESOURCE, self.num_resources)).transpose(1, 2)


class CrossResourceTorso(nn.Module):
    """Wraps a network that encodes sets, so that each resource's encoding depends on all resources."""

    def __init__(self, torso: Any) -> None:
        """Wrap ``torso``, a network that encodes a set of rows (n, R, S + 1) as one feature vector (n, H).

        Each row holds the S features of one resource, followed by a mask column. ``torso`` is applied once
        per resource. Each time, the resource to encode is placed in the first row.
        """
        super().__init__()
        self.torso = torso
        self.output_size = torso.output_size

    def forward(self, features: torch.Tensor) -> torch.Tensor:
        """Map per-resource inputs (..., R, S) to per-resource features (..., R, H)."""
        resources = torch.arange(features.shape[-2], device=features.device)
        order = (resources[:, None] + resources) % len(resources)  # row r starts with resource r
        entities = nn.functional.pad(features[..., order, :], (0, 1), value=1.0)  # (..., R, R, S + 1)
        return self.torso(entities.flatten(0, -3)).unflatten(0, features.shape[:-1])


def _in_units(values: torch.Tensor, unit: torch.Tensor) -> torch.Tensor:
    """Divide ``values`` (n, R) by a network's unit, or each block of rows by that of a stack's member."""
    return (values.reshape(unit.numel(), -1) / unit.reshape(-1, 1)).view_as(values)


def _select(rows: torch.Tensor, columns: Sequence[int]) -> torch.Tensor:
    """Return ``rows[:, :, columns]`` as a contiguous tensor, faster than indexing does."""
    return rows.gather(2, torch.tensor(columns, device=rows.device).expand(*rows.shape[:2], -1))


def served(gain: torch.Tensor, price: torch.Tensor, pending: torch.Tensor) -> torch.Tensor:
    """Return the amount of work (...) in each queue that is worth serving now at ``price``.

    A unit of work is worth serving if its ``gain`` exceeds ``price``. A sigmoid smooths this comparison.
    The result is in multiples of `BiddingNetwork.queue_unit`.

    Args:
        gain: (..., L + 1) the gain from serving a unit now instead of waiting, at each queue length.
        price: (...) the price of one unit.
        pending: (...) the current length of each queue.
    """
    # The lengths come first, because operations along a short last axis are not vectorised.
    axes = max(gain.dim() - 1, price.dim(), pending.dim())
    gains = gain[(None,) * (axes + 1 - gain.dim())].movedim(-1, 0).contiguous()  # (L + 1, ...)
    logits = gains / _TEMPERATURE - price / _TEMPERATURE
    share = logits.clamp_(-_MAX_LOGIT, _MAX_LOGIT).sigmoid_()
    return (share * _work_by_length(pending[(None,) * (axes - pending.dim())])).sum(0)


def _work_by_length(pending: torch.Tensor) -> torch.Tensor:
    """Split each queue (...) into the amounts (L + 1, ...) that are valued at each queue length.

    A unit between two lengths counts half towards each (the trapezoidal rule). The last entry holds all work
    beyond the first L - 1 units.
    """
    lengths = torch.arange(LENGTHS, dtype=pending.dtype, device=pending.device)
    units = (pending.flatten() - lengths[:, None]).clamp_(min=0.0)  # (L, queues)
    units[:-1].clamp_(max=1.0)
    return (_TRAPEZOIDS.to(units) @ units).unflatten(1, pending.shape)


BesideOthers = CrossResourceTorso  # former name, still referenced by pickles of released versions
