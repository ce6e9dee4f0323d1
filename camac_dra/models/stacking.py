"""Runs P networks of equal shape as one, with a batched matrix product for each layer.

A stack has the interface of its members. Its tensors are theirs, joined along the leading axis, and it splits
its rows into P consecutive blocks of equal size: the first member reads the first block, and so on.
"""

import copy
import math
from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import Any

import torch
from torch import nn

from camac_dra.models.actor import Actor
from camac_dra.models.layers import ACTIVATIONS, MLP, RecurrentTorso, ResourceTorso, _LinearByResource
from camac_dra.models.scaling import ObservationScaler, ReturnScaler

ACTING_PARTS = ("observation_scaler", "torso", "output")
MAX_ROWS = 8192  # of a stack; a larger one is hardly faster, and its activations need more memory
MAX_MEMBERS = 128  # bounds the copy of their weights


class _Stacked(nn.Module):
    """A layer of each of P networks."""

    stack_size: int

    def blocks(self, x: torch.Tensor) -> torch.Tensor:
        """Reshape (rows, ..., F) to one matrix per network (P, -1, F)."""
        return x.reshape(self.stack_size, math.prod(x.shape[:-1]) // self.stack_size, x.shape[-1])

    def vectors(self, joined: torch.Tensor) -> torch.Tensor:
        """Reshape joined vectors (P * F,) to (P, 1, F), which broadcasts over `blocks`."""
        return joined.view(self.stack_size, 1, -1)

    def affine(self, x: torch.Tensor, weight: torch.Tensor, bias: torch.Tensor) -> torch.Tensor:
        """Map (rows, ..., F) to (rows, ..., H) with joined weights (P * H, F) and biases (P * H,)."""
        weights = weight.view(self.stack_size, -1, weight.shape[1])  # (P, H, F)
        outputs = torch.baddbmm(self.vectors(bias), self.blocks(x), weights.mT)
        return outputs.view(*x.shape[:-1], weights.shape[1])


class _Linear(_Stacked, nn.Linear):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return self.affine(x, self.weight, self.bias)


class _ResourceLinear(_LinearByResource, _Linear):
    pass


class _LayerNorm(_Stacked, nn.LayerNorm):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        normalized = nn.functional.layer_norm(self.blocks(x), self.normalized_shape, eps=self.eps)
        return torch.addcmul(self.vectors(self.bias), normalized, self.vectors(self.weight)).view_as(x)


class _GRUCell(_Stacked, nn.GRUCell):
    def forward(self, x: torch.Tensor, memory: Any = None) -> torch.Tensor:
        sizes = [2 * self.hidden_size, self.hidden_size]
        input_gates, input_state = self.affine(x, self.weight_ih, self.bias_ih).split(sizes, 1)
        memory_gates, memory_state = self.affine(memory, self.weight_hh, self.bias_hh).split(sizes, 1)
        reset, keep = (input_gates + memory_gates).sigmoid().chunk(2, 1)
        return torch.lerp((input_state + reset * memory_state).tanh(), memory, keep)


class _ObservationScaler(_Stacked, ObservationScaler):
    def features(self, x: torch.Tensor) -> torch.Tensor:
        scaled = (self.blocks(x) - self.vectors(self.mean)).mul_(self.vectors(self.scale))
        return scaled.clamp_(-self.clip, self.clip).view_as(x)


class _ReturnScaler(_Stacked, ReturnScaler):
    def to_returns(self, values: torch.Tensor) -> torch.Tensor:
        blocks = self.blocks(values[..., None])
        return (blocks * self.vectors(self.std) + self.vectors(self.mean)).view_as(values)


_STACKED_CLASSES: dict[type[nn.Module], type[nn.Module]] = {
    nn.Linear: _Linear,
    _LinearByResource: _ResourceLinear,
    nn.LayerNorm: _LayerNorm,
    nn.GRUCell: _GRUCell,
    ObservationScaler: _ObservationScaler,
    ReturnScaler: _ReturnScaler,
    # These have no tensors of their own, or only hold those of a `stackable` module.
    **{kind: kind for kind in (nn.Sequential, MLP, ResourceTorso, RecurrentTorso, nn.ParameterList)},
    **{kind: kind for kind in ACTIVATIONS.values()},
}


def stackable[Network: nn.Module](kind: type[Network]) -> type[Network]:
    """Declare that a class, though not its subclasses, also works with the joined tensors of a stack."""
    _STACKED_CLASSES[kind] = kind
    return kind


def can_stack(actors: Sequence[Actor], parts: Collection[str] = ACTING_PARTS) -> bool:
    """Return whether the submodules ``parts`` of several actors can be stacked.

    That takes standard layers of equal shapes and options. Users' classes, hooks and shared weights
    rule it out.
    """
    kind = type(actors[0])
    is_standard = kind.__module__.startswith("camac_dra.") and kind.forward is Actor.forward
    parameters = [id(parameter) for actor in actors for parameter in actor.parameters()]
    are_separate = len(set(parameters)) == len(parameters)
    return len(actors) > 1 and is_standard and are_separate and _are_alike(actors, parts)


def acting_structure(actors: Sequence[Actor]) -> list[Any]:
    """Return a cheap value that changes when an acting layer is replaced, or gains or loses a hook."""
    layers = [actor._modules.get(name) for actor in actors for name in ACTING_PARTS]
    for layer in layers:  # the list grows by the descendants
        if layer is not None and layer._modules:
            layers += layer._modules.values()
    return [
        (module, len(module._forward_hooks) + len(module._forward_pre_hooks), "forward" in vars(module))
        for module in (*actors, *layers)
        if module is not None
    ]


def _are_alike(modules: Sequence[Any], parts: Collection[str]) -> bool:
    """Return whether modules have the same `_layout`, and whether their ``parts`` can be stacked."""
    layout = _layout(modules[0])
    if layout is None or any(_layout(module) != layout for module in modules[1:]):
        return False
    for name, first in modules[0].named_children():
        if name in parts:
            children = [module._modules[name] for module in modules]
            if type(first) not in _STACKED_CLASSES or not _are_alike(children, first._modules):
                return False
    return True


def _layout(module: nn.Module) -> list[Any] | None:
    """Return all that the members of a stack must have in common, or None if a user changed the module."""
    attributes = vars(module)
    hooks = ("_forward_hooks", "_forward_pre_hooks", "_backward_hooks", "_backward_pre_hooks")
    replacements = ("forward", "_compiled_call_impl")
    has_no_bias = module._parameters.get("bias", module._parameters.get("bias_ih", True)) is None
    if has_no_bias or any(attributes.get(name) for name in (*hooks, *replacements)):
        return None
    tensors = {**module._parameters, **module._buffers}
    return [
        type(module),
        {name: type(child) for name, child in module._modules.items()},
        {name: (t.shape, t.dtype, t.device, t.requires_grad) for name, t in tensors.items() if t is not None},
        {name: value for name, value in attributes.items() if type(value) in (int, float, tuple)},
    ]


def stack_actors[ActorT: Actor](actors: Sequence[ActorT], parts: Collection[str] = ACTING_PARTS) -> ActorT:
    """Return a stack of actors that passed `can_stack`, or the actor itself if there is only one.

    The stack has the actors' current weights, and its gradients flow back to their parameters.
    """
    return actors[0] if len(actors) == 1 else _join(actors, parts)


def stack_networks[Network: nn.Module](networks: Sequence[Network]) -> Network:
    """Return a stack with its own copy of the networks' tensors, which can be trained apart from them."""
    with torch.no_grad():
        stack = copy.deepcopy(_join(networks, networks[0]._modules))
    for name, parameter in networks[0].named_parameters():
        owner, _, key = name.rpartition(".")
        joined = stack.get_submodule(owner)._parameters
        joined[key] = nn.Parameter(joined[key], parameter.requires_grad)
    return stack


def _join(modules: Sequence[Any], parts: Collection[str]) -> Any:
    """Return a shallow copy of the first module that has the tensors of all, and only the ``parts``."""
    first = modules[0]
    stack = object.__new__(_STACKED_CLASSES.get(type(first), type(first)))
    attributes = vars(stack)
    attributes.update(vars(first), stack_size=len(modules), _modules={})
    for kind in ("_parameters", "_buffers"):
        attributes[kind] = dict(attributes[kind])
        for name, tensor in attributes[kind].items():
            if tensor is not None and name not in first._non_persistent_buffers_set:
                join = torch.cat if tensor.ndim else torch.stack
                attributes[kind][name] = join([vars(module)[kind][name] for module in modules])
    for name, child in first._modules.items():
        if name in parts:
            children = [module._modules[name] for module in modules]
            stack._modules[name] = None if child is None else _join(children, child._modules)
    return stack


def plan_stacks[Key: Hashable](rows: Mapping[Key, int], *, padded: bool = False) -> list[list[Key]]:
    """Divide networks into stacks, given the number of rows that each has to process.

    The members of a stack have equally many rows or, if the caller pads them, at least half of the first's.
    """
    stacks: list[list[Key]] = []
    room = least = 0
    for key in sorted(rows, key=rows.__getitem__, reverse=True):
        if room <= 0 or rows[key] < least:
            stacks.append([])
            room = min(MAX_MEMBERS, MAX_ROWS // max(1, rows[key]))
            least = max(1, rows[key] // 2) if padded else rows[key]
        stacks[-1].append(key)
        room -= 1
    return stacks


def to_rows(values: torch.Tensor, agent_axis: int, stack_size: int) -> torch.Tensor:
    """Flatten the axes up to ``agent_axis`` to a stack's rows. The agents must be sorted by member."""
    if stack_size == 1:
        return values.flatten(0, agent_axis)
    return values.unflatten(agent_axis, (stack_size, -1)).movedim(agent_axis, 0).flatten(0, agent_axis + 1)


def from_rows(rows: torch.Tensor, shape: Sequence[int], stack_size: int) -> torch.Tensor:
    """Undo `to_rows`. ``shape`` holds the axes that were flattened, of which the agents' is the last."""
    if stack_size == 1:
        return rows.unflatten(0, shape)
    *others, agents = shape
    blocks = rows.unflatten(0, (stack_size, *others, agents // stack_size))
    return blocks.movedim(0, len(others)).flatten(len(others), len(shape))
