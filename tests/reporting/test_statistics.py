"""Interquartile means and bootstrap intervals."""

from typing import Any

import numpy as np
import pytest
import scipy.stats

from camac_dra.reporting.statistics import (
    Interval,
    performance_profile,
    probability_of_improvement,
    stratified_bootstrap_interval,
)
from camac_dra.utils.errors import StatisticsError


def interval_of(scores: Any, seed: int = 0) -> Interval:
    return stratified_bootstrap_interval(scores, np.random.default_rng(seed))


def test_interquartile_mean_matches_known_values() -> None:
    assert interval_of([1.0, 2.0, 3.0, 4.0]).estimate == 2.5
    assert interval_of([0.0, 1.0, 2.0, 3.0, 1000.0]).estimate == 2.0
    assert interval_of([[1.0, 2.0], [3.0, -100.0]]).estimate == 1.5
    assert interval_of([7.0]) == Interval(7.0, 7.0, 7.0)


def test_interval_contains_the_estimate_and_is_reproducible() -> None:
    scores = np.random.default_rng(0).normal(size=(5, 8))
    one = interval_of(scores, 1)
    assert one == interval_of(scores, 1)
    assert one.low < one.estimate < one.high
    assert str(Interval(0.65432, 0.6, 0.7)) == "0.6543 [0.6, 0.7]"


def test_runs_are_resampled_within_each_task() -> None:
    scores = np.array([[0.0, 10.0, 20.0, 30.0]] * 3)  # runs agree, tasks differ: nothing is uncertain
    assert interval_of(scores) == Interval(15.0, 15.0, 15.0)


def test_tasks_are_resampled_independently() -> None:
    """If resampled jointly, these 40 identical tasks would have a mean of 0 in a quarter of the samples."""
    scores = np.repeat([[0.0], [1.0]], 40, axis=1)
    interval = stratified_bootstrap_interval(scores, np.random.default_rng(0), statistic=np.mean)
    assert 0.3 < interval.low < 0.5 < interval.high < 0.7


@pytest.mark.slow
def test_interval_coverage_is_close_to_the_confidence_level(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("camac_dra.reporting.statistics.RESAMPLES", 300)
    rng = np.random.default_rng(3)
    hits = 0
    for _ in range(200):
        interval = stratified_bootstrap_interval(rng.normal(size=(20, 2)), rng)
        hits += interval.low <= 0.0 <= interval.high
    assert 0.85 <= hits / 200 <= 0.99


def test_paired_interval_detects_a_difference_hidden_by_episode_noise() -> None:
    rng = np.random.default_rng(0)
    episode = rng.normal(scale=10.0, size=40)  # episode difficulty, shared by both
    first = episode + 1.0 + rng.normal(scale=0.1, size=40)
    second = episode + rng.normal(scale=0.1, size=40)
    paired = stratified_bootstrap_interval(first - second, rng, statistic=np.mean)
    assert paired.low > 0.9
    assert paired.high < 1.1
    alone = interval_of(first)
    assert alone.high - alone.low > 1.0
    assert stratified_bootstrap_interval(first - first, rng, statistic=np.mean) == Interval(0.0, 0.0, 0.0)


def test_probability_of_improvement_matches_known_values() -> None:
    rng = np.random.default_rng(0)
    # Score 3 wins twice, score 2 wins once and ties once, and score 1 ties once: 4 points from 6 pairs.
    one_task = probability_of_improvement([3.0, 2.0, 1.0], [2.0, 1.0], rng)
    assert one_task.estimate == pytest.approx(4 / 6)
    assert one_task.low < 4 / 6 < one_task.high
    # The first input wins every pair in the first task and none in the second.
    assert probability_of_improvement([[1.0, 0.0]] * 3, [[0.0, 1.0]] * 2, rng) == Interval(0.5, 0.5, 0.5)
    assert probability_of_improvement([2.0], [1.0, 0.0], rng) == Interval(1.0, 1.0, 1.0)
    with pytest.raises(StatisticsError, match="same number of tasks, got 2 and 1"):
        probability_of_improvement([[1.0, 0.0]], [1.0], rng)


def test_performance_profile_matches_known_values() -> None:
    scores = [[0.1, 0.5], [0.3, 0.9]]
    profile = performance_profile(scores, [0.0, 0.3, 0.6, 0.9], np.random.default_rng(0))
    assert [point.estimate for point in profile] == [1.0, 0.5, 0.25, 0.0]
    assert (profile[0].low, profile[0].high) == (1.0, 1.0)
    assert (profile[2].low, profile[2].high) == (0.0, 0.5)  # zero to two runs of the second task exceed 0.6


@pytest.mark.parametrize("scores", [[], [[[1.0]]], [1.0, np.nan]])
def test_invalid_scores_are_rejected(scores: Any) -> None:
    with pytest.raises(StatisticsError, match=r"scores: .* finite .* \(runs,\) or \(runs, tasks\), got"):
        interval_of(scores)


@pytest.mark.parametrize("shape", [(7,), (500,), (5, 3)])
def test_intervals_are_those_of_scipy(shape):
    scores = np.random.default_rng(1).normal(size=shape)
    tasks = list(np.atleast_2d(scores.T))
    expected = scipy.stats.bootstrap(
        tasks,
        lambda *parts, axis: np.concatenate(parts, axis=axis).mean(axis=axis),
        n_resamples=10_000,
        method="percentile",
        rng=np.random.default_rng(0),
    ).confidence_interval
    interval = stratified_bootstrap_interval(scores, np.random.default_rng(0), statistic=np.mean)
    assert (interval.low, interval.high) == pytest.approx(tuple(expected), abs=1e-12)
