"""Agreement protocols, which reduce the agents' requests to fit the capacity.

Each agent reports how much it would demand at each of a few prices. The agents then find the price at which
their total demand equals the capacity. Each agent requests the amount that it demands at that price (see
`PriceAgreement`).

To find the price, each agent collects the reports in a table. The agents exchange their tables over one or
more rounds of communication, until they all have the same table and therefore compute the same price. The
protocols differ only in which peers exchange tables in each round. That choice determines the communication
cost.

Axes: B parallel environments, N agents, L prices, R resources. ``...`` stands for any number of axes.
"""

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from camac_dra.config.schema import Config, CoordinationConfig, EnvironmentConfig
from camac_dra.config.validation import validated
from camac_dra.environment.agreement import AGREEMENTS, Agreement, AgreementContext, PriceAgreement
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.groups import FloatArray
from camac_dra.environment.topology import Topology
from camac_dra.utils.errors import ConfigurationError

FLOAT_BYTES = 8
OBJECTIVES = AGREEMENTS
"""The rules for reducing excess requests, keyed by `coordination.objective`."""


@dataclass(slots=True)
class ProtocolAgreement:
    """Computes the result and the cost of an agreement protocol directly, without sending messages.

    An environment calls this object to reduce the agents' requests so that they fit the capacity. It does so
    before it resolves contention for resources. The reduced requests are the same as if the agents had run
    the protocol by exchanging real messages.

    Attributes:
        objective: the rule for reducing requests that exceed the capacity.
        rounds: the number of communication rounds per decision.
        messages: the number of messages that one decision in one environment would need if each agent ran
            in its own process. A message is counted once for each recipient.
        bytes: the total size of the arrays in those messages.
    """

    objective: PriceAgreement
    rounds: int
    messages: int
    bytes: int
    yields_to_resolver = True  # as its objective does

    def __call__(self, requests: FloatArray, context: AgreementContext) -> FloatArray:
        """Return the agreed requests (B, N, R), which never exceed ``requests`` (B, N, R)."""
        return self.objective(requests, context)


def make_agreement(config: Config | Mapping[str, Any]) -> Agreement | None:
    """Build the agreement of a full configuration, or return None if ``coordination.protocol`` is `none`.

    An agreement reduces the agents' requests to fit the capacity. It is stateless, so environments and
    processes can share it.

    Raises:
        ConfigurationError: a setting is invalid, or the protocol is `distributed_consensus` and the topology
            is not connected.
        TopologyError: the topology's graph file is invalid.
    """
    full_config = validated(config)
    return agreement_for(full_config.coordination, full_config.environment)


def agreement_for(coordination: CoordinationConfig, environment: EnvironmentConfig) -> Agreement | None:
    """Like `make_agreement`, from the two sections that it reads."""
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
    """Build an agreement among some agents, with the communication cost of one process per agent.

    Args:
        agents: the agents' indices, ascending. All other agents request nothing and send no messages.
        topology: the communication graph, or None if the protocol does not use it.

    Raises:
        ConfigurationError: the protocol is `distributed_consensus` and the topology is not connected.
    """
    objective = OBJECTIVES[coordination.objective]
    resources = constraints.fair_share.shape[1]
    if coordination.protocol == "centralized":
        messages = 2 * len(agents)  # one request and one reply per agent
        return ProtocolAgreement(objective, 2, messages, messages * resources * FLOAT_BYTES)
    if topology is None or coordination.protocol == "gossip":
        rounds = gossip_rounds(len(agents))
        messages = rounds * len(agents)
    else:
        rounds, pairs = _count_rounds_and_pairs(topology, agents)
        messages = rounds * 2 * pairs
    rows = 1 if rounds == 1 else len(agents)  # upper bound on the table rows in a message
    demand = constraints.num_groups * len(objective.prices) * resources
    return ProtocolAgreement(objective, rounds, messages, messages * rows * demand * FLOAT_BYTES)


def _count_rounds_and_pairs(topology: Topology, agents: Sequence[int]) -> tuple[int, int]:
    """Return the rounds until all ``agents`` have each other's data, and the pairs that talk in a round."""
    check_connected(topology)
    if topology.is_complete:
        return min(len(agents) - 1, 1), math.comb(len(agents), 2)
    if len(agents) == len(topology.agents):
        return topology.get_diameter(), topology.num_edges
    from camac_dra.environment.diameter import diameter  # SciPy's graph algorithms are slow to load

    partners = Partners.of("distributed_consensus", topology, np.arange(len(topology.agents)))
    position = {agent: index for index, agent in enumerate(agents)}
    heard = ((agent, other) for agent in agents for other in partners.peers_to_read(agent, 0, position))
    pairs = np.array([(position[a], position[b]) for a, b in heard if a < b], np.int64).reshape(-1, 2)
    return diameter(pairs, len(agents)), len(pairs)


def gossip_rounds(parties: int) -> int:
    """Return the number of gossip rounds needed to spread each participant's data to all the others.

    ``parties`` is the number of participants. In each round, every participant reads all the data that one
    peer has collected so far. The data known to a participant thus doubles, so 8 participants need 3 rounds.
    """
    return math.ceil(math.log2(parties))


def check_connected(topology: Topology) -> None:
    """Raise `ConfigurationError` if the topology is not connected."""
    if not topology.is_connected():
        raise ConfigurationError(
            "environment.topology: distributed_consensus needs a connected topology, but this one is "
            "disconnected. Connect its components, or use protocol 'gossip' or 'centralized'"
        )


@dataclass(frozen=True, slots=True)
class Partners:
    """The communication schedule, which says which peers each party (process) reads from in each round.

    Attributes:
        protocol: the name of the protocol. With `gossip`, party i reads from parties i + 1, i + 2,
            i + 4, ... in successive rounds, regardless of the topology. With `distributed_consensus`, each
            party reads from its neighbours.
        neighbors: the neighbours of each party.
    """

    protocol: str
    neighbors: Sequence[Sequence[int]]

    @classmethod
    def of(cls, protocol: str, topology: Topology, party_of: np.ndarray) -> Partners:
        """Build the schedule from the agents' topology and the party (process) of each agent (N,)."""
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
        return cls(protocol, [peers.tolist() for peers in np.split(both[:, 1], ends)])

    @property
    def is_single_round(self) -> bool:
        """Whether all processes read directly from each other, so that one exchange of data is enough."""
        others = len(self.neighbors) - 1
        return self.protocol != "gossip" and all(len(peers) == others for peers in self.neighbors)

    def peers_to_read(self, party: int, round_number: int, alive: Collection[int]) -> list[int]:
        """Return the parties (processes) whose data ``party`` must read in the given round of communication.

        If a neighbour is dead, ``party`` reads from that neighbour's neighbours instead. The live parties
        can therefore always reach each other.

        Args:
            round_number: the round, counted from 0.
            alive: the indices of the live parties in ascending order, including ``party``.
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
