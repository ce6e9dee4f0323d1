"""Remembers past quotas, so that lowering a quota does not turn an admitted pod into an excess pod.

Pods and quota changes are ordered by the pods' resource versions, so no clock is involved. The versions of
one kind of object are increasing integers. Kubernetes 1.35 made this a formal guarantee (KEP-5504).

Amounts are in the units of `Resources.to_base_units`. Axes: N namespaces, R resources.
"""

import threading
from collections.abc import Callable

import numpy as np

MAX_ENTRIES = 100  # older entries are merged, which can only raise their limits


class QuotaHistory:
    """A thread-safe record of the namespaces' past limits."""

    def __init__(self, shape: tuple[int, int], pod_version: Callable[[], int]) -> None:
        """Create an empty history.

        Args:
            shape: the numbers of namespaces and resources.
            pod_version: a function that returns the current resource version of the cluster's pods.
        """
        self._pod_version = pod_version
        self._latest = np.zeros(shape)
        self._replaced: list[tuple[int, np.ndarray]] = []  # limits (N, R) and the last version they apply to
        self._lock = threading.Lock()

    def record(self, limits: np.ndarray) -> None:
        """Record the limits (N, R) that were just read from the cluster or written to it.

        If any limit has fallen, the previous limits still apply to the pods that exist by now. Only one
        thread may call this method.
        """
        version = self._pod_version() if (limits < self._latest).any() else None
        with self._lock:
            if version is not None:
                self._replaced.append((version, self._latest))
            self._latest = limits
            if len(self._replaced) > MAX_ENTRIES:
                (_, oldest), (later_version, later) = self._replaced[:2]
                self._replaced[:2] = [(later_version, np.maximum(oldest, later))]

    def highest_limit(self, row: int, version: int) -> np.ndarray:
        """Return a namespace's highest recorded limit (R,) since the pod with this version was created."""
        with self._lock:
            earlier = [limits[row] for last_version, limits in self._replaced if version <= last_version]
            return np.max([self._latest[row], *earlier], axis=0)
