"""The graph diameter, compared with networkx and with known values."""

import networkx as nx
import numpy as np
import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from camac_dra.environment import diameter as module
from camac_dra.environment.diameter import diameter


def diameter_of(graph: nx.Graph) -> int:
    return diameter(np.array(graph.edges, np.int64).reshape(-1, 2), len(graph))


@given(st.integers(1, 40), st.floats(0.0, 1.0), st.integers(0, 10**6))
def test_diameter_matches_networkx_on_random_graphs(size: int, density: float, seed: int) -> None:
    graph = nx.random_labeled_tree(size, seed=seed)
    graph.add_edges_from(nx.gnp_random_graph(size, density**3, seed=seed).edges)
    assert diameter_of(graph) == nx.diameter(graph)


@pytest.mark.slow
@given(st.integers(3, 50), st.integers(1, 49))
def test_diameter_matches_networkx_on_rings_with_a_chord_or_tail(size: int, end: int) -> None:
    assume(end < size)
    graph = nx.cycle_graph(size)
    graph.add_edge(0, end)
    assert diameter_of(graph) == nx.diameter(graph)
    graph.add_edge(end, size)
    assert diameter_of(graph) == nx.diameter(graph)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make", "sizes", "expected"),
    [
        (nx.cycle_graph, [5001], 2500),
        (nx.path_graph, [4000], 3999),
        (nx.star_graph, [5000], 2),
        (nx.full_rary_tree, [2, 4095], 22),
        (nx.grid_2d_graph, [40, 100], 138),
        (nx.complete_bipartite_graph, [300, 300], 2),
    ],
    ids=["ring", "path", "star", "tree", "grid", "dense"],
)
def test_diameter_of_a_large_graph_is_found_with_few_graph_searches(
    monkeypatch, make, sizes: list[int], expected: int
) -> None:
    searches = []

    def counted(*arguments: object) -> int:
        searches.append(1)
        return original(*arguments)

    original = module._max_eccentricity
    monkeypatch.setattr(module, "_max_eccentricity", counted)
    assert diameter_of(nx.convert_node_labels_to_integers(make(*sizes))) == expected
    assert len(searches) <= 5
