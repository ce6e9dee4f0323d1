"""The Jobs of a Kubernetes cluster as a `Scheduler`. Each namespace is a team."""

import contextlib
import logging
import math
import time
from collections.abc import Sequence
from dataclasses import replace

from camac_dra.apps.holding.schedulers import suspension
from camac_dra.apps.holding.schedulers.scheduler import CPUS, GPUS, UNITS, Job, JobState, Listing
from camac_dra.apps.plants.kubernetes.api import PAGE, Api, Object, in_parallel, path_of
from camac_dra.apps.plants.kubernetes.nodes import read_supply
from camac_dra.apps.plants.kubernetes.workloads import Resources, end_condition, parse_timestamp
from camac_dra.utils.errors import ConfigurationError, PlantError

MANIFEST = "cluster/kubernetes-jobs.yaml"
CRONJOB = ("camac-dra-jobs", "resume-overdue")  # namespace and name
CRONJOB_SILENCE = 900.0  # seconds without a success that cause a warning; three periods
RELEASE_SECONDS = 120.0  # per call of `release`
NOMINAL_POD = 0.1  # the CPUs of a pod that requests none
_RESOURCES = {unit: Resources([name]) for name, unit in UNITS.items()}

_log = logging.getLogger(__name__)


class KubernetesScheduler:
    """Lists the Jobs of all namespaces, and resumes those that are held (see `suspension`).

    Attributes:
        unit: at first GPUs if any node or Job has some, and otherwise CPUs.
    """

    def __init__(self, target: str, *, shadow: bool = False) -> None:
        """Check the permissions, and warn if nothing would resume overdue Jobs.

        Args:
            target: a kubeconfig context, the URL of an API server, or empty for the default cluster.
            shadow: require only the permission to read.

        Raises:
            ConfigurationError: the cluster cannot be reached, or a permission is missing.
        """
        try:
            self._api = Api(target, MANIFEST)
            with contextlib.closing(self._api), self._api.parsing_responses():
                self._api.version("jobs")  # fails without the permission to list them
                if not shadow:
                    _check_writable(self._api)
                _check_cronjob(self._api)
                self.unit = GPUS if _has_gpus(self._api) else CPUS
        except PlantError as error:
            raise ConfigurationError(f"--plant: {error}") from None
        self._page_size = 0
        self._read_time = -math.inf
        self._jobs: dict[str, Job] = {}  # of the last read, by uid
        self._patches: dict[str, list[Object]] = {}  # for the held ones
        self._paused: dict[str, float] = {}  # seconds for which Jobs were suspended after their start

    def read(self) -> Listing:
        """List the Jobs in one request. If only a paged list succeeds, use pages from then on."""
        with self._api.parsing_responses():
            capacity = _read_capacity(self._api, _RESOURCES[self.unit])
            try:
                self._read_jobs(self._page_size)
            except PlantError:  # the response may have exceeded the client's size or time limit
                self._read_jobs(PAGE)
                self._page_size = PAGE
        return Listing(list(self._jobs.values()), capacity)

    def release(self, jobs: Sequence[Job]) -> dict[str, str]:
        """Resume held Jobs of the last `read`, and return the cause of each failure by job id."""
        deadline = time.monotonic() + RELEASE_SECONDS

        def resume(job: Job) -> str | None:
            if job.id not in self._patches:
                return "the Job is not held"
            if time.monotonic() >= deadline:
                return f"the releases before it took more than {RELEASE_SECONDS:g} s"
            path = path_of("jobs", job.team, job.name)
            try:
                resumed = self._api.request("PATCH", path, self._patches[job.id], tolerate=(404, 422))
            except PlantError as error:
                return str(error)
            return None if resumed else "the Job was changed or deleted, or an admission policy protects it"

        return {job.id: cause for job, cause in zip(jobs, in_parallel(resume, jobs), strict=True) if cause}

    def close(self) -> None:
        """Close idle connections."""
        self._api.close()

    def _read_jobs(self, page_size: int) -> None:
        now = time.time()
        jobs, patches = {}, {}
        for item in self._api.objects("jobs", page_size=page_size):
            if _is_own(item) or (job := self._parse(item)) is None:
                continue
            jobs[job.id] = job
            if job.state is JobState.HELD:
                patches[job.id] = suspension.resume_patch(item)
                if job.id not in self._jobs:
                    _check_patience(job, item["metadata"]["labels"][suspension.PATIENCE])
        self._jobs, self._patches, self._read_time = self._without_pauses(jobs, now), patches, now

    def _without_pauses(self, jobs: dict[str, Job], now: float) -> dict[str, Job]:
        """Subtract suspensions from the Jobs' ends. If such a Job is deleted, list it once as finished."""
        for key, old in self._jobs.items():
            if key not in jobs:
                if key in self._paused and old.state is not JobState.FINISHED:
                    jobs[key] = replace(old, state=JobState.FINISHED, end=self._read_time)
            elif old.state is JobState.PAUSED and math.isfinite(old.start):
                self._paused[key] = self._paused.get(key, 0.0) + min(now, jobs[key].end) - self._read_time
        self._paused = {key: seconds for key, seconds in self._paused.items() if key in jobs}
        return jobs | {
            key: replace(jobs[key], end=jobs[key].end - seconds) for key, seconds in self._paused.items()
        }

    def _parse(self, item: Object) -> Job | None:
        """Convert a Kubernetes Job, unless it is being deleted before its end."""
        meta, spec = item["metadata"], item["spec"]
        created = meta["creationTimestamp"]
        ending = end_condition(item["status"])
        end = parse_timestamp(ending.get("lastTransitionTime") or created) if ending else math.inf
        start = self._start(item, end)
        if ending:
            state = JobState.FINISHED
        elif suspension.is_held(item):
            state = JobState.HELD
        elif "deletionTimestamp" in meta:
            return None
        elif spec.get("suspend") or spec.get("parallelism") == 0:
            state = JobState.PAUSED
        else:
            state = JobState.RUNNING if math.isfinite(start) else JobState.QUEUED
        was_held = {suspension.PATIENCE, suspension.RESUMED} <= meta.get("labels", {}).keys()
        return Job(
            id=meta["uid"],
            name=meta["name"],
            team=meta["namespace"],
            state=state,
            size=_size(spec, self.unit),
            limit=spec.get("activeDeadlineSeconds") or math.inf,
            submit=parse_timestamp(created),
            deadline=suspension.deadline(item) if was_held or state is JobState.HELD else math.inf,
            start=start,
            end=end,
        )

    def _start(self, item: Object, end: float) -> float:
        """Estimate when a Job's first pod ran, to within the time between two reads.

        Its ``startTime`` is only a lower bound, because it is set before the pods have found nodes.
        """
        status = item["status"]
        previous = self._jobs.get(item["metadata"]["uid"])
        if previous and math.isfinite(previous.start):
            return min(previous.start, end)
        if "startTime" not in status or not any(map(status.get, ("ready", "succeeded", "failed"))):
            return end
        last_seen_waiting = self._read_time if previous else -math.inf
        return min(max(parse_timestamp(status["startTime"]), last_seen_waiting), end)


