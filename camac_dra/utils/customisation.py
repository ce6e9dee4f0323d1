"""Detection of users' overrides and assignments, so that none is ignored in silence."""

import inspect
from annotationlib import Format
from collections.abc import Callable, Iterable
from typing import Any

from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once


def overridden_methods(instance: Any, base: type, names: Iterable[str]) -> list[str]:
    """Return the methods in ``names`` that are overridden by a subclass of ``base`` or on the instance."""
    return [name for name in names if function_of(instance, name) is not getattr(base, name)]


def is_customised(target: Any) -> bool:
    """Return whether a class or an instance is of a user's class, or has any method replaced.

    A shortcut that bypasses its methods would then ignore the user's code.
    """
    kind = target if isinstance(target, type) else type(target)
    members = (member for each in filter(_is_ours, kind.__mro__) for member in vars(each).items())
    methods = {name: value for name, value in reversed([*members]) if callable(value) and "__" not in name}
    is_shadowed = target is not kind and not methods.keys().isdisjoint(vars(target))
    return is_shadowed or not all(map(_is_ours, (kind, *methods.values())))


def _is_ours(definition: Any) -> bool:
    return str(getattr(definition, "__module__", "")).startswith("camac_dra.")


def function_of(instance: Any, name: str) -> Any:
    """Return the function behind a bound method, or None if the attribute is anything else."""
    return getattr(getattr(instance, name, None), "__func__", None)


def warn_if_nothing_is_overridden(kind: type, base: type) -> None:
    """Warn if a subclass defines public methods, but none of the ``base``'s, as after a misspelling."""
    own_classes = (each for each in kind.__mro__ if each not in base.__mro__)
    members = (member for each in own_classes for member in vars(each).items())
    methods = [name for name, value in members if inspect.isfunction(value) and not name.startswith("_")]
    if methods and not any(hasattr(base, name) for name in methods):
        warn_once(
            f"{kind.__name__} overrides no method of {base.__name__}, so its {', '.join(methods)} will not "
            "be called. Check the spelling"
        )


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return a function's signature, even if its annotations name imports that only a type checker makes."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)  # noqa: TID251


def accepts(function: Callable[..., Any], *arguments: Any, **keywords: Any) -> bool:
    """Return whether a function's signature allows this call."""
    try:
        signature_of(function).bind(*arguments, **keywords)
    except TypeError:
        return False
    return True


class Default(str):
    """The default of an argument, which can be told from the same text in a call."""


class Fixed[Value]:
    """An attribute that only the constructor sets. Assigning another value raises `ConfigurationError`."""

    def __init__(self, remedy: str) -> None:
        """``remedy`` is the error's last sentence, which names the alternative."""
        self._remedy = remedy

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __set__(self, instance: object, value: Value) -> None:
        if not is_same(vars(instance).get(self._name, value), value):
            raise ConfigurationError(
                f"{type(instance).__name__}.{self._name} cannot be changed. {self._remedy}"
            )
        vars(instance)[self._name] = value

    def __get__(self, instance: object, owner: type | None = None) -> Value:
        try:
            return self if instance is None else instance.__dict__[self._name]  # type: ignore[return-value]
        except KeyError:
            raise AttributeError(
                f"{type(instance).__name__!r} object has no attribute {self._name!r}"
            ) from None


def same_objects(first: Iterable[object], second: Iterable[object]) -> bool:
    """Return whether two sequences hold the identical objects, in the same order."""
    return list(map(id, first)) == list(map(id, second))


def is_same(first: object, second: object) -> bool:
    """Return whether two values are equal. Distinct arrays count as different."""
    try:
        return first is second or bool(first == second)
    except ValueError, RuntimeError:  # the truth of an array or a tensor
        return False
