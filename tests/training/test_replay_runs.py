"""DQN and SAC runs from the command line, and loading and resuming their checkpoints."""

import os
import pickle
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.checkpoints import checkpoints_in, read_checkpoint
from camac_dra.models.policy_loading import load_policy
from camac_dra.run import main
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.training.training_loop import Status
from tests.training.small_runs import (
    SHORT_EPISODES,
    SignalAfter,
    as_options,
    assert_same_training,
    metrics_of,
    resume,
    train,
)

KINDS = {
    "dqn": {"model.type": "dqn"},
    "dqn of components": {
        "model.type": "dqn",
        "environment.action_type": "multi_discrete",
        "training.factored_credit": "true",
    },
    "sac": {"model.type": "sac", "environment.action_type": "continuous"},
}


@pytest.fixture(autouse=True)
def _restore_environment() -> Iterator[None]:
    """Restore the environment variables that commands set."""
    with pytest.MonkeyPatch.context() as patch:  # the fixture would turn off the shared baselines
        for name in ("RAY_ENABLE_AUTO_CONNECT", "RAY_USAGE_STATS_ENABLED"):
            patch.setenv(name, os.environ.get(name, "0"))
        yield


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_the_command_line_trains_and_evaluates(
    root: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], kind: str
) -> None:
    chosen = as_options(SHORT_EPISODES | KINDS[kind])
    given = ["--config", str(root / "rllib_configs" / "test.yaml"), *chosen, "--quiet"]
    assert main([*given, "--training.output_dir", str(tmp_path), "--training.name", "run"]) == 0
    curves = metrics_of(tmp_path / "run")["curves"]
    assert {"loss", "td_error", "q_value", "gradient_norm", "learning_rate"} <= set(curves)
    assert ("epsilon" in curves) == (KINDS[kind]["model.type"] == "dqn")
    capsys.readouterr()
    arguments = ["--checkpoint", str(tmp_path / "run"), "--heuristics", "fair_share", "--episodes", "1"]
    assert main(["evaluate", *arguments]) == 0
    assert "trained" in capsys.readouterr().out
    assert_policy_copies_agree(tmp_path / "run")


def assert_policy_copies_agree(run: Path) -> None:
    """Assert that loaded and pickled copies of a run's policy choose the same actions."""
    trained = load_policy(run)
    loaded = load_policy(run)
    trained.action_mode = loaded.action_mode = "most_likely"
    env = VectorEnvironment(loaded.config.environment, num_envs=1, seed=3)
    observations = env.reset()
    for _ in range(3):
        actions = trained.actions(observations)
        assert np.array_equal(loaded.actions(observations), actions)
        assert np.array_equal(pickle.loads(pickle.dumps(trained)).actions(observations), actions)
        observations = env.step(actions).observations


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["dqn", "sac"])
def test_resume_with_a_saved_replay_buffer_is_bit_exact(root: Path, tmp_path: Path, kind: str) -> None:
    def config(name: str) -> Any:
        options = {**KINDS[kind], "training.output_dir": str(tmp_path), "training.name": name}
        return build_config(root / "rllib_configs" / "test.yaml", options)

    _, whole = train(config("whole"))
    display = SignalAfter(2)
    started = Experiment.start(config("cut"), SessionOptions(display=display))
    with started as experiment:
        assert experiment.train() is Status.INTERRUPTED
        cut = experiment.run.path
    assert resume(cut) == (Status.COMPLETE, cut)
    assert_same_training(whole, cut)
    saved = [
        read_checkpoint(path).state["algorithm"]["memory"] for path in checkpoints_in(cut / "checkpoints")
    ]
    assert [memory is not None for memory in saved] == [False, True]


@pytest.mark.slow
def test_a_users_file_in_a_checkpoint_does_not_stop_the_run(tmp_path):
    settings = {**SHORT_EPISODES, **KINDS["dqn"], "training.output_dir": str(tmp_path)}
    _, run = train(build_config("test", settings | {"training.keep_checkpoints": 9}), SignalAfter(2))
    note = checkpoints_in(run / "checkpoints")[-1] / "note.txt"
    note.write_text("mine")
    assert resume(run)[0] is Status.COMPLETE
    assert note.read_text() == "mine"


@pytest.mark.slow
def test_resuming_without_a_saved_replay_buffer_causes_a_warning(
    root: Path, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr("camac_dra.training.algorithms.replay_learner.MAX_SAVED_BYTES", 100)
    options = {**KINDS["dqn"], "training.output_dir": str(tmp_path), "training.name": "run"}
    display = SignalAfter(2)
    started = Experiment.start(
        build_config(root / "rllib_configs" / "test.yaml", SHORT_EPISODES | options),
        SessionOptions(display=display),
    )
    with started as experiment:
        experiment.train()
        path = experiment.run.path
    newest = sorted((path / "checkpoints").iterdir())[-1]
    assert read_checkpoint(newest).state["algorithm"]["memory"] is None
    with Experiment.resume(path, {}, SessionOptions(display=display)) as experiment:
        assert any("starts empty. Set training.checkpoint_replay: true" in text for text in display.said)
        assert experiment.train() is Status.COMPLETE
