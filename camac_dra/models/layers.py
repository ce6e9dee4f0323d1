"""Building blocks of networks: fully connected layers, a recurrent torso, and a helper for entity inputs."""

import itertools
import math
from collections import OrderedDict
from collections.abc import Sequence
from typing import Any

import torch
from torch import nn

from camac_dra.environment.third_party.pictures import Picture
from camac_dra.models.convolution import PictureEncoder
from camac_dra.models.tanh import Tanh
from camac_dra.utils.errors import ConfigurationError, ModelError, check_integer, check_one_of

HIDDEN_GAIN = math.sqrt(2.0)
POLICY_GAIN = 0.01  # initial policies are nearly uniform (Andrychowicz et al. 2021)
MIN_NORMALIZED_WIDTH = 8  # layer normalisation removes two degrees of freedom, which a narrower layer needs

Seed = int | torch.Generator | None  # for weight initialisation; None uses torch's global generator

ACTIVATIONS: dict[str, type[nn.Module]] = {"relu": nn.ReLU, "elu": nn.ELU, "tanh": Tanh}


def make_activation(name: str) -> nn.Module:
    """Return the activation function of that name, or raise ``ConfigurationError``."""
    return ACTIVATIONS[check_one_of("activation", name, ACTIVATIONS, ConfigurationError)]()


def make_generator(seed: Seed) -> torch.Generator | None:
    """Return a generator for weight initialisation from an integer seed. A generator or None is kept."""
    return torch.Generator().manual_seed(seed) if isinstance(seed, int) else seed


def linear(inputs: int, outputs: int, gain: float, generator: torch.Generator | None) -> nn.Linear:
    """Return a linear layer with orthogonal weights scaled by ``gain`` (Saxe et al. 2014) and zero bias."""
    layer = nn.Linear(inputs, check_integer("layer size", outputs, 1, ConfigurationError))
    nn.init.orthogonal_(layer.weight, gain, generator=generator)
    nn.init.zeros_(layer.bias)
    return layer


class MLP(nn.Sequential):
    """Fully connected layers, each followed by the activation; with no layers it is the identity."""

    def __init__(
        self,
        input_size: int,
        hidden_sizes: Sequence[int],
        activation_name: str,
        generator: torch.Generator | None = None,
        *,
        layer_norm: bool = False,
    ) -> None:
        """Build layers that map (..., input_size) to (..., output_size).

        With ``layer_norm``, all but very narrow layers are normalised before the activation (Ba et al. 2016).
        """
        super().__init__()
        sizes = [input_size, *hidden_sizes]
        for inputs, outputs in itertools.pairwise(sizes):
            layer: nn.Module = linear(inputs, outputs, HIDDEN_GAIN, generator)
            if layer_norm and outputs >= MIN_NORMALIZED_WIDTH:
                layer = nn.Sequential(layer, nn.LayerNorm(outputs))
            self.extend([layer, make_activation(activation_name)])
        self.output_size = sizes[-1]

    def set_activation(self, name: str) -> None:
        """Replace the activation function."""
        for index in range(1, len(self), 2):
            self[index] = make_activation(name)


class PictureTorso(nn.Sequential):
    """A `PictureEncoder` followed by an `MLP`."""

    def __init__(self, encoder: PictureEncoder, mlp: MLP) -> None:
        super().__init__(OrderedDict(encoder=encoder, mlp=mlp))
        self.output_size = mlp.output_size

    def set_activation(self, name: str) -> None:
        """Replace the activation function of the MLP."""
        self[-1].set_activation(name)  # type: ignore[operator]


def feedforward_torso(
    input_size: int,
    hidden_sizes: Sequence[int],
    activation_name: str,
    generator: torch.Generator | None,
    picture: Picture | None,
    count: int = 1,
    *,
    layer_norm: bool = False,
) -> MLP | PictureTorso:
    """Return an `MLP`, behind a `PictureEncoder` if each of the ``count`` inputs starts with a picture."""
    if picture is None:
        return MLP(input_size, hidden_sizes, activation_name, generator, layer_norm=layer_norm)
    encoder = PictureEncoder(picture, input_size, generator, count)
    mlp = MLP(encoder.output_size, hidden_sizes, activation_name, generator, layer_norm=layer_norm)
    return PictureTorso(encoder, mlp)


