"""A faster categorical distribution for RLlib's losses."""

from __future__ import annotations

from functools import cached_property
from typing import Any

import torch
from gymnasium import spaces
from ray.rllib.core.distribution.distribution import Distribution
from ray.rllib.core.distribution.torch.torch_distribution import TorchCategorical, TorchDeterministic


class Categorical(Distribution):
    """Replacement for RLlib's `TorchCategorical` that is four times as fast.

    Logits have shape (..., A). Torch vectorises softmax poorly over a short last axis, so this class moves
    the category axis to the front.

    The logits are normalised only on first use. This saves time in PPO, which always builds a distribution
    from the old policy's logits, but uses it only if the KL loss is enabled.
    """

    def __init__(self, logits: torch.Tensor) -> None:
        super().__init__()
        self.logits = logits

    @classmethod
    def from_logits(cls, logits: torch.Tensor, **kwargs: Any) -> Categorical:
        """Return the distribution of these logits, which must be finite."""
        return cls(logits)

    @staticmethod
    def required_input_dim(space: spaces.Discrete, **kwargs: Any) -> int:
        """Return the number of actions, A."""
        return int(space.n)

    @cached_property
    def _log_probabilities(self) -> torch.Tensor:
        return self.logits.movedim(-1, 0).log_softmax(0)  # (A, ...)

    def logp(self, value: torch.Tensor, **kwargs: Any) -> torch.Tensor:
        """Return the log-probability of each action in ``value``, in the same shape as ``value``."""
        return self._log_probabilities.gather(0, value.long()[None])[0]

    def entropy(self, **kwargs: Any) -> torch.Tensor:
        """Return the entropy in nats, with shape (...) for logits of shape (..., A)."""
        return -(self._log_probabilities.exp() * self._log_probabilities).sum(0)

    def kl(self, other: Categorical, **kwargs: Any) -> torch.Tensor:
        """Return the Kullback-Leibler divergence KL(self || other), with shape (...) for logits (..., A)."""
        return (self._log_probabilities.exp() * (self._log_probabilities - other._log_probabilities)).sum(0)

    def sample(self, *, sample_shape: tuple[int, ...] | None = None, **kwargs: Any) -> torch.Tensor:
        """Draw actions (*sample_shape, ...) by inverting the cumulative distribution."""
        cumulative = self._log_probabilities.exp().cumsum(0)
        total = cumulative[-1]  # nearly 1
        thresholds = total * torch.rand((*(sample_shape or ()), 1, *total.shape), device=total.device)
        return (cumulative[:-1] <= thresholds).sum(-cumulative.ndim)

    def rsample(self, **kwargs: Any) -> torch.Tensor:
        """Draw differentiable one-hot actions (..., A)."""
        return TorchCategorical(probs=self.logits.softmax(-1)).rsample(**kwargs)

    def to_deterministic(self) -> TorchDeterministic:
        """Return the distribution that always takes the most likely action."""
        return TorchDeterministic(self.logits.argmax(-1))
