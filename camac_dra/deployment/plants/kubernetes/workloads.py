"""What pods request, and how many pods controllers want, by the rules of Kubernetes.

Amounts are whole millicores, bytes or devices, so that sums are exact. Axis: R resources.
"""

from __future__ import annotations

import math
import re
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from fractions import Fraction
from functools import lru_cache

import numpy as np

from camac_dra.deployment.plants.capacity import UNLIMITED
from camac_dra.deployment.plants.kubernetes.api import Object
from camac_dra.deployment.plants.kubernetes.quotas import Quota
from camac_dra.utils.errors import PlantError, did_you_mean

CONTROLLERS = {  # that create pods and say how many they want: by apiVersion and kind, their name in paths
    ("apps/v1", "ReplicaSet"): "replicasets",
    ("apps/v1", "StatefulSet"): "statefulsets",
    ("apps/v1", "DaemonSet"): "daemonsets",
    ("batch/v1", "Job"): "jobs",
    ("v1", "ReplicationController"): "replicationcontrollers",
}
COMPUTE = ("cpu", "memory")  # a pod that requests neither is best-effort
ROUNDING = 1.0 + 1e-6  # agents compute in float32, and Kubernetes sums fractions of bytes
UNFINISHED = "status.phase!=Succeeded,status.phase!=Failed"  # selects pods
_JOB_ENDS = ("Complete", "Failed", "SuccessCriteriaMet", "FailureTarget")
_KNOWN = re.compile(r"cpu|memory|gpu|ephemeral-storage|hugepages-\w+|[a-z0-9.-]+/[\w.-]+")
_QUANTITY = re.compile(r"\+?((?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d{1,2})?)([numkMGTPE]|[KMGTPE]i|)")
_SUFFIXES = {sign: Fraction(1000) ** power for power, sign in enumerate([*"num", "", *"kMGTPE"], -3)}
_SUFFIXES |= {f"{sign}i": Fraction(1024) ** power for power, sign in enumerate("KMGTPE", 1)}


class Resources:
    """The resources of a problem as Kubernetes names and counts them.

    Attributes:
        names: in pods, such as ``nvidia.com/gpu``.
        compute: those of ``names`` that a quota requires every container to request.
        scale: (R,) millicores, bytes or devices per unit of the configuration.
    """

    def __init__(self, configured: Sequence[str]) -> None:
        """Raise `PlantError` for a resource that pods cannot request."""
        for name in configured:
            if not _KNOWN.fullmatch(name):
                raise PlantError(
                    "resources on Kubernetes must be cpu, memory, gpu, ephemeral-storage, hugepages-SIZE or "
                    f"a device such as amd.com/gpu, got {name!r} in environment.resource_limits."
                    + did_you_mean(name, ("cpu", "memory", "gpu"))
                )
        self.names = ["nvidia.com/gpu" if name == "gpu" else name for name in configured]
        self.compute = [name for name in COMPUTE if name in self.names]
        self.scale = np.array([{"cpu": 1000.0, "memory": 2.0**30}.get(name, 1.0) for name in configured])

    def to_base_units(self, amounts: np.ndarray) -> np.ndarray:
        """Return amounts (..., R) in the configuration's units as whole ones of Kubernetes, rounded down."""
        return np.minimum(np.floor(amounts * self.scale + 1e-6), UNLIMITED)

    def amounts(self, given: Mapping[str, str]) -> np.ndarray:
        """Return quantities by resource name as an array (R,); 0 for those that are left out."""
        return np.array([_amount(given.get(name, "0"), name) for name in self.names])

    def in_quota(self, given: Mapping[str, str], missing: float = UNLIMITED) -> np.ndarray:
        """Return the requests (R,) in a quota's ``hard`` or ``used``; ``cpu`` means ``requests.cpu``."""
        stated = [[given[key] for key in (f"requests.{name}", name) if key in given] for name in self.names]
        pairs = zip(self.names, stated, strict=True)
        return np.array(
            [min((_amount(text, name) for text in texts), default=missing) for name, texts in pairs]
        )

    def hard(self, quota: Quota, part: str) -> np.ndarray:
        """Return what a quota allows (R,) as it was written (``spec``), or as it is enforced (``status``)."""
        return self.in_quota(quota.hard(part))

    def as_quota(self, amounts: np.ndarray) -> dict[str, str]:
        """Return amounts (R,) as a quota's ``hard``."""
        pairs = zip(self.names, amounts, strict=True)
        return {f"requests.{name}": f"{int(amount)}{'m' * (name == 'cpu')}" for name, amount in pairs}

    def of_pod(self, pod: Object) -> np.ndarray:
        """Return our quota's charge (R,) for an existing pod.

        A container that is being resized is charged the larger of its old and its new size, and only the old
        one if its node cannot offer the new one (KEP-1287).
        """
        status = pod.get("status", {})
        states = [*status.get("containerStatuses", ()), *status.get("initContainerStatuses", ())]
        sized = {one["name"]: one for one in states if "resources" in one}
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
        return self._total(pod["spec"], charge) * [name not in exempt for name in self.names]

    def of_template(self, spec: Object, defaults: Mapping[str, str]) -> np.ndarray:
        """Return a quota's charge (R,) for a future pod; ``defaults`` come from LimitRanges."""
        return self._total(spec, lambda container: self.amounts({**defaults, **declared_requests(container)}))

    def _total(self, spec: Object, charge: Callable[[Object], np.ndarray]) -> np.ndarray:
        """Return the charge (R,) for a pod, given that for each of its containers."""
        sidecars, startup = np.zeros((2, len(self.names)))
        for container in spec.get("initContainers", ()):  # one at a time, beside the sidecars before it
            startup = np.maximum(startup, sidecars + charge(container))
            if _is_sidecar(container):
                sidecars = sidecars + charge(container)
        total = np.maximum(startup, sum(map(charge, spec["containers"]), sidecars))
        if whole := spec.get("resources"):  # of the whole pod; its limit counts only if nothing else does
            total = np.where(total > 0.0, total, self.amounts(whole.get("limits", {})))
            stated = whole.get("requests", {})
            total = np.where([name in stated for name in self.names], self.amounts(stated), total)
        return total + self.amounts(spec["overhead"]) if "overhead" in spec else total


