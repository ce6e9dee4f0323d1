"""An optimiser with gradient clipping and divergence checks, and hyperparameter schedules."""

import math
from collections.abc import Sequence
from itertools import chain
from typing import Any

import torch
from torch import nn

from camac_dra.models.files import to_plain
from camac_dra.training.algorithms.update_rules import OPTIMIZERS, ParameterState
from camac_dra.utils.customisation import Fixed
from camac_dra.utils.errors import CheckpointError, ConfigurationError, TrainingDivergedError, check_one_of
from camac_dra.utils.logger import warn_once

_SCHEDULES = ("constant", "linear", "exponential", "cosine")


class Optimizer:
    """One of torch's optimisers, with gradient clipping and divergence checks.

    Each step backpropagates the loss, checks that the loss and gradients are finite, clips the gradients, and
    updates the parameters.

    Attributes:
        parameters: the trainable parameters.
        learning_rate: the current step size.
    """

    parameters: Fixed[list[nn.Parameter]] = Fixed("Create a new Optimizer")

    def __init__(
        self,
        module: nn.Module,
        kind: str = "adam",
        learning_rate: float = 1e-3,
        grad_clip: float | None = None,
        *,
        parts: Sequence[nn.Module | nn.Parameter] = (),
    ) -> None:
        """Create an optimiser for the module's trainable parameters.

        Args:
            module: the module to optimise.
            kind: one of adam (Kingma and Ba 2015), sgd (with momentum 0.9), rmsprop, adamw (with weight decay
                0.01, Loshchilov and Hutter 2019).
            learning_rate: the step size.
            grad_clip: the maximum gradient norm, or None for no clipping.
            parts: submodules or parameters whose gradients are clipped separately. By default, the whole
                module is clipped together.

        Raises:
            ConfigurationError: ``kind`` is unknown.
        """
        check_one_of("optimizer", kind, OPTIMIZERS, ConfigurationError)
        groups = [[p] if isinstance(p, nn.Parameter) else list(p.parameters()) for p in parts or (module,)]
        self._groups = [[p for p in group if p.requires_grad] for group in groups]
        self._grad_clip = grad_clip
        self.parameters = list(chain(*self._groups))
        if {p for p in module.parameters() if p.requires_grad}.difference(self.parameters):
            warn_once(f"parts omits trainable parameters of {type(module).__name__}, which are not optimised")
        self.learning_rate = learning_rate
        self._rule = OPTIMIZERS[kind]
        self._states: dict[int, ParameterState] = {}  # by index in `parameters`, from the first gradient on

    def step(self, loss: torch.Tensor) -> float:
        """Take one gradient step on ``loss``, and return the gradient norm before clipping.

        Raises:
            TrainingDivergedError: the loss or the gradient is not finite. The parameters are left unchanged.
        """
        self.compute_gradients(loss)
        return self.apply_gradients()

    def compute_gradients(self, loss: torch.Tensor | None) -> None:
        """Replace the gradients by those of ``loss``, or only clear them if it is None.

        Raises:
            TrainingDivergedError: the loss is not finite.
        """
        if loss is not None:
            check_loss(loss.item())
        for parameter in self.parameters:
            parameter.grad = None
        if loss is not None:
            loss.backward()

    def apply_gradients(self) -> float:
        """Clip the gradients, update the parameters, and return the gradient norm before clipping.

        Raises:
            TrainingDivergedError: the gradient is not finite. The parameters are left unchanged.
        """
        gradients = [[p.grad for p in group if p.grad is not None] for group in self._groups]
        norms = [_total_norm(group) for group in gradients]
        norm = math.hypot(*norms)
        if not math.isfinite(norm):
            raise TrainingDivergedError(f"the gradient norm must be finite, got {norm}")
        for group, group_norm in zip(gradients, norms, strict=True):
            if self._grad_clip is not None and group_norm > self._grad_clip:
                torch._foreach_mul_(group, group[0].new_tensor(self._grad_clip / group_norm))
        self._update_parameters()
        return norm

    @torch.no_grad()
    def _update_parameters(self) -> None:
        """Apply the update rule to the parameters that have a gradient."""
        parameters, gradients, states = [], [], []
        for index, parameter in enumerate(self.parameters):
            if parameter.grad is None:
                continue
            if index not in self._states:
                self._states[index] = self._rule.initial_state(parameter)
            parameters.append(parameter)
            gradients.append(parameter.grad)
            states.append(self._states[index])
        self._rule.function(parameters, gradients, states, lr=self.learning_rate, **self._rule.options)

    def state_dict(self) -> dict[str, Any]:
        """Return a copy of the optimiser's state, without the parameters, in the layout of torch's."""
        group = {"lr": self.learning_rate, **self._rule.options, "params": [*range(len(self.parameters))]}
        return to_plain({"state": self._states, "param_groups": [group]})

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore the moments and the learning rate from a `state_dict`, whose tensors may be arrays.

        Raises:
            CheckpointError: the state lacks the moments of this kind of optimiser.
            ValueError: the state belongs to other parameters.
        """
        (group,) = state["param_groups"]
        if len(group["params"]) != len(self.parameters):
            raise ValueError(
                f"the optimiser's state is for {len(group['params'])} parameters, not {len(self.parameters)}"
            )
        self._states = {index: self._restored(index, stored) for index, stored in state["state"].items()}
        self.learning_rate = float(group["lr"])

    def _restored(self, index: int, stored: ParameterState) -> ParameterState:
        """Return a copy of a parameter's stored state, on the parameter's device and in its layout."""
        parameter = self.parameters[index]
        restored = self._rule.initial_state(parameter)
        restored["step"].fill_(float(stored.get("step", 0.0)))  # torch's SGD does not count its steps
        for name in self._rule.moments:
            if name not in stored:
                raise CheckpointError(
                    f"the saved optimiser state lacks {name}, so it is from another kind of optimiser. Set "
                    "training.optimizer to the kind that it was saved with"
                )
            if stored[name].shape != parameter.shape:
                raise ValueError(
                    f"{name} of parameter {index} must have the shape {tuple(parameter.shape)}, got "
                    f"{tuple(stored[name].shape)}"
                )
            restored[name].copy_(to_plain(stored[name]))
        return restored


def check_loss(loss: float) -> None:
    """Raise ``TrainingDivergedError`` if a loss is not finite."""
    if not math.isfinite(loss):
        raise TrainingDivergedError(f"the loss must be finite, got {loss}")


def in_layout_of(parameter: torch.Tensor, values: torch.Tensor) -> torch.Tensor:
    """Return ``values`` with a parameter's type and strides. Fused optimisers assume both without a check."""
    if values.dtype == parameter.dtype and values.stride() == parameter.stride():
        return values
    return torch.empty_like(parameter).copy_(values)


