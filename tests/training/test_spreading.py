"""Evaluation on workers has the results and errors of one process, and leaves their training alone."""

import io
import json
import os
import signal
import threading
import time
from collections.abc import Iterator
from functools import cache, partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models.checkpoints import read_checkpoint
from camac_dra.models.policy_loading import RecordedPolicy, load_policy
from camac_dra.reporting.progress import Display
from camac_dra.run import main
from camac_dra.training import training_loop
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.evaluation import progress
from camac_dra.training.evaluation.comparison import evaluate_against_baselines, validate
from camac_dra.training.evaluation.third_party import rows
from camac_dra.training.evaluation.third_party.comparison import run_baseline, run_policy
from camac_dra.training.evaluation.third_party.competition import Champion
from camac_dra.training.evaluation.third_party.random_play import RandomPolicy
from camac_dra.training.evaluation.workers import job_queue, spreading
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.utils.errors import ConfigurationError, OutOfTimeError
from camac_dra.utils.logger import warn_once
from camac_dra.utils.time_limit import check_time_left, time_limit
from tests.environment import heavy_simulators
from tests.training import watched_simulators
from tests.training.small_runs import event_steps
from tests.training.test_third_party_training import third_party
from tests.training.watched_simulators import LENGTH

HERE = watched_simulators.__name__
WORKERS = 2


@pytest.fixture(scope="module")
def actors(ray_session: Any) -> Iterator[list[Any]]:
    handles = [ray_session.remote(num_cpus=0)(spreading.EvaluationWorker).remote() for _ in range(WORKERS)]
    yield handles
    for handle in handles:
        ray_session.kill(handle)


