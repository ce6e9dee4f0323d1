"""Action distributions for RLlib's losses: a faster categorical one, and an auction."""

from functools import cached_property
from typing import Any

import torch
from gymnasium import spaces
from ray.rllib.core.distribution.distribution import Distribution
from ray.rllib.core.distribution.torch.torch_distribution import TorchCategorical, TorchDeterministic

_MIN_RELATIVE_SCORE = -18.0  # a smaller weight would drown in the rounding error of a running sum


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


class Auction:
    """The distribution of the ranking of bids that are scores plus Gumbel noise (Plackett-Luce).

    Its Q rows are whole conflicts, each sorted from the highest bid down. Row i stands for the choice of the
    highest among bid i and the lower bids of its conflict. For a conflict's first row, that is its winner.
    Scores more than 18 below the highest of their conflict count as equal.
    """

    def __init__(self, inputs: torch.Tensor) -> None:
        self._inputs = inputs

    @staticmethod
    def inputs(scores: torch.Tensor, lower_bids: torch.Tensor, weights: Any = 1.0) -> torch.Tensor:
        """Pack each row's score, number of lower bids and weight into RLlib's distribution inputs (Q, 3).

        PPO's loss has no weights for rows, so `entropy` and `kl` apply them.
        """
        return torch.stack([scores, lower_bids.to(scores.dtype), weights * torch.ones_like(scores)], dim=1)

    @classmethod
    def from_logits(cls, logits: torch.Tensor, **kwargs: Any) -> Auction:
        """Return the distribution for the result of `inputs`."""
        return cls(logits)

    def logp(self, value: torch.Tensor, **kwargs: Any) -> torch.Tensor:
        """Return the log-probability (Q,) that each bid beats the lower ones. The ranking is the action."""
        return (self._scores - self._total.log()).float()

    def entropy(self, **kwargs: Any) -> torch.Tensor:
        """Return the entropy (Q,) of each row's choice, in nats."""
        return (self._total.log() - self._mean(self._scores)).float() * self._inputs[:, 2]

    def kl(self, other: Auction, **kwargs: Any) -> torch.Tensor:
        """Return the Kullback-Leibler divergence KL(self || other) (Q,) of each row's choice."""
        divergence = self._mean(self._scores - other._scores) + (other._total / self._total).log()
        return divergence.float() * self._inputs[:, 2]

    @cached_property
    def _last(self) -> torch.Tensor:
        """The index (Q,) of the last row of each row's conflict."""
        return torch.arange(len(self._inputs), device=self._inputs.device) + self._inputs[:, 1].long()

    @cached_property
    def _scores(self) -> torch.Tensor:
        """The scores (Q,) in float64, relative to the highest of their conflict."""
        scores = self._inputs[:, 0]
        highest = scores.detach().scatter_reduce(0, self._last, scores.detach(), "amax")
        return (scores - highest.index_select(0, self._last)).clamp(min=_MIN_RELATIVE_SCORE).double()

    @cached_property
    def _total(self) -> torch.Tensor:
        return self._sum(self._scores.exp())

    def _mean(self, values: torch.Tensor) -> torch.Tensor:
        return self._sum(self._scores.exp() * values) / self._total

    def _sum(self, values: torch.Tensor) -> torch.Tensor:
        """Sum ``values`` (Q,) from each row to the end of its conflict."""
        running = values.cumsum(0)
        return running.index_select(0, self._last) - running + values
