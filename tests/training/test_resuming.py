"""A run goes on as if it had never stopped, and only where it belongs."""

import json
import os
import shutil
import signal
from itertools import count
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.models.checkpoints import read_checkpoint, write_checkpoint
from camac_dra.run import main
from camac_dra.training import training_loop
from camac_dra.training.evaluation.comparison import held_out_measures
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.training.training_loop import Status
from camac_dra.utils.errors import CheckpointError, ConfigurationError
from tests.deadlines import shifting
from tests.training.small_runs import (
    ITERATIONS,
    SHORT_EPISODES,
    SignalAfter,
    assert_same_training,
    event_steps,
    metrics_of,
    resume,
    train,
)


@pytest.mark.slow
@pytest.mark.parametrize(("policies", "number"), [("shared", signal.SIGINT), ("per_agent", signal.SIGTERM)])
def test_a_signal_saves_and_resuming_is_as_if_it_had_not_come(tiny: Any, policies: str, number: int) -> None:
    options = {"training__policies": policies, "training__optimizer": "rmsprop"}
    _, whole = train(tiny(training__name="whole", **options))
    display = SignalAfter(3, number)
    with Experiment.start(
        tiny(training__name="cut", **options), SessionOptions(display=display)
    ) as experiment:
        assert experiment.train() is Status.INTERRUPTED
        assert experiment.loop.signal_number == number
        cut = experiment.run.path
    assert any("Stopping in a few seconds" in text for text in display.said)
    assert metrics_of(cut)["status"] == "interrupted"
    assert read_checkpoint(sorted((cut / "checkpoints").iterdir())[-1]).iteration == 3
    status, path = resume(cut)
    assert (status, path) == (Status.COMPLETE, cut)
    assert_same_training(whole, cut)


