"""What agents agree on where they ask for more than there is, and who hears whom until they do.

Every agent says how much it would take at each of a few prices, and all take what they said for the price
that just fills the capacity, see `PriceAgreement`. Everybody ends with the same table of everybody's demand,
so that all find the same price; the protocols differ in who hears whom in a round, and so in what they cost.

Axes: ... any, B parallel copies, N agents, L prices, R resources.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from camac_dra.environment.agreement import AGREEMENTS, Agreement, AgreementContext, PriceAgreement
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.groups import FloatArray
from camac_dra.environment.diameter import diameter
from camac_dra.environment.topology import Topology
from camac_dra.utils.config.validation import validated
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema import Config, CoordinationConfig, EnvironmentConfig

FLOAT_BYTES = 8  # bytes
OBJECTIVES = AGREEMENTS
"""What gives way, by `coordination.objective`."""


@dataclass(slots=True)
class ProtocolAgreement:
    """What environments do between request and contention under a protocol: what agents do that run it.

    Attributes:
        objective: what gives way.
        rounds: exchanges per decision.
        messages: per decision and copy, one per recipient, where each agent is by itself.
        bytes: of the arrays in them.
    """

    objective: PriceAgreement
    rounds: int
    messages: int
    bytes: int

    def __call__(self, requests: FloatArray, context: AgreementContext) -> FloatArray:
        """Return what is agreed on (B, N, R), never above ``requests`` (B, N, R)."""
        return self.objective(requests, context)


def make_agreement(config: Config | Mapping[str, Any]) -> Agreement | None:
    """Return the agreement that a whole configuration's ``coordination`` section asks for; None: none.

    It holds no state: environments, also in several processes, may share it.

    Raises:
        ConfigurationError: a setting is wrong, or the topology does not suit the protocol.
        TopologyError: a graph file is wrong.
    """
    full_config = config if isinstance(config, Config) else validated(config)
    return agreement_for(full_config.coordination, full_config.environment)


def agreement_for(coordination: CoordinationConfig, environment: EnvironmentConfig) -> Agreement | None:
    """Return what `make_agreement` does, from the two sections that matter."""
    if coordination.protocol == "none":
        return None
    names = environment.agent_ids
    topology = None
    if coordination.protocol == "distributed_consensus":
        topology = Topology.generate(environment.topology, names, environment.topology_options)
    constraints = Constraints.from_config(environment)
    return agreement_among(range(len(names)), coordination, constraints, topology)


def agreement_among(
    agents: Sequence[int],
    coordination: CoordinationConfig,
    constraints: Constraints,
    topology: Topology | None,
) -> ProtocolAgreement:
    """Return how these agents agree, and what it takes where each is by itself.

    Args:
        agents: their numbers, ascending; the problem's other agents want nothing and are not heard.
        coordination: says how; its protocol is not `none`.
        constraints: who shares what.
        topology: who hears whom; None where that does not matter to the protocol.

    Raises:
        ConfigurationError: the topology does not suit the protocol.
    """
    objective = OBJECTIVES[coordination.objective]
    resources = constraints.fair_share.shape[1]
    if coordination.protocol == "centralized":
        messages = 2 * len(agents)  # there and back
        return ProtocolAgreement(objective, 2, messages, messages * resources * FLOAT_BYTES)
    if topology is None or coordination.protocol == "gossip":
        rounds = gossip_rounds(len(agents))
        messages = rounds * len(agents)
    else:
        rounds, pairs = _rounds_and_pairs(topology, agents)
        messages = rounds * 2 * pairs
    rows = 1 if rounds == 1 else len(agents)  # of everybody that the sender has heard of, at most
    demand = constraints.num_groups * len(objective.prices) * resources
    return ProtocolAgreement(objective, rounds, messages, messages * rows * demand * FLOAT_BYTES)


def _rounds_and_pairs(topology: Topology, agents: Sequence[int]) -> tuple[int, int]:
    """Return after how many rounds all of these agents have heard of all, and how many pairs of them hear
    each other.
    """
    check_connected(topology)
    if topology.is_complete:
        return min(len(agents) - 1, 1), math.comb(len(agents), 2)
    if len(agents) == len(topology.agents):
        return topology.get_diameter(), topology.num_edges
    partners = Partners.of("distributed_consensus", topology, np.arange(len(topology.agents)))
    position = {agent: index for index, agent in enumerate(agents)}
    heard = ((agent, other) for agent in agents for other in partners.heard_by(agent, 0, position))
    pairs = np.array([(position[a], position[b]) for a, b in heard if a < b], np.int64).reshape(-1, 2)
    return diameter(pairs, len(agents)), len(pairs)


def gossip_rounds(parties: int) -> int:
    """Return the rounds after which all have heard of all, where each hears one other per round."""
    return math.ceil(math.log2(parties))


def check_connected(topology: Topology) -> None:
    """Raise `ConfigurationError` where neighbours cannot pass on everything to everybody."""
    if not topology.is_connected():
        raise ConfigurationError(
            "environment.topology: distributed_consensus needs a connected topology, got separate parts: "
            "join them, or take protocol 'gossip' or 'centralized'"
        )


@dataclass(frozen=True, slots=True)
class Partners:
    """Whom each of P parties hears in a round.

    Attributes:
        protocol: with `gossip`, party i hears i + 1, i + 2, i + 4, ... in turn, whoever is a neighbour of
            whom; with `distributed_consensus` it hears its neighbours.
        neighbors: of each party.
    """

    protocol: str
    neighbors: Sequence[Sequence[int]]

    @classmethod
    def of(cls, protocol: str, topology: Topology, party_of: np.ndarray) -> Partners:
        """Return the partners of parties that speak for several agents: ``party_of`` (N,) each agent's."""
        parties = int(party_of.max()) + 1
        if protocol == "gossip":
            return cls(protocol, [()] * parties)
        check_connected(topology)
        if topology.is_complete:
            return cls(protocol, [[q for q in range(parties) if q != p] for p in range(parties)])
        pairs = party_of[topology.edges]  # (E, 2)
        pairs = pairs[pairs[:, 0] != pairs[:, 1]]
        both = np.unique(np.concatenate([pairs, pairs[:, ::-1]]), axis=0)
        ends = np.searchsorted(both[:, 0], np.arange(1, parties))
        return cls(
            protocol, [neighbors_of_party.tolist() for neighbors_of_party in np.split(both[:, 1], ends)]
        )

    @property
    def is_single_round(self) -> bool:
        """Whether everybody hears everybody in the first round."""
        return self.protocol != "gossip" and all(
            len(neighbors_of_party) == len(self.neighbors) - 1 for neighbors_of_party in self.neighbors
        )

    def heard_by(self, party: int, round_number: int, alive: Collection[int]) -> list[int]:
        """Return whom a party hears in a round, from 0, where these are alive, in ascending order (itself
        among them).

        In the place of a dead neighbour it hears those beyond, so that the dead separate nobody.
        """
        if self.protocol != "gossip":
            sources: list[int] = []
            seen = {party}
            frontier = [party]
            while frontier:
                for other in self.neighbors[frontier.pop()]:
                    if other not in seen:
                        seen.add(other)
                        (sources if other in alive else frontier).append(other)
            return sources
        if len(alive) == 1:
            return []
        step = 2 ** (round_number % gossip_rounds(len(alive)))
        ring = list(alive)
        return [ring[(ring.index(party) + step) % len(ring)]]
