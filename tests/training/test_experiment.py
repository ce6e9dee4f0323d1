"""A run writes the documented files, and stops for the right reasons."""

import errno
import json
import math
import os
import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.checkpoints import read_checkpoint
from camac_dra.training import training_loop
from camac_dra.training.environments import check_training_setup
from camac_dra.training.experiment import Experiment
from camac_dra.training.training_loop import Status
from camac_dra.utils import files
from camac_dra.utils.errors import (
    ConfigurationError,
    ModelError,
    OutputError,
    TopologyError,
    TrainingDivergedError,
)
from tests.training.small_runs import (
    ITERATIONS,
    SignalAfter,
    assert_same_training,
    event_steps,
    metrics_of,
    resume,
    train,
)

# Output files


@pytest.mark.slow
def test_metrics_file_has_the_documented_structure(finished: Path) -> None:
    metrics = json.loads((finished / "metrics.json").read_text())
    training = metrics["training"]
    assert len(training["episode_rewards"]) == len(training["episode_losses"]) == 4 * ITERATIONS
    assert all(isinstance(value, float) for value in training["episode_rewards"] + training["episode_losses"])
    assert 0.0 <= training["success_rate"] <= 1.0
    assert {"avg_reward", "std_reward", "success_rate"} <= metrics["evaluation"].keys()
    curves = metrics["curves"]
    assert curves["iteration"] == list(range(1, ITERATIONS + 1))
    assert curves["env_steps"] == [80 * i for i in curves["iteration"]]
    assert {len(column) for column in curves.values()} == {ITERATIONS}
    assert {"loss", "jain", "utilisation", "conflict_rate", "lost_share", "success_rate"} <= curves.keys()
    assert [evaluation["iteration"] for evaluation in metrics["evaluations"]] == [2, 4, 6]
    assert metrics["evaluations"][-1]["avg_reward"] == metrics["evaluation"]["avg_reward"]
    assert metrics["status"] == "complete"


@pytest.mark.slow
def test_run_records_its_provenance_and_configuration(finished: Path, small: Any) -> None:
    (session,) = json.loads((finished / "provenance.json").read_text())["sessions"]
    assert session["seeds"] == {"training": 0, "evaluation": 1_000_000, "selection": 1_000_001}
    assert {"commit", "packages", "command", "machine"} <= session.keys()
    written, given = (config.model_dump() for config in (build_config(finished / "config.yaml"), small()))
    assert written["training"].pop("output_dir") != given["training"].pop("output_dir")
    assert written == given


@pytest.mark.slow
def test_tensorboard_events_are_logged_once_per_step(finished: Path) -> None:
    steps = event_steps(finished)
    assert steps["training/loss"] == [80 * i for i in range(1, ITERATIONS + 1)]
    assert steps["evaluation/score"] == [160, 320, 480]
    assert {"training/jain", "timing/agent_steps_per_second"} <= steps.keys()


@pytest.mark.slow
def test_metrics_are_logged_per_policy_and_per_agent(small: Any) -> None:
    # With seed 0, one iteration's rewards cancel to less than the float32 of an event can resolve.
    _, run = train(small(training__policies="per_agent", training__seed=1))
    metrics = metrics_of(run)
    events = EventAccumulator(str(run)).Reload()
    agents = [f"agent_{i}" for i in range(3)]
    for kind, quantity, mean in (("policy", "loss", np.mean), ("agent", "reward", np.sum)):
        points = [[p.value for p in events.Scalars(f"{quantity}_by_{kind}/{name}")] for name in agents]
        whole = [point.value for point in events.Scalars(f"training/{quantity}")]
        assert mean(points, axis=0) == pytest.approx(whole, rel=1e-5)
        latest = metrics[f"by_{kind}"][quantity]
        assert [latest[name] for name in agents] == pytest.approx([column[-1] for column in points])


