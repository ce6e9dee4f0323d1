from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
import pytest

from camac_dra.config.schema.topology import TopologyOptions
from camac_dra.config.validation import plain
from camac_dra.environment.graphml import read_graphml
from camac_dra.environment.topology import Topology
from camac_dra.utils.errors import TopologyError

GENERATED = ["fully_connected", "ring", "grid", "random", "star", "tree", "geometric"]


def names(count: int) -> list[str]:
    return [f"agent_{i}" for i in range(count)]


def options(**changes: Any) -> TopologyOptions:
    return TopologyOptions(**changes)


def pairs_of(topology: Topology) -> set[frozenset[int]]:
    return {frozenset(edge) for edge in topology.edges.tolist()}


def test_neighbours_are_listed_in_agent_order() -> None:
    topology = Topology(["b", "a", "c"], [("c", "b", 2.0), ("a", "b")])
    assert topology.get_neighbors("b") == ["a", "c"]
    assert topology.get_neighbors("a") == ["b"]
    index, weight = topology.neighbor_arrays()
    assert index.tolist() == [[1, 2], [0, -1], [0, -1]]
    assert weight.tolist() == [[1.0, 2.0], [1.0, 0.0], [2.0, 0.0]]


def test_add_edge_adds_an_edge_or_updates_its_weight() -> None:
    topology = Topology(names(4), [("agent_0", "agent_1"), ("agent_2", "agent_3")])
    assert not topology.is_connected()
    with pytest.raises(TopologyError, match="undefined for a disconnected topology"):
        topology.get_diameter()
    topology.add_edge("agent_2", "agent_1", 3.0)
    assert topology.is_connected()
    assert topology.get_diameter() == 3
    topology.add_edge("agent_1", "agent_2", 0.0)  # no distance, but an edge
    assert topology.num_edges == 3
    assert topology.neighbor_arrays()[0][1].tolist() == [0, 2]
    assert topology.neighbor_arrays()[1][1].tolist() == [1.0, 0.0]


@pytest.mark.parametrize(
    ("connections", "message"),
    [
        ([("agent_0",)], r"tuple \(a, b\) or \(a, b, weight\), got \('agent_0',\)"),
        (["agent_0"], r"must be a tuple"),
        ([("agent_0", "agent_9")], r"got 'agent_9'\. Did you mean 'agent_"),
        ([("agent_1", "agent_1")], "two different agents, got 'agent_1' twice"),
        ([("agent_0", "agent_1", -1.0)], "finite, non-negative number, got -1.0"),
        ([("agent_0", "agent_1", float("nan"))], "got nan"),
        ([("agent_0", "agent_1", "far")], "got 'far'"),
        ([("agent_0", "agent_1", 1.0), ("agent_1", "agent_0", 2.0)], "different weights, 1 and 2"),
    ],
)
def test_invalid_connections_are_rejected(connections: list, message: str) -> None:
    with pytest.raises(TopologyError, match=message):
        Topology(names(3), connections)


def test_invalid_agent_and_topology_names_are_rejected() -> None:
    with pytest.raises(TopologyError, match="needs at least one agent"):
        Topology([])
    with pytest.raises(TopologyError, match="contains 'a' more than once"):
        Topology(["a", "b", "a"])
    with pytest.raises(TopologyError, match=r"'agent_x'\. Did you mean"):
        Topology(names(3)).get_neighbors("agent_x")
    with pytest.raises(TopologyError, match=r"got 'rnig'\. Did you mean 'ring'"):
        Topology.generate("rnig", names(3))


def test_generated_ring_star_tree_and_grid_graphs_have_the_expected_edges() -> None:
    expected = {
        "ring": [(0, 1), (1, 2), (2, 3), (3, 4), (4, 0)],
        "star": [(0, 1), (0, 2), (0, 3), (0, 4)],
        "tree": [(0, 1), (0, 2), (1, 3), (1, 4)],
        "grid": [(0, 1), (1, 2), (0, 3), (1, 4), (3, 4)],
    }
    for kind, edges in expected.items():
        assert pairs_of(Topology.generate(kind, names(5))) == {frozenset(edge) for edge in edges}, kind
    wide = Topology.generate("tree", names(7), options(branching=3))
    assert wide.get_neighbors("agent_0") == names(4)[1:]


