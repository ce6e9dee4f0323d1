"""Replay outcomes and required capacity for whole jobs."""

import math
from dataclasses import replace

import numpy as np
import pytest

from camac_dra.apps.planning.capacity import Need, ServiceLevel
from camac_dra.apps.planning.whole_jobs import Jobs, replay, required_job_capacity, round_up_until_sufficient

ANY_WAIT = ServiceLevel(0.99, np.full((1, 1), math.inf))


def jobs_of(*rows, deadline=0.0, quotas=(1.0,), week=math.inf) -> Jobs:
    """Each row is (submit, runtime, size, team); limits are exact, and a step lasts 10 seconds."""
    submit, runtime, size, team = np.array(rows, float).T
    deadlines = np.full(len(rows), deadline)
    return Jobs(submit, runtime, runtime, size, team.astype(int), deadlines, np.array(quotas), 10.0, week)


def random_jobs(seed: int) -> Jobs:
    rng = np.random.default_rng(seed)
    submit = np.append(0, np.sort(rng.integers(0, 3_000, 299)))
    columns = (submit, rng.integers(1, 100, 300), 2 ** rng.integers(0, 6, 300), rng.integers(0, 2, 300))
    jobs = jobs_of(*zip(*columns, strict=True), deadline=60.0, quotas=(40.0, 50.0), week=1_000.0)
    return replace(jobs, limit=jobs.runtime * rng.integers(1, 5, 300))


def test_jobs_are_attributed_to_the_week_of_their_submission():
    jobs = jobs_of((0, 120, 2, 0), (90, 20, 1, 1), (190, 10, 2, 1), quotas=(1.0, 1.0), week=100.0)
    outcome = replay(jobs, np.array([2.0, 3.0]))
    assert outcome.demanded.tolist() == [[24, 2], [0, 2]]
    assert outcome.overdue.tolist() == [[[0, 2], [0, 0]], [[0, 0], [0, 0]]]
    assert outcome.mean_waits[0].tolist() == [[0, 3], [0, 0]]
    assert outcome.worth.tolist() == [26, 28]


@pytest.mark.parametrize(("deadline", "on_time"), [(0.0, 0.5), (0.29, 0.5), (0.7 - 0.4, 1.0)])
def test_job_that_waits_exactly_as_long_as_its_deadline_is_on_time(deadline, on_time):
    jobs = jobs_of((0, 0.3, 1, 0), (0, 0.3, 1, 0), deadline=deadline)
    assert replay(jobs, np.array([1.0])).total_in_time.tolist() == [on_time]


def test_job_that_never_starts_is_counted_as_lost():
    jobs = jobs_of((0, 10, 5, 0), *[(0, 10, 1, 1)] * 3, deadline=math.inf, quotas=(1.0, 1.0))
    outcome = replay(jobs, np.array([1.0, 3.0]))
    assert outcome.shares()["lost"].tolist() == [5 / 8, 5 / 8]
    assert outcome.shares()["served"].tolist() == [3 / 8, 3 / 8]
    assert outcome.total_waits[:, 0].tolist() == [2, 1]


def test_fixed_split_gives_each_team_exactly_its_quota_without_rounding_errors():
    quotas = np.arange(1.0, 50.0)
    rows = [(0, 10, quota, team) for team, quota in enumerate(quotas)] * 2
    jobs = jobs_of(*rows, quotas=(*quotas, 0.0))
    assert jobs.team_peaks.tolist() == [*(2 * quotas), 0]
    assert jobs.waits(quotas.sum(), fixed=True).tolist() == [0] * 49 + [10] * 49
    assert replay(jobs, np.array([2 * quotas.sum()]), fixed=True).total_in_time.tolist() == [1]


@pytest.mark.parametrize(("last", "weeks"), [(140, [0, 0, 0]), (160, [0, 1, 1])])
def test_short_final_week_is_merged_into_the_previous_week(last, weeks):
    assert jobs_of((0, 1, 1, 0), (100, 1, 1, 0), (last, 1, 1, 0), week=100.0).week_index.tolist() == weeks