@pytest.mark.slow
def test_divergence_error_names_the_policy(tiny: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    with Experiment.start(tiny(training__policies="per_agent")) as experiment:
        learner = experiment.algorithm.learner
        original = learner.loss

        def poisoned(name: str, batch: Any) -> Any:
            loss, metrics = original(name, batch)
            return loss * (math.nan if name == "agent_1" else 1.0), metrics

        monkeypatch.setattr(learner, "loss", poisoned)
        with pytest.raises(
            TrainingDivergedError, match="in iteration 1: policy 'agent_1': the loss must be finite, got nan"
        ):
            experiment.train()


@pytest.mark.slow
def test_latest_and_best_checkpoints_are_kept(finished: Path) -> None:
    scores = {e["iteration"]: e["score"] for e in metrics_of(finished)["evaluations"]}
    best = max(scores, key=lambda iteration: (scores[iteration], iteration))
    kept = {int(path.name.split("_")[1]) for path in (finished / "checkpoints").iterdir()}
    assert kept == {4, 6, best}
    assert read_checkpoint(finished / "checkpoints" / f"iteration_{best:06d}").score == scores[best]


@pytest.mark.slow
def test_seed_determines_the_run(small: Any, finished: Path) -> None:
    _, again = train(small(training__name="again"))
    assert_same_training(finished, again)
    _, other = train(small(training__name="other", training__seed=1))
    assert metrics_of(finished)["training"] != metrics_of(other)["training"]


# Reasons to stop


@pytest.mark.slow
def test_training_stops_early_when_the_score_stops_improving(
    tiny: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    scores = iter([1.0, 3.0, 2.0, 3.0, 2.5, 9.0])

    def scripted(config: Config, policy: Any, champion: Any) -> dict[str, Any]:
        score = next(scores)
        return {"avg_reward": score, "std_reward": 0.0, "success_rate": 0.0, "score": score}

    monkeypatch.setattr(training_loop, "validate", scripted)
    status, run = train(
        tiny(
            training__early_stopping=True,
            training__early_stopping_patience=12,
            training__evaluation_interval=1,
            training__num_episodes=100,
        )
    )
    assert status is Status.STOPPED_EARLY
    metrics = metrics_of(run)
    assert [evaluation["score"] for evaluation in metrics["evaluations"]] == [1.0, 3.0, 2.0, 3.0, 2.5]
    assert metrics["status"] == "stopped early"
    with Experiment.resume(run) as experiment:
        assert read_checkpoint(experiment.best_checkpoint()).iteration == 4  # the later of two


@pytest.mark.slow
def test_time_limit_includes_the_time_spent_before_a_resume(tiny: Any) -> None:
    status, run = train(tiny(training__time_limit=1e-6))
    assert status is Status.OUT_OF_TIME
    assert json.loads((run / "metrics.json").read_text())["timing"]["seconds"] == 0.0
    _, longer = train(tiny(training__name="longer"), SignalAfter(2))
    seconds = json.loads((longer / "metrics.json").read_text())["timing"]["seconds"]
    status, _ = resume(longer, training__time_limit=seconds)
    assert status is Status.OUT_OF_TIME
    assert metrics_of(longer)["curves"]["iteration"] == [1, 2]


@pytest.mark.slow
def test_final_evaluation_runs_even_without_an_evaluation_interval(tiny: Any) -> None:
    _, run = train(tiny(training__evaluation_interval=None, training__checkpoint_interval=1))
    assert [evaluation["iteration"] for evaluation in metrics_of(run)["evaluations"]] == [ITERATIONS]
    assert read_checkpoint(run / "checkpoints" / f"iteration_{ITERATIONS:06d}").score is not None


@pytest.mark.slow
def test_diverged_run_stops_and_keeps_the_last_good_checkpoint(tiny: Any) -> None:
    _, run = train(tiny(model__activation="relu", training__grad_clip=None), SignalAfter(3))
    with pytest.raises(
        TrainingDivergedError,
        match=r"diverged in iteration 4: .*finite.*the last good checkpoint is .*_000003",
    ):
        resume(run, model__learning_rate=1e30)
    assert metrics_of(run)["status"] == "diverged"
    assert metrics_of(run)["curves"]["iteration"] == [1, 2, 3]
    assert read_checkpoint(sorted((run / "checkpoints").iterdir())[-1]).iteration == 3
    assert resume(run, model__learning_rate=1e-4)[0] is Status.COMPLETE


class Failing:
    """A reward function that works for ``calls`` calls, then returns NaN or raises."""

    def __init__(self, calls: int, error: Exception | None = None) -> None:
        self._left = calls
        self._error = error

    def __call__(self, agent_id: str, allocation: np.ndarray, resources: np.ndarray) -> float:
        self._left -= 1
        if self._left >= 0:
            return 1.0
        if self._error is not None:
            raise self._error
        return math.nan


def rewarded_by(config: Config, reward_fn: Any) -> Config:
    environment = config.environment.model_copy(update={"reward_fn": reward_fn})
    return config.model_copy(update={"environment": environment})


@pytest.mark.slow
def test_reward_failure_during_training_keeps_the_last_good_checkpoint(tiny: Any) -> None:
    config = tiny(environment__credit="team", training__checkpoint_interval=1, training__num_episodes=8)
    calls = int(1.5 * 20 * config.environment.num_agents)  # within the second iteration, without previews
    with (
        pytest.raises(
            ConfigurationError,
            match=r"reward_fn: .*got nan\. .*failed in iteration 2; the last good checkpoint is .*_000001\. "
            r"Fix the error, then resume: \S+ -m camac_dra.run resume ",
        ),
        Experiment.start(rewarded_by(config, Failing(calls))) as experiment,
    ):
        experiment.train()
    run = experiment.run.path
    assert metrics_of(run)["status"] == "failed"
    assert metrics_of(run)["curves"]["iteration"] == [1]
    fixed = Failing(10**9)
    assert resume(run, environment__reward_fn=fixed)[0] is Status.COMPLETE


@pytest.mark.parametrize(("error", "got"), [(None, "got nan"), (KeyError("cpu"), "raised KeyError: 'cpu'")])
def test_reward_failure_at_startup_leaves_no_folder(
    small: Any, tmp_path: Path, error: Exception | None, got: str
) -> None:
    with pytest.raises(ConfigurationError, match=f"environment.reward_fn: .*{got}"):
        Experiment.start(rewarded_by(small(environment__credit="team"), Failing(0, error)))
    assert not list(tmp_path.iterdir())


def per_unit(agent_id: str, allocation: np.ndarray, resources: np.ndarray) -> float:
    return float(resources.sum()) / float(allocation.sum())


def share_of_own(agent_id: str, allocation: np.ndarray, resources: np.ndarray) -> np.ndarray:
    return allocation / allocation.sum()


@pytest.mark.parametrize(
    ("reward_fn", "pattern"),
    [(per_unit, "per_unit.* raised ZeroDivisionError"), (share_of_own, "must return a finite number")],
)
@pytest.mark.filterwarnings("ignore:invalid value encountered:RuntimeWarning")
def test_setup_warns_when_the_reward_function_fails_on_a_zero_allocation(
    small: Any, caplog: pytest.LogCaptureFixture, reward_fn: Any, pattern: str
) -> None:
    config = rewarded_by(small(environment__credit="team"), reward_fn)
    check_training_setup(config)
    [warning] = [record.getMessage() for record in caplog.records]
    assert re.search(f"environment.reward_fn: {pattern}", warning)
    assert "training will stop if an agent is granted nothing" in warning
    env = VectorEnvironment(config.environment, 1)
    env.reset()
    zeros = r"allocation=\[0\.0, 0\.0\]"
    with pytest.raises(ConfigurationError, match=f"environment.reward_fn: {pattern}.* {zeros}"):
        env.step(np.zeros((1, config.environment.num_agents), np.int64))


def test_reward_function_that_handles_a_zero_allocation_causes_no_warning(
    small: Any, caplog: pytest.LogCaptureFixture
) -> None:
    check_training_setup(rewarded_by(small(environment__credit="team"), Failing(10**9)))
    assert not caplog.records


def test_non_finite_weights_are_never_saved(tiny: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """No loss is computed after an iteration's last update, so only a check of the weights can catch this."""
    with Experiment.start(tiny(training__checkpoint_interval=1)) as experiment:
        learner = experiment.algorithm.learner
        learn_once = learner.learn

        def poisoned(*arguments: Any) -> Any:
            metrics = learn_once(*arguments)
            if experiment.algorithm.counters.iterations == 1:
                next(learner.policies["shared"].parameters()).data[0] = float("inf")
            return metrics

        monkeypatch.setattr(learner, "learn", poisoned)
        with pytest.raises(
            TrainingDivergedError, match=r"iteration 2: policy 'shared' has NaN or infinite weights"
        ):
            experiment.train()
        assert experiment.run.checkpoints.latest().name == "iteration_000001"


# The run directory


def test_duplicate_or_invalid_run_names_are_rejected(tiny: Any) -> None:
    _, run = train(tiny(training__name="mine", training__num_episodes=4))
    with pytest.raises(ConfigurationError, match=r"a run named 'mine' already exists in .*resume .*mine"):
        Experiment.start(tiny(training__name="mine"))
    for name in ("../up", "a/b", ".hidden"):
        with pytest.raises(ConfigurationError, match=r"training.name: must be the name of a folder"):
            Experiment.start(tiny(training__name=name))
    assert [path.name for path in run.parent.iterdir()] == ["mine"]


@pytest.mark.slow
def test_unnamed_runs_started_together_get_separate_folders(tiny: Any) -> None:
    runs = {train(tiny(training__num_episodes=4))[1] for _ in range(2)}
    assert len(runs) == 2


def test_file_blocking_the_output_folder_is_reported(small: Any, tmp_path: Path) -> None:
    (tmp_path / "runs").write_text("")
    with pytest.raises(OutputError, match=r"runs.*the run's folder cannot be created: Not a directory"):
        Experiment.start(small())


@pytest.mark.parametrize("code", [errno.EROFS, errno.EACCES])
def test_folder_creation_errors_are_reported(small: Any, monkeypatch: pytest.MonkeyPatch, code: int) -> None:
    def fail(*arguments: object, **options: object) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(Path, "mkdir", fail)
    with pytest.raises(OutputError, match=f"cannot be created: {os.strerror(code)}. Choose another location"):
        Experiment.start(small())


@pytest.mark.slow
def test_full_disk_stops_the_run_and_keeps_the_last_checkpoint(
    tiny: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    experiment = Experiment.start(tiny(training__name="full"))
    original = files._sync

    def fill(path: Path) -> None:
        if "iteration_000004" in str(path):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        original(path)

    monkeypatch.setattr(files, "_sync", fill)
    with (
        experiment,
        pytest.raises(OutputError, match=r"iteration_000004: cannot be written, the disk is full"),
    ):
        experiment.train()
    monkeypatch.undo()
    folders = sorted(path.name for path in (experiment.run.path / "checkpoints").iterdir())
    assert folders == ["iteration_000000", "iteration_000002"]
    assert resume(experiment.run.path)[0] is Status.COMPLETE


@pytest.mark.parametrize(
    ("overrides", "error", "message"),
    [
        (
            {
                "environment__topology": "graphml",
                "environment__topology_options": {"file": "{tmp}/bad.graphml"},
            },
            TopologyError,
            "bad.graphml",
        ),
    ],
)
def test_failed_setup_leaves_no_folder(
    small: Any, tmp_path: Path, overrides: dict[str, Any], error: type[Exception], message: str
) -> None:
    (tmp_path / "bad.graphml").write_text("<graphml")
    text = json.dumps(overrides).replace("{tmp}", str(tmp_path))
    with pytest.raises(error, match=message):
        Experiment.start(small(**json.loads(text)))
    assert not (tmp_path / "runs").exists()


@pytest.mark.slow
def test_error_for_a_non_finite_model_buffer_suggests_a_fix(tiny):
    causal = {"model__type": "tests.training.custom_model.Causal", "training__num_episodes": 4}
    with pytest.raises(ModelError, match=r"Causal\.mask must be finite .* persistent=False"):
        train(tiny(**causal, model__options={"persistent": True}))
    assert train(tiny(**causal, model__options={"persistent": False}))[0] is Status.COMPLETE
