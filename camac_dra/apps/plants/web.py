"""A plant behind a JSON web service, read with ``GET URL/state`` and controlled with ``POST URL/grants``.

The state lists amounts by agent and resource, in the units of ``resource_limits``::

    {"demand": {"team_a": {"cpu": 3.5, "gpu": 1}, ...},    # pending demand; missing entries are 0
     "used": {...},                                        # usage since the last GET, for --shadow; optional
     "capacity": {"cpu": 400, "gpu": 40},                  # current pool capacity; optional
     "price": 0.21,                                        # one price, or {"gpu": 0.21}; optional
     "future_prices": [0.19, null, 0.08]}                  # one for each following step; optional

Grants look like ``{"grants": {"team_a": {"cpu": 3.5, "gpu": 1}, ...}}`` and apply until they are replaced.
The service must tolerate duplicate grants. The environment variable PLANT_TOKEN is sent as a bearer token.
"""

from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from typing import Any

import numpy as np

from camac_dra.apps.plants.http_client import HttpClient, plant_token
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.coordination.live_price import base_price
from camac_dra.coordination.plant import MeasuredPlant, Measurement
from camac_dra.utils.errors import PlantError, did_you_mean


def request_json(client: HttpClient, method: str, path: str, body: Any = None, **options: Any) -> Any:
    """Send a request with PLANT_TOKEN, and return the parsed response body if the method is GET.

    Raise `PlantError` if the response's status is not 2xx. The ``options`` are those of `HttpClient.request`.
    """
    with closing(client):  # an open connection would block a single-threaded service
        response = client.request(method, path, body, plant_token(), **options)
    if not 200 <= response.status < 300:
        hint = ". Check PLANT_TOKEN" if response.status in (401, 403) else ""
        raise PlantError(f"{response.url}: the request failed with {response.status} {response.reason}{hint}")
    # Any reply acknowledges a POST, except HTML, which indicates a login page or the wrong service.
    return response.json() if method == "GET" or response.body.lstrip().startswith(b"<") else None


class WebPlant(MeasuredPlant):
    """A plant backed by an external web service. The module docstring describes the protocol."""

    def __init__(self, url: str, config: EnvironmentConfig, interval: float) -> None:
        """Take the first measurement from ``url``. Each step lasts ``interval`` seconds."""
        self._client = HttpClient(url)
        self._url = self._client.url
        self._agents = config.agent_ids
        self._resources = config.resource_ids
        self._base_price = base_price(config)
        self._started = False
        super().__init__(config, interval)
        self._started = True

    def measure(self) -> Measurement:
        """Fetch the service's current state."""
        state = request_json(self._client, "GET", "/state")
        if not isinstance(state, Mapping) or not isinstance(state.get("demand"), Mapping):
            raise PlantError(
                f"{self._url}/state: the response must be a JSON object whose 'demand' field has the form "
                "{agent: {resource: amount}}, "
                f"got {state!r:.80}"
            )
        used = state.get("used")
        capacity = state.get("capacity")
        pool = None
        if capacity is not None:
            pool = self.env.constraints.capacity.copy()  # (K, R)
            pool[0] = self._parse_row("capacity", capacity, pool[0])
        return Measurement(
            self._parse_amounts("demand", state["demand"]),
            used=None if used is None else self._parse_amounts("used", used),
            capacity=pool,
            price=self._parse_price(state.get("price")),
            future_prices=self._parse_future_prices(state.get("future_prices")),
        )

    def actuate(self, grants: np.ndarray) -> None:
        """Post the grants to the service."""
        by_agent = {
            agent: dict(zip(self._resources, row, strict=True))
            for agent, row in zip(self._agents, grants.tolist(), strict=True)
        }
        request_json(self._client, "POST", "/grants", {"grants": by_agent})

    def _parse_price(self, value: Any) -> np.ndarray | None:
        """Return the reported price (R,), if any. A malformed one is NaN, or at startup a `PlantError`."""
        if value is None:
            return None
        if (price := self._price_by_resource(value)) is not None:
            return price
        if self._started:
            return np.full(len(self._resources), np.nan)
        raise PlantError(
            f"{self._url}/state: price must be a number, or a JSON object with a number for each resource "
            f"({', '.join(self._resources[:5])}), got {value!r:.80}"
        )

    def _parse_future_prices(self, value: Any) -> np.ndarray | None:
        """Return the future prices (F, R), with NaN for null entries and infinity for malformed ones."""
        if value is None:
            return None
        if not isinstance(value, list):
            return np.full((1, len(self._resources)), np.inf)
        entries = value[: self._measured_queues.horizon]
        prices = np.full((len(entries), len(self._resources)), np.nan)
        for step, entry in enumerate(entries):
            if entry is not None:
                price = self._price_by_resource(entry)
                prices[step] = np.inf if price is None else price
        return prices

    def _price_by_resource(self, value: Any) -> np.ndarray | None:
        """Convert a number or a dict ``{resource: price}`` to prices (R,); None if it is malformed."""
        by_resource = value if isinstance(value, Mapping) else dict.fromkeys(self._resources, value)
        has_valid_names = by_resource and set(by_resource) <= set(self._resources)
        if has_valid_names and not any(isinstance(price, bool) for price in by_resource.values()):
            with suppress(OverflowError, TypeError, ValueError):
                return np.array([float(by_resource.get(name, self._base_price)) for name in self._resources])
        return None

    def _parse_amounts(self, key: str, value: Mapping[str, Any]) -> np.ndarray:
        """Convert a nested dict ``{agent: {resource: amount}}`` to an array (N, R)."""
        self._check_names(key, "agents", value, self._agents)
        no_demand = np.zeros(len(self._resources))
        return np.array([self._parse_row(key, value.get(agent, {}), no_demand) for agent in self._agents])

    def _parse_row(self, key: str, value: Any, defaults: np.ndarray) -> list[float]:
        """Convert ``{resource: amount}`` to amounts (R,), with ``defaults`` (R,) for omitted resources."""
        self._check_names(key, "resources", value, self._resources)
        try:
            row = [float(value.get(name, u)) for name, u in zip(self._resources, defaults, strict=True)]
        except OverflowError, TypeError, ValueError:
            raise PlantError(
                f"{self._url}/state: {key} must contain only numbers, got {value!r:.80}"
            ) from None
        if not all(amount >= 0.0 for amount in row):
            raise PlantError(f"{self._url}/state: {key} must be non-negative, got {value!r:.80}")
        return row

    def _check_names(self, key: str, kind: str, value: Any, valid_names: Sequence[str]) -> None:
        """Raise `PlantError` for an unknown agent or resource, which would otherwise mean zero demand."""
        if not isinstance(value, Mapping):
            raise PlantError(f"{self._url}/state: {key} must be an object keyed by {kind}, got {value!r:.80}")
        if unknown := [name for name in value if name not in valid_names]:
            raise PlantError(
                f"{self._url}/state: {key} contains {unknown[0]!r}, which is not one of the known {kind} "
                f"({', '.join(valid_names[:5])}).{did_you_mean(str(unknown[0]), valid_names)}"
            )