REPLAY = {"training.checkpoint_replay": True, "training.replay_buffer_size": 250}  # of 360 rows
CASES: dict[str, tuple[str, dict[str, Any]]] = {
    "policy_gradient": ("test", {"model.type": "policy_gradient"}),
    "recurrent": ("test", {"model.recurrent_size": 4}),
    "attention": ("test", {"model.type": "attention", "environment.observation_type": "graph"}),
    "gnn": ("test", {"model.type": "gnn", "environment.observation_type": "graph"}),
    "communication": ("test", {"model.type": "communication", "environment.observation_type": "graph"}),
    "choice": ("iot", {"environment.num_agents": 3}),
    "evolution": ("test", {"model.type": "evolution", "training.population": 2}),
    "dqn": ("test", {"model.type": "dqn", **REPLAY}),
    "sac": ("test", {"model.type": "sac", "environment.action_type": "continuous", **REPLAY}),
    "market": ("test", {"model.type": "market", "training.policies": "per_agent"}),
    "auction": ("cloud", {"model.type": "auction", "environment.num_agents": 4}),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_every_algorithm_goes_on_as_if_it_had_not_stopped(name: str, root: Path, tmp_path: Path) -> None:
    """More iterations before and after than a market learns from at once."""
    file, own = CASES[name]
    common = {
        "model.hidden_sizes": [8],
        "training.num_envs": 2,
        "training.num_episodes": 24,
        "training.report": False,
        "training.output_dir": str(tmp_path),
        "training.checkpoint_interval": 6,
        "training.evaluation_interval": None,
        "training.evaluation_episodes": 1,
        **SHORT_EPISODES,
        **own,
    }

    def config(name: str) -> Config:
        return build_config(
            root / "rllib_configs" / f"{file}.yaml", {**common, "training.name": name}, refuse_unused="none"
        )

    _, whole = train(config("whole"))
    _, cut = train(config("cut"), SignalAfter(6))
    display = SignalAfter(0)
    with Experiment.resume(cut, options=SessionOptions(display)) as experiment:
        experiment.train()
    assert metrics_of(whole)["curves"]["iteration"] == list(range(1, 13))
    assert_same_training(whole, cut)
    again = ["Playing the last 4 iterations again, to learn from them"]
    assert display.said[0] == f"Resuming from {cut / 'checkpoints' / 'iteration_000006'}"
    assert display.said[1:-1] == (again if name == "market" else [])


@pytest.mark.slow
@pytest.mark.parametrize(("part", "name"), [("env_runner", "sample"), ("learner", "learn")])
def test_an_iteration_that_a_signal_cuts_short_is_made_whole_when_the_run_goes_on(
    tiny: Any, monkeypatch: pytest.MonkeyPatch, part: str, name: str
) -> None:
    monkeypatch.setattr("camac_dra.training.training_loop.GRACE_SECONDS", 0.0)
    monkeypatch.setattr("camac_dra.training.training_loop.IDLE_SECONDS", 0.0)
    _, whole = train(tiny(training__name="whole"))
    with Experiment.start(tiny(training__name="cut")) as experiment:
        busy = getattr(experiment.algorithm, part)
        work = getattr(busy, name)
        calls = count(1)

        def interrupted(*arguments: Any) -> Any:
            if next(calls) == 3:
                os.kill(os.getpid(), signal.SIGINT)
            return work(*arguments)

        monkeypatch.setattr(busy, name, interrupted)
        assert experiment.train() is Status.INTERRUPTED
        cut = experiment.run.path
    assert metrics_of(cut)["iterations"] == 2
    resume(cut)
    assert_same_training(whole, cut)


@pytest.mark.slow
def test_an_evaluation_that_a_signal_ends_is_made_when_the_run_goes_on(
    tiny: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, whole = train(tiny(training__name="whole"))
    with monkeypatch.context() as patch, Experiment.start(tiny(training__name="cut")) as experiment:
        patch.setattr("camac_dra.training.training_loop.GRACE_SECONDS", 0.0)

        def interrupted(config: Config, policy: Any, champion: Any) -> dict[str, Any]:
            os.kill(os.getpid(), signal.SIGINT)
            return held_out_measures(config, policy)

        patch.setattr("camac_dra.training.training_loop.validate", interrupted)
        assert experiment.train() is Status.INTERRUPTED
        cut = experiment.run.path
    assert metrics_of(cut)["evaluations"] == []
    resume(cut)
    assert_same_training(whole, cut)


@pytest.mark.slow
def test_a_market_without_its_last_episodes_goes_on_and_says_so(tiny: Any) -> None:
    """Checkpoints of earlier versions do not know from where they began."""
    _, run = train(tiny(model__type="market"), SignalAfter(3))
    latest = run / "checkpoints" / "iteration_000003"
    checkpoint = read_checkpoint(latest)
    del checkpoint.state["algorithm"]["begun"]
    write_checkpoint(latest, checkpoint, replace=True)
    display = SignalAfter(0)
    with Experiment.resume(run, options=SessionOptions(display)) as experiment:
        assert experiment.train() is Status.COMPLETE
    assert "The last episodes are not in the checkpoint: at first, it learns from the new" in display.said[1]


def test_the_handlers_of_signals_are_put_back(tiny: Any) -> None:
    before = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]
    train(tiny(), SignalAfter(1))
    assert [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)] == before


@pytest.mark.slow
def test_going_back_sets_later_checkpoints_aside_and_doubles_nothing(tiny: Any) -> None:
    _, whole = train(tiny(training__name="whole", training__keep_checkpoints=9))
    _, back = train(tiny(training__name="back", training__keep_checkpoints=9))
    resume(back / "checkpoints" / "iteration_000002")
    assert_same_training(whole, back)
    (aside,) = (back / "checkpoints").glob("abandoned_*")
    assert sorted(path.name for path in aside.iterdir()) == ["iteration_000004", "iteration_000006"]
    assert event_steps(back) == event_steps(whole)
    assert len(list(back.glob("events.*"))) == 2
    sessions = json.loads((back / "provenance.json").read_text())["sessions"]
    assert sessions[1]["resumed_from"].endswith("iteration_000002")


@pytest.mark.slow
def test_the_global_generators_go_on_too(tiny: Any) -> None:
    """A user's reward function may draw from them."""
    options = {"environment__reward_fn": f"{__name__}.noisy_reward", "environment__credit": "team"}
    _, whole = train(tiny(training__name="whole", **options))
    _, cut = train(tiny(training__name="cut", **options), SignalAfter(2))
    np.random.random(7)  # noqa: NPY002
    resume(cut)
    assert_same_training(whole, cut)


@pytest.mark.slow
def test_a_reward_function_that_cannot_be_imported_is_asked_for_again(tiny: Any) -> None:
    config = tiny(environment__credit="team")
    lonely = lambda agent_id, allocation, resources: float(allocation.sum())  # noqa: E731
    config = config.model_copy(
        update={"environment": config.environment.model_copy(update={"reward_fn": lonely})}
    )
    _, run = train(config, SignalAfter(2))
    with pytest.raises(
        ConfigurationError, match=r"environment.reward_fn: was .*lambda.*pass the function again"
    ):
        resume(run)
    assert resume(run, environment__reward_fn=lonely)[0] is Status.COMPLETE


