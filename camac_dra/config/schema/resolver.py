"""The forms of a conflict resolver, and their conversion to a value of ``environment.mechanism``."""

import pickle
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property, partial
from typing import Any

import numpy as np

from camac_dra.utils.errors import ConfigurationError

Conflict = tuple[str, str, float, float]
"""(agent, resource, requested amount, weight of the agent)."""

_NO_OPTIONS = {"_step_capacity", "_step_rng", "_has_default_options"}


class Resolver(ABC):
    """The base of `ConflictResolver`, for the layers below the coordination package."""

    strategy: Any = "weighted_random"
    _step_capacity: Mapping[str, float] | None = None
    _step_rng: np.random.Generator | None = None

    @abstractmethod
    def resolve_all(self, conflicts: Sequence[Conflict]) -> dict[str, dict[str, float]]:
        """Return the granted amounts, by resource and then by agent."""

    @abstractmethod
    def _as_mechanism(self) -> str | Callable[..., Any]:
        """Return the strategy if that alone decides, and otherwise this object."""

    @property
    def _is_lottery(self) -> bool:
        return bool(self.strategy == "weighted_random")

    @contextmanager
    def _with_capacity(
        self, capacity: Mapping[str, float], rng: np.random.Generator | None
    ) -> Iterator[None]:
        """Divide an environment's ``capacity`` within the block, and draw from ``rng`` if there is one."""
        self._step_capacity, self._step_rng = capacity, rng
        try:
            yield
        finally:
            self._step_capacity = self._step_rng = None

    @cached_property
    def _has_default_options(self) -> bool:
        """Whether its class, called without arguments, gives this resolver as it was when first converted."""
        return not changed_options(self)


def changed_options(resolver: Resolver) -> list[str]:
    """Return the attributes in which a resolver differs from a new one of its class."""
    try:
        new, own = vars(type(resolver)()), vars(resolver)
        names = sorted((new.keys() | own.keys()) - _NO_OPTIONS)
        names = [name for name in names if not isinstance(own.get(name), np.random.Generator)]
        return [name for name in names if pickle.dumps(new.get(name)) != pickle.dumps(own.get(name))]
    except Exception:  # noqa: BLE001 - a user's constructor or attribute may raise anything
        return ["its arguments"]


def as_mechanism(resolver: Any) -> Any:
    """Return a conflict resolver as a name, a dotted path, a function, or a `Resolver` with its own code.

    Every setting and argument that takes a resolver converts it with this function.

    Raises:
        ConfigurationError: ``resolver`` is a class that cannot be built without arguments.
    """
    kind = resolver.func if isinstance(resolver, partial) else resolver
    if isinstance(kind, type) and issubclass(kind, Resolver):
        try:
            resolver = resolver()
        except TypeError as error:
            raise ConfigurationError(
                f"the resolver {kind.__name__} cannot be built without arguments ({error}). Give them "
                "defaults, or pass an instance"
            ) from error
    if not isinstance(resolver, Resolver):
        return resolver
    mechanism = resolver._as_mechanism()
    if mechanism is resolver:
        _ = resolver._has_default_options  # before its calls can change counters and the like
    return mechanism


def storable_form(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return the class of a `Resolver` that its class can rebuild, and anything else unchanged."""
    return type(function) if isinstance(function, Resolver) and function._has_default_options else function
