"""Agents that know what waiting is worth, and bid by it.

For each resource a network says what one more unit that waits is worth at each length of the queue. To be
served now is worth the agent's weight less the tariff; what that is above the value of waiting is what a unit
may cost at most. From that follows how much the agent would take now at each price.

All that is seen comes from the agent's own `partial` observation, and from what it remembers of earlier ones.

Axes: n rows (agents of copies), R resources, P prices, L lengths of the queue, C columns of a resource.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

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

LENGTHS = 9  # of a queue at which waiting is valued: 0 to 8 units, and above
# What is seen of a resource; the last request is the price paid.
_SEEN = (NEW, WAITING, LAST_REQUEST, PRICE, CAPACITY, HIGHER_WEIGHT, EQUAL_WEIGHT, LOWER_WEIGHT)
_REMEMBERED = (0, 2, 3, 4, 5, 6, 7)  # of these: all but the queue
_MEMORIES = (3.0, 12.0, 50.0)  # steps over which is averaged
_ENDS = (20.0, 66.0)  # how many times shorter than an episode its end is felt
_SOFT = 0.025  # mean weights over which a decision changes: nobody knows values better
_START = 3.0  # by which values hardly fall with the length of the queue at first


class BiddingNetwork(nn.Module):
    """Turns observations into bids, in shares of what is pending: (n, P * R).

    Attributes:
        queue_unit: the length of a queue is given in so many fair shares.
        mean_weight: of all agents, in which prices and values are given.
        scaler: of what the layers see.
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
        """``make_body`` returns what maps that many features of each resource (..., R, S) to others
        (..., R, ``output_size``).
        """
        super().__init__()
        self.num_resources = num_resources
        others = observation_size - PARTIAL_PER_RESOURCE * num_resources
        remembered = len(_REMEMBERED) * len(_MEMORIES)
        size = len(_SEEN) + 2 * remembered + others + 1 + len(_ENDS)
        self.memory_size = num_resources * remembered + 1  # the last one counts steps
        self.output_size = len(PRICES) * num_resources
        self.scaler = ObservationScaler(size)
        self.body = make_body(size)
        self.output = linear(self.body.output_size, LENGTHS + 1, 0.1, generator)
        self.register_buffer("queue_unit", torch.ones(()))
        self.register_buffer("mean_weight", torch.ones(()))
        self.register_buffer("prices", torch.tensor(PRICES, dtype=torch.float32), persistent=False)

    @property
    def has_learned(self) -> bool:
        """Whether it knows how to scale what it sees."""
        return bool(self.scaler.mean.any())

    def remember(self, x: torch.Tensor, memory: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return bids (n, P * R) for observations (n, F), and memories (n, M) with them."""
        seen, memory = self.look(x, memory)
        return self.bids(x, self.gain(x, self.waiting(seen))), memory

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return bids (n, P * R) of those who see something for the first time."""
        return self.remember(x, x.new_zeros(len(x), self.memory_size))[0]

    def look(self, x: torch.Tensor, memory: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return what the layers see of each resource (n, R, S), and memories (n, M) with it."""
        resources = self._by_resource(x)[:, :, _SEEN]  # (n, R, C)
        count = memory[:, -1:] + 1.0
        rate = 1.0 / torch.minimum(count[:, :, None, None], x.new_tensor(_MEMORIES))  # (n, 1, 1, memories)
        past = memory[:, :-1].reshape(len(x), self.num_resources, len(_REMEMBERED), len(_MEMORIES))
        past = past + rate * (resources[:, :, _REMEMBERED, None] - past)
        remembered = past.flatten(2)  # (n, R, C * memories)
        rest = x[:, PARTIAL_PER_RESOURCE * self.num_resources :]
        over = rest[:, ELAPSED, None]
        weight = rest[:, WEIGHT, None]
        ends = torch.exp((over - 1.0) * x.new_tensor(_ENDS))
        own = torch.cat([rest, 1.0 / weight.clamp(min=1e-3), ends], 1)
        parts = [
            resources,
            remembered,
            remembered.mean(1, keepdim=True).expand_as(remembered),
            own[:, None].expand(-1, self.num_resources, -1),
        ]
        return torch.cat(parts, 2), torch.cat([past.flatten(1), count], 1)

    def waiting(self, seen: torch.Tensor) -> torch.Tensor:
        """Return what one more unit that waits is worth at each length of the queue (..., R, L + 1), over the
        agent's weight; it falls with the length, and the last one is for all above.
        """
        first, falls = self.output(self.body(self.scaler(seen))).split([1, LENGTHS], -1)
        drops = nn.functional.softplus(falls - _START).cumsum(-1)
        return torch.cat([first, first - drops], -1)

    def gain(self, x: torch.Tensor, waiting: torch.Tensor) -> torch.Tensor:
        """Return what it gains to be served now instead of waiting (n, R, L + 1), in mean weights."""
        weight = x[:, PARTIAL_PER_RESOURCE * self.num_resources + WEIGHT, None, None]
        tariff = self._by_resource(x)[:, :, PRICE, None] / self.mean_weight
        return weight * (1.0 - waiting) - tariff

    def bids(self, x: torch.Tensor, gain: torch.Tensor) -> torch.Tensor:
        """Return the share of what is pending that is taken at each price (n, P * R)."""
        pending = self._by_resource(x)[:, :, [NEW, WAITING]].sum(2) / self.queue_unit  # (n, R)
        taken = served(gain[:, None], self.prices[:, None], pending[:, None])  # (n, P, R)
        return (taken / pending.clamp(min=1e-6)[:, None]).clamp(0.0, 1.0).flatten(1)

    def _by_resource(self, x: torch.Tensor) -> torch.Tensor:
        """Return what observations (n, F) say of each resource (n, R, C)."""
        resources = x[:, : PARTIAL_PER_RESOURCE * self.num_resources]
        return resources.unflatten(1, (PARTIAL_PER_RESOURCE, self.num_resources)).transpose(1, 2)


class BesideOthers(nn.Module):
    """Lets a network that reads rows of entities see each resource beside the agent's others."""

    def __init__(self, torso: Any) -> None:
        """``torso`` maps rows of entities (n, R, S + 1), the own one first, to features (n, H)."""
        super().__init__()
        self.torso = torso
        self.output_size = torso.output_size

    def forward(self, seen: torch.Tensor) -> torch.Tensor:
        """Map what is seen of R resources (..., R, S) to features of each (..., R, H)."""
        resources = torch.arange(seen.shape[-2], device=seen.device)
        order = (resources[:, None] + resources) % len(resources)  # each begins with itself
        entities = nn.functional.pad(seen[..., order, :], (0, 1), value=1.0)  # (..., R, R, S + 1)
        return self.torso(entities.flatten(0, -3)).unflatten(0, seen.shape[:-1])


def served(gain: torch.Tensor, price: torch.Tensor, pending: torch.Tensor) -> torch.Tensor:
    """Return what is served (...) of queues with so much ``pending`` (...), in units of the queue.

    Args:
        gain: (..., L + 1) of a unit that is served instead of waiting, at each length of the queue.
        price: (...) of a unit.
        pending: (...).
    """
    share = torch.sigmoid((gain - price[..., None]) / _SOFT)  # (..., L + 1) at each length
    between = torch.cat([(share[..., :-2] + share[..., 1:-1]) / 2.0, share[..., -1:]], -1)  # (..., L)
    steps = torch.arange(LENGTHS, dtype=pending.dtype, device=pending.device)
    beyond = pending[..., None] - steps
    each = torch.cat([beyond[..., :-1].clamp(0.0, 1.0), beyond[..., -1:].clamp(min=0.0)], -1)
    return (between * each).sum(-1)