def noisy_reward(agent_id: str, allocation: np.ndarray, resources: np.ndarray) -> float:
    return float(np.random.random())  # noqa: NPY002


@pytest.mark.slow
@pytest.mark.parametrize("place", ["copied", "runs/first/kept/copied"])
def test_a_checkpoint_elsewhere_starts_a_run_of_its_own(tiny: Any, tmp_path: Path, place: str) -> None:
    _, run = train(tiny(training__name="first"), SignalAfter(3))
    (tmp_path / place).parent.mkdir(exist_ok=True)
    moved = (run / "checkpoints" / "iteration_000003").rename(tmp_path / place)
    _, second = resume(moved, training__name="second")
    assert second == tmp_path / "runs" / "second"
    assert metrics_of(second)["curves"]["iteration"] == list(range(1, ITERATIONS + 1))


@pytest.mark.slow
def test_a_finished_run_can_be_prolonged(finished: Path) -> None:
    status, _ = resume(finished, training__num_episodes=4 * (ITERATIONS + 2))
    assert status is Status.COMPLETE
    assert metrics_of(finished)["curves"]["iteration"][-1] == ITERATIONS + 2
    assert build_config(finished / "config.yaml").training.num_episodes == 4 * (ITERATIONS + 2)


@pytest.mark.slow
@pytest.mark.parametrize("schedule", ["constant", "linear"])
def test_another_learning_rate_acts_from_the_first_update_on(tiny: Any, schedule: str) -> None:
    _, run = train(tiny(training__learning_rate_schedule=schedule), SignalAfter(2))
    with Experiment.resume(run, {"model.learning_rate": 0.5}) as experiment:
        optimizers = experiment.algorithm.learner.get_state()["optimizers"]
        now = [float(group["lr"]) for state in optimizers.values() for group in state["param_groups"]]
        experiment.train()
    expected = [0.5] * 4 if schedule == "constant" else [0.5 * (1 - i / ITERATIONS) for i in range(2, 6)]
    rates = metrics_of(run)["curves"]["learning_rate"]
    assert max(rates[:2]) <= 1e-3
    assert now == [pytest.approx(expected[0])]
    assert rates[2:] == pytest.approx(expected)


