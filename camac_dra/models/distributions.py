"""Action distributions on plain tensors: how network outputs become actions, log-probabilities and entropies.

Sampling (one pass over all environments and agents) and training (minibatches) share these definitions.
Their inputs have shape ``(O, rows)``, where ``O`` is the number of network outputs. ``D`` is the number of
action components, and ``W`` is the number of categories of the largest component.
"""

import math
from abc import ABC, abstractmethod
from functools import cached_property
from typing import Any

import numpy as np
import torch
from gymnasium import spaces
from torch.nn import functional

from camac_dra.environment.third_party.action_parts import MixedSpace, choices
from camac_dra.environment.third_party.actions import float_bounds, unit_scaling
from camac_dra.environment.third_party.masks import component_masks
from camac_dra.utils.errors import ActionError, CapabilityError, ConfigurationError

MASKED_LOGIT = -1e9  # logit of categories that do not exist; finite, so that 0 * log(0) stays 0
LOG_STD_RANGE = (-5.0, 2.0)
LOG_SQRT_2PI = 0.5 * math.log(2.0 * math.pi)
_SCORE_DECIMALS = 3
_SCORE_RANGE = 100.0  # within it, bids are almost proportional to scores


class ActionDistribution(ABC):
    """A batch of action distributions, one per row."""

    @abstractmethod
    def sample(self, generator: torch.Generator | None) -> tuple[torch.Tensor, torch.Tensor]:
        """Draw actions (rows, *action_shape) and return them with their log-probabilities (rows,)."""

    @abstractmethod
    def mode(self) -> torch.Tensor:
        """Return the most likely actions (rows, *action_shape)."""

    # Needed for PPO updates

    def log_prob(self, actions: torch.Tensor) -> torch.Tensor:
        """Return the log-probabilities (rows,) of actions (rows, *action_shape)."""
        raise NotImplementedError

    def entropy(self) -> torch.Tensor:
        """Return entropies (rows,) in nats, summed over components."""
        raise NotImplementedError


class ActionHead(ABC):
    """Base class for turning a network's outputs into distributions over one kind of action space."""

    num_outputs: int  # O of the policy network's last layer
    action_shape: tuple[int, ...]  # of one agent's action: () or (D,)
    num_deviations = 0  # number of learned, state-independent standard deviations
    by_component = False  # if True, log-probabilities have shape (rows, D) instead of (rows,)

    @abstractmethod
    def distribution(self, inputs: torch.Tensor) -> ActionDistribution:
        """Return the distributions that ``inputs`` (O, rows) describe."""

    def masked_distribution(self, inputs: torch.Tensor, masks: torch.Tensor) -> ActionDistribution:
        """Return the distributions for ``inputs`` with invalid actions masked out.

        ``masks`` (A, rows) is False for invalid actions, where A = D * W is the number of categories.
        """
        return self.distribution(inputs.masked_fill(~masks, MASKED_LOGIT))

    def mask_of(self, env_mask: Any) -> np.ndarray:
        """Convert an environment's action mask to a flat boolean array (A,).

        ``env_mask`` has either one entry per action or one mask per action component. If a mask is too
        short, the actions that it does not cover are invalid.

        Raises:
            ActionError: the mask does not match the action space, or actions are continuous.
        """
        raise ActionError("action_mask needs discrete actions, but the action space is continuous")

    def to_environment(self, actions: torch.Tensor) -> np.ndarray:
        """Convert actions to the environment's format."""
        return self.to_bounds(actions).numpy()

    def to_bounds(self, actions: torch.Tensor) -> torch.Tensor:
        """Return `to_environment` as a tensor, with operations that can be exported."""
        return actions


