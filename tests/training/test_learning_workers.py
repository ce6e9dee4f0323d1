"""Ray actors that sample and learn: equal weights, exact resumption, and the loss of a worker."""

import ipaddress
import os
import signal
import time
from contextlib import contextmanager
from functools import partial

import psutil
import pytest
import ray

from camac_dra.config.config_loader import build_config
from camac_dra.training import experiment
from camac_dra.training.algorithm import build_algorithm
from camac_dra.training.algorithms.learner import Learner
from camac_dra.training.distributed import workers as module
from camac_dra.training.distributed.worker import weights_checksum
from camac_dra.training.environments import vector_factory
from camac_dra.utils.errors import ClusterError, TrainingDivergedError
from tests.training.small_algorithms import EVERYTHING, config_of, curve
from tests.training.small_runs import assert_equal_states
from tests.training.toy_environment import ToyVectorEnvironment

pytestmark = [pytest.mark.ray, pytest.mark.usefixtures("ray_cluster")]

TOY = partial(ToyVectorEnvironment, absent=True, terminate=True)
STEPS = 30  # per worker and iteration
SMALL = {"environment.max_episode_length": 12, "training.num_envs": 2, "training.num_workers": 2}


@contextmanager
def running(config, factory=TOY, learner=None):
    algorithm = build_algorithm(config, factory, learner=learner)
    try:
        yield algorithm
    finally:
        algorithm.stop()


def toy_config(**settings):
    return config_of(env_steps=10**6, **{"num_workers": 2, "num_envs": 3, **EVERYTHING, **settings})


def on_workers(algorithm, function):
    actors = algorithm.processes.actors
    return ray.get([actor.__ray_call__.remote(function) for actor in actors], timeout=60)


def on_worker(algorithm, index, function):
    return ray.get(algorithm.processes.actors[index].__ray_call__.remote(function), timeout=60)


def steps_of_iteration(algorithm):
    before = algorithm.counters.env_steps
    algorithm.train()
    return algorithm.counters.env_steps - before


def train_until_complete(algorithm):
    deadline = time.monotonic() + 120
    while steps_of_iteration(algorithm) != 2 * STEPS:
        assert time.monotonic() < deadline


def optimizer_steps(algorithm):
    states = algorithm.learner.get_state()["optimizers"]
    return [int(state["state"][0]["step"]) for state in states.values()]


def check_resuming_is_exact(algorithm):
    state = algorithm.get_training_state()
    expected = curve(algorithm, 2), algorithm.get_training_state()
    algorithm.set_training_state(state)
    assert algorithm.lost_on_resume() is None
    assert_equal_states((curve(algorithm, 2), algorithm.get_training_state()), expected)


def check_a_worker_lost_while_learning_costs_one_iteration(algorithm):
    def die_in_the_update(worker):
        worker.learner.after_step = lambda: os.kill(os.getpid(), signal.SIGKILL)

    on_worker(algorithm, 1, die_in_the_update)
    before = algorithm.get_training_state()
    steps = optimizer_steps(algorithm)
    assert algorithm.train() == {}
    assert_equal_states(algorithm.get_training_state(), before)
    assert steps_of_iteration(algorithm) == STEPS
    assert all(now > then for now, then in zip(optimizer_steps(algorithm), steps, strict=True))
    train_until_complete(algorithm)


def check_weights_are_equal(algorithm):
    checksums = on_workers(algorithm, lambda worker: weights_checksum(worker.learner))
    assert checksums == [weights_checksum(algorithm.learner)] * 2


def test_replicas_stay_equal_through_resumes_and_failures(monkeypatch, caplog):
    with running(toy_config()) as algorithm:
        for _ in range(2):
            assert algorithm.train()["off_policy_lag"] == 0.0
        assert algorithm.counters.env_steps == 4 * STEPS
        check_weights_are_equal(algorithm)
        check_only_loopback_is_listened_on(algorithm)
        check_resuming_is_exact(algorithm)
        check_a_run_without_workers_is_resumed(algorithm)
        check_a_drifting_replica_is_overwritten(algorithm, caplog)
        check_slow_exchanges_cause_advice_once(algorithm, monkeypatch, caplog)
        check_divergence_in_one_worker_stops_training(algorithm)
        check_a_worker_lost_while_learning_costs_one_iteration(algorithm)
        check_weights_are_equal(algorithm)
        check_a_hung_worker_is_left_out(algorithm, monkeypatch)


def check_only_loopback_is_listened_on(algorithm):
    for pid in (os.getpid(), *on_workers(algorithm, lambda worker: os.getpid())):
        listening = [c.laddr.ip for c in psutil.Process(pid).net_connections() if c.status == "LISTEN"]
        assert listening
        assert all(ipaddress.ip_address(ip.removeprefix("::ffff:")).is_loopback for ip in listening)


def check_a_run_without_workers_is_resumed(algorithm):
    with running(toy_config(num_workers=0)) as alone:
        alone.train()
        algorithm.set_training_state(alone.get_training_state())
        assert_equal_states(algorithm.learner.get_state(), alone.learner.get_state())
        assert "begins new episodes" in algorithm.lost_on_resume()
        assert steps_of_iteration(algorithm) == 2 * STEPS
        alone.set_training_state(algorithm.get_training_state())
        assert "begins new episodes" in alone.lost_on_resume()
        assert steps_of_iteration(alone) == STEPS


