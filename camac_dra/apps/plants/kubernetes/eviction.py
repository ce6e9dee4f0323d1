"""Evicts pods that Kubernetes admitted in violation of a quota. Eviction is off unless it is enabled."""

import time
from collections import defaultdict, deque
from collections.abc import Sequence
from functools import partial

from camac_dra.apps.plants.kubernetes.api import Api, ForbiddenError, Object, in_parallel, path_of
from camac_dra.apps.plants.kubernetes.snapshot import EVICT, Namespace
from camac_dra.apps.plants.kubernetes.workloads import parse_timestamp
from camac_dra.utils.errors import PlantError
from camac_dra.utils.logger import warn_once

MAX_POD_AGE = 10.0  # seconds: an older pod is never evicted
MAX_EVICTIONS = 5  # per namespace and minute: more would suggest that the plant itself is miscounting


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
