"""Serialization of messages to bytes that `pickle.loads` can read.

The output differs from that of `pickle.dumps` in two ways:

- For a tensor view, only the elements of the view are stored, not the whole underlying storage.
- Classes and functions that the recipient cannot import are pickled by value (see the `definitions` module).
"""

from __future__ import annotations

import pickle
import sys
from types import FunctionType, SimpleNamespace
from typing import TYPE_CHECKING, Any

import numpy as np

from camac_dra.coordination.bus.definitions import has_usable_name, reduce_definition

if TYPE_CHECKING:
    import torch

PROTOCOL = 5
_DEFINITIONS = (type, FunctionType)


class _MessagePickler(pickle.Pickler):
    """A reusable pickler for messages.

    Numbers, strings and built-in containers are handled by pickle's C code, without a call to
    `reducer_override`.
    """

    def __init__(self, portable: bool) -> None:
        self.chunks: list[bytes] = []
        self._portable = portable
        self._named: set[Any] = set()  # importable classes and functions
        self._ordinary_types: set[type] = {np.ndarray}
        super().__init__(SimpleNamespace(write=self.chunks.append), PROTOCOL)

    def reducer_override(self, value: Any) -> Any:
        """Return a custom ``__reduce__`` value for an object, or `NotImplemented` to pickle it normally."""
        if type(value) in self._ordinary_types:
            return NotImplemented
        if isinstance(value, _DEFINITIONS):
            return NotImplemented if value in self._named else self._reduce_definition(value)
        if isinstance(value, np.dtype) and value.isbuiltin == 1 and value.kind in "biufc":
            return np.dtype, (value.str,)  # numpy's default is slower than pickling a small array's data
        if _is_tensor(value):
            return _reduce_tensor(value)
        if isinstance(value, np.generic) or type(value) in self._named:
            self._ordinary_types.add(type(value))
        return NotImplemented

    def _reduce_definition(self, definition: Any) -> Any:
        if not has_usable_name(definition, self._portable):
            return reduce_definition(definition)
        if definition.__module__ != "__main__":  # a notebook may rebind the name to another class
            self._named.add(definition)
        return NotImplemented


_idle: tuple[list[_MessagePickler], ...] = ([], [])  # indexed by ``portable``


def dumps(value: Any, portable: bool) -> bytes:
    """Pickle a value. This function is thread-safe.

    If ``portable`` is true, the result can also be loaded by a process with a different ``__main__`` module.
    """
    idle = _idle[portable]
    try:
        pickler = idle.pop()  # making a pickler takes longer than pickling a small message
    except IndexError:
        pickler = _MessagePickler(portable)
    pickler.dump(value)
    payload = b"".join(pickler.chunks)
    pickler.chunks.clear()
    pickler.memo = {}  # unlike ``clear_memo``, this shrinks the table after a large message
    idle.append(pickler)
    return payload


def _is_tensor(value: Any) -> bool:
    """Return whether a value is a tensor, without importing torch."""
    return isinstance(value, getattr(sys.modules.get("torch"), "Tensor", ()))


def _reduce_tensor(tensor: torch.Tensor) -> Any:
    """Return a ``__reduce__`` value that omits unused storage, such as that outside a slice."""
    import torch

    if not _pickles_its_storage(tensor) or tensor.untyped_storage().nbytes() <= _element_bytes(tensor):
        return NotImplemented
    plain = torch.Tensor.as_subclass(tensor, torch.Tensor).detach()
    rebuild, arguments = _compact(plain).requires_grad_(tensor.requires_grad).__reduce_ex__(PROTOCOL)
    if type(tensor) is torch.Tensor and not vars(tensor):
        return rebuild, arguments
    rebuild_with_state, (_, tensor_class, _, state) = tensor.__reduce_ex__(PROTOCOL)
    return rebuild_with_state, (rebuild, tensor_class, arguments, state)


def _pickles_its_storage(tensor: torch.Tensor) -> bool:
    """Return whether a tensor pickles its storage directly, unlike parameters and sparse tensors."""
    import torch

    kind = type(tensor)
    return (
        kind.__reduce_ex__ is torch.Tensor.__reduce_ex__
        and kind.__torch_dispatch__ is torch.Tensor.__torch_dispatch__
        and tensor.layout is torch.strided
        and not tensor.is_nested
    )


def _element_bytes(tensor: torch.Tensor) -> int:
    """Return the size of a tensor's elements in bytes. Elements repeated by ``expand`` count only once."""
    size = tensor.element_size()
    for length, stride in zip(tensor.shape, tensor.stride(), strict=True):
        size *= length if stride else min(length, 1)
    return size


def _compact(tensor: torch.Tensor) -> torch.Tensor:
    """Return a copy without unused storage. Broadcast dimensions still take no extra memory."""
    if 0 not in tensor.stride():
        return tensor.clone()
    distinct = tuple(slice(None) if stride else slice(1) for stride in tensor.stride())
    return tensor[distinct].clone().expand(tensor.shape)
