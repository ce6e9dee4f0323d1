"""Scaling of the observations of several kinds of agent, which one network reads.

Moments over all agents would hide a reading from 0 to 1 beside another kind's watts. Separate moments would
hide that one kind's queues are longer than another's. So a kind keeps its place and its spread among all
agents, but both are limited to a range that a network can resolve.

Axes: K kinds, F features, T columns that identify an observation's kind.
"""

from dataclasses import dataclass

import numpy as np
import torch
from torch import nn

# Of a kind's scaled feature
MIN_STD = 0.5
MAX_STD = 3.0
MAX_MEAN = 3.0
_ZOOM_UNIT = 4.0  # of a natural logarithm


@dataclass(frozen=True)
class KindColumns:
    """The last columns of a network's input, which tell the kind of the agent that observed it.

    Attributes:
        num_kinds: K.
        kinds_by_id: (T,) the kind of each position in a one-hot id. If None, a single column holds the kind's
            index, in place of which the network gets the kind's `KindScaling.zoom`.
    """

    num_kinds: int
    kinds_by_id: tuple[int, ...] | None


class KindScaling(nn.Module):
    """The frozen means and scales of each kind's features. Until they are set, they change nothing.

    Attributes:
        mean, scale: (K, F).
        zoom: (K, 1) how far a kind's scale is from the pooled one; 0 if they are equal. It keeps readings of
            different sizes apart, without being an id.
        first_rows: added to the kinds' indices, if `stack_scalers` has joined the tables of several policies.
    """

    mean: torch.Tensor
    scale: torch.Tensor
    zoom: torch.Tensor
    weights: torch.Tensor
    first_rows: torch.Tensor | int = 0

    def __init__(self, input_size: int, columns: KindColumns) -> None:
        """``input_size`` is F + T."""
        super().__init__()
        weights = torch.tensor(columns.kinds_by_id or (1,), dtype=torch.float32)
        self.num_kinds = columns.num_kinds
        self.size = input_size - len(weights)
        self.has_ids = columns.kinds_by_id is not None
        self.register_buffer("weights", weights, persistent=False)  # (T,)
        self.register_buffer("mean", torch.zeros(columns.num_kinds, self.size))
        self.register_buffer("scale", torch.ones(columns.num_kinds, self.size))
        self.register_buffer("zoom", torch.zeros(columns.num_kinds, 1))

    def forward(self, x: torch.Tensor, mean: torch.Tensor, scale: torch.Tensor) -> torch.Tensor:
        """Standardise inputs (..., F + T). Ids take their part of the pooled ``mean`` and ``scale``."""
        size = self.size
        kinds = self._kinds(x) + self.first_rows
        features = (x[..., :size] - self.mean[kinds]) * self.scale[kinds]
        if not self.has_ids:
            return torch.cat([features, self.zoom[kinds]], dim=-1)
        return torch.cat([features, (x[..., size:] - mean[..., size:]) * scale[..., size:]], dim=-1)

    def update_zoom(self, pooled_scale: torch.Tensor) -> None:
        """Set `zoom` from the kinds' scales and the pooled one (F + T,)."""
        distances = (self.scale.log() - pooled_scale[: self.size].log()).abs()
        self.zoom.copy_(distances.amax(1, keepdim=True) / _ZOOM_UNIT)

    def split(self, rows: torch.Tensor) -> tuple[torch.Tensor, ...]:
        """Return the features (n, F) of each kind among inputs (rows, F + T)."""
        kinds = self._kinds(rows)
        counts = kinds.bincount(minlength=self.num_kinds)
        return rows[kinds.argsort(stable=True), : self.size].split(counts.tolist())

    def _kinds(self, x: torch.Tensor) -> torch.Tensor:
        indices = (x[..., self.size :] * self.weights).sum(-1).long()
        return indices.clamp(0, self.num_kinds - 1)  # checks of a network give it random inputs


def readable_scaling(
    mean: np.ndarray, std: np.ndarray, pooled_mean: np.ndarray, pooled_std: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return the mean to subtract from a kind's features, and the divisor. All arrays are (F,).

    ``std`` is 0 for a constant feature. The result is the pooled scaling wherever that is within the limits.
    """
    divisor = np.where(std > 0.0, pooled_std.clip(std / MAX_STD, std / MIN_STD), pooled_std)
    place = ((mean - pooled_mean) / pooled_std).clip(-MAX_MEAN, MAX_MEAN)
    return mean - place * divisor, divisor
