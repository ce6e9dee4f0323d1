"""Jobs on a real control plane. These helpers stand in for their users, and for the missing kubelet."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from camac_dra.apps.holding.schedulers import kubernetes_jobs as jobs
from tests.apps.plants.kubernetes_teams import RUNNING, SUCCEEDED, Team, kubeconfig, pod_spec
from tests.real_kubernetes import ControlPlane, eventually

MANIFEST = Path(__file__).resolve().parents[3] / jobs.MANIFEST
NAMESPACE = "camac-dra-jobs"
CRONJOB = f"/apis/batch/v1/namespaces/{NAMESPACE}/cronjobs/resume-overdue"
PATIENCE = "camac-dra/patience"


def token(plane: ControlPlane, account: str, namespace: str = NAMESPACE) -> str:
    path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"
    return plane.request("POST", path, {"spec": {"expirationSeconds": 86_400}})["status"]["token"]


def install(plane: ControlPlane) -> str:
    """Apply the manifest once, and return the path of a kubeconfig for its account ``deploy``."""
    if not (path := plane.folder / "jobs-kubeconfig").exists():
        plane.kubectl("apply", "--warnings-as-errors", "-f", MANIFEST)
        kubeconfig(plane, path, {"token": token(plane, "deploy")})
    return str(path)


def submit(
    team: Team, name: str, patience: str | None = "12h", requests: Any = 1, meta: Any = None, **spec: Any
) -> dict[str, Any]:
    """Create a held Job, or an ordinary one if ``patience`` is None. ``meta`` and ``spec`` override that."""
    labels = {} if patience is None else {PATIENCE: patience}
    spec = {"suspend": patience is not None, "template": {"spec": pod_spec(requests)}, **spec}
    return team.create("jobs", name, spec, **{"labels": labels, **(meta or {})})


def suspended(team: Team) -> set[str]:
    """Return the names of a team's suspended Jobs."""
    return {job["metadata"]["name"] for job in team.items("jobs") if job["spec"]["suspend"]}


def pods_of(team: Team, name: str) -> list[dict[str, Any]]:
    return team.items(f"pods?labelSelector=job-name%3D{name}")


def start(team: Team, name: str) -> None:
    """Wait for a Job's pods and run them. The Job's status follows about a second later."""
    _set_pod_status(team, name, RUNNING)


def finish(team: Team, name: str) -> None:
    """Wait for a Job's pods and let them succeed. The Job's status follows about a second later."""
    _set_pod_status(team, name, SUCCEEDED)


def _set_pod_status(team: Team, name: str, status: dict[str, Any]) -> None:
    for pod in eventually(lambda: pods_of(team, name)):
        team.patch(f"pods/{pod['metadata']['name']}/status", status)


def run_cronjob(plane: ControlPlane) -> subprocess.CompletedProcess[str]:
    """Run the installed CronJob's command with its account and volume, and only the standard library."""
    pod = plane.request("GET", CRONJOB)["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    (container,), (volume,) = pod["containers"], pod["volumes"]
    scripts = plane.request("GET", f"/api/v1/namespaces/{NAMESPACE}/configmaps/{volume['configMap']['name']}")
    account = {"token": token(plane, pod["serviceAccountName"]), "ca.crt": plane.authority.read_text()}
    mounts = {
        container["volumeMounts"][0]["mountPath"]: scripts["data"],
        "/var/run/secrets/kubernetes.io/serviceaccount": account,
    }
    program, *arguments = container["command"]
    environment = {
        "PATH": os.path.dirname(sys.executable),
        "KUBERNETES_SERVICE_HOST": "127.0.0.1",
        "KUBERNETES_SERVICE_PORT": plane.url.rpartition(":")[2],
    }
    with tempfile.TemporaryDirectory() as root:
        for folder, files in mounts.items():
            os.makedirs(root + folder)
            for name, text in files.items():
                Path(root + folder, name).write_text(text)
        command = [program, "-S", *(root + word if word.startswith("/") else word for word in arguments)]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300)
