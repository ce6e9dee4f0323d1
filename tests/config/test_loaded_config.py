"""A loaded configuration updates its derived settings, and otherwise behaves like a plain dict."""

import ast
import copy
import json
import pickle
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from camac_dra.config.config_loader import build_config
from camac_dra.environment import Environment, VectorEnvironment
from camac_dra.utils import ConfigLoader, ConfigurationError, FileHandler


@pytest.fixture
def config(root: Path) -> dict[str, Any]:
    """The specification's configuration, which uses a protocol."""
    return ConfigLoader.load_config(root / "rllib_configs" / "specification.yaml")


def test_derived_settings_update_after_a_change(config: dict[str, Any]) -> None:
    environment = config["environment"]
    training = config["training"]
    with_protocol = (environment["agreement"], environment["max_multiple"], training["deferral_price"])
    config["coordination"]["protocol"] = "none"
    assert (environment["agreement"], environment["max_multiple"], training["deferral_price"]) == (
        None,
        3.0,
        None,
    )
    config["coordination"] |= {"protocol": "gossip"}
    assert (
        environment["agreement"],
        environment["max_multiple"],
        training["deferral_price"],
    ) == with_protocol
    environment["max_multiple"] = 2.0
    config["coordination"].update(protocol="none")
    assert environment["max_multiple"] == 2.0  # it was set explicitly


def test_derived_settings_still_update_after_a_section_is_replaced(config: dict[str, Any]) -> None:
    config["coordination"] = dict(config["coordination"])
    config["coordination"]["protocol"] = "none"
    assert config["environment"]["agreement"] is None


def test_latest_assignment_wins_when_a_setting_has_two_names(config: dict[str, Any]) -> None:
    config["coordination"]["conflict_resolver"] = "priority"
    assert config["environment"]["mechanism"] == "priority"
    config["environment"]["mechanism"] = "max_min"
    assert ConfigLoader.validate_config(config)
    assert Environment(config).core.config.mechanism == "max_min"
    config["environment"]["action_size"] = 5
    assert config["model"]["action_size"] == 5


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {"observation_type": "full"},
        {"observation_type": "graph"},
        {"observation_type": "graph", "topology": "ring"},
        {"num_resources": 6},
        {"observation_size": 100},
        {"reward_function": "weighted", "objective_weights": "sampled", "num_resources": 6},
    ],
)
def test_state_size_matches_the_observation(config: dict[str, Any], changes: dict[str, Any]) -> None:
    environment = config["environment"]
    model = config["model"]
    before = model["state_size"]
    for name, value in changes.items():
        environment[name] = value
    seen = Environment(config).reset()["agent_0"].size
    assert model["state_size"] == seen != before == 64
    assert Environment(environment).reset()["agent_0"].size == seen


def test_contradictory_edits_are_reported_only_when_the_environment_is_built(
    config: dict[str, Any],
) -> None:
    config["environment"]["num_resources"] = 2
    assert config["model"]["state_size"] == 64
    with pytest.raises(ConfigurationError, match=r"num_resources: must be at least .* \(3: cpu, memory, ban"):
        Environment(config)
    config["environment"]["resource_limits"] = {"gpu": 40, "cpu": 400}
    config["environment"]["observation_size"] = 1
    assert config["model"]["state_size"] == Environment(config["environment"]).reset()["agent_0"].size == 27


