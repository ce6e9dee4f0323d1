"""The commands ``deploy`` and ``clean``, with real Ray actors and a fake scheduler."""

import csv
import json
import signal
import time
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from camac_dra import run
from camac_dra.apps.holding import schedulers
from camac_dra.apps.holding.deployment import agents, journal
from camac_dra.apps.holding.deployment.controller import NO_ANSWER, STOPPED, Controller
from camac_dra.apps.holding.deployment.history import History
from camac_dra.apps.holding.deployment.report import SHADOW_NOTE
from camac_dra.apps.holding.policy import REASONS, WAIT_COST
from camac_dra.apps.holding.schedulers.scheduler import JobState
from camac_dra.deployment.runtime import ledger
from camac_dra.utils.errors import OutputError
from tests.apps.holding.fakes import (
    FALLING,
    START,
    FakeScheduler,
    decide_here,
    held_job,
    write_falling_prices,
)

DEPLOY = ("deploy", "--plant", "slurm:", "--price", "prices.csv", "--log", "log", "--interval", "0.01")


@pytest.fixture
def scheduler(tmp_path, monkeypatch) -> FakeScheduler:
    now = time.time()
    fake = FakeScheduler(
        held_job("due", now - 60, deadline=now), held_job("waits", now, name='=a,"\n\x1b\udcff')
    )
    monkeypatch.setattr(schedulers, "SCHEDULERS", {"slurm": lambda target, shadow: fake})
    monkeypatch.chdir(tmp_path)
    write_falling_prices(Path("prices.csv"))
    return fake


def logged(column: str) -> list[str]:
    return [row[column] for row in csv.DictReader(Path("log/releases.csv").read_text().splitlines())]


def test_last_step_releases_the_rest_and_reports(ray_cluster, scheduler):
    assert run.main([*DEPLOY, "--steps", "2", "--json", "out.json", "--price_column", "price"]) == 0
    assert logged("name") == ["due", r"""'=a,"\n\x1b\udcff"""]
    first, last = logged("reason")
    assert (first in REASONS, last) == (True, STOPPED)
    results = json.loads(Path("out.json").read_text())
    assert (results["steps"], results["releases"], results["saving"]) == (2, {first: 1, last: 1}, None)
    assert STOPPED in Path("log/report.html").read_text()


def test_shadow_writes_nothing_even_at_the_stop(ray_cluster, scheduler, capsys):
    assert run.main([*DEPLOY, "--steps", "3", "--shadow"]) == 0
    assert (scheduler.writes, logged("action")) == (0, ["would release"])
    assert SHADOW_NOTE in capsys.readouterr().out
    assert run.main([*DEPLOY, "--steps", "1"]) == 2, "a live run must not inherit the would-be saving"


def test_full_log_is_rotated(ray_cluster, scheduler, monkeypatch):
    monkeypatch.setattr(ledger, "MAX_FILE_BYTES", 100)
    monkeypatch.setattr(agents.Agents, "decide", staticmethod(decide_here))
    assert run.main([*DEPLOY, "--steps", "1"]) == 0
    assert logged("job") == ["waits"]
    assert ",due," in Path("log/releases.1.csv").read_text()


def test_wait_cost_reaches_the_agents(ray_cluster, scheduler):
    assert run.main([*DEPLOY, "--steps", "1", "--shadow", "--wait_cost", "100"]) == 0
    assert logged("job") == ["due", "waits"]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_repeated_signal_releases_everything(ray_cluster, scheduler, monkeypatch, number):
    def decide(self, held, outlook):
        signal.raise_signal(number)
        signal.raise_signal(number)
        return decide_here(held, outlook)

    monkeypatch.setattr(agents.Agents, "decide", decide)
    assert run.main(DEPLOY) == 128 + number
    assert logged("reason")[1:] == [STOPPED]


