"""A snapshot of the namespaces' usage and demand.

Reading a snapshot needs ten list calls to the API, regardless of the number of namespaces.

Amounts are in the units of `Resources.to_base_units`. Axis: R resources.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial

import numpy as np

from camac_dra.apps.plants.capacity import UNLIMITED
from camac_dra.apps.plants.kubernetes.api import Api, Object, in_parallel, path_of
from camac_dra.apps.plants.kubernetes.blind_spots import (
    BlindSpot,
    blind_spots_of,
    has_all_requests,
    missing_request_spots,
)
from camac_dra.apps.plants.kubernetes.nodes import Supply, read_supply
from camac_dra.apps.plants.kubernetes.quotas import NAME, NAMES, Quota
from camac_dra.apps.plants.kubernetes.workloads import (
    CONTROLLERS,
    Resources,
    controller_of,
    free_quota_slots,
    is_charged,
    parse_timestamp,
    wanted_pods,
)

WOKEN = "camac-dra/woken"  # annotation on controllers, see `limits.wake`
EVICT = "camac-dra/evict"  # label on namespaces: "false" opts out of `eviction`
_KUEUE = "kueue.x-k8s.io/queue-name"  # label on the controllers and pods that Kueue admits


@dataclass(frozen=True, slots=True)
class WaitingPods:
    """A batch of equally sized pods that a namespace needs but that have not been created yet."""

    pod: np.ndarray  # (R,)
    count: int
    controller: str = ""  # the controller's API path; empty for an expected bare pod
    since: str = ""  # when the controller was created
    marked: bool = False  # whether the controller has the annotation `WOKEN`


@dataclass(slots=True)
class Namespace:
    """The state of one agent's namespace."""

    name: str
    held: np.ndarray  # (R,) requested by unfinished pods
    largest: np.ndarray  # (R,) the largest requests of any pod, finished ones too
    external_limit: np.ndarray  # (R,) the tightest limit among external quotas
    phase: str = "missing"  # or Active, or Terminating
    waiting: list[WaitingPods] = field(default_factory=list)  # oldest first
    bare: tuple[float, np.ndarray] | None = None  # the newest bare pod: when it was created, its size (R,)
    quota: Quota = field(default_factory=Quota)  # the managed quota
    defaults: dict[str, str] = field(default_factory=dict)  # default requests from external LimitRanges
    binding_quotas: dict[str, str] = field(default_factory=dict)  # the tightest quota's name, by resource
    blind_spots: dict[BlindSpot, str] = field(default_factory=dict)  # with an example: KIND/NAME
    has_controllers: bool = False  # even idle or finished ones
    quota_slots: float = math.inf  # how many more ResourceQuotas the external quotas allow
    is_forbidden: bool = False  # whether creating the managed quota has just been refused
    has_kueue: bool = False
    eviction_disabled: bool = False  # whether it has opted out with the label `EVICT`

    @property
    def active(self) -> bool:
        """Whether pods can be created in the namespace."""
        return self.phase == "Active"

    @property
    def wanted(self) -> np.ndarray:
        """The usage (R,) that the namespace would reach without any quota."""
        return sum((pods.count * pods.pod for pods in self.waiting), self.held)

    @property
    def demand(self) -> np.ndarray:
        """The usage (R,) that the namespace would reach if the quota set by `deploy` were removed.

        Any other quotas in the namespace still limit this amount.
        """
        return np.minimum(self.wanted, np.maximum(self.external_limit, self.held))


