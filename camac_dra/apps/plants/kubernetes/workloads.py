"""Computes pod requests and the controllers' desired pod counts, following the rules of Kubernetes.

Amounts are whole millicores, bytes or devices, so that sums are exact. Axis: R resources.
"""

import math
import re
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from fractions import Fraction
from functools import lru_cache

import numpy as np

from camac_dra.apps.plants.capacity import UNLIMITED
from camac_dra.apps.plants.kubernetes.api import Object
from camac_dra.apps.plants.kubernetes.quotas import Quota
from camac_dra.utils.errors import PlantError, did_you_mean

CONTROLLERS = {  # (apiVersion, kind) -> name in API paths, for controllers that declare a pod count
    ("apps/v1", "ReplicaSet"): "replicasets",
    ("apps/v1", "StatefulSet"): "statefulsets",
    ("apps/v1", "DaemonSet"): "daemonsets",
    ("batch/v1", "Job"): "jobs",
    ("v1", "ReplicationController"): "replicationcontrollers",
}
COMPUTE = ("cpu", "memory")  # a pod that requests neither is best-effort
ROUNDING = 1.0 + 1e-6  # agents compute in float32, and Kubernetes sums fractions of bytes
UNFINISHED = "status.phase!=Succeeded,status.phase!=Failed"  # a field selector for pods
_JOB_ENDS = ("Complete", "Failed", "SuccessCriteriaMet", "FailureTarget")
_RESOURCE_NAME = re.compile(r"cpu|memory|gpu|ephemeral-storage|hugepages-\w+|[a-z0-9.-]+/[\w.-]+")
_QUANTITY = re.compile(r"\+?((?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d{1,2})?)([numkMGTPE]|[KMGTPE]i|)")
_SUFFIXES = {sign: Fraction(1000) ** power for power, sign in enumerate([*"num", "", *"kMGTPE"], -3)}
_SUFFIXES |= {f"{sign}i": Fraction(1024) ** power for power, sign in enumerate("KMGTPE", 1)}


