"""YAML tags for Python values that plain YAML would change, such as ``!tuple [0, 1]``.

They keep the arguments of users' code as they were given. Reading them imports nothing and runs no code.
"""

import math
from collections import OrderedDict
from collections.abc import Callable, Iterable
from datetime import date, datetime, timezone
from pathlib import Path
from types import NoneType
from typing import Any

import numpy as np
import yaml

_PATH = type(Path())
_COLLECTIONS = {"!tuple": tuple, "!frozenset": frozenset}
_DTYPES = (
    *("bool", "str", "float16", "float32", "float64"),
    *(f"{sign}int{bits}" for sign in ("", "u") for bits in (8, 16, 32, 64)),
)
_SCALARS = (str, float, bool, NoneType, bytes, date, _PATH)
_CONTAINERS = (list, tuple, set, frozenset, dict, OrderedDict)
# Memory that a document's size does not bound, in characters: NumPy pads all strings to the longest, and the
# rows of an empty array become lists.
_MAX_PADDING = 2**22
_EMPTY_LIST = 16
KEY_TAGS = (*_COLLECTIONS, "!numpy")  # of the nodes other than scalars that may be keys


def stored_parts(value: Any) -> Iterable[tuple[Any, Any]] | None:
    """Return the names and values of the parts of ``value``, or None if YAML would change it.

    Subclasses, such as enums and named tuples, would lose their class, so only exact types count.
    """
    kind = type(value)
    if kind in (dict, OrderedDict):
        return [(key, part) for key, entry in value.items() for part in (key, entry)]
    if kind in _CONTAINERS:
        return enumerate(value)
    if kind is np.ndarray or isinstance(value, np.generic):
        return enumerate(value.ravel().tolist()) if _dtype_name(value) in _DTYPES else None
    if kind is int:
        return () if abs(value) < 2**63 else None
    if kind is datetime:
        return () if isinstance(value.tzinfo, timezone | None) else None
    return () if kind in _SCALARS else None


def _dtype_name(value: Any) -> str:
    return "str" if value.dtype.kind == "U" else str(value.dtype.name)


def add_representers(dumper: type[yaml.SafeDumper]) -> None:
    """Let ``dumper`` write the tags."""
    for tag, kind in _COLLECTIONS.items():
        dumper.add_representer(kind, _sequence_representer(tag))
    dumper.add_representer(OrderedDict, lambda self, value: self.represent_mapping("!ordered", value))
    dumper.add_representer(_PATH, lambda self, value: self.represent_scalar("!path", str(value), '"'))
    for dated in (date, datetime):  # without the explicit tag, they would be read as text
        dumper.add_representer(dated, _represent_date)
    dumper.add_representer(np.ndarray, _represent_array)
    dumper.add_multi_representer(np.generic, _represent_numpy_scalar)  # type: ignore[type-abstract]


def _sequence_representer(tag: str) -> Callable[[yaml.SafeDumper, Any], yaml.Node]:
    return lambda dumper, values: dumper.represent_sequence(tag, values, flow_style=True)


def _represent_date(dumper: yaml.SafeDumper, value: date) -> yaml.Node:
    return dumper.represent_scalar("tag:yaml.org,2002:timestamp", value.isoformat(), "'")


def _represent_array(dumper: yaml.SafeDumper, array: np.ndarray) -> yaml.Node:
    fields = {"dtype": _dtype_name(array), "shape": list(array.shape), "values": array.ravel().tolist()}
    return dumper.represent_mapping("!array", fields, flow_style=True)


def _represent_numpy_scalar(dumper: yaml.SafeDumper, value: np.generic) -> yaml.Node:
    return dumper.represent_sequence("!numpy", [_dtype_name(value), value.item()], flow_style=True)


def add_constructors(loader: type[yaml.SafeLoader]) -> None:
    """Let ``loader`` read the tags. Invalid content raises the built-in errors of a conversion."""
    for tag in _COLLECTIONS:
        loader.add_constructor(tag, _construct_collection)
    loader.add_constructor("!ordered", _construct_ordered)
    loader.add_constructor("!path", _construct_path)
    loader.add_constructor("!array", _construct_array)
    loader.add_constructor("!numpy", _construct_numpy_scalar)


def _construct_collection(loader: yaml.SafeLoader, node: Any) -> Any:
    return _COLLECTIONS[node.tag](loader.construct_sequence(node, deep=True))


def _construct_ordered(loader: yaml.SafeLoader, node: Any) -> OrderedDict[Any, Any]:
    return OrderedDict(loader.construct_mapping(node, deep=True))


def _construct_path(loader: yaml.SafeLoader, node: Any) -> Path:
    return Path(loader.construct_scalar(node))


def _construct_array(loader: yaml.SafeLoader, node: Any) -> np.ndarray:
    fields = {loader.construct_scalar(key): value for key, value in node.value}
    if sorted(fields) != ["dtype", "shape", "values"]:
        raise ValueError("an array has a dtype, a shape and values")
    shape, values = (_scalars(loader, fields[name]) for name in ("shape", "values"))
    return _array(loader, loader.construct_scalar(fields["dtype"]), shape, values)


def _construct_numpy_scalar(loader: yaml.SafeLoader, node: Any) -> Any:
    dtype, value = _scalars(loader, node)
    return _array(loader, dtype, [], [value])[()]


def _scalars(loader: yaml.SafeLoader, node: Any) -> list[Any]:
    """Read a flat list from its node, since the list behind an alias may not be filled yet."""
    if not isinstance(node, yaml.SequenceNode) or any(part.id != "scalar" for part in node.value):
        raise ValueError("expected a flat list")
    return loader.construct_sequence(node)


def _array(loader: Any, dtype: str, shape: list[int], values: list[Any]) -> np.ndarray:
    """Build an array, if the ``loader``'s document stays within `_MAX_PADDING`."""
    if dtype not in _DTYPES or min(shape, default=0) < 0:
        raise ValueError("unsupported dtype or shape")
    characters = len(values) * max(map(len, values), default=0) if dtype == "str" else 0
    empty_lists = 0 if values else math.prod(filter(None, shape)) * _EMPTY_LIST
    loader.padding = getattr(loader, "padding", 0) + characters + empty_lists
    if loader.padding > _MAX_PADDING:
        raise ValueError("the arrays are too large")
    return np.array(values, dtype).reshape(shape)
