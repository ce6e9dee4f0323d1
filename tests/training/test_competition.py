"""Training in turn-based games, and scores in competitive ones."""

import io
import json
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.models import load_policy
from camac_dra.models.policy_loading import RecordedPolicy
from camac_dra.reporting.progress import Display
from camac_dra.run import main
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.environments import check_training_setup
from camac_dra.training.evaluation.comparison import evaluate_against_baselines
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party.competition import Champion, plan_competitive_metrics
from camac_dra.training.evaluation.third_party.sides import find_sides
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.training.studies import benchmark, search
from camac_dra.training.studies.benchmark_report import BenchmarkResults
from camac_dra.utils.errors import ConfigurationError, ModelError
from tests.environment.other_apis import HERE
from tests.training.small_runs import SignalAfter, assert_same_training, resume, train
from tests.training.test_third_party_training import third_party


def competitive_metrics(*arguments):
    return plan_competitive_metrics(*arguments, isolated=False)()


def nim(folder, **settings):
    return third_party(folder, f"{HERE}.Nim", 5, **settings)


@pytest.mark.parametrize(
    ("game", "competitive", "sides"),
    [
        ("Nim", None, ["first", "second"]),
        ("Nim", False, []),
        ("Favour", None, []),
        ("Favour", True, ["agent_0", "agent_1"]),
    ],
)
def test_sides_are_found_in_zero_sum_games_or_on_request(tmp_path, game, competitive, sides):
    config = third_party(tmp_path, f"{HERE}.{game}", environment__competitive=competitive)
    assert list(find_sides(config.environment)) == sides


def test_game_in_which_random_play_earns_nothing_is_not_competitive(tmp_path):
    assert not find_sides(third_party(tmp_path, f"{HERE}.Nim", 1).environment)


class Scripted:
    """Plays Nim by a table of actions, indexed by the number of stones."""

    name = "scripted"

    def __init__(self, *actions):
        self.table = np.array(actions)

    def seed(self, seed):
        pass

    def begin(self, env):
        pass

    def actions_in(self, env):
        return self.table[env.observations.argmax(2)]


@pytest.mark.slow
def test_score_adds_the_margin_over_the_champion_to_its_lead(tmp_path):
    problem = nim(tmp_path).environment
    perfect = Scripted(0, 0, 1, 0, 0)
    timid = Scripted(0, 0, 0, 0, 0)  # loses as the first player against itself
    metrics = competitive_metrics(perfect, Champion(timid, 0.25), problem, 50, 0)
    assert metrics["against_random/first"] == 1.0
    assert (metrics["against_best/first"], metrics["against_best/second"]) == (1.0, 1.0)
    assert metrics["lead"] == 1.25  # gains of 2 as the first player and 0 as the second
    assert metrics["score"] == 1.25 + metrics["against_random"]
    assert competitive_metrics(perfect, Champion(perfect, 0.25), problem, 50, 0)["lead"] == 0.25
    assert competitive_metrics(timid, Champion(perfect, 0.25), problem, 50, 0)["lead"] == -0.75


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["actor_critic", "dqn"])
def test_self_play_hands_over_the_winning_strategy(tmp_path, kind):
    config = nim(
        tmp_path,
        model__type=kind,
        model__learning_rate=0.01,
        training__num_episodes=256,
        training__num_envs=16,
        training__evaluation_interval=4,
        training__checkpoint_interval=4,
        training__evaluation_episodes=50,
        environment__baselines=[f"{HERE}.take_two"],
    )
    with Experiment.start(config) as experiment:
        experiment.train()
        experiment.evaluate_against_baselines([])
        run = experiment.run.path
        evaluations = experiment.loop.history.evaluations
    assert load_policy(run).act(4, "first", action_mode="most_likely") == 0
    assert "against_best/second" in evaluations[-1]
    rows = json.loads((run / "comparison.json").read_text())["against_random"]
    won = {(row["name"], row["side"]): row["won"] for row in rows}
    assert won["trained", "first"] > 0.9
    assert 0.3 < won["take_two", "first"] < 0.7  # random play takes the last two stones half of the time
    assert "against random play" in (run / "report.html").read_text()


@pytest.mark.slow
def test_competitive_run_resumes_exactly(tmp_path):
    _, whole = train(nim(tmp_path, training__name="whole", training__evaluation_interval=1))
    _, parts = train(nim(tmp_path, training__name="parts", training__evaluation_interval=1), SignalAfter(2))
    resume(parts)
    assert_same_training(whole, parts)


