"""Division of a contested resource among the agents that claim it."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np

from camac_dra.config.schema.resolver import Conflict, Resolver
from camac_dra.environment.allocation import STRATEGIES, allocate, get_mechanism
from camac_dra.environment.allocation.claims import ClaimMechanism
from camac_dra.environment.allocation.interface import load_mechanism
from camac_dra.utils.customisation import Default, overridden_methods, warn_if_nothing_is_overridden
from camac_dra.utils.errors import AllocationError, ResourceError, check_list, check_number, check_one_of
from camac_dra.utils.logger import warn_once

__all__ = ["Conflict", "ConflictResolver"]

_CLAIM = "(agent_id, resource_id, requested, weight)"
_WEIGHTED_RANDOM = Default("weighted_random")


class ConflictResolver(Resolver):
    """Divides contested resources using a mechanism from `camac_dra.environment.allocation`.

    A grant never exceeds its request, and the total never exceeds the capacity (within a relative tolerance
    of 1e-9). The `first_come` mechanism serves the claims in the order in which they are listed. Not
    thread-safe.

    A resolver also serves as ``environment.mechanism``, in RLlib's `ConflictResolution` and in a `Protocol`.
    A subclass's `resolve` is then called in every step, for each resource and capacity group with claims, and
    `capacity_for` gives the environment's capacity. Equal claims must give equal grants, since a step may be
    simulated several times. Grants above a request or a capacity are scaled down.

    Attributes:
        strategy: the name of the allocation mechanism, or the user's function or resolver.
    """

    _capacity: float | Mapping[str, float] | None = None
    _rng: np.random.Generator | None = None

    def __init__(
        self,
        strategy: str | Callable[..., Any] = _WEIGHTED_RANDOM,
        capacity: float | Mapping[str, float] | None = None,
        *,
        seed: int | None = None,
    ) -> None:
        """Create a resolver.

        Args:
            strategy: one of the names returned by `get_available_strategies`, or any other value of
                ``environment.mechanism``, such as a function or another resolver.
            capacity: one capacity for all resources, or a mapping from resource name to capacity. If None,
                each resource's capacity is the largest amount that any one agent requests. For example,
                requests for 2 and 5 compete for a capacity of 5. With `weighted_random`, a random draw
                then decides which agents are served.
            seed: seed for `weighted_random`; None gives different draws in every run. An environment
                draws from its own seed instead, so that evaluations repeat.

        Raises:
            AllocationError: the strategy is unknown.
            ResourceError: a capacity is negative or NaN.
        """
        class_strategy = type(self).strategy  # a subclass may name another
        if strategy is _WEIGHTED_RANDOM and isinstance(class_strategy, str):
            strategy = class_strategy
        self.strategy = load_mechanism(strategy)
        if not callable(self.strategy) and self.strategy not in STRATEGIES:
            check_one_of("strategy", self.strategy, self.get_available_strategies(), AllocationError)
        self._capacity = capacity
        for amount in capacity.values() if isinstance(capacity, Mapping) else [capacity or 0.0]:
            check_number("capacity", amount, ResourceError, least=0.0, of="an amount")
        self._rng = np.random.default_rng(seed)

    def __call__(self, requests: np.ndarray, capacity: np.ndarray, groups: Any, **extras: Any) -> np.ndarray:
        """Return the grants (B, N, R), as the `Mechanism` that this resolver stands for."""
        mechanism = ClaimMechanism(self, None) if self._has_own_code else get_mechanism(self.strategy)
        return mechanism(requests, capacity, groups, **{"rng": self._rng, **extras})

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
        capacity = [self.capacity_for(claims)]
        strategy = self.strategy
        if callable(strategy):  # another resolver must see these IDs
            strategy = get_mechanism(strategy, (agents, resources[:1]))
        rng = self._step_rng or self._rng
        granted = allocate(amounts, capacity, strategy, weights=np.array(weights), rng=rng)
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
        by_resource: dict[str, list[Conflict]] = {}
        for claim in _parse_claims(conflicts):
            by_resource.setdefault(claim[1], []).append(claim)
        return {name: self.resolve(claims) for name, claims in by_resource.items()}

    def capacity_for(self, conflicts: Sequence[Conflict]) -> float:
        """Return the capacity that these claims on one resource compete for.

        Without a ``capacity``, it is the largest amount that any one agent requests.

        Raises:
            ResourceError: ``capacity`` is a mapping with no entry for the resource.
        """
        capacity = self._step_capacity or self._capacity
        if isinstance(capacity, Mapping):
            resource = conflicts[0][1]
            if resource not in capacity:  # the check takes time in proportion to the resources
                check_one_of("resource", resource, capacity, ResourceError)
            return float(capacity[resource])
        return float(max(claim[2] for claim in conflicts) if capacity is None else capacity)

    @property
    def _has_own_code(self) -> bool:
        return bool(overridden_methods(self, ConflictResolver, ("resolve", "resolve_all", "capacity_for")))

    def _as_mechanism(self) -> str | Callable[..., Any]:
        if overridden_methods(self, ConflictResolver, ["__call__"]):
            return self.__call__
        warn_if_nothing_is_overridden(type(self), ConflictResolver)
        if self._capacity is not None:
            warn_once(
                f"{type(self).__name__}: capacity applies only if you call resolve() yourself. In an "
                "environment, the environment's capacities are divided"
            )
        return self if self._has_own_code else self.strategy


def _parse_claims(conflicts: Sequence[Conflict]) -> list[Conflict]:
    return [
        _parse_claim(conflict) for conflict in check_list("conflicts", conflicts, _CLAIM, AllocationError)
    ]


def _parse_claim(conflict: Conflict) -> Conflict:
    """Validate a claim (agent ID, resource ID, amount, weight), and return it with floats for numbers."""
    try:
        agent, resource, requested, weight = conflict
        requested = float(requested)
        weight = float(weight)
        valid = isinstance(agent, str) and isinstance(resource, str)
    except TypeError, ValueError:
        valid = False
    if not valid:
        raise AllocationError(f"each conflict must be a tuple {_CLAIM}, got {conflict!r}")
    if not (0.0 <= requested <= 1e100 and 1e-100 <= weight <= 1e100):
        rule = "the requested amount must be from 0 to 1e100, and the weight from 1e-100 to 1e100"
        raise AllocationError(f"invalid conflict {conflict!r}: {rule}")
    return agent, resource, requested, weight
