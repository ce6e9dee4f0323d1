"""Env runners as Ray actors, which sample one fragment ahead of the learner."""

from __future__ import annotations

import logging
import os
import signal
import time
from functools import partial
from typing import Any

import pytest
import ray
import torch

from camac_dra.training.algorithm import ArrayAlgorithm, build_algorithm
from camac_dra.training.metrics import Counters
from camac_dra.training.rollout import sampling_processes as module
from camac_dra.training.rollout.sampling import EnvRunner
from camac_dra.utils.errors import ConfigurationError
from tests.training.small_algorithms import KINDS, config_of, same
from tests.training.small_runs import assert_equal_states
from tests.training.toy_environment import ToyVectorEnvironment


def make(kind: str = "actor_critic", **given: Any) -> ArrayAlgorithm:
    settings = {"num_workers": 2, "num_envs": 3, "batch_size": 64, "normalize_observations": True, **given}
    factory = partial(ToyVectorEnvironment, absent=kind == "actor_critic", **KINDS[kind])
    return build_algorithm(config_of(kind, **settings), factory)


def of_runners(algorithm: ArrayAlgorithm, what: Any) -> list[Any]:
    return ray.get([actor.__ray_call__.remote(what) for actor in algorithm.processes.actors])


def policy_weights(runner: EnvRunner) -> dict[str, torch.Tensor]:
    return runner.policy.actors[0].acting_weights()


def train(algorithm: ArrayAlgorithm, lag: float = 1.0, actors: int = 2) -> None:
    """One iteration; meanwhile the actors sample the next fragments with the weights from before it."""
    before = algorithm.learner.policies["shared"].acting_weights()
    steps = algorithm.counters.env_steps
    assert algorithm.train()["off_policy_lag"] == algorithm.off_policy_lag == lag
    assert algorithm.counters.env_steps == steps + 30 * actors
    assert not any(name.startswith(("target", "value")) for name in before)
    assert all(same(weights, before) for weights in of_runners(algorithm, policy_weights))