@pytest.mark.parametrize("kind", GENERATED)
@pytest.mark.parametrize("count", [1, 2, 3, 10, 37])
def test_generated_graphs_are_connected_and_reproducible(kind: str, count: int) -> None:
    wanted = options(edge_probability=0.05, radius=0.1, seed=3)
    topology, again = (Topology.generate(kind, names(count), wanted) for _ in range(2))
    assert topology.is_connected()
    assert np.array_equal(topology.edges, again.edges)
    assert all(len(pair) == 2 for pair in pairs_of(topology))  # no self-loops
    assert topology.get_diameter() >= min(count - 1, 1)


def test_random_graph_is_a_ring_plus_edges_drawn_with_the_configured_probability() -> None:
    count = 200
    probability = 0.1
    topology = Topology.generate("random", names(count), options(edge_probability=probability, seed=1))
    pairs = pairs_of(topology)
    assert pairs_of(Topology.generate("ring", names(count))) <= pairs
    trials = count * (count - 1) / 2 - count
    assert abs(len(pairs) - count - trials * probability) < 5 * np.sqrt(trials * probability)
    other = Topology.generate("random", names(count), options(edge_probability=probability, seed=2))
    assert pairs != pairs_of(other)
    assert Topology.generate("random", names(20), options(edge_probability=1.0)).is_complete


def test_configured_edges_are_added() -> None:
    edges = [{"agents": ["agent_0", 2], "weight": 3.0}, {"agents": [1, 0], "weight": 0.5}]
    topology = Topology.generate("ring", names(4), TopologyOptions.model_validate({"edges": edges}))
    assert topology.get_neighbors("agent_0") == ["agent_1", "agent_2", "agent_3"]
    assert topology.neighbor_arrays()[1][0].tolist() == [0.5, 3.0, 1.0]
    for unknown in (4, "agent_4"):
        options = TopologyOptions.model_validate({"edges": [{"agents": [0, unknown]}]})
        with pytest.raises(TopologyError, match=f"agent must be one of agent_0, .*, got '{unknown}'"):
            Topology.generate("ring", names(4), options)


@pytest.mark.parametrize("kind", ["ring", "fully_connected"])
def test_topology_changes_are_recorded_and_can_be_undone(kind: str) -> None:
    topology, before = (Topology.generate(kind, names(6)) for _ in range(2))
    assert topology.changes.shape == (0, 3)
    topology.add_edge("agent_3", "agent_0", 2.0)
    topology.add_edge("agent_0", "agent_1", 0.5)
    topology.add_edge("agent_0", "agent_3", 4.0)
    assert topology.changes.tolist() == [[0.0, 3.0, 4.0], [0.0, 1.0, 0.5]]
    assert topology.largest_weight == 4.0
    assert sorted(topology.weights)[0] == 0.5
    other = Topology.generate(kind, names(6))
    version = topology.version
    other.changes = topology.changes
    topology.changes = np.zeros((0, 3))
    assert topology.version > version
    for changed, wanted in ((topology, before), (other, Topology.generate(kind, names(6)))):
        if changed is other:
            wanted.add_edge("agent_0", "agent_3", 4.0)
            wanted.add_edge("agent_0", "agent_1", 0.5)
        for got, expected in zip(changed.neighbor_arrays(), wanted.neighbor_arrays(), strict=True):
            assert np.array_equal(got, expected)


def test_neighbor_arrays_list_nearest_neighbours_in_rows_padded_to_equal_length() -> None:
    connections = [("agent_0", "agent_1", 5.0), ("agent_0", "agent_2", 1.0), ("agent_0", "agent_3", 2.0)]
    topology = Topology(names(4), connections)
    index, weight = topology.neighbor_arrays()
    assert index.tolist() == [[1, 2, 3], [0, -1, -1], [0, -1, -1], [0, -1, -1]]
    assert weight[0].tolist() == [5.0, 1.0, 2.0]
    index, weight = topology.neighbor_arrays(2)
    assert index.tolist() == [[2, 3], [0, -1], [0, -1], [0, -1]]
    assert weight.tolist() == [[1.0, 2.0], [5.0, 0.0], [1.0, 0.0], [2.0, 0.0]]
    assert topology.neighbor_arrays(5)[0].shape == (4, 5)