def _total_norm(gradients: list[torch.Tensor]) -> float:
    """Return the total norm of gradients on one device: a simplified ``get_total_norm`` of torch."""
    if not gradients:
        return 0.0
    return torch.linalg.vector_norm(torch.stack(torch._foreach_norm(gradients))).item()


class LearningScheduler:
    """A value that moves from ``start`` to ``end`` over ``duration`` steps, and then stays constant.

    Let p be the fraction of ``duration`` that has elapsed. The value depends on ``kind``:

    - ``linear``: ``start + p (end - start)``.
    - ``cosine``: ``end + (start - end) (1 + cos(pi p)) / 2`` (Loshchilov and Hutter 2017).
    - ``exponential``: ``start (end / start)^p``.
    - ``constant``: always ``start``.
    """

    def __init__(self, kind: str, start: float, end: float = 0.0, *, duration: float = 1.0) -> None:
        check_one_of("schedule kind", kind, _SCHEDULES, ConfigurationError)
        self.kind = kind
        self.start = start
        self.end = end
        self.duration = duration

    def value(self, done: float) -> float:
        """Return the scheduled value at the point where ``done`` steps have elapsed."""
        start = self.start
        end = self.end
        progress = min(max(done / self.duration, 0.0), 1.0)
        if self.kind == "constant":
            return start
        if self.kind == "linear":
            return start + progress * (end - start)
        if self.kind == "exponential":
            return start * (end / start) ** progress
        check_one_of("schedule kind", self.kind, _SCHEDULES, ConfigurationError)  # it may have been assigned
        return end + (start - end) * 0.5 * (1.0 + math.cos(math.pi * progress))
