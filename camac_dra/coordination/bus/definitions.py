"""Classes and functions that a recipient cannot import: those of a script, a notebook or a function body.

They are pickled by value with Ray's copy of cloudpickle, under the identifier that it gives them. So a class
that reaches an actor both through Ray and through the bus is one class there. A process that knows the
identifier keeps its own definition: loading it again would replace the methods of the live class with copies
that no longer see the script's globals.

Ray is imported on first use, because a local bus does not need it otherwise.
"""

from __future__ import annotations

import pickle
import weakref
from typing import Any

_pickled_classes: weakref.WeakKeyDictionary[type, bytes] = weakref.WeakKeyDictionary()


def has_usable_name(definition: Any, portable: bool) -> bool:
    """Return whether a class or function can be pickled by name, for any process if ``portable``."""
    if portable:
        from ray.cloudpickle import cloudpickle

        return bool(cloudpickle._should_pickle_by_reference(definition))
    try:
        pickle.dumps(definition)
    except (pickle.PicklingError, AttributeError):
        return False
    return True


def reduce_definition(definition: Any) -> tuple[Any, ...]:
    """Return the reduce value that carries a class or function by value. A class is pickled only once."""
    from ray.cloudpickle import cloudpickle

    if not isinstance(definition, type):
        pickled = _by_value(definition)  # the variables of a closure may have changed
    elif definition in _pickled_classes:
        pickled = _pickled_classes[definition]
    else:
        pickled = _pickled_classes[definition] = _by_value(definition)
    return load_definition, (cloudpickle._get_or_create_tracker_id(definition), pickled)


def load_definition(identifier: str, pickled: bytes) -> Any:
    """Return this process's class or function with that identifier, or else unpickle it."""
    from ray.cloudpickle import cloudpickle

    existing = cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID.get(identifier)
    return pickle.loads(pickled) if existing is None else existing


def _by_value(definition: Any) -> bytes:
    from ray.cloudpickle import cloudpickle

    try:
        return cloudpickle.dumps(definition, 5)
    except Exception as error:
        raise pickle.PicklingError(
            f"{definition.__qualname__} cannot be imported by the recipient, and cannot be sent along with "
            f"the attributes and globals that it uses ({error}); define it in a module and import it"
        ) from error
