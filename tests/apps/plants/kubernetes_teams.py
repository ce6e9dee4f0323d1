"""Teams on a real control plane: their namespaces, their workloads, and the account that the plant uses."""

import json
import uuid
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import Any

import yaml

from tests.real_kubernetes import ControlPlane, eventually

MANIFEST = Path(__file__).resolve().parents[3] / "cluster" / "kubernetes-plant.yaml"
QUOTA_RIGHTS = MANIFEST.with_name("kubernetes-quotas.yaml")
EVICTION_RIGHTS = MANIFEST.with_name("kubernetes-eviction.yaml")
ACCOUNT = "system:serviceaccount:camac-dra:camac-dra"
GROUPS = dict.fromkeys(("jobs", "cronjobs"), "apis/batch/v1") | dict.fromkeys(
    ("deployments", "replicasets", "statefulsets", "daemonsets"), "apis/apps/v1"
)
DEPENDENTS = {"deployments": "replicasets", "cronjobs": "jobs"}
RUNNING = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}
SUCCEEDED = {"status": {"phase": "Succeeded"}}
AT_ONCE = {"gracePeriodSeconds": 0, "propagationPolicy": "Background"}


def account_token(plane: ControlPlane) -> str:
    """Apply the project's manifest, and return a token of its service account."""
    if not (file := plane.folder / "account-token").exists():
        plane.kubectl("apply", "--warnings-as-errors", "-f", MANIFEST)
        file.write_text(plane.kubectl("create", "token", "camac-dra", "-n", "camac-dra", "--duration=24h"))
    return file.read_text().strip()


@cache
def objects_in(manifest: Path) -> list[dict[str, Any]]:
    return list(yaml.safe_load_all(manifest.read_text()))


def kubeconfig(plane: ControlPlane, path: Path, user: dict[str, Any], **cluster: Any) -> str:
    """Write a kubeconfig whose current context ``local`` logs in as ``user``; return its path."""
    server = {"server": plane.url, "certificate-authority": str(plane.authority), **cluster}
    config = {
        "current-context": "local",
        "contexts": [{"name": "local", "context": {"cluster": "local", "user": "plant"}}],
        "clusters": [{"name": "local", "cluster": server}],
        "users": [{"name": "plant", "user": user}],
    }
    path.write_text(yaml.safe_dump(config))
    return str(path)


def pod_spec(requests: Any, restart: str = "Never") -> dict[str, Any]:
    """Return a pod spec. ``requests`` is a number of cores, or a dict of amounts by resource."""
    amounts = requests if isinstance(requests, dict) else {"cpu": str(requests)}
    devices = {name: amount for name, amount in amounts.items() if "/" in name}
    container = {"name": "work", "image": "none", "resources": {"requests": amounts, "limits": devices}}
    return {"restartPolicy": restart, "containers": [container]}


def cores(quantity: str) -> float:
    return float(quantity[:-1]) / 1000 if quantity.endswith("m") else float(quantity)


def cores_of(pod: dict[str, Any]) -> float:
    """Return the cores that a pod holds, or 0 if it has finished or was deleted without a grace period.

    This matches how quotas count. A Job's finalizer keeps the record of such a pod for another second.
    """
    is_gone = pod["metadata"].get("deletionGracePeriodSeconds") == 0
    if is_gone or pod["status"].get("phase") in ("Succeeded", "Failed"):
        return 0.0
    return cores(pod["spec"]["containers"][0]["resources"].get("requests", {}).get("cpu", "0"))


