"""A running shop as a plant: a web service with ``GET URL/state`` and ``POST URL/starts``, or a class."""

from typing import Any, Protocol

from camac_dra.apps.plants.http_client import HttpClient
from camac_dra.apps.plants.web import request_json
from camac_dra.config.config_loader import import_callable
from camac_dra.utils.customisation import signature_of
from camac_dra.utils.errors import ConfigurationError, PlantError


class RunningShop(Protocol):
    """A shop that reports its state and takes advice. Its methods are called one at a time, from a thread."""

    def state(self) -> Any:
        """Return ``{"now": date or number, "orders": rows}``, with the order table of the remaining work."""

    def start(self, starts: list[dict[str, Any]]) -> None:
        """Take the ``order``, ``step`` and ``machine`` of each operation to start now, or an empty list.

        This advice replaces all earlier advice. The shop must ignore a start unless that step is waiting and
        that machine is idle, since advice may be repeated, revised or outdated.
        """


class WebShop:
    """A `RunningShop` behind a JSON web service. PLANT_TOKEN is sent as a bearer token."""

    def __init__(self, url: str) -> None:
        """Raise `PlantError` if ``url`` is not an HTTP or HTTPS URL."""
        self._client = HttpClient(url)

    def state(self) -> Any:
        """Return the response to ``GET URL/state``."""
        return request_json(self._client, "GET", "/state")

    def start(self, starts: list[dict[str, Any]]) -> None:
        """Send ``{"starts": starts}`` by ``POST URL/starts``. Any 2xx is a success, whatever its body."""
        statuses: list[int] = []
        try:
            request_json(self._client, "POST", "/starts", {"starts": starts}, on_status=statuses.append)
        except PlantError:
            if not any(200 <= status < 300 for status in statuses):
                raise


def names_running_shop(plant: str) -> bool:
    """Return whether a shop's ``--plant`` is a `RunningShop`, and not a factory ``(environment, seed)``."""
    if ":" in plant:
        return True
    factory = import_callable(plant, "--plant")
    if hasattr(factory, "state") and hasattr(factory, "start"):
        return True
    try:
        signature_of(factory).bind("environment", "seed")
    except TypeError, ValueError:
        return True
    return False


def open_shop(plant: str) -> RunningShop:
    """Return the shop at a URL, or call the class or function at a dotted path without arguments.

    Raises:
        ConfigurationError: ``plant`` is neither, or does not give a `RunningShop`.
    """
    if plant.startswith(("http:", "https:")):
        try:
            return WebShop(plant)
        except PlantError as error:
            raise ConfigurationError(f"--plant: {error}") from None
    if ":" in plant:
        raise ConfigurationError(
            "--plant: a running shop must be http://HOST/PATH, or the dotted path of a class with the "
            f"methods state and start, got {plant.partition(':')[0]}:"
        )
    factory = import_callable(plant, "--plant")
    try:
        shop: RunningShop = factory()
    except Exception as error:  # a user's shop may raise anything
        raise ConfigurationError(f"--plant: {plant}() raised {type(error).__name__}: {error}") from error
    for method in ("state", "start"):
        if not callable(getattr(shop, method, None)):
            raise ConfigurationError(
                f"--plant: {plant}() must have the methods state() and start(starts), but lacks {method}"
            )
    return shop
