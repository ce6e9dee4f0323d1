"""Polls of a fake scheduler on a virtual clock, and the saving that they add up to."""

import math
from unittest.mock import Mock

import numpy as np
import pytest

from camac_dra.apps.holding.deployment import history as limits
from camac_dra.apps.holding.deployment.controller import NO_ANSWER, Controller, Poll
from camac_dra.apps.holding.deployment.history import History
from camac_dra.apps.holding.deployment.report import Report
from camac_dra.apps.holding.schedulers.scheduler import JobState, Listing
from camac_dra.coordination.live_price import Fault, NoPrice
from camac_dra.utils.errors import ConfigurationError
from tests.apps.holding.fakes import FALLING, HOUR, START, FakeScheduler, decide_here, held_job, published

STALE = NoPrice(Fault.STALE, "prices.csv is old")


def at(hours: float) -> float:
    return START + hours * HOUR


def released(poll: Poll) -> dict[str, str]:
    return {release.job.id: release.reason for release in poll.releases}


def results(history: History) -> dict:
    report = Report(False, 0.5, "g")
    report.update(history)
    assert report.text().splitlines()[0][:40] in report.page().text()
    return report.to_dict()


@pytest.mark.parametrize("shadow", [False, True])
def test_job_is_released_once_when_the_price_falls(shadow):
    scheduler = FakeScheduler(held_job("a"), held_job("b", state=JobState.QUEUED))
    controller = Controller(scheduler, History(), shadow=shadow)
    polls = [controller.step(at(hour), FALLING, decide_here) for hour in range(5)]
    assert [list(released(poll)) for poll in polls] == [[], [], [], ["a"], []]
    assert (scheduler.reads, scheduler.writes) == (5, 0 if shadow else 1)


def test_outlook_is_made_hourly_and_when_the_price_returns():
    controller = Controller(FakeScheduler(), History())
    decide = Mock(return_value={})
    for hour in (0.25, 0.5, 1.0, 1.25, 1.5, 1.75):
        controller.step(at(hour), STALE if hour == 1.25 else FALLING, decide)
    assert [call.args[1].time for call in decide.mock_calls] == [*map(at, (0.25, 0.25, 1.0, 1.5, 1.5))]


def test_silent_agent_releases_its_team_and_stale_price_everything():
    controller = Controller(FakeScheduler(held_job("a"), held_job("b", team="ads")), History())
    poll = controller.step(START, FALLING, lambda held, outlook: decide_here({"ads": held["ads"]}, outlook))
    assert released(poll) == {"a": NO_ANSWER}
    poll = controller.step(at(0.1), STALE, decide_here)
    assert (released(poll), poll.problems) == ({"b": Fault.STALE.value}, [STALE.message])


def test_outage_and_refusal_are_reported_and_retried():
    scheduler = FakeScheduler(held_job("a"), held_job("b"))
    controller = Controller(scheduler, History())
    scheduler.is_down = True
    assert controller.step(at(3), FALLING, decide_here).problems == ["the scheduler is down"]
    scheduler.is_down, scheduler.refused = False, {"a"}
    poll = controller.step(at(3.1), FALLING, decide_here)
    assert (list(released(poll)), poll.held, len(poll.problems)) == (["b"], 1, 1)
    scheduler.refused.clear()
    assert list(released(controller.step(at(3.2), FALLING, decide_here))) == ["a"]


@pytest.mark.parametrize(("shadow", "start"), [(False, 3), (True, 12)])
def test_saving_of_an_array_is_counted_once_across_restarts(tmp_path, shadow, start):
    scheduler = FakeScheduler(held_job("a", tasks=2))
    for hour in (0, 3, 14, 15):
        if hour == 14:
            scheduler = FakeScheduler(held_job("a_1", array="a"), held_job("a_2", array="a"))
            for key in scheduler.jobs:
                scheduler.change(key, JobState.FINISHED, start=at(start), end=at(start + 1))
        history = History.load(tmp_path / "history", "me")
        Controller(scheduler, history, shadow=shadow).step(at(hour), FALLING, decide_here)
        history.save(tmp_path / "history", "me")
    expected = {"finished_jobs": 2, "saving": 0.75, "saved": 2 * 2 * 300, "added_wait_seconds": 3 * HOUR}
    assert results(history).items() >= expected.items()