@pytest.mark.parametrize("max_neighbors", [None, 1, 3, 8, 20])
def test_generated_complete_graph_matches_one_built_from_a_list_of_all_edges(
    max_neighbors: int | None,
) -> None:
    agents = names(9)
    implicit = Topology.generate("fully_connected", agents)
    explicit = Topology(agents, [(a, b) for i, a in enumerate(agents) for b in agents[:i]])
    assert explicit.is_complete
    for ours, theirs in zip(
        implicit.neighbor_arrays(max_neighbors), explicit.neighbor_arrays(max_neighbors), strict=True
    ):
        assert np.array_equal(ours, theirs)
    assert implicit.get_neighbors("agent_4") == explicit.get_neighbors("agent_4")
    heard_by = np.bincount(implicit.neighbor_arrays(3)[0].ravel(), minlength=9)
    assert heard_by.tolist() == [3] * 9
    implicit.add_edge("agent_3", "agent_1", 7.0)
    assert implicit.is_complete
    assert implicit.neighbor_arrays()[1][1].tolist() == [1.0, 1.0, 7.0, 1.0, 1.0, 1.0, 1.0, 1.0]


def test_large_complete_graph_stores_no_edges() -> None:
    topology = Topology.generate("fully_connected", names(10_000))
    assert topology.is_complete
    assert topology.is_connected()
    assert topology.get_diameter() == 1
    assert topology.num_edges == 49_995_000
    assert len(topology.get_neighbors("agent_7")) == 9_999
    assert topology.neighbor_arrays(4)[0][9_999].tolist() == [0, 1, 2, 3]
    with pytest.raises(TopologyError, match=r"10000 agents .* the limit of 20,000,000 cells"):
        topology.neighbor_arrays()
    with pytest.raises(TopologyError, match="about 49,995,000 edges, but the limit is 2,000,000"):
        topology.add_edge("agent_0", "agent_1", 2.0)


def test_large_graphs_are_rejected_only_if_they_have_too_many_edges() -> None:
    grid = Topology.generate("grid", names(2_500))
    assert (grid.neighbor_arrays()[0] >= 0).sum() == 2 * grid.num_edges
    assert grid.get_diameter() == 98
    for kind in ("random", "geometric"):
        with pytest.raises(TopologyError, match="edges, but the limit is 2,000,000"):
            Topology.generate(kind, names(10_000))


def write_graphml(path: Path, graph: nx.Graph) -> TopologyOptions:
    nx.write_graphml(graph, path)
    return options(file=str(path))


def test_graphml_nodes_are_matched_to_agents_by_name_label_or_number(tmp_path: Path) -> None:
    path = nx.path_graph(4)
    path.edges[1, 2]["weight"] = 2.5
    by_name = nx.relabel_nodes(path, {0: "agent_3", 1: "agent_1", 2: "agent_0", 3: "agent_2"})
    topology = Topology.generate("graphml", names(4), write_graphml(tmp_path / "a.graphml", by_name))
    assert topology.get_neighbors("agent_0") == ["agent_1", "agent_2"]
    assert topology.neighbor_arrays()[1][0].tolist() == [2.5, 1.0]

    by_number = nx.relabel_nodes(path, {i: f"n{i}" for i in range(4)})
    topology = Topology.generate("graphml", names(4), write_graphml(tmp_path / "b.graphml", by_number))
    assert topology.edges.tolist() == [[0, 1], [1, 2], [2, 3]]

    labelled = nx.relabel_nodes(path, {i: f"x{i}" for i in range(4)})
    nx.set_node_attributes(labelled, {f"x{i}": f"agent_{3 - i}" for i in range(4)}, "label")
    labelled.add_edge("x0", "x3")
    topology = Topology.generate("graphml", names(4), write_graphml(tmp_path / "c.graphml", labelled))
    assert topology.get_neighbors("agent_3") == ["agent_0", "agent_2"]


def matched(tmp_path: Path, agents: list[str], nodes: dict[str, str | None]) -> list[str]:
    """Return the agents along a file's path of ``nodes``, which map ids to labels."""
    graph = nx.path_graph(nodes, nx.DiGraph)
    nx.set_node_attributes(graph, {node: label for node, label in nodes.items() if label}, "label")
    edges, _ = read_graphml(write_graphml(tmp_path / "path.graphml", graph).file, agents)
    return [edges[0][0], *(target for _, target, _ in edges)]


