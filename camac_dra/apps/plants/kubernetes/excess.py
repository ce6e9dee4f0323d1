"""Detects pods that Kubernetes admitted above their namespace's quota, and evicts them if asked to.

Such pods result from a race in Kubernetes (kubernetes/kubernetes#123434). Kubernetes recounts a quota's usage
whenever the quota changes or a pod ends. The recount misses any pod that is being created at that moment. The
recorded usage is then too low, so Kubernetes can admit more pods than the quota allows.

Writing the quotas in a different order cannot prevent this race. This module therefore checks each new pod
against its quota as soon as the pod appears, normally before its containers start.

Amounts are in the units of `Resources.to_base_units`. Axes: N namespaces, R resources.
"""

import contextlib
import logging
import threading
import time
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Sequence
from functools import partial

import numpy as np

from camac_dra.apps.plants.capacity import UNLIMITED, Capacity
from camac_dra.apps.plants.kubernetes.api import (
    Api,
    ExpiredError,
    ForbiddenError,
    Object,
    in_parallel,
    path_of,
)
from camac_dra.apps.plants.kubernetes.quota_history import QuotaHistory
from camac_dra.apps.plants.kubernetes.quotas import read_managed_quotas
from camac_dra.apps.plants.kubernetes.snapshot import EVICT, Namespace
from camac_dra.apps.plants.kubernetes.workloads import (
    ROUNDING,
    UNFINISHED,
    Resources,
    is_charged,
    parse_timestamp,
)
from camac_dra.utils.errors import PlantError
from camac_dra.utils.logger import warn_once

PAUSE = (1.0, 60.0)  # seconds between watches: the minimum, and the maximum backoff after failures

_log = logging.getLogger(__name__)

MAX_POD_AGE = 10.0  # seconds: an older pod is never evicted
MAX_EVICTIONS = 5  # per namespace and minute: more would suggest that the plant itself is miscounting