class Resources:
    """Maps the resources in the configuration to their Kubernetes names and units.

    Attributes:
        names: each resource's name in a pod spec, such as ``nvidia.com/gpu``.
        compute: ``cpu`` and ``memory``, if they are in ``names``. A quota on either of these resources forces
            every container to request it.
        scale: (R,) the factors that convert configured amounts to millicores, bytes or devices. For example,
            the factor for cpu is 1000.
    """

    def __init__(self, configured: Sequence[str]) -> None:
        """Raise `PlantError` if pods cannot request one of the ``configured`` resources."""
        for name in configured:
            if not _RESOURCE_NAME.fullmatch(name):
                raise PlantError(
                    "environment.resource_limits: a Kubernetes resource must be cpu, memory, gpu, "
                    f"ephemeral-storage, hugepages-SIZE or a device such as amd.com/gpu, got {name!r}."
                    + did_you_mean(name, ("cpu", "memory", "gpu"))
                )
        self.names = ["nvidia.com/gpu" if name == "gpu" else name for name in configured]
        self.compute = [name for name in COMPUTE if name in self.names]
        self.scale = np.array([{"cpu": 1000.0, "memory": 2.0**30}.get(name, 1.0) for name in configured])

    def to_base_units(self, amounts: np.ndarray) -> np.ndarray:
        """Convert amounts (..., R) from configured units to millicores, bytes or devices, rounding down."""
        return np.minimum(np.floor(amounts * self.scale + 1e-6), UNLIMITED)

    def amounts(self, quantities: Mapping[str, str]) -> np.ndarray:
        """Convert a dict of Kubernetes quantities to an array (R,). An omitted resource counts as 0."""
        return np.array([_parse_quantity(quantities.get(name, "0"), name) for name in self.names])

    def in_quota(self, quantities: Mapping[str, str], missing: float = UNLIMITED) -> np.ndarray:
        """Return the requests (R,) in a quota's ``hard`` or ``used``; ``cpu`` means ``requests.cpu``."""

        def tightest(name: str) -> float:
            texts = [quantities[key] for key in (f"requests.{name}", name) if key in quantities]
            return min((_parse_quantity(text, name) for text in texts), default=missing)

        return np.array([tightest(name) for name in self.names])

    def hard(self, quota: Quota, part: str) -> np.ndarray:
        """Return a quota's limits (R,), as in `Quota.hard`."""
        return self.in_quota(quota.hard(part))

    def highest_hard(self, quota: Quota) -> np.ndarray:
        """Return the larger of a quota's requested and enforced limits (R,)."""
        return np.maximum(self.hard(quota, "spec"), self.hard(quota, "status"))

    def as_quota(self, amounts: np.ndarray) -> dict[str, str]:
        """Format amounts (R,) as the ``hard`` field of a quota."""
        pairs = zip(self.names, amounts, strict=True)
        return {f"requests.{name}": f"{int(amount)}{'m' * (name == 'cpu')}" for name, amount in pairs}

    def pod_charge(self, pod: Object) -> np.ndarray:
        """Return the amount (R,) that an existing pod adds to the usage of the quota set by `deploy`.

        A container that is being resized counts with the larger of its old size and its new size. If its node
        cannot provide the new size, the container counts with its old size (KEP-1287).
        """
        status = pod.get("status", {})
        states = [*status.get("containerStatuses", ()), *status.get("initContainerStatuses", ())]
        sized = {entry["name"]: entry for entry in states if "resources" in entry}
        for container in pod["spec"].get("initContainers", ()):
            if not _is_sidecar(container):  # it cannot be resized
                sized.pop(container["name"], None)
        infeasible = has_condition(pod, "PodResizePending", "Infeasible")

        def charge(container: Object) -> np.ndarray:
            requested = self.amounts(declared_requests(container))
            if (state := sized.get(container["name"])) is None:
                return requested
            running = self.amounts(state["resources"].get("requests", {}))
            current = np.maximum(running, self.amounts(state.get("allocatedResources", {})))
            return current if infeasible else np.maximum(current, requested)

        exempt = COMPUTE if is_out_of_scope(pod) else ()
        return self._combine_charges(pod["spec"], charge) * [name not in exempt for name in self.names]

    def template_charge(self, spec: Object, defaults: Mapping[str, str]) -> np.ndarray:
        """Return a new pod's charge (R,) against a quota, given the LimitRanges' ``defaults``."""
        return self._combine_charges(
            spec, lambda container: self.amounts({**defaults, **declared_requests(container)})
        )

    def _combine_charges(self, spec: Object, charge: Callable[[Object], np.ndarray]) -> np.ndarray:
        """Return a pod's charge (R,) against a quota, given the ``charge`` (R,) of each container."""
        sidecars, startup = np.zeros((2, len(self.names)))
        for container in spec.get("initContainers", ()):  # each runs alone with the earlier sidecars
            startup = np.maximum(startup, sidecars + charge(container))
            if _is_sidecar(container):
                sidecars = sidecars + charge(container)
        total = np.maximum(startup, sum(map(charge, spec["containers"]), sidecars))
        if pod_level := spec.get("resources"):  # its limit counts only if nothing is requested
            total = np.where(total > 0.0, total, self.amounts(pod_level.get("limits", {})))
            specified = pod_level.get("requests", {})
            total = np.where([name in specified for name in self.names], self.amounts(specified), total)
        return total + self.amounts(spec["overhead"]) if "overhead" in spec else total


def declared_requests(container: Object) -> dict[str, str]:
    """Return a container's requests by resource. A limit stands in for a missing request."""
    resources = container.get("resources", {})
    return {**resources.get("limits", {}), **resources.get("requests", {})}


def containers_of(spec: Object) -> list[Object]:
    """Return the containers of a pod or a template, including its init containers."""
    return [*spec["containers"], *spec.get("initContainers", ())]


def declares_compute(spec: Object, defaults: Mapping[str, str]) -> bool:
    """Return whether any container has a positive request, default or limit for cpu or memory."""
    containers = containers_of(spec)
    specified = [{**defaults, **declared_requests(container)} for container in containers]
    specified += [container.get("resources", {}).get("limits", {}) for container in containers]
    return any(_parse_quantity(declared.get(name, "0"), name) for declared in specified for name in COMPUTE)


def is_out_of_scope(pod: Object) -> bool:
    """Return whether a pod is ``BestEffort``, so that the managed limits on cpu and memory ignore it."""
    return pod.get("status", {}).get("qosClass") == "BestEffort"


