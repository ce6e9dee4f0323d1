"""Division of a contested resource among the agents that claim it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np

from camac_dra.environment.allocation import STRATEGIES, allocate
from camac_dra.utils.errors import AllocationError, ResourceError, check_list, check_number, check_one_of

Conflict = tuple[str, str, float, float]
"""(agent, resource, requested amount, weight of the agent)."""
_CLAIM = "(agent_id, resource_id, requested, weight)"


class ConflictResolver:
    """Divides contested resources using a mechanism from `camac_dra.environment.allocation`.

    A grant never exceeds its request, and the total never exceeds the capacity (within a relative tolerance
    of 1e-9). The `first_come` mechanism serves the claims in the order in which they are listed. Not
    thread-safe.

    Attributes:
        strategy: name of the allocation mechanism.
    """

    def __init__(
        self,
        strategy: str = "weighted_random",
        capacity: float | Mapping[str, float] | None = None,
        *,
        seed: int | None = None,
    ) -> None:
        """Create a resolver.

        Args:
            strategy: one of the names returned by `get_available_strategies`.
            capacity: one capacity for all resources, or a mapping from resource name to capacity. If None,
                each resource's capacity is the largest amount that any one agent requests. For example,
                requests for 2 and 5 compete for a capacity of 5. With `weighted_random`, a random draw
                then decides which agents are served.
            seed: seed for `weighted_random`; None gives different draws in every run.

        Raises:
            AllocationError: the strategy is unknown.
            ResourceError: a capacity is negative or NaN.
        """
        self.strategy: str = check_one_of("strategy", strategy, STRATEGIES, AllocationError)
        self._capacity = capacity
        for amount in capacity.values() if isinstance(capacity, Mapping) else [capacity or 0.0]:
            check_number("capacity", amount, ResourceError, least=0.0, of="an amount")
        self._rng = np.random.default_rng(seed)

    def get_available_strategies(self) -> list[str]:
        """Return the names of the allocation mechanisms that can be passed as ``strategy``."""
        return list(STRATEGIES)

    def resolve(self, conflicts: Sequence[Conflict]) -> dict[str, float]:
        """Divide one resource among the agents that claim it.

        Args:
            conflicts: the claims, each as (agent ID, resource ID, requested amount, agent weight).

        Returns:
            The amount granted to each agent, in the order of the claims. Empty if there are no claims.

        Raises:
            AllocationError: the claims name several resources (use `resolve_all`), an agent appears twice, or
                an amount or weight is out of range.
            ResourceError: ``capacity`` is a mapping with no entry for the resource.
        """
        claims = _parse_claims(conflicts)
        if not claims:
            return {}
        agents, resources, requests, weights = zip(*claims, strict=True)
        if len(set(resources)) > 1 or len(set(agents)) < len(agents):
            raise AllocationError(
                "conflicts must all name the same resource, and each agent may appear only once, got "
                f"{conflicts}. Use resolve_all for several resources"
            )
        amounts = np.array(requests)[:, None]  # (N, 1)
        capacity = [self._capacity_of(resources[0], max(requests))]
        granted = allocate(amounts, capacity, self.strategy, weights=np.array(weights), rng=self._rng)
        return dict(zip(agents, granted[:, 0].tolist(), strict=True))

    def resolve_all(self, conflicts: Sequence[Conflict]) -> dict[str, dict[str, float]]:
        """Divide several resources, each independently of the others.

        Args:
            conflicts: the claims, each as (agent ID, resource ID, requested amount, agent weight).

        Returns:
            The granted amounts, by resource and then by agent.

        Raises:
            AllocationError: an agent claims a resource twice, or an amount or weight is out of range.
            ResourceError: ``capacity`` is a mapping with no entry for one of the resources.
        """
        claims = _parse_claims(conflicts)
        resources = dict.fromkeys(claim[1] for claim in claims)
        return {name: self.resolve([claim for claim in claims if claim[1] == name]) for name in resources}

    def _capacity_of(self, resource: str, largest: float) -> float:
        """Return a resource's capacity.

        If the resolver was created without a capacity, the result is ``largest``, the largest amount that any
        one agent requests.
        """
        if not isinstance(self._capacity, Mapping):
            return largest if self._capacity is None else float(self._capacity)
        return float(self._capacity[check_one_of("resource", resource, self._capacity, ResourceError)])


def _parse_claims(conflicts: Sequence[Conflict]) -> list[Conflict]:
    return [
        _parse_claim(conflict) for conflict in check_list("conflicts", conflicts, _CLAIM, AllocationError)
    ]


def _parse_claim(conflict: Conflict) -> Conflict:
    """Validate a claim, which is a tuple (agent ID, resource ID, requested amount, agent weight).

    Returns the same tuple, with the amount and the weight converted to floats.
    """
    try:
        agent, resource, requested, weight = conflict
        requested = float(requested)
        weight = float(weight)
        valid = isinstance(agent, str) and isinstance(resource, str)
    except (TypeError, ValueError):
        valid = False
    if not valid:
        raise AllocationError(f"each conflict must be a tuple {_CLAIM}, got {conflict!r}")
    if not (0.0 <= requested <= 1e100 and 1e-100 <= weight <= 1e100):
        rule = "the requested amount must be from 0 to 1e100, and the weight from 1e-100 to 1e100"
        raise AllocationError(f"invalid conflict {conflict!r}: {rule}")
    return agent, resource, requested, weight
