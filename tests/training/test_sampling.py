"""Sampling: fragments against manual stepping, reproducibility, and saved state."""

from functools import partial
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces

from camac_dra.models.files import tensors_to_arrays, to_plain
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.learner import Fragment
from camac_dra.training.algorithms.ppo import PPO
from camac_dra.training.rollout.sampling import EnvRunner, EpisodeManager
from camac_dra.utils.errors import ActionError, CheckpointError
from tests.training.small_algorithms import config_of
from tests.training.toy_environment import ToyVectorEnvironment

ENVIRONMENT = ("num_agents", "action_space", "absent", "terminate")


def make_runner(seed: int = 1, worker_index: int = 0, **options: Any) -> EnvRunner:
    environment = {name: options.pop(name) for name in ENVIRONMENT if name in options}
    config = config_of(seed=seed, fragment_length=12, hidden_sizes=[8], **options)
    factory = partial(ToyVectorEnvironment, **environment)
    learner = PPO(config, PolicyMapping.of(factory(1, 0), config.training.policies))
    actors = list(learner.policies.values())
    return EnvRunner(config, factory, PPO, learner.team, actors, worker_index)


def assert_equal(one: Fragment, two: Fragment) -> None:
    for name in one.__slots__:
        if isinstance(getattr(one, name), np.ndarray):
            np.testing.assert_array_equal(getattr(one, name), getattr(two, name), err_msg=name)
    assert one.episodes == two.episodes


@pytest.mark.parametrize(
    "space", [spaces.Discrete(3), spaces.MultiDiscrete([3, 5]), spaces.Box(-1, 1, (2,), np.float32)]
)
def test_sampled_fragment_matches_stepping_the_environment_manually(space: spaces.Space) -> None:
    options = {"absent": True, "terminate": True, "action_space": space}
    runner = make_runner(**options)
    fragment = runner.sample()
    env = ToyVectorEnvironment(4, runner.env_seed, **options)
    observations = env.reset(seed=runner.env_seed)
    finals = []
    episodes = []
    for t in range(12):
        np.testing.assert_array_equal(fragment.observations[t], observations)
        actions = runner.policy.actors[0].head.to_environment(torch.from_numpy(fragment.actions[t]))
        result = env.step(actions)
        np.testing.assert_array_equal(fragment.rewards[t], result.rewards.astype(np.float32))
        for name in ("terminated", "active", "done"):
            np.testing.assert_array_equal(getattr(fragment, name)[t], getattr(result, name))
        finals += [] if result.final_observations is None else [result.final_observations]
        episodes += result.episodes
        observations = result.observations
    np.testing.assert_array_equal(fragment.observations[12], observations)
    np.testing.assert_array_equal(fragment.final_observations, np.concatenate(finals))
    assert fragment.episodes == episodes
    assert fragment.env_steps == 48
    assert fragment.agent_steps == fragment.active.sum() < 48 * 3


def test_calling_step_before_begin_is_rejected() -> None:
    with pytest.raises(ActionError, match=r"no episode is running; call begin\(\) first"):
        EpisodeManager(ToyVectorEnvironment(1, 0)).step(np.zeros((1, 3), int))


@pytest.mark.parametrize("policies", ["shared", "per_agent"])
def test_log_probabilities_come_from_each_agents_policy(policies: str) -> None:
    runner = make_runner(policies=policies, num_agents=12)
    fragment = runner.sample()
    for i, index in enumerate(runner.policy.team.assignment):
        actor = runner.policy.actors[index]
        rows = torch.from_numpy(fragment.observations[:-1, :, i]).flatten(0, 1)
        drawn = torch.from_numpy(fragment.actions[:, :, i]).flatten()
        expected = actor.head.distribution(actor(rows)).log_prob(drawn).detach()
        np.testing.assert_allclose(fragment.log_probs[:, :, i].ravel(), expected, rtol=1e-4, atol=1e-5)


def test_sampling_is_determined_by_seed_and_worker_index() -> None:
    one = make_runner()
    two = make_runner()
    other = make_runner(seed=2)
    worker = make_runner(worker_index=1)
    first = one.sample()
    assert_equal(first, two.sample())
    assert not np.array_equal(first.observations, other.sample().observations)
    assert not np.array_equal(first.observations, worker.sample().observations)


def test_restored_runner_matches_an_uninterrupted_runner() -> None:
    runner = make_runner(absent=True)
    other = make_runner(absent=True)
    runner.sample()
    state = runner.get_sampling_state()
    expected = [runner.sample() for _ in range(2)]
    other.set_sampling_state(state)
    for fragment in expected:
        assert_equal(fragment, other.sample())


def test_sampling_does_not_use_the_global_generators() -> None:
    runner = make_runner()
    before = torch.get_rng_state(), np.random.get_state()[1].tolist()  # noqa: NPY002
    runner.sample()
    assert torch.equal(before[0], torch.get_rng_state())
    assert before[1] == np.random.get_state()[1].tolist()  # noqa: NPY002


def test_to_plain_round_trips_state_and_rejects_unsupported_values() -> None:
    state = {"a": np.arange(3), "b": [1, None, ("x", np.float64(2.5))], "big": 2**100, "rng": b"xy"}
    there = to_plain(state)
    assert isinstance(there["a"], torch.Tensor)
    back = tensors_to_arrays(there)
    np.testing.assert_array_equal(back["a"], state["a"])
    assert {k: v for k, v in back.items() if k != "a"} == {k: v for k, v in state.items() if k != "a"}
    with pytest.raises(CheckpointError, match=r"state\.a\[1\] must consist of .*, got object"):
        to_plain({"a": [1, object()]})
