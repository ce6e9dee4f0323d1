"""Tests for `KubernetesScheduler` and the CronJob on a real API server, with the manifest's permissions."""

import inspect
import math
import random
import time
from contextlib import closing
from datetime import UTC, datetime

import pytest
import yaml

from camac_dra.apps.holding.deployment.history import History
from camac_dra.apps.holding.schedulers import kubernetes_jobs as jobs
from camac_dra.apps.holding.schedulers import suspension
from camac_dra.apps.holding.schedulers.kubernetes_jobs import KubernetesScheduler
from camac_dra.apps.holding.schedulers.scheduler import Job, JobState
from camac_dra.apps.plants import http_client
from camac_dra.apps.plants.kubernetes import api
from camac_dra.utils.errors import ConfigurationError
from tests.apps.holding.kubernetes_jobs import (
    CRONJOB,
    MANIFEST,
    NAMESPACE,
    PATIENCE,
    finish,
    install,
    pods_of,
    run_cronjob,
    start,
    submit,
    suspended,
    token,
)
from tests.apps.plants.kubernetes_teams import Team, account_token, kubeconfig, pod_spec
from tests.real_kubernetes import eventually

ACCOUNTS = f"system:serviceaccount:{NAMESPACE}"
QUEUE = {"kueue.x-k8s.io/queue-name": "main"}
SUSPEND = {"spec": {"suspend": True}}


@pytest.fixture
def team(kubernetes, monkeypatch):
    monkeypatch.setenv("KUBECONFIG", install(kubernetes))
    team = Team(kubernetes, "jobs", rights=())
    yield team
    team.remove()


@pytest.fixture
def scheduler(team):
    with closing(KubernetesScheduler("")) as scheduler:
        yield scheduler


def read(scheduler: KubernetesScheduler, team: Team) -> dict[str, Job]:
    return {job.name: job for job in scheduler.read().jobs if job.team == team.name}


def await_status(team: Team, name: str, key: str) -> None:
    eventually(lambda: team.get(f"jobs/{name}")["status"].get(key))


def contents(team: Team) -> dict[str, dict]:
    """Return the spec, labels and annotations of each Job."""
    return {
        job["metadata"]["name"]: job["spec"]
        | {key: job["metadata"].get(key) for key in ("labels", "annotations")}
        for job in team.items("jobs")
    }


def controlled_by(owner: dict) -> dict:
    reference = {key: (owner | owner["metadata"])[key] for key in ("apiVersion", "kind", "name", "uid")}
    return {"ownerReferences": [reference | {"controller": True}]}


def test_manifest_holds_the_same_rule_as_the_package():
    (scripts,) = (item for item in yaml.safe_load_all(MANIFEST.read_text()) if item["kind"] == "ConfigMap")
    assert scripts["data"]["suspension.py"] == inspect.getsource(suspension)


@pytest.mark.parametrize("text", ["", "12", "h", "12H", "1h30", "1e3s", "infh", "31d", "9" * 62 + "d"])
def test_invalid_patience(text):
    assert suspension.parse_patience(text) is None


def test_patience_is_the_sum_of_its_terms_and_always_bounded():
    rng = random.Random(0)
    for _ in range(2000):
        days, hours, minutes, seconds = (rng.randrange(100) / 4 for _ in range(4))
        expected = ((days * 24 + hours) * 60 + minutes) * 60 + seconds
        assert suspension.parse_patience(f"{days:g}d{hours:g}h{minutes:g}m{seconds:g}s") == expected
        noise = "".join(rng.choices("0199.-_smhde", k=rng.randrange(8)))
        assert 0 <= (suspension.parse_patience(noise) or 0) <= 30 * 86_400


@pytest.mark.parametrize(
    ("since", "labels", "held"),
    [("00:01", {}, True), ("05:00", {}, False), ("00:01", {suspension.RESUMED: "true"}, False)],
)
def test_later_suspension_is_recognized_on_servers_that_clear_the_start_time(since, labels, held):
    # https://github.com/kubernetes/enhancements/pull/5678
    meta = {"creationTimestamp": "2026-01-01T00:00:00Z", "generation": 3, "labels": {PATIENCE: "1h"} | labels}
    condition = {"type": "Suspended", "status": "True", "lastTransitionTime": f"2026-01-01T00:{since}Z"}
    assert suspension.is_held({"metadata": meta, "status": {"conditions": [condition]}, **SUSPEND}) is held


