"""State-value and action-value (Q) networks."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from functools import partial
from typing import Any

import torch
from torch import nn

from camac_dra.environment.third_party.pictures import Picture
from camac_dra.models.base import BaseModel
from camac_dra.models.layers import (
    MLP,
    PictureTorso,
    ResourceTorso,
    Seed,
    feedforward_torso,
    linear,
    make_generator,
)
from camac_dra.utils.errors import ConfigurationError


class _FullyConnected(BaseModel):
    """Base class for models whose hidden layers (``torso``) are fully connected."""

    torso: MLP | ResourceTorso | PictureTorso

    def _record_picture(self, picture: Picture | Mapping[str, Any] | None) -> Picture | None:
        """Store the layout of the picture that inputs start with as plain data, and return it."""
        if isinstance(picture, Mapping):
            picture = Picture.from_description(picture)
        if picture is not None:  # older model files lack this key
            self._options["picture"] = asdict(picture)
        return picture

    def set_activation(self, name: str) -> None:
        """Replace the activation function."""
        self.torso.set_activation(name)
        self._options["activation"] = name


class ValueNetwork(_FullyConnected):
    """Maps each state to ``output_size`` value estimates, by default a single state value.

    The network has fully connected layers of ``hidden_sizes``, followed by a linear output layer. The
    ``activation`` of the hidden layers is relu, elu or tanh. If each state starts with a ``picture``,
    convolutions read that part first.
    """

    def __init__(
        self,
        input_size: int,
        output_size: int = 1,
        *,
        hidden_sizes: Sequence[int] = (128, 128),
        activation: str = "relu",
        picture: Picture | Mapping[str, Any] | None = None,
        seed: Seed = None,
    ) -> None:
        """``seed`` is a seed or generator for the initial weights. None uses torch's global generator."""
        super().__init__(input_size, output_size, hidden_sizes=list(hidden_sizes), activation=activation)
        generator = make_generator(seed)
        picture = self._record_picture(picture)
        self.torso = feedforward_torso(input_size, hidden_sizes, activation, generator, picture)
        self.output = linear(self.torso.output_size, output_size, 1.0, generator)

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        """Map (..., input_size) to (..., output_size)."""
        return self.output(self.torso(state))


class QNetwork(_FullyConnected):
    """Estimates the Q-values of ``output_size`` discrete actions.

    With ``dueling``, a Q-value is the state value plus the mean-centred advantage (Wang et al. 2016).

    An action may consist of several components, each with the same number of choices. ``branches`` is the
    number of components. They share the hidden layers, but each has its own Q-values (Tavakoli et al. 2018).
    If there is a single reward for all components, the value of an action is the mean of its components'
    Q-values (Seyde et al. 2023).

    ``columns`` is optional, and gives the number of observed features per resource. These features must come
    first in each observation, and there must be one action component per resource. With ``columns``, a
    `ResourceTorso` evaluates each resource separately, using the same weights for all resources.

    If each state starts with a ``picture``, convolutions read that part first. ``layer_norm`` normalises the
    hidden layers as in `MLP`.
    """

    def __init__(
        self,
        input_size: int,
        output_size: int,
        *,
        hidden_sizes: Sequence[int] = (128, 128),
        activation: str = "relu",
        dueling: bool = True,
        branches: int = 1,
        columns: int | None = None,
        picture: Picture | Mapping[str, Any] | None = None,
        layer_norm: bool = False,
        seed: Seed = None,
    ) -> None:
        """Build the layers; ``seed`` determines the initial weights.

        ``output_size`` is the total number of choices, summed over all action components (``branches``).
        """
        sizes = {"hidden_sizes": list(hidden_sizes), "activation": activation}
        shared = {} if columns is None else {"columns": columns}  # older model files lack this key
        super().__init__(input_size, output_size, **sizes, dueling=dueling, branches=branches, **shared)
        if layer_norm:  # older model files lack this key
            self._options["layer_norm"] = True
        if output_size % branches:
            raise ConfigurationError(
                f"output_size must be a multiple of branches ({branches}), got {output_size}. Each branch "
                "(action component) needs the same number of outputs"
            )
        self.branches = branches
        generator = make_generator(seed)
        layer: Callable[[int, float, torch.Generator | None], nn.Linear]
        if columns is None:
            picture = self._record_picture(picture)
            self.torso = feedforward_torso(
                input_size, hidden_sizes, activation, generator, picture, layer_norm=layer_norm
            )
            layer = partial(linear, self.torso.output_size)
        else:
            self.torso = ResourceTorso(
                input_size, columns, branches, hidden_sizes, activation, generator, layer_norm=layer_norm
            )
            layer = self.torso.linear
        self.advantage = layer(output_size, 1.0, generator)
        self.value = layer(branches, 1.0, generator) if dueling else None

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        """Map (..., input_size) to Q-values (..., output_size)."""
        features = self.torso(state)
        q = self.advantage(features)  # (..., A)
        if self.value is not None:
            parts = q.unflatten(-1, (self.branches, -1))  # (..., D, W)
            q = (self.value(features)[..., None] + parts - parts.mean(-1, keepdim=True)).flatten(-2)
        return q


def best_values(next_target: torch.Tensor, next_online: torch.Tensor | None) -> torch.Tensor:
    """Return the target network's Q-value (..., 1) for the best action in the next state.

    ``next_target`` and ``next_online`` (..., A) are the Q-values of the target and online networks. The best
    action is the argmax of ``next_online`` (double Q-learning, van Hasselt et al. 2016). If ``next_online``
    is None, it is the argmax of ``next_target``.
    """
    selector = next_target if next_online is None else next_online
    return next_target.gather(-1, selector.argmax(-1, keepdim=True))
