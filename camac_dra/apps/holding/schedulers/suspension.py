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
