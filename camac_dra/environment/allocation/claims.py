"""Runs a `ConflictResolver` subclass, which divides lists of claims, as a mechanism on arrays.

Axes: B environments, N agents, R resources, K capacity groups.
"""

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any

import numpy as np

from camac_dra.config.schema.resolver import Resolver
from camac_dra.environment.allocation.custom import CustomMechanism
from camac_dra.environment.allocation.groups import FloatArray, Groups, IndexArray
from camac_dra.utils.logger import warn_once

_SAMPLE_CALLS = 3
Names = tuple[Sequence[str], Sequence[str]]
"""The IDs of the N agents and of the R resources."""


class ClaimMechanism(CustomMechanism):
    """Wraps a `Resolver` as a `Mechanism` whose grants never exceed the requests or capacities."""

    def __init__(self, resolver: Resolver, names: Names | None) -> None:
        super().__init__(_ClaimFunction(resolver, names))

    def validate(self, requests: FloatArray, capacity: FloatArray, groups: Groups) -> None:
        """Raise `ConfigurationError` if the resolver fails on sample requests, or returns invalid grants.

        Limits are not checked, since the claims do not show the capacity.
        """
        order = np.zeros(requests.shape[:2])
        first, *others = (self(requests, capacity, groups, order=order) for _ in range(_SAMPLE_CALLS))
        if not np.allclose(first, others):
            warn_once(
                f"environment.mechanism: {self.name} gave different grants for equal claims. A step may be "
                "simulated several times, so rewards and logged grants can disagree with the applied ones"
            )


class _ClaimFunction:
    """Calls the resolver once per environment and group. An agent in several groups gets its least grant."""

    def __init__(self, resolver: Resolver, names: Names | None) -> None:
        self._resolver = resolver
        self._names = names
        self.__qualname__ = f"{type(resolver).__qualname__}.resolve"
        self.call_text = f"{self.__qualname__}(conflicts)"

    def __call__(
        self,
        requests: FloatArray,
        capacity: FloatArray,
        groups: Groups,
        weights: FloatArray,
        order: FloatArray | None,
    ) -> FloatArray:
        grants = np.full(requests.shape, np.inf)
        capacity = np.broadcast_to(capacity, (len(requests), *capacity.shape[1:]))
        is_lottery = self._resolver._is_lottery
        for env in range(len(requests)):
            rng = None
            if is_lottery and order is not None:  # seeded by the step, so that a repeated call agrees
                rng = np.random.default_rng(order[env].view(np.uint32))
            for group, (start, end) in enumerate(pairwise(groups.starts)):
                agents = groups.pair_agents[start:end]
                if order is not None and not is_lottery:
                    agents = agents[np.argsort(order[env, agents], kind="stable")]
                granted = self._resolve(agents, requests[env], weights[env], capacity[env, group], rng)
                grants[env, agents] = np.minimum(grants[env, agents], granted)
        return np.where(grants == np.inf, requests, grants)

    def _resolve(
        self,
        agents: IndexArray,
        requests: FloatArray,
        weights: FloatArray,
        capacity: FloatArray,
        rng: np.random.Generator | None,
    ) -> FloatArray:
        """Return the grants (n, R) of a group's n ``agents``; infinite where ``capacity`` (R,) is."""
        agent_ids, resource_ids = self._names or _default_names(*requests.shape)
        limited = np.flatnonzero(np.isfinite(capacity)).tolist()
        claims = [
            (
                agent_ids[agent],
                resource_ids[resource],
                float(requests[agent, resource]),
                float(weights[agent]),
            )
            for resource in limited
            for agent in agents.tolist()
            if requests[agent, resource] > 0.0
        ]
        with self._resolver._with_capacity(dict(zip(resource_ids, capacity.tolist(), strict=True)), rng):
            granted = self._resolver.resolve_all(claims) if claims else {}
        members = [agent_ids[agent] for agent in agents.tolist()]
        grants = np.full((len(agents), len(capacity)), np.inf)
        for resource in limited:
            grants[:, resource] = amounts_of(members, granted.get(resource_ids[resource], {}))
        return grants


def amounts_of(members: Sequence[str], granted: Any) -> list[float]:
    """Return the amount for each of the ``members``, which is 0 if the resolver's result omits it."""
    if not isinstance(granted, Mapping) or granted.keys() - members:
        raise TypeError(f"the result must be a dict of amounts by the claims' agent IDs, got {granted!r}")
    return [granted.get(name, 0.0) for name in members]


def _default_names(num_agents: int, num_resources: int) -> Names:
    return [f"agent_{n}" for n in range(num_agents)], [f"resource_{r}" for r in range(num_resources)]
