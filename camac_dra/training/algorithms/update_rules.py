"""The update rules of the optimisers, as calls of torch's functional optimisers.

Torch's optimiser classes import its compiler on first use, which takes seconds in every process. The
functions behind them do not. A parameter's state has the same entries as in those classes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

import torch
from torch.optim.adam import adam
from torch.optim.rmsprop import rmsprop
from torch.optim.sgd import sgd

EPSILON = 1e-5  # added to the denominator of adaptive steps

ParameterState = dict[str, torch.Tensor]
Tensors = list[torch.Tensor]


@dataclass(frozen=True)
class UpdateRule:
    """An optimiser's arithmetic.

    Attributes:
        moments: the names of the running statistics that have a parameter's shape.
        apply: updates parameters and their states in place, given the gradients and the learning rate.
    """

    moments: tuple[str, ...]
    apply: Callable[[Tensors, Tensors, Sequence[ParameterState], float], None]

    def initial_state(self, parameter: torch.Tensor) -> ParameterState:
        """Return a parameter's state before its first step."""
        step = torch.zeros((), dtype=torch.float32, device=parameter.device)
        return {"step": step, **{name: torch.zeros_like(parameter) for name in self.moments}}


def _adam(
    parameters: Tensors, gradients: Tensors, states: Sequence[ParameterState], rate: float, decay: float
) -> None:
    adam(
        parameters,
        gradients,
        exp_avgs=[state["exp_avg"] for state in states],
        exp_avg_sqs=[state["exp_avg_sq"] for state in states],
        max_exp_avg_sqs=[],
        state_steps=[state["step"] for state in states],
        fused=True,
        decoupled_weight_decay=decay > 0.0,
        amsgrad=False,
        beta1=0.9,
        beta2=0.999,
        lr=rate,
        weight_decay=decay,
        eps=EPSILON,
        maximize=False,
    )


def _sgd(parameters: Tensors, gradients: Tensors, states: Sequence[ParameterState], rate: float) -> None:
    sgd(
        parameters,
        gradients,
        momentum_buffer_list=[state["momentum_buffer"] for state in states],
        fused=True,
        weight_decay=0.0,
        momentum=0.9,
        lr=rate,
        dampening=0.0,
        nesterov=False,
        maximize=False,
    )


def _rmsprop(parameters: Tensors, gradients: Tensors, states: Sequence[ParameterState], rate: float) -> None:
    rmsprop(
        parameters,
        gradients,
        square_avgs=[state["square_avg"] for state in states],
        grad_avgs=[],
        momentum_buffer_list=[],
        state_steps=[state["step"] for state in states],
        foreach=False,  # on a GPU, the batched version expects the step counts on the CPU
        lr=rate,
        alpha=0.99,
        eps=EPSILON,
        weight_decay=0.0,
        momentum=0.0,
        centered=False,
    )


OPTIMIZERS = {
    "adam": UpdateRule(("exp_avg", "exp_avg_sq"), partial(_adam, decay=0.0)),
    "adamw": UpdateRule(("exp_avg", "exp_avg_sq"), partial(_adam, decay=0.01)),
    "sgd": UpdateRule(("momentum_buffer",), _sgd),
    "rmsprop": UpdateRule(("square_avg",), _rmsprop),
}