class Snapshot:
    """The state of the cluster, read once.

    Attributes:
        namespaces: the state of each namespace named in the constructor call, in the same order.
        all_names: the names of all namespaces in the cluster.
        stray_namespaces: the namespaces that are not in ``namespaces`` but have a quota written by `deploy`.
        supply: the nodes' allocatable resources, if known.
    """

    def __init__(self, api: Api, names: Sequence[str], resources: Resources) -> None:
        """Read the cluster. Raise `PlantError` if a list call fails."""
        self._api = api
        self._resources = resources
        zeros = partial(np.zeros, len(resources.names))
        self._by_name = {name: Namespace(name, zeros(), zeros(), zeros() + UNLIMITED) for name in names}
        self.namespaces = list(self._by_name.values())
        self.all_names: list[str] = []
        self.stray_namespaces: list[str] = []
        self.supply: Supply | None = None
        self._live: Counter[str] = Counter()  # pods by the uid of their controller
        self._sizes: dict[str, np.ndarray] = {}  # (R,) pod size by the uid of its controller
        self._complete: set[str] = set()  # controllers whose pods have all requests, perhaps from a webhook
        self._active_controllers: list[tuple[Namespace, str, Object]] = []
        self._held_by_node = defaultdict[str, np.ndarray](zeros)  # (R,) by the namespaces' pods
        rules = [self._read_namespaces, self._read_quotas, self._read_limit_ranges]
        work = [self._read_pods, self._read_nodes]  # second: a pod's blind spots depend on the rules
        work += [partial(self._read_controllers, kind) for kind in CONTROLLERS.values()]
        with api.parsing_responses():
            for reads in (rules, work):
                in_parallel(lambda read: read(), reads)
            for namespace, kind, controller in self._active_controllers:
                meta, template = controller["metadata"], controller["spec"]["template"]
                is_complete = meta["uid"] in self._complete
                self._note_blind_spots(namespace, template, kind, meta, is_complete=is_complete)
                self._add_waiting(namespace, kind, controller)
        self._active_controllers.clear()
        for namespace in self.namespaces:
            namespace.waiting.sort(key=lambda pods: (pods.since, pods.controller))

    def usable(self, capacity: np.ndarray) -> np.ndarray:
        """Return the part of a ``capacity`` (R,) that is not lost to cordoned or unready nodes.

        Pods that remain on such nodes keep their share. A capacity above the nodes' total stays above it,
        since an autoscaler adds nodes only for pods that the quotas have admitted.
        """
        if self.supply is None:
            return capacity
        nodes = self.supply.out_of_service
        lost = sum((amounts - self._held_by_node[name]).clip(0.0) for name, amounts in nodes.items())
        return np.minimum(capacity, np.maximum(capacity, self.supply.total) - lost)

    def _agent_objects(self, kind: str) -> Iterator[tuple[Namespace, Object]]:
        for item in self._api.objects(kind):
            if (namespace := self._by_name.get(item["metadata"]["namespace"])) is not None:
                if _KUEUE in item["metadata"].get("labels", {}):
                    namespace.has_kueue = True
                yield namespace, item

    def _read_namespaces(self) -> None:
        for item in self._api.objects("namespaces"):
            self.all_names.append(name := item["metadata"]["name"])
            if (namespace := self._by_name.get(name)) is not None:
                namespace.phase = item["status"]["phase"]
                namespace.eviction_disabled = (
                    item["metadata"].get("labels", {}).get(EVICT, "").lower() == "false"
                )

    def _read_nodes(self) -> None:
        self.supply = read_supply(self._api, self._resources)

    def _read_pods(self) -> None:
        for namespace, pod in self._agent_objects("pods"):
            size = self._resources.pod_charge(pod)
            owner = controller_of(pod)
            namespace.largest = np.maximum(namespace.largest, size)
            if is_charged(pod):
                namespace.held += size
                self._held_by_node[pod["spec"].get("nodeName", "")] += size
            if is_charged(pod) and "deletionTimestamp" not in pod["metadata"]:
                self._note_blind_spots(namespace, pod, "pods", pod["metadata"])
                if owner is not None:
                    self._live[owner] += 1
            if owner is not None:
                self._sizes[owner] = size
                if has_all_requests(pod["spec"], self._newly_required_requests(namespace)):
                    self._complete.add(owner)
            elif size.any():
                created = parse_timestamp(pod["metadata"]["creationTimestamp"])
                if created >= (namespace.bare[0] if namespace.bare else -math.inf):
                    namespace.bare = created, size

    def _read_quotas(self) -> None:
        for quota in self._api.objects("resourcequotas"):
            meta = quota["metadata"]
            spec = quota["spec"]
            namespace = self._by_name.get(meta["namespace"])
            if namespace is None:
                self.stray_namespaces += [meta["namespace"]] if meta["name"] == NAME else []
            elif meta["name"] in NAMES:
                namespace.quota = namespace.quota.with_object(meta["name"], quota)
            elif not spec.get("scopes") and not spec.get("scopeSelector"):  # scoped ones limit only some pods
                hard = self._resources.in_quota(spec.get("hard", {}))
                namespace.binding_quotas |= {
                    self._resources.names[r]: meta["name"]
                    for r in np.flatnonzero(hard < namespace.external_limit)
                }
                namespace.external_limit = np.minimum(namespace.external_limit, hard)
                namespace.quota_slots = min(namespace.quota_slots, free_quota_slots(quota))

    def _read_limit_ranges(self) -> None:
        for namespace, limit_range in self._agent_objects("limitranges"):
            namespace.defaults |= _default_requests(limit_range)

    def _read_controllers(self, kind: str) -> None:
        for namespace, controller in self._agent_objects(kind):
            namespace.has_controllers = True
            if wanted_pods(kind, controller):
                self._active_controllers.append((namespace, kind, controller))

    def _add_waiting(self, namespace: Namespace, kind: str, controller: Object) -> None:
        meta = controller["metadata"]
        template = controller["spec"]["template"]["spec"]
        count = wanted_pods(kind, controller) - self._live[meta["uid"]]
        if count <= 0 or not namespace.active:
            return
        # Admission can add to a template (sidecars, overhead), which only an existing pod shows.
        declared = self._resources.template_charge(template, namespace.defaults)
        pod = np.maximum(declared, self._sizes.get(meta["uid"], 0.0))
        path = path_of(kind, namespace.name, meta["name"])
        marked = WOKEN in meta.get("annotations", {})
        namespace.waiting.append(WaitingPods(pod, count, path, meta["creationTimestamp"], marked))

    def _note_blind_spots(
        self, namespace: Namespace, pod: Object, kind: str, meta: Object, *, is_complete: bool = False
    ) -> None:
        """Record those of a pod or template, with the object of this ``kind`` and ``meta`` as the example."""
        spots = list(blind_spots_of(pod, self._resources))
        if not is_complete:
            required = self._newly_required_requests(namespace)
            spots += missing_request_spots(pod["spec"], required, namespace.defaults)
        for spot in spots:
            namespace.blind_spots.setdefault(spot, f"{kind}/{meta['name']}")

    def _newly_required_requests(self, namespace: Namespace) -> list[str]:
        """Return the resources that containers must request only because of the quota set by `deploy`."""
        return [name for name in self._resources.compute if name not in namespace.binding_quotas]


def _default_requests(limit_range: Object) -> dict[str, str]:
    """Return the default requests that a LimitRange gives to containers that declare no requests."""
    limits = [item for item in limit_range["spec"].get("limits") or () if item["type"] == "Container"]
    return {name: amount for item in limits for name, amount in item.get("defaultRequest", {}).items()}
