"""Arranges an actor's outputs as the inputs of RLlib's action distributions.

Axes: D discrete components, each padded to W choices, and C continuous components.
"""

import itertools
from typing import Any

import numpy as np
import torch
from gymnasium import spaces
from ray.rllib.core.distribution.torch.torch_distribution import (
    TorchDeterministic,
    TorchDiagGaussian,
    TorchMultiCategorical,
    TorchMultiDistribution,
)
from torch import nn

from camac_dra.environment.third_party.action_parts import (
    CONTAINERS,
    MixedSpace,
    choices,
    flat_space,
    leaf_columns,
    leaves,
    nest,
)
from camac_dra.environment.third_party.actions import float_bounds, unit_scaling
from camac_dra.models.distributions import MASKED_LOGIT
from camac_dra.rllib.distributions import Categorical
from camac_dra.utils.errors import CapabilityError


def network_action_space(space: Any) -> spaces.Space[Any]:
    """Return the space in which the actor of an RLModule with this action space acts.

    Raises:
        CapabilityError: RLlib's own env runner cannot deliver a part of the actions.
    """
    if isinstance(space, MixedSpace):
        return space
    for leaf in leaves(space):
        if not _is_delivered(leaf, nested=leaf is not space):
            raise CapabilityError(
                f"action_space: with a standard RLlib configuration, network_spec cannot choose {leaf}. It "
                "needs Discrete, or one-dimensional MultiDiscrete or Box of floats, counted from 0, or a "
                "Dict or Tuple of them. Use PPOArrays, which takes all of the project's action spaces"
            )
    return flat_space([space]) if isinstance(space, CONTAINERS) else space


def _is_delivered(leaf: Any, nested: bool) -> bool:
    if isinstance(leaf, spaces.Box):
        return not nested or (len(leaf.shape) == 1 and leaf.dtype in (np.float32, np.float64))
    return isinstance(leaf, spaces.Discrete | spaces.MultiDiscrete) and (
        len(leaf.shape or ()) <= 1 and not np.any(leaf.start)
    )


class ActionInputs(nn.Module):
    """Masks an actor's outputs, removes their padding, and puts them in the order that RLlib expects.

    RLlib scales only a Box that has all its bounds. For any other, the Gaussians are scaled here.

    Attributes:
        distribution: the class of the distribution that takes the result.
    """

    logits: torch.Tensor  # the outputs that are not padding
    order: torch.Tensor | None
    scale: torch.Tensor | None
    shift: torch.Tensor | None

    def __init__(self, space: Any) -> None:
        super().__init__()
        sizes = choices(space)
        width = max(sizes, default=0)
        self._num_logits = len(sizes) * width
        logits = [component * width + np.arange(size) for component, size in enumerate(sizes)]
        parts = leaf_columns(space, len(sizes))
        num_means = max(0, max(columns.stop for _, columns in parts) - len(sizes))
        scale = np.ones(self._num_logits + 2 * num_means, np.float32)
        shift = np.zeros_like(scale)
        by_leaf = []
        for leaf, columns in parts:
            if not isinstance(leaf, spaces.Box):
                by_leaf.append(np.concatenate(logits[columns]))
                continue
            means = np.arange(columns.start, columns.stop) - len(sizes) + self._num_logits
            by_leaf.append(np.concatenate([means, means + num_means]))
            if not leaf.is_bounded():
                shift[means], scale[means] = unit_scaling(*float_bounds(leaf))
                shift[means + num_means] = np.log(scale[means].clip(min=np.finfo(np.float32).eps))
        order = np.concatenate([by_leaf[i] for i in _by_sorted_keys(nest(space, itertools.count()))])
        is_scaled = shift.any() or (scale != 1.0).any()
        self._set_constant("logits", np.concatenate([np.zeros(0, np.int64), *logits]))
        self._set_constant("order", None if np.array_equal(order, np.arange(len(scale))) else order)
        self._set_constant("scale", scale if is_scaled else None)
        self._set_constant("shift", shift if is_scaled else None)
        self.distribution = _distribution_class(space, list(map(len, by_leaf)))

    def _set_constant(self, name: str, values: np.ndarray | None) -> None:
        self.register_buffer(name, None if values is None else torch.from_numpy(values), persistent=False)

    def forward(self, outputs: torch.Tensor, masks: torch.Tensor | None) -> torch.Tensor:
        """Convert ``outputs`` (rows, D * W + 2 * C). The rows of ``masks`` may omit the padding."""
        if masks is not None:
            outputs = outputs.masked_fill(self._forbidden(outputs, masks), MASKED_LOGIT)
        if self.scale is not None and self.shift is not None:
            outputs = outputs * self.scale + self.shift
        return outputs if self.order is None else outputs[:, self.order]

    def _forbidden(self, outputs: torch.Tensor, masks: torch.Tensor) -> torch.Tensor:
        invalid = ~masks.reshape(len(outputs), -1)
        if invalid.shape[1] == self._num_logits == outputs.shape[1]:
            return invalid
        if not self._num_logits or invalid.shape[1] not in (self._num_logits, len(self.logits)):
            raise CapabilityError(
                f"action_mask: must have one entry for each of the {len(self.logits)} discrete choices, got "
                f"{invalid.shape[1]}"
            )
        forbidden = torch.zeros_like(outputs, dtype=torch.bool)
        columns = slice(self._num_logits) if invalid.shape[1] == self._num_logits else self.logits
        forbidden[:, columns] = invalid
        return forbidden


class _Product(TorchMultiDistribution):
    """RLlib's distribution of nested actions, whose mode has one log-probability for each row.

    RLlib's own mode adds up arrays in the shapes of the parts, which do not broadcast.
    """

    def to_deterministic(self) -> Any:
        return _Mode(super().to_deterministic().sample(), self)


class _Mode(TorchDeterministic):
    def __init__(self, actions: Any, source: _Product) -> None:
        super().__init__(actions)
        self._source = source

    def sample(self, **kwargs: Any) -> Any:
        return self.loc

    def logp(self, value: Any, **kwargs: Any) -> Any:
        return self._source.logp(value)


def _by_sorted_keys(nested: Any) -> list[Any]:
    """Return the values in nested dicts and tuples in RLlib's order, which sorts the keys."""
    if isinstance(nested, dict):
        nested = tuple(nested[key] for key in sorted(nested))
    if not isinstance(nested, tuple):
        return [nested]
    return [value for part in nested for value in _by_sorted_keys(part)]


def _distribution_class(space: Any, input_lens: list[int]) -> Any:
    if isinstance(space, spaces.Discrete):
        return Categorical
    if isinstance(space, spaces.MultiDiscrete):
        return TorchMultiCategorical.get_partial_dist_cls(input_lens=choices(space))
    if isinstance(space, spaces.Box):
        return TorchDiagGaussian
    classes = (_distribution_class(leaf, []) for leaf in leaves(space))
    return _Product.get_partial_dist_cls(
        space=space,
        child_distribution_cls_struct=nest(space, classes),
        input_lens=nest(space, iter(input_lens)),
    )
