"""A standalone actor-critic network for use with a `Trainer`. Configured runs use ``factory.py`` instead."""

from collections.abc import Mapping, Sequence
from typing import Any

import torch
from gymnasium import spaces

from camac_dra.models.actor import Actor
from camac_dra.models.base import BaseModel
from camac_dra.models.checkpoints import TrainedPolicy
from camac_dra.models.distributions import CategoricalHead, make_action_head
from camac_dra.models.files import load_weights
from camac_dra.models.layers import MLP, POLICY_GAIN, Seed, linear, make_generator
from camac_dra.models.scaling import ObservationScaler, ReturnScaler
from camac_dra.models.spaces import describe_space, space_of
from camac_dra.models.value_networks import ValueNetwork
from camac_dra.utils.customisation import Fixed
from camac_dra.utils.errors import CheckpointError, ConfigurationError


class PolicyNetwork(BaseModel):
    """An actor-critic network that outputs action logits (or means, for continuous actions) and values.

    The network takes unnormalised states. With ``normalize_observations``, it normalises them itself, using
    frozen statistics. With ``normalize_returns``, the critic predicts normalised returns, and `values`
    converts these predictions back to the scale of the actual returns.

    If ``action_space`` is omitted, there are ``output_size`` discrete actions. For a MultiDiscrete space, the
    network outputs one row of logits per action component, and all rows are padded to the same length. For a
    Box space, the network outputs one mean per action component.

    Attributes:
        actor: the network that selects actions.
        value: the critic. If there is a ``return_scaler``, the critic's outputs are normalised returns.
    """

    action_space: Fixed[spaces.Space[Any]] = Fixed("Pass action_space to the constructor")

    def __init__(
        self,
        input_size: int,
        output_size: int,
        *,
        action_space: spaces.Space | Mapping[str, Any] | None = None,
        hidden_sizes: Sequence[int] = (128, 128),
        activation: str = "relu",
        normalize_observations: bool = False,
        normalize_returns: bool = False,
        seed: Seed = None,
    ) -> None:
        """Build the actor and the critic.

        ``action_space`` is either a Gymnasium space or a description returned by `describe_space`.
        """
        space = space_of(action_space) if isinstance(action_space, Mapping) else action_space
        space = spaces.Discrete(output_size) if space is None else space
        super().__init__(
            input_size,
            output_size,
            action_space=describe_space(space),
            hidden_sizes=list(hidden_sizes),
            activation=activation,
            normalize_observations=normalize_observations,
            normalize_returns=normalize_returns,
        )
        self.action_space = space
        head = make_action_head(self.action_space)
        if output_size != head.num_outputs:
            raise ConfigurationError(
                f"output_size must be {head.num_outputs} for {self.action_space}, got {output_size}"
            )
        generator = make_generator(seed)
        torso = MLP(input_size, hidden_sizes, activation, generator)
        output = linear(torso.output_size, output_size, POLICY_GAIN, generator)
        scaler = ObservationScaler(input_size) if normalize_observations else None
        self.actor = Actor(head, (input_size,), torso, output, scaler)
        self.value = ValueNetwork(
            input_size, hidden_sizes=hidden_sizes, activation=activation, seed=generator
        )
        self.return_scaler = ReturnScaler() if normalize_returns else None

    @property
    def action_size(self) -> int | None:
        """Number of actions, or None if actions have several components or are continuous."""
        head = self.actor.head
        return head.width if isinstance(head, CategoricalHead) and head.scalar else None

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        """Map (..., input_size) to logits or means (..., output_size)."""
        outputs = self.actor(state)[: self.output_size].t()
        return outputs.reshape(*state.shape[:-1], self.output_size)

    def act_as(self, trained: TrainedPolicy) -> None:
        """Load the weights of a trained MLP policy and of its critic into this network.

        The policy's normalisation statistics and activation function are loaded too. If loading fails, this
        network is left unchanged.

        Raises:
            CheckpointError: the policy has a different model type or different sizes.
        """
        model = trained.settings["model"]
        training = trained.settings["training"]
        sizes = {
            "input_size": (self.input_size, trained.observation_size),
            "action_space": (self.action_space, trained.action_space),
            "hidden_sizes": (self._options["hidden_sizes"], model["hidden_sizes"]),
            "recurrent_size": (None, model["recurrent_size"]),
            "critic": ("local", training["critic"]),
            "factored_credit": (False, bool(training["factored_credit"])),
        }
        trained.check_compatible("PolicyNetwork", ["actor_critic", "policy_gradient"], sizes)
        critic_prefixes = ("value.", "return_scaler.")
        weights = {
            name if name.startswith(critic_prefixes) else f"actor.{name}": value
            for name, value in trained.weights.items()
        }
        previous_scalers = self.actor.observation_scaler, self.return_scaler
        scaled = trained.scales_observations
        scales_returns = "return_scaler.std" in weights
        self.actor.observation_scaler = (
            (previous_scalers[0] or ObservationScaler(self.input_size)) if scaled else None
        )
        self.return_scaler = (previous_scalers[1] or ReturnScaler()) if scales_returns else None
        self.to(self.actor.device)  # new scalers are made on the CPU
        try:
            load_weights(self, weights, str(trained.path))
        except CheckpointError:
            self.actor.observation_scaler, self.return_scaler = previous_scalers
            raise
        self.actor.torso.set_activation(model["activation"])
        self.value.set_activation(model["activation"])
        self._options.update(
            activation=model["activation"], normalize_observations=scaled, normalize_returns=scales_returns
        )

    def values(self, state: torch.Tensor) -> torch.Tensor:
        """Return the critic's values (...) for states (..., input_size), on the scale of actual returns."""
        values = self.value(self.actor.scaled(state)).reshape(state.shape[:-1])
        return values if self.return_scaler is None else self.return_scaler.to_returns(values)
