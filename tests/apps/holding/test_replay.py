"""The replay with holding, its forecasts, and the count of the saving."""

from unittest.mock import Mock

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.holding.effect import Effect
from camac_dra.apps.holding.jobs import job_records
from camac_dra.apps.holding.prices import HORIZON, HourlyPrices
from camac_dra.apps.holding.replay import Holder, replay
from camac_dra.apps.planning.backfilling import EasyScheduler
from camac_dra.environment.dynamics.publication import Publication

HOUR = 3600.0
CAPACITY = 24
WAVE = 100.0 + 60.0 * np.cos(np.arange(400) * np.pi / 12)
FORECASTS = np.lib.stride_tricks.sliding_window_view(WAVE, HORIZON)


def random_log(seed, count=300):
    rng = np.random.default_rng(seed)
    submit = np.sort(rng.integers(0, 200 * 60, count)) * 60.0
    runtime = 60.0 * rng.integers(1, 240, count)
    sizes = rng.integers(1, 9, count)
    return job_records(
        team=sizes % 3, size=sizes, limit=4 * HOUR, submit=submit, deadline=submit + 12 * HOUR
    ), runtime


@pytest.mark.parametrize("seed", range(3))
def test_released_jobs_meet_the_scheduler_of_plan(seed):
    jobs, runtime = random_log(seed)
    after = replay(jobs, runtime, CAPACITY, Holder(0.0, FORECASTS))
    order = after["release"].argsort(kind="stable")
    queued = after[order]
    waits = EasyScheduler(queued["release"], runtime[order], queued["limit"], queued["size"]).waits(CAPACITY)
    assert waits.any()
    assert queued["start"] - queued["release"] == pytest.approx(waits)
    assert Effect.of(replay(jobs, runtime, CAPACITY), after, HourlyPrices(0.0, WAVE)).saving > 0.1


def test_holder_sees_no_start_or_end_before_it_has_happened():
    holder = Mock(wraps=Holder(0.0, FORECASTS))
    replay(*random_log(0), CAPACITY, holder)
    assert holder.releases.call_count > 100
    for (snapshot, held), _ in holder.releases.call_args_list:
        jobs = np.append(snapshot.jobs, held)
        events = np.append(jobs["start"], jobs["end"])
        assert ((events <= snapshot.time) | np.isinf(events)).all()


def test_jobs_outside_the_priced_period_are_not_held():
    jobs, runtime = random_log(0)
    after = replay(jobs, runtime, CAPACITY, Holder(48 * HOUR, FORECASTS[:48]))
    held = after[after["release"] > after["submit"]]
    assert 48 * HOUR <= held["submit"].min() < held["release"].max() <= 96 * HOUR


def test_forecast_follows_the_daily_cycle_without_seeing_later_prices():
    forecasts = HourlyPrices(0.0, WAVE).forecasts(200, 230)
    assert forecasts[:, :25] == pytest.approx(FORECASTS[200:230, :25], abs=10.0)
    noisy = WAVE + np.random.default_rng(0).normal(0.0, 10.0, len(WAVE)).cumsum()
    forecasts = HourlyPrices(0.0, noisy).forecasts(200, 230)
    for hour in (200, 215, 216, 229):
        (known_then,) = HourlyPrices(0.0, noisy[: hour + 1]).forecasts(hour, hour + 1)
        assert known_then == pytest.approx(forecasts[hour - 200], abs=1e-2)


def test_forecast_uses_prices_once_they_are_published():
    values = np.random.default_rng(0).uniform(50, 150, 96)
    publication = Publication(values[:, None], pd.date_range("1970", periods=96, freq="h"), "13:00")
    noon, later = HourlyPrices(0.0, values, publication).forecasts(36, 38)
    assert later[:35] == pytest.approx(values[37:72])
    assert np.isclose(noon[:36], values[36:72]).tolist() == 12 * [True] + 24 * [False]


def test_effect_by_hand():
    def schedule(*hours):
        start = HOUR * np.array(hours)
        return job_records(team=0, size=[1, 3], submit=0, deadline=HOUR, start=start, end=start + HOUR)

    prices = HourlyPrices(0.0, np.array([10.0, 6.0, 2.0]))
    effect = Effect.of(schedule(0, 0), schedule(1, 1.5), prices)
    assert effect.saved.tolist() == [4.0, 18.0]
    assert (effect.saving, effect.added_wait) == (22 / 40, 1.25 * HOUR)
    assert (effect.on_time_before, effect.on_time_after) == (1.0, 0.25)
    assert Effect.of(schedule(0, 0), schedule(0, 5), prices).saving == 0.0, "an unpriced hour is not free"
    assert Effect.of(schedule(0, 0), schedule(1, 1), HourlyPrices(0.0, -prices.values)).saving is None


def test_job_without_a_limit_is_not_backfilled_on_its_true_run_time():
    jobs = job_records(team=0, size=[1, 2, 1], limit=[100, 500, np.inf], submit=[0, 1, 2])
    assert replay(jobs, np.array([100.0, 50.0, 10.0]), capacity=2)["start"].tolist() == [0, 100, 150]


def test_prices_that_cancel_out_give_no_percentage():
    before, after = (job_records(team=0, size=1, submit=0, start=t, end=t + 2 * HOUR) for t in (0, HOUR))
    assert Effect.of(before, after, HourlyPrices(0.0, np.array([10.0, -9.0, -9.0]))).saving is None
