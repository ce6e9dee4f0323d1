"""Ray gauges that are refreshed regularly, so that they appear in every Prometheus scrape.

Ray drops a gauge that is not set again within two metrics export periods. A background thread therefore
keeps setting each gauge to its latest value.

Axes: G gauges, N agents, R resources.
"""

import atexit
import math
import threading
from collections.abc import Mapping, Sequence

import numpy as np
from ray.util import metrics

from camac_dra.utils.cluster.ray_internals import metrics_export_seconds


def refresh_seconds() -> float:
    """Return half of Ray's metrics export period in seconds, which is 10 by default and at least 1."""
    return max(metrics_export_seconds(), 1.0) / 2.0


class Gauges:
    """Ray gauges with one value per agent and resource, exported from the first `show` until `close`."""

    def __init__(
        self, descriptions: Mapping[str, str], agents: Sequence[str], resources: Sequence[str]
    ) -> None:
        """Declare a gauge ``camac_dra_NAME`` for each NAME in the dict ``descriptions``."""
        self._gauges = [
            metrics.Gauge(f"camac_dra_{name}", text, tag_keys=("agent", "resource"))
            for name, text in descriptions.items()
        ]
        self._tags = [{"agent": agent, "resource": resource} for agent in agents for resource in resources]
        self._values = np.empty(0)  # (G, N, R)
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._refresh, name="camac-dra-gauges", daemon=True)

    def show(self, values: np.ndarray) -> None:
        """Store the values (G, N, R) that the gauges will show from the next refresh on.

        The first call sets the gauges immediately. A NaN value leaves its gauge unset.
        """
        self._values = values
        if self._thread.ident is None:
            self._set_all()
            self._thread.start()
            atexit.register(self.close)  # the thread must not be inside Ray while Python shuts down

    def close(self) -> None:
        """Stop the thread; no gauge is set afterwards."""
        atexit.unregister(self.close)
        self._closed.set()
        if self._thread.is_alive():
            self._thread.join()

    def _refresh(self) -> None:
        seconds = refresh_seconds()
        while not self._closed.wait(seconds):
            self._set_all()

    def _set_all(self) -> None:
        for gauge, values in zip(self._gauges, self._values, strict=True):
            for tags, value in zip(self._tags, values.ravel().tolist(), strict=True):
                if math.isfinite(value):
                    gauge.set(float(value), tags)