class CategoricalDistribution(ActionDistribution):
    """Independent categorical distributions, one per action component.

    All components are padded to the same number of categories. The padding categories are never sampled.
    """

    def __init__(self, head: CategoricalHead, inputs: torch.Tensor) -> None:
        self.head = head
        logits = inputs.unflatten(0, (len(head.sizes), head.width))  # (D, W, rows)
        self.logits = (
            logits.masked_fill(head.impossible.to(logits.device), MASKED_LOGIT) if head.padded else logits
        )

    @cached_property
    def log_probabilities(self) -> torch.Tensor:
        """The log-probabilities (D, W, rows) of all categories."""
        return functional.log_softmax(self.logits, dim=1)

    def sample(self, generator: torch.Generator | None) -> tuple[torch.Tensor, torch.Tensor]:
        """Sample actions by inverse transform sampling, using one uniform random number per component."""
        probabilities = self.logits.softmax(1)
        cumulative = probabilities.cumsum(1)
        total = cumulative[:, -1]  # (D, rows), nearly 1
        threshold = torch.rand(total.shape, generator=generator) * total
        position = (cumulative <= threshold[:, None]).sum(1)  # (D, rows)
        actions = torch.minimum(position, self.head.last)  # rounding may point one past the end
        log_probs = probabilities.gather(1, actions[:, None])[:, 0].log()
        return self.head.to_action_shape(actions), self._reduce_components(log_probs)

    def mode(self) -> torch.Tensor:
        """Return the most likely category of each component; ties go to the lowest index."""
        return self.head.to_action_shape(self.logits.argmax(1))

    def log_prob(self, actions: torch.Tensor) -> torch.Tensor:
        """Return the sum of the components' log-probabilities."""
        components = actions[None, None] if self.head.scalar else actions.t()[:, None]  # (D, 1, rows)
        return self._reduce_components(self.log_probabilities.gather(1, components)[:, 0])

    def entropy(self) -> torch.Tensor:
        """Return the sum of the components' entropies."""
        return -(self.log_probabilities.exp() * self.log_probabilities).sum((0, 1))

    def _reduce_components(self, log_probs: torch.Tensor) -> torch.Tensor:
        """Sum the components' log-probabilities (D, rows) to (rows,); (rows, D) if ``by_component``."""
        return log_probs.t() if self.head.by_component else log_probs.sum(0)


class CategoricalHead(ActionHead):
    """Head for ``Discrete`` and ``MultiDiscrete`` action spaces, whose components are padded to one size."""

    def __init__(self, sizes: list[int], *, scalar: bool) -> None:
        self.sizes = sizes
        self.width = max(sizes)
        self.scalar = scalar
        self.num_outputs = len(sizes) * self.width
        self.action_shape = () if scalar else (len(sizes),)
        self.padded = min(sizes) < self.width
        self.last = torch.tensor(sizes)[:, None] - 1  # (D, 1)
        self.impossible = (torch.arange(self.width) > self.last)[..., None]  # (D, W, 1) bool

    def distribution(self, inputs: torch.Tensor) -> CategoricalDistribution:
        """Return categorical distributions whose logits are ``inputs`` (D * W, rows)."""
        return CategoricalDistribution(self, inputs)

    def to_action_shape(self, components: torch.Tensor) -> torch.Tensor:
        """Reshape per-component actions (D, rows) to (rows, *action_shape)."""
        return components[0] if self.scalar else components.t()

    def mask_of(self, env_mask: Any) -> np.ndarray:
        """Convert an environment's action mask to a flat boolean array (D * W,)."""
        mask = np.zeros((len(self.sizes), self.width), bool)
        parts = component_masks(env_mask)
        if [part.size for part in parts] == [mask.size]:  # already a flat (D * W,) mask
            parts = [*parts[0].reshape(mask.shape)]
        lengths = [part.size if part.ndim == 1 else 0 for part in parts]
        if len(parts) != len(mask) or not 1 <= min(lengths) <= max(lengths) <= self.width:
            raise ActionError(
                "action_mask has the wrong size. The mask for each action component needs one entry per "
                f"action (lengths {self.sizes}), got lengths {lengths}"
            )
        for row, part in zip(mask, parts, strict=True):
            row[: len(part)] = part
        if not mask.any(1).all():
            raise ActionError("action_mask must allow at least one action")
        return mask.ravel()


class GaussianDistribution(ActionDistribution):
    """Diagonal Gaussians over normalised actions: -1 and 1 correspond to the action space's bounds."""

    def __init__(self, inputs: torch.Tensor) -> None:
        self.mean, log_std = inputs.chunk(2, dim=0)  # (D, rows) each
        self.log_std = log_std.clamp(*LOG_STD_RANGE)

    def sample(self, generator: torch.Generator | None) -> tuple[torch.Tensor, torch.Tensor]:
        """Sample standard normal noise, then scale it by the standard deviation and add the mean."""
        noise = torch.randn(self.mean.shape, generator=generator).to(self.mean.device)
        log_prob = (-0.5 * noise.square() - self.log_std - LOG_SQRT_2PI).sum(0)
        return (self.mean + self.log_std.exp() * noise).t(), log_prob

    def mode(self) -> torch.Tensor:
        """Return the means."""
        return self.mean.t()

    def log_prob(self, actions: torch.Tensor) -> torch.Tensor:
        """Return the log-density of ``actions``.

        The actions must be on the normalised scale, where -1 and 1 are the bounds. They must not have been
        clipped to those bounds.
        """
        deviation = (actions.t() - self.mean) * (-self.log_std).exp()
        return (-0.5 * deviation.square() - self.log_std - LOG_SQRT_2PI).sum(0)

    def entropy(self) -> torch.Tensor:
        """Return the differential entropy of the normalised actions."""
        return (self.log_std + (LOG_SQRT_2PI + 0.5)).sum(0)


