"""Keeps a custom network in torch's evaluation mode during both sampling and training.

PPO compares the probability of an action with the one with which it was sampled, and a critic's targets come
from its own predictions. Both need the same output for the same observation and weights, which dropout and
batch statistics do not give.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import torch
from torch import nn
from torch.nn.modules.batchnorm import _BatchNorm
from torch.nn.modules.dropout import _DropoutNd

from camac_dra.utils.config.validation import warn_once

Forward = Callable[[torch.Tensor], torch.Tensor]

_PROBE_ROWS = 8
_TOLERANCE = 1e-4  # relative to the largest output
_BATCH_TOLERANCE = 1e-2  # kernels round differently for different batch sizes


class EvaluationMode:
    """A forward pre-hook that puts a model into evaluation mode.

    On the first training pass, it warns about any layers that evaluation mode affects.
    """

    def __init__(self) -> None:
        self._has_checked = False

    def __call__(self, model: nn.Module, inputs: tuple[Any, ...], forward: Forward | None = None) -> None:
        """Put ``model`` into evaluation mode. Checks call ``forward``, by default ``model.forward``."""
        if model.training:
            model.eval()
        if not self._has_checked and torch.is_grad_enabled() and len(inputs[0]) > 1:
            self._has_checked = True
            _warn(model, forward or model.forward, inputs[0][:_PROBE_ROWS].detach())


def differentiable(model: nn.Module, inputs: torch.Tensor) -> AbstractContextManager[Any]:
    """Return a context that disables cuDNN if needed: its RNNs have no gradients in evaluation mode."""
    if inputs.is_cuda and any(isinstance(layer, nn.RNNBase) for layer in model.modules()):
        return torch.backends.cudnn.flags(enabled=False)
    return nullcontext()


def _warn(model: nn.Module, forward: Forward, rows: torch.Tensor) -> None:
    """Warn of the layers that evaluation mode disables, and of any randomness that remains."""
    name = type(model).__name__
    effects = [
        f"{type(layer).__name__} {path!r} {effect}"
        for path, layer in model.named_modules()
        if (effect := _describe_effect(layer))
    ]
    with torch.no_grad(), torch.random.fork_rng(devices=[]):
        if not _is_repeatable(forward, rows):
            warn_once(
                f"{name} gives different outputs for the same observation even in evaluation mode, so it "
                "learns from other probabilities than it sampled with. Give functional dropout "
                "training=self.training, use LayerNorm in place of batch statistics, and draw no noise"
            )
        elif not effects and _depends_on_mode(model, forward, rows):
            effects = ["code that depends on self.training, such as functional dropout, sees False"]
    if effects:
        warn_once(
            f"{name} samples and learns in evaluation mode, so that both use the same probabilities: "
            f"{'; '.join(effects)}. Use LayerNorm to normalise, and training.optimizer adamw to regularise"
        )


def _describe_effect(layer: nn.Module) -> str | None:
    """Return the effect of evaluation mode on one of torch's layers; None if it has none."""
    if isinstance(layer, _DropoutNd) and layer.p > 0.0:
        return "is off"
    if isinstance(layer, nn.MultiheadAttention | nn.RNNBase) and layer.dropout > 0.0:
        return "has its dropout off"
    if isinstance(layer, nn.RReLU):
        return "uses its mean slope"
    if getattr(layer, "track_running_stats", False):
        return "keeps the running statistics that it has"
    if isinstance(layer, _BatchNorm):
        return "still uses the statistics of each batch"
    return None


def _is_repeatable(forward: Forward, rows: torch.Tensor) -> bool:
    """Return whether each row's output is deterministic and independent of the rest of the batch."""
    expected = forward(rows.clone())
    if _differ(expected, forward(rows.clone()), _TOLERANCE):
        return False
    larger_batch = torch.cat([rows, rows[:1].expand_as(rows)])
    return not _differ(expected, forward(larger_batch)[: len(rows)], _BATCH_TOLERANCE)


def _depends_on_mode(model: nn.Module, forward: Forward, rows: torch.Tensor) -> bool:
    """Return whether training mode changes outputs or buffers; the model is left unchanged."""
    expected = forward(rows.clone())  # first, since a buffer's shape may follow the batch
    buffers = {name: buffer.clone() for name, buffer in model.named_buffers()}
    try:
        model.train()
        found = forward(rows.clone())
    finally:
        model.eval()
    changed = [name for name, before in buffers.items() if not torch.equal(before, model.get_buffer(name))]
    for name in changed:
        model.get_buffer(name).copy_(buffers[name])
    return bool(changed) or _differ(expected, found, _TOLERANCE)


def _differ(one: torch.Tensor, other: torch.Tensor, tolerance: float) -> bool:
    return bool((one - other).abs().max() > tolerance * one.abs().max())
