"""Keeps a custom network in torch's evaluation mode during both sampling and training.

PPO compares an action's current probability with its probability at sampling time, and a critic's targets are
computed from the critic's own predictions. Both computations require the network to give the same output for
the same observation and weights. Dropout and batch statistics would violate this requirement.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import torch
from torch import nn
from torch.nn.modules.batchnorm import _BatchNorm
from torch.nn.modules.dropout import _DropoutNd

from camac_dra.utils.logger import warn_once

Forward = Callable[[torch.Tensor], torch.Tensor]

_PROBE_ROWS = 8
_TOLERANCE = 1e-4  # relative to the largest output
_BATCH_TOLERANCE = 1e-2  # kernels round differently for different batch sizes


class EvaluationMode:
    """A forward pre-hook that keeps a model in evaluation mode, even while it is being trained.

    Evaluation mode changes the behaviour of layers such as dropout. The hook warns about such layers once,
    on the first forward pass that computes gradients.
    """

    def __init__(self) -> None:
        self._has_checked = False

    def __call__(self, model: nn.Module, inputs: tuple[Any, ...], forward: Forward | None = None) -> None:
        """Put ``model`` into evaluation mode.

        The first training pass also probes ``forward`` for random or mode-dependent behaviour, to warn of it.
        """
        if model.training:
            model.eval()
        if not self._has_checked and torch.is_grad_enabled() and len(inputs[0]) > 1:
            self._has_checked = True
            _warn_about_behaviour(model, forward or model.forward, inputs[0][:_PROBE_ROWS].detach())


def differentiable(model: nn.Module, inputs: torch.Tensor) -> AbstractContextManager[Any]:
    """Return a context in which gradients can be computed for ``model`` in evaluation mode.

    The context disables cuDNN for a recurrent model on a GPU, because cuDNN's RNNs compute gradients only in
    training mode.
    """
    if inputs.is_cuda and any(isinstance(layer, nn.RNNBase) for layer in model.modules()):
        return torch.backends.cudnn.flags(enabled=False)
    return nullcontext()


def _warn_about_behaviour(model: nn.Module, forward: Forward, rows: torch.Tensor) -> None:
    """Warn about layers that evaluation mode affects, and about unrepeatable outputs for sample ``rows``."""
    name = type(model).__name__
    effects = _layer_effects(model)
    with torch.no_grad(), torch.random.fork_rng(devices=[]):
        if not _is_repeatable(forward, rows):
            warn_once(
                f"{name} returns different outputs for the same observation even in evaluation mode, so its "
                "action probabilities differ between sampling and training. Pass training=self.training to "
                "functional dropout, use LayerNorm instead of batch statistics, and remove any random noise"
            )
        elif not effects and _depends_on_mode(model, forward, rows):
            effects = ["self.training is always False, which disables functional dropout and similar code"]
    _warn_about_effects(name, effects)


def warn_about_layers(model: nn.Module) -> None:
    """Warn about the layers that evaluation mode affects, such as dropout."""
    _warn_about_effects(type(model).__name__, _layer_effects(model))


def _layer_effects(model: nn.Module) -> list[str]:
    return [
        f"{type(layer).__name__} {path!r} {effect}"
        for path, layer in model.named_modules()
        if (effect := _describe_effect(layer))
    ]


def _warn_about_effects(name: str, effects: list[str]) -> None:
    if effects:
        warn_once(
            f"{name} always runs in evaluation mode, so that sampling and training use the same action "
            f"probabilities. Note that {'; '.join(effects)}. Use LayerNorm for normalisation and "
            "training.optimizer=adamw for regularisation"
        )


def _describe_effect(layer: nn.Module) -> str | None:
    """Describe how evaluation mode changes a built-in torch layer, or return None if it does not."""
    if isinstance(layer, _DropoutNd) and layer.p > 0.0:
        return "is off"
    if isinstance(layer, nn.MultiheadAttention | nn.RNNBase) and layer.dropout > 0.0:
        return "runs without dropout"
    if isinstance(layer, nn.RReLU):
        return "uses a fixed slope instead of a random one"
    if getattr(layer, "track_running_stats", False):
        return "does not update its running statistics"
    if isinstance(layer, _BatchNorm):
        return "still uses per-batch statistics"
    return None


def _is_repeatable(forward: Forward, rows: torch.Tensor) -> bool:
    """Return whether ``forward`` gives the same outputs on a second call, and within a larger batch."""
    expected = forward(rows.clone())
    if _differ(expected, forward(rows.clone()), _TOLERANCE):
        return False
    larger_batch = torch.cat([rows, rows[:1].expand_as(rows)])
    return not _differ(expected, forward(larger_batch)[: len(rows)], _BATCH_TOLERANCE)


def _depends_on_mode(model: nn.Module, forward: Forward, rows: torch.Tensor) -> bool:
    """Return whether the outputs or buffers differ in training mode. The model is left unchanged."""
    expected = forward(rows.clone())  # first, since a buffer's shape may follow the batch
    buffers = {name: buffer.clone() for name, buffer in model.named_buffers()}
    try:
        model.train()
        actual = forward(rows.clone())
    finally:
        model.eval()
    changed = [name for name, before in buffers.items() if not torch.equal(before, model.get_buffer(name))]
    for name in changed:
        model.get_buffer(name).copy_(buffers[name])
    return bool(changed) or _differ(expected, actual, _TOLERANCE)


def _differ(reference: torch.Tensor, other: torch.Tensor, tolerance: float) -> bool:
    return bool((reference - other).abs().max() > tolerance * reference.abs().max())
