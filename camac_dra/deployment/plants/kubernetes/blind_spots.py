"""Pods that quotas do not limit, or treat differently from the way their owners intend."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from enum import Enum

from camac_dra.deployment.plants.kubernetes.api import Object
from camac_dra.deployment.plants.kubernetes.workloads import (
    Resources,
    containers_of,
    has_condition,
    is_out_of_scope,
    declared_requests,
    declares_compute,
)

ADD_REQUESTS = "Add the requests, or a LimitRange with a defaultRequest (docs/plants.md, Requests)"


class BlindSpot(Enum):
    """A kind of such pods; the value completes a warning that begins with "Pods"."""

    UNLIMITED = f"request no {{compute}}, so quotas do not limit their use of it. {ADD_REQUESTS}"
    INCOMPLETE = (
        f"have a container that does not request {{all_compute}}, so quotas refuse them. {ADD_REQUESTS}"
    )
    MISCLASSIFIED = (
        "count as best-effort because their spec.resources is empty or 0, so the cpu and memory of their "
        "containers are neither counted nor limited. Remove that field"
    )
    CLAIMS = (
        "take devices through resource claims (DRA), which are neither counted nor limited. Subtract such "
        "devices from environment.resource_limits"
    )
    GATED = "have scheduling gates. They use nothing yet, but no other namespace gets the room they request"
    UNSCHEDULABLE = "fit on no node. They use nothing yet, but no other namespace gets the room they request"
    PRIORITY = (
        "have a priority class, which quotas ignore. A pod that finds no room in its quota is not created, "
        "so it cannot preempt others: leave urgent services out of environment.agent_names"
    )

    def warning(self, resources: Resources) -> str:
        """Return the value with the names of the problem's resources."""
        compute = resources.compute
        return self.value.format(compute=" or no ".join(compute), all_compute=" and ".join(compute))


def blind_spots_of(pod: Object, resources: Resources) -> Iterator[BlindSpot]:
    """Yield the blind spots of a pod or a template, apart from those of `request_gaps`."""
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


def request_gaps(spec: Object, required: Collection[str], defaults: Mapping[str, str]) -> Iterator[BlindSpot]:
    """Yield the effect of missing requests on a new pod with this ``spec``.

    Args:
        required: the resources that our quota requires every container to request.
        defaults: the requests that the namespace's LimitRanges fill in.
    """
    whole = declared_requests(spec)
    requests = [{**defaults, **declared_requests(one)} for one in containers_of(spec)]
    running = requests[: len(spec["containers"])]  # without init containers
    must_be_complete = "resources" not in spec and declares_compute(spec, defaults)
    if must_be_complete and any(name not in each for each in requests for name in required):
        yield BlindSpot.INCOMPLETE
    elif any({**each, **whole}.get(name, "0") == "0" for each in running for name in required):
        yield BlindSpot.UNLIMITED


def has_all_requests(spec: Object, required: Collection[str]) -> bool:
    """Return whether every container requests more than 0 of each resource in ``required``."""
    return all(declared_requests(one).get(name, "0") != "0" for one in containers_of(spec) for name in required)