@pytest.mark.slow
def test_progress_shows_the_return_against_random_play(tmp_path):
    output = io.StringIO()
    with Experiment.start(nim(tmp_path), SessionOptions(Display(output, 0.0))) as experiment:
        experiment.train()
        shown = experiment.loop.history.evaluations[-2]["against_random"]  # the last one follows the line
    assert f"100.0%  return against random {shown:.4g}  " in output.getvalue()
    assert "reward" not in output.getvalue()


@pytest.mark.slow
def test_benchmark_scores_a_competitive_game_against_random_play(tmp_path, monkeypatch):
    settings = {
        "model__learning_rate": 0.01,
        "training__num_episodes": 192,
        "training__num_envs": 16,
        "training__evaluation_interval": 6,
        "training__checkpoint_interval": 6,
        "training__evaluation_episodes": 50,
    }
    scenario = tmp_path / "nim.yaml"
    scenario.write_text(as_yaml(nim(tmp_path, **settings)))
    runs = benchmark.grid([str(scenario)], [benchmark.OWN], 1, tmp_path / "all", {})
    configs = {run.name: as_yaml(run.config) for run in runs}
    monkeypatch.setattr(benchmark.tune, "report", lambda figures: None)
    for run in runs:
        benchmark.execute_run({"run": {"name": run.name, "algorithm": run.algorithm}}, configs=configs)
    results = BenchmarkResults.of(runs)
    random, trained = results.runs
    assert abs(random["against_random"]) < 0.2
    assert trained["against_random"] > 0.5
    assert (random["score"], trained["score"]) == (0.0, 1.0)


@pytest.mark.slow
def test_search_ranks_trials_by_their_return_against_random_play(tmp_path, monkeypatch):
    reports = []
    monkeypatch.setattr(search.tune, "report", reports.append)
    monkeypatch.setattr(search.tune, "get_context", lambda: SimpleNamespace(get_trial_id=lambda: "trial"))
    config = nim(tmp_path, model__learning_rate=0.01, training__evaluation_episodes=50)
    search.run_trial({}, config=as_yaml(config), folder=str(tmp_path))
    evaluations = json.loads((tmp_path / "trial" / "metrics.json").read_text())["evaluations"]
    assert any(row["lead"] for row in evaluations)  # a lead depends on the trial's own earlier policies
    assert [report[search.SCORE] for report in reports] == [row["against_random"] for row in evaluations]


@pytest.mark.parametrize(
    ("name", "value"),
    [("training__team_reward", True), ("model__type", "evolution")],
)
def test_settings_that_would_hide_the_outcome_are_rejected(tmp_path, name, value):
    with pytest.raises(ConfigurationError, match=name.replace("__", ".")):
        check_training_setup(nim(tmp_path, **{name: value}))


@pytest.mark.slow
def test_recording_holds_only_games_that_were_played(tmp_path):
    config = nim(tmp_path)
    policy = RecordedPolicy(make_algorithm(config).joint_policy())
    evaluate_against_baselines(policy, config, [])
    assert set(policy.trajectories()["/episodes/first"]) == {0, 1, 2}


def test_player_who_never_moves_has_an_empty_recording(tmp_path):
    config = nim(tmp_path, environment__factory_options={"stones": 1})
    policy = RecordedPolicy(make_algorithm(config).joint_policy())
    evaluate_against_baselines(policy, config, [])
    assert policy.trajectories()["/trajectories/second"].shape == (0, 2)


def test_heuristic_policy_is_rejected_in_a_third_party_environment(capsys):
    assert main(["evaluate", "--config", "tictactoe", "--policy", "random", "--episodes", "2"]) == 2
    assert "--policy: random" in capsys.readouterr().err


def test_acting_without_the_action_mask_is_refused():
    policy = make_algorithm(build_config("tictactoe", {"training.total_envs": 1})).joint_policy()
    board = np.zeros((3, 3, 2), np.int8)
    policy.act({"observation": board, "action_mask": np.ones(9, np.int8)}, "player_1")
    with pytest.raises(ModelError, match="trained with action masks"):
        policy.act(board, "player_1")


@pytest.mark.parametrize("isolated", [False, True])
def test_a_benchmarks_games_against_random_play_are_isolated_like_the_baselines(
    isolated, tmp_path, monkeypatch
):
    config = nim(tmp_path)
    policy = make_algorithm(config).joint_policy()
    plan = Mock(return_value=dict)
    monkeypatch.setattr(
        "camac_dra.training.evaluation.third_party.competition.plan_competitive_metrics", plan
    )
    replace(task_for(config), isolated=isolated)._plan_metrics(policy, 2, 0, None)
    assert plan.call_args.kwargs["isolated"] == isolated