def has_condition(pod: Object, kind: str, reason: str) -> bool:
    """Return whether a pod's ``status.conditions`` has an entry of type ``kind`` with this ``reason``."""
    conditions = pod.get("status", {}).get("conditions", ())
    return any(condition["type"] == kind and condition.get("reason") == reason for condition in conditions)


def _is_sidecar(init_container: Object) -> bool:
    return init_container.get("restartPolicy") == "Always"


def is_charged(pod: Object) -> bool:
    """Return whether a pod counts towards a quota's usage.

    A finished pod does not count. Neither does a deleted pod that still exists after its grace period has
    expired, which can happen when the pod's node is lost.
    """
    meta = pod["metadata"]
    if pod.get("status", {}).get("phase") in ("Succeeded", "Failed"):
        return False
    if "deletionTimestamp" not in meta:
        return True
    grace = meta.get("deletionGracePeriodSeconds", 0)
    return time.time() <= parse_timestamp(meta["deletionTimestamp"]) + grace


def controller_of(pod: Object) -> str | None:
    """Return the uid of a pod's controller, or None unless it is one of the `CONTROLLERS`."""
    for owner in pod["metadata"].get("ownerReferences", ()):
        if owner.get("controller") and (owner["apiVersion"], owner["kind"]) in CONTROLLERS:
            return owner["uid"]
    return None


def wanted_pods(kind: str, controller: Object) -> int:
    """Return how many pods a controller, such as a Job, wants to have running now, regardless of quotas."""
    spec = controller["spec"]
    status = controller.get("status", {})
    if "deletionTimestamp" in controller["metadata"]:
        return 0
    if kind == "jobs":
        return _wanted_by_job(spec, status)
    if kind == "daemonsets":
        return status.get("desiredNumberScheduled", 0)
    if kind == "statefulsets" and spec.get("podManagementPolicy") != "Parallel":  # ordered startup
        return min(spec.get("replicas", 1), status.get("readyReplicas", 0) + 1)
    return spec.get("replicas", 1)


def end_condition(status: Object) -> Object | None:
    """Return the first condition in a Job's status that marks it as finished, if there is one."""
    for condition in status.get("conditions", ()):
        if condition["type"] in _JOB_ENDS and condition["status"] == "True":
            return condition
    return None


def _wanted_by_job(spec: Object, status: Object) -> int:
    managed_externally = (
        spec.get("managedBy", "kubernetes.io/job-controller") != "kubernetes.io/job-controller"
    )
    if end_condition(status) or managed_externally or spec.get("suspend"):
        return 0
    parallel = spec.get("parallelism", 1)
    done = status.get("succeeded", 0) + len(status.get("uncountedTerminatedPods", {}).get("succeeded", ()))
    if "completions" not in spec:  # a work queue: the first success ends it
        return 0 if done else parallel
    failed = count_indexes(status.get("failedIndexes", ""))  # past backoffLimitPerIndex: never run again
    return max(0, min(parallel, spec["completions"] - done - failed))


def count_indexes(intervals: str) -> int:
    """Count the indexes in a Kubernetes Job's list of index ranges; for example, ``1,3-5`` gives 4."""
    bounds = (interval.split("-") for interval in intervals.split(",") if interval)
    return sum(int(ends[-1]) - int(ends[0]) + 1 for ends in bounds)


def free_quota_slots(quota: Object) -> float:
    """Return how many more ResourceQuotas this quota allows in its namespace, possibly infinitely many."""
    hard = quota.get("status", {}).get("hard", {})
    used = quota.get("status", {}).get("used", {})
    keys = hard.keys() & {"resourcequotas", "count/resourcequotas"}
    return min(
        (_parse_quantity(hard[key], key) - _parse_quantity(used.get(key, "0"), key) for key in keys),
        default=math.inf,
    )


def parse_timestamp(timestamp: str) -> float:
    """Convert an API timestamp to Unix time."""
    return datetime.fromisoformat(timestamp).timestamp()


@lru_cache(maxsize=4096)
def _parse_quantity(text: str, resource: str) -> float:
    """Parse a quantity such as 500m, 2 or 1.5Gi as whole millicores, bytes or devices, rounding up."""
    match = _QUANTITY.fullmatch(str(text))
    if match is None:
        raise PlantError(f"a quantity of {resource} must look like 500m, 2 or 1.5Gi, got {text!r}")
    return float(math.ceil(Fraction(match[1]) * _SUFFIXES[match[2]] * (1000 if resource == "cpu" else 1)))
