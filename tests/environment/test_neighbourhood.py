"""Messages between neighbours, compared with naive loops."""

import numpy as np
import pytest

from camac_dra.config.schema.topology import TopologyOptions
from camac_dra.environment.mailbox import edge_delays
from camac_dra.environment.observations.neighbourhood import NeighbourDemand, TopologyMailbox
from camac_dra.environment.topology import Topology

NUM_ENVS = 3
RESOURCES = 2


def topology(kind: str, size: int) -> Topology:
    options = TopologyOptions.model_validate({"edge_probability": 0.1})
    return Topology.generate(kind, [f"agent_{i}" for i in range(size)], options)


def naive_sums(graph: Topology, weights: np.ndarray, heard: np.ndarray) -> np.ndarray:
    """Return the sums (B, N, 3 R) of ``heard`` (B, N, N, R), indexed by receiver and then sender."""
    size = len(graph.agents)
    sums = np.zeros((len(weights), size, 3, heard.shape[-1]))
    for env_index in range(len(weights)):
        for i, name in enumerate(graph.agents):
            for neighbour in graph.get_neighbors(name):
                j = graph.agents.index(neighbour)
                mine = weights[env_index, i]
                theirs = weights[env_index, j]
                kind = 0 if theirs > mine else 1 if theirs == mine else 2
                sums[env_index, i, kind] += heard[env_index, i, j]
    return sums.reshape(len(weights), size, -1)


PATHS = [
    ("fully_connected", 7),
    ("grid", 7),
    ("fully_connected", 70),  # complete: by class of weight
    ("grid", 70),  # sparse
    ("random", 70),
    ("star", 64),
    ("fully_connected", 1),
    ("ring", 2),
]


@pytest.mark.parametrize(("kind", "size"), PATHS)
def test_neighbour_demand_is_split_by_higher_equal_and_lower_agent_weight(kind: str, size: int) -> None:
    graph = topology(kind, size)
    demand = NeighbourDemand(graph, NUM_ENVS, RESOURCES, delay=0.0, loss=0.0)
    rng = np.random.default_rng(size)
    for _ in range(2):  # weights change with the episode
        weights = rng.choice([1.0, 2.0, 4.0], (NUM_ENVS, size))
        demand.begin(weights)
        for _ in range(2):
            pending = rng.exponential(1.0, (NUM_ENVS, size, RESOURCES))
            heard = np.broadcast_to(pending[:, None], (NUM_ENVS, size, size, RESOURCES))
            sums = demand.sums(pending, rng)
            np.testing.assert_allclose(sums, naive_sums(graph, weights, heard), rtol=1e-12, atol=1e-12)
            assert (sums >= 0.0).all()


def test_neighbour_demand_scales_to_a_large_complete_graph() -> None:
    size = 5_000  # twelve million edges, which the topology refuses to list
    demand = NeighbourDemand(topology("fully_connected", size), 1, 1, delay=0.0, loss=0.0)
    demand.begin(np.ones((1, size)))
    sums = demand.sums(np.ones((1, size, 1)), np.random.default_rng(0))
    np.testing.assert_allclose(sums, np.broadcast_to([0.0, size - 1.0, 0.0], (1, size, 3)))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["fully_connected", "grid"])
@pytest.mark.parametrize("size", [7, 70])
def test_message_delay_is_rounded_up_to_whole_steps(kind: str, size: int) -> None:
    graph = topology(kind, size)
    demand = NeighbourDemand(graph, NUM_ENVS, RESOURCES, delay=1.5, loss=0.0)  # 2 steps
    rng = np.random.default_rng(size)
    weights = rng.choice([1.0, 2.0, 4.0], (NUM_ENVS, size))
    for _ in range(2):
        demand.begin(weights)
        sent = []
        for time in range(5):
            sent.append(rng.exponential(1.0, (NUM_ENVS, size, RESOURCES)))
            sums = demand.sums(sent[-1], rng)
            arrived = sent[time - 2] if time >= 2 else np.zeros_like(sent[0])
            heard = np.broadcast_to(arrived[:, None], (NUM_ENVS, size, size, RESOURCES))
            np.testing.assert_allclose(sums, naive_sums(graph, weights, heard), rtol=1e-12, atol=1e-12)


