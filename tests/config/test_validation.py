"""Bad configurations get one error that lists every problem: path, rule, value, place."""

import pickle
import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from camac_dra.config.config_loader import ConfigLoader, apply_overrides
from camac_dra.config.schema import KNOWN_MODELS, Config
from camac_dra.config.schema.catalog import settings
from camac_dra.config.validation import Origin, invalid, plain, shown, validated
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once


def nested(path: str, value: Any) -> dict[str, Any]:
    """Return nested dicts with the value at a dotted path."""
    for name in reversed(path.split(".")):
        value = {name: value}
    return value


GRAPH = {"environment": {"observation_type": "graph"}}


@pytest.mark.parametrize(
    ("path", "value", "message"),
    [
        ("environment.message_loss", float("nan"), "must be a number from 0 to 1, got nan"),
        ("environment.message_loss", 1.5, "must be a number from 0 to 1, got 1.5"),
        ("environment.topology", "rign", "must be one of .*, got 'rign'. Did you mean 'ring'?"),
        (
            "environment.topology",
            "xyz",
            "must be one of fully_connected, .*, edges, simulator or .*, got 'xyz'",
        ),
        ("environment.reward_fn", 3, "must be a string or null, got 3"),
        ("environment.constraints.access.cpu.0", 1, "must be a list"),
        ("environment.constraints.access", {"cpu": [1.5]}, "a string that is not empty, got 1.5"),
        (
            "environment.constraints.groups",
            [{"name": "a", "agents": [], "limits": {}}],
            "agents: must have at least 1 entry, got []",
        ),
        (
            "environment.dynamics.replay",
            {},
            "environment.dynamics.replay.demand: is missing; it must be a string",
        ),
        ("environment.topolgy", "ring", "is not a setting. Did you mean 'environment.topology'?"),
        ("training.gamma", 0.9, "training.gamma: is not a setting. Did you mean 'model.gamma'?"),
        ("training.early_stopping", "yes", "must be true or false, got 'yes'"),
        ("training.batch_size", 0.5, "must be a whole number of at least 1, got 0.5"),
        ("model", [1], "model: must be a section (a mapping of settings), got [1]"),
        ("modle", {}, "modle: is not a setting. Did you mean 'model'?"),
    ],
)
def test_error_message_names_the_setting_path_the_rule_and_the_value(
    path: str, value: Any, message: str
) -> None:
    pattern = message.replace("(", r"\(").replace(")", r"\)").replace("[", r"\[").replace("?", r"\?")
    with pytest.raises(ConfigurationError, match=pattern) as caught:
        validated(nested(path, value))
    assert path.split(".")[0] in str(caught.value)
    assert "\n" not in str(caught.value), "one problem, one line"


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (
            {"environment": {"dynamics": {"kind": "replay"}}},
            r"dynamics\.replay: is required when dynamics\.kind",
        ),
        (
            {"training": {"early_stopping": True, "evaluation_interval": None}},
            r"training\.evaluation_interval: is required when early_stopping is true",
        ),
        (
            {"environment": {"mechanism": "equal"}, "coordination": {"conflict_resolver": "drf"}},
            r"coordination\.conflict_resolver: 'drf' contradicts environment\.mechanism 'equal'",
        ),
        (
            {"model": {"type": "dqn"}, "training": {"epsilon_start": 0.1, "epsilon_end": 0.5}},
            r"training\.epsilon_start: must be at least epsilon_end \(0\.5\), got 0\.1",
        ),
        (
            {"model": {"type": "dqn"}, "training": {"epsilon_start": 0.01}},
            r"training\.epsilon_start: must be at least epsilon_end \(0\.02\), got 0\.01",
        ),
        (
            {**GRAPH, "model": {"type": "attention", "num_heads": 4, "attention_width": 6}},
            r"model\.num_heads: must divide model\.attention_width \(6\), got 4$",
        ),
        (
            {**GRAPH, "model": {"type": "communication", "num_heads": 5}},
            r"model\.num_heads: must divide model\.attention_width \(64\), got 5$",
        ),
        (
            {**GRAPH, "model": {"type": "communication", "attention_width": 6}},
            r"model\.num_heads: must divide model\.attention_width \(6\), got 4$",
        ),
        (
            {**GRAPH, "model": {"type": "gnn", "num_heads": 5, "hidden_sizes": [10, 12]}},
            r"model\.num_heads: must divide model\.hidden_sizes \(\[10, 12\]\), got 5$",
        ),
        (
            {**GRAPH, "model": {"type": "gnn", "hidden_sizes": [10, 12]}},
            r"model\.num_heads: must divide model\.hidden_sizes \(\[10, 12\]\), got 4$",
        ),
        (
            {"environment": {"action_size": 5}, "model": {"action_size": 12}},
            r"model\.action_size: 12 contradicts environment\.action_size 5\. Set only one of them",
        ),
    ],
)
def test_contradictory_settings_are_rejected(data: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        validated(data)


@pytest.mark.parametrize(
    ("path", "value", "beside"),
    [
        ("training.replay_buffer_size", 50_000, {}),
        ("model.target_update_freq", 1000, {"model.type": "attention"}),
        ("model.recurrent_size", 8, {"model.type": "dqn"}),
        ("model.options", {"width": 3}, {}),
        ("training.gae_lambda", 0.5, {"model.type": "sac"}),
        ("training.critic", "centralized", {"model.type": "dqn"}),
        ("training.num_epochs", 4, {"model.type": "policy_gradient"}),
        ("training.num_epochs", 4, {"training.trainer": "rllib", "training.algorithm": "DQN"}),
        ("training.epsilon_decay", 0.9, {"training.trainer": "rllib", "training.algorithm": "DQN"}),
        ("training.batch_size", 64, {"training.trainer": "rllib", "training.algorithm": "APPO"}),
        ("training.gae_lambda", 0.5, {"training.trainer": "rllib", "training.algorithm": "APPO"}),
        ("training.clip_param", 0.1, {"training.trainer": "rllib", "training.algorithm": "IMPALA"}),
        ("training.deferral_price", 1.0, {"environment.reward_function": "fairness"}),
        ("training.factored_credit", True, {}),
        ("coordination.objective", "weighted", {}),
        ("environment.max_neighbors", 3, {}),
        ("environment.message_delay", 2.0, {"environment.observation_type": "full"}),
        ("environment.observation_type", "full", {"model.type": "gnn"}),
        ("environment.topology_options.file", __file__, {"environment.topology": "ring"}),
        ("environment.topology_options.radius", 0.5, {"environment.topology": "tree"}),
        ("environment.topology_options.seed", 1, {}),
        (
            "environment.topology_options.edges",
            [{"agents": [0, 1]}],
            {"environment.topology": "fully_connected"},
        ),
        ("environment.dynamics.sessions", {"sessions": __file__}, {}),
        ("environment.reward_function", "hybrid", {"environment.reward_fn": "a.b"}),
        ("environment.baselines", ["a.b"], {}),
    ],
)
def test_inherited_setting_without_effect_is_ignored_with_one_warning(
    path: str, value: Any, beside: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    warn_once.cache_clear()
    data = apply_overrides(nested(path, value), beside)
    config = validated(data, Origin("a.yaml", {path: "line 4"}), is_inherited=lambda _: True)
    validated(data, Origin("a.yaml", {path: "line 4"}), is_inherited=lambda _: True)
    assert re.fullmatch(rf"{re.escape(path)}: .* has no effect with .* \(line 4\)", caplog.messages[0])
    assert len(caplog.messages) == 1
    assert config == validated(apply_overrides({}, beside)), "it is as if it had not been given"


def test_dqn_settings_apply_to_a_graph_network_when_rllib_trains_it_with_dqn(
    caplog: pytest.LogCaptureFixture,
) -> None:
    wanted = {"training.n_step": 3, "training.epsilon_end": 0.1, "model.dueling": False}
    by_rllib = {"training.trainer": "rllib", "training.algorithm": "DQN", "model.type": "gnn"}
    config = validated(apply_overrides({}, wanted | by_rllib))
    assert {path: config.value_at(path) for path in wanted} == wanted
    assert not caplog.messages


def test_invalid_value_is_rejected_even_if_the_setting_is_unused() -> None:
    with pytest.raises(ConfigurationError, match=r"replay_buffer_size: must be a whole number .* got -5"):
        validated({"training": {"replay_buffer_size": -5}})


@pytest.mark.parametrize("kind", KNOWN_MODELS)
def test_explicit_defaults_are_valid_for_every_model_type(
    kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    config = validated(apply_overrides(ConfigLoader.get_default_config(), {"model.type": kind}))
    assert validated(config.model_dump()) == config
    assert not caplog.messages


def test_action_and_observation_sizes_agree_between_model_and_environment_sections() -> None:
    for name, other in (("model.action_size", "environment.action_size"), ("model.state_size",) * 2):
        config = validated(nested(name, 80))
        assert config.value_at(name) == config.value_at(other) == 80
        assert validated(nested(other, 80)) == config
    assert validated({"model": {"state_size": 80}}).environment.observation_size == 80


def test_hidden_sizes_are_independent_of_num_heads_outside_attention_layers() -> None:
    validated({**GRAPH, "model": {"type": "gnn", "hidden_sizes": [10], "aggregation": "mean"}})
    validated({**GRAPH, "model": {"type": "attention", "hidden_sizes": [10]}})
    validated({"model": {"hidden_sizes": [10]}})


def test_every_problem_is_listed_with_its_location() -> None:
    origin = Origin(
        "a.yaml", {"environment": "line 1", "environment.num_agents": "line 2", "training": "line 5"}
    )
    data = {"environment": {"num_agents": 0, "topology": "x"}, "training": {"seeed": 1}, "extra": 1}
    with pytest.raises(
        ConfigurationError, match=r"^Invalid configuration a\.yaml \(4 problems\):\n"
    ) as caught:
        validated(data, origin)
    lines = str(caught.value).splitlines()[1:]
    assert lines[0] == "  environment.num_agents: must be a whole number of at least 1, got 0 (line 2)"
    assert lines[1].startswith("  environment.topology: must be one of ")
    assert lines[1].endswith("(line 1)")
    assert lines[2] == "  training.seeed: is not a setting. Did you mean 'training.seed'? (line 5)"
    assert (
        lines[3] == "  extra: is not a setting. Valid names here: environment, model, training, coordination."
    )


def test_all_contradictions_within_a_section_are_reported_in_one_error() -> None:
    with pytest.raises(ConfigurationError, match=r"\(3 problems\)"):
        validated({"environment": {"num_resources": 1, "weights": [1.0], "topology": "graphml"}})


@pytest.mark.parametrize("wrong", [None, 3, "text", [], [("environment", {})]])
def test_non_mapping_configuration_is_rejected(wrong: Any) -> None:
    with pytest.raises(ConfigurationError, match="Invalid configuration: must be a mapping of sections, got"):
        validated(wrong)


def test_non_string_keys_are_rejected() -> None:
    with pytest.raises(ConfigurationError, match=r"must be a string, got 3\. Put it in quotes"):
        validated({"environment": {"resource_limits": {3: 1.0}}})
    with pytest.raises(ConfigurationError, match=r"must be a string, got 3\. Put it in quotes"):
        validated({"environment": {3: 1.0}})


def test_numpy_values_and_tuples_become_plain_data() -> None:
    data = {
        "environment": {
            "num_agents": np.int64(2),
            "weights": np.array([1.0, 2.0]),
            "max_multiple": np.float32(2),
        },
        "model": {"hidden_sizes": (8, 8)},
        "training": {"output_dir": Path("runs")},
    }
    config = validated(data)
    assert config.environment.weights == [1.0, 2.0]
    assert type(config.environment.num_agents) is int
    assert config.model.hidden_sizes == [8, 8]
    assert config.training.output_dir == "runs"


def test_valid_configurations_are_returned_unchanged() -> None:
    config = Config()
    assert validated(config) is config
    assert validated({}) == config
    assert validated(config.model_dump()) == config


def test_errors_can_be_pickled() -> None:
    error = invalid({"a.b": "is wrong"})
    copy = pickle.loads(pickle.dumps(error))
    assert str(copy) == str(error) == "Invalid configuration: a.b: is wrong"
    assert isinstance(error, ValueError)


def test_long_values_are_truncated_in_messages() -> None:
    assert shown("x" * 500) == "'" + "x" * 79 + "..."
    assert shown(None) == "null"
    assert shown(False) == "false"


def test_plain_returns_a_deep_copy() -> None:
    given_data = {"a": [1, {"b": 2}]}
    copy = plain(given_data)
    copy["a"][1]["b"] = 3
    assert given_data["a"][1] == {"b": 2}


JUNK = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=2) | st.dictionaries(st.text(max_size=5) | st.integers(), inner, max_size=2)
    ),
    max_leaves=4,
)


@pytest.mark.slow
@given(st.sampled_from(sorted(settings())), JUNK)
@example("coordination", {-1: None})
@example("model.state_size", 10**12)
@example("model.action_size", 10**12)
def test_arbitrary_setting_value_gives_a_valid_config_or_a_readable_error(path: str, value: Any) -> None:
    try:
        config = validated(nested(path, value))
    except ConfigurationError as error:
        assert path.split(".")[0] in str(error)
        assert "pydantic" not in str(error)
    else:
        assert validated(config.model_dump()) == config
