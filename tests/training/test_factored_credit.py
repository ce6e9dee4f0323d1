"""Each action component is credited with what its own resource brings, by every kind of network."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces

from camac_dra.environment import Environment
from camac_dra.environment.vector_api import StepResult
from camac_dra.models import PolicyNetwork
from camac_dra.models.distributions import factored_head, make_action_head
from camac_dra.training import Trainer
from camac_dra.training.algorithm import build_algorithm
from camac_dra.training.algorithms.ppo import generalized_advantages
from camac_dra.utils.errors import ConfigurationError
from tests.games.matrix_games import FixedLengthEnvironment
from tests.training.small_algorithms import config_of as small_config
from tests.training.small_algorithms import learner_of
from tests.training.test_networks_of_all_kinds import config_of

ROWS = 40
SIZES = [2, 5, 3]
# The loss


def reference_loss(
    logits: torch.Tensor, values: torch.Tensor, given: dict[str, torch.Tensor], clip: float
) -> torch.Tensor:
    """PPO of each component by itself, differentiated by torch; ``logits`` are (C * W, rows)."""
    total = torch.zeros(())
    width = max(SIZES)
    for c, size in enumerate(SIZES):
        own = torch.distributions.Categorical(logits=logits[c * width : c * width + size].t())
        log_prob = own.log_prob(given["actions"][:, c])
        advantage = given["advantages"][:, c]
        ratio = (log_prob - given["log_probs"][:, c]).exp()
        clipped = ratio.clamp(1.0 - clip, 1.0 + clip)
        gain = advantage * log_prob if clip == 0.0 else torch.minimum(advantage * ratio, advantage * clipped)
        error = (values[:, c] - given["targets"][:, c]).square()
        total = total - gain.mean() - 0.05 * own.entropy().mean() + 0.5 * error.mean() / len(SIZES)
    return total


@pytest.mark.parametrize("kind", ["actor_critic", "policy_gradient"])
def test_loss_and_gradients_are_those_of_each_component(kind: str) -> None:
    learner = learner_of(kind, entropy_coeff=0.05, entropy_coeff_end=0.05)
    head = factored_head(spaces.MultiDiscrete(SIZES))
    logits = torch.randn(head.num_outputs, ROWS, requires_grad=True)
    values = torch.randn(ROWS, len(SIZES), requires_grad=True)
    actions, log_probs = head.distribution(logits.detach()).sample(torch.Generator().manual_seed(0))
    cells = (ROWS, len(SIZES))
    given = {
        "actions": actions,
        "log_probs": log_probs + 0.4 * torch.randn(cells),  # ratios within and beyond the clip range
        "advantages": torch.randn(cells),
        "targets": torch.randn(cells),
    }
    learner.policies["shared"].evaluate = lambda batch: (head.distribution(logits), values)
    clip = 0.0 if kind == "policy_gradient" else learner.config.training.clip_param
    loss = reference_loss(logits, values, given, clip)
    expected = torch.autograd.grad(loss, [logits, values])
    found, _ = learner.loss("shared", given)
    torch.testing.assert_close(found, loss)
    torch.testing.assert_close(torch.autograd.grad(found, [logits, values]), expected, rtol=1e-4, atol=1e-6)


def test_log_probabilities_are_the_parts_of_the_joint_one() -> None:
    space = spaces.MultiDiscrete(SIZES)
    one = make_action_head(space)
    other = factored_head(space)
    logits = torch.randn(one.num_outputs, ROWS)
    drawn = [h.distribution(logits).sample(torch.Generator().manual_seed(3)) for h in (one, other)]
    assert torch.equal(drawn[0][0], drawn[1][0])
    assert drawn[1][1].shape == (ROWS, len(SIZES))
    torch.testing.assert_close(drawn[1][1].sum(1), drawn[0][1])
    torch.testing.assert_close(other.distribution(logits).log_prob(drawn[1][0]), drawn[1][1])


# Advantages


@pytest.mark.parametrize("present", [1.0, 0.6])
def test_advantages_of_a_component_come_from_its_own_rewards_and_values(present: float) -> None:
    rng = np.random.default_rng(0)
    T = 9
    B = 2
    N = 3
    C = 4
    done = rng.random((T, B)) < 0.2
    rewards = rng.normal(size=(T, B, N, C))
    values = rng.normal(size=(T + 1, B, N, C))
    finals = rng.normal(size=(int(done.sum()), N, C))
    active = rng.random((T, B, N)) < present
    terminated = (rng.random((T, B, N)) < 0.1) & active
    rest = (terminated, done, active)
    found = generalized_advantages(rewards, values, finals, *rest, gamma=0.9, gae_lambda=0.8)
    assert found.shape == rewards.shape
    for c in range(C):
        own = (rewards[..., c], values[..., c], finals[..., c])
        expected = generalized_advantages(*own, *rest, gamma=0.9, gae_lambda=0.8)
        np.testing.assert_allclose(found[..., c][active], expected[active], rtol=1e-6)


# Training


class OneComponentEarns(FixedLengthEnvironment):
    """One agent with two components: the first earns 1 by its level 2, and the second nothing but noise."""

    def __init__(self, num_envs: int, seed: int, noise: float = 30.0, split: bool = True) -> None:
        self.noise = noise
        self.split = split
        super().__init__(num_envs, seed, num_agents=1, observation_shape=(1,), num_actions=3, length=4)
        self.single_action_space: Any = spaces.MultiDiscrete([3, 3])

    def _draw(self) -> np.ndarray:
        return np.zeros(self.num_envs)

    def _observe(self) -> np.ndarray:
        return np.ones((self.num_envs, 1, 1), np.float32)

    def _play(self, actions: np.ndarray) -> np.ndarray:
        return (actions == 2).astype(float)

    def step(self, actions: np.ndarray) -> StepResult:
        self.single_action_space = spaces.Discrete(3)  # what the game itself takes
        result = super().step(actions[..., 0])
        self.single_action_space = spaces.MultiDiscrete([3, 3])
        noise = self.noise * self.rng.normal(size=result.rewards.shape)
        by_resource = np.stack([result.rewards, noise], axis=-1)
        result.rewards = by_resource.sum(axis=-1)
        result.rewards_by_resource = by_resource if self.split else None
        return result


def learned(wanted: bool) -> float:
    """Return how likely the first component's level 2 has become."""
    settings = {"num_envs": 16, "fragment_length": 8, "hidden_sizes": [8], "batch_size": 64, "num_epochs": 4}
    rates = {"learning_rate": 3e-2, "entropy_coeff": 0.0, "entropy_coeff_end": 0.0}
    config = small_config(factored_credit=wanted, **settings, **rates)
    algorithm = build_algorithm(config, OneComponentEarns)
    for _ in range(20):
        algorithm.train()
    module = algorithm.learner.policies["shared"]
    with torch.no_grad():
        logits = module(torch.ones(1, 1))[:3, 0]
    algorithm.stop()
    return float(logits.softmax(0)[2])


def test_a_component_learns_whatever_the_others_earn() -> None:
    assert learned(True) > 0.95
    assert learned(False) < 0.8  # the noise of the other one drowns it


# Refusals


def test_the_algorithm_refuses_what_it_cannot_split() -> None:
    with pytest.raises(ConfigurationError, match=r"must be MultiDiscrete .* got Discrete\(3\)"):
        factored_head(spaces.Discrete(3))
    algorithm = build_algorithm(
        small_config(factored_credit=True),
        lambda num_envs, seed: OneComponentEarns(num_envs, seed, split=False),
    )
    with pytest.raises(ConfigurationError, match="must return rewards by resource, got none"):
        algorithm.train()
    algorithm.stop()


def test_a_trainer_goes_without_it_for_its_models_have_one_value(tmp_path: Path) -> None:
    config = config_of("factored_centralized", tmp_path).with_value("training.critic", "local")
    env = Environment(config.environment)
    space = env.core.single_action_space
    features = int(np.prod(env.core.single_observation_space.shape))
    model = PolicyNetwork(features, 8, action_space=space, hidden_sizes=(8,))
    assert not Trainer(env, model, config).config.training.factored_credit
