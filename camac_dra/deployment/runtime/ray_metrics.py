"""A deployment's Ray metrics. Its gauges are refreshed, so that they appear in every Prometheus scrape.

Ray drops a gauge that is not set again within two metrics export periods. A background thread therefore
keeps setting each gauge to its latest value.

Axes: G gauges, N agents, R resources.
"""

import atexit
import math
import threading
from collections.abc import Sequence

import numpy as np
from ray.util import metrics

from camac_dra.cluster.ray_internals import metrics_export_seconds
from camac_dra.deployment.runtime.decision import FALLBACKS
from camac_dra.deployment.runtime.ledger import DecisionRecord

_GAUGES = {  # in the order of `DecisionRecord.columns`
    "wanted": "Maximum units that the agent could request",
    "asked": "Units that the agent requested, after the agreement protocol",
    "granted": "Units granted to the agent",
    "limit": "Limit set by the plant, which may differ from the grant",
    "used": "Units that the agent used or reserved",
    "price": "Clearing price above the tariff, if agents bid",
}


def refresh_seconds() -> float:
    """Return half of Ray's metrics export period in seconds, which is 10 by default and at least 1."""
    return max(metrics_export_seconds(), 1.0) / 2.0


class RuntimeMetrics:
    """Exports latencies and fallbacks as Ray metrics, which Prometheus reads as ``ray_camac_dra_*``."""

    def __init__(self, agents: Sequence[str]) -> None:
        self._agents = _as_tags(agents)
        self._fallbacks = metrics.Counter(
            "camac_dra_fallbacks",
            "Decisions in which a fallback stood in for an agent",
            tag_keys=("agent", "reason"),
        )
        self._seconds = metrics.Histogram(
            "camac_dra_decision_seconds",
            "Decision latency in seconds, from observation to grants or actions",
            [0.01, 0.03, 0.1, 0.3, 1, 3, 10],
        )

    def count(self, seconds: float, sources: np.ndarray) -> None:
        """Count a decision, given its latency and the source (N,) of each agent's part."""
        self._seconds.observe(seconds)
        for agent, source in zip(self._agents, sources.tolist(), strict=True):
            if source in FALLBACKS:
                self._fallbacks.inc(tags={"agent": agent, "reason": source})


class DecisionMetrics(RuntimeMetrics):
    """Also exports the latest amounts by agent and resource as gauges, from the first `add` until `close`."""

    def __init__(self, agents: Sequence[str], resources: Sequence[str]) -> None:
        super().__init__(agents)
        self._gauges = [
            metrics.Gauge(f"camac_dra_{name}", text, tag_keys=("agent", "resource"))
            for name, text in _GAUGES.items()
        ]
        names = _as_tags(resources)
        self._tags = [{"agent": agent, "resource": name} for agent in self._agents for name in names]
        self._values = np.empty(0)  # (G, N, R)
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._refresh, name="camac-dra-gauges", daemon=True)

    def add(self, record: DecisionRecord) -> None:
        """Count a decision's latency and fallbacks. The gauges show its amounts from the next refresh on.

        The first call sets the gauges immediately. A NaN value leaves its gauge unset.
        """
        self.count(record.seconds, record.decision.sources)
        self._values = record.columns()
        if self._thread.ident is None:
            self._set_all()
            self._thread.start()
            atexit.register(self.close)  # the thread must not be inside Ray while Python shuts down

    def close(self) -> None:
        """Stop the thread. No gauge is set afterwards, so Ray drops them."""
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


def _as_tags(names: Sequence[str]) -> list[str]:
    """Escape the characters outside ASCII, which Ray refuses in the tags of a metric."""
    return [name.encode("ascii", "backslashreplace").decode() for name in names]