def test_job_is_held_queued_running_and_finished(scheduler, team):
    submit(team, "train", "1h30m", "1500m", parallelism=5, completions=2, activeDeadlineSeconds=900)
    job = read(scheduler, team)["train"]
    assert (job.state, job.size, job.limit, job.deadline - job.submit) == (JobState.HELD, 3, 900, 5400)
    assert scheduler.release([job]) == {}
    eventually(lambda: len(pods_of(team, "train")) == 2)
    await_status(team, "train", "startTime")
    still_pending = time.time()
    queued = read(scheduler, team)["train"]
    assert (queued.state, queued.start) == (JobState.QUEUED, math.inf)
    start(team, "train")
    await_status(team, "train", "ready")
    running = read(scheduler, team)["train"]
    assert (running.state, running.end) == (JobState.RUNNING, math.inf)
    assert still_pending <= running.start <= time.time()
    finish(team, "train")
    await_status(team, "train", "completionTime")
    done = read(scheduler, team)["train"]
    assert (done.id, done.state, done.deadline) == (job.id, JobState.FINISHED, job.deadline)
    assert done.start == min(running.start, done.end)


def test_job_that_is_suspended_again_keeps_its_deadline_and_counts_once(scheduler, team):
    history = History()

    def poll() -> Job:
        listing = scheduler.read()
        history.add_listing(listing, time.time())
        return next(job for job in listing.jobs if job.team == team.name)

    submit(team, "train")
    held = poll()
    assert scheduler.release([held]) == {}
    history.add_release(held, time.time(), shadow=False)
    for _ in range(2):  # before its start, and while it runs
        team.patch("jobs/train", SUSPEND)
        eventually(lambda: not team.get("jobs/train")["status"].get("active"))
        assert poll().state is JobState.PAUSED
        time.sleep(2)
        team.patch("jobs/train", {"spec": {"suspend": False}})
        await_status(team, "train", "active")
        start(team, "train")
        await_status(team, "train", "ready")
        assert poll().state is JobState.RUNNING
        time.sleep(2)
    finish(team, "train")
    await_status(team, "train", "completionTime")
    poll()
    (done,) = history.finished[history.finished["deadline"] == held.deadline]
    assert done["submit"] == held.submit
    assert done["end"] < time.time() - 2


def submit_jobs_of_others(scheduler: KubernetesScheduler, team: Team) -> None:
    """Create Jobs that would be overdue if they were held."""
    submit(team, "paused-after-release", "0s")
    assert scheduler.release([read(scheduler, team)["paused-after-release"]]) == {}
    team.patch("jobs/paused-after-release", SUSPEND)
    submit(team, "paused-after-start", "0s", suspend=False)
    await_status(team, "paused-after-start", "startTime")
    team.patch("jobs/paused-after-start", SUSPEND)
    await_status(team, "paused-after-start", "conditions")
    submit(team, "running", "0s", suspend=False)
    start(team, "running")
    parent = submit(team, "unmarked", None, suspend=True)
    submit(team, "child", "0s", meta=controlled_by(parent))
    submit(team, "kueue", meta={"labels": {PATIENCE: "0s"} | QUEUE})
    submit(team, "kueue-annotation", "0s", meta={"annotations": QUEUE})
    submit(team, "managed", "0s", managedBy="example.com/controller")


def submit_overdue_jobs(team: Team) -> None:
    submit(team, "indexed", "0s", completionMode="Indexed", completions=4, parallelism=3)
    submit(team, "unreadable", "tomorrow")
    submit(team, "empty", "")
    submit(team, "odd.notes", "0s", meta={"annotations": {"note": '<a href="x">&é\n\u2028/$(y)'}})
    submit(team, "copy", meta={"labels": {PATIENCE: "0s", suspension.RESUMED: "true"}})
    created = submit(team, "edited", "0s")["metadata"]["creationTimestamp"]
    on_time = {"type": "Suspended", "status": "True", "lastTransitionTime": created}  # even under load
    await_status(team, "edited", "conditions")
    team.patch("jobs/edited/status", {"status": {"conditions": [on_time]}})
    team.patch("jobs/edited", {"spec": {"parallelism": 2}})
    template = {
        "metadata": {"labels": {PATIENCE: "0s"}},
        "spec": {"suspend": True, "template": {"spec": pod_spec(1)}},
    }
    team.create("cronjobs", "yearly", {"schedule": "@yearly", "jobTemplate": template})
    team.patch("cronjobs/yearly/status", {"status": {"lastScheduleTime": "2020-01-01T00:00:00Z"}})
    eventually(lambda: any(name.startswith("yearly") for name in suspended(team)))  # the missed run


