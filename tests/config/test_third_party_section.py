"""The ``environment`` section for a third-party environment holds only the settings that apply to it."""

from pathlib import Path
from typing import Any

import pytest

from camac_dra.config.config_loader import as_dict, as_yaml, build_config
from camac_dra.config.schema import Config
from camac_dra.utils.errors import ConfigurationError

FACTORY = {"factory": "package.module.make", "max_episode_length": 25}


def third_party(section: dict[str, Any] | None = None, **sections: Any) -> Config:
    return build_config({"environment": {**FACTORY, **(section or {})}, **sections})


def test_config_with_an_environment_factory_survives_saving_and_loading(tmp_path: Path) -> None:
    config = third_party({"factory_options": {"n": 3, "nested": {"list": [1, 2.5, None]}}})
    assert set(as_dict(config)["environment"]) == {
        "factory",
        "factory_options",
        "validation_options",
        "test_options",
        "competitive",
        "baselines",
        "metrics",
        "score_metric",
        "score_mode",
        "own_process",
        "process_timeout",
        "max_episode_length",
    }
    path = tmp_path / "config.yaml"
    path.write_text(as_yaml(config))
    assert build_config(path) == config
    assert build_config(config, {"training.seed": 3}).environment == config.environment
    assert config.environment.held_out() == config.environment


def test_options_can_be_given_on_the_command_line() -> None:
    config = build_config({"environment": FACTORY}, {"environment.factory_options.n": 4})
    assert config.environment.factory_options == {"n": 4}


@pytest.mark.parametrize(
    ("section", "message"),
    [
        ({"factory": "make"}, r"environment\.factory: must be a dotted path such as"),
        ({"factory": "package.module.make()"}, r"must be a dotted path"),
        ({"factory": ""}, r"environment\.factory: must be a dotted path such as .* got ''"),
        ({"baselines": ["best"]}, r"environment\.baselines\.0: must be a dotted path"),
        ({"baselines": ["a.best", "b.best"]}, r"environment\.baselines\.1: must have a unique function name"),
        ({"baselines": ["a.random"]}, r"environment\.baselines\.0: must have a unique .* 'random'"),
        ({"factory_options": [1]}, r"environment\.factory_options: must be a mapping by name"),
    ],
)
def test_invalid_factory_settings_are_rejected(section: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        third_party(section)


@pytest.mark.parametrize(
    "sections",
    [
        {"training": {"deferral_price": 1.0, "factored_credit": True}},
        {"coordination": {"protocol": "gossip", "conflict_resolver": "equal"}},
        {"section": {"num_agents": 12, "dynamics": {"synthetic": {"load": 2.0}}}},
        {"model": {"state_size": 18, "action_size": 5}},
    ],
)
def test_allocation_settings_are_refused_when_an_environment_factory_is_set(sections: dict[str, Any]) -> None:
    with pytest.raises(ConfigurationError, match=r"has no effect with environment\.factory 'package"):
        third_party(**sections)


def test_trading_model_is_rejected_when_an_environment_factory_is_set() -> None:
    with pytest.raises(ConfigurationError, match=r"model\.type: .* a model that accepts flat observations"):
        third_party(model={"type": "market"})


def test_factory_requires_max_episode_length() -> None:
    with pytest.raises(ConfigurationError, match=r"environment\.max_episode_length: is required"):
        build_config({"environment": {"factory": "package.module.make"}})


def test_example_factory_configuration_is_valid(root: Path) -> None:
    config = build_config(root / "rllib_configs" / "simple_spread.yaml")
    assert config.environment.factory == "mpe2.simple_spread_v4.parallel_env"
