"""The deployment on a real Slurm and a real Kubernetes API: it follows the replay, and it fails open."""

import importlib
import subprocess
import sys
from contextlib import closing, suppress

import numpy as np
import pytest

from camac_dra import run
from camac_dra.apps.holding.deployment.controller import Controller
from camac_dra.apps.holding.deployment.history import History
from camac_dra.apps.holding.deployment.report import measure
from camac_dra.apps.holding.effect import Effect
from camac_dra.apps.holding.jobs import job_records
from camac_dra.apps.holding.prices import HourlyPrices
from camac_dra.apps.holding.replay import Holder, replay
from camac_dra.apps.holding.schedulers import open_scheduler
from camac_dra.apps.holding.schedulers.scheduler import CPUS, JobState
from tests.apps.holding import kubernetes_jobs
from tests.apps.holding.fakes import HOUR, START, decide_here, write_falling_prices
from tests.apps.holding.real_clusters import SIZE, SLOTS, FastMotion, KubernetesUsers, SlurmUsers
from tests.real_kubernetes import eventually

PAST = 14 * 24  # hours of prices before the day
JOBS = 40


@pytest.fixture
def kubernetes_users(kubernetes, monkeypatch):
    monkeypatch.setenv("KUBECONFIG", kubernetes_jobs.install(kubernetes))
    users = KubernetesUsers(kubernetes)
    yield users
    for team in users.teams.values():
        team.remove()


def test_day_on_slurm_follows_the_replay(slurm):
    check_day(SlurmUsers(slurm))


def test_day_on_kubernetes_follows_the_replay(kubernetes_users):
    check_day(kubernetes_users)


def test_slurm_fails_open(slurm, tmp_path):
    check_failures(SlurmUsers(slurm), tmp_path)


def test_kubernetes_fails_open(kubernetes_users, tmp_path):
    check_failures(kubernetes_users, tmp_path)


def check_day(users) -> None:
    rng = np.random.default_rng(0)
    hours = np.arange(PAST + 48)
    values = 300 + 150 * np.cos(hours * np.pi / 12) + rng.normal(0, 10, len(hours))
    prices = HourlyPrices(START - PAST * HOUR, values)
    submit = START + HOUR * np.sort(rng.integers(0, 9, JOBS))
    runtime = HOUR * rng.integers(1, 4, JOBS)
    jobs = job_records(
        team=rng.integers(0, 2, JOBS),
        size=SIZE,
        limit=runtime + HOUR * rng.integers(0, 2, JOBS),
        submit=submit,
        deadline=submit + HOUR * rng.choice([9, 12, 15], JOBS),
    )
    expected = replay(jobs, runtime, SLOTS * SIZE, Holder(START, prices.forecasts(PAST, len(hours))))
    assert np.mean(expected["release"] > submit) > 0.3, "jobs are held"
    assert np.mean(expected["start"] > expected["release"]) > 0.2, "jobs queue"

    history = History()
    with closing(open_scheduler(users.plant)) as scheduler:
        scheduler.unit = CPUS
        releases = run_day(users, FastMotion(scheduler), history, jobs, runtime, prices)

    agreement = np.mean(releases == np.ceil(expected["release"] / HOUR) * HOUR)
    saving = measure(history.finished, history).saving
    replayed_saving = Effect.of(replay(jobs, runtime, SLOTS * SIZE), expected, prices).saving
    print(f"same step: {agreement:.1%}; saving: {saving:.1%}, in the replay {replayed_saving:.1%}")
    assert agreement >= 0.95
    assert len(history.finished) == JOBS
    assert saving == pytest.approx(replayed_saving, rel=0.1)


def run_day(users, cluster: FastMotion, history, jobs, runtime, prices) -> np.ndarray:
    """Poll hourly, let the real scheduler settle in between, and return each job's time of release."""
    controller = Controller(cluster, history)
    rows = {f"{cluster.prefix}{row}": row for row in range(len(jobs))}
    releases = np.full(len(jobs), np.inf)

    def overdue():
        return [
            job
            for job in cluster.jobs(JobState.RUNNING)
            if job.start + runtime[rows[job.name]] <= cluster.now
        ]

    def is_settled():
        states = [job.state for job in cluster.read().jobs]
        is_full = states.count(JobState.RUNNING) == SLOTS
        return len(states) == np.sum(jobs["submit"] <= cluster.now) and (
            is_full or JobState.QUEUED not in states
        )

    for hour in range(24):
        cluster.now = START + hour * HOUR
        ending = overdue()
        for job in ending:
            cluster.let_a_second_pass(job)
            users.finish(job)
        for name, job in zip(rows, jobs, strict=True):
            if job["submit"] == cluster.now:
                users.submit(name, job["team"], job["limit"], job["deadline"] - job["submit"])
        if ending:
            eventually(lambda: not overdue())
        poll = controller.step(
            cluster.now, HourlyPrices(prices.start, prices.values[: PAST + hour + 1]), decide_here
        )
        assert not poll.problems
        releases[[rows[release.job.name] for release in poll.releases]] = cluster.now
        released = cluster.jobs(JobState.QUEUED, JobState.RUNNING)
        queue = [job for job in released if job.state is JobState.QUEUED]
        queue.sort(key=lambda job: (releases[rows[job.name]], rows[job.name]))
        running = len(released) - len(queue)
        for job in queue[: SLOTS - running]:
            users.start(job)
        eventually(is_settled)
    return releases


def check_failures(users, folder) -> None:
    """Take the real command's price away, and then kill it together with its Ray."""
    prices, output = write_falling_prices(folder / "prices.csv"), folder / "output"
    options = ["--plant", users.plant, "--price", prices, "--log", folder, "--interval", "0.5"]
    with closing(open_scheduler(users.plant)) as scheduler, output.open("w") as stream:

        def held():
            return {job.name: job for job in scheduler.read().jobs if job.state is JobState.HELD}

        def wait_until_holding(count):
            eventually(lambda: process.poll() or f"holding {count}\n" in output.read_text(), 300)
            assert process.poll() is None, output.read_text()

        users.submit("unpriced", 0, HOUR, 12 * HOUR)
        process = subprocess.Popen(
            [sys.executable, "-m", "camac_dra.run", "deploy", *options], stdout=stream, stderr=stream
        )
        try:
            wait_until_holding(1)
            prices.rename(folder / "gone")
            eventually(lambda: "the price was missing" in (folder / "releases.csv").read_text())
            assert not held()
            (folder / "gone").rename(prices)
            events = next(folder.glob("events.*"))  # has a price for each poll that had one
            priced_polls = events.read_bytes().count(b"holding/price")
            eventually(lambda: events.read_bytes().count(b"holding/price") > priced_polls)
            users.submit("overdue", 0, HOUR, 12 * HOUR)
            users.submit("patient", 1, HOUR, 12 * HOUR)
            wait_until_holding(2)
        finally:
            kill_with_children(process)
        overdue = held()["overdue"]
        assert overdue.deadline - overdue.submit == pytest.approx(12 * HOUR, abs=60)
        users.run_out_patience(overdue)
        assert list(held()) == ["patient"]
        assert run.main(["clean", "--plant", users.plant]) == 0
        assert not held()


def kill_with_children(process: subprocess.Popen) -> None:
    psutil = importlib.import_module("psutil")  # bundled with Ray
    if process.poll() is None:
        for each in [process, *psutil.Process(process.pid).children(recursive=True)]:
            with suppress(psutil.NoSuchProcess):
                each.kill()
    process.wait(60)
