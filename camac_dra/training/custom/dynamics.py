"""Detects a user's changes to the attributes of an environment's scenario."""

import copy
from collections.abc import Mapping
from typing import Any

import numpy as np

from camac_dra.environment.dynamics_api import Dynamics, dynamics_class
from camac_dra.environment.vector_environment import VectorEnvironment

_MISSING = object()


def has_changed_attributes(core: VectorEnvironment) -> bool:
    """Return whether ``core.dynamics`` differs from the scenario that its configuration builds.

    Assignments count, and so do edits inside arrays, containers and objects. The state of the running episode
    does not, nor does an attribute in which any two new scenarios differ, such as a lock. ``core`` is left as
    it is.
    """

    def build() -> Dynamics:
        return dynamics_class(core.config)(core.config, core.constraints, core.dynamics.num_envs)

    given, new = core.dynamics, build()
    if not (names := _differing_attributes(given, new)):
        return False
    control, probe = build(), build()
    names -= _differing_attributes(control, new)
    try:
        vars(probe).update(copy.deepcopy({name: vars(given)[name] for name in names}))
    except TypeError, copy.Error:  # the user has assigned something like an open file
        return True
    for scenario in (probe, control, new):  # a new episode overwrites the state of the last one
        scenario.begin(np.random.default_rng(0), 0)
    return bool(_differing_attributes(probe, new) - _differing_attributes(control, new))


def _differing_attributes(given: Any, new: Any) -> set[str]:
    return {name for name, value in vars(given).items() if not _is_equal(value, getattr(new, name, _MISSING))}


def _is_equal(given: Any, new: Any, seen: frozenset[int] = frozenset()) -> bool:
    """Compare nested values by their contents. ``seen`` holds the ids of the enclosing ones."""
    if given is new or id(given) in seen:
        return True
    if type(given) is not type(new):
        return False
    seen |= {id(given)}
    if isinstance(given, np.ndarray | np.generic | float):
        return np.array_equal(given, new, equal_nan=np.asarray(given).dtype.kind in "fcmM")
    if isinstance(given, Mapping):
        return given.keys() == new.keys() and all(_is_equal(given[key], new[key], seen) for key in given)
    if isinstance(given, list | tuple):
        return len(given) == len(new) and all(_is_equal(*pair, seen) for pair in zip(given, new, strict=True))
    return _have_equal_state(given, new, seen)


def _have_equal_state(given: Any, new: Any, seen: frozenset[int]) -> bool:
    """Compare two objects of one class by the parts from which `copy` would rebuild them."""
    if isinstance(given, str | bytes | int | set | frozenset):
        return bool(given == new)
    try:
        first, second = (each.__reduce_ex__(4) for each in (given, new))
    except TypeError:  # a function, a class or a lock
        return False
    return _is_equal(_listed(first), _listed(second), seen)


def _listed(parts: Any) -> list[Any]:
    return [list(part) if hasattr(part, "__next__") else part for part in parts]
