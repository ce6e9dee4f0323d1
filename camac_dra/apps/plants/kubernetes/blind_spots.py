"""Detects blind spots: pods that quotas do not limit, or that quotas treat in a surprising way."""

from collections.abc import Collection, Iterator, Mapping
from enum import Enum

from camac_dra.apps.plants.kubernetes.api import Object
from camac_dra.apps.plants.kubernetes.workloads import (
    Resources,
    containers_of,
    declared_requests,
    declares_compute,
    has_condition,
    is_out_of_scope,
)

ADD_REQUESTS = "Add the requests, or a LimitRange with a defaultRequest (docs/apps/kubernetes.md, Requests)"


class BlindSpot(Enum):
    """A kind of pod that quotas handle poorly.

    Each member's value is the end of a warning message that begins with "Pods in <namespaces>".
    """

    UNLIMITED = f"do not request {{compute}}, so quotas do not limit their usage. {ADD_REQUESTS}"
    INCOMPLETE = (
        f"have a container that does not request {{all_compute}}, so quotas refuse them. {ADD_REQUESTS}"
    )
    MISCLASSIFIED = (
        "count as best-effort because their spec.resources is empty or 0, so the cpu and memory of their "
        "containers are neither counted nor limited. Remove that field"
    )
    CLAIMS = (
        "take devices through resource claims (DRA). Quotas neither count nor limit these devices, so "
        "subtract them from environment.resource_limits"
    )
    GATED = "have scheduling gates. They are not running, but their requests still take up capacity"
    UNSCHEDULABLE = "do not fit on any node. They are not running, but their requests still take up capacity"
    PRIORITY = (
        "have a priority class, which quotas ignore. A pod that does not fit in its quota is not created, "
        "so it cannot preempt others. Leave urgent services out of environment.agent_names"
    )

    def warning(self, resources: Resources) -> str:
        """Return this blind spot's warning text, with the resource names from ``resources`` filled in."""
        compute = resources.compute
        return self.value.format(
            compute=" or do not request ".join(compute), all_compute=" and ".join(compute)
        )


def blind_spots_of(pod: Object, resources: Resources) -> Iterator[BlindSpot]:
    """Yield each `BlindSpot` of a pod or pod template, except those of `missing_request_spots`."""
    spec = pod["spec"]
    if resources.compute and is_out_of_scope(pod) and declares_compute(spec, {}):
        yield BlindSpot.MISCLASSIFIED
    if spec.get("resourceClaims") and any("/" in name for name in resources.names):
        yield BlindSpot.CLAIMS
    if spec.get("schedulingGates"):
        yield BlindSpot.GATED
    if has_condition(pod, "PodScheduled", "Unschedulable"):
        yield BlindSpot.UNSCHEDULABLE
    if spec.get("priorityClassName"):
        yield BlindSpot.PRIORITY


def missing_request_spots(
    spec: Object, required: Collection[str], defaults: Mapping[str, str]
) -> Iterator[BlindSpot]:
    """Yield a `BlindSpot` if quotas would mishandle a new pod because its ``spec`` omits resource requests.

    Args:
        required: the resources that the managed quota requires every container to request.
        defaults: the requests that the namespace's LimitRanges fill in.
    """
    pod_requests = declared_requests(spec)
    requests = [{**defaults, **declared_requests(container)} for container in containers_of(spec)]
    running = requests[: len(spec["containers"])]  # without init containers
    must_be_complete = "resources" not in spec and declares_compute(spec, defaults)
    if must_be_complete and any(name not in declared for declared in requests for name in required):
        yield BlindSpot.INCOMPLETE
    elif any({**declared, **pod_requests}.get(name, "0") == "0" for declared in running for name in required):
        yield BlindSpot.UNLIMITED


def has_all_requests(spec: Object, required: Collection[str]) -> bool:
    """Return whether every container requests more than 0 of each resource in ``required``."""
    return all(
        declared_requests(container).get(name, "0") != "0"
        for container in containers_of(spec)
        for name in required
    )
