"""Normalisation of observations and returns by running moments.

Each network holds a frozen mean and scale for its observations and returns. These statistics are sent and
saved together with the weights. They stay fixed while a rollout fragment is sampled and used for training.

Between fragments, the moments of all sampled batches are merged (Chan, Golub and LeVeque 1983). The merged
moments do not depend on the order in which the environment runners deliver their batches.
``robust_moments.py`` keeps outliers out of the observation moments.
"""

import copy
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import numpy as np
import torch
from torch import nn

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
        deviation = np.sqrt(self.squares / max(self.count, 1.0))
        size = np.abs(self.mean)
        constant = deviation < np.maximum(ROUNDING_TOLERANCE * size, _MIN_STD)
        return np.where(constant, np.where(size > _MAX_EXACT, size, 1.0), deviation)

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

    def features(self, x: torch.Tensor) -> torch.Tensor:
        """Normalise and clip features (..., F)."""
        return (x - self.mean).mul_(self.scale).clamp_(-self.clip, self.clip)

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
    def set_moments(self, moments: RunningMoments) -> None:
        """Normalise with ``moments`` from now on.

        Raises:
            TrainingDivergedError: the moments are not finite.
        """
        moments.check_finite("observations")
        self.mean.copy_(torch.from_numpy(moments.mean))
        self.scale.copy_(torch.from_numpy(1.0 / moments.std))

    @torch.no_grad()
    def refit_clipped(self, moments: RunningMoments) -> None:
        """Like `set_moments`, but only for features that reach the clip within a standard deviation."""
        if not moments.count:
            return
        moments.check_finite("observations")
        mean = torch.from_numpy(moments.mean).to(self.mean)
        deviation = torch.from_numpy(np.sqrt(moments.squares / moments.count)).to(mean)  # 0 if constant
        is_clipped = ((mean - self.mean).abs() + deviation) * self.scale > self.clip
        self.mean[is_clipped] = mean[is_clipped]
        self.scale[is_clipped] = torch.from_numpy(1.0 / moments.std).to(mean)[is_clipped]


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


def stack_scalers(scalers: Sequence[ObservationScaler]) -> ObservationScaler:
    """Combine N per-agent scalers into one scaler for observations (..., N, *shape)."""
    joint = copy.deepcopy(scalers[0])
    shape = (len(scalers), 1, -1) if isinstance(joint, EntityScaler) else (len(scalers), -1)
    joint.mean = torch.stack([scaler.mean for scaler in scalers]).reshape(shape)
    joint.scale = torch.stack([scaler.scale for scaler in scalers]).reshape(shape)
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