class SquashedGaussianDistribution(ActionDistribution):
    """Diagonal Gaussians squashed into (-1, 1) by tanh, for SAC (Haarnoja et al. 2018, appendix C)."""

    def __init__(self, inputs: torch.Tensor) -> None:
        self.unsquashed = GaussianDistribution(inputs)

    def sample(self, generator: torch.Generator | None) -> tuple[torch.Tensor, torch.Tensor]:
        """Sample and squash actions. Gradients flow through both the actions and their log-probabilities."""
        unsquashed, log_prob = self.unsquashed.sample(generator)  # (rows, D), (rows,)
        # This is log(1 - tanh(x)^2).
        slope = 2.0 * (math.log(2.0) - unsquashed - functional.softplus(-2.0 * unsquashed))
        return unsquashed.tanh(), log_prob - slope.sum(1)

    def mode(self) -> torch.Tensor:
        """Return the tanh of the means, which is the median of the squashed distribution."""
        return self.unsquashed.mode().tanh()


class GaussianHead(ActionHead):
    """Head for ``Box`` spaces, with a state-independent standard deviation per component.

    Actions are clipped to the bounds only when they are passed to the environment. The stored actions stay
    unclipped, so that they still match their log-probabilities.
    """

    # The normalised actions that stand for the upper bounds: (D,), if a component is unbounded.
    _limits: float | torch.Tensor = 1.0

    def __init__(self, low: np.ndarray, high: np.ndarray) -> None:
        self.num_outputs = self.num_deviations = int(low.size)
        self.action_shape = (int(low.size),)
        center, half_range = unit_scaling(low, high)
        if not (bounded := np.isfinite(low) & np.isfinite(high)).all():
            self._limits = torch.where(torch.from_numpy(bounded), 1.0, torch.inf)
        self._low, self._high, self._center, self._half_range = (  # each (D,)
            torch.from_numpy(values.astype(np.float32)) for values in (low, high, center, half_range)
        )

    def distribution(self, inputs: torch.Tensor) -> ActionDistribution:
        """Return Gaussians whose means and log standard deviations are ``inputs`` (2 * D, rows)."""
        return GaussianDistribution(inputs)

    def to_bounds(self, actions: torch.Tensor) -> torch.Tensor:
        """Apply `unit_scaling`, and clip. Where -1 and 1 stand for the bounds, they map exactly to them."""
        scaled = (actions * self._half_range + self._center).clamp(self._low, self._high)
        scaled = torch.where(actions >= self._limits, self._high, scaled)
        return torch.where(actions <= -self._limits, self._low, scaled)


class MixedDistribution(ActionDistribution):
    """The product of categorical distributions and Gaussians. Actions are float32, with the choices first."""

    def __init__(self, discrete: CategoricalDistribution, continuous: ActionDistribution) -> None:
        self.discrete = discrete
        self.continuous = continuous

    def sample(self, generator: torch.Generator | None) -> tuple[torch.Tensor, torch.Tensor]:
        """Sample both parts independently."""
        picks, picks_log_prob = self.discrete.sample(generator)
        amounts, amounts_log_prob = self.continuous.sample(generator)
        return torch.cat([picks.float(), amounts], 1), picks_log_prob + amounts_log_prob

    def mode(self) -> torch.Tensor:
        """Return the most likely choices, and the means."""
        return torch.cat([self.discrete.mode().float(), self.continuous.mode()], 1)

    def log_prob(self, actions: torch.Tensor) -> torch.Tensor:
        """Return the sum of the choices' log-probability and the amounts' log-density."""
        picks, amounts = actions.tensor_split([len(self.discrete.head.sizes)], 1)
        return self.discrete.log_prob(picks.long()) + self.continuous.log_prob(amounts)

    def entropy(self) -> torch.Tensor:
        """Return the sum of both parts' entropies."""
        return self.discrete.entropy() + self.continuous.entropy()