class Team:
    """A new namespace with the prefix ``name``, in which the plant has the permissions in ``rights``."""

    def __init__(self, plane: ControlPlane, name: str, rights: Iterable[Path] = (QUOTA_RIGHTS,)) -> None:
        self.plane = plane
        self.name = f"{name}-{uuid.uuid4().hex[:6]}"
        self._kinds = {"resourcequotas"}  # that may exist here, besides pods
        plane.request("POST", "/api/v1/namespaces", {"metadata": {"name": self.name}})
        for manifest in rights:
            self.grant(manifest)
        eventually(lambda: self.get("serviceaccounts/default"))  # pods are refused until then

    def grant(self, manifest: Path) -> None:
        """Create a manifest's Role and RoleBinding in the namespace, and wait until they take effect."""
        role, binding = objects_in(manifest)
        path = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{self.name}"
        self.plane.request("POST", f"{path}/roles", role)
        self.plane.request("POST", f"{path}/rolebindings", binding)
        eventually(lambda: self.allows(role["rules"][0]["resources"][0]))

    def allows(self, kind: str) -> bool:
        """Return whether the plant's account may create objects of a kind here."""
        resource, _, subresource = kind.partition("/")
        right = {"namespace": self.name, "verb": "create", "resource": resource, "subresource": subresource}
        review = {"spec": {"user": ACCOUNT, "resourceAttributes": right}}
        reviews = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
        return self.plane.request("POST", reviews, review)["status"]["allowed"]

    def path(self, subpath: str) -> str:
        return f"/{GROUPS.get(subpath.partition('/')[0], 'api/v1')}/namespaces/{self.name}/{subpath}"

    def get(self, subpath: str) -> Any:
        return self.plane.request("GET", self.path(subpath), tolerate=(404,))

    def items(self, kind: str) -> list[dict[str, Any]]:
        return self.get(kind)["items"]

    def create(self, kind: str, name: str, spec: Any, tolerate: tuple[int, ...] = (), **meta: Any) -> Any:
        self._kinds |= {kind, DEPENDENTS.get(kind, kind)}
        body = {"metadata": {"name": name, **meta}, "spec": spec}
        return self.plane.request("POST", self.path(kind), body, tolerate)

    def patch(self, subpath: str, body: Any) -> Any:
        return self.plane.request("PATCH", self.path(subpath), body, (404,))

    def run(self, kind: str, name: str, requests: Any, **spec: Any) -> None:
        """Create a controller whose pods have these requests. ``spec`` sets the number of pods."""
        labels = {"app": name}
        if kind != "jobs":
            spec["selector"] = labels if kind == "replicationcontrollers" else {"matchLabels": labels}
        pod = pod_spec(requests, "Never" if kind == "jobs" else "Always")
        self.create(kind, name, {"template": {"metadata": {"labels": labels}, "spec": pod}, **spec})

    def try_pod(self, name: str, requests: Any) -> bool:
        """Create a bare pod; return whether it was admitted."""
        return self.create("pods", name, pod_spec(requests), tolerate=(403, 409)) is not None

    def admits(self, spec: dict[str, Any]) -> bool:
        """Return whether a pod would be admitted. Admission sees new rules a moment after clients do."""
        body = {"metadata": {"name": "trial"}, "spec": spec}
        return self.plane.request("POST", self.path("pods?dryRun=All"), body, (403, 422)) is not None

    def reset_quota_usage(self, resource: str = "cpu", quota: str = "camac-dra") -> Any:
        """Set the managed quota's recorded usage to 0, as if a recount had missed every pod."""
        return self.patch(
            f"resourcequotas/{quota}/status", {"status": {"used": {f"requests.{resource}": "0"}}}
        )

    def held(self) -> float:
        return sum(map(cores_of, self.items("pods")))

    def quota(self, name: str = "camac-dra") -> dict[str, str] | None:
        """Return a quota's enforced limits, or None if the quota does not exist."""
        return (self.get(f"resourcequotas/{name}") or {}).get("status", {}).get("hard")

    def limits(self) -> list[str]:
        """Return the namespace's quotas and LimitRanges, and the plant's annotations on its controllers."""
        limits = [item for kind in ("resourcequotas", "limitranges") for item in self.items(kind)]
        entries = [
            [item["metadata"].get(key) for key in ("name", "uid", "annotations")] + [item["spec"]]
            for item in limits
        ]
        for kind in ("replicasets", "statefulsets", "daemonsets", "jobs", "replicationcontrollers"):
            entries += [
                [key]
                for item in self.items(kind)
                for key in item["metadata"].get("annotations", ())
                if "camac" in key
            ]
        return sorted(map(json.dumps, entries))

    def delete(self) -> None:
        self.plane.request("DELETE", f"/api/v1/namespaces/{self.name}", tolerate=(404, 409))

    def remove(self) -> None:
        """Delete the namespace and all that a plant could see of it, at a tenth of its controller's cost."""
        self.delete()
        for kind in sorted(self._kinds - {"pods"}):
            self.plane.request("DELETE", self.path(kind), AT_ONCE)
        for pod in self.plane.request("DELETE", self.path("pods"), AT_ONCE)["items"]:
            if pod["metadata"].get("finalizers"):  # without their namespace, they could never be removed
                self.patch(f"pods/{pod['metadata']['name']}", {"metadata": {"finalizers": None}})
        finalized = {"metadata": {"name": self.name}, "spec": {"finalizers": []}}
        self.plane.request("PUT", f"/api/v1/namespaces/{self.name}/finalize", finalized, (404, 409))
