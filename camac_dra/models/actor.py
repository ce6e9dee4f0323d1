"""The network by which one policy acts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import torch
from torch import nn

from camac_dra.models.devices import device_of
from camac_dra.models.distributions import ActionHead
from camac_dra.models.scaling import ObservationScaler
from camac_dra.utils.errors import CheckpointError


class Actor(nn.Module):
    """Scales observations, maps them to features, and these to the inputs of an action distribution.

    The networks of algorithms extend it by critics and the like. ``ACTS`` are the parts of the weights that
    acting needs: they are what is sent to sampling processes, and what a checkpoint's policy is made of.

    Attributes:
        head: how outputs are read as distributions of actions.
        input_shape: of one observation as the network takes it: (F,), or (E, F + 1) for rows of entities with
            a mask in the last column; () for whatever comes.
        torso: maps scaled observations (rows, *input_shape) to features (rows, H).
        output: maps features to what the head reads; None: the features are that.
    """

    ACTS: tuple[str, ...] = ("observation_scaler.", "torso.", "output.", "log_std")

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
        """Where the weights are; the CPU for a model without any."""
        return device_of(self)

    @property
    def memory_size(self) -> int:
        """M, numbers that the network remembers between steps."""
        return getattr(self.torso, "memory_size", 0)

    def forward(self, observations: torch.Tensor) -> torch.Tensor:
        """Return the head's inputs (O, rows) for raw observations (rows, *shape) float32."""
        return self.from_features(self.torso(self.scaled(observations)))

    def step(self, observations: torch.Tensor, memory: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the head's inputs (O, rows) and the memories (rows, M) after raw observations."""
        features, memory = self.torso.remember(self.scaled(observations), memory)
        return self.from_features(features), memory

    def scaled(self, observations: torch.Tensor) -> torch.Tensor:
        """Return observations (..., *shape) as the networks take them, (rows, *input_shape)."""
        x = observations.reshape(-1, *self.input_shape) if self.input_shape else observations
        return x if self.observation_scaler is None else self.observation_scaler(x)

    def from_features(self, features: torch.Tensor) -> torch.Tensor:
        """Return the head's inputs (O, rows) for features (rows, H)."""
        if type(self.output) is nn.Linear:  # a tall product is faster than a wide one and a transposed copy
            outputs = torch.addmm(self.output.bias[:, None], self.output.weight, features.t())
        else:
            outputs = (features if self.output is None else self.output(features)).t()
        if self.log_std is None:
            return outputs
        return torch.cat([outputs, self.log_std[:, None].expand_as(outputs)])

    def acting_weights(self) -> dict[str, torch.Tensor]:
        """Return copies of the weights that acting needs, by name."""
        return {name: value.detach().to("cpu", copy=True) for name, value in self._acting(self.state_dict())}

    def load_acting_weights(self, weights: Mapping[str, torch.Tensor]) -> None:
        """Load the acting weights among a policy's weights.

        Raises:
            CheckpointError: they do not fit.
        """
        try:
            missing, _ = self.load_state_dict(dict(self._acting(weights)), strict=False)
        except RuntimeError as error:
            raise CheckpointError(
                f"weights do not fit the network: {str(error).splitlines()[-1].strip()}"
            ) from None
        if lost := [name for name, _ in self._acting(dict.fromkeys(missing))]:
            raise CheckpointError(f"weights do not fit the network: {lost[0]} is missing")

    def _acting(self, weights: Mapping[str, Any]) -> list[tuple[str, Any]]:
        return [(name, value) for name, value in weights.items() if name.startswith(self.ACTS)]