def test_model_specific_settings_survive_switching_the_model_type_and_back(
    config: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    config["model"]["type"] = "actor_critic"
    config["training"]["epsilon_start"] = 0.5
    assert config["training"]["epsilon_start"] == 0.5
    assert not caplog.messages
    config["model"]["type"] = "attention"
    config["environment"]["observation_type"] = "full"  # attention needs graph observations
    assert config["environment"]["observation_type"] == "graph"
    assert caplog.messages == [
        "environment.observation_type: 'full' has no effect with model.type 'attention'"
    ]
    config["model"]["type"] = "dqn"
    assert (config["training"]["epsilon_start"], config["environment"]["observation_type"]) == (0.5, "full")


def test_defaults_are_restored_only_for_settings_whose_section_still_exists(
    config: dict[str, Any],
) -> None:
    assert config["training"].pop("batch_size") == 32
    assert config["training"]["batch_size"] == 2048
    del config["environment"]
    config["training"]["seed"] = 1
    assert "environment" not in config
    config["environment"] = {"num_agents": 3}
    assert (config["num_agents"], config["environment"]["agreement"]) == (3, "proportional")


def test_num_agents_can_be_set_at_the_top_level(config: dict[str, Any]) -> None:
    config["num_agents"] = 5
    assert (config["num_agents"], len(Environment(config).agent_ids)) == (5, 5)
    config.update(num_agents=6)
    assert ConfigLoader.validate_config(config)
    assert config["environment"]["num_agents"] == 6


def test_copies_are_independent(config: dict[str, Any]) -> None:
    merged = ConfigLoader.merge_configs(config, {"coordination": {"protocol": "none"}})
    for other in (copy.deepcopy(config), pickle.loads(pickle.dumps(config)), merged):
        other["coordination"]["protocol"] = "none"
        assert (other["environment"]["agreement"], other["environment"]["max_multiple"]) == (None, 3.0)
        assert config["environment"]["agreement"] == "proportional"


def test_configuration_serializes_like_a_plain_dict(config: dict[str, Any]) -> None:
    for text in (yaml.dump(config), yaml.safe_dump(config), json.dumps(config)):
        assert yaml.safe_load(text) == config
    assert repr(config) == repr(yaml.safe_load(yaml.safe_dump(config, sort_keys=False)))


def test_saved_environment_section_is_self_contained(config: dict[str, Any]) -> None:
    """The section may be saved to a file, passed to RLlib or merged into another dict."""
    written = yaml.safe_load(yaml.safe_dump(config["environment"]))
    env = Environment({**written, "num_agents": 5})
    env.reset(seed=0)
    for _ in range(20):
        env.step(dict.fromkeys(env.agent_ids, 9))
    assert env.core.measures()[0]["conflict_rate"] == 0.0


def test_editing_the_protocol_in_a_saved_file_takes_effect(config: dict[str, Any], tmp_path: Path) -> None:
    """The protocol takes precedence over the stale ``environment.agreement`` in the file."""
    text = yaml.safe_dump(dict(config)).replace("protocol: distributed_consensus", "protocol: none")
    (tmp_path / "edited.yaml").write_text(text)
    assert ConfigLoader.load_config(tmp_path / "edited.yaml")["environment"]["agreement"] is None


# The observation size is computed lazily

FULL_SIZE = 45 * (1 + 7)  # an agent's own 45 features, plus those of all 7 agents


@pytest.fixture
def builds(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The number of agents in each environment that a loaded configuration builds."""
    counts: list[int] = []

    def build(problem: Any) -> VectorEnvironment:
        counts.append(problem.num_agents)
        return VectorEnvironment(problem)

    monkeypatch.setattr("camac_dra.environment.VectorEnvironment", build)
    return counts


@pytest.fixture
def resized(builds: list[int]) -> dict[str, Any]:
    """A configuration whose observation size has changed and has not been read yet."""
    config = ConfigLoader.get_default_config()
    config["environment"]["observation_type"] = "full"
    config["environment"]["num_agents"] = 7
    return config


def test_config_defers_building_an_environment_until_the_observation_size_is_read(
    resized: dict[str, Any], builds: list[int]
) -> None:
    environment = resized["environment"]
    resized["num_agents"] = 9
    environment.update(num_agents=7)
    assert (environment["num_agents"], resized["model"].get("action_size")) == (7, 10)
    assert "observation_size" in list(environment)
    assert builds == []
    assert resized["model"]["state_size"] == environment["observation_size"] == FULL_SIZE
    resized["training"]["seed"] = 1
    assert resized["model"]["state_size"] == FULL_SIZE
    assert builds == [7]


READERS: dict[str, Callable[[dict[str, Any], str], Any]] = {
    "item": lambda section, name: section[name],
    "get": lambda section, name: section.get(name),
    "items": lambda section, name: dict(section.items())[name],
    "reversed items": lambda section, name: dict(reversed(section.items()))[name],
    "values": lambda section, name: list(section.values())[list(section).index(name)],
    "reversed values": lambda section, name: list(reversed(section.values()))[~list(section).index(name)],
    "iteration": lambda section, name: {key: section[key] for key in section}[name],
    "dict": lambda section, name: dict(section)[name],
    "unpacking": lambda section, name: {**section}[name],
    "keywords": lambda section, name: (lambda **settings: settings)(**section)[name],
    "left union": lambda section, name: (section | {})[name],
    "right union": lambda section, name: ({} | section)[name],
    "copy method": lambda section, name: section.copy()[name],
    "copy": lambda section, name: copy.copy(section)[name],
    "deepcopy": lambda section, name: copy.deepcopy(section)[name],
    "pickle": lambda section, name: pickle.loads(pickle.dumps(section))[name],
    "pop": lambda section, name: section.pop(name),
    "setdefault": lambda section, name: section.setdefault(name, 1),
}


@pytest.mark.slow
@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize(("section", "name"), [("model", "state_size"), ("environment", "observation_size")])
def test_every_way_of_reading_a_section_returns_the_current_observation_size(
    resized: dict[str, Any], section: str, name: str, reader: str
) -> None:
    size = READERS[reader](resized[section], name)
    assert (size, type(size)) == (FULL_SIZE, int)


COPIERS: dict[str, Callable[[dict[str, Any]], Any]] = {
    "dict": dict,
    "copy": copy.copy,
    "deepcopy": copy.deepcopy,
    "pickle": lambda config: pickle.loads(pickle.dumps(config)),
    "json": lambda config: json.loads(json.dumps(config)),
    "indented json": lambda config: json.loads(json.dumps(config, indent=2, sort_keys=True)),
    "yaml": lambda config: yaml.safe_load(yaml.dump(config)),
    "safe yaml": lambda config: yaml.safe_load(yaml.safe_dump(config)),
    "repr": lambda config: ast.literal_eval(repr(config)),
    "merge": lambda config: ConfigLoader.merge_configs(config, {}),
    "typed": lambda config: build_config(config).model_dump(),
}


@pytest.mark.parametrize("copier", COPIERS)
def test_copied_configuration_has_the_current_observation_size(resized: dict[str, Any], copier: str) -> None:
    copied = COPIERS[copier](resized)
    for size in (copied["model"]["state_size"], copied["environment"]["observation_size"]):
        assert (size, type(size)) == (FULL_SIZE, int)


def test_saved_file_has_the_current_observation_size(resized: dict[str, Any], tmp_path: Path) -> None:
    FileHandler.save(resized, tmp_path / "config.json")
    assert json.loads((tmp_path / "config.json").read_text())["model"]["state_size"] == FULL_SIZE


def test_equality_uses_the_current_observation_size(resized: dict[str, Any]) -> None:
    model = resized["model"]
    expected = {name: FULL_SIZE if name == "state_size" else model[name] for name in model}
    assert model == expected
    assert expected == model
    assert model != {**expected, "state_size": 64}


def test_items_view_taken_before_an_edit_shows_the_new_observation_size(resized: dict[str, Any]) -> None:
    items = resized["model"].items()
    resized["num_agents"] = 3
    assert json.loads(json.dumps(dict(items)))["state_size"] == 45 * (1 + 3)


def test_state_size_is_unchanged_by_an_invalid_edit(resized: dict[str, Any]) -> None:
    resized["environment"]["num_agents"] = -1
    assert resized["model"]["state_size"] == FULL_SIZE


def test_state_size_still_follows_edits_after_it_is_assigned_its_current_value(
    resized: dict[str, Any],
) -> None:
    resized["model"]["state_size"] = FULL_SIZE
    resized["environment"]["observation_type"] = "partial"
    assert resized["model"]["state_size"] == 64
