"""The advice to continue a run that was still improving."""

import shlex
from pathlib import Path

import pytest

from camac_dra.config.config_loader import as_yaml
from camac_dra.run import main
from camac_dra.training.evaluation import comparison
from camac_dra.training.experiment import Experiment
from camac_dra.training.resume_command import with_setting
from camac_dra.training.training_loop import Status, TrainingLoop
from tests.training.small_runs import metrics_of
from tests.training.stores import stores


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def steady(**settings):
    """Return a run that gains a little in each of its few iterations."""
    return stores({"continuous": True}, model__learning_rate=0.003, training__name="run", **settings)


def test_a_run_that_is_cut_short_prints_a_command_that_trains_on(capsys):
    Path("run.yaml").write_text(as_yaml(steady(training__num_episodes=48)))
    assert main(["--config", "run.yaml", "--quiet"]) == 0
    *_, advice, command = capsys.readouterr().out.splitlines()
    assert advice.startswith("The agents were still improving")
    (validation,) = metrics_of(Path("runs/run"))["evaluations"]  # the choice of the best is unchanged
    assert main(shlex.split(command)[3:]) == 0
    last = metrics_of(Path("runs/run"))["evaluations"][-1]
    assert last["episodes"] == 96
    assert last["score"] > validation["score"]


@pytest.mark.parametrize("kind", ["actor_critic", "dqn"])
def test_a_converged_run_gets_no_advice(kind):
    with Experiment.start(stores(training__num_episodes=1200, model__type=kind)) as experiment:
        experiment.train()
        assert experiment.loop.history.evaluations[-1]["score"] > -0.3
        assert experiment.advice_to_continue() is None


def test_a_run_out_of_time_is_told_to_raise_its_time_limit(monkeypatch):
    monkeypatch.setattr(TrainingLoop, "_seconds", lambda loop: 100.0 * loop.history.iterations)
    with Experiment.start(steady(training__num_episodes=10_000, training__time_limit=600)) as experiment:
        assert experiment.train() is Status.OUT_OF_TIME
        assert experiment.advice_to_continue().endswith("--trust --training.time_limit 1200.0")


@pytest.mark.parametrize(
    ("most_likely", "sampled", "expected"),
    [
        ((7, 9), (0, 6, 8), True),
        ((9, 7), (0, 6, 7), True),  # the most likely actions improve in jumps
        ((9, 9), (0, 6, 8), False),  # sampling only grows more certain
        ((9, 9.5), (0, 1, 2), False),
        ((5, 9), (0, 7.8, 8), False),
        ((5, 9), (7, 6, 8), False),  # a rise after a fall
        ((5, 9), (8, 8, 8), False),
    ],
)
def test_the_size_and_the_direction_of_the_late_change_decide(monkeypatch, most_likely, sampled, expected):
    with Experiment.start(stores()) as experiment:
        untrained, halfway, final = (experiment.algorithm.joint_policy() for _ in range(3))
    scores = {
        "most_likely": {halfway: most_likely[0]},
        "sampled": dict(zip((untrained, halfway, final), sampled, strict=True)),
    }
    monkeypatch.setattr(comparison, "with_starting_weights", lambda policy: untrained)
    monkeypatch.setattr(
        comparison, "held_out_measures", lambda _, each: {"score": scores[each.action_mode][each]}
    )
    validation = {"action_mode": "most_likely", "score": most_likely[1]}
    assert comparison.is_still_improving(stores(), halfway, final, validation) == expected


@pytest.mark.parametrize("earlier", ["", " --training.num_episodes 8", " --training.num_episodes=8"])
def test_a_repeated_command_gets_no_second_limit(earlier):
    command = with_setting(f"train{earlier} --storage s3://runs", "training.num_episodes", 16)
    assert command == "train --storage s3://runs --training.num_episodes 16"
