"""A plant behind a web service: it is read with ``GET URL/state`` and set with ``POST URL/grants``, both
JSON.

The state has amounts by agent and resource, in the units of ``resource_limits``::

    {"demand": {"team_a": {"cpu": 3.5, "gpu": 1}, ...},    # what is pending now; left out: 0
     "used": {...},                                        # since the last GET, for --shadow; optional
     "capacity": {"cpu": 400, "gpu": 40},                  # of the pool now; optional
     "price": 0.21}                                        # now, or by resource: {"gpu": 0.21}; optional

Grants look like ``{"grants": {"team_a": {"cpu": 3.5, "gpu": 1}, ...}}`` and hold until the next ones. The
service must accept the same grants twice. The environment variable PLANT_TOKEN is sent as a bearer token.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from typing import Any

import numpy as np

from camac_dra.coordination.live_price import base_price
from camac_dra.coordination.plant import MeasuredPlant, Measurement
from camac_dra.deployment.plants.http_client import HttpClient, plant_token
from camac_dra.utils.errors import PlantError, did_you_mean
from camac_dra.utils.schema.environment import EnvironmentConfig


class WebPlant(MeasuredPlant):
    """Somebody else's service as a plant; this module's docstring says what it has to answer."""

    def __init__(self, url: str, config: EnvironmentConfig, interval: float) -> None:
        """Take the first measurement from ``url``; decide every ``interval`` seconds."""
        self._client = HttpClient(url)
        self._url = self._client.url
        self._agents = config.agent_ids
        self._resources = config.resource_ids
        self._base_price = base_price(config)
        self._started = False
        super().__init__(config, interval)
        self._started = True

    def measure(self) -> Measurement:
        """Read the state."""
        state = self._request("GET", "/state")
        if not isinstance(state, Mapping) or not isinstance(state.get("demand"), Mapping):
            raise PlantError(
                f"{self._url}/state: must have 'demand' by agent and resource, got {state!r:.80}"
            )
        used = state.get("used")
        capacity = state.get("capacity")
        pool = None
        if capacity is not None:
            pool = self.env.constraints.capacity.copy()  # (K, R)
            pool[0] = self._row("capacity", capacity, pool[0])
        return Measurement(
            self._amounts("demand", state["demand"]),
            used=None if used is None else self._amounts("used", used),
            capacity=pool,
            price=self._price(state.get("price")),
        )

    def actuate(self, grants: np.ndarray) -> None:
        """Send the grants."""
        by_agent = {
            agent: dict(zip(self._resources, row, strict=True))
            for agent, row in zip(self._agents, grants.tolist(), strict=True)
        }
        self._request("POST", "/grants", {"grants": by_agent})

    def _request(self, method: str, path: str, body: Any = None) -> Any:
        """Return the service's answer; raise `PlantError` unless it is a success."""
        with closing(self._client):  # an open connection would block a single-threaded service
            answer = self._client.request(method, path, body, plant_token())
        if not 200 <= answer.status < 300:
            hint = "; check PLANT_TOKEN" if answer.status in (401, 403) else ""
            raise PlantError(f"{answer.url}: must answer, got {answer.status} {answer.reason}{hint}")
        # Any reply acknowledges grants, except a page: that is a proxy's login form, or the wrong service.
        return answer.json() if method == "GET" or answer.body.lstrip().startswith(b"<") else None

    def _price(self, given: Any) -> np.ndarray | None:
        """Return the price (R,); a malformed one raises `PlantError` at the start, and is NaN later."""
        if given is None:
            return None
        by_resource = given if isinstance(given, Mapping) else dict.fromkeys(self._resources, given)
        known = by_resource and set(by_resource) <= set(self._resources)
        if known and not any(isinstance(price, bool) for price in by_resource.values()):
            with suppress(OverflowError, TypeError, ValueError):
                return np.array([float(by_resource.get(name, self._base_price)) for name in self._resources])
        if self._started:
            return np.full(len(self._resources), np.nan)
        raise PlantError(
            f"{self._url}/state: price must be a number, or numbers by resource "
            f"({', '.join(self._resources[:5])}), got {given!r:.80}"
        )

    def _amounts(self, what: str, given: Mapping[str, Any]) -> np.ndarray:
        """Return amounts (N, R) that are given by agent and resource."""
        self._check_names(what, "agents", given, self._agents)
        nothing = np.zeros(len(self._resources))
        return np.array([self._row(what, given.get(agent, {}), nothing) for agent in self._agents])

    def _row(self, what: str, given: Any, usual: np.ndarray) -> list[float]:
        """Return amounts (R,) that are given by resource, and the ``usual`` ones (R,) of those left out."""
        self._check_names(what, "resources", given, self._resources)
        try:
            row = [float(given.get(name, u)) for name, u in zip(self._resources, usual, strict=True)]
        except (OverflowError, TypeError, ValueError):
            raise PlantError(f"{self._url}/state: {what} must hold numbers, got {given!r:.80}") from None
        if not all(amount >= 0.0 for amount in row):
            raise PlantError(f"{self._url}/state: {what} must be zero or more, got {given!r:.80}")
        return row

    def _check_names(self, what: str, kind: str, given: Any, known: Sequence[str]) -> None:
        """Raise `PlantError` for an unknown name: a misspelled one would count as no demand."""
        if not isinstance(given, Mapping):
            raise PlantError(f"{self._url}/state: {what} must be given by {kind}, got {given!r:.80}")
        if strangers := [name for name in given if name not in known]:
            raise PlantError(
                f"{self._url}/state: {what} must be of known {kind} ({', '.join(known[:5])}), got "
                f"{strangers[0]!r}.{did_you_mean(str(strangers[0]), known)}"
            )