def declared_requests(container: Object) -> dict[str, str]:
    """Return a container's requests by resource; a limit stands in for a missing request."""
    resources = container.get("resources", {})
    return {**resources.get("limits", {}), **resources.get("requests", {})}


def containers_of(spec: Object) -> list[Object]:
    """Return the containers of a pod or a template, including its init containers."""
    return [*spec["containers"], *spec.get("initContainers", ())]


def declares_compute(spec: Object, defaults: Mapping[str, str]) -> bool:
    """Return whether any container has a request or limit of cpu or memory above 0, with ``defaults``."""
    containers = containers_of(spec)
    stated = [{**defaults, **declared_requests(one)} for one in containers]
    stated += [one.get("resources", {}).get("limits", {}) for one in containers]
    return any(_amount(each.get(name, "0"), name) for each in stated for name in COMPUTE)


def is_out_of_scope(pod: Object) -> bool:
    """Return whether a pod has the class BestEffort, so that our quota ignores its cpu and memory."""
    return pod.get("status", {}).get("qosClass") == "BestEffort"


def has_condition(pod: Object, kind: str, reason: str) -> bool:
    """Return whether a pod has the condition of that type, for that reason."""
    conditions = pod.get("status", {}).get("conditions", ())
    return any(one["type"] == kind and one.get("reason") == reason for one in conditions)


def _is_sidecar(init_container: Object) -> bool:
    return init_container.get("restartPolicy") == "Always"


def is_charged(pod: Object) -> bool:
    """Return whether quotas count a pod: it has not finished, and is not stuck in deletion on a lost node."""
    meta = pod["metadata"]
    if pod.get("status", {}).get("phase") in ("Succeeded", "Failed"):
        return False
    if "deletionTimestamp" not in meta:
        return True
    return time.time() <= parse_timestamp(meta["deletionTimestamp"]) + meta.get("deletionGracePeriodSeconds", 0)


def controller_of(pod: Object) -> str | None:
    """Return the uid of a pod's controller, or None for a bare pod: one that none of `CONTROLLERS` owns."""
    owners = pod["metadata"].get("ownerReferences", ())
    known = (
        one for one in owners if one.get("controller") and (one["apiVersion"], one["kind"]) in CONTROLLERS
    )
    return next((one["uid"] for one in known), None)


def wanted_pods(kind: str, controller: Object) -> int:
    """Return how many unfinished pods a controller would have now if no quota held it back."""
    spec = controller["spec"]
    status = controller.get("status", {})
    if "deletionTimestamp" in controller["metadata"]:
        return 0
    if kind == "jobs":
        return _wanted_by_job(spec, status)
    if kind == "daemonsets":
        return status.get("desiredNumberScheduled", 0)
    if kind == "statefulsets" and spec.get("podManagementPolicy") != "Parallel":  # one after the other
        return min(spec.get("replicas", 1), status.get("readyReplicas", 0) + 1)
    return spec.get("replicas", 1)


def _wanted_by_job(spec: Object, status: Object) -> int:
    ended = any(one["type"] in _JOB_ENDS and one["status"] == "True" for one in status.get("conditions", ()))
    elsewhere = spec.get("managedBy", "kubernetes.io/job-controller") != "kubernetes.io/job-controller"
    if ended or elsewhere or spec.get("suspend"):
        return 0
    parallel = spec.get("parallelism", 1)
    done = status.get("succeeded", 0) + len(status.get("uncountedTerminatedPods", {}).get("succeeded", ()))
    if "completions" not in spec:  # a work queue: the first success ends it
        return 0 if done else parallel
    failed = count_indexes(status.get("failedIndexes", ""))  # past backoffLimitPerIndex: never run again
    return max(0, min(parallel, spec["completions"] - done - failed))


def count_indexes(intervals: str) -> int:
    """Return the number of indexes in a Job's list of them, such as ``1,3-5``."""
    bounds = (interval.split("-") for interval in intervals.split(",") if interval)
    return sum(int(ends[-1]) - int(ends[0]) + 1 for ends in bounds)


def free_quota_slots(quota: Object) -> float:
    """Return how many more ResourceQuotas a quota allows in its namespace; infinite if it sets no limit."""
    hard = quota.get("status", {}).get("hard", {})
    used = quota.get("status", {}).get("used", {})
    keys = hard.keys() & {"resourcequotas", "count/resourcequotas"}
    return min((_amount(hard[key], key) - _amount(used.get(key, "0"), key) for key in keys), default=math.inf)


def parse_timestamp(timestamp: str) -> float:
    """Return a timestamp of the API in seconds since 1970."""
    return datetime.fromisoformat(timestamp).timestamp()


@lru_cache(maxsize=4096)
def _amount(text: str, resource: str) -> float:
    """Return a quantity such as 500m, 2 or 1.5Gi in whole millicores, bytes or devices, rounded up."""
    found = _QUANTITY.fullmatch(str(text))
    if found is None:
        raise PlantError(f"a quantity of {resource} must look like 500m, 2 or 1.5Gi, got {text!r}")
    return float(math.ceil(Fraction(found[1]) * _SUFFIXES[found[2]] * (1000 if resource == "cpu" else 1)))
