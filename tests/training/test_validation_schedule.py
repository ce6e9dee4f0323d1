"""When a run validates, with ``training.evaluation_interval: auto`` and with a number."""

import pytest

from camac_dra.config.config_loader import as_dict, build_config
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models import load_policy
from camac_dra.training.evaluation.comparison import held_out_measures
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party.competition import Champion
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.run_scope import run_scope
from tests.environment.other_apis import HERE
from tests.training.small_runs import SignalAfter, assert_same_training, metrics_of, resume, train
from tests.training.test_third_party_training import third_party

THIRD_PARTY = {"environment.factory": "rware-tiny-2ag-v2", "environment.max_episode_length": 500}


@pytest.fixture
def short_run(tmp_path, monkeypatch):
    """Configure 7 iterations of 20 steps, whose validations play ``2 * episodes`` steps."""
    monkeypatch.setattr("camac_dra.config.schema.training.EVALUATION_INTERVAL", 2)

    def configure(interval, episodes, name="run"):
        training = {"num_episodes": 140, "num_envs": 10, "num_epochs": 1, "checkpoint_interval": 100}
        training |= {"evaluation_interval": interval, "evaluation_episodes": episodes, "name": name}
        return third_party(
            tmp_path, length=1, **{f"training__{key}": value for key, value in training.items()}
        )

    return configure


def validated_iterations(run):
    return [row["iteration"] for row in metrics_of(run)["evaluations"]]


def test_only_third_party_environments_default_to_auto():
    assert build_config().training.evaluation_interval == 20
    assert build_config(None, THIRD_PARTY).training.evaluation_interval == "auto"


@pytest.mark.parametrize("interval", [20, None, "auto"])
@pytest.mark.parametrize("changed_only", [False, True])
def test_explicit_interval_survives_saving(interval, changed_only):
    config = build_config(None, {**THIRD_PARTY, "training.evaluation_interval": interval})
    assert build_config(as_dict(config, changed_only=changed_only)).training.evaluation_interval == interval


@pytest.mark.parametrize("interval", [0, "often"])
def test_other_intervals_are_rejected(interval):
    with pytest.raises(ConfigurationError, match=f"training.evaluation_interval: .*{interval}"):
        build_config(None, {"training.evaluation_interval": interval})


@pytest.mark.slow
@pytest.mark.parametrize(("interval", "episodes"), [("auto", 1), (2, 3)])
def test_cheap_or_explicit_validation_keeps_its_interval(short_run, interval, episodes):
    _, run = train(short_run(interval, episodes))
    assert validated_iterations(run) == [2, 4, 6, 7]


@pytest.mark.slow
def test_early_stopping_keeps_the_shortest_interval(short_run):
    _, run = train(short_run("auto", 3).with_value("training.early_stopping", True))
    assert validated_iterations(run)[:2] == [2, 4]


@pytest.mark.slow
def test_costly_validation_plays_a_tenth_of_the_steps_also_after_resuming(short_run):
    _, whole = train(short_run("auto", 3, "whole"))
    assert validated_iterations(whole) == [3, 7]  # a third one, in iteration 6, would make 18 steps for 140
    _, parts = train(short_run("auto", 3, "parts"), SignalAfter(4))
    resume(parts)
    assert_same_training(whole, parts)
    assert validated_iterations(parts) == [3, 7]


@pytest.mark.slow
@run_scope()
def test_matchups_count_what_a_competitive_validation_plays(tmp_path, monkeypatch):
    config = third_party(tmp_path, f"{HERE}.Nim", 5, training__num_episodes=1)
    policy = load_policy(train(config)[1])
    created = []
    create = ThirdPartyFactory.__call__
    monkeypatch.setattr(
        ThirdPartyFactory, "__call__", lambda *args, **options: created.append(1) or create(*args, **options)
    )
    held_out_measures(config, policy, Champion(policy, 0.0))
    assert len(created) == task_for(config).num_matchups()
