"""Steps against a gradient, and values that change while training goes on."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import chain
from typing import Any

import torch
from torch import nn, optim

from camac_dra.models.files import plain
from camac_dra.utils.errors import ConfigurationError, TrainingDivergedError, check_one_of

OPTIMIZERS: dict[str, Any] = {
    "adam": lambda parameters, rate: optim.Adam(parameters, rate, eps=1e-5, fused=True),
    "adamw": lambda parameters, rate: optim.AdamW(parameters, rate, eps=1e-5, fused=True),
    "sgd": lambda parameters, rate: optim.SGD(parameters, rate, momentum=0.9, fused=True),
    "rmsprop": lambda parameters, rate: optim.RMSprop(parameters, rate, alpha=0.99, eps=1e-5, foreach=True),
}


class Optimizer:
    """Steps the parameters of a module: differentiate, refuse what is not finite, clip, step."""

    def __init__(
        self,
        module: nn.Module,
        kind: str = "adam",
        learning_rate: float = 1e-3,
        grad_clip: float | None = None,
        *,
        parts: Sequence[nn.Module | nn.Parameter] = (),
    ) -> None:
        """Take over the module's parameters.

        Args:
            module: whose parameters.
            kind: one of adam (Kingma and Ba 2015), sgd (with momentum 0.9), rmsprop, adamw (with weight decay
                0.01, Loshchilov and Hutter 2019).
            learning_rate: step size.
            grad_clip: largest global norm of the gradient; None: none.
            parts: of the module, whose gradients are clipped each by itself; none: all of it as one.

        Raises:
            ConfigurationError: the kind is not known.
        """
        check_one_of("optimizer", kind, OPTIMIZERS, ConfigurationError)
        groups = [[p] if isinstance(p, nn.Parameter) else list(p.parameters()) for p in parts or (module,)]
        self._groups = [[p for p in group if p.requires_grad] for group in groups]
        self._grad_clip = grad_clip
        self._optimizer: optim.Optimizer = OPTIMIZERS[kind](list(chain(*self._groups)), learning_rate)

    @property
    def learning_rate(self) -> float:
        """Step size from now on."""
        return float(self._optimizer.param_groups[0]["lr"])

    @learning_rate.setter
    def learning_rate(self, value: float) -> None:
        self._optimizer.param_groups[0]["lr"] = value

    def step(self, loss: torch.Tensor) -> float:
        """Move the parameters against the gradient of ``loss``; return the gradient's norm before clipping.

        Raises:
            TrainingDivergedError: the loss or the gradient is not finite; the parameters are as they were.
        """
        if not math.isfinite(value := loss.item()):
            raise TrainingDivergedError(f"the loss must be finite, got {value}")
        self._optimizer.zero_grad()
        loss.backward()
        gradients = [[p.grad for p in group if p.grad is not None] for group in self._groups]
        norms = [_total_norm(group) for group in gradients]
        norm = math.hypot(*norms)
        if not math.isfinite(norm):
            raise TrainingDivergedError(f"the gradient must be finite, got norm {norm}")
        for group, length in zip(gradients, norms, strict=True):
            if self._grad_clip is not None and length > self._grad_clip:
                torch._foreach_mul_(group, self._grad_clip / length)
        self._optimizer.step()
        return norm

    def state_dict(self) -> dict[str, Any]:
        """Return a copy of the optimiser's state, without the parameters."""
        return plain(self._optimizer.state_dict())

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Go on from what `state_dict` returned."""
        self._optimizer.load_state_dict(plain(state))  # torch would keep its tensors


def _total_norm(gradients: list[torch.Tensor]) -> float:
    """Return torch's ``get_total_norm`` of gradients on one device, without grouping them first."""
    if not gradients:
        return 0.0
    return torch.linalg.vector_norm(torch.stack(torch._foreach_norm(gradients))).item()


class LearningScheduler:
    """A value that goes from ``start`` to ``end`` while ``duration`` steps are done, and then stays.

    With p the share that is done, ``linear`` is ``start + p (end - start)``, ``cosine`` is
    ``end + (start - end) (1 + cos(pi p)) / 2`` (Loshchilov and Hutter 2017), ``exponential`` is
    ``start (end / start)^p``; ``constant`` stays at ``start``.
    """

    def __init__(self, kind: str, start: float, end: float = 0.0, *, duration: float = 1.0) -> None:
        kinds = ("constant", "linear", "exponential", "cosine")
        check_one_of("kind of a schedule", kind, kinds, ConfigurationError)
        self.kind = kind
        self.start = start
        self.end = end
        self.duration = duration

    def value(self, done: float) -> float:
        """Return the value after so many steps."""
        start = self.start
        end = self.end
        share = min(max(done / self.duration, 0.0), 1.0)
        if self.kind == "constant":
            return start
        if self.kind == "linear":
            return start + share * (end - start)
        if self.kind == "exponential":
            return start * (end / start) ** share
        return end + (start - end) * 0.5 * (1.0 + math.cos(math.pi * share))
