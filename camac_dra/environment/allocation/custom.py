"""Support for user-defined allocation mechanisms."""

import inspect
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import numpy as np

from camac_dra.environment.allocation.filling import proportional
from camac_dra.environment.allocation.groups import SMALLEST, FloatArray, Groups
from camac_dra.environment.allocation.serving import highest_bid
from camac_dra.utils.customisation import signature_of
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.upload.user_code import error_location

_ROUNDING = 1e-6  # relative tolerance for rounding errors in sums
_EQUAL = 1e-12  # relative difference up to which a grant is the request itself
_SHADING = 1.0 - 1e-10  # so that a partial grant never equals a round bid, such as 3 units of 4
_SETTING = "environment.mechanism"


@contextmanager
def resolver_errors(call: str) -> Iterator[None]:
    """Raise an exception of the block as a `ConfigurationError` that names the user's ``call``."""
    try:
        yield
    except Exception as error:  # user code may raise anything
        raise ConfigurationError(
            f"{_SETTING}: {call} raised {type(error).__name__}: {error}{error_location(error)}"
        ) from error


class CustomMechanism:
    """Wraps a user's function as a `Mechanism` whose grants never exceed the requests or capacities.

    The function is called as ``resolve(requests, capacity, groups)``. It also receives any of these keyword
    arguments that its signature accepts: ``weights`` (B, N), the service ``order`` (B, N), and the maximum
    requests ``most`` (B, N, R). The function must be pure: equal arguments give equal grants.
    """

    def __init__(self, resolve: Callable[..., Any]) -> None:
        self.resolve = resolve
        self.name = getattr(resolve, "__qualname__", type(resolve).__qualname__)
        self._call_text = getattr(resolve, "call_text", f"{self.name}(requests, capacity, groups)")
        parameters: Collection[inspect.Parameter] = ()
        with suppress(ValueError):  # compiled functions may have no signature
            parameters = signature_of(resolve).parameters.values()
        takes_all = any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters)
        self._accepted_extras = None if takes_all else {parameter.name for parameter in parameters}

    def __call__(
        self, requests: FloatArray, capacity: FloatArray, groups: Groups, **extras: Any
    ) -> FloatArray:
        """Return the grants (B, N, R), scaled down in proportion if the function grants too much."""
        granted = self._call(requests, capacity, groups, extras)
        return proportional(np.minimum(granted, requests), capacity, groups)

    def validate(self, requests: FloatArray, capacity: FloatArray, groups: Groups) -> None:
        """Call the user's function on sample requests, so that errors surface before training starts.

        Raises:
            ConfigurationError: the function raises an exception, returns invalid grants, or grants more than
                a request or a capacity allows.
        """
        granted = self._call(requests, capacity, groups, {})
        for label, amounts, limit in (
            ("each agent's request", granted, requests),
            ("the capacity", groups.load(granted), capacity),
        ):
            excess = amounts > limit * (1.0 + _ROUNDING)
            if excess.any():
                first = tuple(np.argwhere(excess)[0])
                raise ConfigurationError(
                    f"{_SETTING}: {self.name} must grant at most {label}, but it granted {amounts[first]:g} "
                    f"where the limit is {np.broadcast_to(limit, amounts.shape)[first]:g}. "
                    "To scale the grants down to the capacity, return "
                    "get_mechanism('proportional')(grants, capacity, groups)"
                )

    def _call(
        self, requests: FloatArray, capacity: FloatArray, groups: Groups, extras: dict[str, Any]
    ) -> FloatArray:
        defaults = {"weights": np.ones(requests.shape[:2]), "order": None, "most": requests}
        accepted = {
            key: default if extras.get(key) is None else extras[key]
            for key, default in defaults.items()
            if self._accepted_extras is None or key in self._accepted_extras
        }
        # Pass copies, because the function may modify its arguments.
        copies = {key: None if value is None else value.copy() for key, value in accepted.items()}
        with resolver_errors(self._call_text):
            granted = np.asarray(self.resolve(requests.copy(), capacity.copy(), groups, **copies), np.float64)
        if granted.shape != requests.shape:
            raise ConfigurationError(
                f"{_SETTING}: {self.name} must return grants with the same shape as the requests. "
                f"Expected shape {requests.shape}, got {granted.shape}"
            )
        if not (granted >= 0.0).all() or np.isinf(granted).any():  # NaN fails the first test
            invalid = granted[~(granted >= 0.0) | np.isinf(granted)][0]
            raise ConfigurationError(
                f"{_SETTING}: {self.name} must return finite grants of 0 or more, got {invalid:g}"
            )
        return granted


class CustomAuction(CustomMechanism):
    """Wraps a user's function that receives bids: each request is a share of the maximum request ``most``.

    As in `highest_bid`, an agent bids for all of ``most``. The function may grant up to that amount, and an
    agent whose request it grants in full receives that amount.
    """

    def __call__(
        self, requests: FloatArray, capacity: FloatArray, groups: Groups, **extras: Any
    ) -> FloatArray:
        """Return the grants (B, N, R). If they exceed a capacity, the higher bidders keep theirs."""
        requests = requests * _SHADING
        granted = self._call(requests, capacity, groups, extras)
        most = np.where(requests > 0.0, extras["most"], 0.0)
        is_whole = np.abs(granted - requests) <= _EQUAL * requests
        amounts = np.where(is_whole, most, np.minimum(granted, most))
        bids = (requests / np.maximum(most, SMALLEST)).max(axis=2, keepdims=True)  # (B, N, 1)
        return highest_bid(bids * amounts, capacity, groups, order=extras["order"], most=amounts)

    def validate(self, requests: FloatArray, capacity: FloatArray, groups: Groups) -> None:
        """Raise `ConfigurationError` if the function fails on sample bids, or returns invalid grants.

        Limits are not checked, since a function may rely on the sizes of its scenario's requests.
        """
        self(requests, capacity, groups, order=None, most=requests)
