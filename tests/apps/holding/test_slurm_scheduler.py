"""`SlurmScheduler` on a real Slurm with accounting."""

import math
import os
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest

from camac_dra.apps.holding.schedulers import slurm as module
from camac_dra.apps.holding.schedulers.scheduler import Job, JobState
from camac_dra.apps.holding.schedulers.slurm import SlurmScheduler
from camac_dra.utils.errors import ConfigurationError, PlantError
from tests.apps.holding.test_squeue import LINE
from tests.real_kubernetes import eventually
from tests.real_slurm import CAN_WAIT, CPUS, GPUS, OPERATOR, Slurm, slurm_cluster

pwd = pytest.importorskip("pwd")


@contextmanager
def logged_in(user: str) -> Iterator[None]:
    uid = pwd.getpwnam(user).pw_uid
    os.setresuid(uid, uid, 0)
    try:
        yield
    finally:
        os.setresuid(0, 0, 0)


def listed(scheduler: SlurmScheduler, state: JobState = JobState.HELD) -> list[Job]:
    return [job for job in scheduler.read().jobs if job.state is state]


def release_all(scheduler: SlurmScheduler) -> list[Job]:
    jobs = listed(scheduler)
    assert scheduler.release(jobs) == {}
    assert not listed(scheduler)
    return jobs


def field(slurm: Slurm, number: str, name: str) -> str:
    return slurm.run("squeue", "--noheader", "--array", f"--jobs={number}", f"--Format={name}:0").strip()


def test_a_job_is_held_then_queued_then_runs_and_finishes(slurm: Slurm) -> None:
    blocker = slurm.submit(f"-c{CPUS}")
    eventually(lambda: field(slurm, blocker, "State") == "RUNNING")
    number = slurm.submit(*CAN_WAIT, "-c4", "--time=1-2", "-Jfold", user="games")
    scheduler = SlurmScheduler("")
    assert scheduler.read().capacity == CPUS
    [job] = release_all(scheduler)
    assert (job.name, job.team, job.size, job.limit, job.start) == ("fold", "biology", 4, 93600, math.inf)
    assert listed(scheduler, JobState.QUEUED) == [replace(job, state=JobState.QUEUED, deadline=math.inf)]
    slurm.run("scancel", blocker)
    [running] = eventually(lambda: [new for new in listed(scheduler, JobState.RUNNING) if new.id == job.id])
    eventually(lambda: time.time() > running.start + 1.1)
    slurm.run("scancel", number)
    [ended] = [new for new in listed(scheduler, JobState.FINISHED) if new.id == job.id]
    assert job.submit <= running.start == ended.start < ended.end < running.end
    assert ended.size == 4


def test_other_jobs_keep_their_begin_time(slurm: Slurm) -> None:
    running, requeued = slurm.submit("--comment=can-wait"), slurm.submit("--comment=can-wait")
    eventually(lambda: field(slurm, f"{running},{requeued}", "State").split() == ["RUNNING"] * 2)
    slurm.run("scontrol", "requeue", requeued)
    eventually(lambda: field(slurm, requeued, "State") == "PENDING")
    held_by_admin = slurm.submit(*CAN_WAIT, user="games")
    slurm.run("scontrol", "hold", held_by_admin)
    numbers = [
        running,
        requeued,
        held_by_admin,
        slurm.submit(*CAN_WAIT, "--hold", user="games"),
        slurm.submit(*CAN_WAIT, f"--dependency=afterany:{running}", "-Jchild"),
        slurm.submit("--begin=now+12hours"),
        slurm.submit(*CAN_WAIT, "--comment=can-wait-not"),
        slurm.submit(*CAN_WAIT, ":", "--comment=urgent"),
    ]
    before = [field(slurm, number, "EligibleTime") for number in numbers]
    scheduler = SlurmScheduler("")
    assert not listed(scheduler)
    assert scheduler.release([job for job in scheduler.read().jobs if job.name != "child"]) == {}
    assert [field(slurm, number, "EligibleTime") for number in numbers] == before
    slurm.run("scancel", running)
    assert [job.name for job in eventually(lambda: listed(scheduler))] == ["child"]