class ResourceTorso(nn.Module):
    """An MLP applied to each resource separately, with weights shared across resources.

    An observation (..., input_size) starts with ``columns`` per-resource features, each stored as a block of
    one value per resource. The MLP's input for a resource is that resource's value from every block, followed
    by the rest of the observation. For example, with two features and two resources, the observation
    ``[a0, a1, b0, b1, x]`` gives the inputs ``[a0, b0, x]`` and ``[a1, b1, x]``.

    The outputs for all resources are concatenated to (..., output_size). The method `linear` builds an output
    layer for this layout.
    """

    def __init__(
        self,
        input_size: int,
        columns: int,
        resources: int,
        hidden_sizes: Sequence[int],
        activation_name: str,
        generator: torch.Generator | None = None,
        *,
        layer_norm: bool = False,
    ) -> None:
        super().__init__()
        self.columns = columns
        self.resources = resources
        size = columns + input_size - columns * resources
        self.each = MLP(size, hidden_sizes, activation_name, generator, layer_norm=layer_norm)
        self.output_size = self.each.output_size * resources

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map (..., input_size) to (..., output_size)."""
        blocks, shared = x.split(
            [self.columns * self.resources, x.shape[-1] - self.columns * self.resources], -1
        )
        per_resource = blocks.unflatten(-1, (self.columns, self.resources)).transpose(-1, -2)  # (..., R, C)
        rest = shared[..., None, :].expand(*per_resource.shape[:-1], -1)
        return self.each(torch.cat([per_resource, rest], -1)).flatten(-2)

    def set_activation(self, name: str) -> None:
        """Replace the activation function."""
        self.each.set_activation(name)

    def linear(self, outputs: int, gain: float, generator: torch.Generator | None) -> nn.Linear:
        """Return a linear layer that is applied to each resource's features with the same weights.

        ``outputs`` is the layer's total number of outputs. Each resource gets an equal number of them.
        """
        each = linear(self.each.output_size, outputs // self.resources, gain, generator)
        return _LinearByResource(self.resources, each)


class _LinearByResource(nn.Linear):
    """A linear layer applied to each resource's features, with shared weights."""

    def __init__(self, resources: int, layer: nn.Linear) -> None:
        super().__init__(layer.in_features, layer.out_features)
        self.load_state_dict(layer.state_dict())
        self.resources = resources

    def forward(self, features: torch.Tensor) -> torch.Tensor:
        """Apply the layer to each of the R resources, mapping (..., R * H) to (..., R * outputs)."""
        return super().forward(features.unflatten(-1, (self.resources, -1))).flatten(-2)


class RecurrentTorso(nn.Module):
    """A feedforward torso followed by a gated recurrent unit (Cho et al. 2014), whose state is the output.

    The initial hidden state is zero.
    """

    def __init__(self, mlp: Any, recurrent_size: int, generator: torch.Generator | None = None) -> None:
        super().__init__()
        self.mlp = mlp
        self.cell = nn.GRUCell(self.mlp.output_size, recurrent_size)
        for weight in (self.cell.weight_ih, self.cell.weight_hh):
            for gate in weight.data.chunk(3):
                nn.init.orthogonal_(gate, generator=generator)
        nn.init.zeros_(self.cell.bias_ih)
        nn.init.zeros_(self.cell.bias_hh)
        self.output_size = self.memory_size = recurrent_size  # M

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Raise ``ModelError``, since a recurrent network needs its hidden state."""
        raise ModelError("model.recurrent_size: must be null, because this learner passes no hidden state")

    def make_decider(self, actor: Any) -> Any:
        """Return the decider of the layers before the GRU, or None if they send no messages."""
        return self.mlp.make_decider(actor) if hasattr(self.mlp, "make_decider") else None

    def recurrent_step(self, x: torch.Tensor, memory: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Step on inputs (rows, input_size); return one tensor (rows, M) as features and hidden state."""
        memory = self.cell(self.mlp(x), memory)
        return memory, memory

    def sequence(
        self, x: torch.Tensor, memory: torch.Tensor, starts: torch.Tensor, paused: torch.Tensor | None = None
    ) -> torch.Tensor:
        """Return the hidden states (T, rows, M) after each step of a sequence (T, rows, input_size).

        ``memory`` (rows, M) is the hidden state before the first step. ``starts`` (T, rows) marks the first
        step of each episode, at which the hidden state is reset. It does not advance in the steps that are
        ``paused`` (T, rows).
        """
        states = []
        inputs = self.mlp(x.flatten(0, 1)).unflatten(0, x.shape[:2])
        for step, (step_input, is_start) in enumerate(zip(inputs, starts, strict=True)):
            before = memory.masked_fill(is_start[:, None], 0.0)
            memory = self.cell(step_input, before)
            if paused is not None:
                memory = torch.where(paused[step, :, None], before, memory)
            states.append(memory)
        return torch.stack(states)


def split_entities(observations: torch.Tensor, num_features: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Split observations into entity features (rows, E, F) and a mask (rows, E) that is False for padding.

    An entity is something that an observation describes, such as a neighbouring agent. The first entity is
    the observing agent itself.

    The environment's ``graph`` observations have shape (rows, E, F + 1). Their last column is 1 for an entity
    and 0 for padding. Observations of shape (rows, F) are also accepted, and count as one entity each.

    Raises:
        ModelError: the observations have neither shape.
    """
    if observations.ndim == 2 and observations.shape[1] == num_features:
        return observations[:, None], observations.new_ones(observations.shape[0], 1, dtype=torch.bool)
    if observations.ndim == 3 and observations.shape[2] == num_features + 1:
        return observations[..., :-1], observations[..., -1] > 0.5
    raise ModelError(
        f"observations must have shape (rows, {num_features}), or (rows, entities, {num_features + 1}) with "
        f"the mask in the last column, got {tuple(observations.shape)}"
    )
