"""A tanh that is fast on every processor.

Torch delegates tanh to Intel's MKL. On AMD processors, MKL's tanh is seven times slower than NumPy's and
takes a fifth of the time of a PPO iteration. The results of the two implementations differ only by rounding.
"""

from typing import Any

import numpy as np
import torch
from torch import nn

from camac_dra.utils.machine import processor_name

_MKL_IS_FAST = "Intel" in processor_name()  # there, a detour through NumPy only adds overhead


class Tanh(nn.Tanh):
    """A `torch.nn.Tanh` that uses NumPy for large batches on a single thread of a CPU that is not Intel's."""

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return tanh of each element."""
        if torch.jit.is_scripting():  # TorchScript then skips compiling the other branch
            return x.tanh()
        else:
            return _NumPyTanh.apply(x) if _should_use_numpy(x) else x.tanh()


def _should_use_numpy(x: torch.Tensor) -> bool:
    if _MKL_IS_FAST:
        return False
    recorded = torch.compiler.is_compiling() or torch.jit.is_tracing()
    if recorded or torch._C._are_functorch_transforms_active() or type(x) is not torch.Tensor:
        return False  # graphs and transforms cannot see NumPy operations
    large = x.numel() >= 2**14  # below that, calling NumPy costs more than it saves
    return large and x.is_cpu and x.dtype is torch.float32 and torch.get_num_threads() == 1


class _NumPyTanh(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, x: torch.Tensor) -> torch.Tensor:
        y = torch.empty_like(x)
        np.tanh(x.detach().numpy(), out=y.numpy())
        ctx.save_for_backward(y)
        ctx.save_for_forward(y)
        return y

    @staticmethod
    def backward(ctx: Any, gradient: torch.Tensor) -> torch.Tensor:
        return torch.ops.aten.tanh_backward.default(gradient, *ctx.saved_tensors)

    jvp = backward  # the derivative of an elementwise function is the same in both directions
