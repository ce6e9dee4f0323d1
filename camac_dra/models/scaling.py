"""Normalisation of observations and returns by running moments.

Each network holds a frozen mean and scale for its observations and returns. These statistics are sent and
saved together with the weights. They stay fixed while a rollout fragment is sampled and used for training.

Between fragments, the moments of all sampled batches are merged (Chan, Golub and LeVeque 1983). The merged
moments do not depend on the order in which the environment runners deliver their batches.
``robust_moments.py`` keeps outliers out of the observation moments.
"""

import copy
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, cast

import numpy as np
import torch
from torch import nn

from camac_dra.models.kind_scaling import KindColumns, KindScaling, readable_scaling
from camac_dra.utils.errors import TrainingDivergedError

# Relative to the mean. A smaller standard deviation is float32's rounding error.
ROUNDING_TOLERANCE = 2.0**-22
_MIN_STD = 2.0**-126  # the smallest normal float32, whose reciprocal is still finite
_MAX_EXACT = 2.0**24  # beyond it, float32's rounding errors exceed 1
PRETRAINED_COUNT = 10_000  # pseudo-count, in rows, given to the scaling of a pretrained network


@dataclass(frozen=True, slots=True)
class RunningMoments:
    """The number of samples, and each feature's mean and sum of squared deviations.

    Instances are immutable, so they can be kept as snapshots without copying.
    """

    count: float
    mean: np.ndarray  # (F,) float64
    squares: np.ndarray  # (F,) float64, sum of squared deviations from the mean

    @classmethod
    def empty(cls, size: int) -> RunningMoments:
        """Return empty moments for ``size`` features."""
        return cls(0.0, np.zeros(size), np.zeros(size))

    @classmethod
    def of(cls, rows: torch.Tensor) -> RunningMoments:
        """Return the moments of ``rows`` (n, F)."""
        if not len(rows):
            return cls.empty(rows.shape[1])
        rows = rows.double()  # squares of very large or small numbers do not fit into float32
        mean = rows.mean(0)
        moments_array = torch.stack([mean, (rows - mean).square_().sum(0)]).cpu().numpy()
        return cls(float(len(rows)), *moments_array)

    @classmethod
    def from_pretrained(cls, mean: torch.Tensor, std: torch.Tensor) -> RunningMoments:
        """Return moments that reproduce the ``mean`` and ``std`` (F,) of an already trained scaler.

        The scaler's sample count is unknown, so the moments are given a count of 10,000 rows. A mean of 0 and
        a standard deviation of 1 for all features indicate an unfitted scaler. The result is then empty.
        """
        if (mean == 0.0).all() and (std == 1.0).all():
            return cls.empty(len(mean))
        variance = std.double().cpu().numpy() ** 2
        return cls(float(PRETRAINED_COUNT), mean.double().cpu().numpy(), PRETRAINED_COUNT * variance)

    def merge(self, other: RunningMoments, max_count: float = np.inf) -> RunningMoments:
        """Return the combined moments of both data sets (Chan et al. 1983).

        If ``self`` covers more than ``max_count`` rows, its weight is reduced to that of ``max_count`` rows.
        Over repeated merges, the influence of old data therefore decays exponentially.
        """
        if other.count == 0.0:
            return self
        weight = min(1.0, max_count / self.count) if self.count else 1.0
        weighted_count = self.count * weight
        count = weighted_count + other.count
        delta = other.mean - self.mean
        mean = self.mean + delta * (other.count / count)
        squares = (
            self.squares * weight + other.squares + delta * delta * (weighted_count * other.count / count)
        )
        return RunningMoments(count, mean, squares)

    @property
    def std(self) -> np.ndarray:
        """The standard deviation (F,) of each feature, for use as a divisor in normalisation.

        Some features, such as padding, are constant apart from rounding errors. To avoid amplifying those
        errors, the result for a constant feature is 1. If the feature is so large that its rounding errors
        exceed 1, the result is the absolute value of its mean instead.
        """
        deviation = self.variation
        size = np.abs(self.mean)
        return np.where(deviation == 0.0, np.where(size > _MAX_EXACT, size, 1.0), deviation)

    @property
    def variation(self) -> np.ndarray:
        """The standard deviation (F,) of each feature, or 0 if it is only a rounding error."""
        deviation = np.sqrt(self.squares / max(self.count, 1.0))
        is_constant = deviation < np.maximum(ROUNDING_TOLERANCE * np.abs(self.mean), _MIN_STD)
        return np.where(is_constant, 0.0, deviation)

    def check_finite(self, name: str) -> None:
        """Raise ``TrainingDivergedError`` about ``name`` unless mean and deviation are finite as float32."""
        if not (np.abs([self.mean, self.std]) <= np.finfo(np.float32).max).all():
            raise TrainingDivergedError(
                f"the mean and standard deviation of {name} must be finite, got NaN or infinity. The "
                "normalisation statistics were not updated"
            )


