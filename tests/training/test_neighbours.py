"""Neighbours in third-party environments, from the settings to the loaded policy."""

from contextlib import closing

import networkx as nx
import numpy as np
import pytest
from gymnasium import spaces
from pettingzoo import ParallelEnv

from camac_dra.config.config_loader import as_portable_dict, as_yaml
from camac_dra.config.requirements import estimate_training
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models import AttentionNetwork, load_policy
from camac_dra.models.deciding import Heard
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.environments import check_training_setup, vector_factory
from camac_dra.training.evaluation.third_party.comparison import run_policy
from camac_dra.training.training_loop import Status
from camac_dra.utils.errors import ConfigurationError, ModelError, TopologyError
from camac_dra.utils.logger import warn_once
from tests.environment.other_apis import HERE
from tests.training.small_runs import SignalAfter, assert_same_training, resume, train
from tests.training.test_third_party_training import third_party

PAIRS = [{"agents": ["a", "b"]}, {"agents": ["c", "d"]}]


class Secrets(ParallelEnv):
    """Each agent sees a random sign, and earns 1 for naming its partner's. Pairs are adjacent in ``names``.

    With ``uneven``, the first agent has larger spaces, and the second one leaves after the first step.
    """

    def __init__(self, names="abcd", uneven=False):
        self.possible_agents = list(names)
        self.sizes = {name: 1 + (uneven and index == 0) for index, name in enumerate(names)}
        self.leaving = names[1] if uneven else None

    def observation_space(self, agent):
        return spaces.Box(-1, 1, (self.sizes[agent],))

    def action_space(self, agent):
        return spaces.Discrete(1 + self.sizes[agent])

    def reset(self, seed=None, options=None):
        self.rng = np.random.default_rng(seed)
        self.agents = list(self.possible_agents)
        return self._observe(), {}

    def step(self, actions):
        index = self.possible_agents.index
        rewards = {name: float(actions[name] == self.bits[index(name) ^ 1]) for name in self.agents}
        terminated = {name: name == self.leaving for name in self.agents}
        observations = self._observe()
        self.agents = [name for name in self.agents if not terminated[name]]
        return observations, rewards, terminated, dict.fromkeys(terminated, False), {}

    def _observe(self):
        self.bits = self.rng.integers(2, size=len(self.possible_agents))
        signs = dict(zip(self.possible_agents, 2 * self.bits - 1, strict=True))
        return {name: np.full(self.sizes[name], signs[name], np.float32) for name in self.agents}


class OwnAttention(AttentionNetwork):
    def __init__(self, input_dim, output_size):
        super().__init__(input_dim, 2, output_size=output_size, hidden_sizes=[8], width=8)


def secrets(folder, kind="communication", edges=PAIRS, length=5, **settings):
    graph = {"environment__topology": "edges", "environment__topology_options": {"edges": edges}}
    settings = {"model__type": kind, "environment__competitive": False, **graph, **settings}
    return third_party(folder, f"{__name__}.Secrets", length, **settings)


@pytest.fixture(autouse=True)
def _repeat_warnings():
    warn_once.cache_clear()


# Learning


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "edges", "solved"),
    [
        ("attention", PAIRS, True),
        ("gnn", PAIRS, True),
        ("communication", PAIRS, True),
        ("communication", [{"agents": ["a", "c"]}, {"agents": ["b", "d"]}], False),
        ("actor_critic", PAIRS, False),
    ],
)
def test_secret_is_learned_only_from_the_neighbour_that_has_it(tmp_path, kind, edges, solved):
    config = secrets(tmp_path, kind, edges, model__learning_rate=0.01, model__gamma=0.0)
    config = config.with_value("training.batch_size", 80).with_value("training.num_episodes", 120)
    algorithm = make_algorithm(config)
    for _ in range(15):
        algorithm.train()
    episodes = run_policy(algorithm.joint_policy(), ThirdPartyFactory.of(config.environment), 16, 0)
    algorithm.stop()
    share = episodes.per_agent.mean() / 5
    assert share > 0.95 if solved else share < 0.6


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"training__critic": "centralized"},
        {"model__type": "gnn", "training__policies": "per_agent", "training__agent_ids": False},
        {"model__type": f"{__name__}.OwnAttention", "environment__observation_type": "graph"},
    ],
)
def test_resumed_run_with_absent_agents_and_padding_equals_an_uninterrupted_one(tmp_path, settings):
    short = {"training__num_episodes": 16, "training__num_envs": 2, "training__num_epochs": 1}  # 4 iterations
    settings = {"environment__factory_options": {"uneven": True}, **short, **settings}
    _, whole = train(secrets(tmp_path / "whole", **settings))
    status, stopped = train(secrets(tmp_path / "stopped", **settings), SignalAfter(2))
    assert status is not Status.COMPLETE
    assert resume(stopped)[0] is Status.COMPLETE
    assert_same_training(whole, stopped)
    assert load_policy(whole, trust=True).team.neighbours == ((1,), (0,), (3,), (2,))


