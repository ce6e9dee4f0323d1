# For `deploy --plant kubernetes-jobs:` (see docs/apps/carbon.md): its account, and a CronJob that resumes overdue Jobs without it.
# Both accounts can list and patch Jobs in every namespace. Neither can create or delete anything, or read pods, logs or secrets.
#   kubectl apply -f cluster/kubernetes-jobs.yaml
# To uninstall, first stop creating held Jobs, and release the remaining ones:
#   python -m camac_dra.run clean --plant kubernetes-jobs:
#   kubectl delete -f cluster/kubernetes-jobs.yaml
apiVersion: v1
kind: Namespace
metadata:
  name: camac-dra-jobs
  labels: {pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: deploy, namespace: camac-dra-jobs}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: resume-overdue, namespace: camac-dra-jobs}
---
# All that --shadow uses. The nodes give the capacity.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: camac-dra-jobs-read}
rules:
  - {apiGroups: [batch], resources: [jobs], verbs: [list]}
  - {apiGroups: [batch], resources: [cronjobs], resourceNames: [resume-overdue], verbs: [get]}
  - {apiGroups: [""], resources: [nodes], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: camac-dra-jobs-read}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: camac-dra-jobs-read}
subjects: [{kind: ServiceAccount, name: deploy, namespace: camac-dra-jobs}]
---
# RBAC cannot limit a patch to one field, or to Jobs with a label.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: camac-dra-jobs-resume}
rules:
  - {apiGroups: [batch], resources: [jobs], verbs: [list, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: camac-dra-jobs-resume}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: camac-dra-jobs-resume}
