"""Proves that a user's network acts the same once it has been rebuilt from its saved weights.

A state dict lacks ordinary attributes, such as a random tensor or a list of layers. A rebuilt network would
draw them anew, and act at random with the trained weights.
"""

import random
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
from torch import nn

from camac_dra.models.evaluation_mode import EvaluationMode
from camac_dra.utils.errors import ModelError
from camac_dra.utils.process_state import preserved_process

Forward = Callable[[Any, torch.Tensor], torch.Tensor]  # of a network and its inputs

_ROWS = 8
_TOLERANCE = 1e-5  # relative to the largest output
_MAX_NAMES = 3
_MAX_DEPTH = 6  # of the objects that are searched for the cause
_TORCH_ATTRIBUTES = frozenset(vars(nn.Module())) - {"_parameters", "_buffers", "_modules"}


@torch.no_grad()
def check_reloading(
    network: nn.Module,
    reload: Callable[[], nn.Module],
    shapes: list[tuple[int, ...]],
    forward: Forward,
) -> None:
    """Raise `ModelError`, naming the attributes, if ``reload()`` gives other outputs than ``network``.

    ``network`` is on the CPU, and is changed as by training. ``reload`` returns a new network with its saved
    state. Inputs have the first of ``shapes`` that the network accepts. If it accepts none, its tensors are
    compared instead. The global random generators are left as they were.
    """
    with _seeded(0):
        for parameter in network.parameters():
            parameter.add_(0.1 * torch.randn_like(parameter))  # a layer of zeros would hide its inputs
        inputs = _accepted_inputs(network.eval(), shapes, forward)
    with _seeded(1):
        reloaded = reload().eval()
    if inputs is None:
        names = list(_differences(network, reloaded, kinds=(torch.Tensor,)))
        if not names:
            return
    else:
        expected, found = (_outputs(each, inputs, forward) for each in (network, reloaded))
        tolerance = _TOLERANCE * float(expected.nan_to_num(0.0, 0.0, 0.0).abs().median())
        if torch.allclose(found, expected, _TOLERANCE, tolerance, equal_nan=True):
            return
        names = list(_differences(network, reloaded, kinds=(torch.Tensor, np.ndarray, np.number, int, float)))
    raise ModelError(_describe(list(dict.fromkeys(names))))


def _accepted_inputs(network: nn.Module, shapes: list[tuple[int, ...]], forward: Forward) -> Any:
    """Run the network once, as training would, and return other inputs of that shape; None if it fails."""
    for shape in shapes:
        first, second = torch.rand(2, _ROWS, *shape)
        if len(shape) == 2:
            first[..., -1] = second[..., -1] = 1.0  # all rows are valid
        try:
            with torch.enable_grad():
                forward(network, first)
        except Exception:  # noqa: BLE001 (a user's network may raise anything for random inputs)
            continue
        return second
    return None


def _outputs(network: nn.Module, inputs: torch.Tensor, forward: Forward) -> torch.Tensor:
    with _seeded(2):  # a network that adds noise gets the same in both calls
        return forward(network, inputs.clone())


@contextmanager
def _seeded(seed: int) -> Iterator[None]:
    with preserved_process():
        random.seed(seed)
        np.random.seed(seed)  # noqa: NPY002
        torch.default_generator.manual_seed(seed)
        yield


def _differences(network: nn.Module, other: nn.Module, kinds: tuple[type, ...]) -> Iterator[str]:
    """Yield ``Class.attribute`` for each attribute whose values of these ``kinds`` differ in ``other``."""
    others = dict(other.named_modules())
    for path, module in network.named_modules():
        own, theirs = _attributes(module), _attributes(others.get(path))
        for name in sorted(own.keys() & theirs.keys() - module._modules.keys()):
            if _differ(own[name], theirs[name], kinds, _MAX_DEPTH):
                is_torch_layer = type(module).__module__.startswith("torch.")
                yield f"{path if is_torch_layer else type(module).__name__}.{name}"


def _attributes(value: Any) -> Mapping[Any, Any]:
    """Return the entries of a container or the attributes of an object, by key."""
    if isinstance(value, nn.Module):
        plain = {name: entry for name, entry in vars(value).items() if name not in _TORCH_ATTRIBUTES}
        return plain.pop("_parameters") | plain.pop("_buffers") | plain.pop("_modules") | plain
    if isinstance(value, Mapping):
        return value
    if isinstance(value, list | tuple | deque):
        return dict(enumerate(value))
    return getattr(value, "__dict__", {})


def _differ(value: Any, other: Any, kinds: tuple[type, ...], depth: int) -> bool:
    if value is other or not depth or isinstance(value, EvaluationMode):
        return False
    if isinstance(value, kinds) and isinstance(other, kinds):
        values: list[Any] = [
            each.detach().to_dense().float() if torch.is_tensor(each) else each for each in (value, other)
        ]
        return not np.array_equal(*values)
    own, theirs = _attributes(value), _attributes(other)
    return any(_differ(own[key], theirs[key], kinds, depth - 1) for key in own.keys() & theirs.keys())


def _describe(names: list[str]) -> str:
    if not names:
        return (
            "the network would act differently once it is loaded, because some of its state is not in its "
            "state_dict. Keep all of it in parameters, in buffers and in registered layers"
        )
    return (
        "the network would act differently once it is loaded, because a checkpoint would not store "
        f"{', '.join(names[:_MAX_NAMES])}. Store a tensor with self.register_buffer(NAME, TENSOR), and put "
        "layers into nn.ModuleList or nn.ModuleDict. A Learner's acting layers belong in its Actor's torso"
    )
