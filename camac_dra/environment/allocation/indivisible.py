"""All-or-nothing allocation: an agent gets every resource that it claims, or gives way.

A mechanism puts the agents in line, and each goes ahead if its claim fits. Time grows with the number of
claims, except with a user's function of arrays.

Axes: N agents, R resources.
"""

import math
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from camac_dra.config.schema.resolver import Resolver
from camac_dra.environment.allocation.claims import amounts_of
from camac_dra.environment.allocation.custom import CustomMechanism, resolver_errors
from camac_dra.environment.allocation.groups import Groups
from camac_dra.environment.allocation.serving import lottery
from camac_dra.utils.names import canonical_name

BY_ARRIVAL = ("first_come", "whole")  # the mechanisms that read no weights
_SLACK = 1.0 + 1e-7  # of a capacity, for amounts in float32
_GRANT_SLACK = 1.0 + 1e-4  # of the grants of a user's resolver, which may round them down
_DECIMALS = 9  # of a granted share, so that rounding errors break no tie

type Claim = Mapping[Hashable, float]  # amounts by resource
type Claims = Mapping[int, Claim]  # by agent index
type Load = defaultdict[Hashable, float]


@dataclass
class Arbitration:
    """The claims of one step.

    Attributes:
        claims: positive amounts, for the agents that claim anything, in their order of arrival.
        capacity: of every resource.
        yield_claim: returns an agent's claim after it has given way.
        agent_ids: N names.
        weights: (N,) positive.
        rng: draws the lottery that breaks all ties, with chances in proportion to the weights.
    """

    claims: Claims
    capacity: Claim
    yield_claim: Callable[[int], Claim]
    agent_ids: Sequence[str]
    weights: np.ndarray
    rng: np.random.Generator

    def losers(self, mechanism: str | Callable[..., Any]) -> Collection[int]:
        """Return the agents that give way under a result of `load_mechanism`.

        A capacity is exceeded only where giving way would not help, because the yield claims are as large.
        No loser's claim fits what is left, unless a user's resolver keeps capacity back or refuses the agent.

        Raises:
            ConfigurationError: a user's resolver fails, or returns invalid grants.
        """
        if isinstance(mechanism, str):
            return _Admission(self.claims, self.capacity, self.yield_claim).losers(self._order_for(mechanism))
        grants = self._grants(mechanism, self.claims)
        shares = {agent: _least_share(grants[agent], claim) for agent, claim in self.claims.items()}

        def is_allowed(agent: int) -> bool:
            """Ask again about an agent that lost to one that gives way for another resource."""
            alone = {agent: self.claims[agent]}
            return bool(shares[agent] or _least_share(self._grants(mechanism, alone)[agent], alone[agent]))

        granted = total_of(grants.values())
        admission = _Admission(self.claims, self.capacity, self.yield_claim, granted, is_allowed)
        return admission.losers(self._order(lambda agent: -shares[agent]))

    def _order_for(self, strategy: str) -> list[int]:
        """Return the agents in the order in which a built-in mechanism would meet their claims in full."""
        if strategy in BY_ARRIVAL:
            return list(self.claims)
        weights = self.weights
        load = total_of(self.claims.values())
        counted = load if strategy == "drf" else exceeded(load, self.capacity)

        def size(agent: int) -> float:
            claim = self.claims[agent]
            return max((claim[name] / self.capacity[name] for name in claim if name in counted), default=0.0)

        match strategy:
            case "priority":
                return self._order(lambda agent: -weights[agent])
            case "highest_bid":
                return self._order(lambda agent: -size(agent))
            case "equal" | "max_min" | "drf":
                return self._order(size)
            case "weighted_max_min" | "proportional_fair":
                return self._order(lambda agent: size(agent) / weights[agent])
        assert strategy in ("proportional", "weighted_random")
        return self._order(lambda agent: 0.0)

    def _order(self, rank: Callable[[int], float]) -> list[int]:
        tickets = lottery(self.rng, self.weights.shape, self.weights).tolist()
        return sorted(self.claims, key=lambda agent: (rank(agent), tickets[agent]))

    def _grants(self, resolver: Callable[..., Any], claims: Claims) -> Claims:
        """Return a user's resolver's amounts for each of the ``claims``, at most those claimed."""
        if isinstance(resolver, Resolver):
            return self._grants_of_resolver(resolver, claims)
        columns = {resource: column for column, resource in enumerate(total_of(claims.values()))}
        requests = np.zeros((1, len(self.weights), len(columns)))  # (1, N, R)
        order = np.full(requests.shape[:2], float(len(claims)))
        for position, (agent, claim) in enumerate(claims.items()):
            order[0, agent] = position
            requests[0, agent, [columns[resource] for resource in claim]] = list(claim.values())
        capacity = np.array([[[self.capacity[resource] for resource in columns]]])
        groups = Groups.from_membership(np.ones(order.shape))
        (grants,) = CustomMechanism(resolver)(
            requests, capacity, groups, weights=self.weights[None], order=order
        )
        return {
            agent: {name: grants[agent, columns[name]] for name in claim} for agent, claim in claims.items()
        }

    def _grants_of_resolver(self, resolver: Resolver, claims: Claims) -> Claims:
        claimants = _claimants(claims, claims)
        names = {resource: canonical_name(resource) for resource in claimants}
        conflicts = [
            (self.agent_ids[agent], names[resource], claims[agent][resource], float(self.weights[agent]))
            for resource, agents in claimants.items()
            for agent in agents
        ]
        capacity = {name: self.capacity[resource] for resource, name in names.items()}
        grants: dict[int, dict[Hashable, float]] = {agent: {} for agent in claims}
        call = f"{type(resolver).__qualname__}.resolve(conflicts)"
        with resolver_errors(call), resolver._with_capacity(capacity, self.rng):
            granted = resolver.resolve_all(conflicts)
            for resource, agents in claimants.items():
                amounts = amounts_of(
                    [self.agent_ids[agent] for agent in agents], granted.get(names[resource], {})
                )
                for agent, amount in zip(agents, amounts, strict=True):
                    if not 0.0 <= amount < math.inf:
                        raise ValueError(f"grants must be finite and 0 or more, got {amount:g}")
                    grants[agent][resource] = min(amount, claims[agent][resource])
        return grants