@pytest.fixture
def expensive(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every episode count as expensive, and as a job of its own."""
    for module in (spreading, rows):
        monkeypatch.setattr(module, "CHEAP_SECONDS", 0.0)
    monkeypatch.setattr(rows, "MIN_PART_SECONDS", 1e-9)
    monkeypatch.setattr(rows, "STARTS_PER_PART", 0)
    monkeypatch.setattr(spreading, "MIN_ROW_SECONDS", 0.0)
    warn_once.cache_clear()


@pytest.fixture
def log(tmp_path: Path) -> Path:
    (tmp_path / "log").touch()
    return tmp_path / "log"


def other_processes(log: Path) -> set[str]:
    """Return the other processes that have stepped since the last call."""
    pids = set(log.read_text().split()) - {str(os.getpid())}
    log.write_text("")
    return pids


def on(actors: list[Any]) -> Any:
    return spreading.spreading(WORKERS, lambda: actors)


def simulator(log: Path, **options: Any) -> ThirdPartyFactory:
    return ThirdPartyFactory(f"{HERE}.Watched", {"log": str(log), **options}, LENGTH)


def watched(log: Path, name: str = "Watched", options: Any = None, **settings: Any) -> Any:
    options = {"log": str(log), **(options or {})}
    return third_party(
        log.parent, f"{HERE}.{name}", LENGTH + 1, environment__factory_options=options, **settings
    )


def as_text(comparison: Any) -> str:
    return json.dumps(comparison.to_dict())


@pytest.mark.usefixtures("expensive")
@pytest.mark.parametrize(
    ("options", "settings", "per_part"),
    [
        ({}, {"environment__metrics": {"delay": "sum"}}, 1e-9),
        ({"continuous": True}, {"model__recurrent_size": 4}, 1e-9),
        ({}, {"model__type": "communication"}, 1e9),
    ],
)
def test_validation_and_comparison_equal_those_of_one_process(
    actors, log, monkeypatch, options, settings, per_part
):
    monkeypatch.setattr(rows, "MAX_EVALUATION_ENVS", 4)  # two batches, the last one incomplete
    monkeypatch.setattr(rows, "MIN_PART_SECONDS", per_part)
    settings = {**settings, "environment__baselines": [f"{HERE}.gambler"], "training__evaluation_episodes": 7}
    config = watched(log, options=options, **settings)
    policy = make_algorithm(config).joint_policy()
    policy.action_mode = "sampled"
    config = config.with_value("training.num_workers", WORKERS)
    expected = validate(config, policy), as_text(evaluate_against_baselines(policy, config, []))
    with on(actors):
        assert validate(config, policy) == expected[0]
        assert len(other_processes(log)) == WORKERS
        assert as_text(evaluate_against_baselines(policy, config, [])) == expected[1]
        assert len(other_processes(log)) == WORKERS


@pytest.mark.usefixtures("expensive")
def test_turn_based_game_and_its_champion_equal_those_of_one_process(actors, log):
    config = watched(log, "WatchedNim", environment__baselines=[f"{HERE}.gambler"])
    policy, best = (make_algorithm(config.with_value("training.seed", s)).joint_policy() for s in (0, 1))
    expected = validate(config, policy, Champion(best, 0.5))
    comparison = as_text(evaluate_against_baselines(policy, config, []))
    log.write_text("")
    with on(actors):
        assert validate(config.with_value("training.num_workers", 2), policy, Champion(best, 0.5)) == expected
        assert len(other_processes(log)) == WORKERS
        assert as_text(evaluate_against_baselines(policy, config, [])) == comparison


@pytest.mark.usefixtures("expensive")
def test_allocation_problem_equals_that_of_one_process(actors, tiny, monkeypatch):
    config = tiny()
    policy = make_algorithm(config).joint_policy()
    names = ["random", "greedy"]
    expected = validate(config, policy), as_text(evaluate_against_baselines(policy, config, names))
    outcomes = []
    result_of = job_queue._result_of
    monkeypatch.setattr(job_queue, "_result_of", lambda *a: outcomes.append(a[0].outcome) or result_of(*a))
    with on(actors):
        assert (
            validate(config, policy),
            as_text(evaluate_against_baselines(policy, config, names)),
        ) == expected
    assert [outcome.failure for outcome in outcomes] == [None] * 8  # 2 modes, 3 rows of agents, 3 baselines


@pytest.mark.slow
def test_cheap_episodes_stay_in_one_process(log, tiny, monkeypatch):
    for module in (spreading, rows):
        monkeypatch.setattr(module, "CHEAP_SECONDS", 600.0)
    for config in (watched(log), tiny()):
        with spreading.spreading(WORKERS, lambda: pytest.fail("asked for workers")):
            evaluate_against_baselines(make_algorithm(config).joint_policy(), config, [])


def test_slow_episodes_are_recognised_from_their_first_steps(actors, log):
    with on(actors):
        rows.PolicyRow(simulator(log, pause=0.4), 2, 0, RandomPolicy()).plan()
        assert len(log.read_text().split()) == 3  # one step to time, and two with a second instance
        assert len(spreading.current_queue().waiting) == 2


def test_episodes_that_random_play_ends_early_count_at_their_limit(actors, log):
    factory = ThirdPartyFactory(simulator(log).path, {"log": str(log), "pause": 0.002}, 1000)
    with on(actors):
        rows.PolicyRow(factory, 2, 0, RandomPolicy()).plan()
        assert spreading.current_queue().waiting


def counts_in_another_module(env, observations):
    return watched_simulators.counter(env, observations)


@cache
def cached_generator():
    return np.random.default_rng(0)


def draws_from_a_cache(env, observations):
    return {agent: int(cached_generator().integers(2)) for agent in env.agents}


def repeats(action, env, observations):
    return dict.fromkeys(env.agents, action)


@pytest.mark.usefixtures("expensive")
@pytest.mark.parametrize(
    ("baseline", "episodes", "warns"),
    [
        (counts_in_another_module, 5, True),
        (counts_in_another_module, 1, False),
        (draws_from_a_cache, 5, True),
        (partial(repeats, 1), 5, False),
    ],
)
def test_baseline_plays_as_in_one_process_wherever_its_state_is(
    actors, log, caplog, baseline, episodes, warns
):
    def play() -> list[float]:
        watched_simulators.CALLS.clear()
        cached_generator.cache_clear()
        return run_baseline("rule", baseline, simulator(log), episodes, 0).reward.tolist()

    warn_once.cache_clear()
    expected = play()
    with on(actors):
        assert play() == expected
    assert ("rule keeps state" in caplog.text) == warns


@pytest.mark.usefixtures("expensive")
def test_state_and_recordings_stay_in_the_main_process(actors, log, caplog):
    def count() -> list[float]:
        watched_simulators.CALLS.clear()
        return run_baseline("counter", watched_simulators.counter, simulator(log), 5, 0).reward.tolist()

    lock = threading.Lock()
    expected = count()
    policy = RecordedPolicy(make_algorithm(watched(log)).joint_policy())
    with on(actors):
        assert count() == expected
        assert "counter keeps state" in caplog.text
        log.write_text("")
        run_baseline(
            "locked", lambda env, _: dict.fromkeys(env.agents, int(lock.locked())), simulator(log), 3, 0
        )
        run_policy(policy, simulator(log), 3, 0)
    assert not other_processes(log)
    assert set(policy.trajectories()["/episodes/agent_0"]) == {0, 1, 2}


@pytest.mark.usefixtures("expensive")
def test_simulator_with_one_instance_per_process_reaches_workers_only_in_its_own(actors, caplog, monkeypatch):
    path = f"{heavy_simulators.__name__}.OneEngine"
    with spreading.spreading(WORKERS, lambda: pytest.fail("asked for workers")):
        expected = run_baseline("best", heavy_simulators.load_is_high, ThirdPartyFactory(path, {}, 4), 2, 0)
    assert "To use the workers, set environment.own_process" in caplog.text
    monkeypatch.setattr(rows.BaselineRow, "_play_whole", lambda _: pytest.fail("played here"))
    with on(actors):
        apart = ThirdPartyFactory(path, {}, 4, process_timeout=60.0)
        np.testing.assert_array_equal(
            run_baseline("best", heavy_simulators.load_is_high, apart, 2, 0).returns, expected.returns
        )


@pytest.mark.usefixtures("expensive")
def test_errors_are_those_of_one_process(actors, log):
    def error() -> str:
        with pytest.raises(ConfigurationError, match="baseline 'broken' raised ZeroDivisionError") as caught:
            run_baseline("broken", lambda env, observations: 1 / 0, simulator(log), 4, 0)
        return str(caught.value)

    expected = error()
    with on(actors):
        assert error() == expected


@pytest.mark.usefixtures("expensive", "ray_cluster")
@pytest.mark.parametrize(
    ("fault", "once"), [("die", True), ("die", False), ("freeze", True), ("refuse", False)]
)
def test_episodes_of_a_lost_worker_are_played_again(ray_session, log, monkeypatch, caplog, fault, once):
    monkeypatch.setattr(job_queue, "CHECK_SECONDS", 1.0)
    monkeypatch.setattr(job_queue, "CLOSE_SECONDS", 0.0)
    trigger = log.with_name("trigger")
    trigger.touch()
    faulty = simulator(log, fault=fault, trigger=str(trigger) if once else None, spared=os.getpid())
    victims = [ray_session.remote(num_cpus=0)(spreading.EvaluationWorker).remote() for _ in range(WORKERS)]
    pids = ray_session.get([each.__ray_call__.remote(lambda _: os.getpid()) for each in victims], timeout=120)
    try:
        with on(victims):
            returns = run_policy(RandomPolicy(), faulty, 5, 0).returns
    finally:
        for victim, pid in zip(victims, pids, strict=True):
            if fault == "freeze":
                os.kill(pid, signal.SIGCONT)
            ray_session.kill(victim)
    np.testing.assert_array_equal(returns, run_policy(RandomPolicy(), simulator(log), 5, 0).returns)
    assert ("no licence on this node" if fault == "refuse" else "played again elsewhere") in caplog.text


def test_job_waits_for_a_busy_worker(actors, monkeypatch, caplog):
    """As APPO's runners do, the workers finish other calls first."""
    monkeypatch.setattr(job_queue, "CHECK_SECONDS", 0.0)
    for actor in actors:
        actor.__ray_call__.remote(lambda _: time.sleep(3))
    with on(actors):
        pids = spreading.current_queue().submit(os.getpid, [()] * len(actors))()
    assert os.getpid() not in pids
    assert "played again" not in caplog.text


def endless(started: Path) -> None:
    started.touch()
    while True:
        check_time_left()
        time.sleep(0.01)


def test_time_limit_ends_the_wait_and_frees_the_workers(actors, ray_session, tmp_path, monkeypatch):
    started = [tmp_path / str(index) for index in range(WORKERS)]
    with on(actors), time_limit(float("inf")) as limit:  # as in training, until a signal shortens it
        results = spreading.current_queue().submit(endless, [(path,) for path in started])
        monkeypatch.setattr(
            job_queue, "advance_stage", lambda _: all(map(Path.exists, started)) and limit.shorten(0)
        )
        with pytest.raises(OutOfTimeError, match="exceeded"):
            results()
    ray_session.get([actor.__ray_ready__.remote() for actor in actors], timeout=60)


def run_with_workers(log: Path, trainer: str) -> tuple[Experiment, str, bool]:
    """Return a finished run, its comparison, and whether its workers have evaluated."""
    test_log = log.with_name("test_log")
    config = watched(
        log,
        training__trainer=trainer,
        training__num_workers=WORKERS,
        training__num_episodes=16,
        training__num_envs=1,
        environment__validation_options={"log": str(test_log)},
        environment__test_options={"log": str(test_log)},
    )
    with Experiment.start(config) as experiment:
        experiment.train()
        comparison = as_text(experiment.evaluate_against_baselines([]))
    evaluators = other_processes(test_log)
    assert evaluators <= other_processes(log)
    return experiment, comparison, len(evaluators) == WORKERS


@pytest.mark.usefixtures("ray_cluster", "expensive")
def test_evaluation_in_the_workers_does_not_change_their_training(log, monkeypatch):
    def run() -> tuple[bool, Any, Any, str]:
        experiment, comparison, was_spread = run_with_workers(log, "own")
        weights = read_checkpoint(experiment.run.checkpoints.latest()).weights["shared"]
        plain = {name: value.tolist() for name, value in weights.items()}
        return was_spread, plain, experiment.loop.history.evaluations, comparison

    was_spread, *expected = run()
    assert was_spread
    monkeypatch.setattr(rows, "CHEAP_SECONDS", 1e9)
    assert run() == (False, *expected)


@pytest.mark.usefixtures("ray_cluster", "expensive")
def test_env_runners_of_rllib_evaluate_like_one_process(log):
    experiment, comparison, was_spread = run_with_workers(log, "rllib")
    assert was_spread
    policy = load_policy(experiment.best_checkpoint(), trust=True)
    assert (
        as_text(evaluate_against_baselines(policy, experiment.config, [], experiment.run.path)) == comparison
    )


@pytest.mark.usefixtures("ray_cluster", "expensive")
def test_evaluate_starts_workers_of_its_own(log, tmp_path):
    with Experiment.start(watched(log)) as experiment:
        experiment.train()
    results = []
    for workers in ("0", "2"):
        path = tmp_path / f"{workers}.json"
        words = ["--checkpoint", str(experiment.run.path), "--trust", "--json", str(path), "--quiet"]
        assert main(["evaluate", *words, "--num_workers", workers]) == 0
        results.append(path.read_text())
        assert bool(other_processes(log)) == (workers == "2")
    assert results[0] == results[1]


@pytest.mark.parametrize(
    ("words", "message"),
    [(["--num_workers", "-1"], "--num_workers"), (["--address", "auto"], "needs --num_workers 2 or more")],
)
def test_evaluate_rejects_impossible_workers(capsys, words, message):
    assert main(["evaluate", "--policy", "greedy", *words]) != 0
    assert message in capsys.readouterr().err


@pytest.mark.usefixtures("expensive")
def test_previews_wait_until_they_occupy_the_workers(actors, log, monkeypatch):
    config = watched(
        log, training__num_episodes=240, training__evaluation_interval=None, training__num_envs=10
    )
    batches = set()

    def workers() -> list[Any]:
        batches.add(experiment.algorithm.counters.iterations)
        return actors

    monkeypatch.setattr(training_loop, "spread_over", lambda *_: spreading.spreading(5, workers))
    monkeypatch.setattr("camac_dra.training.evaluation.tasks.third_party.is_spread", lambda _: True)
    with Experiment.start(config) as experiment:
        experiment.train()
    steps = event_steps(experiment.run.path)["0_overview/1_score"]
    assert len(steps) == 13
    assert steps == sorted(steps)
    assert len(batches) == 3


@pytest.mark.slow
def test_long_validation_shows_its_progress_without_workers(log, monkeypatch):
    monkeypatch.setattr(progress, "_LONG_SECONDS", -1.0)
    monkeypatch.setattr(progress, "_REFRESH_SECONDS", 3600.0)
    screen = io.StringIO()
    with Experiment.start(watched(log), SessionOptions(Display(screen, seconds=0.0))) as experiment:
        experiment.train()
    assert "validating, 50% done" in screen.getvalue()
    assert "validating" not in screen.getvalue().splitlines()[-1]
