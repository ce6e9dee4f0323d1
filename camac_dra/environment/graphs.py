"""The NetworkX graphs of the generated kinds of `Topology`."""

import math
from collections import Counter
from collections.abc import Sequence
from itertools import combinations

import networkx as nx

from camac_dra.config.schema.topology import TopologyOptions
from camac_dra.utils.errors import TopologyError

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