class MixedHead(ActionHead):
    """Head for a `MixedSpace`. Its inputs are those of ``discrete``, then those of ``continuous``."""

    def __init__(self, space: MixedSpace) -> None:
        self.discrete = CategoricalHead(choices(space), scalar=False)
        self.continuous = GaussianHead(space.continuous.low, space.continuous.high)
        self.num_outputs = self.discrete.num_outputs + self.continuous.num_outputs
        self.num_deviations = self.continuous.num_deviations
        self.action_shape = space.low.shape

    def distribution(self, inputs: torch.Tensor) -> MixedDistribution:
        """Return the distributions that ``inputs`` (O, rows) describe."""
        count = self.discrete.num_outputs
        return MixedDistribution(
            self.discrete.distribution(inputs[:count]), self.continuous.distribution(inputs[count:])
        )

    def masked_distribution(self, inputs: torch.Tensor, masks: torch.Tensor) -> MixedDistribution:
        """Return the distributions in which ``masks`` (D * W, rows) restrict the discrete components."""
        count = self.discrete.num_outputs
        return self.distribution(
            torch.cat([inputs[:count].masked_fill(~masks, MASKED_LOGIT), inputs[count:]])
        )

    def mask_of(self, env_mask: Any) -> np.ndarray:
        """Convert a mask of the discrete components to a flat boolean array (D * W,)."""
        return self.discrete.mask_of(env_mask)

    def to_bounds(self, actions: torch.Tensor) -> torch.Tensor:
        """Clip the continuous components, and leave the choices as they are."""
        count = len(self.discrete.sizes)
        return torch.cat([actions[..., :count], self.continuous.to_bounds(actions[..., count:])], -1)


class BidHead(GaussianHead):
    """A Gaussian action head for bids, which squashes samples into the action bounds with a sigmoid."""

    def to_bounds(self, actions: torch.Tensor) -> torch.Tensor:
        """Squash bids into the action bounds with a sigmoid."""
        return super().to_bounds(2.0 * actions.sigmoid() - 1.0)


class SquashedGaussianHead(GaussianHead):
    """Head for bounded ``Box`` spaces with state-dependent standard deviations and tanh squashing."""

    def __init__(self, low: np.ndarray, high: np.ndarray) -> None:
        super().__init__(low, high)
        self.num_outputs = 2 * int(low.size)
        self.num_deviations = 0

    def distribution(self, inputs: torch.Tensor) -> ActionDistribution:
        """Return squashed Gaussians for means and log standard deviations (2 * D, rows) before squashing."""
        return SquashedGaussianDistribution(inputs)


class DeterministicDistribution(ActionDistribution):
    """A deterministic distribution that always returns the given actions."""

    def __init__(self, actions: torch.Tensor) -> None:
        self.actions = actions  # (rows, *action_shape)

    def sample(self, generator: torch.Generator | None) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the fixed actions and their log-probabilities, which are all 0."""
        return self.actions, self.actions.new_zeros(len(self.actions))

    def mode(self) -> torch.Tensor:
        """Return the fixed actions."""
        return self.actions


class DeterministicHead(ActionHead):
    """Uses the network's outputs directly as an agent's bids, in a two-dimensional ``Box`` from 0 to 1."""

    def __init__(self, shape: tuple[int, ...]) -> None:
        self.action_shape = shape
        self.num_outputs = math.prod(shape)

    def distribution(self, inputs: torch.Tensor) -> DeterministicDistribution:
        """Return a deterministic distribution whose actions are ``inputs`` (O, rows)."""
        return DeterministicDistribution(inputs.t().unflatten(1, self.action_shape))


class ScoreHead(DeterministicHead):
    """Deterministic head that turns an unbounded score into a bid of ``action_type: priority``."""

    def __init__(self, space: spaces.Space) -> None:
        super().__init__((1,))

    def to_bounds(self, actions: torch.Tensor) -> torch.Tensor:
        """Map scores to bids between 0.5 and 1, so that any two bids for one unit count as a conflict.

        Rounding keeps equal observations tied in batches of any size. A sigmoid would tie all large scores.
        """
        scores = actions.double().round(decimals=_SCORE_DECIMALS)
        return (0.75 + (scores / _SCORE_RANGE).atan() / (2.0 * math.pi)).float()


class DeterministicLevelHead(CategoricalHead):
    """Deterministic head for discrete actions that are ordered levels, such as request sizes.

    The network has one output per action component. That output is scaled to the range of the levels, and
    then rounded to the nearest level.
    """

    def __init__(self, sizes: list[int], *, scalar: bool) -> None:
        super().__init__(sizes, scalar=scalar)
        self.num_outputs = len(sizes)

    def distribution(self, inputs: torch.Tensor) -> DeterministicDistribution:  # type: ignore[override]
        """Return a deterministic distribution over the levels for ``inputs`` (D, rows)."""
        return DeterministicDistribution(self.to_action_shape(self._levels(inputs)))

    def masked_distribution(self, inputs: torch.Tensor, masks: torch.Tensor) -> DeterministicDistribution:
        """Return a deterministic distribution that picks the valid level nearest to the network's choice."""
        distance = (torch.arange(self.width)[:, None] - self._levels(inputs)[:, None]).abs()  # (D, W, rows)
        impossible = ~masks.unflatten(0, distance.shape[:2]) | self.impossible
        nearest = distance.masked_fill(impossible, self.width).argmin(1)
        return DeterministicDistribution(self.to_action_shape(nearest))

    def _levels(self, inputs: torch.Tensor) -> torch.Tensor:
        """Convert ``inputs`` (D, rows) to integer levels (D, rows)."""
        return (self.last * torch.sigmoid(inputs)).round().long()


