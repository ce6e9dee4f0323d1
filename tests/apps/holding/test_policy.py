"""The holding policy, on hand-made outlooks."""

from dataclasses import replace

import numpy as np
import pytest

from camac_dra.apps.holding.jobs import Snapshot, job_records
from camac_dra.apps.holding.outlook import Observer, Outlook
from camac_dra.apps.holding.policy import REASONS, check_wait_cost, decide
from camac_dra.apps.holding.prices import HORIZON
from camac_dra.utils.errors import ConfigurationError

HOUR = 3600.0
VALLEY = np.where(np.isin(np.arange(HORIZON) % 24, (5, 6)), 20.0, 100.0)
CALM = Outlook(0.0, VALLEY, queue_time=0.0, mean_work=8.0, runtimes={})


def held(**fields):
    return job_records(
        **{"team": 0, "size": 4, "limit": 2 * HOUR, "submit": 0, "deadline": 12 * HOUR} | fields
    )


def observe(now, **fields):
    return Observer().observe(Snapshot(now, held(**fields)), VALLEY)


def test_job_waits_for_the_cheapest_window():
    decisions = decide(held(), CALM, wait_cost=0.0)
    assert decisions.release == [5 * HOUR]
    assert decisions.advantage == pytest.approx([4 * 2 * (20 - 100)])
    assert "worth" in REASONS[decisions.reason[0]]


def test_small_saving_is_not_worth_the_wait():
    decisions = decide(held(size=[4, 0.01]), CALM)
    assert decisions.release.tolist() == [5 * HOUR, 0.0]
    assert decisions.advantage[0] < 0.0 < decisions.advantage[1]


def test_longer_queue_brings_the_release_forward():
    forecast = VALLEY.copy()
    forecast[9:11] = 14.0
    calm, busy = (decide(held(), replace(CALM, forecast=forecast, queue_time=t)) for t in (0.0, 3 * HOUR))
    assert (calm.release[0], busy.release[0]) == (9 * HOUR, 5 * HOUR)
    assert "deadline" in REASONS[busy.reason[0]]


@pytest.mark.parametrize("price", [0.0, 0.1, -30.0, np.nan])
@pytest.mark.parametrize("wait_cost", [0.0, 0.5])
def test_constant_or_missing_price_holds_nothing(price, wait_cost):
    jobs = held(submit=[-5.0, 100.0], limit=[1234.5, np.inf])
    outlook = replace(CALM, forecast=np.full(HORIZON, price))
    assert decide(jobs, outlook, wait_cost).release.tolist() == [0.0, 100.0]


@pytest.mark.parametrize("seed", range(5))
def test_decisions_keep_deadlines_and_depend_on_no_other_job_or_unit(seed):
    rng = np.random.default_rng(seed)
    submit = rng.uniform(-20 * HOUR, HOUR, 60)
    jobs = held(submit=submit, deadline=submit + rng.lognormal(11, 2, 60), limit=rng.lognormal(9, 3, 60))
    outlook = replace(CALM, time=60.0, forecast=rng.normal(size=HORIZON))
    release = decide(jobs, outlook).release
    earliest = np.maximum(submit, 60.0)
    assert (release > earliest).any()
    assert ((earliest <= release) & (release <= np.maximum(jobs["deadline"], earliest))).all()
    scaled = replace(outlook, forecast=1024 * outlook.forecast)
    assert [decide(job, scaled).release[0] for job in jobs[:, None]] == release.tolist()


def test_run_times_come_from_the_limit_and_the_teams_similar_jobs():
    outlook = observe(HOUR, limit=[2 * HOUR, np.inf], release=0.0, start=0.0, end=[600.0, 900.0])
    jobs = held(team=[0, 0, 1, 0], size=[4, 4, 4, 64], limit=[2 * HOUR, np.inf, 3 * HOUR, 8760 * HOUR])
    assert outlook.possible_runtimes(jobs).mean(axis=1).tolist() == [1800 + 450, 900, 10800, 7200]


def test_queue_time_counts_waiting_and_finished_jobs_but_no_hold():
    assert observe(5 * HOUR, release=[2 * HOUR, np.inf]).queue_time == 3 * HOUR
    both = observe(5 * HOUR, release=2 * HOUR, start=[np.inf, 3 * HOUR], end=[np.inf, 4 * HOUR])
    assert both.queue_time == pytest.approx(2 * HOUR)


@pytest.mark.parametrize("value", [-1.0, 1e200, np.nan])
def test_invalid_wait_cost_is_refused(value):
    with pytest.raises(ConfigurationError, match="--wait_cost"):
        check_wait_cost(value)


def test_short_patience_is_used_too():
    jobs = held(limit=HOUR, submit=4 * HOUR, deadline=5.5 * HOUR)
    forecast = np.where(np.arange(HORIZON) % 24 < 12, 100.0, 0.0)
    forecast[0] = 110.0
    assert decide(jobs, replace(CALM, time=4 * HOUR, forecast=forecast)).release == [5 * HOUR]
