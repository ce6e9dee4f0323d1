"""Deep Q-learning (Mnih et al. 2015): double, dueling, over n steps, with replay.

What it shares with SAC is in ``replay_learner.py``.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Mapping
from typing import Any, Self

import torch
from torch import nn
from torch.nn import functional

from camac_dra.environment.observations.observer import PARTIAL_PER_RESOURCE
from camac_dra.models.actor import Actor
from camac_dra.models.distributions import (
    IMPOSSIBLE,
    CategoricalDistribution,
    CategoricalHead,
    factored_head,
    make_action_head,
)
from camac_dra.models.scaling import ObservationScaler, ReturnScaler
from camac_dra.models.value_networks import QNetwork, best_values
from camac_dra.training.algorithms.learner import Batch, UpdateMetrics, total_env_steps
from camac_dra.training.algorithms.optimization import LearningScheduler
from camac_dra.training.algorithms.replay_learner import ReplayLearner
from camac_dra.utils.errors import CapabilityError

EXPLORATION_FRACTION = 0.2  # of a training, over which exploration falls where nothing else is said
ACTION_GAP_WEIGHT = 0.9  # of what an action is worse than the best one, that is taken off once more


class QNetworks(Actor):
    """A `QNetwork`, the target network that lags behind it, and what both see and predict.

    The best action is that of the highest advantage, so torso and advantages are the policy network. A
    discrete action is one choice; a multi-discrete one is a branch per component. Q-values are in units of
    ``return_scaler``, in real units where it is None.
    """

    head: EpsilonGreedyHead

    def __init__(
        self,
        online: QNetwork,
        target: QNetwork,
        head: EpsilonGreedyHead,
        observation_scaler: ObservationScaler | None = None,
        return_scaler: ReturnScaler | None = None,
    ) -> None:
        """Take over both networks, of which ``target`` gets the weights of ``online`` from time to time."""
        super().__init__(head, (online.input_size,), online.torso, online.advantage, observation_scaler)
        self.valued = online
        self.target = target.requires_grad_(False)
        self.return_scaler = return_scaler

    def acting_weights(self) -> dict[str, torch.Tensor]:
        """Return copies of the weights that acting needs, and the exploration."""
        return {**super().acting_weights(), "epsilon": torch.tensor(self.head.epsilon)}

    def load_acting_weights(self, weights: Mapping[str, torch.Tensor]) -> None:
        """Take over what `acting_weights` returned."""
        super().load_acting_weights(weights)
        self.head.epsilon = float(weights["epsilon"])

    def by_component(self, q: torch.Tensor, masks: torch.Tensor | None = None) -> torch.Tensor:
        """Turn Q-values (rows, O) into (rows, D, W), very low where there is no such choice, or where
        ``masks`` (rows, O) is false.
        """
        if masks is not None:
            q = q.masked_fill(~masks, IMPOSSIBLE)
        q = q.unflatten(-1, (len(self.head.sizes), self.head.width))
        impossible = self.head.impossible[..., 0].to(q.device)
        return q.masked_fill(impossible, IMPOSSIBLE) if self.head.padded else q

    def credited(self, values: torch.Tensor) -> torch.Tensor:
        """Return the values of actions (rows,) from those of their components (rows, D, 1), or those of the
        components (rows, D) where each has rewards of its own.
        """
        return values[..., 0] if self.head.by_component else values.mean((1, 2))


class DQN(ReplayLearner):
    """Lowers the Huber loss of the chosen actions' Q-values; explores by epsilon, which falls.

    A transition that an episode's end cut short has the discount of its own length, 0 where the episode
    terminated. With ``factored_credit`` every component of an action is learned by itself, from its rewards.
    One step more or less of waiting then hardly changes a long return, and noise would hide it: targets widen
    the gap between the best choice and the others tenfold, which leaves the best one as it is (advantage
    learning, Bellemare et al. 2016).
    """

    def make_policy(self, generator: torch.Generator) -> QNetworks:
        """Return the networks of one policy."""
        model = self.config.model
        training = self.config.training
        head = EpsilonGreedyHead.of(self.team.action_space, bool(training.factored_credit))
        size = math.prod(self.team.observation_shape)
        online = QNetwork(
            size,
            head.num_outputs,
            hidden_sizes=model.hidden_sizes,
            activation=model.activation,
            dueling=model.dueling,
            branches=len(head.sizes),
            columns=PARTIAL_PER_RESOURCE if model.by_resource else None,
            seed=generator,
        )
        return QNetworks(
            online,
            copy.deepcopy(online),
            head,
            ObservationScaler(size) if training.normalize_observations else None,
            ReturnScaler() if training.normalize_returns else None,
        )

    def set_schedules(self, env_steps: int) -> None:
        """Bring learning rate and exploration to where they are after so many steps."""
        super().set_schedules(env_steps)
        self.epsilon = self._epsilon_after(env_steps)  # share of actions that are drawn uniformly
        for policy in self.policies.values():
            policy.head.epsilon = self.epsilon

    def _epsilon_after(self, env_steps: int) -> float:
        training = self.config.training
        start = training.epsilon_start
        end = training.epsilon_end
        decay = training.epsilon_decay
        if decay is not None:
            steps = env_steps / (self.sampled(self.config)[0] * max(1, training.num_workers))
            return max(end, start * decay**steps)
        duration = max(1, round(EXPLORATION_FRACTION * total_env_steps(self.config)))
        return LearningScheduler("linear", start, end, duration=duration).value(env_steps)

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return the mean Huber loss of the chosen actions' Q-values."""
        networks: QNetworks = self.policies[name]
        targets = self.targets(name, batch)  # (rows,) or (rows, D), real units
        if networks.return_scaler is not None:
            targets = networks.return_scaler.from_returns(targets)
        q = networks.by_component(networks.valued(networks.scaled(batch["states"])))  # (rows, D, W)
        actions = batch["actions"].reshape(len(q), -1, 1)  # (rows, D, 1)
        chosen = networks.credited(q.gather(-1, actions))  # as the targets
        error = (targets - chosen.detach()).abs().mean()
        metrics = {"q_value": chosen.mean(), "td_error": error, "epsilon": self.epsilon}
        return functional.smooth_l1_loss(chosen, targets), metrics

    @torch.no_grad()
    def targets(self, name: str, batch: Batch) -> torch.Tensor:
        """Return what the chosen actions' Q-values should be, (rows,) or (rows, D), in real units."""
        networks = self.policies[name]
        masks = batch.get("next_masks")
        x = networks.scaled(batch["next_states"])
        choosing = networks.by_component(networks.valued(x), masks) if self.config.model.double else None
        best = networks.credited(best_values(networks.by_component(networks.target(x), masks), choosing))
        if networks.return_scaler is not None:
            best = networks.return_scaler.to_returns(best)
        targets = batch["rewards"] + (batch["discounts"] * best.t()).t()
        return targets - ACTION_GAP_WEIGHT * self._gap(networks, batch) if networks.head.by_component else targets

    @staticmethod
    def _gap(networks: QNetworks, batch: Batch) -> torch.Tensor:
        """Return by how much what was done is worse than the best action (rows, D), in real units."""
        q = networks.by_component(networks.target(networks.scaled(batch["states"])))  # (rows, D, W)
        gap = networks.credited(q.amax(-1, keepdim=True) - q.gather(-1, batch["actions"][..., None]))
        return gap if networks.return_scaler is None else gap * networks.return_scaler.std

    @staticmethod
    def value_layers(network: QNetwork) -> list[list[nn.Linear]]:
        """Return the layers of advantages and, where they are apart, of the state's value."""
        return [[layer for layer in (network.advantage, network.value) if layer is not None]]