subjects:
  - {kind: ServiceAccount, name: resume-overdue, namespace: camac-dra-jobs}
  - {kind: ServiceAccount, name: deploy, namespace: camac-dra-jobs}  # not needed for --shadow
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: resume-overdue, namespace: camac-dra-jobs}
spec:
  schedule: "*/5 * * * *"
  concurrencyPolicy: Replace  # a run that hangs, or whose node is lost, must not block the next one
  startingDeadlineSeconds: 300
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        spec:
          serviceAccountName: resume-overdue
          restartPolicy: Never
          securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
          containers:
            - name: resume
              image: docker.io/library/python:3.14-alpine
              command: [python3, -u, /scripts/resume_overdue.py, /var/run/secrets/kubernetes.io/serviceaccount]
              resources:
                requests: {cpu: 50m, memory: 128Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts: [{name: scripts, mountPath: /scripts}]
          volumes: [{name: scripts, configMap: {name: resume-overdue}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: resume-overdue, namespace: camac-dra-jobs}
data:
  resume_overdue.py: |
    """Resumes every held Job that is past its deadline. The argument is the service account's folder."""

    import json
    import os
    import ssl
    import sys
    import time
    from concurrent.futures import ThreadPoolExecutor
    from contextlib import closing
    from http.client import HTTPException, HTTPSConnection
    from pathlib import Path
    from urllib.parse import urlencode

    from suspension import PATIENCE, deadline, is_held, resume_patch

    SERVER = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    TOKEN = Path(sys.argv[1], "token").read_text().strip()
    HEADERS = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json-patch+json"}
    TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    TLS.load_verify_locations(Path(sys.argv[1], "ca.crt"))


    def request(method, path, body=None):
        with closing(HTTPSConnection(*SERVER, timeout=30, context=TLS)) as connection:
            connection.request(method, f"/apis/batch/v1/{path}", body, HEADERS)
            response = connection.getresponse()
            if response.status != 200:
                raise HTTPException(f"{response.status} {response.read(500)!r}")
            return json.load(response)


    def resume(job):
        path = "namespaces/{namespace}/jobs/{name}".format_map(job["metadata"])
        try:
            request("PATCH", path, json.dumps(resume_patch(job)))
        except (OSError, HTTPException) as error:
            sys.stderr.write(f"Could not resume {path}: {error}\n")
            return False
        sys.stdout.write(f"Resumed {path}: overdue, with the patience {job['metadata']['labels'][PATIENCE]!r}\n")
        return True


    query = {"labelSelector": PATIENCE, "limit": 500}
    succeeded = []
    with ThreadPoolExecutor(8) as pool:
        while True:
            page = request("GET", f"jobs?{urlencode(query)}")
            overdue = [job for job in page["items"] if is_held(job) and deadline(job) <= time.time()]
            succeeded += pool.map(resume, overdue)
            query["continue"] = page["metadata"].get("continue")
            if not query["continue"]:
                break
    sys.exit(0 if all(succeeded) else 1)
  # A copy of camac_dra/apps/holding/schedulers/suspension.py.
  suspension.py: |
    """Decides which suspended Jobs may be resumed, by when, and with which patch.

    The CronJob in cluster/kubernetes-jobs.yaml runs this code on a stock Python image, so it may use only the
    standard library. A test keeps the manifest's copy identical.
    """

    import re
    from datetime import datetime, timedelta
    from typing import Any

    PATIENCE = "camac-dra/patience"  # the label with which a Job opts in
    RESUMED = "camac-dra/resumed"  # the label that `resume_patch` adds
    MAX_PATIENCE_DAYS = 30
    _UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86_400}
    _TERM = r"([0-9]+(?:\.[0-9]+)?)([smhd])"
    _JOB_CONTROLLER = "kubernetes.io/job-controller"
    _CONTROLLER_LAG = timedelta(seconds=10)  # until a new Job gets its Suspended condition


    def parse_patience(text: str) -> float | None:
        """Return the seconds in a text such as 12h or 1h30m, or None if it is invalid or too long."""
        if not re.fullmatch(f"(?:{_TERM})+", text):
            return None
        seconds = sum(float(number) * _UNITS[unit] for number, unit in re.findall(_TERM, text))
        return seconds if seconds <= MAX_PATIENCE_DAYS * _UNITS["d"] else None


    def deadline(job: dict[str, Any]) -> float:
        """Return the Unix time of a marked Job's latest release. An invalid patience counts as 0."""
        created = datetime.fromisoformat(job["metadata"]["creationTimestamp"])
        return created.timestamp() + (parse_patience(job["metadata"]["labels"][PATIENCE]) or 0.0)


    def is_held(job: dict[str, Any]) -> bool:
        """Return whether a Job has opted in and still waits for its release."""
        return (
            PATIENCE in job["metadata"].get("labels", {})
            and "deletionTimestamp" not in job["metadata"]
            and not _has_other_manager(job)
            and _is_suspended_since_creation(job)
        )


    def resume_patch(job: dict[str, Any]) -> list[dict[str, Any]]:
        """Return a JSON patch that resumes a held Job, and fails if it was replaced or edited."""
        # Not resourceVersion, which also changes when the Job controller writes the status.
        # Not annotations: the server finds equal texts unequal if it escapes them differently.
        unchanged = ("uid", "generation", "labels", "ownerReferences")
        meta = job["metadata"]
        return [
            *({"op": "test", "path": f"/metadata/{key}", "value": meta.get(key)} for key in unchanged),
            {"op": "replace", "path": "/metadata/labels", "value": {**meta["labels"], RESUMED: "true"}},
            {"op": "replace", "path": "/spec/suspend", "value": False},
        ]


    def _is_suspended_since_creation(job: dict[str, Any]) -> bool:
        meta, status = job["metadata"], job["status"]
        if not job["spec"].get("suspend") or "startTime" in status:
            return False
        if meta["generation"] == 1:  # the spec was never edited
            return True
        # With KEP-5440, suspending a Job clears its startTime, so only the condition's age is left.
        created = datetime.fromisoformat(meta["creationTimestamp"])
        return RESUMED not in meta["labels"] and any(
            datetime.fromisoformat(entry["lastTransitionTime"]) <= created + _CONTROLLER_LAG
            for entry in status.get("conditions", ())
            if (entry["type"], entry["status"]) == ("Suspended", "True") and entry.get("lastTransitionTime")
        )


    def _has_other_manager(job: dict[str, Any]) -> bool:
        meta = job["metadata"]
        keys = [*meta["labels"], *meta.get("annotations", ())]
        owners = [owner for owner in meta.get("ownerReferences", ()) if owner.get("controller")]
        return (
            any(key.startswith("kueue.x-k8s.io/") for key in keys)
            or any((owner["apiVersion"], owner["kind"]) != ("batch/v1", "CronJob") for owner in owners)
            or job["spec"].get("managedBy", _JOB_CONTROLLER) != _JOB_CONTROLLER
        )