def _is_own(item: Object) -> bool:
    """Return whether a Job is a run of the manifest's CronJob, which is no part of the cluster's work."""
    meta = item["metadata"]
    owners = (owner["name"] for owner in meta.get("ownerReferences", ()) if owner["kind"] == "CronJob")
    return any((meta["namespace"], name) == CRONJOB for name in owners)


def _size(spec: Object, unit: str) -> float:
    """Return the units requested by the pods that a Job runs at once."""
    resources = _RESOURCES[unit]
    pods = min(spec.get("parallelism", 1), spec.get("completions", math.inf))
    try:
        (request,) = resources.template_charge(spec["template"]["spec"], {}) / resources.scale
    except PlantError:  # one Job that requests 1e300 must not hide the others
        request = 0.0
    return max(pods, 1) * (float(request) or (NOMINAL_POD if unit == CPUS else 0.0))


def _has_gpus(api: Api) -> bool:
    """Look at the Jobs too, since an autoscaled pool has no nodes while it is idle."""
    return math.isfinite(_read_capacity(api, _RESOURCES[GPUS])) or any(
        _size(item["spec"], GPUS) for item in api.objects("jobs", page_size=PAGE)
    )


def _read_capacity(api: Api, resources: Resources) -> float:
    """Return the units on all nodes, or infinity if none are visible."""
    supply = read_supply(api, resources)
    return float(supply.total[0] / resources.scale[0]) if supply and supply.total[0] else math.inf


def _check_writable(api: Api) -> None:
    question = {"spec": {"resourceAttributes": {"verb": "patch", "group": "batch", "resource": "jobs"}}}
    review = api.request("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", question)
    if not (review and review["status"]["allowed"]):
        raise PlantError(
            f"{api.url}: this account cannot patch jobs in all namespaces. {MANIFEST} lists the required "
            "permissions; --shadow only reads"
        )


def _check_cronjob(api: Api) -> None:
    cronjob = api.request("GET", path_of("cronjobs", *CRONJOB), tolerate=(403, 404))
    if cronjob is None:
        problem = f"is missing, or hidden from this account. Apply {MANIFEST}"
    elif cronjob["spec"].get("suspend"):
        problem = "is suspended. Set its spec.suspend to false"
    else:
        since = cronjob["status"].get("lastSuccessfulTime", cronjob["metadata"]["creationTimestamp"])
        if time.time() - parse_timestamp(since) <= CRONJOB_SILENCE:
            return
        problem = f"has not succeeded since {since}. Check its pods"
    _log.warning(
        "The CronJob %s/%s %s. Without it, held Jobs stay suspended unless a live `deploy` is running",
        *CRONJOB,
        problem,
    )


def _check_patience(job: Job, text: str) -> None:
    if suspension.parse_patience(text) is None:
        _log.warning(
            "The Job %s/%s is due at once: its label %s must look like 12h or 1h30m, up to %dd, got %r",
            job.team,
            job.name,
            suspension.PATIENCE,
            suspension.MAX_PATIENCE_DAYS,
            text,
        )