def check_a_drifting_replica_is_overwritten(algorithm, caplog):
    assert "weights differ" not in caplog.text
    on_worker(algorithm, 1, lambda worker: worker.learner.policies["shared"].output.bias.data.add_(1.0))
    curve(algorithm, 2)
    assert "weights differ" in caplog.text
    check_weights_are_equal(algorithm)


def check_slow_exchanges_cause_advice_once(algorithm, monkeypatch, caplog):
    monkeypatch.setattr(module, "MIN_SECONDS", 0.0)
    monkeypatch.setattr(module, "MAX_SHARE", 0.0)
    curve(algorithm, 2)
    assert caplog.text.count("training.num_workers to 0") == 1


def check_divergence_in_one_worker_stops_training(algorithm):
    before = algorithm.learner.get_state()
    on_worker(algorithm, 1, lambda worker: setattr(worker.runner.env, "_poison", 0))
    with pytest.raises(TrainingDivergedError, match=r"policy 'shared': .*NaN"):
        algorithm.train()
    assert_equal_states(algorithm.learner.get_state(), before)
    on_worker(algorithm, 1, lambda worker: setattr(worker.runner.env, "_poison", None))
    train_until_complete(algorithm)


def check_a_hung_worker_is_left_out(algorithm, monkeypatch):
    on_worker(algorithm, 0, lambda worker: setattr(worker.runner.env, "step", lambda _: time.sleep(600)))
    monkeypatch.setattr(module, "STRAGGLER_TIMEOUT", 0.5)
    assert steps_of_iteration(algorithm) == STEPS
    monkeypatch.setattr(module, "STRAGGLER_TIMEOUT", 3600.0)  # it is not waited for again
    assert steps_of_iteration(algorithm) == STEPS


def test_training_ends_if_every_update_kills_its_worker(monkeypatch):
    def die_in_every_update(num_envs, seed):
        if num_envs > 1:  # in a worker, whereas the main process probes a single environment
            Learner.after_step = lambda self: os.kill(os.getpid(), signal.SIGKILL)
        return TOY(num_envs, seed)

    monkeypatch.setattr(module, "MAX_FAILURES", 2)
    with running(toy_config(num_workers=1), die_in_every_update) as algorithm:
        assert algorithm.train() == {}
        with pytest.raises(ClusterError, match=r"2 updates in a row have failed.* enough memory"):
            train_until_complete(algorithm)


def test_the_policies_of_a_lost_owner_come_back_from_their_last_copy():
    with running(toy_config(policies="per_agent")) as algorithm:
        curve(algorithm, 2)
        check_resuming_is_exact(algorithm)
        check_a_worker_lost_while_learning_costs_one_iteration(algorithm)
        check_resuming_is_exact(algorithm)


def test_a_short_replay_does_not_shorten_the_first_updates_timeout():
    def delay_the_result(worker):
        get_state = worker.learner.get_state
        delays = [module.STRAGGLER_TIMEOUT + 5.0]

        def slow_get_state(names):
            time.sleep(delays.pop() if delays else 0.0)
            return get_state(names)

        worker.learner.after_step = lambda: setattr(worker.learner, "get_state", slow_get_state)

    config = build_config("market", {**SMALL, "training.policies": "per_agent"})
    with running(config, vector_factory(config)) as algorithm:
        algorithm.processes.sample(algorithm.counters, algorithm.learner.get_state())
        assert algorithm.processes.learn(None) is not None  # as on resuming
        on_worker(algorithm, 1, delay_the_result)
        assert algorithm.train() != {}


@pytest.mark.parametrize("name", ["market", "evolution"])
def test_resuming_is_exact_for_other_algorithms(name):
    config = build_config(name, SMALL)
    with running(config, vector_factory(config)) as algorithm:
        curve(algorithm, 3)
        check_resuming_is_exact(algorithm)
        check_weights_are_equal(algorithm)


def test_a_given_learner_learns_in_this_process():
    config = toy_config(num_workers=1)
    with running(config.with_value("training.num_workers", 0)) as local:
        learner = local.learner
    calls = []
    learner.after_step = lambda: calls.append(os.getpid())
    with running(config, learner=learner) as algorithm:
        algorithm.train()
    assert set(calls) == {os.getpid()}


def test_more_workers_than_environments_cause_a_warning(caplog):
    with running(toy_config(num_envs=None, total_envs=1)):
        assert "2 workers run 2 environments instead of 1" in caplog.text


def test_more_workers_than_cores_cause_a_warning(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(experiment, "available_cores", lambda: 1)
    config = build_config("test", {"training.num_workers": 2, "training.output_dir": str(tmp_path)})
    with experiment.Experiment.start(config):
        assert "more workers (2) than cores (1)" in caplog.text


@pytest.mark.parametrize("policies", ["shared", "per_agent"])
def test_a_learners_own_state_follows_the_updates_and_resumes_exactly(policies):
    with running(toy_config(kind="tests.training.stateful_learner.Stateful", policies=policies)) as algorithm:
        curve(algorithm, 2)
        extra = algorithm.learner.extra
        assert (extra["updates"], extra["name"], extra["nothing"]) == (2, "mine", None)
        assert extra["log"] == [(2 * STEPS, "learned"), (4 * STEPS, "learned")]
        assert list(extra["by_policy"]["losses"].values()) == optimizer_steps(algorithm)
        check_resuming_is_exact(algorithm)