@dataclass
class _Admission:
    """Lets agents go ahead while their claims fit the ``capacity``, and any resolver's total ``grants``."""

    claims: Claims
    capacity: Claim
    yield_claim: Callable[[int], Claim]
    grants: Claim | None = None
    is_allowed: Callable[[int], bool] = lambda agent: True
    _won: Load = field(default_factory=lambda: defaultdict(float))  # by the agents that go ahead
    _held: Load = field(default_factory=lambda: defaultdict(float))  # by the losers' yield claims

    def losers(self, line: list[int]) -> Collection[int]:
        """Serve the agents in ``line``, and return those that give way."""
        held = {agent: self.yield_claim(agent) for agent in line if not self._admit(agent)}
        if any(held.values()):
            claimants = _claimants(line, self.claims)
            self._displace(held, claimants)
            self._readmit(held, claimants, deque(line))
        return held.keys()

    def _admit(self, agent: int) -> bool:
        for resource, amount in self.claims[agent].items():
            granted = math.inf if self.grants is None else self.grants[resource] * _GRANT_SLACK
            if self._won[resource] + amount > granted or not self._fits(resource, amount):
                return False
        if goes_ahead := self.is_allowed(agent):
            _add(self._won, self.claims[agent])
        return goes_ahead

    def _fits(self, resource: Hashable, amount: float = 0.0) -> bool:
        return self._won[resource] + self._held[resource] + amount <= self.capacity[resource] * _SLACK

    def _displace(self, held: dict[int, Claim], claimants: Mapping[Hashable, list[int]]) -> None:
        """Make room for the losers' ``held`` claims. The last winners in line become losers too."""
        untried = defaultdict(list, {resource: list(agents) for resource, agents in claimants.items()})
        pending = list(held.values())
        for claim in pending:
            _add(self._held, claim)
            for resource in claim:
                while untried[resource] and not self._fits(resource):
                    agent = untried[resource].pop()
                    if agent not in held and self._would_free(agent, resource):
                        _add(self._won, self.claims[agent], -1.0)
                        held[agent] = self.yield_claim(agent)
                        pending.append(held[agent])

    def _would_free(self, agent: int, resource: Hashable) -> bool:
        return self.yield_claim(agent).get(resource, 0.0) < self.claims[agent][resource]

    def _readmit(
        self, held: dict[int, Claim], claimants: Mapping[Hashable, list[int]], line: deque[int]
    ) -> None:
        """Offer the freed capacity to the losers. Each that goes ahead frees its held claim."""
        while line:
            if (agent := line.popleft()) not in held:
                continue
            _add(self._held, held[agent], -1.0)
            if self._admit(agent):
                line.extend(other for resource in held.pop(agent) for other in claimants[resource])
            else:
                _add(self._held, held[agent])


def total_of(claims: Iterable[Claim]) -> Claim:
    """Return the sum of the ``claims`` on each resource."""
    total: Load = defaultdict(float)
    for claim in claims:
        _add(total, claim)
    return total


def exceeded(load: Claim, capacity: Claim) -> set[Hashable]:
    """Return the resources whose ``load`` is above their ``capacity``."""
    return {resource for resource, amount in load.items() if amount > capacity[resource] * _SLACK}


def _claimants(agents: Iterable[int], claims: Claims) -> defaultdict[Hashable, list[int]]:
    """Return those of the ``agents`` that claim each resource, in their order."""
    claimants = defaultdict(list)
    for agent in agents:
        for resource in claims[agent]:
            claimants[resource].append(agent)
    return claimants


def _add(load: Load, claim: Claim, sign: float = 1.0) -> None:
    for resource, amount in claim.items():
        load[resource] += sign * amount


def _least_share(grant: Claim, claim: Claim) -> float:
    return round(min(grant[resource] / amount for resource, amount in claim.items()), _DECIMALS)
