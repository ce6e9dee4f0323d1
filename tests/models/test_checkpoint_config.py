"""The command line wins over a checkpoint's options for the test."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.models import checkpoint_config

OPTIONS = "environment.factory_options"
STORED = {"config": {"load": 1, "split": "train"}}
SIMULATOR = {
    "environment.factory": "tests.training.gate.Gate",
    "environment.max_episode_length": 5,
    OPTIONS: STORED,
    "environment.test_options": {"config": {"load": 2, "day": 7}},
}


@pytest.fixture
def tested(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a function from a stored configuration and its overrides to the test's environment."""

    def resolve(stored: Any, overrides: dict[str, Any], trust: bool = True) -> Any:
        monkeypatch.setattr(checkpoint_config, "find_checkpoint", lambda path, prefer_best: Path(path))
        monkeypatch.setattr(
            checkpoint_config, "read_manifest", lambda folder: SimpleNamespace(custom_environment=None)
        )
        monkeypatch.setattr(checkpoint_config, "read_config_text", lambda manifest: as_yaml(stored))
        _, config = checkpoint_config.checkpoint_and_config("run", None, overrides, trust=trust)
        return config.held_out().environment

    return resolve


@pytest.mark.parametrize(
    ("overrides", "load"),
    [
        ({}, 2),
        ({OPTIONS: {"config": {"load": 100, "split": "train"}}}, 100),
        ({OPTIONS: STORED}, 1),
        ({f"{OPTIONS}.config.load": 100}, 100),
        ({f"{OPTIONS}.config.split": "train"}, 2),
        ({f"{OPTIONS}.config.load": 100, "environment.test_options.config.load": 3}, 3),
    ],
)
def test_factory_options_on_the_command_line_win(tested: Any, overrides: dict[str, Any], load: int) -> None:
    options = tested(build_config(None, SIMULATOR), overrides).factory_options
    assert options == {"config": {"load": load, "split": "train", "day": 7}}


def test_options_that_are_repeated_to_trust_code_keep_the_test(tested: Any) -> None:
    flags = {name: SIMULATOR[name] for name in ("environment.factory", OPTIONS)}
    assert tested(build_config(None, SIMULATOR), flags, trust=False).factory_options["config"]["load"] == 2


def test_a_scenarios_options_on_the_command_line_win(tested: Any) -> None:
    instances = "environment.dynamics.options.instances"
    stored = build_config("job_shop", {"environment.dynamics.options.evaluation.instances": ["ta01"]})
    assert tested(stored, {}).dynamics.options["instances"] == ["ta01"]
    assert tested(stored, {instances: ["ft06"]}).dynamics.options["instances"] == ["ft06"]
