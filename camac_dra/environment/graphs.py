"""The NetworkX graphs behind a `Topology`: generated, or read from a file."""

import math
from collections import Counter
from collections.abc import Sequence
from itertools import combinations
from pathlib import Path
from xml.etree.ElementTree import ParseError

import networkx as nx

from camac_dra.config.schema.topology import TopologyOptions
from camac_dra.utils.errors import TopologyError, did_you_mean
from camac_dra.utils.upload.local_files import local_copy

_MAX_EDGES = 2_000_000  # about half a gigabyte; a larger graph is probably a mistake


def complete_graph(size: int) -> nx.Graph:
    """Return the graph with all edges between ``size`` nodes; raise `TopologyError` if they are too many."""
    _check_num_edges(math.comb(size, 2))
    return nx.complete_graph(size)


def side_graph(sides: Sequence[str]) -> nx.Graph:
    """Return the graph with all edges between the nodes that have the same entry in ``sides``."""
    _check_num_edges(sum(math.comb(size, 2) for size in Counter(sides).values()))
    graph = nx.empty_graph(len(sides))
    for members in nx.utils.groups(dict(enumerate(sides))).values():
        graph.add_edges_from(combinations(members, 2))
    return graph


def generate_graph(kind: str, size: int, options: TopologyOptions) -> nx.Graph:
    """Return a graph of the given kind with nodes 0 to ``size - 1``; `Topology.generate` lists the kinds."""
    if kind == "star":
        return nx.star_graph(size - 1)
    if kind == "tree":
        return nx.full_rary_tree(options.branching, size)
    if kind == "grid":
        width = math.ceil(math.sqrt(size))
        rectangle = nx.convert_node_labels_to_integers(nx.grid_2d_graph(math.ceil(size / width), width))
        return rectangle.subgraph(range(size)).copy()
    if kind == "geometric":
        radius = options.radius
        _check_num_edges(math.comb(size, 2) * min(math.pi * radius**2, 1.0) / 2)
        while not nx.is_connected(graph := nx.random_geometric_graph(size, radius, seed=options.seed)):
            radius *= 1.1
        return graph
    graph = nx.cycle_graph(size) if size > 1 else nx.empty_graph(1)
    if kind == "random":
        _check_num_edges(math.comb(size, 2) * options.edge_probability)
        graph.add_edges_from(nx.fast_gnp_random_graph(size, options.edge_probability, options.seed).edges)
    return graph


def _check_num_edges(edges: float) -> None:
    if edges > _MAX_EDGES:
        raise TopologyError(
            f"the topology would have about {int(edges):,} edges, but the limit is {_MAX_EDGES:,}. Lower"
            " edge_probability or radius, or use fully_connected, which stores no edges"
        )


def read_graphml(
    file: str | None, agents: list[str], by_index: bool = True
) -> tuple[list[tuple[str, str, float]], bool]:
    """Return the edges (source, target, weight) of a GraphML file, and whether they are directed.

    Numbered nodes are the agents with those indices or, without ``by_index``, with those names.

    Raises:
        TopologyError: the file is unreadable or not GraphML, or its nodes do not match ``agents``.
    """
    if file is None:
        raise TopologyError("topology 'graphml' requires topology_options.file to be set")
    try:
        graph = nx.read_graphml(Path(local_copy(file)))
    except (OSError, ParseError, nx.NetworkXError, KeyError, ValueError) as error:
        raise TopologyError(f"topology_options.file {file!r} cannot be read as GraphML: {error}") from error
    numbered = {str(index): name for index, name in enumerate(agents)} if by_index else {}
    names = {}
    for node, attributes in graph.nodes(data=True):
        name = str(attributes.get("label", attributes.get("name", node)))
        names[node] = numbered.get(name.removeprefix("n"), name)
    if sorted(names.values()) != sorted(agents):
        unknown = next((name for name in names.values() if name not in agents), "")
        problem = f"the unknown node {unknown!r}" if unknown else f"{len(names)} nodes"
        numbering = f", or number them from 0 to {len(agents) - 1}" * by_index
        raise TopologyError(
            f"topology_options.file {file!r} has {problem}. It needs one node for each of the {len(agents)}"
            f" agents. Name the nodes after the agents (such as {agents[0]!r}){numbering}."
            + did_you_mean(unknown, agents)
        )
    edges = [(names[a], names[b], weight) for a, b, weight in graph.edges(data="weight", default=1.0)]
    return edges, graph.is_directed()


def check_two_way(file: str | None, agents: list[str]) -> None:
    """Raise `TopologyError` if a GraphML file has a directed edge without its reverse."""
    edges, is_directed = read_graphml(file, agents)
    pairs = {(source, target) for source, target, _ in edges}
    for source, target, _ in edges if is_directed else ():
        if (target, source) not in pairs:
            raise TopologyError(
                f"environment.topology_options.file: {file!r} has a one-way link from {source!r} to "
                f"{target!r}, but the links of the built-in problems carry messages in both directions. Save "
                'the graph with edgedefault="undirected"'
            )