def test_rllib_trains_with_neighbours(tmp_path, ray_cluster):
    status, run = train(secrets(tmp_path, training__trainer="rllib", training__num_episodes=16))
    assert status is Status.COMPLETE
    assert load_policy(run).actors[0].input_shape == (2, 1 + 4 + 1)


# The rows


def test_rows_hold_padded_observations_and_ids_and_mask_absent_neighbours(tmp_path):
    edges = [{"agents": ["a", "b"]}, {"agents": ["a", "c"]}]
    config = secrets(tmp_path, edges=edges, length=2, environment__factory_options={"uneven": True})
    with closing(vector_factory(config)(1, 0)) as env:
        first = env.reset(0)
        a, b, c, d = np.hstack([env.env.observations[0], np.eye(4), np.ones((4, 1))])
        empty = np.zeros(2 + 4 + 1)
        assert np.array_equal(first[0], [[a, b, c], [b, a, empty], [c, a, empty], [d, empty, empty]])
        assert all(rows in env.single_observation_space for rows in first[0])
        second, last = (env.step(np.zeros((1, 4), int)) for _ in range(2))
    assert second.observations[0, 0, :, -1].tolist() == [1, 0, 1]
    assert not second.observations[0, 0, 1].any()
    assert last.final_observations[0, 0, :, -1].tolist() == [1, 0, 1]
    assert last.observations[0, 0, :, -1].tolist() == [1, 1, 1]


@pytest.mark.parametrize(
    ("names", "edge", "neighbours"),
    [
        ("abcd", [0, "d"], ((3,), (-1,), (-1,), (0,))),
        ([1, 2, 3, 4], [1, 2], ((1,), (0,), (-1,), (-1,))),
        (["2476", "32", "1", "x"], [2476, "1"], ((2,), (-1,), (0,), (-1,))),
    ],
)
def test_numbers_are_indices_unless_agents_are_named_by_numbers(tmp_path, names, edge, neighbours):
    options = {"environment__factory_options": {"names": names}}
    assert (
        check_training_setup(secrets(tmp_path, edges=[{"agents": edge}], **options)).neighbours == neighbours
    )
    graph = nx.empty_graph(range(4) if names == "abcd" else map(str, names))
    graph.add_edge(*((0, 3) if names == "abcd" else map(str, edge)))
    nx.write_graphml(graph, tmp_path / "graph.xml")
    options["environment__topology_options"] = {"file": str(tmp_path / "graph.xml")}
    config = secrets(tmp_path, environment__topology="graphml", **options)
    assert check_training_setup(config).neighbours == neighbours


def test_limit_keeps_the_nearest_neighbours(tmp_path):
    edges = [{"agents": ["a", "c"], "weight": 0.5}]
    config = secrets(
        tmp_path, "gnn", edges, environment__topology="fully_connected", environment__max_neighbors=1
    )
    assert check_training_setup(config).neighbours == ((2,), (2,), (0,), (0,))


@pytest.mark.slow
def test_agents_without_any_neighbours_train(tmp_path):
    assert train(secrets(tmp_path, edges=[], training__num_episodes=8))[0] is Status.COMPLETE


def test_memory_estimate_counts_the_rows(tmp_path):
    many = {
        "environment__factory_options": {"names": list(range(200))},
        "environment__topology": "fully_connected",
    }
    config = secrets(tmp_path, edges=[], **many)
    fragment = 11 * 4 * 200 * 200 * 202 * 4  # steps, environments, agents, rows, columns, bytes
    assert estimate_training(config).memory > fragment
    assert estimate_training(config.with_value("environment.max_neighbors", 2)).memory < fragment


# The loaded policy


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    settings = {"environment__factory_options": {"uneven": True}, "model__learning_rate": 0.02}
    config = secrets(tmp_path_factory.mktemp("neighbours"), **settings)
    return config, train(config)[1]