@pytest.mark.slow
def test_what_the_state_belongs_to_cannot_be_changed(finished: Path) -> None:
    with pytest.raises(ConfigurationError, match=r"--environment.contention: cannot be changed when a run"):
        Experiment.resume(finished, {"environment.contention": 0.5})
    with pytest.raises(ConfigurationError, match=r"--training.output_dir: cannot be changed .* its folder"):
        Experiment.resume(finished, {"training.output_dir": "elsewhere"})
    with pytest.raises(ConfigurationError, match=r"training.num_episodes: must be .*, got 0"):
        Experiment.resume(finished, {"training.num_episodes": 0})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "option"), [("evaluation_episodes", "--episodes 40"), ("evaluation_seed", "--seed 40")]
)
def test_other_held_out_episodes_are_for_evaluate(
    finished: Path, name: str, option: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Scores are compared over a whole run; afterwards, a run is evaluated on whatever is wanted."""
    rule = rf"--training\.{name}: cannot be changed when a run is resumed: the best checkpoint and early"
    with pytest.raises(ConfigurationError, match=rule) as refused:
        Experiment.resume(finished, {f"training.{name}": 40})
    advice = str(refused.value).rpartition(": ")[2]
    assert advice == f"python -m camac_dra.run evaluate --checkpoint {finished} {option}"
    assert main([*advice.split()[3:], "--heuristics", "none"]) == 0
    assert "trained" in capsys.readouterr().out


@pytest.mark.slow
def test_a_checkpoint_of_another_environment_is_refused(finished: Path) -> None:
    checkpoint = finished / "checkpoints" / "iteration_000006"
    record = json.loads((checkpoint / "manifest.json").read_text())
    record["team"]["resources"] = ["cpu", "coal"]
    (checkpoint / "manifest.json").write_text(json.dumps(record))
    with pytest.raises(CheckpointError, match=r"another environment: resources: 2 \(cpu, coal\), here"):
        Experiment.resume(finished)


@pytest.mark.slow
def test_one_process_at_a_time(finished: Path) -> None:
    with Experiment.resume(finished), pytest.raises(CheckpointError, match="another process is working in"):
        Experiment.resume(finished)
    Experiment.resume(finished).close()


def contents(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "limit"),
    [
        ({}, "num_episodes"),
        ({"training__time_limit": 1e-6}, "time_limit"),
        (
            {"training__early_stopping": True, "training__early_stopping_patience": 1},
            "early_stopping_patience",
        ),
    ],
)
def test_a_finished_run_is_left_alone_and_names_the_limit_to_raise(
    tiny: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, settings: Any, limit: str
) -> None:
    monkeypatch.setattr("camac_dra.training.training_loop.validate", lambda *_: {"score": 0.0})
    status, run = train(tiny(**settings))
    before = contents(run)
    assert resume(run, training__batch_size=7, training__keep_checkpoints=1)[0] is status
    assert contents(run) == before
    assert "--training.batch_size" in caplog.text
    assert f"--training.{limit}" in caplog.text
    iterations = metrics_of(run)["iterations"]
    resume(run, **{f"training__{limit}": 28})
    assert metrics_of(run)["iterations"] > iterations


@pytest.mark.slow
def test_a_finished_run_gets_its_missing_comparison_once(finished: Path) -> None:
    command = ["resume", str(finished), "--training.batch_size", "7", "--quiet"]
    assert main(command) == 0
    assert (finished / "comparison.json").exists()
    assert metrics_of(finished)["status"] == "complete"
    assert build_config(finished / "config.yaml").training.batch_size != 7
    before = contents(finished)
    assert main(command) == 0
    assert contents(finished) == before


@pytest.mark.slow
@pytest.mark.parametrize("case", ["in_place", "moved", "copied_checkpoint", "checkpoint_without_digests"])
def test_changed_data_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, case: str) -> None:
    data = tmp_path / "old" / "data"
    data.mkdir(parents=True)
    with Experiment.start(shifting(data).with_value("training.output_dir", str(tmp_path))) as experiment:
        source = experiment.run.checkpoints.save(experiment.loop.snapshot())
    monkeypatch.chdir(tmp_path)
    if case == "moved":
        data = data.rename(tmp_path / "data")
    elif case == "copied_checkpoint":
        source = source.rename(tmp_path / "copy")
    elif case == "checkpoint_without_digests":
        checkpoint = read_checkpoint(source)
        del checkpoint.state["data"]
        write_checkpoint(source, checkpoint, replace=True)
    overrides = {"training.name": "second"} if case == "copied_checkpoint" else {}
    for file in (data / "demand.csv", data / "price.csv"):
        original = file.read_text()
        file.write_text(original.replace(".0\n", ".5\n"))
        with pytest.raises(ConfigurationError, match=f"{file.name}: has changed"):
            Experiment.resume(source, overrides)
        file.write_text(original)
    Experiment.resume(source, overrides).close()


def test_a_signal_saves_the_last_iteration_before_the_running_one_ends(small: Any, monkeypatch) -> None:
    """``ray job stop`` kills the process 3 s after its SIGTERM."""
    monkeypatch.setattr(training_loop, "TRAINING_PER_SNAPSHOT", 0)
    config = small(training__checkpoint_interval=100, training__evaluation_interval=None)
    with Experiment.start(config) as experiment:
        learner, killed = experiment.algorithm.learner, experiment.run.path.with_name("killed")
        update = learner.update

        def update_and_stop(*arguments: Any) -> Any:
            metrics = update(*arguments)
            if experiment.algorithm.counters.iterations == 3:
                signal.raise_signal(signal.SIGTERM)
                shutil.copytree(experiment.run.path, killed)
            return metrics

        learner.update = update_and_stop
        assert experiment.train() is Status.INTERRUPTED
    assert max((killed / "checkpoints").iterdir()).name == "iteration_000003"
    resume(killed)
    assert_same_training(train(config)[1], killed)


def test_a_snapshot_keeps_the_metrics_of_its_iteration(small: Any) -> None:
    with Experiment.start(small(training__evaluation_interval=1)) as experiment:
        snapshot = experiment.loop.snapshot()
        before = json.dumps(snapshot.metrics)
        experiment.train()
    assert json.dumps(snapshot.metrics) == before
