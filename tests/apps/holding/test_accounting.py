"""Which jobs a deployment counts, and in which unit."""

import math
import time
from contextlib import closing, nullcontext
from dataclasses import replace
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest

from camac_dra.apps.holding.deployment import deploy
from camac_dra.apps.holding.deployment.controller import NO_GPUS, Controller
from camac_dra.apps.holding.deployment.history import History
from camac_dra.apps.holding.deployment.report import Report
from camac_dra.apps.holding.schedulers import kubernetes_jobs
from camac_dra.apps.holding.schedulers.kubernetes_jobs import CRONJOB, KubernetesScheduler
from camac_dra.apps.holding.schedulers.scheduler import CPUS, GPUS, JobState, Listing
from camac_dra.apps.holding.schedulers.squeue import collect_jobs
from camac_dra.apps.holding.schedulers.suspension import PATIENCE, RESUMED
from camac_dra.tables.prices.options import PriceOptions
from camac_dra.utils.errors import ConfigurationError
from tests.apps.holding.fakes import FALLING, HOUR, FakeScheduler, decide_here, held_job, write_falling_prices
from tests.apps.holding.test_controller import at, released, results
from tests.apps.holding.test_squeue import HELD
from tests.coordination.small_plants import serving

REASONS = "Resources QOSMaxGRESPerUser AssocGrpCpuLimit Licenses PartitionDown JobArrayTaskLimit Unheard"


def stamp(hour: float) -> str:
    return f"{at(hour):.0f}"


def follow(changes_by_hour: dict[int, dict[str, str]]) -> History:
    """Return the history of a Slurm job with 12 hours of patience, which is released in hour 3."""
    row = HELD._replace(SubmitTime=stamp(0), EligibleTime=stamp(12))
    history = History()
    for hour, changes in ({3: {}} | changes_by_hour).items():
        jobs = [job for job, _ in collect_jobs([row._replace(**changes)], at(hour), None)]
        Controller(FakeScheduler(*jobs), history).step(at(hour), FALLING, decide_here)
        row = row._replace(EligibleTime=stamp(3))
    return history


@pytest.mark.parametrize(
    "wait",
    [
        *({"Reason": reason} for reason in REASONS.split()),
        {"PriorityLong": "0"},
        {"Dependency": "singleton(unfulfilled)"},
        {"State": "RESV_DEL_HOLD"},
    ],
    ids=str,
)
def test_a_late_start_counts_whatever_the_job_waited_for(wait):
    ended = {"State": "COMPLETED", "StartTime": stamp(14), "EndTime": stamp(15)}
    expected = {"finished_jobs": 1, "on_time_after": 0.0, "added_wait_seconds": 3 * HOUR}
    assert results(follow({4: wait, 13: wait, 15: ended})).items() >= expected.items()


def test_a_suspended_job_counts_once_with_its_elapsed_time():
    running = {"State": "RUNNING", "StartTime": stamp(3)}
    ended = running | {"State": "COMPLETED", "EndTime": stamp(9), "TimeUsed": "2:00:00"}
    history = follow({4: running, 5: {"State": "SUSPENDED"}, 9: ended})
    assert history.finished[["submit", "start", "end"]].tolist() == [(at(0), at(3), at(5))]


@pytest.mark.parametrize(
    ("changes", "overdue", "abandoned"),
    [
        ({11: {}}, 0, 0),
        ({11: {}, 13: {"State": "CANCELLED"}}, 0, 0),
        ({13: {}, 14: {}}, 1, 0),
        ({13: {"Reason": "PartitionDown"}}, 1, 0),
        ({13: {}, 14: {"State": "CANCELLED"}, 15: {"State": "CANCELLED"}}, 0, 1),
        ({13: {}, 14: {"State": "RUNNING", "StartTime": stamp(14)}}, 0, 0),
    ],
)
def test_jobs_that_miss_their_deadline_without_starting_are_reported(changes, overdue, abandoned):
    report = Report(False, 0.5, "")
    report.update(follow(changes))
    assert report.to_dict().items() >= {"overdue_jobs": overdue, "abandoned_jobs": abandoned}.items()
    for text in (report.text(), report.page().text()):
        assert ("missed their deadline" in " ".join(text.split())) == bool(overdue or abandoned)


