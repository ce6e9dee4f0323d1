"""``training.check_memory: false`` lifts every refusal that rests on estimated memory, and no other."""

import json
from pathlib import Path
from typing import Any

import pytest
from ray.rllib.env.env_context import EnvContext

from camac_dra.config import requirements
from camac_dra.config.config_loader import build_config
from camac_dra.environment import Environment
from camac_dra.models import PolicyNetwork
from camac_dra.rllib.run_sampling import RunEnvironment
from camac_dra.run import main
from camac_dra.training import Trainer
from camac_dra.training.persistence.run_directory import comparable_settings
from camac_dra.utils.errors import ConfigurationError
from tests.training.small_runs import SHORT_EPISODES, as_options

ADVICE = "to run anyway, set training.check_memory to false"
UNCHECKED = {"training.check_memory": False}
ANYWAY = as_options({"training.check_memory": "false"})
SETTINGS = {**SHORT_EPISODES, "environment.num_agents": 60, "training.evaluation_time_limit": 0}
TRAIN = ["--config", "test", *as_options(SETTINGS), "--training.num_episodes", "4"]


@pytest.fixture
def shrink(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a function after which the machine is too small for one episode of `SETTINGS`."""
    episode = requirements.estimate_episode(build_config("test", SETTINGS)).memory
    return lambda: monkeypatch.setattr(requirements, "memory_bytes", lambda: int(episode))


@pytest.fixture
def command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Any:
    monkeypatch.chdir(tmp_path)

    def run(*words: str, code: int = 0) -> str:
        exit_code = main(list(words))
        output = " ".join("".join(capsys.readouterr()).split())
        assert exit_code == code, output
        return output

    return run


@pytest.mark.slow
@pytest.mark.parametrize("trained_with", [[], ANYWAY], ids=["checked", "unchecked"])
def test_commands_are_refused_until_the_user_overrides_the_check(command, shrink, trained_with) -> None:
    """A checkpoint's own value does not count: it may be a stranger's."""
    command(*TRAIN, "--training.name", "run", *trained_with)
    shrink()
    for words in (
        TRAIN,
        ["evaluate", "--checkpoint", "runs/run", "--heuristics", "greedy"],
        ["deploy", "--checkpoint", "runs/run", "--policy", "greedy", "--steps", "2"],
        ["resume", "runs/run", "--training.num_episodes", "8"],
    ):
        assert ADVICE in command(*words, code=2)
        command(*words, *ANYWAY)


@pytest.mark.slow
def test_stored_run_continues_on_a_smaller_machine(command, shrink) -> None:
    command(*TRAIN, "--storage", "kept")
    shrink()
    assert "Resuming from" in command(*TRAIN, "--storage", "kept", *ANYWAY)
    (run,) = Path("kept").iterdir()
    longer = [*TRAIN[:-1], "8", "--storage", "kept", "--training.name", run.name]
    command(*longer, *ANYWAY)
    assert len(json.loads((run / "metrics.json").read_text())["training"]["episode_rewards"]) == 8


def test_benchmarks_and_searches_compare_runs_without_the_setting() -> None:
    checked, unchecked = (comparable_settings(build_config(None, each), ()) for each in ({}, UNCHECKED))
    assert checked == unchecked


def test_trainer_and_rllibs_environment_obey_the_setting(shrink) -> None:
    shrink()
    config = build_config("test", SETTINGS | UNCHECKED)
    assert len(RunEnvironment(EnvContext({"run": config}, 0)).agents) == 60
    settings = config.model_dump(exclude_defaults=True)
    env = Environment(settings)
    trainer = Trainer(env, PolicyNetwork(env.observation_space.shape[0], 4), settings)
    assert trainer.evaluate(2)


def test_time_limit_stays_and_its_refusal_does_not_advise_the_setting() -> None:
    for settings in ({}, UNCHECKED):
        with pytest.raises(ConfigurationError, match="The time limit is") as refusal:
            build_config(None, {"environment.max_episode_length": 10**8, **settings})
        assert "check_memory" not in str(refusal.value)
