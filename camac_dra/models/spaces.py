"""Gymnasium spaces as plain data, for checkpoints and model files."""

from collections.abc import Mapping
from typing import Any

import numpy as np
from gymnasium import spaces

from camac_dra.environment.third_party.action_parts import MixedSpace, Simplex, is_simplex
from camac_dra.environment.third_party.values import ordered_characters
from camac_dra.utils.errors import ConfigurationError

Description = dict[str, Any]
_LEAF_KINDS = ("discrete", "multi_discrete", "multi_binary", "continuous", "simplex", "array", "text")
KINDS = (*_LEAF_KINDS, "mixed", "dict", "tuple", "one_of")


def describe_space(space: spaces.Space[Any]) -> Description:
    """Return an action space as plain data, which `space_of` reads. A missing bound is None."""
    if isinstance(space, spaces.Discrete):
        return {"kind": "discrete", "size": int(space.n), **_describe_start(space)}
    if isinstance(space, spaces.MultiDiscrete):
        sizes = space.nvec.tolist()
        return {
            "kind": "multi_discrete",
            "sizes": sizes,
            **_describe_start(space),
            **_describe_dtype(space, np.int64),
        }
    if isinstance(space, spaces.Box):
        low = np.where(space.bounded_below, space.low, None)  # type: ignore[call-overload]
        high = np.where(space.bounded_above, space.high, None)  # type: ignore[call-overload]
        bounds = {"low": low.tolist(), "high": high.tolist()}
        return {"kind": "continuous", **bounds, **_describe_dtype(space, np.float32)}
    if isinstance(space, spaces.MultiBinary):
        return {"kind": "multi_binary", "shape": list(space.shape)}
    if is_simplex(space):
        return {"kind": "simplex", "shape": list(space.shape or ()), **_describe_dtype(space, np.float32)}
    if isinstance(space, spaces.Tuple):
        kind = "mixed" if isinstance(space, MixedSpace) else "tuple"
        return {"kind": kind, "parts": list(map(describe_space, space.spaces))}
    if isinstance(space, spaces.Dict) and all(type(key) in (str, int) for key in space):
        return {"kind": "dict", "keys": list(space), "parts": list(map(describe_space, space.values()))}
    raise ConfigurationError(
        "action_space must be a Discrete, MultiDiscrete, MultiBinary, Box or Simplex space, a Tuple of them, "
        f"or a Dict whose keys are strings or integers, got {space}"
    )


def describe_observation_space(space: spaces.Space[Any]) -> Description:
    """Describe an observation space as plain data, with just enough detail to flatten its observations.

    The space's bounds are omitted, because the bounds of an image would take megabytes. Two kinds of space
    are described simply as flat vectors: custom space classes, and Dicts whose keys JSON cannot represent.
    """
    if isinstance(space, spaces.Discrete | spaces.MultiDiscrete):
        return describe_space(space)
    if isinstance(space, spaces.Box | spaces.MultiBinary):
        return {"kind": "array", "shape": list(space.shape), **_describe_dtype(space, np.float32)}
    if isinstance(space, spaces.Text):
        return {"kind": "text", "length": space.max_length, "characters": ordered_characters(space)}
    if isinstance(space, spaces.Tuple | spaces.OneOf):
        kind = "tuple" if isinstance(space, spaces.Tuple) else "one_of"
        return {"kind": kind, "parts": [describe_observation_space(part) for part in space.spaces]}
    if isinstance(space, spaces.Dict) and all(type(key) in (str, int) for key in space):
        parts = [describe_observation_space(part) for part in space.values()]
        return {"kind": "dict", "keys": list(space), "parts": parts}
    return {"kind": "array", "shape": [spaces.flatdim(space)]}


def space_of(description: Mapping[str, Any]) -> spaces.Space[Any]:
    """Return the space that `describe_space` or `describe_observation_space` described.

    Raises:
        ConfigurationError: the description is invalid.
    """
    try:
        space = _build(description)
    except (KeyError, TypeError, ValueError, AssertionError) as error:
        raise ConfigurationError(
            f"invalid space description {description} ({error!r}). Create one with describe_space"
        ) from None
    if space is None:
        raise ConfigurationError(
            f"a space's kind must be one of {', '.join(KINDS)}, got {description['kind']!r}"
        )
    return space


def _build(description: Mapping[str, Any]) -> spaces.Space[Any] | None:
    """Build a space from its description, or return None if the description's ``kind`` is unknown."""
    match description["kind"]:
        case "discrete":
            return spaces.Discrete(description["size"], start=description.get("start", 0))
        case "multi_discrete":
            dtype = description.get("dtype", "int64")
            return spaces.MultiDiscrete(description["sizes"], dtype, start=description.get("start"))
        case "multi_binary":
            return spaces.MultiBinary(description["shape"])
        case "continuous":
            return _build_box(description)
        case "simplex":
            return Simplex(description["shape"], description.get("dtype", "float32"))
        case "array":
            return _unbounded_box(tuple(description["shape"]), np.dtype(description.get("dtype", "float32")))
        case "text":
            return spaces.Text(description["length"], min_length=0, charset=description["characters"])
    return _build_container(description)


def _build_container(description: Mapping[str, Any]) -> spaces.Space[Any] | None:
    match description["kind"]:
        case "mixed":
            return MixedSpace(*map(space_of, description["parts"]))  # type: ignore[arg-type]
        case "tuple":
            return spaces.Tuple(map(space_of, description["parts"]))
        case "one_of":
            return spaces.OneOf(map(space_of, description["parts"]))
        case "dict":  # pass pairs to keep the order; Gymnasium sorts a mapping
            parts = map(space_of, description["parts"])
            return spaces.Dict(list(zip(description["keys"], parts, strict=True)))
    return None


def _build_box(description: Mapping[str, Any]) -> spaces.Box:
    """Build a Box. Gymnasium overflows if an array of integer bounds holds infinity, so it gets none."""
    dtype = np.dtype(description.get("dtype", "float32"))
    low, high = (np.array(description[name], object) for name in ("low", "high"))
    no_low, no_high = (np.equal(bound, None) for bound in (low, high))  # type: ignore[call-overload]
    widest = _unbounded_box(low.shape, dtype)
    low, high = np.where(no_low, widest.low, low), np.where(no_high, widest.high, high)
    box = spaces.Box(low.astype(dtype), high.astype(dtype), dtype=dtype.type)
    box.bounded_below &= ~no_low
    box.bounded_above &= ~no_high
    return box


def _unbounded_box(shape: tuple[int, ...], dtype: Any) -> spaces.Box:
    """Return a Box of the given shape whose bounds admit every value of ``dtype``."""
    if dtype.kind == "f":
        return spaces.Box(-np.inf, np.inf, shape, dtype)
    if dtype.kind == "b":
        return spaces.Box(0, 1, shape, dtype)
    return spaces.Box(np.iinfo(dtype).min, np.iinfo(dtype).max, shape, dtype)


def _describe_start(space: spaces.Discrete | spaces.MultiDiscrete) -> Description:
    return {"start": space.start.tolist()} if np.any(space.start) else {}


def _describe_dtype(space: spaces.Space[Any], default: type) -> Description:
    return {} if space.dtype == default else {"dtype": str(space.dtype)}
