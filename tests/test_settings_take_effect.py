"""A setting or an assignment takes effect or is refused."""

import copy

import pytest

from camac_dra.config.code_settings import stored_config
from camac_dra.config.config_loader import SHIPPED, ConfigLoader, apply_overrides, as_dict, build_config
from camac_dra.environment import Environment, VectorEnvironment
from camac_dra.environment.third_party.neighbours import communication_graph
from camac_dra.models import DQNAgent
from camac_dra.training import Trainer
from camac_dra.training.custom.overrides import check_unused_changes
from camac_dra.utils.errors import ConfigurationError, ModelError, TopologyError

EDGES = [{"agents": [0, 1]}, {"agents": [1, 2]}]
UNUSED = r"training\.gae_lambda: 0\.5 has no effect with model\.type 'dqn'"


@pytest.mark.parametrize(
    ("options", "topology"),
    [
        ({"edges": EDGES}, "edges"),
        ({"branching": 3}, "tree"),
        ({"radius": 0.5, "seed": 1}, "geometric"),
        ({"edge_probability": 0.1, "edges": EDGES}, "random"),
        ({"file": __file__}, "graphml"),
    ],
)
def test_options_imply_their_topology(options, topology, caplog):
    config = build_config("default", {"environment.topology_options": options})
    assert config.environment.topology == topology
    assert build_config(as_dict(config, changed_only=True)) == config
    assert not caplog.messages


def test_a_single_option_implies_its_topology_even_at_its_default():
    config = build_config("default", {"environment.topology_options": {"branching": 2}})
    assert config.environment.topology == "tree"
    assert build_config(as_dict(config, changed_only=True)) == config
    assert config.with_value("training.seed", 3).environment.topology == "tree"


def test_edges_are_the_whole_graph_in_both_kinds_of_problem():
    section = {"topology_options": {"edges": EDGES}}
    assert Environment({**section, "num_agents": 3}).topology.get_neighbors("agent_0") == ["agent_1"]
    third_party = {
        "environment": {**section, "factory": "a.b", "max_episode_length": 5},
        "model": {"type": "gnn"},
    }
    neighbours, _ = communication_graph(build_config(third_party).environment, "abc", competitive=False)
    assert neighbours == ((1, -1), (0, 2), (1, -1))


def test_stored_run_keeps_the_graph_of_its_training():
    settings = apply_overrides(as_dict(build_config()), {"environment.topology_options.edges": EDGES})
    assert stored_config(settings) == build_config()
    with pytest.raises(
        ConfigurationError, match=r"has no effect with environment\.topology 'fully_connected'"
    ):
        build_config(settings)


def test_setting_without_effect_is_refused_wherever_it_is_given(tmp_path):
    settings = {"model": {"type": "dqn"}, "training": {"gae_lambda": 0.5}}
    path = tmp_path / "mine.yaml"
    path.write_text("model: {type: dqn}\ntraining: {gae_lambda: 0.5}\n")
    edited = ConfigLoader.load_config(SHIPPED["dqn"])
    edited["training"]["gae_lambda"] = 0.5
    for load in (
        lambda: build_config(settings),
        lambda: build_config(path, {"training.seed": 1}),
        lambda: build_config("dqn", {"training.gae_lambda": 0.5}),
        lambda: stored_config(as_dict(build_config("dqn")), {"training.gae_lambda": 0.5}),
        lambda: ConfigLoader.load_config(path),
        lambda: ConfigLoader.validate_config(copy.deepcopy(edited)),
    ):
        with pytest.raises(ConfigurationError, match=UNUSED):
            load()
    assert stored_config(settings) == build_config({"model": {"type": "dqn"}})
    with pytest.raises(ConfigurationError, match="max_neighbors: 3 has no effect"):
        Environment({"max_neighbors": 3})


def test_settings_of_a_file_give_way_to_another_algorithm():
    merged = ConfigLoader.merge_configs(
        ConfigLoader.load_config(SHIPPED["consensus"]), {"model": {"type": "dqn"}}
    )
    for config in (build_config("consensus", {"model.type": "dqn"}), build_config(merged)):
        assert config.training.gae_lambda == config.default_at("training.gae_lambda") != 0.95


@pytest.mark.parametrize(
    ("overrides", "expected"),
    [
        ({"environment.factory_options": {"size": 5}}, {"load": 2, "size": 5}),
        ({"environment.factory_options": {"size": 5}, "environment.factory": "a.b"}, {"load": 2, "size": 5}),
        ({"environment.factory_options": {"size": 5}, "environment.factory": "c.d"}, {"size": 5}),
        ({"environment.factory_options": {}}, {}),
    ],
)
def test_options_are_added_to_those_of_the_same_code(overrides, expected):
    settings = {"environment": {"factory": "a.b", "factory_options": {"load": 2, "size": 4}}}
    assert apply_overrides(settings, overrides)["environment"]["factory_options"] == expected


def test_options_of_a_scenario_are_added_to_those_of_its_file():
    config = build_config("iot", {"environment.dynamics.options": {"load": 0.5}})
    assert config.environment.dynamics.options == {"load": 0.5, "battery": 30.0}


def test_dynamics_that_the_observer_would_not_see_are_refused():
    env = Environment({})
    with pytest.raises(ConfigurationError, match=r"dynamics cannot be changed\. .*dynamics\.kind"):
        env.core.dynamics = VectorEnvironment({}).dynamics


def test_trainer_refuses_neighbours_that_no_agent_would_observe():
    env = Environment({"num_agents": 4, "topology": "ring", "observation_type": "graph"})
    env.topology.add_edge("agent_0", "agent_2")
    with pytest.raises(TopologyError, match="agent_0 has 3 neighbours"):
        check_unused_changes(env)


def test_trainer_refuses_a_model_whose_update_it_would_skip():
    class Mine(DQNAgent):
        def update(self, *args, **kwargs):
            return 0.0

    with pytest.raises(ModelError, match="Mine overrides update"):
        Trainer(Environment({}), Mine(64, 10), {})


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
def test_environment_of_an_rllib_checkpoint_opens_despite_an_unused_setting():
    from camac_dra.environment import RLlibEnvironment

    stored = {"num_agents": 3, "max_neighbors": 2}
    with pytest.raises(ConfigurationError, match="max_neighbors: 2 has no effect"):
        Environment(stored)
    assert RLlibEnvironment(stored).core.config == Environment({"num_agents": 3}).core.config