@pytest.mark.parametrize("resumer", ["deploy", "cronjob"])
def test_overdue_jobs_are_resumed_and_nothing_else_changes(resumer, scheduler, team):
    submit_jobs_of_others(scheduler, team)
    submit(team, "patient", "12h")
    others = contents(team)
    submit_overdue_jobs(team)
    expected = contents(team)
    for name in expected.keys() - others:
        expected[name]["suspend"] = False
        expected[name]["labels"][suspension.RESUMED] = "true"
    if resumer == "deploy":
        listed = {
            name: job for name, job in read(scheduler, team).items() if job.state is not JobState.PAUSED
        }
        assert listed.keys() & others == {"patient", "running"}
        assert scheduler.release([listed["running"]]).keys() == {listed["running"].id}
        assert scheduler.release([job for job in listed.values() if job.deadline <= time.time()]) == {}
    else:
        process = run_cronjob(team.plane)
        assert (process.returncode, process.stderr) == (0, "")
        assert process.stdout.count(team.name) == len(expected) - len(others)
    assert contents(team) == expected
    eventually(lambda: len(pods_of(team, "indexed")) == 3)
    assert [pod["metadata"].get("deletionTimestamp") for pod in pods_of(team, "running")] == [None]


def test_job_that_changed_since_the_read_is_untouched(scheduler, team):
    edits = {
        "unmarked": {"metadata": {"labels": {PATIENCE: None}}},
        "queued": {"metadata": {"labels": QUEUE}},
        "adopted": {"metadata": controlled_by(submit(team, "new-status"))},
        "paused": {"spec": {"suspend": False}},
    }
    for name in (*edits, "deleted", "replaced"):
        submit(team, name)
    held = read(scheduler, team)
    for name, edit in edits.items():
        team.patch(f"jobs/{name}", edit)
    team.patch("jobs/paused", SUSPEND)
    team.patch("jobs/new-status/status", {"status": {"conditions": [{"type": "Seen", "status": "True"}]}})
    for name in ("deleted", "replaced"):
        team.plane.request("DELETE", team.path(f"jobs/{name}?propagationPolicy=Background"))
    submit(team, "replaced")
    failures = scheduler.release(list(held.values()))
    assert [name for name, job in held.items() if job.id not in failures] == ["new-status"]
    assert suspended(team) == {*edits, "replaced"}


def test_job_that_cannot_be_resumed_does_not_block_the_others(scheduler, team):
    submit(team, "a-locked", "0s")
    rule = {"apiGroups": ["batch"], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["jobs"]}
    specs = {
        "validatingadmissionpolicies": {
            "matchConstraints": {"resourceRules": [rule | {"resourceNames": ["a-locked"]}]},
            "validations": [{"expression": "false", "reason": "Forbidden", "message": "frozen"}],
        },
        "validatingadmissionpolicybindings": {"policyName": team.name, "validationActions": ["Deny"]},
    }
    group = "/apis/admissionregistration.k8s.io/v1"
    for kind, spec in specs.items():
        team.plane.request("POST", f"{group}/{kind}", {"metadata": {"name": team.name}, "spec": spec})
    eventually(lambda: not team.plane.request("PATCH", team.path("jobs/a-locked"), SUSPEND, (403,)))
    submit(team, "for-deploy")
    (cause,) = scheduler.release(list(read(scheduler, team).values())).values()
    submit(team, "for-cronjob", "0s")
    process = run_cronjob(team.plane)
    for kind in specs:
        team.plane.request("DELETE", f"{group}/{kind}/{team.name}")
    assert "frozen" in cause
    assert "frozen" in process.stderr
    assert (process.returncode, suspended(team)) == (1, {"a-locked"})


def test_release_stops_at_its_deadline(scheduler, team, monkeypatch):
    submit(team, "late")
    monkeypatch.setattr(jobs, "RELEASE_SECONDS", 0.0)
    assert len(scheduler.release([read(scheduler, team)["late"]])) == 1
    assert suspended(team) == {"late"}