class DeterministicBoxHead(GaussianHead):
    """Deterministic head for bounded ``Box`` spaces: outputs are squashed into the bounds by tanh."""

    def __init__(self, low: np.ndarray, high: np.ndarray) -> None:
        super().__init__(low, high)
        self.num_deviations = 0

    def distribution(self, inputs: torch.Tensor) -> DeterministicDistribution:
        """Return a deterministic distribution at the tanh of ``inputs`` (D, rows)."""
        return DeterministicDistribution(inputs.t().tanh())


def make_action_head(space: spaces.Space) -> ActionHead:
    """Return the head for an action space, or raise `ConfigurationError` if the space is not supported."""
    if isinstance(space, spaces.Box) and len(space.shape) == 2:
        return DeterministicHead(space.shape)
    if isinstance(space, spaces.Discrete) and space.start == 0:
        return CategoricalHead([int(space.n)], scalar=True)
    if isinstance(space, spaces.MultiDiscrete) and space.nvec.ndim == 1 and not np.any(space.start):
        return CategoricalHead([int(n) for n in space.nvec], scalar=False)
    if isinstance(space, spaces.Box) and len(space.shape) == 1:
        return GaussianHead(*float_bounds(space))
    if isinstance(space, MixedSpace):
        return MixedHead(space)
    raise ConfigurationError(
        f"action space must be Discrete or MultiDiscrete starting at 0, or a one-dimensional Box, got {space}"
    )


def deterministic_head(space: spaces.Space) -> ActionHead:
    """Return the head for a deterministic policy, or raise ``CapabilityError`` if only PPO has one."""
    head = make_action_head(space)
    if isinstance(head, CategoricalHead):
        return DeterministicLevelHead(head.sizes, scalar=head.scalar)
    if isinstance(head, DeterministicHead):
        return head
    _check_bounded("evolution", space)
    assert isinstance(space, spaces.Box)
    return DeterministicBoxHead(space.low, space.high)


def _check_bounded(algorithm: str, space: spaces.Space) -> None:
    """Raise ``CapabilityError`` for continuous components that tanh cannot cover."""
    if isinstance(space, MixedSpace):
        reason = "actions with both discrete and continuous parts"
    elif isinstance(space, spaces.Box) and not space.is_bounded():
        reason = "unbounded actions, or the shares of a Simplex"
    else:
        return
    raise CapabilityError(f"model.type: {algorithm!r} cannot learn {reason}. Use actor_critic (PPO)")


def bid_head(space: spaces.Space) -> ActionHead:
    """Return a bidding policy's head: a `BidHead` for a one-element ``Box``, else `make_action_head`'s."""
    if isinstance(space, spaces.Box) and space.shape == (1,):
        return BidHead(space.low, space.high)
    return make_action_head(space)


def squashed_head(space: spaces.Space) -> SquashedGaussianHead:
    """Return the SAC head for an action space, or raise ``CapabilityError`` unless it is a bounded Box."""
    _check_bounded("sac", space)
    if isinstance(space, spaces.Box) and len(space.shape) == 1:
        return SquashedGaussianHead(space.low, space.high)
    raise CapabilityError(
        "model.type: 'sac' needs continuous actions (environment.action_type: continuous), got "
        f"{space}. For discrete actions, use dqn or actor_critic"
    )


def factored_head(space: spaces.Space) -> CategoricalHead:
    """Return an action head that reports a separate log-probability for each component of an action.

    Factored credit assignment needs this, because it credits each component of an action separately.

    Raises:
        ConfigurationError: the space is not a zero-based MultiDiscrete.
    """
    head = make_action_head(space)
    if isinstance(head, CategoricalHead) and not head.scalar:
        head.by_component = True
        return head
    raise ConfigurationError(
        f"training.factored_credit: per-component credit needs a MultiDiscrete action space, got {space}"
    )


# Former names, still referenced by pickles of released versions
CertainDistribution = DeterministicDistribution
CertainHead = DeterministicHead
CertainLevelHead = DeterministicLevelHead
CertainNumberHead = DeterministicBoxHead
