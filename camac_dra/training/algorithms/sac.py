"""Soft actor-critic (Haarnoja et al. 2018) for continuous actions.

The code shared with DQN is in ``replay_learner.py``.
"""

import math
from collections.abc import Sequence
from functools import cached_property
from typing import Any

import torch
from torch import nn
from torch.nn import functional

from camac_dra.config.schema.model import ModelConfig
from camac_dra.environment.third_party.pictures import Picture
from camac_dra.models.actor import Actor
from camac_dra.models.distributions import SquashedGaussianHead
from camac_dra.models.factory import make_actor
from camac_dra.models.scaling import ReturnScaler
from camac_dra.models.value_networks import ValueNetwork
from camac_dra.training.algorithms.learner import Batch, UpdateMetrics
from camac_dra.training.algorithms.replay_learner import ReplayLearner, ReplayNetworks

INITIAL_TEMPERATURE = 0.1  # initial weight of the entropy term


class TwinCritics(nn.Module):
    """Two independent Q-networks over observations and actions (Fujimoto et al. 2018)."""

    def __init__(
        self, inputs: int, model: ModelConfig, generator: torch.Generator, picture: Picture | None = None
    ) -> None:
        super().__init__()
        layers: dict[str, Any] = {"hidden_sizes": model.hidden_sizes, "activation": model.activation}
        self.first = ValueNetwork(inputs, **layers, picture=picture, seed=generator)
        self.second = ValueNetwork(inputs, **layers, picture=picture, seed=generator)

    def forward(self, x: torch.Tensor, actions: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return both critics' Q-values (rows,) for scaled observations (rows, F) and actions (rows, D)."""
        both = torch.cat([x, actions], dim=1)
        return self.first(both)[:, 0], self.second(both)[:, 0]


class SACNetworks(ReplayNetworks[TwinCritics]):
    """A squashed Gaussian policy, twin critics with their target networks, and the entropy temperature."""

    head: SquashedGaussianHead

    def __init__(
        self,
        actor: Actor,
        model: ModelConfig,
        normalize: bool,
        generator: torch.Generator,
        picture: Picture | None = None,
    ) -> None:
        """Build the SAC networks by adding twin critics and an entropy temperature to ``actor``.

        If ``normalize`` is true, the critics predict normalised returns.
        """
        super().__init__(actor.head, actor.input_shape, actor.torso, actor.output, actor.observation_scaler)
        inputs = self.input_shape[0] + self.head.action_shape[0]
        self.valued, self.target = (TwinCritics(inputs, model, generator, picture) for _ in range(2))
        self.target.load_state_dict(self.valued.state_dict())
        self.target.requires_grad_(False)
        self.log_temperature = nn.Parameter(torch.tensor([math.log(INITIAL_TEMPERATURE)]))
        self.return_scaler = ReturnScaler() if normalize else None


class SAC(ReplayLearner[SACNetworks]):
    """A soft actor-critic learner, which updates its policy, critics and entropy temperature together.

    The policy is a squashed Gaussian, and there are two critics. The policy, the critics and the temperature
    each have a loss that affects only their own parameters. The three losses can therefore be summed and
    minimised in a single optimiser step.
    """

    @cached_property
    def target_entropy(self) -> float:
        """The entropy, in nats, towards which the temperature steers the policy."""
        return -float(next(iter(self.policies.values())).head.action_shape[0])

    def make_policy(self, generator: torch.Generator) -> SACNetworks:
        """Return the networks of one policy."""
        actor = make_actor(self.config, self.team, generator)
        normalize = self.config.training.normalize_returns
        return SACNetworks(actor, self.config.model, normalize, generator, self.team.picture)

    def parts(self, policy: SACNetworks) -> Sequence[nn.Module | nn.Parameter]:
        """Return the parts of the networks whose gradients are clipped separately.

        Separate clipping keeps a large gradient in one part from shrinking the updates of the other parts.
        """
        acting = nn.Sequential(policy.torso, policy.output)  # type: ignore[arg-type]
        return policy.log_temperature, acting, policy.online.first, policy.online.second

    def _act(self, networks: SACNetworks, x: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Sample differentiable actions (rows, D) and log-probabilities (rows,) for scaled observations."""
        return networks.head.distribution(networks.from_features(networks.torso(x))).sample(self.generator)

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return the sum of the critic, policy and temperature losses, and the metrics to log."""
        networks = self.policies[name]
        x = networks.scaled(batch["states"])
        temperature = networks.log_temperature.detach().exp()

        targets = networks.from_returns(self.targets(name, batch))  # (rows,)
        values = torch.stack(networks.online(x, batch["actions"]))  # (2, rows) of the two critics
        critic_loss = 2.0 * functional.smooth_l1_loss(values, targets.expand_as(values))

        actions, log_probs = self._act(networks, x)
        frozen = {key: value.detach() for key, value in networks.online.named_parameters()}
        q_value = torch.minimum(*torch.func.functional_call(networks.online, frozen, (x, actions)))
        policy_loss = (temperature * log_probs - q_value).mean()

        surplus = log_probs.detach().mean() + self.target_entropy
        temperature_loss = -(networks.log_temperature * surplus).sum()
        metrics = {
            "policy_loss": policy_loss,
            "entropy": -log_probs.mean(),
            "temperature": temperature,
            "q_value": values[0].mean(),
            "td_error": (targets - values.detach()).abs().mean(),
        }
        return critic_loss + policy_loss + temperature_loss, metrics

    @torch.no_grad()
    def targets(self, name: str, batch: Batch) -> torch.Tensor:
        """Return the soft TD targets (rows,) of the chosen actions, in reward units."""
        networks = self.policies[name]
        x = networks.scaled(batch["next_states"])
        actions, log_probs = self._act(networks, x)
        soft = torch.minimum(*networks.target(x, actions)) - networks.log_temperature.exp() * log_probs
        return batch["rewards"] + batch["discounts"] * networks.to_returns(soft)

    @staticmethod
    def value_layers(network: TwinCritics) -> list[list[nn.Linear]]:
        """Return the output layer of each critic."""
        return [[network.first.output], [network.second.output]]