def test_odd_jobs_have_a_size_and_a_bad_patience_is_reported_once(scheduler, team, caplog):
    submit(team, "no-requests", "soon", {})
    submit(team, "absurd", requests="1e300")
    submit(team, "no-pods", requests=2, parallelism=0)
    for _ in range(2):
        sizes = {name: job.size for name, job in read(scheduler, team).items()}
        assert sizes == {"no-requests": 0.1, "absurd": 0.1, "no-pods": 2}
    assert caplog.text.count("'soon'") == 1


def test_cluster_with_gpus_is_measured_in_gpus(team):
    submit(team, "train", requests={"cpu": "16", "nvidia.com/gpu": "2"})
    node = {"metadata": {"name": team.name}, "status": {"allocatable": {"cpu": "64", "nvidia.com/gpu": "8"}}}
    team.plane.request("POST", "/api/v1/nodes", node)
    try:
        with closing(KubernetesScheduler("")) as scheduler:
            assert (scheduler.unit, scheduler.read().capacity) == ("GPUs", 8)
            assert read(scheduler, team)["train"].size == 2
    finally:
        team.plane.request("DELETE", f"/api/v1/nodes/{team.name}")


def test_jobs_are_read_in_one_request_unless_the_response_is_too_large(scheduler, team, monkeypatch):
    for index in range(6):
        submit(team, f"job-{index}", meta={"annotations": {"padding": "x" * 100_000}})
    for module in (api, jobs):
        monkeypatch.setattr(module, "PAGE", 2)
    with team.plane.audit(f"{ACCOUNTS}:deploy") as events:
        whole = read(scheduler, team)
    assert len(whole) == 6
    assert len(events) <= 2  # nodes and Jobs
    monkeypatch.setattr(http_client, "MAX_RESPONSE_BYTES", 300_000)
    assert read(scheduler, team) == whole


def test_start_warns_unless_the_cronjob_works(team, caplog, monkeypatch):
    def warnings(last_success: str, *, suspend: bool = False) -> str:
        team.plane.request("PATCH", CRONJOB, {"spec": {"suspend": suspend}})
        team.plane.request("PATCH", f"{CRONJOB}/status", {"status": {"lastSuccessfulTime": last_success}})
        caplog.clear()
        KubernetesScheduler("")
        return caplog.text

    now = datetime.now(UTC).isoformat()
    assert "is suspended" in warnings(now, suspend=True)
    assert "since 2020" in warnings("2020-01-01T00:00:00Z")
    assert warnings(now) == ""
    monkeypatch.setattr(jobs, "CRONJOB", (team.name, "resume-overdue"))
    assert "is missing" in warnings(now)


def test_start_checks_the_permissions_and_shadow_needs_only_reading(team, tmp_path, monkeypatch):
    def log_in(secret: str) -> None:
        monkeypatch.setenv("KUBECONFIG", kubeconfig(team.plane, tmp_path / "config", {"token": secret}))

    log_in(token(team.plane, "default", team.name))
    with pytest.raises(ConfigurationError, match=r"cannot list.*kubernetes-jobs\.yaml"):
        KubernetesScheduler("", shadow=True)
    log_in(account_token(team.plane))  # the quota plant's account may only list Jobs
    with pytest.raises(ConfigurationError, match=r"cannot patch.*kubernetes-jobs\.yaml"):
        KubernetesScheduler("")
    submit(team, "train")
    with closing(KubernetesScheduler("", shadow=True)) as scheduler:
        assert read(scheduler, team).keys() == {"train"}


def test_accounts_have_exactly_the_permissions_that_they_use(team):
    def rights(account: str, namespace: str) -> set[str]:
        table = team.plane.kubectl(
            "auth", "can-i", "--list", "-n", namespace, "--as", f"{ACCOUNTS}:{account}"
        )
        return {" ".join(row.split()) for row in table.splitlines()}

    resuming = {"jobs.batch [] [] [list patch]"}
    reading = {"nodes [] [] [list]", "cronjobs.batch [] [resume-overdue] [get]"}
    for namespace in (team.name, NAMESPACE):
        everybody = rights("default", namespace)
        assert rights("resume-overdue", namespace) - everybody == resuming
        assert rights("deploy", namespace) - everybody == resuming | reading
