"""What a step is worth to each agent: what is served, less its price, less what waits and what is lost.

Axes, always in this order: B parallel copies, N agents, R resources.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.state import Outcome
from camac_dra.utils.schema.environment import EnvironmentConfig


@dataclass(frozen=True)
class Objective:
    """Coefficients of the objective over one batch of episodes, per unit of the resources."""

    served: np.ndarray  # (B, N, R) value of a unit served
    waiting: np.ndarray  # (B, N, R) cost of a unit that waits for a step
    lost: np.ndarray  # (B, N, R) cost of a unit lost
    price: np.ndarray  # (1, N, R) of a granted unit, times the price of a `Constraints.unit`
    defers: bool = False  # whether what waits counts as served already, see `deferring`

    @classmethod
    def of(cls, weights: np.ndarray, constraints: Constraints, config: EnvironmentConfig) -> Objective:
        """Prepare for agents with these ``weights`` (B, N), averaged over resources."""
        per_unit = 1.0 / (constraints.unit * len(constraints.unit))  # (R,)
        scale = np.tile(per_unit, (1, weights.shape[1], 1))  # (1, N, R), multiplied faster than (R,)
        worth = weights[..., None] * scale  # (B, N, R)
        return cls(worth, worth * config.holding_cost, worth * config.loss_cost, scale)

    def deferring(self, weights: np.ndarray, price: float) -> Objective:
        """Return the objective in which what waits counts as served already, later, at ``price`` per fair
        share.

        A unit that is served now then earns what it saves over that price, and one that is lost costs what it
        would have earned besides. Without discounting, the difference is a potential of the queues (Ng,
        Harada and Russell 1999): which requests are best stays the same, up to what still waits at the end,
        but what they are worth shows at once. With a discount factor gamma below 1, waiting units earn
        interest besides: 1 - gamma of their worth over the price in every step. That makes agents more
        patient than gamma alone would. Agents whose units are worth less than the price gain nothing by
        serving them later.
        """
        due = np.maximum(weights - price, 0.0)[..., None] * self.price  # (B, N, R)
        return replace(self, served=self.served - due, lost=self.lost + due, defers=bool(due.any()))

    def service(self) -> Objective:
        """Return the objective of those who do not pay."""
        return replace(self, price=np.zeros_like(self.price))

    def cost(self) -> Objective:
        """Return the objective in which nothing counts but the price of what is granted."""
        nothing = np.zeros_like(self.served)
        return replace(self, served=nothing, waiting=nothing, lost=nothing)

    def values(self, price: np.ndarray, grants: np.ndarray, outcome: Outcome) -> np.ndarray:
        """Return each agent's value (B, N) of grants (B, N, R) at the ``price`` of `Offer`."""
        return self.total(self.by_resource(price, grants, outcome))

    def by_resource(self, price: np.ndarray, grants: np.ndarray, outcome: Outcome) -> np.ndarray:
        """Return what each resource contributes (B, N, R) to `values`."""
        if outcome.served is grants:  # nothing is lost on the way
            value = (self.served - price * self.price) * grants
        else:
            value = self.served * outcome.served
            value -= price * self.price * grants
        if self._costs[0]:
            value -= self.waiting * outcome.waiting
        if self._costs[1]:
            value -= self.lost * outcome.lost
        return value

    def total(self, values: np.ndarray) -> np.ndarray:
        """Return the sum over resources (B, N) of values (B, N, R)."""
        return values @ self._ones

    @cached_property
    def served_over_waiting(self) -> np.ndarray:
        """(B, N, R) what a unit gains that is served instead of waiting."""
        return self.served + self.waiting

    @cached_property
    def lost_over_waiting(self) -> np.ndarray:
        """(B, N, R) what a unit costs that is lost instead of waiting, negative where that is cheaper."""
        return self.lost - self.waiting

    @cached_property
    def losing_matters(self) -> bool:
        """Whether it makes a difference if units are lost or wait."""
        return bool(self.lost_over_waiting.any())

    @cached_property
    def _costs(self) -> tuple[bool, bool]:
        """Whether waiting costs anything, and whether losing does; with many resources that saves time."""
        return bool(self.waiting.any()), bool(self.lost.any())

    @cached_property
    def _ones(self) -> np.ndarray:
        """(R,) whose product with an array is its sum over resources, faster."""
        return np.ones(self.price.shape[2])


def drawn_weights(config: EnvironmentConfig, rng: np.random.Generator, copies: int) -> np.ndarray:
    """Return the agents' weights (B, N) of one episode in each of B ``copies``."""
    if config.weights is not None:
        return np.tile(np.asarray(config.weights, float), (copies, 1))
    size = (copies, config.num_agents)
    values, likely = config.drawn_weights
    return rng.choice(values, p=likely, size=size)
