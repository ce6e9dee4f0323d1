"""Env runners as Ray actors, which sample one fragment ahead of a central learner."""

import logging
import os
import signal
import time
from typing import Any

import pytest
import ray
import torch

from camac_dra.training.algorithm import ArrayAlgorithm, build_algorithm
from camac_dra.training.metrics import Counters
from camac_dra.training.rollout import sampling_processes as module
from camac_dra.training.rollout import worker_pool
from camac_dra.training.rollout.sampling import EnvRunner
from camac_dra.utils.errors import ConfigurationError
from tests.training.small_algorithms import config_of, same
from tests.training.small_runs import assert_equal_states
from tests.training.toy_environment import ToyVectorEnvironment


def make() -> ArrayAlgorithm:
    config = config_of("dqn", num_workers=2, num_envs=3, batch_size=64, normalize_observations=True, n_step=3)
    return build_algorithm(config, ToyVectorEnvironment)


def call_on_runners(algorithm: ArrayAlgorithm, function: Any) -> list[Any]:
    return ray.get([actor.__ray_call__.remote(function) for actor in algorithm.processes.actors])


def policy_weights(runner: EnvRunner) -> dict[str, torch.Tensor]:
    return runner.policy.actors[0].inference_weights()


def train(algorithm: ArrayAlgorithm, lag: float = 1.0, actors: int = 2) -> None:
    """Run one iteration, and check that the actors sample ahead with the previous weights."""
    before = algorithm.learner.policies["shared"].inference_weights()
    steps = algorithm.counters.env_steps
    assert algorithm.train()["off_policy_lag"] == algorithm.off_policy_lag == lag
    assert algorithm.counters.env_steps == steps + 30 * actors
    assert not any(name.startswith(("target", "value")) for name in before)
    assert all(same(weights, before) for weights in call_on_runners(algorithm, policy_weights))


