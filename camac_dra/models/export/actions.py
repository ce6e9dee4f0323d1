"""The conversion of actions to an agent's own space, in torch, for the exporter to trace."""

import math
from typing import Any

import numpy as np
import torch
from torch import nn

from camac_dra.environment.third_party.action_parts import (
    choices,
    first_choices,
    is_simplex,
    leaf_columns,
    unit_limits,
)
from camac_dra.environment.third_party.actions import SIMPLEX_GAIN, common_box, float_bounds, unit_scaling
from camac_dra.environment.third_party.spaces import is_plain
from camac_dra.models.spaces import space_of
from camac_dra.models.team import PolicyMapping


class OwnActions(nn.Module):
    """Converts actions from the common space to one agent's, as `CommonSpaces.own_array` does.

    Attributes:
        composite: as in `CommonSpaces`.
    """

    def __init__(self, team: PolicyMapping, agent: int) -> None:
        super().__init__()
        assert team.own_spaces is not None
        everyone: list[Any] = [space_of(entry["action"]) for entry in team.own_spaces.descriptions]
        self.composite = not is_plain(everyone)
        self._common: Any = team.action_space
        self._leaves = leaf_columns(everyone[agent], len(choices(self._common)))
        self._unit_scale = not (self.composite or choices(self._common)) and common_box(everyone) is None

    def forward(self, actions: torch.Tensor) -> list[torch.Tensor]:
        """Return a tensor (batch, *leaf.shape) for each leaf of the agent's space."""
        actions = actions.reshape(actions.shape[0], -1)
        return [
            self._convert(leaf, actions[:, columns]).to(_torch_dtype(leaf)).reshape(-1, *leaf.shape)
            for leaf, columns in self._leaves
        ]

    def _convert(self, leaf: Any, components: torch.Tensor) -> torch.Tensor:
        if choices(leaf):
            indices = components.long()
            start = torch.tensor(first_choices(leaf).tolist())
            return indices * (indices < torch.tensor(choices(leaf))) + start
        if is_simplex(leaf):
            return (SIMPLEX_GAIN * components.double()).reshape(-1, *leaf.shape).softmax(-1)
        if not self.composite:
            return self._plain_box(leaf, components)
        center, scale = map(torch.from_numpy, unit_scaling(*float_bounds(leaf)))
        limits = torch.from_numpy(unit_limits(leaf))
        values = center + scale * components.double().clamp(-limits, limits)
        return _clip(leaf, values, *_bounds(leaf, np.float64))

    def _plain_box(self, box: Any, actions: torch.Tensor) -> torch.Tensor:
        size = math.prod(box.shape)
        low, high = _bounds(box, np.result_type(box.dtype, np.float32))
        values = actions.to(low.dtype)
        if self._unit_scale:
            values = 2.0 * (low / 2.0 + (high / 2.0 - low / 2.0) * ((actions + 1.0) / 2.0).to(low.dtype))
        values = _clip(box, values, low, high)
        values = torch.where(actions <= torch.from_numpy(self._common.low[:size]), low, values)
        return torch.where(actions >= torch.from_numpy(self._common.high[:size]), high, values)


def _bounds(box: Any, precision: Any) -> list[torch.Tensor]:
    return [torch.from_numpy(bound.ravel().astype(precision)) for bound in (box.low, box.high)]


def _clip(box: Any, values: torch.Tensor, low: torch.Tensor, high: torch.Tensor) -> torch.Tensor:
    return (values if box.dtype.kind == "f" else values.round()).clamp(low, high)


def _torch_dtype(space: Any) -> torch.dtype:
    return torch.from_numpy(np.zeros(0, space.dtype)).dtype
