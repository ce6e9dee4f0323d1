"""Sampling of actions as a function of uniform random numbers, which an exported file takes as an input.

ONNX has random operators, but ONNX Runtime gives all sessions of a process the same numbers. Agents with a
session each would then never break a symmetry.
"""

import math

import torch

from camac_dra.models.distributions import (
    ActionDistribution,
    ActionHead,
    CategoricalDistribution,
    CategoricalHead,
    GaussianDistribution,
    MixedDistribution,
    MixedHead,
    SquashedGaussianDistribution,
)
from camac_dra.utils.errors import CapabilityError

_SMALLEST = 2.0**-24  # the spacing of float32 below 1


def noise_size(head: ActionHead) -> int:
    """Return the count of random numbers per action: one per discrete component, two per continuous one."""
    if isinstance(head, MixedHead):
        return noise_size(head.discrete) + noise_size(head.continuous)
    if isinstance(head, CategoricalHead):
        return len(head.sizes)
    return 2 * math.prod(head.action_shape)


def sample_with(distribution: ActionDistribution, noise: torch.Tensor) -> torch.Tensor:
    """Return actions (rows, *action_shape) that follow ``distribution`` if ``noise`` is uniform in [0, 1).

    ``noise`` is (`noise_size`, rows). Whatever it holds, a masked action is never chosen.
    """
    noise = noise.clamp(0.0, 1.0 - _SMALLEST)
    match distribution:
        case CategoricalDistribution():
            return _inverse_transform(distribution, noise)
        case GaussianDistribution():
            return _box_muller(distribution, noise)
        case SquashedGaussianDistribution():
            return _box_muller(distribution.unsquashed, noise).tanh()
        case MixedDistribution():
            count = len(distribution.discrete.head.sizes)
            picks = sample_with(distribution.discrete, noise[:count])
            return torch.cat([picks.float(), sample_with(distribution.continuous, noise[count:])], 1)
    raise CapabilityError(f"it samples from a {type(distribution).__name__}, which has no exported form")


def _inverse_transform(distribution: CategoricalDistribution, noise: torch.Tensor) -> torch.Tensor:
    cumulative = distribution.logits.softmax(1).cumsum(1)  # (D, W, rows)
    total = cumulative[:, -1:]
    is_passed = (cumulative <= noise[:, None] * total) & (cumulative < total)
    return distribution.head.to_action_shape(is_passed.long().sum(1))


def _box_muller(distribution: GaussianDistribution, noise: torch.Tensor) -> torch.Tensor:
    size = distribution.mean.shape[0]
    radius = (-2.0 * (1.0 - noise[:size]).log()).sqrt()
    normal = radius * (2.0 * math.pi * noise[size:]).cos()
    return (distribution.mean + distribution.log_std.exp() * normal).t()