@pytest.mark.ray
def test_remote_sampling_survives_resumes_and_actor_failures(
    ray_cluster: Any, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    algorithm = make()
    try:
        for lag in (0.0, 1.0, 1.0):
            train(algorithm, lag)
        assert algorithm.counters.agent_steps == len(algorithm.learner.buffers["shared"]) == 3 * 2 * 30 * 3
        assert call_on_runners(algorithm, lambda runner: torch.get_num_threads()) == [1, 1]
        check_resume(algorithm)
        check_stale_fragments_are_discarded(algorithm, caplog)
        check_killed_actor_is_replaced(algorithm)
        check_lost_fragment_is_skipped(algorithm, killed=False)
        check_lost_fragment_is_skipped(algorithm, killed=True)
        check_all_actors_are_replaced(algorithm)
        check_environment_error_is_raised(algorithm)
        check_slow_actors_are_awaited(algorithm, monkeypatch)
        check_hung_actor_is_skipped(algorithm, monkeypatch)
    finally:
        algorithm.stop()


def seeds(algorithm: ArrayAlgorithm) -> list[int]:
    return call_on_runners(algorithm, lambda runner: runner.env_seed)


def check_resume(algorithm: ArrayAlgorithm) -> None:
    """Resuming drops the fragments in flight, and samples new episodes with the restored weights."""
    state = algorithm.get_training_state()
    expected = algorithm.learner.get_state()
    before = seeds(algorithm)
    train(algorithm)
    algorithm.set_training_state(state)
    assert_equal_states(algorithm.learner.get_state(), expected)
    assert "begins new episodes" in algorithm.lost_on_resume()
    assert len({*before, *seeds(algorithm)}) == 4
    for lag in (0.0, 1.0):
        train(algorithm, lag)


def check_stale_fragments_are_discarded(algorithm: ArrayAlgorithm, caplog: pytest.LogCaptureFixture) -> None:
    """Fragments sampled with outdated weights are not used for training."""
    now = algorithm.counters.iterations
    algorithm.processes.send_weights(Counters(now + 1))
    with caplog.at_level(logging.WARNING):
        assert algorithm.processes.sample() == []
    assert "fragment from worker 2: weights are 2 updates old, the limit is 1" in caplog.text
    assert [each.weights_version for each in algorithm.processes.sample()] == [now + 1] * 2
    algorithm.set_training_state(algorithm.get_training_state())
    algorithm.train()


def check_killed_actor_is_replaced(algorithm: ArrayAlgorithm) -> None:
    """A killed actor misses some fragments, then returns with current weights and new episodes."""
    before = seeds(algorithm)
    os.kill(call_on_runners(algorithm, lambda runner: os.getpid())[0], signal.SIGKILL)
    train_until_actor_rejoins(algorithm)
    assert len({*before, *seeds(algorithm)}) == 3  # its old seed would repeat its first episodes


def check_lost_fragment_is_skipped(algorithm: ArrayAlgorithm, *, killed: bool) -> None:
    """A fragment on an unreachable node neither arrives nor fails, so training continues without it."""
    processes = algorithm.processes
    never = ray.remote(num_cpus=0)(lambda: time.sleep(600)).remote()
    processes._pending = {never if index == 0 else ref: index for ref, index in processes._pending.items()}
    if killed:
        check_killed_actor_is_replaced(algorithm)
    else:
        train_until_actor_rejoins(algorithm)
    ray.cancel(never, force=True)


def train_until_actor_rejoins(algorithm: ArrayAlgorithm) -> None:
    counters = algorithm.counters
    deadline = time.monotonic() + 120
    steps = counters.env_steps
    sampled = []
    while sampled[-2:] != [30, 60] and time.monotonic() < deadline:
        algorithm.train()
        sampled.append(counters.env_steps - steps)
        steps = counters.env_steps
        if sampled[-1] < 60:
            time.sleep(0.2)  # leaves the CPU to the actor that is starting
    assert sampled[-2:] == [30, 60]
    train(algorithm)


def check_all_actors_are_replaced(algorithm: ArrayAlgorithm) -> None:
    """If all actors die at once, training waits for their replacements."""
    for process in call_on_runners(algorithm, lambda runner: os.getpid()):
        os.kill(process, signal.SIGKILL)
    done = algorithm.counters.iterations
    deadline = time.monotonic() + 120
    while algorithm.counters.iterations < done + 3 and time.monotonic() < deadline:
        algorithm.train()
    assert algorithm.counters.iterations == done + 3


def check_environment_error_is_raised(algorithm: ArrayAlgorithm) -> None:
    """An exception in a remote environment is re-raised in the main process."""

    def break_it(runner: EnvRunner) -> None:
        runner.env.step = None

    call_on_runners(algorithm, break_it)
    with pytest.raises(TypeError, match="'NoneType' object is not callable"):
        for _ in range(2):  # the first iteration uses fragments that were sampled earlier
            algorithm.train()
    call_on_runners(algorithm, lambda runner: delattr(runner.env, "step"))


def check_slow_actors_are_awaited(algorithm: ArrayAlgorithm, monkeypatch: pytest.MonkeyPatch) -> None:
    """The timeout adapts to actors that have become slow, even with pauses between iterations."""

    def sleep_first(runner: EnvRunner) -> None:
        step = runner.env.step
        runner.env.step = lambda actions: time.sleep(0.1) or step(actions)

    call_on_runners(algorithm, sleep_first)
    with monkeypatch.context() as patched:
        patched.setattr(module, "STRAGGLER_TIMEOUT", 0.1)
        deadline = time.monotonic() + 60
        sampled = []
        while sampled[-3:] != [60] * 3 and time.monotonic() < deadline:
            steps = algorithm.counters.env_steps
            algorithm.train()
            sampled.append(algorithm.counters.env_steps - steps)
            time.sleep(0.5)
        assert sampled[-3:] == [60] * 3
    call_on_runners(algorithm, lambda runner: delattr(runner.env, "step"))


def check_hung_actor_is_skipped(algorithm: ArrayAlgorithm, monkeypatch: pytest.MonkeyPatch) -> None:
    """A hung actor delays training only once."""

    def fall_asleep(runner: EnvRunner) -> None:
        runner.env.step = lambda actions: time.sleep(600)

    ray.get(algorithm.processes.actors[1].__ray_call__.remote(fall_asleep))
    monkeypatch.setattr(worker_pool, "STOP_TIMEOUT", 0.1)
    for timeout in (1.0, 3600.0):
        monkeypatch.setattr(module, "SAMPLE_TIMEOUT", timeout)
        done = algorithm.counters.iterations
        while algorithm.counters.iterations < done + 3:
            algorithm.train()


class Broken(ToyVectorEnvironment):
    def __init__(self, num_envs: int, seed: int) -> None:
        if num_envs > 1:
            raise OSError("no licence here")
        super().__init__(num_envs, seed)


@pytest.mark.ray
def test_error_names_the_cause_when_no_worker_starts(ray_cluster: Any) -> None:
    message = (
        r"worker [12] failed to start on .*: OSError: no licence here \(.*test_sampling_processes.py, line"
    )
    with pytest.raises(ConfigurationError, match=message):
        build_algorithm(config_of(num_workers=2, num_envs=3), Broken)