class ExcessMonitor:
    """Watches for pods admitted above their quota, in a background thread, from `start` until `close`.

    A new pod is an "excess pod" if two conditions hold. First, the pod pushes its namespace's usage above
    the managed quota, and above every earlier quota that may have admitted it (see `QuotaHistory`). Second,
    the pod needs capacity that other namespaces use or are allowed to use. Each excess pod is logged,
    counted, and passed to the `Evictor`.

    Attributes:
        incidents: by namespace, how many excess pods were evicted and how many were left running.
        raise_lock: a lock that the caller must hold while it counts pods and then raises quotas. Without
            the lock, the monitor could accept a pod because some capacity looks free, just before that
            capacity is given to another namespace.
    """

    def __init__(
        self,
        target: str,
        resources: Resources,
        capacity: Capacity,
        run: str,
        namespaces: Callable[[], Sequence[Namespace]],
        history: QuotaHistory,
        *,
        evict: bool,
    ) -> None:
        """Create the monitor without sending a request.

        Args:
            target: the cluster's URL or kubeconfig context.
            run: the run id. Only quotas owned by this run are enforced.
            namespaces: a function that returns the namespaces, with their quotas as last read or written.
            history: the namespaces' past limits, which the caller keeps up to date.
            evict: whether excess pods may be evicted.
        """
        # Not the plant's client: a disruption budget's Retry-After would hold up all its requests.
        self._api = Api(target)
        self._evictor = Evictor(self._api, evict)
        self._resources = resources
        self._capacity = capacity
        self._run = run
        self._namespaces = namespaces
        self._history = history
        self._rows = {namespace.name: row for row, namespace in enumerate(namespaces())}
        self._version = ""  # the last resource version seen; empty if pods must be listed first
        self._sizes: dict[str, np.ndarray] = {}  # (R,) of each pod, by uid
        self._held = np.zeros((len(self._rows), len(resources.names)))  # (N, R) total pod sizes
        self._evicted: set[str] = set()  # uids, until those pods are gone
        self.incidents: Counter[str] = Counter()
        self._closed = threading.Event()
        self.started = False
        self.raise_lock = threading.Lock()

    def dry_run(self) -> None:
        """Raise `PlantError` if eviction is enabled but not permitted."""
        self._evictor.dry_run([namespace for namespace in self._namespaces() if namespace.active])

    def start(self) -> None:
        """Start checking new pods. Raise `PlantError` if pods cannot be listed."""
        self._resync()
        self.started = True
        threading.Thread(target=self._watch_loop, name="excess-monitor", daemon=True).start()

    def close(self) -> None:
        """Stop checking pods. The thread exits after its current request."""
        self._closed.set()
        self._api.close()

    def _resync(self) -> None:
        version = self._api.version("pods")  # before the list: a change may be seen twice, but not missed
        self._sizes, self._held = self._list_pods()
        self._version = version

    def _watch_loop(self) -> None:
        pause = PAUSE[0]
        due = 0.0
        failing = False
        with contextlib.closing(self._api):
            while not self._closed.wait(max(0.0, due - time.monotonic())):
                due = time.monotonic() + pause
                try:
                    self._watch()
                    pause = PAUSE[0]
                    failing = False
                except PlantError as error:
                    if not failing and not self._closed.is_set():
                        _log.warning("Cannot watch for pods above a quota (will retry): %s", error)
                    pause = min(2.0 * pause, PAUSE[1])
                    failing = True

    def _watch(self) -> None:
        with self._api.parsing_responses():
            if not self._version:
                self._resync()
            try:
                self._api.watch("pods", UNFINISHED, self._version, self._handle_event)
            except ExpiredError:
                self._version = ""

    def _handle_event(self, change: str, pod: Object) -> None:
        """Check a new pod, and update the usage totals. After an error, the next watch repeats the event."""
        meta = pod["metadata"]
        if (row := self._rows.get(meta.get("namespace"))) is not None:  # skip bookmarks and non-agents
            if change == "ADDED" and meta["uid"] not in self._sizes:
                self._check(row, pod)
            self._held[row] -= self._sizes.pop(meta["uid"], 0.0)
            if change == "DELETED":
                self._evicted.discard(meta["uid"])
            else:
                self._sizes[meta["uid"]] = size = self._pod_size(pod)
                self._held[row] += size
        self._version = meta["resourceVersion"]

    def _list_pods(self) -> tuple[dict[str, np.ndarray], np.ndarray]:
        """Return each pod's current requests (R,) by uid, and the total requests per namespace (N, R)."""
        sizes = {}
        held = np.zeros_like(self._held)
        for pod in self._api.objects("pods", UNFINISHED):
            if (row := self._rows.get(pod["metadata"]["namespace"])) is not None:
                sizes[pod["metadata"]["uid"]] = size = self._pod_size(pod)
                held[row] += size
        return sizes, held

    def _pod_size(self, pod: Object) -> np.ndarray:
        """Return the resource requests (R,) that a pod adds to its namespace's usage.

        The result is 0 for a pod that this monitor has evicted, even if the pod is still shutting down.
        Otherwise the namespace would still appear to exceed its quota, and a second pod could be evicted.
        """
        counts = is_charged(pod) and pod["metadata"]["uid"] not in self._evicted
        return self._resources.pod_charge(pod) * counts

    def _check(self, row: int, pod: Object) -> None:
        """Report or evict a new pod that exceeds its namespace's quota. One that fits costs no API call."""
        namespace = self._namespaces()[row]
        size = self._pod_size(pod)
        meta = pod["metadata"]
        held = (self._held[row] + size) * (size > 0.0) / ROUNDING  # (R,) of the resources that it requests
        if (held <= self._resources.hard(namespace.quota, "spec")).all():
            return
        with self.raise_lock:  # wait for a raise in progress; any later one will count this pod
            pass
        if not self._is_excess(row, meta, held) or self._closed.is_set():
            return
        event = f"Kubernetes admitted the pod {namespace.name}/{meta['name']} above its quota"
        try:
            reason = self._evictor.reason_to_keep(namespace, meta)
            if not reason and not self._evictor.evict(meta):
                return
        except PlantError as error:
            reason = f"it could not be evicted: {error}"
        if reason:
            self.incidents[f"a pod above its quota stayed in {namespace.name}"] += 1
            _log.warning("%s. The pod keeps running because %s", event, reason)
        else:
            self._evicted.add(meta["uid"])
            self.incidents[f"a pod above its quota was evicted in {namespace.name}"] += 1
            _log.warning("%s, so it was evicted", event)

    def _is_excess(self, row: int, meta: Object, with_pod: np.ndarray) -> bool:
        """Return whether a new pod exceeds its namespace's quota and takes capacity from other namespaces.

        The pod takes capacity from other namespaces if it would not fit once they had all filled their
        quotas. A namespace that has no quota, or is already above it, is counted with its current usage.

        ``with_pod`` (R,) is the usage of the pod's namespace, including the pod. It is computed from watch
        events, which can arrive late. The method therefore lists the pods again to confirm the excess.
        """
        by_namespace = read_managed_quotas(self._api)
        quotas = [by_namespace[name] for name in self._rows]
        limits = np.array([self._resources.highest_hard(quota) for quota in quotas])  # (N, R)
        # The history must be read second: the plant records a limit before it lowers it.
        limits[row] = np.maximum(limits[row], self._history.highest_limit(row, int(meta["resourceVersion"])))
        if quotas[row].run != self._run or (with_pod <= limits[row]).all():
            return False
        sizes, held = self._list_pods()
        max_usage = np.where(limits < UNLIMITED, np.maximum(held, limits), held)
        allowed = np.maximum(limits[row], self._capacity.ceiling(row, max_usage))
        return meta["uid"] in sizes and bool((np.minimum(with_pod, held[row] / ROUNDING) > allowed).any())