@pytest.mark.ray
def test_actors_sample_ahead_resume_and_are_replaced(
    ray_cluster: Any, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    algorithm = make()
    try:
        for lag in (0.0, 1.0, 1.0):
            train(algorithm, lag)
        assert of_runners(algorithm, lambda runner: torch.get_num_threads()) == [1, 1]
        resume(algorithm)
        throw_away(algorithm, caplog)
        replace(algorithm)
        lose_a_fragment(algorithm, killed=False)
        lose_a_fragment(algorithm, killed=True)
        replace_all(algorithm)
        report(algorithm)
        slow_down(algorithm, monkeypatch)
        hang(algorithm, monkeypatch)
    finally:
        algorithm.stop()


def seeds(algorithm: ArrayAlgorithm) -> list[int]:
    return of_runners(algorithm, lambda runner: runner.env_seed)


def resume(algorithm: ArrayAlgorithm) -> None:
    """What was on the way is forgotten; new episodes, not the first ones, are sampled with the state's
    weights.
    """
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


def throw_away(algorithm: ArrayAlgorithm, caplog: pytest.LogCaptureFixture) -> None:
    """Nothing is learned from what was sampled with weights of long ago."""
    weights = algorithm.learner.acting_weights()
    now = algorithm.counters.iterations
    algorithm.processes.set_weights(weights, Counters(now + 1))
    with caplog.at_level(logging.WARNING):
        assert algorithm.processes.sample() == []
    assert "fragment of sampling process 2: weights 2 updates old, 1 are allowed" in caplog.text
    assert [each.weights_version for each in algorithm.processes.sample()] == [now + 1] * 2
    algorithm.set_training_state(algorithm.get_training_state())
    algorithm.train()


def replace(algorithm: ArrayAlgorithm) -> None:
    """A killed actor's fragments are missing; it comes back with new weights and new episodes."""
    before = seeds(algorithm)
    os.kill(of_runners(algorithm, lambda runner: os.getpid())[0], signal.SIGKILL)
    miss_one_for_a_while(algorithm)
    assert len({*before, *seeds(algorithm)}) == 3  # with its first seed it would sample its first episodes


def lose_a_fragment(algorithm: ArrayAlgorithm, *, killed: bool) -> None:
    """A fragment on a node that is cut off or lost neither arrives nor fails. It is not waited for."""
    processes = algorithm.processes
    never = ray.remote(num_cpus=0)(lambda: time.sleep(600)).remote()
    processes._pending = {never if place == 0 else answer: place for answer, place in processes._pending.items()}
    if killed:
        replace(algorithm)
    else:
        miss_one_for_a_while(algorithm)
    ray.cancel(never, force=True)


def miss_one_for_a_while(algorithm: ArrayAlgorithm) -> None:
    counters = algorithm.counters
    deadline = time.monotonic() + 120
    steps = counters.env_steps
    sampled = []
    while sampled[-2:] != [30, 60] and time.monotonic() < deadline:
        algorithm.train()
        sampled.append(counters.env_steps - steps)
        steps = counters.env_steps
    assert sampled[-2:] == [30, 60]
    train(algorithm)


def replace_all(algorithm: ArrayAlgorithm) -> None:
    """Where all have died at once, training waits for them."""
    for process in of_runners(algorithm, lambda runner: os.getpid()):
        os.kill(process, signal.SIGKILL)
    done = algorithm.counters.iterations
    deadline = time.monotonic() + 120
    while algorithm.counters.iterations < done + 3 and time.monotonic() < deadline:
        algorithm.train()
    assert algorithm.counters.iterations == done + 3


def report(algorithm: ArrayAlgorithm) -> None:
    """What an environment raises is raised here."""

    def break_it(runner: EnvRunner) -> None:
        runner.env.step = None

    of_runners(algorithm, break_it)
    with pytest.raises(TypeError, match="'NoneType' object is not callable"):
        for _ in range(2):  # the first learns from what was sampled before
            algorithm.train()
    of_runners(algorithm, lambda runner: delattr(runner.env, "step"))


def slow_down(algorithm: ArrayAlgorithm, monkeypatch: pytest.MonkeyPatch) -> None:
    """Processes that have become slow are waited for again, also after a pause."""

    def sleep_first(runner: EnvRunner) -> None:
        step = runner.env.step
        runner.env.step = lambda actions: time.sleep(0.1) or step(actions)

    of_runners(algorithm, sleep_first)
    with monkeypatch.context() as patched:
        patched.setattr(module, "LATE", 0.1)
        deadline = time.monotonic() + 60
        sampled = []
        while sampled[-3:] != [60] * 3 and time.monotonic() < deadline:
            steps = algorithm.counters.env_steps
            algorithm.train()
            sampled.append(algorithm.counters.env_steps - steps)
            time.sleep(0.5)
        assert sampled[-3:] == [60] * 3
    of_runners(algorithm, lambda runner: delattr(runner.env, "step"))


def hang(algorithm: ArrayAlgorithm, monkeypatch: pytest.MonkeyPatch) -> None:
    """A process that does not answer is waited for once."""

    def fall_asleep(runner: EnvRunner) -> None:
        runner.env.step = lambda actions: time.sleep(600)

    ray.get(algorithm.processes.actors[1].__ray_call__.remote(fall_asleep))
    monkeypatch.setattr(module, "STOP_TIMEOUT", 0.1)
    for timeout in (1.0, 3600.0):
        monkeypatch.setattr(module, "SAMPLE_TIMEOUT", timeout)
        done = algorithm.counters.iterations
        while algorithm.counters.iterations < done + 3:
            algorithm.train()


@pytest.mark.ray
def test_what_actors_sample_is_replayed(ray_cluster: Any) -> None:
    algorithm = make("dqn", fragment_length=5, batch_size=32, n_step=3)
    try:
        for _ in range(4):
            algorithm.train()
        assert algorithm.counters.agent_steps == len(algorithm.learner.buffers["shared"]) == 4 * 2 * 5 * 3 * 3
    finally:
        algorithm.stop()


class Broken(ToyVectorEnvironment):
    def __init__(self, copies: int, seed: int) -> None:
        if copies > 1:
            raise OSError("no licence here")
        super().__init__(copies, seed)


@pytest.mark.ray
def test_where_no_process_starts_the_reason_is_said(ray_cluster: Any) -> None:
    message = r"training\.num_workers: none of 2 sampling processes started: OSError: no licence here"
    with pytest.raises(ConfigurationError, match=message):
        build_algorithm(config_of(num_workers=2, num_envs=3), Broken)
