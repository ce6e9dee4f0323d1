"""The communication topology: a weighted, undirected graph over the agents.

The default, a complete graph, works without NetworkX, which is slow to import.

Axes: N agents, E edges.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import cached_property
from itertools import chain
from typing import TYPE_CHECKING, Any, get_args

import numpy as np

from camac_dra.config.schema.topology import TopologyKind, TopologyOptions
from camac_dra.utils.customisation import Fixed, overridden_methods
from camac_dra.utils.errors import TopologyError, check_amount, check_one_of
from camac_dra.utils.logger import warn_once
from camac_dra.utils.names import Names

if TYPE_CHECKING:
    import networkx as nx

_KINDS: tuple[str, ...] = get_args(TopologyKind)
_MAX_CELLS = 20_000_000  # entries in the neighbour arrays, 16 bytes each


class Topology:
    """The agents' communication graph; the weight of an edge is its length.

    Messages take longer to cross longer edges (see `edge_delays`). If an agent can observe only
    a limited number of neighbours, it observes the nearest. Edges are undirected, with no self-loops.

    Attributes:
        agents: names of the N agents; an agent's index is its position in this list.
        version: the number of changes so far, for invalidating cached views of the graph.
    """

    agents: Fixed[list[str]] = Fixed("Create a new Topology")

    def __init__(self, agents: Sequence[str], connections: Iterable[tuple[Any, ...]] = ()) -> None:
        """Build a graph over `agents` with the edges in `connections`.

        Each connection is a tuple (a, b) or (a, b, weight). The default weight is 1.

        Raises:
            TopologyError: there are no agents or a name is duplicated; or a connection is malformed, names an
                unknown agent, is a self-loop, has a negative or non-finite weight, or is repeated with a
                different weight.
        """
        self.agents = list(agents)
        self._index = {name: index for index, name in enumerate(self.agents)}
        if not self.agents:
            raise TopologyError("a topology needs at least one agent")
        if len(self._index) < len(self.agents):
            duplicate = next(name for name, count in Counter(self.agents).items() if count > 1)
            raise TopologyError(f"agents contains {duplicate!r} more than once")
        self.version = 0
        # The original weights of changed edges; None for an edge that was added.
        self._original_weights: dict[tuple[int, int], float | None] = {}
        if edges := list(connections):
            self._graph = self._graph_of(edges)
            if overridden_methods(self, Topology, ["add_edge"]):
                warn_once(f"{type(self).__name__}.add_edge is not called for the constructor's connections")

    @cached_property
    def _graph(self) -> nx.Graph | None:
        """The graph over agent indices. None stands for a complete one of unit weights and implicit edges."""
        return self._graph_of(())

    def _graph_of(self, connections: Iterable[tuple[Any, ...]], is_directed: bool = False) -> nx.Graph:
        import networkx as nx

        graph = nx.empty_graph(len(self.agents), nx.DiGraph if is_directed else nx.Graph)
        for connection in connections:
            if not isinstance(connection, (tuple, list)) or len(connection) not in (2, 3):
                raise TopologyError(
                    f"a connection must be a tuple (a, b) or (a, b, weight), got {connection!r}"
                )
            a, b, weight = self._check_edge(*connection)
            existing = graph.get_edge_data(a, b, {"weight": weight})["weight"]
            if existing != weight:
                raise TopologyError(
                    f"the edge between {connection[0]!r} and {connection[1]!r} is listed with different "
                    f"weights, {existing:g} and {weight:g}"
                )
            graph.add_edge(a, b, weight=weight)
        return graph

    @classmethod
    def generate(
        cls,
        kind: str,
        agents: Sequence[str],
        options: TopologyOptions | None = None,
        *,
        by_index: bool = True,
        one_way: bool = False,
        sides: Sequence[str] | None = None,
    ) -> Topology:
        """Generate a topology of a built-in kind; the same arguments give the same graph.

        The kinds are:

        - `fully_connected`: an edge between every pair of agents.
        - `ring`: a cycle in the order of the agents.
        - `grid`: a near-square grid with up to four neighbours; the last row may be shorter.
        - `random`: each edge with probability `edge_probability`, plus a ring that keeps the graph connected.
        - `star`: centred on the first agent.
        - `tree`: the parent of agent i is (i - 1) // branching.
        - `geometric`: agents placed uniformly in the unit square and connected within `radius`, which grows
          by 10 % at a time until the graph is connected.
        - `graphml`: read from a file whose nodes are matched to the agents by their ids, or else by their
          `label` or `name`, or else by the numbers 0 to N - 1.
        - `edges`: no edges of its own.

        Any `edges` in the options are then added with `add_edge`. Numbers in them and in a file are the
        agents' indices or, without `by_index`, their names.

        With `one_way`, a directed file keeps its directions in `degrees` and `neighbor_arrays`, where an
        edge's target has the source as a neighbour. With a name for each agent in `sides`, `fully_connected`
        joins only the agents of one side.

        Raises:
            TopologyError: the kind is unknown, there are too many edges, or the file does not match the
                agents.
        """
        options = options or TopologyOptions()  # type: ignore[call-arg]
        check_one_of("topology", kind, _KINDS, TopologyError)
        topology = cls(agents)
        if kind == "fully_connected" and sides is None:
            topology._graph = None
        elif kind != "edges":
            from camac_dra.environment.graphml import read_graphml
            from camac_dra.environment.graphs import generate_graph, side_graph

            if kind == "graphml":
                edges, is_directed = read_graphml(options.file, list(agents), by_index)
                topology._graph = topology._graph_of(edges, is_directed and one_way)
            elif kind == "fully_connected":
                topology._graph = side_graph(sides or ())
            else:
                topology._graph = generate_graph(kind, len(agents), options)
        named: dict[int | str, str] = dict(enumerate(agents)) if by_index else {}
        ids = Names(agents if options.edges else ())
        for edge in options.edges:
            a, b = (named.get(agent) or ids.find(agent) or str(agent) for agent in edge.agents)
            topology.add_edge(a, b, edge.weight)
            if one_way:
                topology.add_edge(b, a, edge.weight)
        return topology

    def add_edge(self, agent1: str, agent2: str, weight: float = 1.0) -> None:
        """Connect two agents, or give the edge between them a new weight.

        In a running environment, the change takes effect in the next step.

        Raises:
            TopologyError: an agent is unknown, both agents are the same, or the weight is negative or not
                finite. Also raised if the graph is fully connected and too large to store edge by edge.
        """
        self._set_edge(*self._check_edge(agent1, agent2, weight))

    def get_neighbors(self, agent_id: str) -> list[str]:
        """Return the names of the agent's neighbours, in the order of `agents`.

        Raises:
            TopologyError: no agent has that name.
        """
        index = self._index_of(agent_id)
        if self._graph is None:
            return self.agents[:index] + self.agents[index + 1 :]
        return [self.agents[neighbor] for neighbor in sorted(self._graph[index])]

    def is_connected(self) -> bool:
        """Return whether every agent can reach every other one; a single agent is connected."""
        if self._graph is None:
            return True
        import networkx as nx

        return nx.is_connected(self._graph)

    def get_diameter(self) -> int:
        """Return the largest number of hops between two agents; weights are ignored.

        Raises:
            TopologyError: the graph is not connected.
        """
        if not self.is_connected():
            raise TopologyError(
                "the diameter is undefined for a disconnected topology. Connect its components with add_edge"
            )
        if self.is_complete:
            return min(len(self.agents) - 1, 1)
        from camac_dra.environment.diameter import diameter  # SciPy's graph algorithms are slow to load

        return diameter(self.edges, len(self.agents))

    @property
    def is_complete(self) -> bool:
        """Whether every pair of agents is joined by an edge."""
        return self.num_edges == math.comb(len(self.agents), 2)

    @property
    def num_edges(self) -> int:
        """E, the number of edges."""
        return math.comb(len(self.agents), 2) if self._graph is None else self._graph.number_of_edges()

    @property
    def edges(self) -> np.ndarray:
        """An array (E, 2) that holds the indices of the two agents at the ends of each edge.

        Raises:
            TopologyError: the graph has too many edges to store.
        """
        return np.fromiter(chain.from_iterable(self._explicit_graph().edges), np.int64).reshape(-1, 2)

    @property
    def weights(self) -> np.ndarray:
        """(E,) the weight of each of the `edges`."""
        return np.array(
            [weight for *_, weight in self._explicit_graph().edges(data="weight", default=1.0)], float
        )

    @property
    def largest_weight(self) -> float:
        """The largest weight of any edge, or 0 if there are no edges."""
        if self._graph is None:
            return float(len(self.agents) > 1)
        return float(self.weights.max(initial=0.0))

    @property
    def degrees(self) -> np.ndarray:
        """(N,) each agent's number of neighbours."""
        if self._graph is None:
            return np.full(len(self.agents), len(self.agents) - 1)
        receivers = self.edges[:, 1] if self._graph.is_directed() else self.edges.ravel()
        return np.bincount(receivers, minlength=len(self.agents))

    def neighbor_arrays(self, max_neighbors: int | None = None) -> tuple[np.ndarray, np.ndarray]:
        """Return every agent's neighbours as padded arrays.

        Args:
            max_neighbors: M, the number of columns; defaults to the largest degree. An agent with more than M
                neighbours keeps the M nearest. Among equally near neighbours, it prefers the agents that
                follow it in `agents` (wrapping around), so that agents do not all pick the same neighbours.

        Returns:
            index: (N, M) int64 indices of the neighbours in ascending order, padded with -1.
            weight: (N, M) float64 weights of those edges, 0 where index is -1.

        Raises:
            TopologyError: the arrays would have more than 20 million cells (for example, for a complete
                graph of 5,000 agents or a star of 10,000 agents).
        """
        size = len(self.agents)
        graph = self._graph
        width = int(self.degrees.max()) if max_neighbors is None else max_neighbors
        if size * width > _MAX_CELLS:
            raise TopologyError(
                f"neighbor_arrays: the neighbour table is too large. Its size, {size} agents x {width} "
                f"neighbours, exceeds the limit of {_MAX_CELLS:,} cells. Lower max_neighbors, or use a "
                "sparser topology, such as grid"
            )
        if graph is None:
            agent, offset = np.indices((size, min(width, size - 1))).reshape(2, -1)  # (2E,)
            neighbor = (agent + offset + 1) % size
            length = np.ones(len(agent))
        else:
            import networkx as nx

            rows = nx.to_scipy_sparse_array(graph, format="coo", dtype=float)
            neighbor, agent = rows.coords  # (2E,)
            length = rows.data
        order = np.lexsort(((neighbor - agent) % size, length, agent))
        order = order[_position_in_row(agent[order]) < width]
        order = order[np.lexsort((neighbor[order], agent[order]))]
        cells = agent[order], _position_in_row(agent[order])
        index = np.full((size, width), -1)
        weight = np.zeros((size, width))
        index[cells] = neighbor[order]
        weight[cells] = length[order]
        return index, weight

    @property
    def changes(self) -> np.ndarray:
        """The C edges that `add_edge` has added or changed, as an array (C, 3).

        Each row holds the indices of the edge's two agents and the edge's current weight.
        """
        changed = [(a, b, self._explicit_graph().edges[a, b]["weight"]) for a, b in self._original_weights]
        return np.array(changed, float).reshape(-1, 3)

    @changes.setter
    def changes(self, edges: np.ndarray) -> None:
        for (a, b), weight in self._original_weights.items():
            if weight is None:
                self._explicit_graph().remove_edge(a, b)
            else:
                self._explicit_graph().add_edge(a, b, weight=weight)
        self.version += len(self._original_weights)
        self._original_weights.clear()
        for a, b, weight in edges.tolist():
            self._set_edge(int(a), int(b), weight)

    def _set_edge(self, a: int, b: int, weight: float) -> None:
        """Add or reweight the edge between ``a`` and ``b``, and keep its original weight for undoing."""
        graph = self._explicit_graph()
        previous = graph.edges[a, b].get("weight", 1.0) if graph.has_edge(a, b) else None
        self._original_weights.setdefault((min(a, b), max(a, b)), previous)
        graph.add_edge(a, b, weight=weight)
        self.version += 1

    def _check_edge(self, agent1: str, agent2: str, weight: float = 1.0) -> tuple[int, int, float]:
        """Validate an edge, and return its two agent indices and its length."""
        a = self._index_of(agent1)
        b = self._index_of(agent2)
        if a == b:
            raise TopologyError(f"an edge must join two different agents, got {agent1!r} twice")
        name = f"the weight of the edge between {agent1!r} and {agent2!r}"
        return a, b, check_amount(name, weight, TopologyError)

    def _index_of(self, agent_id: str) -> int:
        if agent_id not in self._index:
            check_one_of("agent", agent_id, self.agents, TopologyError)
        return self._index[agent_id]

    def _explicit_graph(self) -> nx.Graph:
        """Return the NetworkX graph, which a fully connected topology builds only on first use."""
        if self._graph is None:
            from camac_dra.environment.graphs import complete_graph

            self._graph = complete_graph(len(self.agents))
        return self._graph


class CurrentTopology:
    """Forwards to an environment's topology, so that its readers follow when another one is assigned."""

    def __init__(self, topology: Topology) -> None:
        self.topology = topology
        self.is_assigned = False

    @property
    def version(self) -> int:
        """The topology's version. It is read in every step, for which `__getattr__` is too slow."""
        return self.topology.version

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "topology"), name)  # unset during unpickling

    def assign(self, topology: Topology) -> None:
        """Switch to ``topology``; raise `TopologyError` unless it has the same agents in the same order."""
        if topology is self.topology:
            return
        if not isinstance(topology, Topology) or topology.agents != self.topology.agents:
            raise TopologyError(
                "topology must be a Topology of the environment's agents, in their order, got "
                f"{getattr(topology, 'agents', topology)!r:.80}. Use Topology(env.agent_ids, connections)"
            )
        topology.version = max(topology.version, self.version) + 1
        self.topology = topology
        self.is_assigned = True


def _position_in_row(row: np.ndarray) -> np.ndarray:
    """Number the entries within each sorted ``row``: [0, 0, 0, 2, 2] gives [0, 1, 2, 0, 1]."""
    return np.arange(len(row)) - np.searchsorted(row, row)