class ObservationScaler(nn.Module):
    """Centres, scales and clips observations, using frozen moments.

    Until the moments are set, the scaler is the identity function.
    """

    mean: torch.Tensor
    scale: torch.Tensor

    def __init__(self, size: int, clip: float = 10.0) -> None:
        super().__init__()
        self.clip = clip
        self.register_buffer("mean", torch.zeros(size))  # (F,)
        self.register_buffer("scale", torch.ones(size))  # (F,) one over the standard deviation

    @property
    def kinds(self) -> KindScaling | None:
        """The scaling of each kind of agent, or None if all observations are scaled alike."""
        return cast("KindScaling | None", self._modules.get("by_kind"))

    def separate_kinds(self, columns: KindColumns | None) -> None:
        """Scale each kind of agent by its own moments too, if inputs have ``columns`` that tell it."""
        if columns is not None and self.kinds is None:
            self.by_kind = KindScaling(len(self.mean), columns).to(self.mean.device)

    def standardized(self, x: torch.Tensor) -> torch.Tensor:
        """Return features (..., F) centred and scaled, in a new tensor."""
        if (kinds := self.kinds) is not None:
            return kinds(x, self.mean, self.scale)
        return (x - self.mean).mul_(self.scale)

    def features(self, x: torch.Tensor) -> torch.Tensor:
        """Normalise and clip features (..., F)."""
        return self.standardized(x).clamp_(-self.clip, self.clip)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Normalise and clip observations (..., F)."""
        return self.features(x)

    def rows(self, x: torch.Tensor) -> torch.Tensor:
        """Return the samples from which moments are computed; for this scaler, they are ``x`` unchanged."""
        return x

    def moments(self) -> RunningMoments:
        """Return this scaler's mean and variance as `RunningMoments`, empty if it has not been fitted."""
        return RunningMoments.from_pretrained(self.mean, 1.0 / self.scale)

    @torch.no_grad()
    def set_moments(self, moments: RunningMoments, by_kind: Sequence[RunningMoments] = ()) -> None:
        """Normalise with ``moments`` from now on. Each kind with samples in ``by_kind`` is kept readable.

        Raises:
            TrainingDivergedError: the moments are not finite.
        """
        for mean, scale, _, new_mean, new_scale in self._fitted(moments, by_kind):
            mean.copy_(new_mean)
            scale.copy_(new_scale)
        if self.kinds is not None:
            self.kinds.update_zoom(self.scale)

    @torch.no_grad()
    def refit_clipped(self, moments: RunningMoments, by_kind: Sequence[RunningMoments] = ()) -> None:
        """Like `set_moments`, but only for features that reach the clip within a standard deviation."""
        if not moments.count:
            return
        for mean, scale, data, new_mean, new_scale in self._fitted(moments, by_kind):
            distance = (torch.from_numpy(data.mean).to(mean) - mean).abs()
            is_clipped = (distance + torch.from_numpy(data.variation).to(mean)) * scale > self.clip
            mean[is_clipped] = new_mean.to(mean)[is_clipped]
            scale[is_clipped] = new_scale.to(mean)[is_clipped]

    def _fitted(
        self, moments: RunningMoments, by_kind: Sequence[RunningMoments]
    ) -> Iterator[tuple[torch.Tensor, torch.Tensor, RunningMoments, torch.Tensor, torch.Tensor]]:
        """Yield each stored mean and scale (F,), the moments of their data, and the values that fit those."""
        for each in (moments, *by_kind):
            each.check_finite("observations")
        std = moments.std
        yield self.mean, self.scale, moments, torch.from_numpy(moments.mean), torch.from_numpy(1.0 / std)
        if (kinds := self.kinds) is None:
            return
        pooled = moments.mean[: kinds.size], std[: kinds.size]
        for index, own in enumerate(by_kind):
            if own.count:
                mean, divisor = map(torch.from_numpy, readable_scaling(own.mean, own.variation, *pooled))
                yield kinds.mean[index], kinds.scale[index], own, mean, 1.0 / divisor


