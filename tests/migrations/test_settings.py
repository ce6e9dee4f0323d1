"""Retired settings accept their old defaults, and reject other values with advice on the replacement."""

import json
import re
from pathlib import Path
from typing import Any

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.config.schema.catalog import settings
from camac_dra.environment import Environment
from camac_dra.migrations.settings import RENAMED_CHOICES, REPLACED, RETIRED, migrate
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once


def nested(path: str, value: Any) -> dict[str, Any]:
    """Return nested dicts with the value at a dotted path."""
    for name in reversed(path.split(".")):
        value = {name: value}
    return value


@pytest.mark.parametrize("path", RETIRED)
def test_retired_setting_is_dropped_silently_if_it_is_null_or_has_its_old_default(path: str) -> None:
    for value in (RETIRED[path][0], None):
        found, retired = migrate(nested(path, value))
        assert (retired.refused, retired.ignored) == ({}, {})
        assert repr(path.rpartition(".")[2]) not in repr(found)


@pytest.mark.parametrize("path", RETIRED)
def test_retired_settings_are_not_in_the_schema(path: str) -> None:
    assert path not in settings()


@pytest.mark.parametrize("path", sorted(REPLACED.keys() - {"environment.dynamics.sessions.stations"}))
def test_non_default_value_of_a_retired_setting_is_rejected_with_advice(path: str, tmp_path: Path) -> None:
    file = tmp_path / "old.json"
    file.write_text(json.dumps(nested(path, 7.5)))
    for source, overrides in ((nested(path, 7.5), {}), (file, {}), (None, {path: 7.5})):
        pattern = (
            f"{re.escape(path)}: is gone, so the value 7.5 is no longer supported; "
            rf"{re.escape(REPLACED[path][1])}\. Remove this setting, or set it to "
        )
        with pytest.raises(ConfigurationError, match=pattern):
            build_config(source, overrides)


def test_rejected_retired_settings_are_reported_together_with_other_errors(tmp_path: Path) -> None:
    file = tmp_path / "old.yaml"
    file.write_text("training:\n  value_clip: 0.2\n  learner_threads: many\n  seed: -1\n")
    with pytest.raises(ConfigurationError, match=r"\(2 problems\)") as caught:
        build_config(file)
    text = str(caught.value)
    assert "training.value_clip: is gone, so the value 0.2 is no longer supported; use training.norm" in text
    assert "Remove this setting, or set it to null" in text
    assert "training.seed: must be a whole number from 0 to 4294967295, got -1 (line 4)" in text


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("training.learner_threads", 2),
        ("training.sampler", "stock"),
        ("training.overlap", False),
        ("training.yield_to_learner", True),
        ("coordination.rounds", 6),
    ],
)
def test_settings_without_effect_are_accepted_with_a_warning(
    path: str, value: Any, caplog: pytest.LogCaptureFixture
) -> None:
    warn_once.cache_clear()
    assert build_config(nested(path, value)) == Config()
    assert build_config(None, {path: value}) == Config()
    assert [message.partition(" (")[0] for message in caplog.messages] == 2 * [
        f"{path}: {value!r} has no effect any more".replace("True", "true").replace("False", "false")
    ]


@pytest.mark.parametrize("path", RENAMED_CHOICES)
def test_renamed_choices_map_to_their_new_names(path: str) -> None:
    assert build_config(nested(path, "auction")) == build_config(nested(path, "priority"))
    assert build_config(None, {path: "auction"}).environment.mechanism == "priority"


def test_stations_setting_is_converted_to_agent_names() -> None:
    sessions = {"sessions": "builtin:ev_acn/sessions_2019.csv.gz", "stations": ["CA-148", "CA-212"]}
    dynamics = {"kind": "sessions", "sessions": sessions}
    section = {"num_resources": 1, "resource_limits": {"power": 40.0}, "max_episode_length": 288}
    config = build_config({"environment": {**section, "dynamics": dynamics}})
    assert config.environment.agent_names == ["CA-148", "CA-212"]
    assert len(Environment(config).reset(seed=0)) <= config.environment.num_agents == 2


def test_default_resource_limit_applies_to_every_resource_without_an_explicit_limit() -> None:
    old = {"num_resources": 3, "resource_limits": {"cpu": 8.0}, "default_resource_limit": 5.0}
    capacities = build_config({"environment": old}).environment.capacities
    assert capacities == {"cpu": 8.0, "resource_1": 5.0, "resource_2": 5.0}


def test_retired_settings_for_random_agent_weights_are_accepted_only_when_unused() -> None:
    alike = {"weight_values": [1.0], "weight_probabilities": [1.0]}
    trace = {"kind": "replay", "replay": {"demand": __file__}}
    assert build_config({"environment": {**alike, "dynamics": trace}}).environment.weights is None
    fixed = {**alike, "weights": [2.0] * 10}
    assert build_config({"environment": fixed}).environment.weights == [2.0] * 10
    with pytest.raises(
        ConfigurationError, match=r"weight_values: is gone, so the value \[1\.0\] .*; environment\.weights"
    ):
        build_config({"environment": alike})


@pytest.mark.parametrize(
    "wrong", [{}, {"training": 3}, {"training": {"curriculum": 3}}, {"environment": None}]
)
def test_migration_does_not_modify_its_input(wrong: dict[str, Any]) -> None:
    before = json.dumps(wrong)
    migrate(wrong)
    assert json.dumps(wrong) == before


def test_null_is_replaced_by_the_default_unless_the_setting_allows_null() -> None:
    nothing = {"num_agents": None, "topology": None, "constraints": None, "resource_limits": None}
    assert build_config({"environment": nothing, "model": {"num_heads": None}}) == Config()
    assert build_config({"environment": {"backlog_limit": None}}).environment.backlog_limit is None
    with pytest.raises(
        ConfigurationError, match=r"replay\.demand: must be a string that is not empty, got null"
    ):
        build_config({"environment": {"dynamics": {"kind": "replay", "replay": {"demand": None}}}})
