"""The schema, the files generated from it and the built-in configurations are consistent."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from pydantic import ValidationError

from camac_dra.config.config_file import parse_yaml, read_config_file
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config, CoordinationConfig, EnvironmentConfig
from camac_dra.config.schema.catalog import (
    describe_values,
    file_schema,
    nearest,
    section_of,
    settings,
    settings_page,
)
from camac_dra.config.schema.conditions import If

# SPEC's configuration guide, setting by setting.
GUIDE = {
    "environment": "num_agents num_resources max_episode_length resource_limits topology reward_function "
    "observation_type",
    "model": "type state_size action_size learning_rate gamma target_update_freq hidden_sizes activation",
    "training": "num_episodes batch_size replay_buffer_size epsilon_start epsilon_end epsilon_decay "
    "optimizer early_stopping early_stopping_patience",
    "coordination": "protocol message_timeout sync_interval conflict_resolver max_queue_size",
}


def values_of(section: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the settings in nested sections by their paths."""
    for name, value in section.items():
        if section_of(settings()[f"{prefix}{name}"]):
            yield from values_of(value, f"{prefix}{name}.")
        else:
            yield f"{prefix}{name}", value


def test_default_yaml_matches_the_schema_defaults(root: Path) -> None:
    path = root / "rllib_configs" / "default.yaml"
    assert build_config(path) == Config()
    data, _ = read_config_file(path)
    del data["about"]
    settings = dict(values_of(data))
    assert settings == {name: Config().value_at(name) for name in settings}


def test_value_at_reads_mapping_entries() -> None:
    config = Config().with_value("environment.resource_limits", {"cpu": 50.0})
    assert config.value_at("environment.resource_limits.cpu") == 50.0
    assert config.value_at("environment.resource_limits.gpu") is None


def test_settings_page_is_up_to_date(root: Path) -> None:
    assert (root / "docs" / "settings.md").read_text() == f"{settings_page()}\n", "run: make configs"


def test_json_schema_file_is_up_to_date(root: Path) -> None:
    written = parse_yaml((root / "rllib_configs" / "schema.json").read_text(), "schema.json")
    assert written == file_schema(), "run: make configs"


def test_settings_page_lists_every_setting_under_its_section() -> None:
    page = {part.split("\n")[0]: part for part in re.split("^##+ ", settings_page(), flags=re.MULTILINE)}
    for path, setting in settings().items():
        section, _, name = path.rpartition(".")
        assert path in page if section_of(setting) else f"| `{name}` |" in page[section], path
    assert "| `name` | must be given | a string that is not empty |" in page["environment.constraints.groups"]


@pytest.mark.parametrize(
    ("name", "ending"),
    [
        (
            "epsilon_decay",
            "It applies only if `training.trainer` is own, and the learner is dqn, vdn or qmix. "
            "| can change |",
        ),
        ("max_neighbors", "It applies only if `environment.observation_type` is graph. |  |"),
        ("gamma", "It applies only if `model.type` is not market or evolution. | can change |"),
    ],
)
def test_settings_page_states_the_restrictions_on_each_setting(name: str, ending: str) -> None:
    (row,) = (line for line in settings_page().splitlines() if line.startswith(f"| `{name}` |"))
    assert row.endswith(ending)


def test_conditions_for_a_setting_to_apply_refer_to_known_configuration_paths() -> None:
    assert len({str(condition) for condition in If}) == len(If.__members__)
    assert {condition.path for condition in If} - settings().keys() == {
        "learns",
        "model.network",
        "_rllib_recurrent_size",
        "environment.dynamics.family",
    }


def test_every_setting_has_a_description() -> None:
    for path, setting in settings().items():
        assert re.fullmatch(r"[A-Z].*\.", setting["description"]), path


def test_every_setting_in_the_specification_exists() -> None:
    for section, names in GUIDE.items():
        for name in names.split():
            assert f"{section}.{name}" in settings()


def test_accepted_values_are_described_in_words() -> None:
    known = {path: describe_values(setting) for path, setting in settings().items()}
    assert known["environment.num_agents"] == "a whole number of at least 1"
    assert known["environment.backlog_limit"] == "a number above 0 or null"
    assert known["environment.message_loss"] == "a number from 0 to 1"
    assert known["environment.dynamics.synthetic.yield_low"] == "a number above 0 and at most 1"
    assert known["environment.weights"] == (
        "null or a list, each entry a number above 0; or a mapping by name, each value a number above 0"
    )
    assert known["model.activation"] == "one of relu, elu, tanh"
    assert known["training.early_stopping"] == "true or false"
    assert known["environment.agent_prefix"] == "a string that is not empty"
    assert describe_values({"const": 3}) == "3"


@pytest.mark.parametrize(
    ("path", "answer"),
    [
        ("training.gamma", " Did you mean 'model.gamma'?"),
        ("environment.topolgy", " Did you mean 'environment.topology'?"),
        ("num_agents", " Did you mean 'environment.num_agents'?"),
        ("enviroment", " Did you mean 'environment'?"),
        ("model.seed", " Did you mean 'environment.topology_options.seed' or"),
        ("environment.burst_sise", " Did you mean 'environment.dynamics.synthetic.burst_size'?"),
        ("coordination.xyz", " Valid names here: protocol, objective,"),
        ("environment.xyz", ""),
    ],
)
def test_nearest_known_path_is_suggested_for_an_unknown_setting(path: str, answer: str) -> None:
    found = nearest(path)
    assert found.startswith(answer)
    assert bool(found) == bool(answer)


def test_integer_settings_accept_only_integral_numbers() -> None:
    config = EnvironmentConfig.model_validate({"num_agents": 2e1, "weights": None})
    assert config.num_agents == 20
    assert type(config.num_agents) is int
    for wrong in (20.5, True, "20", float("inf")):
        with pytest.raises(ValidationError, match="num_agents"):
            EnvironmentConfig.model_validate({"num_agents": wrong})


def test_sections_left_empty_have_their_defaults() -> None:
    assert Config.model_validate({"environment": None, "coordination": None}) == Config()
    assert Config.model_validate({"environment": {"dynamics": {"replay": None}}}) == Config()


def test_configuration_sections_are_immutable() -> None:
    with pytest.raises(ValidationError, match="frozen"):
        Config().environment.num_agents = 3  # type: ignore[misc]


def test_mutable_defaults_are_not_shared_between_configurations() -> None:
    Config().environment.resource_limits["gpu"] = 1.0
    assert "gpu" not in Config().environment.resource_limits


def test_conflict_resolver_is_an_alias_of_mechanism() -> None:
    assert (
        Config.model_validate({"coordination": {"conflict_resolver": "drf"}}).environment.mechanism == "drf"
    )
    empty = {"environment": None, "coordination": {"conflict_resolver": "drf"}}
    assert Config.model_validate(empty).environment.mechanism == "drf"
    with pytest.raises(ValidationError, match=r"'drf' contradicts environment\.mechanism 'equal'"):
        Config(
            environment=EnvironmentConfig(mechanism="equal"),
            coordination=CoordinationConfig(conflict_resolver="drf"),
        )


def test_agents_and_resources_get_default_names() -> None:
    config = EnvironmentConfig(num_agents=2, agent_prefix="iot_node", num_resources=5)
    assert config.agent_ids == ["iot_node_0", "iot_node_1"]
    assert config.resource_ids == ["cpu", "memory", "bandwidth", "resource_3", "resource_4"]
