"""Robust statistics for experiments with few runs.

Results are reported as interquartile means with stratified bootstrap intervals instead of plain means.

Source: Agarwal et al., "Deep Reinforcement Learning at the Edge of the Statistical Precipice", NeurIPS 2021.

Arrays have runs (seeds) first and tasks (problems, episodes) second: (runs, tasks).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import ArrayLike

from camac_dra.utils.errors import StatisticsError

LEVEL = 0.95  # confidence level of the bootstrap intervals
RESAMPLES = 10_000
CHUNK_VALUES = 4_000_000  # maximum number of resampled values in memory

Statistic = Callable[..., np.ndarray]  # reduces an array along ``axis``


@dataclass(frozen=True)
class Interval:
    """A point estimate with its confidence interval."""

    estimate: float
    low: float
    high: float
    level: float = LEVEL

    def __str__(self) -> str:
        """Return ``estimate [low, high]`` with four significant digits."""
        return f"{self.estimate:.4g} [{self.low:.4g}, {self.high:.4g}]"


def interquartile_mean(scores: np.ndarray, axis: int) -> np.ndarray:
    """Return the mean of the middle 50 % of the scores along ``axis``."""
    from scipy.stats import trim_mean  # takes a second to load

    return trim_mean(scores, 0.25, axis=axis)


def stratified_bootstrap_interval(
    scores: ArrayLike, rng: np.random.Generator, *, statistic: Statistic = interquartile_mean
) -> Interval:
    """Compute ``statistic`` over the scores of all runs and tasks, with a percentile bootstrap interval.

    ``scores`` has shape (runs,) or (runs, tasks).

    The bootstrap is stratified by task: for each task separately, the runs are resampled with replacement. If
    there is only one run, the uncertainty cannot be estimated, and the interval has zero width.

    Raises:
        StatisticsError: there are no scores, or one is not finite.
    """

    def pooled_statistic(*tasks: np.ndarray, axis: int) -> np.ndarray:
        return statistic(np.concatenate(tasks, axis=axis), axis=axis)

    return _bootstrap(_split_by_task(scores), pooled_statistic, rng)


def probability_of_improvement(first: ArrayLike, second: ArrayLike, rng: np.random.Generator) -> Interval:
    """Return the probability that a run of ``first`` beats a run of ``second``, with a bootstrap interval.

    This is the fraction of run pairs won by ``first``, averaged over tasks, with ties counting half (the
    Mann-Whitney U statistic). Both inputs have shape (runs,) or (runs, tasks). They must cover the same
    tasks, but may differ in the number of runs.

    Raises:
        StatisticsError: there are no scores, a score is not finite, or the numbers of tasks differ.
    """
    first_tasks = _split_by_task(first)
    second_tasks = _split_by_task(second)
    if len(first_tasks) != len(second_tasks):
        raise StatisticsError(
            f"scores: both arrays must have the same number of tasks, got {len(first_tasks)} and "
            f"{len(second_tasks)}"
        )

    def win_rate(*tasks: np.ndarray, axis: int) -> np.ndarray:
        half = len(tasks) // 2
        pairs = [
            # The sign is 1, 0 or -1 for each run of `second`.
            np.sign(first_runs[..., [run]] - second_runs).mean(axis=axis)
            for first_runs, second_runs in zip(tasks[:half], tasks[half:], strict=True)
            for run in range(first_runs.shape[axis])
        ]
        return 0.5 + 0.5 * np.mean(pairs, axis=0)

    return _bootstrap([*first_tasks, *second_tasks], win_rate, rng)


def performance_profile(
    scores: ArrayLike, thresholds: Sequence[float], rng: np.random.Generator
) -> list[Interval]:
    """Return the fraction of runs that score above each threshold, with bootstrap intervals.

    ``scores`` has shape (runs,) or (runs, tasks).

    Raises:
        StatisticsError: there are no scores, or a score is not finite.
    """

    def fraction_above(threshold: float) -> Statistic:
        return lambda resampled, axis: (resampled > threshold).mean(axis=axis)

    return [
        stratified_bootstrap_interval(scores, rng, statistic=fraction_above(value)) for value in thresholds
    ]


def _split_by_task(scores: ArrayLike) -> list[np.ndarray]:
    """Validate ``scores``, and return one array per task that holds every run's score on that task."""
    array = np.asarray(scores, np.float64)
    if array.ndim not in (1, 2) or array.size == 0 or not np.isfinite(array).all():
        raise StatisticsError(
            "scores: must be a non-empty array of finite numbers with shape (runs,) or (runs, tasks), "
            f"got {array!r:.200}"
        )
    return list(np.atleast_2d(array.T))


def _bootstrap(tasks: Sequence[np.ndarray], statistic: Statistic, rng: np.random.Generator) -> Interval:
    """Compute ``statistic`` and its bootstrap confidence interval.

    ``tasks`` holds one array of scores per task, each of shape (runs,).

    The interval has zero width if any task has only one run.
    """
    estimate = float(statistic(*tasks, axis=-1))
    if min(map(len, tasks)) == 1:
        return Interval(estimate, estimate, estimate)
    batch = max(1, CHUNK_VALUES // sum(map(len, tasks)))
    estimates = []
    for done in range(0, RESAMPLES, batch):  # as scipy.stats.bootstrap does, which takes a second to load
        count = min(batch, RESAMPLES - done)
        resampled = (task[rng.integers(len(task), size=(count, len(task)))] for task in tasks)
        estimates.append(statistic(*resampled, axis=-1))
    low, high = np.quantile(np.concatenate(estimates), [(1.0 - LEVEL) / 2, (1.0 + LEVEL) / 2]).tolist()
    return Interval(estimate, low, high)
