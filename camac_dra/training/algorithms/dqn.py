"""Deep Q-learning (Mnih et al. 2015) with double Q-learning, dueling heads, n-step returns and replay.

The code shared with SAC is in ``replay_learner.py``.
"""

import copy
import math
from collections.abc import Mapping
from typing import Any, Self

import torch
from torch import nn
from torch.nn import functional

from camac_dra.environment.observations.observer import PARTIAL_PER_RESOURCE
from camac_dra.models.distributions import (
    MASKED_LOGIT,
    CategoricalDistribution,
    CategoricalHead,
    factored_head,
    make_action_head,
)
from camac_dra.models.scaling import ObservationScaler, ReturnScaler
from camac_dra.models.value_networks import QNetwork, best_values
from camac_dra.training.algorithms.learner import Batch, UpdateMetrics, total_env_steps
from camac_dra.training.algorithms.optimization import LearningScheduler
from camac_dra.training.algorithms.replay_learner import ReplayLearner, ReplayNetworks
from camac_dra.utils.errors import CapabilityError

EXPLORATION_FRACTION = 0.2  # fraction of the run over which epsilon decays by default
ACTION_GAP_WEIGHT = 0.9  # fraction of the action gap that is subtracted from the target


class QNetworks(ReplayNetworks[QNetwork]):
    """An online `QNetwork`, its target network, and the scalers that they share.

    The greedy action is the one with the highest advantage. Acting therefore needs only the online network's
    torso (its hidden layers) and its advantage layer.

    The outputs are grouped into branches, and each branch scores the choices of one action component. A
    discrete action has one branch, and a multi-discrete action has one branch per component.

    The networks output normalised Q-values, which ``return_scaler`` converts to reward units. If
    ``return_scaler`` is None, the outputs are already in reward units.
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
        """Wrap both networks. The learner periodically updates ``target`` from ``online``."""
        super().__init__(head, (online.input_size,), online.torso, online.advantage, observation_scaler)
        self.valued = online
        self.target = target.requires_grad_(False)
        self.return_scaler = return_scaler

    def inference_weights(self) -> dict[str, torch.Tensor]:
        """Return copies of the weights needed to choose actions, plus the exploration rate epsilon."""
        return {**super().inference_weights(), "epsilon": torch.tensor(self.head.epsilon)}

    def load_inference_weights(self, weights: Mapping[str, torch.Tensor]) -> None:
        """Load the weights and epsilon returned by `inference_weights`. Checkpoints have no epsilon."""
        super().load_inference_weights(weights)
        self.head.epsilon = float(weights.get("epsilon", 0.0))

    def by_component(self, q: torch.Tensor, masks: torch.Tensor | None = None) -> torch.Tensor:
        """Reshape Q-values from (rows, O) to (rows, D, W), with one branch per action component.

        D is the number of action components, W is the largest number of choices in a component, and O is
        D * W. Two kinds of entry are set to ``MASKED_LOGIT``: the padding of components with fewer than W
        choices, and the actions for which ``masks`` (rows, O) is false.
        """
        if masks is not None:
            q = q.masked_fill(~masks, MASKED_LOGIT)
        q = q.unflatten(-1, (len(self.head.sizes), self.head.width))
        impossible = self.head.impossible[..., 0].to(q.device)
        return q.masked_fill(impossible, MASKED_LOGIT) if self.head.padded else q

    def credited(self, values: torch.Tensor) -> torch.Tensor:
        """Convert values by action component (rows, D, 1) to the TD targets' shape.

        That is (rows, D) with factored credit, and otherwise their mean (rows,).
        """
        return values[..., 0] if self.head.by_component else values.mean((1, 2))

    def chosen_q(self, states: torch.Tensor, actions: torch.Tensor) -> torch.Tensor:
        """Return the online network's `credited` Q-values of the ``actions`` taken in ``states``."""
        q = self.by_component(self.online(self.scaled(states)))  # (rows, D, W)
        return self.credited(q.gather(-1, actions.reshape(len(q), -1, 1)))

    def best_q(self, states: torch.Tensor, masks: torch.Tensor | None, *, double: bool) -> torch.Tensor:
        """Return the target network's `credited` Q-values of the best valid actions in ``states``.

        With ``double``, the online network chooses those actions.
        """
        x = self.scaled(states)
        online_q = self.by_component(self.online(x), masks) if double else None
        return self.credited(best_values(self.by_component(self.target(x), masks), online_q))


