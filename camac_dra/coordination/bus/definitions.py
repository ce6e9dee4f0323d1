"""Pickling of classes and functions that a recipient cannot import, such as those defined in a notebook.

A class or function that is defined in a script, a notebook or a function body is pickled by value, using
Ray's copy of cloudpickle. Cloudpickle assigns an identifier to each such definition, and the pickle carries
that identifier.

If the receiving process already has a definition with the same identifier, it reuses that definition and
does not unpickle the new copy. For example, an actor that receives the same class once through Ray and once
through the bus ends up with a single class object. Skipping the new copy also protects the existing class.
Unpickling would replace the class's methods with copies, and those copies could not see the global variables
of the script that defined the class.

Ray is imported only on first use, because a local bus needs Ray for nothing else.
"""

import pickle
import weakref
from typing import Any

from camac_dra.cluster.ray_internals import definition_id, is_pickled_by_reference, known_definition

_pickled_classes: weakref.WeakKeyDictionary[type, bytes] = weakref.WeakKeyDictionary()


def has_usable_name(definition: Any, portable: bool) -> bool:
    """Return whether a class or function pickles by name; if ``portable``, for other processes too."""
    if portable:
        return is_pickled_by_reference(definition)
    try:
        pickle.dumps(definition)
    except pickle.PicklingError, AttributeError:
        return False
    return True


def reduce_definition(definition: Any) -> tuple[Any, ...]:
    """Return a ``__reduce__`` tuple that pickles a class (once) or a function (each time) by value."""
    if not isinstance(definition, type):
        pickled = _by_value(definition)  # the variables of a closure may have changed
    elif definition in _pickled_classes:
        pickled = _pickled_classes[definition]
    else:
        pickled = _pickled_classes[definition] = _by_value(definition)
    return load_definition, (definition_id(definition), pickled)


def load_definition(identifier: str, pickled: bytes) -> Any:
    """Return the class or function with this identifier, unpickling it only if it is new to this process."""
    existing = known_definition(identifier)
    return pickle.loads(pickled) if existing is None else existing


def _by_value(definition: Any) -> bytes:
    from ray import cloudpickle

    try:
        return cloudpickle.dumps(definition, 5)
    except Exception as error:
        raise pickle.PicklingError(
            f"{definition.__qualname__} cannot be sent: the recipient cannot import it, and its definition "
            f"could not be pickled ({error}). Define it in an importable module"
        ) from error