def test_overdue_tasks_are_counted_across_restarts_unless_they_are_unmarked(tmp_path):
    array = held_job("a", state=JobState.QUEUED, tasks=3)
    unmarked = held_job("b", state=JobState.QUEUED, deadline=math.inf)
    for hour, jobs, counts in [(13, [array, unmarked], (3, 0)), (14, [], (0, 3)), (15, [], (0, 3))]:
        history = History.load(tmp_path / "history", "me")
        history.add_listing(Listing(jobs, 8), at(hour))
        history.save(tmp_path / "history", "me")
        assert (results(history)["overdue_jobs"], results(history)["abandoned_jobs"]) == counts


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stages", "runs", "on_time"),
    [
        ("QSSSSSSSSSSSSSRRC", [(14, 16)], 0.0),
        ("QRRRSSSSSSSSSSRRC", [(1, 6)], 1.0),
        ("QRRRSSSSSSSSSS--", [(1, 4)], 1.0),
    ],
)
def test_a_suspended_kubernetes_job_counts_once_with_its_elapsed_time(monkeypatch, stages, runs, on_time):
    """Each letter is an hour: queued, suspended, running, complete, or deleted."""

    def date(hour):
        return datetime.fromtimestamp(at(hour), UTC).isoformat()

    def answer(request):
        meta = {"namespace": "maps", "name": "run", "uid": "a", "generation": 2, "creationTimestamp": date(0)}
        meta["labels"] = {PATIENCE: "12h", RESUMED: "true"}
        status = {"startTime": date(hour), "ready": 1} if stage == "R" else {}
        if stage == "C":
            status["conditions"] = [{"type": "Complete", "status": "True", "lastTransitionTime": date(hour)}]
        spec = {"suspend": stage == "S", "template": {"spec": {"containers": []}}}
        is_listed = "/jobs" in request.path and stage != "-"
        items = [{"metadata": meta, "spec": spec, "status": status}] if is_listed else []
        code = 404 if "/cronjobs" in request.path else 200
        request.reply({"metadata": {"resourceVersion": "1"}, "items": items}, code)

    history, hour, stage = History(), 0, "Q"
    monkeypatch.setattr(kubernetes_jobs, "time", Mock(time=lambda: at(hour)))
    with serving(answer) as url, closing(KubernetesScheduler(url, shadow=True)) as scheduler:
        for hour in range(len(stages)):
            stage = stages[hour]
            history.add_listing(scheduler.read(), at(hour))
    assert history.finished[["start", "end"]].tolist() == [(at(start), at(end)) for start, end in runs]
    assert results(history)["on_time_after"] == on_time


def test_a_pause_during_the_hold_is_no_added_wait():
    history = History()
    for hour, state in enumerate([JobState.HELD, JobState.PAUSED, JobState.PAUSED, JobState.HELD]):
        history.add_listing(Listing([held_job("a", state=state)], 8), at(hour))
    assert history.listed["a"].submit == at(2)


def test_a_job_without_gpus_is_neither_held_nor_counted():
    scheduler, history = FakeScheduler(held_job("a", size=0), held_job("b", state=JobState.PAUSED)), History()
    controller = Controller(scheduler, history)
    assert released(controller.step(at(0), FALLING, decide_here)) == {"a": NO_GPUS}
    scheduler.change("a", JobState.FINISHED, start=at(0), end=at(1))
    controller.step(at(1), FALLING, decide_here)
    assert not len(history.finished)


def test_kubernetes_counts_gpus_without_gpu_nodes_and_omits_its_own_cronjob():
    def job(namespace, requests):
        meta = {
            "namespace": namespace,
            "name": "run",
            "uid": namespace,
            "creationTimestamp": "2025-01-01T00:00:00Z",
        }
        meta["ownerReferences"] = [{"kind": "CronJob", "name": CRONJOB[1]}]
        pod = {"containers": [{"resources": {"requests": requests}}]}
        return {"metadata": meta, "spec": {"template": {"spec": pod}}, "status": {}}

    def answer(request):
        items = jobs if "/jobs" in request.path else []
        status = 404 if "/cronjobs" in request.path else 200
        request.reply({"metadata": {"resourceVersion": "1"}, "items": items}, status)

    jobs = [job(CRONJOB[0], {}), job("maps", {"cpu": "32", "nvidia.com/gpu": "2"}), job("ads", {"cpu": "4"})]
    with serving(answer) as url, closing(KubernetesScheduler(url, shadow=True)) as scheduler:
        assert {job.team: job.size for job in scheduler.read().jobs} == {"maps": 2, "ads": 0}
        scheduler.unit = CPUS
        assert {job.team: job.size for job in scheduler.read().jobs} == {"maps": 32, "ads": 4}


@pytest.mark.slow
@pytest.mark.parametrize("plant", ["slurm:", "kubernetes-jobs:"])
@pytest.mark.parametrize("earlier_version", [False, True])
def test_a_log_folder_keeps_its_unit(tmp_path, monkeypatch, plant, earlier_version):
    scheduler = FakeScheduler()
    monkeypatch.setattr(deploy, "open_scheduler", Mock(return_value=scheduler))
    monkeypatch.setattr(deploy, "ray_session", lambda *_: nullcontext())
    monkeypatch.setattr(deploy, "Agents", Mock())
    if earlier_version:
        save = History.save
        monkeypatch.setattr(History, "save", lambda self, *rest: save(replace(self, unit=None), *rest))
        scheduler.jobs["a"] = held_job("a", state=JobState.FINISHED, start=at(0), end=time.time() + HOUR)
    prices = PriceOptions(str(write_falling_prices(tmp_path / "prices.csv")))
    request = deploy.HoldingRequest(plant, prices, steps=1, log=str(tmp_path / "log"))
    for unit in ("cpu", None):
        scheduler.unit = GPUS
        report, _ = deploy.hold_jobs(replace(request, unit=unit), print)
        assert (scheduler.unit, report.unit) == (CPUS, "price x CPUs x hours")
    scheduler.jobs["b"] = held_job("b")
    with pytest.raises(ConfigurationError, match="counts CPUs, not GPUs"):
        deploy.hold_jobs(replace(request, unit="gpu"), print)
    assert scheduler.writes == 0
