"""Who gets how much of what several agents claim."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np

from camac_dra.environment.allocation import STRATEGIES, allocate
from camac_dra.utils.errors import AllocationError, ResourceError, check_list, check_number, check_one_of

Conflict = tuple[str, str, float, float]
"""(agent, resource, requested amount, weight of the agent)."""
_CLAIM = "(agent_id, resource_id, requested, weight)"


class ConflictResolver:
    """Shares a contested resource by one of the mechanisms of `camac_dra.environment.allocation`.

    Grants never exceed the request, and never the capacity (to a relative 1e-9). The order of the conflicts
    is the order of arrival, which `first_come` goes by. Not safe for use by several threads at once.

    Attributes:
        strategy: name of the mechanism in force.
    """

    def __init__(
        self,
        strategy: str = "weighted_random",
        capacity: float | Mapping[str, float] | None = None,
        *,
        seed: int | None = None,
    ) -> None:
        """Resolve by ``strategy``.

        Args:
            strategy: one of `get_available_strategies`.
            capacity: what there is of every resource, or of each by name. None: the contested lot is the
                largest single claim, so that `weighted_random` is a lottery for it.
            seed: of the draws of `weighted_random`; None draws afresh in every run.

        Raises:
            AllocationError: an unknown strategy.
            ResourceError: a capacity that is negative or NaN.
        """
        self.strategy: str = check_one_of("strategy", strategy, STRATEGIES, AllocationError)
        self._capacity = capacity
        for amount in capacity.values() if isinstance(capacity, Mapping) else [capacity or 0.0]:
            check_number("capacity", amount, ResourceError, least=0.0, of="an amount")
        self._rng = np.random.default_rng(seed)

    def get_available_strategies(self) -> list[str]:
        """Return the names of all mechanisms."""
        return list(STRATEGIES)

    def resolve(self, conflicts: Sequence[Conflict]) -> dict[str, float]:
        """Return how much each agent gets, for claims to one resource; nobody's claim gives an empty dict.

        Raises:
            AllocationError: claims to several resources (`resolve_all` takes those), an agent twice, or an
                amount or weight out of range.
            ResourceError: the capacity of the resource is not known.
        """
        claims = _parse_claims(conflicts)
        if not claims:
            return {}
        agents, resources, requests, weights = zip(*claims, strict=True)
        if len(set(resources)) > 1 or len(set(agents)) < len(agents):
            raise AllocationError(
                f"conflicts must be about one resource (several: resolve_all), and name each agent once, "
                f"got {conflicts}"
            )
        amounts = np.array(requests)[:, None]  # (N, 1)
        capacity = [self._capacity_of(resources[0], max(requests))]
        granted = allocate(amounts, capacity, self.strategy, weights=np.array(weights), rng=self._rng)
        return dict(zip(agents, granted[:, 0].tolist(), strict=True))

    def resolve_all(self, conflicts: Sequence[Conflict]) -> dict[str, dict[str, float]]:
        """Return by resource how much each agent gets of it; every resource is shared by itself.

        Raises as `resolve` does.
        """
        claims = _parse_claims(conflicts)
        resources = dict.fromkeys(claim[1] for claim in claims)
        return {name: self.resolve([claim for claim in claims if claim[1] == name]) for name in resources}

    def _capacity_of(self, resource: str, largest: float) -> float:
        """Return what there is to share of a resource."""
        if not isinstance(self._capacity, Mapping):
            return largest if self._capacity is None else float(self._capacity)
        return float(self._capacity[check_one_of("resource", resource, self._capacity, ResourceError)])


def _parse_claims(conflicts: Sequence[Conflict]) -> list[Conflict]:
    return [
        _parse_claim(conflict) for conflict in check_list("conflicts", conflicts, _CLAIM, AllocationError)
    ]


def _parse_claim(conflict: Conflict) -> Conflict:
    """Return a conflict that is well-formed, or say what is wrong with it."""
    try:
        agent, resource, requested, weight = conflict
        requested, weight = float(requested), float(weight)
        valid = isinstance(agent, str) and isinstance(resource, str)
    except (TypeError, ValueError):
        valid = False
    if not valid:
        raise AllocationError(f"a conflict must be {_CLAIM}, got {conflict!r}")
    if not (0.0 <= requested <= 1e100 and 1e-100 <= weight <= 1e100):
        rule = "finite numbers from 0 up and above 0"
        raise AllocationError(f"requested and weight of a conflict must be {rule}, got {conflict!r}")
    return agent, resource, requested, weight