class EntityScaler(ObservationScaler):
    """An observation scaler for observations (..., E, F + 1) that have one row per visible entity.

    The same scaling is applied to every row. The last column is a mask, and is left unchanged. Rows that the
    mask marks as padding are set to zero.
    """

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Normalise and clip entity rows (..., E, F + 1)."""
        mask = x[..., -1:]
        return torch.cat([self.features(x[..., :-1]) * (mask > 0.5), mask], dim=-1)

    def rows(self, x: torch.Tensor) -> torch.Tensor:
        """Return the features (rows, F) of the non-padding entities in observations (..., E, F + 1)."""
        entities = x.flatten(0, -2)
        return entities[entities[:, -1] > 0.5][:, :-1]


def stack_scalers(scalers: Sequence[ObservationScaler], assignment: Any) -> ObservationScaler:
    """Return one scaler for the observations (..., N, *shape) of agents that have different ``scalers``.

    ``assignment`` (N,) or (..., N) holds each agent's index into ``scalers``.
    """
    joint = copy.deepcopy(scalers[0])
    indices = torch.as_tensor(np.array(assignment, np.int64), device=joint.mean.device)
    if isinstance(joint, EntityScaler):
        indices = indices[..., None]
    joint.mean = torch.stack([scaler.mean for scaler in scalers])[indices]
    joint.scale = torch.stack([scaler.scale for scaler in scalers])[indices]
    if joint.kinds is not None:
        tables = [scaler.kinds for scaler in scalers if scaler.kinds is not None]
        joint.kinds.first_rows = indices * joint.kinds.num_kinds
        for name in ("mean", "scale", "zoom"):
            setattr(joint.kinds, name, torch.cat([getattr(table, name) for table in tables]))
    return joint


class ReturnScaler(nn.Module):
    """Converts between the value network's outputs and actual returns: ``return = value * std + mean``.

    Changing ``mean`` and ``std`` alone would change the predicted returns. `set_moments` therefore also
    rescales the value network's output layers to compensate (PopArt, van Hasselt et al. 2016).
    """

    mean: torch.Tensor
    std: torch.Tensor

    def __init__(self) -> None:
        super().__init__()
        self.register_buffer("mean", torch.zeros(()))
        self.register_buffer("std", torch.ones(()))

    def moments(self) -> RunningMoments:
        """Return this scaler's mean and variance as `RunningMoments`, empty if it has not been fitted."""
        return RunningMoments.from_pretrained(self.mean[None], self.std[None])

    def to_returns(self, values: torch.Tensor) -> torch.Tensor:
        """Convert the value network's normalised outputs to actual returns."""
        return values * self.std + self.mean

    def from_returns(self, returns: torch.Tensor) -> torch.Tensor:
        """Convert actual returns to the normalised scale of the value network's outputs."""
        return (returns - self.mean) / self.std

    @torch.no_grad()
    def set_moments(self, moments: RunningMoments, values: Iterable[Sequence[nn.Linear]]) -> None:
        """Set the moments of the returns, and rescale the output layers to preserve the predicted returns.

        ``moments`` has a single feature, the return. ``values`` holds one sequence of output layers for each
        value network that uses this scaler. If a network's prediction is the sum of several layers' outputs,
        its sequence must contain all of those layers.

        Raises:
            TrainingDivergedError: the moments are not finite.
        """
        moments.check_finite("returns")
        mean = float(moments.mean[0])
        std = float(moments.std[0])
        factor = float(self.std) / std
        shift = (float(self.mean) - mean) / std
        for layers in values:
            for layer in layers:
                layer.weight.mul_(factor)
                layer.bias.mul_(factor)
            layers[-1].bias.add_(shift)  # the outputs are summed, so shift only one layer
        self.mean.fill_(mean)
        self.std.fill_(std)
