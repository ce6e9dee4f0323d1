"""Validation of the names and files that a configuration refers to."""

from pathlib import Path
from typing import Any

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.utils import ConfigurationError, EnvironmentValidator
from tests.basic_settings import base_config


def test_validate_returns_a_typed_configuration() -> None:
    assert EnvironmentValidator({}).validate() == Config()


@pytest.mark.parametrize("kind", ["dqnn", "package.", ".Model", "my model.Class"])
def test_unknown_model_is_rejected(kind: str) -> None:
    with pytest.raises(
        ConfigurationError, match=r"must be one of dqn, .*, or the dotted path of a class, got"
    ):
        EnvironmentValidator({"model": {"type": kind}}).validate()


def test_error_for_a_misspelled_model_suggests_the_closest_name() -> None:
    with pytest.raises(ConfigurationError, match=r"got 'dqnn'\. Did you mean 'dqn'\?"):
        EnvironmentValidator({"model": {"type": "dqnn"}}).validate()


def test_basic_settings_are_valid() -> None:
    assert EnvironmentValidator(base_config()).validate().model.type == "dqn"


@pytest.mark.parametrize(
    ("constraints", "message"),
    [
        (
            {"groups": [{"name": "a", "agents": [0, 10], "limits": {}}]},
            r"groups\.0\.agents\.1: .* \(0 to 9\) or .*, got 10",
        ),
        (
            {"groups": [{"name": "a", "agents": [-1], "limits": {}}]},
            r"groups\.0\.agents\.0: .* \(0 to 9\) or .*, got -1",
        ),
        (
            {"groups": [{"name": "a", "agents": ["agnt_0"], "limits": {}}]},
            r"must be an agent index \(0 to 9\) or id \(agent_0 to agent_9\), got 'agnt_0'",
        ),
        (
            {"groups": [{"name": "a", "agents": [0], "limits": {"cpus": 1}}]},
            r"groups\.0\.limits\.cpus: must be one of the resources \(cpu, .*, got 'cpus'\. "
            r"Did you mean 'cpu'\?",
        ),
        ({"agent_limits": {"disk": 1}}, r"agent_limits\.disk: must be one of the resources .*, got 'disk'"),
        ({"access": {"disk": [0]}}, r"access\.disk: must be one of the resources"),
        ({"access": {"cpu": [99]}}, r"access\.cpu\.0: must be an agent index \(0 to 9\) or .*, got 99"),
    ],
)
def test_names_of_agents_and_resources_must_exist(constraints: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        EnvironmentValidator({"environment": {"constraints": constraints}}).validate()


def test_existing_agents_and_resources_are_accepted() -> None:
    constraints = {
        "groups": [{"name": "a", "agents": [0, "agent_1"], "limits": {"cpu": 5, "resource_4": 1}}],
        "agent_limits": {"resource_3": 1},
        "access": {"cpu": [0, "agent_9"]},
    }
    EnvironmentValidator({"environment": {"constraints": constraints}}).validate()


def test_files_must_exist(tmp_path: Path) -> None:
    trace = tmp_path / "trace.csv"
    replay = {"kind": "replay", "replay": {"demand": str(trace), "price": "builtin:price"}}
    config = {"environment": {"dynamics": replay}}
    with pytest.raises(ConfigurationError, match=r"dynamics\.replay\.demand: the file .* does not exist"):
        EnvironmentValidator(config).validate()
    trace.touch()
    EnvironmentValidator(config).validate()
    replay["replay"] = {"demand": str(trace), "evaluation": {"demand": "nowhere.csv"}}
    with pytest.raises(
        ConfigurationError, match=r"replay\.evaluation\.demand: the file 'nowhere\.csv' does not exist"
    ):
        EnvironmentValidator(config).validate()


@pytest.mark.parametrize(
    "path", ["reward", "package.", ".reward", "a b.c", "a.1b", "unimportable:__main__.f"]
)
def test_reward_function_must_be_a_dotted_path(path: str) -> None:
    with pytest.raises(
        ConfigurationError, match=r"environment\.reward_fn: (must be a dotted path|was __main__\.f)"
    ):
        EnvironmentValidator({"environment": {"reward_fn": path}}).validate()


def test_error_names_the_file_and_line(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text("model:\n  type: gnm\n")
    with pytest.raises(
        ConfigurationError, match=r"Invalid configuration .*a\.yaml: model\.type: .*\(line 2\)$"
    ):
        build_config(tmp_path / "a.yaml")
