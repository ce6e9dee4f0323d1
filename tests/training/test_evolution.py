"""Evolution strategies: population members, learning and exact resume."""

import copy
import io
from functools import partial
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces
from torch import nn

from camac_dra.training.algorithm import ArrayAlgorithm, build_algorithm
from tests.training.small_algorithms import config_of, curve, learner_of, same, weights
from tests.training.toy_environment import ToyVectorEnvironment

BOX = {"action_space": spaces.Box(-1, 1, (1,), np.float32)}
SETTINGS: dict[str, Any] = {
    "population": 16,
    "spread": 0.3,
    "num_envs": 128,
    "learning_rate": 0.3,
    "hidden_sizes": [],
    "normalize_observations": True,
}


def make(environment: dict[str, Any] | None = None, **settings: Any) -> ArrayAlgorithm:
    config = config_of("evolution", **{**SETTINGS, **settings}).with_value(
        "environment.max_episode_length", 10
    )
    return build_algorithm(config, partial(ToyVectorEnvironment, length=8, **(environment or {})))


@pytest.mark.slow
@pytest.mark.parametrize("policies", ["shared", "per_agent"])
@pytest.mark.parametrize("environment", [{}, BOX])
def test_evolution_learns_the_toy_task(environment: dict[str, Any], policies: str) -> None:
    algorithm = make(environment, policies=policies)
    distances = []
    for _ in range(20):
        algorithm.train()
        distances.append(np.mean([episode["distance"] for episode in algorithm.episodes]))
    assert np.mean(distances[-3:]) < 0.5 * distances[0]


def test_each_population_member_acts_with_its_own_perturbed_weights() -> None:
    policy = learner_of("evolution", population=4, hidden_sizes=[8]).policies["shared"]
    observations = torch.randn(12, *policy.input_shape)  # 3 rows per member
    together = policy(observations)
    noise = torch.cat([policy.noise, -policy.noise])
    for member in range(4):
        alone = copy.deepcopy(policy).eval()
        nn.utils.vector_to_parameters(policy.weights() + noise[member], alone.parameters())
        rows = slice(3 * member, 3 * member + 3)
        torch.testing.assert_close(alone(observations[rows]), together[:, rows])
    assert not torch.allclose(policy.eval()(observations), together)


def test_resume_is_bit_exact() -> None:
    whole = make()
    curve(whole, 2)
    file = io.BytesIO()
    torch.save(whole.get_training_state(), file)
    file.seek(0)
    resumed = make()
    resumed.set_training_state(torch.load(file, weights_only=True))
    assert curve(resumed, 2) == curve(whole, 2)
    assert same(weights(resumed), weights(whole))
