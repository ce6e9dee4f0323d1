"""Agents hear the right agents: their order, one-way links, opponents, and the graphs of stored runs."""

from contextlib import closing

import networkx as nx
import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment.third_party import ThirdPartyFactory, gymnasium_envs, neighbours
from camac_dra.environment.topology import Topology
from camac_dra.models import load_policy
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.training.environments import check_training_setup
from camac_dra.training.evaluation.third_party.comparison import run_policy
from camac_dra.training.training_loop import Status
from camac_dra.utils.errors import ConfigurationError, TopologyError
from tests.environment import drifters
from tests.training.small_runs import SignalAfter, assert_same_training, resume, train
from tests.training.test_neighbours import secrets
from tests.training.test_third_party_training import third_party

CELLS = f"{drifters.__name__}.Cells"
TEAMS = {"environment__factory_options": {"names": ["red_0", "blue_0", "red_1", "blue_1"]}}


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, [f"cell_{index}" for index in range(12)]),
        ({"names": ["b2", "a10", "a9"]}, ["a9", "a10", "b2"]),
        ({"names": ["north", "east", "south"], "lists_agents": True}, ["north", "east", "south"]),
    ],
)
def test_agents_of_dict_spaces_keep_the_users_order_or_sort_as_numbers(options, expected):
    with closing(ThirdPartyFactory(CELLS, options)(1, 0)) as env:
        assert env.agent_ids == expected


def directed(tmp_path, edges):
    graph = nx.DiGraph()
    graph.add_nodes_from("abcd")
    graph.add_weighted_edges_from(edges)
    nx.write_graphml(graph, tmp_path / "graph.xml")
    return {
        "environment__topology": "graphml",
        "environment__topology_options": {"file": str(tmp_path / "graph.xml")},
    }


def test_target_of_a_directed_edge_hears_its_source_after_the_edges_delay(tmp_path):
    graph = directed(tmp_path, [("a", "b", 2.0), ("a", "c", 1.0), ("c", "a", 3.0), ("a", "d", 1.0)])
    team = check_training_setup(secrets(tmp_path, **graph, environment__message_delay=1))
    assert team.neighbours == ((2,), (0,), (0,), (0,))
    assert team.channel.delays == ((3,), (2,), (1,), (1,))
    assert check_training_setup(secrets(tmp_path, **graph)).channel.delays is None


def test_edges_beside_a_directed_file_go_both_ways(tmp_path):
    graph = directed(tmp_path, [("a", "b", 1.0)])
    graph["environment__topology_options"]["edges"] = [["c", "d"]]
    assert check_training_setup(secrets(tmp_path, **graph)).neighbours == ((-1,), (0,), (3,), (2,))


def test_kept_graph_has_its_edges_delays_in_any_order(tmp_path):
    problem = secrets(
        tmp_path, edges=[["a", "b", 3], ["a", "c", 2]], environment__message_delay=1
    ).environment
    _, channel = neighbours.communication_graph(problem, "abc", False, ((2, 1), (0, 2), (0, -1)))
    assert channel.delays[:2] == ((2, 3), (3, 1))


def test_built_in_problem_refuses_a_one_way_link(tmp_path):
    def check(*edges):
        settings = {name.replace("__", "."): value for name, value in directed(tmp_path, edges).items()}
        check_training_setup(build_config({"environment": {"agent_names": [*"abcd"]}}, settings))

    check(("a", "b", 1.0), ("b", "a", 1.0))
    with pytest.raises(TopologyError, match="one-way link from 'a' to 'b'"):
        check(("a", "b", 1.0))


@pytest.mark.parametrize(
    ("topology", "edges", "expected"),
    [
        ("fully_connected", [], ((2,), (3,), (0,), (1,))),
        ("edges", [["red_0", "blue_0"]], ((1,), (0,), (-1,), (-1,))),
        ("ring", [], ((1, 3), (0, 2), (1, 3), (0, 2))),
    ],
)
def test_opponents_hear_each_other_only_if_the_user_links_them(tmp_path, topology, edges, expected):
    config = secrets(
        tmp_path, edges=edges, environment__topology=topology, environment__competitive=True, **TEAMS
    )
    assert check_training_setup(config).neighbours == expected


@pytest.mark.slow
def test_opponents_stay_apart_in_a_larger_game(tmp_path):
    settings = {"environment__topology": "fully_connected", "environment__competitive": True, **TEAMS}
    config = secrets(tmp_path, edges=[], training__agent_ids=False, training__num_episodes=8, **settings)
    names = ["red_0", "red_1", "red_2", "blue_0"]
    policy = load_policy_for(
        train(config)[1], config.environment.with_value("factory_options", {"names": names})
    )
    assert policy.team.neighbours == ((1, 2), (0, 2), (0, 1), (-1, -1))


def test_edges_may_be_pairs_with_a_weight():
    def edges(*listed):
        return build_config({"environment": {"topology_options": {"edges": list(listed)}}}).environment

    assert edges([0, 1], (1, "agent_2", 2.5)) == edges(
        {"agents": [0, 1]}, {"agents": [1, "agent_2"], "weight": 2.5}
    )
    with pytest.raises(ConfigurationError, match="must be two agents and an optional weight"):
        edges([0])


def sort_as_text(monkeypatch):
    monkeypatch.setattr(gymnasium_envs, "_numbers_in_order", str)


def link_both_ways(monkeypatch):
    generate = Topology.generate
    monkeypatch.setattr(neighbours.Topology, "generate", lambda *given, **_: generate(*given))


@pytest.mark.slow
@pytest.mark.parametrize("case", ["order", "order of policies", "direction", "opponents"])
def test_stored_run_keeps_a_graph_that_its_settings_no_longer_give(tmp_path, monkeypatch, case):
    def config(name):
        short = {"training__num_episodes": 12, "training__num_envs": 2}
        if case == "direction":
            return secrets(tmp_path / name, **directed(tmp_path, [("a", "b", 1.0)]), **short)
        if case == "opponents":
            game = {"environment__topology": "fully_connected", "environment__competitive": True, **TEAMS}
            return secrets(tmp_path / name, edges=[], **game, **short)
        policies = {"training__policies": "shared" if case == "order" else "per_agent"}
        return third_party(
            tmp_path / name, CELLS, model__type="gnn", environment__topology="ring", **policies, **short
        )

    def returns(policy):
        episodes = run_policy(policy, ThirdPartyFactory.of(problem), 3, 0)
        return dict(zip(episodes.agent_ids, episodes.returns.sum(0), strict=True))

    def links(team):
        ids = np.array([*team.agent_ids, ""])
        return dict(zip(team.agent_ids, ids[np.array(team.neighbours)].tolist(), strict=True))

    problem = config("whole").environment
    with monkeypatch.context() as earlier:
        (sort_as_text if case.startswith("order") else link_both_ways)(earlier)
        _, whole = train(config("whole"))
        _, stopped = train(config("stopped"), SignalAfter(1))
        before = load_policy(whole)
        expected = returns(before)
    assert links(check_training_setup(config("new"))) != links(before.team)
    now = load_policy_for(whole, problem)
    assert (links(now.team), returns(now)) == (links(before.team), expected)
    if case.startswith("order"):
        assert returns(load_policy_for(whole, problem.with_value("max_neighbors", 2))) == expected
    assert resume(stopped)[0] is Status.COMPLETE
    assert_same_training(whole, stopped)