def test_error_releases_everything_even_if_the_disk_is_full(ray_cluster, scheduler, monkeypatch):
    monkeypatch.setattr(agents.Agents, "decide", Mock(side_effect=ZeroDivisionError))
    monkeypatch.setattr(journal.Journal, "add", Mock(side_effect=OutputError("the disk is full")))
    assert run.main(DEPLOY) == OutputError.exit_code
    assert {job.state for job in scheduler.jobs.values()} == {JobState.QUEUED}


def test_loss_of_the_head_node_between_polls_releases_everything(ray_cluster, scheduler, monkeypatch, capsys):
    monkeypatch.setattr(agents.Agents, "decide", staticmethod(decide_here))
    monkeypatch.setattr(agents, "PROBE_SECONDS", 0.0)
    monkeypatch.setattr(agents, "is_head_reachable", lambda: False)
    assert run.main([*DEPLOY[:-1], "60", "--steps", "3"]) != 0
    assert "head node" in capsys.readouterr().err
    assert logged("reason")[1:] == [STOPPED]


def test_outage_at_the_stop_is_an_error(ray_cluster, scheduler, capsys):
    scheduler.is_down = True
    assert run.main([*DEPLOY, "--steps", "2"]) != 0
    assert "`clean`" in capsys.readouterr().err
    assert "the scheduler is down" in Path("log/report.html").read_text()


def test_lost_actor_is_replaced_and_silent_ones_fail_open(ray_cluster, monkeypatch):
    controller = Controller(FakeScheduler(*(held_job(team, team=team) for team in "abc")), History())
    with closing(agents.Agents(WAIT_COST, agents_per_actor=2)) as teams:
        assert teams.decide({}, None) == teams.actors == {}
        assert controller.step(START, FALLING, teams.decide).held == 3
        lost, kept = teams.actors.values()
        lost.__ray_terminate__.remote()
        assert controller.step(START + 60, FALLING, teams.decide).held == 3
        assert (teams.actors[0] is lost, teams.actors[1] is kept) == (False, True)
        for actor in teams.actors.values():
            actor.__ray_call__.remote(lambda host: time.sleep(600))
        monkeypatch.setattr(agents, "ANSWER_SECONDS", 0.0)
        poll = controller.step(START + 120, FALLING, teams.decide)
    assert [release.reason for release in poll.releases] == [NO_ANSWER] * 3


def test_clean_releases_what_it_can(scheduler, capsys):
    scheduler.refused = {"due"}
    assert run.main(["clean", "--plant", "slurm:"]) != 0
    output = capsys.readouterr()
    assert ("job waits" in output.out, "\x1b" in output.out, "job due" in output.err) == (True, False, True)
    scheduler.refused.clear()
    assert run.main(["clean", "--plant", "slurm:"]) == 0
    assert {job.state for job in scheduler.jobs.values()} == {JobState.QUEUED}


@pytest.mark.parametrize(
    "option",
    [
        *(
            "--checkpoint=run",
            "--policy=greedy",
            "--config=fast",
            "--learn",
            "--evict",
            "--trust",
            "--seed=0",
        ),
        *("--quorum=0.5", "--chaos=drop=0.1", "--protocol=none", "--environment.num_agents=3", "--price="),
        *("--interval=0", "--interval=nan", "--steps=0", "--agents_per_actor=0", "--wait_cost=-1"),
        *("--price=missing.csv", "--price_timezone=Mars", "--price_column=nope", "--unit=nodes"),
    ],
)
def test_scheduler_refuses_an_option_before_any_change(scheduler, capsys, option):
    assert run.main([*DEPLOY, "--steps=1", option]) == 2
    assert option.partition("=")[0] in capsys.readouterr().err
    assert (scheduler.reads, Path("log").exists()) == (0, False)


@pytest.mark.parametrize("option", ["--wait_cost", "--price_column", "--price_forecast"])
def test_other_plants_refuse_a_schedulers_options(capsys, option):
    assert run.main(["deploy", "--policy", "greedy", option, "0"]) == 2
    assert f"{option}: applies only" in capsys.readouterr().err
