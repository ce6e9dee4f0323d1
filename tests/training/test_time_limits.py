"""Time limits apply within iterations, evaluations and the final comparison, at any problem size."""

import json
import os
import signal
from pathlib import Path
from typing import Any

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.run import main
from camac_dra.training.evaluation.comparison import held_out_measures
from camac_dra.training.evaluation.episodes import reference_points
from camac_dra.training.experiment import Experiment
from camac_dra.training.training_loop import Status
from camac_dra.utils.time_limit import time_limit


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["actor_critic", "dqn"])
def test_iteration_finishes_with_fewer_samples_when_the_time_limit_expires(small: Any, kind: str) -> None:
    with Experiment.start(small(model__type=kind)) as experiment:
        algorithm = experiment.algorithm
        num_envs, steps = algorithm.learner.sampled(experiment.config)
        with time_limit(0.0):
            algorithm.train()
        assert algorithm.counters.iterations == 1
        assert algorithm.counters.env_steps == num_envs
        algorithm.train()
        assert algorithm.counters.env_steps == num_envs * (1 + steps)


@pytest.mark.slow
def test_signal_interrupts_an_evaluation(small: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("camac_dra.training.training_loop.GRACE_SECONDS", 0.0)
    with Experiment.start(small(training__evaluation_interval=1)) as experiment:
        loop = experiment.loop

        def interrupted(config: Config, policy: Any, champion: Any) -> dict[str, Any]:
            os.kill(os.getpid(), signal.SIGINT)
            return held_out_measures(config, policy)

        monkeypatch.setattr("camac_dra.training.training_loop.validate", interrupted)
        assert experiment.train() is Status.INTERRUPTED
        assert (loop.history.iterations, loop.history.evaluations) == (1, [])


@pytest.mark.slow
def test_baselines_are_skipped_when_the_evaluation_time_limit_is_zero(
    root: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    options = ["--training.output_dir", str(tmp_path), "--training.name", "r", "--quiet"]
    options += ["--training.evaluation_time_limit", "0"]
    assert main(["--config", str(root / "rllib_configs" / "test.yaml"), *options]) == 0
    table = capsys.readouterr().out
    assert "No optimum: " in table
    assert "greedy is left out: " in table
    saved = json.loads((tmp_path / "r" / "comparison.json").read_text())
    assert [row["name"] for row in saved["rows"]] == ["trained", "untrained"]
    assert list(saved["left_out"]) == list(HEURISTICS)


def test_optimum_is_skipped_if_computing_it_would_exceed_the_time_limit() -> None:
    large = build_config(None, {"environment.num_agents": 1000}).environment
    with time_limit(60.0):
        reference = reference_points(large, 20, 0)
    assert reference.optimum is None
    assert "work would take about" in str(reference.unknown_because)