@pytest.mark.slow
def test_all_ways_of_acting_agree_with_training(trained):
    config, run = trained
    policy = load_policy(run)
    policy.action_mode = "most_likely"
    with closing(vector_factory(config)(1, 0)) as view:
        view.reset(0)
        for _ in range(20):
            expected = policy.actions(view.observations, masks=view.action_masks)
            rows = view.observations
            batch = policy.actions(view.env.observations, masks=view.action_masks, present=view.present)
            assert np.array_equal(batch, expected)
            assert np.array_equal(policy.actions_in(view.env), expected)
            _, observations, _ = view.own_views()[0]
            acting = {name: observations[name] for name in np.array(view.agent_ids)[view.present[0]]}
            for name, observation in acting.items():
                assert policy.act(observation, name, neighbours=acting) == expected[0, "abcd".index(name)]
            decider = policy.decider()
            prepared = decider.prepare(rows)
            heard = Heard(prepared.message[:, np.array(policy.team.neighbours)], rows[:, :, 1:, -1] > 0)
            assert np.array_equal(decider.act(prepared, heard), policy.actions(rows))
            view.step(expected)


@pytest.mark.slow
def test_acting_without_the_neighbours_observations_is_refused(trained):
    policy = load_policy(trained[1])
    with pytest.raises(ModelError, match="neighbours=observations"):
        policy.act([1.0], "b")
    with pytest.raises(ModelError, match="observations of all agents"):
        policy.actions(np.ones((1, 2, 2)), [0, 1])
    with pytest.raises(ModelError, match=r"present must have the shape \(1, 4\)"):
        policy.actions(np.ones((1, 4, 2)), present=np.ones(4, bool))


@pytest.mark.slow
def test_policy_is_evaluated_in_the_topology_that_is_asked_for(trained):
    config, run = trained
    policy = load_policy_for(run, config.environment.with_value("topology", "ring"))
    assert policy.team.neighbours == ((1, 3), (0, 2), (1, 3), (0, 2))
    assert policy.actions(np.ones((1, 4, 2))).shape == (1, 4)


@pytest.mark.slow
def test_run_is_not_resumed_after_its_graph_file_changed(tmp_path):
    file = tmp_path / "graph.xml"
    nx.write_graphml(nx.path_graph("abcd"), file)
    graph = {"environment__topology": "graphml", "environment__topology_options": {"file": str(file)}}
    _, run = train(secrets(tmp_path, **graph), SignalAfter(1))
    nx.write_graphml(nx.path_graph("acbd"), file)
    with pytest.raises(ConfigurationError, match=r"graph\.xml: has changed"):
        resume(run)


# Settings


@pytest.mark.parametrize(
    ("kind", "remedy"),
    [
        ("actor_critic", "attention, gnn or communication"),
        (f"{__name__}.OwnAttention", "observation_type graph"),
    ],
)
def test_topology_that_the_network_does_not_read_is_reported_and_not_stored(tmp_path, caplog, kind, remedy):
    config = secrets(tmp_path, kind, environment__max_neighbors=1)
    plain = secrets(tmp_path, kind, [], environment__topology="fully_connected")
    assert "environment.topology: 'edges' has no effect with" in caplog.text
    assert remedy in caplog.text
    assert as_yaml(config) == as_yaml(plain)
    assert not {"topology", "observation_type"} & as_portable_dict(config)["environment"].keys()
    assert check_training_setup(config).neighbours is None


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"edges": []}, "no agent has a neighbour"),
        (
            {
                "environment__factory": "ray.rllib.examples.envs.classes.multi_agent.tic_tac_toe.TicTacToe",
                "environment__topology_options": {"edges": [{"agents": [0, 1]}]},
            },
            "If the agents take turns",
        ),
    ],
)
def test_neighbours_that_are_never_heard_are_reported(tmp_path, caplog, settings, message):
    warn_once.cache_clear()
    check_training_setup(secrets(tmp_path, **settings))
    assert message in caplog.text


def test_edges_in_a_complete_graph_are_reported(tmp_path, caplog):
    check_training_setup(secrets(tmp_path, environment__topology="fully_connected"))
    assert "edges: this list has no effect with environment.topology 'fully_connected'" in caplog.text


@pytest.mark.parametrize(("game", "reason"), [("Lamps", "is a picture"), ("Nim", "one player")])
def test_pictures_and_turns_are_refused(tmp_path, game, reason):
    with pytest.raises(ConfigurationError, match=f"'gnn' cannot read .* {reason}"):
        check_training_setup(third_party(tmp_path, f"{HERE}.{game}", model__type="gnn"))


def test_unknown_agent_in_an_edge_is_named(tmp_path):
    with pytest.raises(TopologyError, match=r"environment\.topology_options: .*'e'"):
        check_training_setup(secrets(tmp_path, edges=[{"agents": ["a", "e"]}]))
