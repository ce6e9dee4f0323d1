"""The per-agent objective: the value of served demand, minus its price and the holding and loss costs.

Axes, always in this order: B environments, N agents, R resources.
"""

from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.state import Outcome


@dataclass(frozen=True)
class Objective:
    """The coefficients of the agents' objective in one batch of episodes.

    They give the value of serving one unit of each resource, and the cost of a unit that waits, is lost or
    is granted.
    """

    served: np.ndarray  # (B, N, R) value of a unit served
    waiting: np.ndarray  # (B, N, R) cost of a unit that waits for a step
    lost: np.ndarray  # (B, N, R) cost of a unit lost
    price: np.ndarray  # (1, N, R) cost of a granted unit, per unit of price
    defers: bool = False  # whether waiting demand counts as already served, see `deferring`

    @classmethod
    def of(cls, weights: np.ndarray, constraints: Constraints, config: EnvironmentConfig) -> Objective:
        """Build the objective from the agents' ``weights`` (B, N).

        The coefficients are divided by the number of resources, so that the objective averages over them.
        """
        per_unit = 1.0 / (constraints.unit * len(constraints.unit))  # (R,)
        scale = np.tile(per_unit, (1, weights.shape[1], 1))  # (1, N, R) multiplies faster than (R,)
        unit_value = weights[..., None] * scale  # (B, N, R)
        return cls(unit_value, unit_value * config.holding_cost, unit_value * config.loss_cost, scale)

    def deferring(self, weights: np.ndarray, price: float) -> Objective:
        """Return a shaped objective, which assumes that waiting demand will be served later.

        ``price`` is the assumed price of that later service, for an amount equal to one fair share.

        Serving a unit later would earn a net value: the agent's weight minus ``price``, or zero if that is
        negative. The shaped objective subtracts this net value from the reward for serving a unit, and adds
        it to the cost of losing a unit. Serving a unit now thus earns only its advantage over serving it
        later. An agent whose weight is below ``price`` gains nothing by deferring.

        Without discounting, this is potential-based shaping on the queues (Ng, Harada and Russell 1999). The
        benefit of waiting appears in the reward immediately. The optimal requests are unchanged, apart from
        the effect of the backlog that remains when the episode ends.

        With a discount factor gamma below 1, each waiting unit in effect earns ``1 - gamma`` times its net
        value per step. Agents are therefore more willing to wait than they would be with the same gamma and
        no shaping.
        """
        due = np.maximum(weights - price, 0.0)[..., None] * self.price  # (B, N, R)
        return replace(self, served=self.served - due, lost=self.lost + due, defers=bool(due.any()))

    def service(self) -> Objective:
        """Return a copy in which grants are free, so that only served, waiting and lost demand count."""
        return replace(self, price=np.zeros_like(self.price))

    def cost(self) -> Objective:
        """Return a copy of the objective that counts only the price paid for the granted resources."""
        zeros = np.zeros_like(self.served)
        return replace(self, served=zeros, waiting=zeros, lost=zeros)

    def values(self, price: np.ndarray, grants: np.ndarray, outcome: Outcome) -> np.ndarray:
        """Return each agent's objective value (B, N) for one step's ``grants`` (B, N, R) and ``outcome``."""
        return self.total(self.by_resource(price, grants, outcome))

    def by_resource(self, price: np.ndarray, grants: np.ndarray, outcome: Outcome) -> np.ndarray:
        """Return each resource's contribution (B, N, R) to `values`."""
        if outcome.served is grants:  # no yield loss
            value = (self.served - price * self.price) * grants
        else:
            value = self.served * outcome.served
            if np.count_nonzero(price):
                value -= price * self.price * grants
        if self._has_costs[0]:
            value -= self.waiting * outcome.waiting
        if self._has_costs[1]:
            value -= self.lost * outcome.lost
        return value

    def total(self, values: np.ndarray) -> np.ndarray:
        """Sum per-resource values (B, N, R) over the resources, and return the totals (B, N)."""
        return values @ self._ones if len(self._ones) > 1 else values[..., 0].copy()  # @ is slow if R is 1

    @cached_property
    def served_over_waiting(self) -> np.ndarray:
        """(B, N, R) the gain from serving a unit instead of keeping it waiting."""
        return self.served + self.waiting

    @cached_property
    def lost_over_waiting(self) -> np.ndarray:
        """The cost (B, N, R) of losing a unit of demand, minus that of a step's wait; may be negative."""
        return self.lost - self.waiting

    @cached_property
    def losing_matters(self) -> bool:
        """Whether the cost of losing a unit of demand differs from the cost of keeping the unit waiting."""
        return bool(self.lost_over_waiting.any())

    @cached_property
    def _has_costs(self) -> tuple[bool, bool]:
        """Two flags: whether waiting demand has a cost, and whether lost demand has a cost.

        `by_resource` skips the term for a cost that is zero, which saves time when there are many resources.
        """
        return bool(self.waiting.any()), bool(self.lost.any())

    @cached_property
    def _ones(self) -> np.ndarray:
        """A vector of ones (R,); multiplying by it is faster than summing over resources."""
        return np.ones(self.price.shape[2])


def drawn_weights(config: EnvironmentConfig, rng: np.random.Generator, num_envs: int) -> np.ndarray:
    """Return the agents' weights (B, N) for new episodes: ``config.weights`` if set, or else random ones."""
    if config.weights is not None:
        return np.tile(np.asarray(config.weights, float), (num_envs, 1))
    size = (num_envs, config.num_agents)
    values, probabilities = config.drawn_weights
    return rng.choice(values, p=probabilities, size=size)
