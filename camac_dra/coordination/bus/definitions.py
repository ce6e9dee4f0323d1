"""Pickling of classes and functions that a recipient cannot import, such as those defined in a notebook.

Definitions from a script, a notebook or a function body are pickled by value with Ray's copy of cloudpickle,
under cloudpickle's own identifier. A class that reaches an actor both through Ray and through the bus is
therefore the same class in that actor. A process that already knows the identifier keeps its definition,
because reloading would replace the live class's methods with copies that no longer see the script's globals.

Ray is imported on first use, because a local bus does not need it otherwise.
"""

from __future__ import annotations

import pickle
import weakref
from typing import Any

_pickled_classes: weakref.WeakKeyDictionary[type, bytes] = weakref.WeakKeyDictionary()


def has_usable_name(definition: Any, portable: bool) -> bool:
    """Return whether a class or function can be pickled by name (across processes, if ``portable``)."""
    if portable:
        from ray.cloudpickle import cloudpickle

        return bool(cloudpickle._should_pickle_by_reference(definition))
    try:
        pickle.dumps(definition)
    except (pickle.PicklingError, AttributeError):
        return False
    return True


def reduce_definition(definition: Any) -> tuple[Any, ...]:
    """Return a ``__reduce__`` tuple that pickles a class or function by value. Classes are cached."""
    from ray.cloudpickle import cloudpickle

    if not isinstance(definition, type):
        pickled = _by_value(definition)  # the variables of a closure may have changed
    elif definition in _pickled_classes:
        pickled = _pickled_classes[definition]
    else:
        pickled = _pickled_classes[definition] = _by_value(definition)
    return load_definition, (cloudpickle._get_or_create_tracker_id(definition), pickled)


def load_definition(identifier: str, pickled: bytes) -> Any:
    """Return the class or function with this identifier, unpickling it only if it is new to this process."""
    from ray.cloudpickle import cloudpickle

    existing = cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID.get(identifier)
    return pickle.loads(pickled) if existing is None else existing


def _by_value(definition: Any) -> bytes:
    from ray.cloudpickle import cloudpickle

    try:
        return cloudpickle.dumps(definition, 5)
    except Exception as error:
        raise pickle.PicklingError(
            f"{definition.__qualname__} cannot be imported by the recipient, and pickling it by value "
            f"failed ({error}). Define it in an importable module"
        ) from error