@pytest.mark.parametrize(
    ("agents", "nodes", "expected"),
    [
        ("n1 n2 n0", {"n0": None, "n1": None, "n2": None}, "n0 n1 n2"),
        ("a b c", {"c": "Cork", "a": "Ayr", "b": "Bath"}, "c a b"),
        ("a b c", {"2": "Cork", "0": "None", "1": "None"}, "c a b"),
        ("a b c", {"n0": "c", "n1": "a", "n2": "b"}, "c a b"),
        ("a b c", {"n0": "2", "n1": "0", "n2": "1"}, "c a b"),
        ("a b c", {"0": "1", "1": "2", "2": "3"}, "a b c"),
        ("Ayr Ayr_2 Cork", {"2": "Cork", "0": "Ayr", "1": "Ayr"}, "Cork Ayr Ayr_2"),
        ("a b c", {"c": None, "x": "a", "1": "Bath"}, "c a b"),
        ("1 2 3", {"0": "1", "1": "2", "2": "3"}, "1 2 3"),
    ],
)
def test_graphml_node_is_matched_by_id_then_label_then_number(tmp_path, agents, nodes, expected) -> None:
    assert matched(tmp_path, agents.split(), nodes) == expected.split()


@pytest.mark.parametrize(
    ("nodes", "message"),
    [
        ({"a": "b", "b": "a", "c": None}, "its id is 'a', and its label is 'b'"),
        ({"0": "C", "1": "A", "2": "B"}, "Did you mean 'c'"),
        ({"0": "c", "1": "a", "2": "bb"}, r"two nodes for 'c': '0' \(c\) and '2' \(bb\)"),
    ],
)
def test_graphml_matches_that_disagree_are_refused(tmp_path, nodes, message) -> None:
    with pytest.raises(TopologyError, match=message):
        matched(tmp_path, list("abc"), nodes)


def test_graphml_keeps_the_shortest_parallel_edge_and_no_loop(tmp_path: Path) -> None:
    graph = nx.MultiGraph([(0, 1, {"weight": 2.0}), (1, 0, {"weight": 3.0}), (1, 1, {}), (1, 2, {})])
    graph.graph["edge_default"] = {"weight": 5.0}
    topology = Topology.generate("graphml", names(3), write_graphml(tmp_path / "zoo.graphml", graph))
    assert (topology.edges.tolist(), topology.weights.tolist()) == ([[0, 1], [1, 2]], [2.0, 5.0])


def test_edges_and_files_find_agents_whose_ids_are_cells(tmp_path: Path) -> None:
    agents = [str(tuple(cell)) for cell in np.argwhere(np.ones((1, 3)))]  # NumPy's integers
    grid = nx.grid_2d_graph(1, 3)
    listed = options(edges=plain(list(grid.edges)))
    for kind, given in (("edges", listed), ("graphml", write_graphml(tmp_path / "grid.graphml", grid))):
        assert Topology.generate(kind, agents, given).edges.tolist() == [[0, 1], [1, 2]]


def test_invalid_graphml_error_names_the_file(tmp_path: Path) -> None:
    agents = names(3)
    with pytest.raises(TopologyError, match=r"requires topology_options\.file to be set"):
        Topology.generate("graphml", agents, options())
    broken = tmp_path / "broken.graphml"
    for text in ("", "no xml", "<graphml", "<other/>"):
        broken.write_text(text)
        with pytest.raises(TopologyError, match=r"broken\.graphml' cannot be read as GraphML"):
            Topology.generate("graphml", agents, options(file=str(broken)))
    with pytest.raises(
        TopologyError, match=r"has the unknown node '3'\. It needs one node for each of the 3 agents"
    ):
        Topology.generate("graphml", agents, write_graphml(tmp_path / "d", nx.path_graph(4)))
    with pytest.raises(TopologyError, match=r"has 2 nodes\. It needs one node for each of the 3 agents"):
        Topology.generate("graphml", agents, write_graphml(tmp_path / "d", nx.path_graph(2)))
    strangers = nx.relabel_nodes(nx.path_graph(3), {0: "agent_0", 1: "agent_1", 2: "agnet_2"})
    with pytest.raises(TopologyError, match=r"unknown node 'agnet_2'\. .*\. Did you mean 'agent_2'"):
        Topology.generate("graphml", agents, write_graphml(tmp_path / "e", strangers))


@pytest.mark.parametrize("kind", ["fully_connected", "ring"])
def test_generate_calls_the_constructor_of_a_subclass(kind):
    class Labelled(Topology):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            self.label = "mine"

    assert Labelled.generate(kind, ["a", "b"]).label == "mine"
