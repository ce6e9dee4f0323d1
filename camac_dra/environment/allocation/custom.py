"""Rules of the user's own that turn requests into grants."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any

import numpy as np

from camac_dra.environment.allocation.filling import proportional
from camac_dra.environment.allocation.groups import FloatArray, Groups
from camac_dra.utils.errors import ConfigurationError

_ROUNDING = 1e-6  # share of an amount by which a sum of parts may exceed it
_SETTING = "environment.mechanism"


class OwnMechanism:
    """A function of the user's own as a `Mechanism`: it never grants more than is asked for or there is.

    It is called as ``resolve(requests, capacity, groups, **facts)``, with those of the facts that it names:
    ``weights`` and ``order`` (B, N), ``most`` (B, N, R). It must be pure: equal arguments give equal grants.
    """

    def __init__(self, resolve: Callable[..., Any]) -> None:
        self.resolve = resolve
        self.name = getattr(resolve, "__qualname__", type(resolve).__qualname__)
        parameters: Collection[inspect.Parameter] = ()
        with suppress(ValueError):  # compiled functions may not say what they take
            parameters = inspect.signature(resolve).parameters.values()
        takes_all = any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters)
        self._facts = None if takes_all else {parameter.name for parameter in parameters}

    def __call__(
        self, requests: FloatArray, capacity: FloatArray, groups: Groups, **facts: Any
    ) -> FloatArray:
        """Return the grants (B, N, R), cut in proportion where the function grants too much."""
        granted = self._granted(requests, capacity, groups, facts)
        return proportional(np.minimum(granted, requests), capacity, groups)

    def prove(self, requests: FloatArray, capacity: FloatArray, groups: Groups) -> None:
        """Try the function on a conflict, so that a wrong one shows before anything is trained.

        Raises:
            ConfigurationError: it fails, returns something else than grants, or grants more than was asked
                for or than there is.
        """
        facts = {"weights": np.ones(requests.shape[:2]), "order": None, "most": requests}
        granted = self._granted(requests, capacity, groups, facts)
        for what, got, limit in (
            ("each agent asks for", granted, requests),
            ("there is", groups.load(granted), capacity),
        ):
            excess = got > limit * (1.0 + _ROUNDING)
            if excess.any():
                first = tuple(np.argwhere(excess)[0])
                raise ConfigurationError(
                    f"{_SETTING}: {self.name} must grant at most what {what}, got {got[first]:g} where that "
                    f"is {np.broadcast_to(limit, got.shape)[first]:g}; "
                    "get_mechanism('proportional')(grants, capacity, groups) makes grants fit"
                )

    def _granted(
        self, requests: FloatArray, capacity: FloatArray, groups: Groups, facts: dict[str, Any]
    ) -> FloatArray:
        wanted = {key: value for key, value in facts.items() if self._facts is None or key in self._facts}
        # Copies, so that whatever the function does to its arguments stays with it.
        own = {key: None if value is None else value.copy() for key, value in wanted.items()}
        try:
            granted = np.asarray(self.resolve(requests.copy(), capacity.copy(), groups, **own), np.float64)
        except Exception as error:  # whatever a user's function raises
            raise ConfigurationError(
                f"{_SETTING}: {self.name}(requests, capacity, groups) raised {type(error).__name__}: {error}"
            ) from error
        if granted.shape != requests.shape:
            raise ConfigurationError(
                f"{_SETTING}: {self.name} must return grants of the shape of the requests, {requests.shape}, "
                f"got {granted.shape}"
            )
        if not (granted >= 0.0).all() or np.isinf(granted).any():  # NaN is not
            wrong = granted[~(granted >= 0.0) | np.isinf(granted)][0]
            raise ConfigurationError(
                f"{_SETTING}: {self.name} must return finite grants of 0 or more, got {wrong:g}"
            )
        return granted