class Evictor:
    """Evicts recently created pods through the Eviction API, at a limited rate."""

    def __init__(self, api: Api, enabled: bool) -> None:
        """Create the evictor without contacting the cluster. It evicts pods only if ``enabled`` is true."""
        self._api = api
        self._enabled = enabled
        self._eviction_times = defaultdict[str, deque[float]](partial(deque, maxlen=MAX_EVICTIONS))

    def dry_run(self, namespaces: Sequence[Namespace]) -> None:
        """Try an eviction in each namespace as a dry run; raise `PlantError` if one is forbidden."""
        if not self._enabled:
            return
        in_parallel(self._dry_run, [namespace for namespace in namespaces if not namespace.eviction_disabled])
        warn_once(
            "Eviction is enabled: if Kubernetes wrongly admits a new pod above its quota, the pod may be "
            f"evicted. To opt out, give the namespace the label {EVICT}=false"
        )

    def reason_to_keep(self, namespace: Namespace, meta: Object) -> str:
        """Return why the pod with metadata ``meta`` must not be evicted, or ``""`` if it may be evicted."""
        if not self._enabled:
            return "eviction is off (see --evict)"
        if namespace.eviction_disabled:
            return "its namespace has opted out of eviction"
        if (age := time.time() - parse_timestamp(meta["creationTimestamp"])) > MAX_POD_AGE:
            return f"it is already {age:.0f} s old according to this machine's clock"
        recent = sum(time.monotonic() - when < 60.0 for when in self._eviction_times[namespace.name])
        if recent == MAX_EVICTIONS:
            return f"{MAX_EVICTIONS} pods of its namespace were evicted in the last minute"
        return ""

    def evict(self, meta: Object) -> bool:
        """Evict the pod with this metadata. Return False if it no longer exists."""
        if self._request(meta) is None:
            return False
        self._eviction_times[meta["namespace"]].append(time.monotonic())
        return True

    def _dry_run(self, namespace: Namespace) -> None:
        try:
            self._request({"namespace": namespace.name, "name": "none", "uid": "none"}, "?dryRun=All")
        except ForbiddenError as error:
            raise PlantError(
                f"{error}. To exempt {namespace.name!r} from eviction, give that namespace the label "
                f"{EVICT}=false"
            ) from None

    def _request(self, meta: Object, query: str = "") -> Object | None:
        eviction = {
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": meta["name"]},
            "deleteOptions": {"preconditions": {"uid": meta["uid"]}},  # a StatefulSet reuses names
        }
        path = f"{path_of('pods', meta['namespace'], meta['name'])}/eviction{query}"
        return self._api.request("POST", path, eviction, (404, 409))
