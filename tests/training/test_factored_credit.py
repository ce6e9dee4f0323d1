"""Factored credit: each action component is trained on the rewards of its own resource."""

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
    logits: torch.Tensor, values: torch.Tensor, batch: dict[str, torch.Tensor], clip: float
) -> torch.Tensor:
    """Return the PPO loss, computed one component at a time. ``logits`` are (C * W, rows)."""
    total = torch.zeros(())
    width = max(SIZES)
    for c, size in enumerate(SIZES):
        own = torch.distributions.Categorical(logits=logits[c * width : c * width + size].t())
        log_prob = own.log_prob(batch["actions"][:, c])
        advantage = batch["advantages"][:, c]
        ratio = (log_prob - batch["log_probs"][:, c]).exp()
        clipped = ratio.clamp(1.0 - clip, 1.0 + clip)
        gain = advantage * log_prob if clip == 0.0 else torch.minimum(advantage * ratio, advantage * clipped)
        error = (values[:, c] - batch["targets"][:, c]).square()
        total = total - gain.mean() - 0.05 * own.entropy().mean() + 0.5 * error.mean() / len(SIZES)
    return total


@pytest.mark.parametrize("kind", ["actor_critic", "policy_gradient"])
def test_loss_and_gradients_match_a_per_component_reference(kind: str) -> None:
    learner = learner_of(kind, entropy_coeff=0.05, entropy_coeff_end=0.05)
    head = factored_head(spaces.MultiDiscrete(SIZES))
    logits = torch.randn(head.num_outputs, ROWS, requires_grad=True)
    values = torch.randn(ROWS, len(SIZES), requires_grad=True)
    actions, log_probs = head.distribution(logits.detach()).sample(torch.Generator().manual_seed(0))
    cells = (ROWS, len(SIZES))
    batch = {
        "actions": actions,
        "log_probs": log_probs + 0.4 * torch.randn(cells),  # ratios within and beyond the clip range
        "advantages": torch.randn(cells),
        "targets": torch.randn(cells),
    }
    learner.policies["shared"].evaluate = lambda _: (head.distribution(logits), values)
    clip = 0.0 if kind == "policy_gradient" else learner.config.training.clip_param
    loss = reference_loss(logits, values, batch, clip)
    expected = torch.autograd.grad(loss, [logits, values])
    actual, _ = learner.loss("shared", batch)
    torch.testing.assert_close(actual, loss)
    torch.testing.assert_close(torch.autograd.grad(actual, [logits, values]), expected, rtol=1e-4, atol=1e-6)


def test_component_log_probabilities_sum_to_the_joint_log_probability() -> None:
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
def test_advantages_are_computed_separately_for_each_action_component(present: float) -> None:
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
    actual = generalized_advantages(rewards, values, finals, *rest, gamma=0.9, gae_lambda=0.8)
    assert actual.shape == rewards.shape
    for c in range(C):
        own = (rewards[..., c], values[..., c], finals[..., c])
        expected = generalized_advantages(*own, *rest, gamma=0.9, gae_lambda=0.8)
        np.testing.assert_allclose(actual[..., c][active], expected[active], rtol=1e-6)


# Training


class OneComponentEarns(FixedLengthEnvironment):
    """One agent with two action components. The first earns 1 at level 2, and the second earns only noise."""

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
        self.single_action_space = spaces.Discrete(3)  # the base class's action space
        result = super().step(actions[..., 0])
        self.single_action_space = spaces.MultiDiscrete([3, 3])
        noise = self.noise * self.rng.normal(size=result.rewards.shape)
        by_resource = np.stack([result.rewards, noise], axis=-1)
        result.rewards = by_resource.sum(axis=-1)
        result.rewards_by_resource = by_resource if self.split else None
        return result


def trained_probability(factored: bool) -> float:
    """Train, and return the probability that the first component picks level 2."""
    settings = {"num_envs": 16, "fragment_length": 8, "hidden_sizes": [8], "batch_size": 64, "num_epochs": 4}
    rates = {"learning_rate": 3e-2, "entropy_coeff": 0.0, "entropy_coeff_end": 0.0}
    config = small_config(factored_credit=factored, **settings, **rates)
    algorithm = build_algorithm(config, OneComponentEarns)
    for _ in range(20):
        algorithm.train()
    module = algorithm.learner.policies["shared"]
    with torch.no_grad():
        logits = module(torch.ones(1, 1))[:3, 0]
    algorithm.stop()
    return float(logits.softmax(0)[2])


@pytest.mark.slow
def test_factored_credit_shields_an_action_component_from_noise_in_other_rewards() -> None:
    assert trained_probability(True) > 0.95
    assert trained_probability(False) < 0.8  # drowned out by the other component's noise


# Unsupported setups


def test_factored_credit_requires_multi_discrete_actions_and_per_resource_rewards() -> None:
    with pytest.raises(ConfigurationError, match=r"needs a MultiDiscrete .* got Discrete\(3\)"):
        factored_head(spaces.Discrete(3))
    algorithm = build_algorithm(
        small_config(factored_credit=True),
        lambda num_envs, seed: OneComponentEarns(num_envs, seed, split=False),
    )
    with pytest.raises(ConfigurationError, match="per-resource rewards, but the environment returned none"):
        algorithm.train()
    algorithm.stop()


def test_trainer_disables_factored_credit(tmp_path: Path) -> None:
    config = config_of("factored_centralized", tmp_path).with_value("training.critic", "local")
    env = Environment(config.environment)
    space = env.core.single_action_space
    features = int(np.prod(env.core.single_observation_space.shape))
    model = PolicyNetwork(features, 8, action_space=space, hidden_sizes=(8,))
    assert not Trainer(env, model, config).config.training.factored_credit
