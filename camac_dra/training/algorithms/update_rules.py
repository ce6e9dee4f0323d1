"""The update rules of the optimisers, as calls of torch's functional optimisers.

Torch's optimiser classes import its compiler on first use, which takes seconds in every process. The
functions behind them do not. A parameter's state has the same entries as in those classes.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch.optim.adam import adam
from torch.optim.rmsprop import rmsprop
from torch.optim.sgd import sgd

ParameterState = dict[str, torch.Tensor]
Tensors = list[torch.Tensor]


@dataclass(frozen=True)
class UpdateRule:
    """An optimiser's arithmetic.

    Attributes:
        moments: the names of the running statistics that have a parameter's shape.
        function: updates parameters and their states in place. Its keywords are ``lr`` and the options.
        options: the hyperparameters besides the learning rate, as in a parameter group of torch.
    """

    moments: tuple[str, ...]
    function: Callable[..., None]
    options: Mapping[str, Any]

    def initial_state(self, parameter: torch.Tensor) -> ParameterState:
        """Return a parameter's state before its first step."""
        step = torch.zeros((), dtype=torch.float32, device=parameter.device)
        return {"step": step, **{name: torch.zeros_like(parameter) for name in self.moments}}


def _adam(
    parameters: Tensors,
    gradients: Tensors,
    states: Sequence[ParameterState],
    betas: tuple[float, float],
    **options: Any,
) -> None:
    adam(
        parameters,
        gradients,
        exp_avgs=[state["exp_avg"] for state in states],
        exp_avg_sqs=[state["exp_avg_sq"] for state in states],
        max_exp_avg_sqs=[],
        state_steps=[state["step"] for state in states],
        beta1=betas[0],
        beta2=betas[1],
        **options,
    )


def _sgd(parameters: Tensors, gradients: Tensors, states: Sequence[ParameterState], **options: Any) -> None:
    sgd(parameters, gradients, [state["momentum_buffer"] for state in states], **options)


def _rmsprop(
    parameters: Tensors, gradients: Tensors, states: Sequence[ParameterState], **options: Any
) -> None:
    rmsprop(
        parameters,
        gradients,
        square_avgs=[state["square_avg"] for state in states],
        grad_avgs=[],
        momentum_buffer_list=[],
        state_steps=[state["step"] for state in states],
        **options,
    )


_COMMON = {"weight_decay": 0.0, "maximize": False}
_ADAM = {**_COMMON, "betas": (0.9, 0.999), "eps": 1e-5, "amsgrad": False, "fused": True}
_ADAMW = {**_ADAM, "weight_decay": 0.01, "decoupled_weight_decay": True}
_SGD = {**_COMMON, "momentum": 0.9, "dampening": 0.0, "nesterov": False, "fused": True}
# The batched version of RMSprop would expect the step counts on the CPU.
_RMSPROP = {**_COMMON, "alpha": 0.99, "eps": 1e-5, "momentum": 0.0, "centered": False, "foreach": False}

OPTIMIZERS = {
    "adam": UpdateRule(("exp_avg", "exp_avg_sq"), _adam, _ADAM),
    "adamw": UpdateRule(("exp_avg", "exp_avg_sq"), _adam, _ADAMW),
    "sgd": UpdateRule(("momentum_buffer",), _sgd, _SGD),
    "rmsprop": UpdateRule(("square_avg",), _rmsprop, _RMSPROP),
}