class EpsilonGreedyHead(CategoricalHead):
    """Reads Q-values, or what orders actions as they do: explores with the share ``epsilon``."""

    epsilon = 1.0

    @classmethod
    def of(cls, space: Any, by_component: bool = False) -> Self:
        """Return the head for an action space, whose components are credited one by one or together.

        Raises ``CapabilityError`` for continuous actions.
        """
        head = (factored_head if by_component else make_action_head)(space)
        if not isinstance(head, CategoricalHead):
            raise CapabilityError(
                f"model.type: 'dqn' needs discrete or multi_discrete actions, got {space}; sac and "
                "actor_critic have continuous ones"
            )
        found = cls(head.sizes, scalar=head.scalar)
        found.by_component = head.by_component
        return found

    def distribution(self, inputs: torch.Tensor) -> EpsilonGreedyDistribution:
        """Read ``inputs`` (D * W, rows) as Q-values."""
        return EpsilonGreedyDistribution(self, inputs)


class EpsilonGreedyDistribution(CategoricalDistribution):
    """Each component is uniform with probability epsilon, else the one of the highest input."""

    def __init__(self, head: EpsilonGreedyHead, inputs: torch.Tensor) -> None:
        super().__init__(head, inputs)
        self._epsilon = head.epsilon
        self._choices = head.last + 1  # (D, 1) or (D, rows)
        self._possible: torch.Tensor | None = None  # (D, W, rows) bool; None: all
        if (inputs <= IMPOSSIBLE).any():
            self._possible = self.logits > IMPOSSIBLE
            self._choices = self._possible.sum(1)

    def sample(self, generator: torch.Generator | None) -> tuple[torch.Tensor, torch.Tensor]:
        """Draw with two uniform numbers per component, whether to explore and what; possible actions only.

        Nobody learns from the log-probabilities, which are left at 0.
        """
        best = self.logits.argmax(1)  # (D, rows)
        whether, what = torch.rand((2, *best.shape), generator=generator)
        drawn = torch.minimum((what * self._choices).long(), self._choices - 1)  # among the possible ones
        if self._possible is not None:
            order = self._possible.cumsum(1) - 1  # (D, W, rows)
            drawn = ((order == drawn[:, None]) & self._possible).int().argmax(1)
        actions = torch.where(whether < self._epsilon, drawn, best)
        return self._flat(actions), self._joined(torch.zeros(best.shape))