def test_a_long_job_counts_in_each_week_in_which_it_runs():
    jobs = jobs_of((0, 300, 2, 0), (150, 100, 4, 0), week=100.0)
    assert (jobs.peak, jobs.busiest_week) == (6, 4)
    assert replace(jobs, week=math.inf).busiest_week == pytest.approx(10 / 3)


@pytest.mark.parametrize("size", [1.0, 8.0, 0.25, 1e9])
def test_required_capacity_is_a_whole_multiple_of_the_job_size(size):
    jobs = jobs_of(*[(0, 10, size, 0)] * 5, (1_000, 10, size, 0), deadline=10.0)
    assert required_job_capacity(jobs, ANY_WAIT) == Need(3 * size, 3 * size)
    assert required_job_capacity(jobs, ServiceLevel(0.99, np.zeros((1, 1)))) == Need(3 * size, 5 * size)


def test_recommended_capacity_covers_the_busiest_week_despite_long_deadlines():
    jobs = jobs_of(*[(0, 100, 1, 0)] * 10, (900, 100, 1, 0), deadline=1e6, week=100.0)
    assert required_job_capacity(jobs, ANY_WAIT) == Need(1, 10)


def test_fixed_quotas_are_scaled_up_until_every_team_can_run_its_jobs():
    jobs = jobs_of((0, 10, 4, 0), (10, 10, 4, 1), quotas=(1.0, 2.0))
    assert required_job_capacity(jobs, ANY_WAIT) == Need(4, 4)
    assert required_job_capacity(jobs, ANY_WAIT, fixed=True) == Need(12, 12)


@pytest.mark.parametrize("quotas", [(0.0, 2.0), (0.0, 0.0)])
def test_fixed_shares_are_infeasible_if_a_team_has_no_quota(quotas):
    jobs = jobs_of((0, 10, 4, 0), (10, 10, 4, 1), quotas=quotas)
    assert required_job_capacity(jobs, ANY_WAIT, fixed=True) == Need(None, None)


@pytest.mark.slow
@pytest.mark.parametrize("fixed", [False, True])
@pytest.mark.parametrize("seed", range(10))
def test_target_is_also_met_up_to_five_percent_above_the_required_capacity(seed, fixed):
    jobs = random_jobs(seed)
    standard = ServiceLevel(0.9, replay(jobs, np.array([90.0]), fixed=True).mean_waits[0] + 0.1)
    need = required_job_capacity(jobs, standard, fixed=fixed)
    assert need.enough >= need.needed
    for units, passes in (
        (need.needed, standard.meets_overall_target),
        (need.enough, standard.meets_weekly_targets),
    ):
        assert passes(replay(jobs, np.arange(units, 1.05 * units), fixed=fixed)).all()
    assert not standard.meets_overall_target(replay(jobs, np.array([need.needed - 1]), fixed=fixed))[0]


def test_rounding_up_skips_a_capacity_that_misses_the_target():
    # With 30 units the second job starts at once, and keeps the urgent third one waiting.
    jobs = jobs_of((0, 10, 15, 0), (0, 100, 15, 0), (1, 5, 10, 0), (999, 1, 1, 0))
    jobs = replace(jobs, deadline=np.array([0.0, 99.0, 0.0, 0.0]))

    def to_tens(units: float) -> float:
        return 10.0 * math.ceil(units / 10.0)

    assert ANY_WAIT.meets_weekly_targets(replay(jobs, np.array([25.0, 30.0]))).tolist() == [True, False]
    assert round_up_until_sufficient(jobs, ANY_WAIT, 25.0, to_tens) == 40
    assert round_up_until_sufficient(jobs, ANY_WAIT, 25.0, math.ceil) == 25


def test_capacity_search_skips_a_capacity_when_a_slightly_larger_one_misses_the_target():
    jobs = jobs_of((0, 10, 100, 0), (0, 100, 4, 0), (1, 5, 2, 0), (999, 1, 1, 0))
    jobs = replace(jobs, deadline=np.array([0.0, 99.0, 0.0, 0.0]))
    standard = replace(ANY_WAIT, in_time=1.0)
    passed = standard.meets_overall_target(replay(jobs, np.arange(101.0, 107.0)))
    assert passed.tolist() == [False, True, True, False, False, True]
    assert required_job_capacity(jobs, standard) == Need(106, 106)
