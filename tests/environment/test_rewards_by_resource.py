"""Per-resource rewards: they add up to the rewards, and each depends only on that resource's requests."""

from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.agreement import PerfectAgreement
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError
from tests.environment.problems import EVENTFUL, problem, random_actions

NUM_ENVS = 2

problems = st.fixed_dictionaries(
    {
        "credit": st.sampled_from(["individual", "team", "marginal"]),
        "deferral_price": st.sampled_from([None, 0.9]),
        "agreed": st.booleans(),
        "mechanism": st.sampled_from(["proportional", "max_min"]),
        "num_groups": st.sampled_from([1, 3]),
        "num_agents": st.sampled_from([1, 7, 40]),
        "backlog_limit": st.sampled_from([None, 0.5]),
        "eventful": st.booleans(),
        "seed": st.integers(0, 2**20),
    }
)


def make(given: dict[str, Any], wanted: bool, reward_function: str = "efficiency") -> VectorEnvironment:
    """Return an environment with per-resource rewards enabled or disabled."""
    num_agents = max(given["num_agents"], given["num_groups"])
    config = problem(
        EVENTFUL if given["eventful"] else {"load": 1.5},
        num_agents=num_agents,
        constraints={"num_groups": given["num_groups"]},
        credit=given["credit"],
        reward_function=reward_function,
        mechanism=given["mechanism"],
        backlog_limit=given["backlog_limit"],
        action_type="multi_discrete",
        max_episode_length=4,
    )
    agreement = PerfectAgreement() if given["agreed"] else None
    env = VectorEnvironment(config, NUM_ENVS, given["seed"], agreement)
    env.set_deferral_price(given["deferral_price"])
    env.set_rewards_by_resource(wanted)
    env.reset()
    return env


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(given=problems, reward_function=st.sampled_from(["efficiency", "fairness", "hybrid"]))
def test_per_resource_rewards_add_up_to_the_rewards(given: dict[str, Any], reward_function: str) -> None:
    plain = make(given, False, reward_function)
    split = make(given, True, reward_function)
    rng = np.random.default_rng(given["seed"])
    for _ in range(plain.episode_length):
        actions = random_actions(plain.config, NUM_ENVS, rng)
        expected = plain.step(actions)
        actual = split.step(actions)
        assert expected.rewards_by_resource is None
        assert actual.rewards_by_resource is not None
        assert actual.rewards_by_resource.shape == (*actual.rewards.shape, plain.num_resources)
        np.testing.assert_allclose(actual.rewards_by_resource.sum(axis=2), actual.rewards, atol=1e-12)
        np.testing.assert_allclose(actual.rewards, expected.rewards, rtol=1e-9, atol=1e-9)
        np.testing.assert_array_equal(actual.observations, expected.observations)
        assert not actual.rewards_by_resource[~actual.active].any()
    for one, other in zip(expected.episodes, actual.episodes, strict=True):
        assert {**one, "reward": 0.0} == {**other, "reward": 0.0}
        assert one["reward"] == pytest.approx(other["reward"], rel=1e-9, abs=1e-9)


@pytest.mark.slow
@settings(max_examples=30, deadline=None)
@given(given=problems)
def test_reward_for_one_resource_is_independent_of_requests_for_the_others(given: dict[str, Any]) -> None:
    one = make(given, True)
    other = make(given, True)
    actions = random_actions(one.config, NUM_ENVS, np.random.default_rng(given["seed"]))
    changed = actions.copy()
    changed[..., 1] = one.config.action_size - 1 - actions[..., 1]
    first = one.step(actions).rewards_by_resource
    second = other.step(changed).rewards_by_resource
    assert first is not None
    assert second is not None
    np.testing.assert_allclose(second[..., 0], first[..., 0], rtol=1e-9, atol=1e-9)


def test_per_resource_rewards_can_be_toggled() -> None:
    env = VectorEnvironment(problem(), NUM_ENVS, 0)
    env.reset()
    for wanted in (True, False):
        env.set_rewards_by_resource(wanted)
        assert (env.step_requests(env.state.offer.most).rewards_by_resource is not None) is wanted


@pytest.mark.parametrize(
    ("section", "message"),
    [
        ({"coupling": "leontief"}, r"environment\.coupling: must be 'additive' .* got 'leontief'"),
        ({"reward_fn": "numpy.mean"}, r"environment\.reward_fn: must be null .* got 'numpy\.mean'"),
    ],
)
def test_non_additive_rewards_cannot_be_split_by_resource(section: dict[str, Any], message: str) -> None:
    config: EnvironmentConfig = problem(**section)
    env = VectorEnvironment(config, NUM_ENVS, 0)
    with pytest.raises(ConfigurationError, match=message):
        env.set_rewards_by_resource(True)
