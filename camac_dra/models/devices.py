"""Moving networks between the CPU and a GPU.

``Module.to`` moves only parameters and buffers. The functions here also move the tensors that a network keeps
in ordinary attributes, such as constants and its last activations.
"""

import copy
from collections import deque
from collections.abc import Callable
from typing import Any

import torch
from torch import nn
from torch.overrides import TorchFunctionMode

_TORCH_ATTRIBUTES = frozenset(vars(nn.Module()))


def device_of(network: nn.Module) -> torch.device:
    """Return the device of a network's weights; the CPU if it has none."""
    return next((parameter.device for parameter in network.parameters()), torch.device("cpu"))


def move_to[Network: nn.Module](network: Network, device: torch.device | str) -> Network:
    """Move a network to ``device`` in place, with tensors in its attributes and containers, and return it."""
    network.to(device)
    for module in network.modules():
        attributes = vars(module)
        for name in attributes.keys() - _TORCH_ATTRIBUTES:
            attributes[name] = _move_value(attributes[name], device)
    return network


def _move_value(value: Any, device: torch.device | str) -> Any:
    """Return ``value`` with its tensors on ``device``; mutable containers are changed in place."""
    if isinstance(value, torch.Tensor):
        return value.to(device)
    if isinstance(value, list | deque):
        for index, item in enumerate(list(value)):
            value[index] = _move_value(item, device)
    elif isinstance(value, dict):
        for key, item in list(value.items()):
            value[key] = _move_value(item, device)
    elif type(value) is tuple:
        return tuple(_move_value(item, device) for item in value)
    return value


def copy_to_cpu[Network: nn.Module](network: Network) -> Network:
    """Return a deep copy with all tensors on the CPU, so that it can be unpickled without a GPU."""
    with _CopyingToCpu():
        copied = copy.deepcopy(network)
    return copied.to("cpu")  # copying a parameter bypasses the function mode


class _CopyingToCpu(TorchFunctionMode):
    """A context in which ``deepcopy`` puts every copied tensor on the CPU, however deeply it is nested.

    The copies are detached, because torch refuses to deep-copy a tensor that was computed by an autograd
    graph and is still attached to it.
    """

    def __torch_function__(
        self, func: Callable[..., Any], types: Any, args: tuple[Any, ...] = (), kwargs: Any = None
    ) -> Any:
        if func is torch.Tensor.__deepcopy__:
            return args[0].detach().to("cpu", copy=True)
        return func(*args, **(kwargs or {}))
