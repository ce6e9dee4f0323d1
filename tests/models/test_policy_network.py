"""`PolicyNetwork`: output shapes, normalization and settings."""

from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces

from camac_dra.models import PolicyNetwork
from camac_dra.models.scaling import RunningMoments
from camac_dra.models.spaces import describe_space, space_of
from camac_dra.utils.errors import ConfigurationError

SPACES: dict[str, tuple[spaces.Space, int]] = {
    "discrete": (spaces.Discrete(4), 4),
    "multi_discrete": (spaces.MultiDiscrete([3, 5]), 10),
    "box": (spaces.Box(np.array([-1, 0], np.float32), np.array([2, 7], np.float32)), 2),
}


def make_policy(kind: str = "discrete", **options: Any) -> PolicyNetwork:
    space, outputs = SPACES[kind]
    return PolicyNetwork(6, outputs, action_space=space, hidden_sizes=(16, 8), seed=0, **options)


@pytest.mark.parametrize("kind", SPACES)
def test_outputs_and_values_support_any_batch_shape(kind: str) -> None:
    policy = make_policy(kind)
    for batch_shape in ((), (1,), (5,), (2, 3)):
        states = torch.randn(*batch_shape, 6)
        assert policy(states).shape == (*batch_shape, policy.output_size)
        assert policy.values(states).shape == batch_shape


def test_policy_normalizes_observations_and_returns() -> None:
    policy = make_policy(normalize_observations=True, normalize_returns=True)
    plain = make_policy()
    states = torch.randn(5, 6) + 1
    torch.testing.assert_close(policy(states), plain(states))  # the scalers are not fitted yet
    observation_moments = RunningMoments.of(states)
    returns = RunningMoments.of(torch.randn(50, 1) * 9 + 4)
    before = policy.values(states)
    policy.return_scaler.set_moments(returns, [[policy.value.output]])
    torch.testing.assert_close(policy.values(states), before)
    policy.actor.observation_scaler.set_moments(observation_moments)
    scaled = (states - states.mean(0)) / states.std(0, correction=0)
    torch.testing.assert_close(policy(states), plain(scaled), rtol=1e-3, atol=1e-5)


def test_invalid_settings_are_rejected() -> None:
    with pytest.raises(
        ConfigurationError, match=r"output_size must be 10 for MultiDiscrete\(\[3 5\]\), got 8"
    ):
        PolicyNetwork(6, 8, action_space=spaces.MultiDiscrete([3, 5]))
    with pytest.raises(ConfigurationError, match=r"kind must be one of discrete, .*, got 'graph'"):
        PolicyNetwork(6, 4, action_space={"kind": "graph"})
    with pytest.raises(ConfigurationError, match=r"layer size must be a whole number of at least 1"):
        PolicyNetwork(6, 4, hidden_sizes=(8, 0))


@pytest.mark.parametrize("kind", SPACES)
def test_space_descriptions_round_trip(kind: str) -> None:
    space = SPACES[kind][0]
    assert space_of(describe_space(space)) == space