class DQN(ReplayLearner[QNetworks]):
    """DQN with a Huber loss on the chosen actions' Q-values, and decaying epsilon-greedy exploration.

    An episode can end partway through an n-step transition. If it is truncated after k of the n steps, the
    bootstrap value is discounted by ``gamma ** k``. If it terminates, the bootstrap value is 0.

    With ``factored_credit``, each action component is trained separately on its own rewards. In that mode,
    the Q-values of different actions are very close, because delaying work by one step barely changes a long
    return. Noise could then hide the best action. To prevent this, the TD targets of all other actions are
    lowered, so that their Q-values end up ten times as far below the best one. The best action stays the
    same (advantage learning, Bellemare et al. 2016).
    """

    def make_policy(self, generator: torch.Generator) -> QNetworks:
        """Create the online and target Q-networks of one policy."""
        model = self.config.model
        training = self.config.training
        head = EpsilonGreedyHead.of(self.team.action_space, bool(training.factored_credit), model.type)
        size = math.prod(self.team.observation_shape)
        online = QNetwork(
            size,
            head.num_outputs,
            hidden_sizes=model.hidden_sizes,
            activation=model.activation,
            dueling=model.dueling,
            branches=len(head.sizes),
            columns=PARTIAL_PER_RESOURCE if model.by_resource else None,
            picture=self.team.picture,
            layer_norm=model.layer_norm,
            seed=generator,
        )
        scales_observations = training.normalize_observations and self.team.picture is None
        return QNetworks(
            online,
            copy.deepcopy(online),
            head,
            ObservationScaler(size) if scales_observations else None,
            ReturnScaler() if training.normalize_returns else None,
        )

    def set_schedules(self, env_steps: int) -> None:
        """Set the learning rate and epsilon to their values at ``env_steps``."""
        super().set_schedules(env_steps)
        self.epsilon = self._epsilon_after(env_steps)  # probability of a uniformly random action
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
        networks = self.policies[name]
        targets = networks.from_returns(self.targets(name, batch))  # (rows,) or (rows, D)
        chosen = networks.chosen_q(batch["states"], batch["actions"])  # same shape as the targets
        error = (targets - chosen.detach()).abs().mean()
        metrics = {"q_value": chosen.mean(), "td_error": error, "epsilon": self.epsilon}
        return functional.smooth_l1_loss(chosen, targets), metrics

    @torch.no_grad()
    def targets(self, name: str, batch: Batch) -> torch.Tensor:
        """Return the TD targets of the chosen actions, (rows,) or (rows, D), in reward units."""
        networks = self.policies[name]
        best = networks.best_q(batch["next_states"], batch.get("next_masks"), double=self.config.model.double)
        targets = batch["rewards"] + (batch["discounts"] * networks.to_returns(best).t()).t()
        if networks.head.by_component:
            return targets - ACTION_GAP_WEIGHT * self._action_gap(networks, batch)
        return targets

    @staticmethod
    def _action_gap(networks: QNetworks, batch: Batch) -> torch.Tensor:
        """Return the target network's best minus chosen Q-value per component (rows, D), in reward units."""
        q = networks.by_component(networks.target(networks.scaled(batch["states"])))  # (rows, D, W)
        gap = networks.credited(q.amax(-1, keepdim=True) - q.gather(-1, batch["actions"][..., None]))
        return gap if networks.return_scaler is None else gap * networks.return_scaler.std

    @staticmethod
    def value_layers(network: QNetwork) -> list[list[nn.Linear]]:
        """Return the advantage layer and, in a dueling network, the state-value layer."""
        return [[layer for layer in (network.advantage, network.value) if layer is not None]]


class EpsilonGreedyHead(CategoricalHead):
    """An epsilon-greedy action head. Its inputs are Q-values, or scores that rank actions the same way."""

    epsilon = 1.0

    @classmethod
    def of(cls, space: Any, by_component: bool = False, algorithm: str = "dqn") -> Self:
        """Return an epsilon-greedy head for the action space ``space``.

        If ``by_component`` is true, each component of a multi-discrete action is trained on its own reward.

        Raises ``CapabilityError``, naming ``algorithm``, for continuous actions.
        """
        head = (factored_head if by_component else make_action_head)(space)
        if not isinstance(head, CategoricalHead):
            raise CapabilityError(
                f"model.type: {algorithm!r} needs discrete or multi_discrete actions, got {space}. Use sac "
                "or actor_critic for continuous actions"
            )
        greedy_head = cls(head.sizes, scalar=head.scalar)
        greedy_head.by_component = head.by_component
        return greedy_head

    def distribution(self, inputs: torch.Tensor) -> EpsilonGreedyDistribution:
        """Return the epsilon-greedy distribution for Q-values (D * W, rows); see `QNetworks.by_component`."""
        return EpsilonGreedyDistribution(self, inputs)


class EpsilonGreedyDistribution(CategoricalDistribution):
    """An epsilon-greedy distribution that chooses each component of an action separately."""

    def __init__(self, head: EpsilonGreedyHead, inputs: torch.Tensor) -> None:
        super().__init__(head, inputs)
        self._epsilon = head.epsilon
        self._choices = head.last + 1  # (D, 1) or (D, rows)
        self._possible: torch.Tensor | None = None  # (D, W, rows) bool; None if all actions are valid
        if (inputs <= MASKED_LOGIT).any():
            self._possible = self.logits > MASKED_LOGIT
            self._choices = self._possible.sum(1)

    def sample(self, generator: torch.Generator | None) -> tuple[torch.Tensor, torch.Tensor]:
        """Sample valid actions, and return them with their log-probabilities set to 0.

        Each action component uses two uniform random numbers. The first decides whether to explore, and the
        second picks the random action. The log-probabilities are placeholders, since DQN does not use them.
        """
        best = self.logits.argmax(1)  # (D, rows)
        explore_draw, action_draw = torch.rand((2, *best.shape), generator=generator)
        drawn = torch.minimum((action_draw * self._choices).long(), self._choices - 1)  # among valid actions
        if self._possible is not None:
            order = self._possible.cumsum(1) - 1  # (D, W, rows)
            drawn = ((order == drawn[:, None]) & self._possible).int().argmax(1)
        actions = torch.where(explore_draw < self._epsilon, drawn, best)
        return self.head.to_action_shape(actions), self._reduce_components(torch.zeros(best.shape))
