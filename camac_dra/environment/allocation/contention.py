"""Resolves conflicts between requests that exceed a capacity.

Contention wastes part of an overloaded capacity. An allocation mechanism divides the remaining capacity
among the agents.

Axes, always in this order: B environments, N agents, R resources, K capacity groups.
"""

from dataclasses import dataclass

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.custom import CustomAuction, CustomMechanism
from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.allocation.interface import get_mechanism, is_deterministic, load_mechanism
from camac_dra.environment.allocation.serving import in_whole_units, lottery


@dataclass(slots=True)
class Resolution:
    """The outcome of one step's allocation: each agent's grants and the load on each capacity group."""

    load: np.ndarray  # (B, K, R) total requests / capacity; 0 if the group does not bind
    overload: np.ndarray  # (B, K, R) share by which the load exceeds the capacity
    share: np.ndarray  # (B, K, R) fraction of each request that proportional sharing grants at this load
    grants: np.ndarray  # (B, N, R)


class ContentionModel:
    """Turns requests into grants, using the configured contention losses and allocation mechanism.

    Attributes:
        mechanism: the name of the allocation mechanism, or a user's function or `ConflictResolver`.
        contention: how much capacity is wasted when the requests exceed it. For example, with a value of 0.5,
            requests that are 20% above a capacity waste 10% of that capacity.
        floor: the fraction of a capacity that remains usable, however large the requests are.
        whole: indices of the resources that are granted in whole units.
    """

    def __init__(self, config: EnvironmentConfig, constraints: Constraints) -> None:
        """Set up the allocation mechanism that ``config`` selects.

        A user-defined mechanism is validated by calling it on sample requests.
        """
        self.groups = constraints.groups
        self.floor = config.contention_floor
        self.whole = [config.resource_index(name) for name in config.whole_units]
        self._nominal = constraints.capacity[None]  # (1, K, R)
        self._nominal_inverse = _inverse(self._nominal)
        self.contention = config.contention
        self.mechanism = load_mechanism(config.mechanism)
        self.is_random = not is_deterministic(self.mechanism)
        # The lottery is drawn once per step, so that counterfactual steps use the same order.
        in_order = "first_come" if self.mechanism == "weighted_random" else self.mechanism
        self._allocate = get_mechanism(in_order, (config.agent_ids, config.resource_ids))
        if isinstance(self._allocate, CustomMechanism):
            if config.has_custom_auction:
                self._allocate = CustomAuction(self._allocate.resolve)
            access = 1.0 if constraints.access is None else constraints.access
            sample = 2.0 * constraints.fair_share * access
            self._allocate.validate(sample[None], self._nominal, self.groups)
            sample[1:2] = 0.0  # catch functions that divide by a zero request
            self._allocate.validate(sample[None], self._nominal, self.groups)
        # The fast path reuses the loads instead of summing them again. It needs non-zero capacities.
        self._fast_path = (
            self.mechanism == "proportional" and bool((self._nominal >= SMALLEST).all()) and not self.whole
        )

    def order(
        self, offered: np.ndarray | None, weights: np.ndarray, rng: np.random.Generator
    ) -> np.ndarray | None:
        """Return the order (B, N) in which agents are served in this step.

        ``offered`` is the order that the caller proposes, or None. It is returned unchanged, unless the
        allocation mechanism is a lottery. A lottery draws a random order instead.
        """
        return lottery(rng, weights.shape, weights) if self.is_random else offered

    def resolve(
        self,
        requests: np.ndarray,
        capacity: np.ndarray | None,
        weights: np.ndarray,
        order: np.ndarray | None,
        max_request: np.ndarray | None = None,
        *,
        in_advance: bool = False,
    ) -> Resolution:
        """Resolve requests (B, N, R) into grants.

        ``capacity`` has shape (B or 1, K, R); None selects the nominal capacity. ``max_request`` has shape
        (B, N, R). With ``in_advance``, agents submit only their grants, so no capacity is overloaded.
        """
        load = self.groups.load(requests) * self.inverse(capacity)  # (B, K, R)
        overload = np.zeros_like(load) if in_advance else np.maximum(load, 1.0) - 1.0
        share = self.granted_share_at(load)
        if capacity is None and self._fast_path:
            return Resolution(load, overload, share, requests * self.groups.min_or_default(share, 1.0))
        usable = np.maximum(1.0 - self.contention * overload, self.floor)
        available = usable * (self._nominal if capacity is None else capacity)
        grants = self._allocate(
            requests, available, self.groups, weights=weights, order=order, most=max_request
        )
        if (whole := self.whole) and self.mechanism not in ("whole", "highest_bid"):
            grants = np.array(grants)
            wanted = grants if isinstance(self._allocate, CustomAuction) else requests  # bids are no amounts
            grants[..., whole] = in_whole_units(
                grants[..., whole], wanted[..., whole], available[..., whole], self.groups
            )
        if in_advance:
            load, share = self.groups.load(grants) * self.inverse(capacity), np.ones_like(share)
        return Resolution(load, overload, share, grants)

    def inverse(self, capacity: np.ndarray | None) -> np.ndarray:
        """Return 1 / capacity (B or 1, K, R): 0 for an infinite capacity, and very large for a zero one."""
        return self._nominal_inverse if capacity is None else _inverse(capacity)

    def granted_share_at(self, load: np.ndarray) -> np.ndarray:
        """Return the fraction of each request that is granted under proportional sharing.

        ``load`` is the sum of a group's requests, divided by the group's capacity.
        """
        filled = np.maximum(load, 1.0)
        share = filled - 1.0
        share *= -self.contention
        share += 1.0
        np.maximum(share, self.floor, out=share)
        share /= filled
        return share


def _inverse(capacity: np.ndarray) -> np.ndarray:
    return 1.0 / np.maximum(capacity, SMALLEST)