def test_a_released_job_keeps_its_dependency(slurm: Slurm) -> None:
    parent = slurm.submit()
    child = slurm.submit(*CAN_WAIT, f"--dependency=afterany:{parent}")
    eventually(lambda: field(slurm, parent, "State") == "RUNNING")
    scheduler = SlurmScheduler("")
    assert scheduler.release(listed(scheduler, JobState.BLOCKED)) == {}
    eventually(lambda: field(slurm, child, "Reason") == "Dependency")
    slurm.run("scancel", parent)
    eventually(lambda: field(slurm, child, "State") == "RUNNING")


def test_an_array_keeps_its_throttle_and_its_changed_tasks(slurm: Slurm) -> None:
    number = slurm.submit(*CAN_WAIT, "--array=0-8,20-200:2%2", "-c3")
    begin = field(slurm, f"{number}_0", "EligibleTime")
    slurm.run("scontrol", "hold", f"{number}_3")
    slurm.run("scontrol", "update", f"JobId={number}_5", "Comment=later")
    scheduler = SlurmScheduler("")
    [array] = release_all(scheduler)
    assert (array.tasks, array.size, array.array) == (98, 3, None)
    assert [field(slurm, f"{number}_{task}", "EligibleTime") for task in (3, 5)] == [begin] * 2
    eventually(lambda: field(slurm, f"{number}_200", "Reason") == "JobArrayTaskLimit")
    assert [(job.array, job.tasks) for job in listed(scheduler, JobState.RUNNING)] == [(array.id, 1)] * 2


def test_a_heterogeneous_job_is_released_whole(slurm: Slurm) -> None:
    slurm.submit(*CAN_WAIT, "-n2", ":", "-n3")
    scheduler = SlurmScheduler("")
    [job] = release_all(scheduler)
    assert (job.size, job.tasks) == (5, 1)
    assert job.id in {new.id for new in scheduler.read().jobs}


def test_names_and_comments_stay_text(slurm: Slurm) -> None:
    texts = ["\na|b\r\n", f"x|\n{LINE}|\n", "$(false); '\" %i \x1b[2J", "caf\udce9", "名" * 300, "can-wait\n"]
    for text in texts:
        slurm.submit(*CAN_WAIT, f"--job-name={text}")
        slurm.submit(*CAN_WAIT, f"--comment={text}")
    names = [job.name for job in release_all(SlurmScheduler(""))]
    assert sorted(names) == sorted(text.replace("\udce9", "\ufffd") for text in texts)


def test_the_users_defaults_change_nothing(slurm: Slurm) -> None:
    slurm.submit(*CAN_WAIT, "--array=1,4,9,16,25")
    expected = SlurmScheduler("").read()
    defaults = {
        "SQUEUE_FORMAT": "%i",
        "SQUEUE_USERS": "nobody",
        "SINFO_PARTITION": "other",
        "SLURM_CLUSTERS": "test",
        "SLURM_BITSTR_LEN": "4",
        "SLURM_TIME_FORMAT": "relative",
        "TZ": "NPT-5:45",
    }
    with patch.dict(os.environ, defaults):
        scheduler = SlurmScheduler("")
        assert scheduler.read().capacity == CPUS
        [job] = release_all(scheduler)
    assert job in expected.jobs
    assert job.deadline - job.submit == pytest.approx(12 * 3600, abs=120)


def test_users_release_their_own_jobs_and_operators_all(slurm: Slurm) -> None:
    for user in ("nobody", "daemon", "games"):
        slurm.submit(*CAN_WAIT, user=user)
    slurm.submit("-Jload", user="games")
    with logged_in("nobody"):
        scheduler = SlurmScheduler("")
        assert [job.team for job in release_all(scheduler)] == ["nobody"]
        assert "load" in {job.name for job in scheduler.read().jobs}
    with logged_in("games"):
        assert [job.team for job in listed(SlurmScheduler(""))] == ["biology"]
    with logged_in(OPERATOR):
        assert {job.team for job in release_all(SlurmScheduler(""))} == {"physics", "biology"}