def test_every_edge_has_its_own_delay() -> None:
    graph = Topology(["a", "b", "c"], [("a", "b", 1.0), ("a", "c", 2.0), ("b", "c", 0.0)])
    mailbox = TopologyMailbox(graph, 1, 1, delay=1.0, loss=0.0)
    rng = np.random.default_rng(0)
    shown = []
    for time in range(4):
        rows = (time + 1) * np.array([[[1.0], [10.0], [100.0]]])  # (B, N, F)
        shown.append(mailbox.exchange(rows, rng)[0, :, :, 0].tolist())
    # a hears b and c, b hears a and c, c hears a and b.
    assert shown[0] == [[0, 0], [0, 100], [0, 10]]
    assert shown[1] == [[10, 0], [1, 200], [0, 20]]
    assert shown[2] == [[20, 100], [2, 300], [1, 30]]
    assert shown[3] == [[30, 200], [3, 400], [2, 40]]


def test_edges_with_weight_above_one_delay_messages_by_at_least_one_step() -> None:
    weights = np.array([0.0, 0.5, 1.0, 1.5, 300.0])
    assert edge_delays(weights, 0.0).tolist() == [0, 0, 0, 1, 1]
    assert edge_delays(weights, 0.01).tolist() == [0, 1, 1, 1, 3]
    assert edge_delays(weights, 2.0).tolist() == [0, 1, 2, 3, 600]


def test_adding_a_neighbour_keeps_the_messages_already_received() -> None:
    graph = Topology(["a", "b", "c"], [("a", "b", 1.0)])
    mailbox = TopologyMailbox(graph, 1, 1, delay=1.0, loss=0.0)
    rng = np.random.default_rng(0)
    shown = []
    for time in range(8):
        if time == 3:
            graph.add_edge("a", "c", 1.0)
            graph.add_edge("a", "b", 3.0)
            mailbox.connect()
        rows = (time + 1) * np.array([[[1.0], [10.0], [100.0]]])  # (B, N, F)
        shown.append(mailbox.exchange(rows, rng)[0, 0, :, 0].tolist())
    assert shown[:3] == [[0], [10], [20]]
    # No row from b is old enough for the longer delay yet, so a keeps the last one until one is.
    assert shown[3:] == [[20, 300], [20, 400], [30, 500], [40, 600], [50, 700]]


def test_mailbox_keeps_the_nearest_neighbours_and_pads_with_zeros() -> None:
    graph = Topology(["a", "b", "c", "d"], [("a", "b", 0.9), ("a", "c", 0.2), ("a", "d", 0.3)])
    mailbox = TopologyMailbox(graph, 1, 1, delay=0.0, loss=0.0, max_neighbors=2)
    np.testing.assert_array_equal(
        mailbox.index >= 0, [[True, True], [True, False], [True, False], [True, False]]
    )
    rows = np.array([[[1.0], [2.0], [3.0], [4.0]]])
    heard = mailbox.exchange(rows, np.random.default_rng(0))[0, :, :, 0]
    np.testing.assert_array_equal(heard, [[3, 4], [1, 0], [1, 0], [1, 0]])


@pytest.mark.parametrize("delay", [0.0, 2.0])
def test_previous_message_is_kept_if_a_new_one_is_lost(delay: float) -> None:
    graph = topology("ring", 20)
    mailbox = TopologyMailbox(graph, 2, 1, delay, loss=0.3)
    rng = np.random.default_rng(0)
    late = int(delay)
    before = np.zeros((2, 20, 2))
    lost = 0
    cells = 0
    for time in range(60):
        rows = np.full((2, 20, 1), float(time + 1))
        heard = mailbox.exchange(rows, rng)[..., 0]  # (B, N, M)
        arriving = max(time + 1 - late, 0)
        assert ((heard == arriving) | (heard == before)).all()
        if arriving:
            lost += int((heard == before).sum())
            cells += heard.size
        before = heard
    assert lost / cells == pytest.approx(0.3, abs=0.02)


def test_neighbour_demand_is_zero_if_all_messages_are_lost() -> None:
    demand = NeighbourDemand(topology("ring", 5), 2, 1, delay=0.0, loss=1.0)
    demand.begin(np.ones((2, 5)))
    rng = np.random.default_rng(0)
    for _ in range(5):
        assert not demand.sums(np.ones((2, 5, 1)), rng).any()


def test_new_episode_clears_the_mailbox() -> None:
    mailbox = TopologyMailbox(topology("ring", 5), 1, 1, delay=1.0, loss=0.0)
    rng = np.random.default_rng(0)
    for _ in range(3):
        mailbox.exchange(np.ones((1, 5, 1)), rng)
    mailbox.begin()
    assert not mailbox.exchange(np.ones((1, 5, 1)), rng).any()
    assert mailbox.exchange(np.ones((1, 5, 1)), rng).all()
