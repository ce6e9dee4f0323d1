"""The actor network of a single policy."""

from collections.abc import Mapping
from typing import Any

import torch
from torch import nn

from camac_dra.models.deciding import Decider
from camac_dra.models.devices import device_of
from camac_dra.models.distributions import ActionHead
from camac_dra.models.scaling import ObservationScaler
from camac_dra.utils.errors import CheckpointError


class Actor(nn.Module):
    """A policy network, which maps observations to the parameters of an action distribution.

    It normalises the observations, encodes them as features, and computes the parameters from those features.

    Algorithms extend this class with critics and other networks. ``INFERENCE_PREFIXES`` lists the name
    prefixes of the weights needed for inference. Only those weights are used for sampling, or loaded when a
    policy is read from a checkpoint.

    Attributes:
        head: turns network outputs into action distributions.
        input_shape: the shape of one network input. It is (F,) for a vector of F features. It is (E, F + 1)
            for E entities, such as neighbouring agents, where the extra column marks the valid rows. If the
            shape is empty, observations are not reshaped.
        torso: maps scaled observations (rows, *input_shape) to features (rows, H).
        output: maps features to the head's inputs. If None, the features are used directly.
        stack_size: the number of policies that this object runs; 1 unless it comes from `stack_actors`.
    """

    INFERENCE_PREFIXES: tuple[str, ...] = ("observation_scaler.", "torso.", "output.", "log_std")
    stack_size = 1

    def __init__(
        self,
        head: ActionHead,
        input_shape: tuple[int, ...],
        torso: Any,
        output: nn.Linear | None,
        observation_scaler: ObservationScaler | None = None,
    ) -> None:
        super().__init__()
        self.head = head
        self.input_shape = input_shape
        self.observation_scaler = observation_scaler
        self.torso = torso
        self.output = output
        deviations = head.num_deviations
        self.log_std = nn.Parameter(torch.full((deviations,), -0.5)) if deviations else None

    @property
    def device(self) -> torch.device:
        """The device of the weights, or the CPU if the model has no weights."""
        return device_of(self)

    @property
    def memory_size(self) -> int:
        """The size M of the hidden state; 0 if the network is not recurrent."""
        return getattr(self.torso, "memory_size", 0)

    def forward(self, observations: torch.Tensor) -> torch.Tensor:
        """Map raw float32 observations (rows, *shape) to the action distribution's parameters (O, rows)."""
        return self.from_features(self.torso(self.scaled(observations)))

    def step(self, observations: torch.Tensor, memory: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Run one step of a recurrent network on raw observations and the hidden state ``memory``.

        Returns the action distribution's parameters (O, rows) and the next hidden state (rows, M).
        """
        features, memory = self.torso.recurrent_step(self.scaled(observations), memory)
        return self.from_features(features), memory

    def make_decider(self) -> Decider | None:
        """Return the decider that the torso supplies, or None if this actor's agents send no messages."""
        make = getattr(self.torso, "make_decider", None)
        return None if make is None else make(self)

    def scaled(self, observations: torch.Tensor) -> torch.Tensor:
        """Reshape observations (..., *shape) to (rows, *input_shape) and normalise them."""
        x = observations.reshape(-1, *self.input_shape) if self.input_shape else observations
        return x if self.observation_scaler is None else self.observation_scaler(x)

    def from_features(self, features: torch.Tensor) -> torch.Tensor:
        """Map encoded observations (rows, H) to the action distribution's parameters (O, rows)."""
        if type(self.output) is nn.Linear:  # a tall product is faster than a wide one and a transposed copy
            outputs = torch.addmm(self.output.bias[:, None], self.output.weight, features.t())
        else:
            outputs = (features if self.output is None else self.output(features)).t()
        if self.log_std is None:
            return outputs
        log_std = self.log_std.view(self.stack_size, -1, 1).transpose(0, 1)  # (O, stack_size, 1)
        return torch.cat([outputs, log_std.expand(-1, -1, outputs.shape[1] // self.stack_size).flatten(1)])

    def inference_weights(self) -> dict[str, torch.Tensor]:
        """Return CPU copies of the weights needed for inference, keyed by name."""
        weights = self._select_inference_weights(self.state_dict())
        return {name: value.detach().to("cpu", copy=True) for name, value in weights.items()}

    def load_inference_weights(self, weights: Mapping[str, torch.Tensor]) -> None:
        """Load the weights needed for inference from a policy's state dict.

        Raises:
            CheckpointError: the weights do not match the network.
        """
        try:
            missing, _ = self.load_state_dict(self._select_inference_weights(weights), strict=False)
        except RuntimeError as error:
            raise CheckpointError(
                f"weights do not fit the network: {str(error).splitlines()[-1].strip()}"
            ) from None
        if missing_names := [name for name in missing if name.startswith(self.INFERENCE_PREFIXES)]:
            raise CheckpointError(f"weights do not fit the network: {missing_names[0]} is missing")

    def _select_inference_weights(self, weights: Mapping[str, Any]) -> dict[str, Any]:
        return {name: value for name, value in weights.items() if name.startswith(self.INFERENCE_PREFIXES)}