def test_changes_since_the_read_fail_only_the_jobs_that_stay_held(slurm: Slurm) -> None:
    cancelled, paused, _ = (slurm.submit(*CAN_WAIT, user="games") for _ in range(3))
    slurm.submit(*CAN_WAIT, user="daemon")
    scheduler = SlurmScheduler("")
    jobs = listed(scheduler)
    slurm.run("scancel", cancelled)
    slurm.run("scontrol", "hold", paused, user="games")
    with logged_in("games"):  # as if an operator had lost the rights
        failures = scheduler.release(jobs)
    [refused] = listed(scheduler)
    assert (refused.team, list(failures)) == ("physics", [refused.id])
    assert field(slurm, paused, "Reason") == "JobHeldUser"


def test_overdue_jobs_and_shadow_cause_no_write(slurm: Slurm) -> None:
    slurm.submit(*CAN_WAIT)
    scheduler = SlurmScheduler("")
    [job] = listed(scheduler)
    assert scheduler.release([replace(job, deadline=job.submit)]) == {}
    with pytest.raises(PlantError, match="--shadow"):
        SlurmScheduler("", shadow=True).release([job])
    assert listed(scheduler) == [job]


def test_a_held_job_gains_no_age(slurm: Slurm) -> None:
    number = slurm.submit(*CAN_WAIT)
    eventually(lambda: field(slurm, number, "AccrueTime") != "N/A")
    assert field(slurm, number, "AccrueTime") == field(slurm, number, "EligibleTime")


def test_jobs_share_commands(slurm: Slurm) -> None:
    for _ in range(10):
        slurm.submit(*CAN_WAIT)
    scheduler = SlurmScheduler("")
    with patch.object(subprocess, "run", wraps=subprocess.run) as run:
        scheduler.release(listed(scheduler))
    assert [call.args[0][0] for call in run.call_args_list] == ["squeue", "sinfo", "scontrol"]
    assert not listed(scheduler)


def test_a_target_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="'gpu'"):
        SlurmScheduler("gpu")


@pytest.mark.parametrize(
    ("script", "timeout", "message"),
    [(None, 60, "Cannot run"), ("echo down >&2; exit 1", 60, "down"), ("exec /bin/sleep 60", 0.1, "0.1 s")],
)
def test_a_missing_or_broken_slurm_is_reported(
    script: str | None, timeout: float, message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if script:
        (tmp_path / "scontrol").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "scontrol").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(module, "TIMEOUT", timeout)
    with pytest.raises(ConfigurationError, match=message):
        SlurmScheduler("")


@pytest.fixture
def private_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Fake the commands of a cluster that shows an ordinary user only its configuration and no jobs."""
    denied = "echo 'Access/permission denied' >&2; exit 1"
    config = f'[ "$2" = config ] && echo "ClusterName = main" && exit; {denied}'
    for name, script in {"scontrol": config, "sinfo": denied, "squeue": ""}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(os, "getuid", lambda: 1000)


def test_hidden_nodes_leave_the_capacity_unknown(private_cluster: None) -> None:
    assert SlurmScheduler("").read().capacity == math.inf


@pytest.mark.parametrize("name", ["SLURM_CLUSTERS", "SBATCH_CLUSTERS"])
@pytest.mark.parametrize("value", ["second", "main,second", "all"])
def test_another_cluster_is_refused(private_cluster: None, name: str, value: str) -> None:
    with patch.dict(os.environ, {name: value}), pytest.raises(ConfigurationError, match=f"'main'.*{name}"):
        SlurmScheduler("")


def test_gpu_jobs_have_the_sizes_that_sacct_reports(slurm_session: Slurm, monkeypatch) -> None:
    sizes = {"--gres=gpu": 1, "--gpus=3": 3, "--gpus-per-task=2": 4, "--mem=1": 0}
    with slurm_cluster() as slurm:  # the shared one would list these jobs to later tests
        monkeypatch.setenv("SLURM_CONF", str(slurm.conf))
        assert SlurmScheduler("").read().capacity == GPUS
        for option in sizes:
            slurm.submit(*CAN_WAIT, "-n2", option, f"--job-name={option}")
        assert {job.name: job.size for job in release_all(SlurmScheduler(""))} == sizes
        export = ("sacct", "--allocations", "--parsable2", "--format=JobName,AllocTRES")
        eventually(lambda: slurm.run(*export).count("cpu=") == len(sizes))
        accounted = re.findall(r"(.+)\|.*gres/gpu=(\d+)", slurm.run(*export))
        assert dict(accounted) == {name: str(size) for name, size in sizes.items() if size}