@pytest.mark.parametrize("capacity", [1.0, 8.0, math.inf])
def test_the_schedulers_own_delays_are_no_saving(capacity):
    history = History()
    history.add_listing(Listing([], capacity), START)
    times = at(np.random.default_rng(0).uniform(0, 3, (50, 3)).cumsum(axis=1))
    jobs = [
        held_job(str(submit), submit, state=JobState.FINISHED, deadline=math.inf, start=start, end=end)
        for submit, start, end in times
    ]
    history.add_listing(Listing(jobs, capacity), at(9))
    history.add_prices(FALLING, at(9))
    assert results(history)["saving"] == pytest.approx(0.0, abs=1e-9)


def test_waiting_for_a_dependency_is_no_saving():
    scheduler, history = FakeScheduler(), History()
    controller = Controller(scheduler, history)
    controller.step(at(4), FALLING, decide_here)
    scheduler.jobs["a"] = held_job("a")
    controller.step(at(4.1), FALLING, decide_here)
    scheduler.change("a", JobState.FINISHED, start=at(4.1), end=at(5))
    controller.step(at(5), FALLING, decide_here)
    assert results(history)["saving"] == pytest.approx(0.0, abs=1e-9)


def test_vanished_job_counts_only_while_it_was_seen_running():
    history = History()
    history.add_listing(
        Listing([held_job("a"), held_job("b", state=JobState.RUNNING, start=START)], 8), at(1)
    )
    assert [(job.start, job.end) for job in history.add_listing(Listing([], 8), at(9))] == [(START, at(1))]


def test_remembered_prices_extend_a_short_window():
    history = History()
    history.add_prices(published(np.array([1.0, 2.0, 3.0])), at(1))
    prices = history.add_prices(published(np.array([4.0, 5.0]), at(3)), at(3))
    np.testing.assert_array_equal(prices.values, [1, 2, np.nan, 4, 5])
    assert (prices.start, prices.publication.after(np.array([3]), 1).item()) == (START, 5.0)


def test_history_is_bounded(monkeypatch):
    for name, value in {"MAX_FINISHED": 3, "MAX_AGE": 5 * HOUR}.items():
        monkeypatch.setattr(limits, name, value)
    history = History()
    for hour in range(1, 20):
        job = held_job(str(hour), state=JobState.FINISHED, start=at(hour - 1), end=at(hour))
        history.add_listing(Listing([job], 8), at(hour))
        history.add_prices(FALLING, at(hour))
    assert [*map(len, (history.listed, history.finished, history.prices))] == [1, 3, 5]


def test_foreign_or_truncated_history_is_refused(tmp_path):
    History().save(path := tmp_path / "history", "me")
    with pytest.raises(ConfigurationError, match="another --plant"):
        History.load(path, "you")
    data = path.read_bytes()
    for length in range(0, len(data), 97):
        path.write_bytes(data[:length])
        with pytest.raises(ConfigurationError, match="cannot be read"):
            History.load(path, "me")


def test_price_that_arrives_late_is_used_within_its_hour():
    controller = Controller(FakeScheduler(held_job("a")), History())
    assert not controller.step(at(2), FALLING, decide_here).releases
    corrected = published(np.where(np.arange(200) < 2, 400.0, 100.0))
    assert list(released(controller.step(at(2.2), corrected, decide_here))) == ["a"]


def test_job_with_a_dependency_is_released_only_with_all_others():
    controller = Controller(FakeScheduler(held_job("a", state=JobState.BLOCKED)), History())
    assert not controller.step(at(4), FALLING, decide_here).releases
    assert list(released(controller.step(at(5), STALE, decide_here))) == ["a"]


def test_throttled_tasks_keep_the_hold_of_their_array():
    scheduler, history = FakeScheduler(held_job("a", tasks=3)), History()
    Controller(scheduler, history).step(at(3), FALLING, decide_here)
    for hour in (3, 4, 5):
        task = held_job(f"a_{hour}", array="a", state=JobState.FINISHED, start=at(hour), end=at(hour + 1))
        history.add_listing(Listing([task, held_job("a", state=JobState.PAUSED)], 8), at(hour + 1))
    assert history.finished[["submit", "release"]].tolist() == 3 * [(START, at(3))]


def test_queueing_caused_by_holds_counts_even_if_the_listed_capacity_is_unusable():
    scheduler, history = FakeScheduler(held_job("a"), held_job("b", submit=at(2))), History()
    controller = Controller(scheduler, history)
    controller.step(at(3), FALLING, decide_here)
    for key, hour in {"a": 3, "b": 4}.items():
        scheduler.change(key, JobState.FINISHED, start=at(hour), end=at(hour + 1))
    controller.step(at(5), FALLING, decide_here)
    assert results(history).items() >= {"saving": 0.75, "added_wait_seconds": 2.5 * HOUR}.items()
