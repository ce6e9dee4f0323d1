"""Features of an hourly series that do not depend on its unit or offset.

Axes: M windows, D days, L lead times (1 to 24 hours), F features.
"""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from camac_dra.environment.observations.timeline import HOURS
from camac_dra.utils.compilation import compiled, dense, inlined
from camac_dra.utils.vectors import (
    clip,
    column,
    column_medians,
    difference,
    dot,
    extremes,
    known,
    matmul,
    mean,
    mean_distance,
    median,
    nan_to_zero,
    row_means,
    running_sums,
    select,
    variance,
)

LEADS = np.arange(1.0, HOURS + 1.0)
LOOKBACK = 15 * HOURS  # two weeks, and the day before them
NUM_PREDICTORS = 24  # the leading features, of which a forecast is a weighted sum
NUM_FEATURES = 41

_WEEK = 7 * HOURS
_MIN_HISTORY = 3 * HOURS
_SPIKE_RANKS = np.array([1, _WEEK - 4])  # the 1 % and 98 % quantiles of a week
_SPIKE_MARGIN = 0.25  # of the range between them; a trend may set a new record without being a spike
_ABSURD = 50.0  # interdecile ranges beyond the deciles
_MAX_FEATURE = 12.0  # in spreads
_DAY_AGES = np.arange(LOOKBACK // HOURS - 1)[::-1]
_HOUR_AGES = np.arange(HOURS)[::-1]
_LEVEL_RECENCY = 0.6**_HOUR_AGES  # the weights of the last 24 hours in comparing today with other days
_SHAPE_RECENCY = 0.7**_HOUR_AGES
_AMPLITUDE_RECENCY = 0.85**_HOUR_AGES
_AMPLITUDE_PRIOR = 0.2  # in squared spreads; shrinks today's amplitude towards the usual one
_ANALOGUE_RECENCY = 0.95**_DAY_AGES


def _profile_weights() -> np.ndarray:
    """Return the weights (4, D - 1) of past days in four daily profiles: last, recent, usual and weekly."""
    weights = np.stack([_DAY_AGES == 0, 0.67**_DAY_AGES, 0.93**_DAY_AGES, _DAY_AGES % 7 == 6])
    return weights / weights.sum(axis=1, keepdims=True)


_PROFILE_WEIGHTS = _profile_weights()
_LAST, _RECENT, _USUAL, _WEEKLY = range(4)


@dataclass(frozen=True)
class Features:
    """The inputs of a forecast, and the scale in which they are expressed."""

    values: np.ndarray  # (M, L, F) float32
    level: np.ndarray  # (M, 1) the latest value, clipped if it is a spike
    spread: np.ndarray  # (M, 1) usual distance from a day's mean; 0 for a constant series

    @classmethod
    def of(cls, windows: np.ndarray) -> Features:
        """Describe the last `LOOKBACK` hours of ``windows`` (M, hours), in which NaN marks a gap."""
        return cls(*_describe(_as_days(windows[:, -LOOKBACK:], LOOKBACK)))

    def targets(self, outcomes: np.ndarray) -> np.ndarray:
        """Return ``outcomes`` (M, L) in spreads from the level, with spikes clipped; NaN without a spread."""
        scaled = (outcomes - self.level) / np.where(self.spread > 0.0, self.spread, np.nan)
        return scaled.clip(-_MAX_FEATURE, _MAX_FEATURE).astype(np.float32)


def without_absurd(history: np.ndarray) -> np.ndarray:
    """Return ``history`` (M, hours) with NaN for values so far out that they must be faulty readings.

    Clipping copes with only a few of them a week. A lasting change of level soon moves the deciles.
    A peak or dip that recurs at the same hour on most days is kept. ``history`` consists of whole days.
    """
    return _without_absurd(_as_days(history, history.shape[1])).reshape(history.shape)


def _as_days(series: np.ndarray, hours: int) -> np.ndarray:
    return dense(series).reshape(len(series), hours // HOURS, HOURS)


def last_day_of_examples(history: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the latest 24 windows (..., 24, LOOKBACK) of a history whose outcomes (..., 24, L) have passed.

    The outcomes are NaN if the window lacks its last value or has less than `_MIN_HISTORY` hours of data.
    """
    stretches = sliding_window_view(history, LOOKBACK + HOURS, axis=-1)[..., -HOURS:, :]
    windows, outcomes = np.split(stretches, [LOOKBACK], axis=-1)
    is_known = ~np.isnan(windows)
    is_usable = is_known[..., -1:] & (is_known.sum(axis=-1, keepdims=True) >= _MIN_HISTORY)
    return windows, np.where(is_usable, outcomes, np.nan)


@compiled
def _without_absurd(series: np.ndarray) -> np.ndarray:
    result = series.copy()
    for index in range(len(result)):
        hours = result[index].ravel()
        low, high = _deciles(known(hours))
        if not high > low:
            continue
        limit = _ABSURD * (high - low)
        lowest, highest = extremes(hours)
        if max(low - lowest, highest - high) > limit:
            limit = max(limit, 2.0 * _daily_range(result[index], low))
        for hour, value in enumerate(hours):
            if max(low - value, value - high) > limit:
                hours[hour] = np.nan
    return result


@compiled
def _deciles(values: np.ndarray) -> tuple[float, float]:
    """Return the first and the last decile, or NaN for fewer than three values."""
    if len(values) < 3:
        return np.nan, np.nan
    tenth = (len(values) + 7) // 10
    return select(values, tenth), select(values, len(values) - 1 - tenth)


@compiled
def _daily_range(days: np.ndarray, default: float) -> float:
    """Return the range of the median of ``days`` (D, 24), whose gaps count as ``default``."""
    filled = days.copy()
    for hour in range(HOURS):
        _fill_hour(filled, hour, default)
    lowest, highest = extremes(column_medians(filled))
    return highest - lowest


@compiled
def _without_gaps(days: np.ndarray) -> np.ndarray:
    """Replace NaN in ``days`` (D, 24) by the median of that hour, or else of all hours, or else by 0."""
    filled = days.copy()
    if np.isnan(mean(filled.ravel())):
        profile = column_medians(days)
        default = nan_to_zero(median(profile))
        for hour in range(HOURS):
            _fill_hour(filled, hour, default if np.isnan(profile[hour]) else profile[hour])
    return filled


@inlined
def _fill_hour(days: np.ndarray, hour: int, value: float) -> None:
    for day in range(len(days)):
        if np.isnan(days[day, hour]):
            days[day, hour] = value


@compiled
def _describe(windows: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the fields of `Features` for ``windows`` (M, D, 24)."""
    values = np.empty((len(windows), HOURS, NUM_FEATURES), np.float32)
    levels = np.empty((len(windows), 1))
    spreads = np.empty((len(windows), 1))
    for index in range(len(windows)):
        days, levels[index, 0], spreads[index, 0] = _normalise(_without_gaps(windows[index]))
        patterns = _find_patterns(days)
        _write_predictors(patterns, values[index])
        _write_context(patterns, values[index])
    return values, levels, spreads


@compiled
def _normalise(window: np.ndarray) -> tuple[np.ndarray, float, float]:
    """Return days (D, 24) without spikes, in spreads from the last value, with that level and the spread."""
    last_week = window.ravel()[-_WEEK:].copy()
    low, high = select(last_week, _SPIKE_RANKS[0]), select(last_week, _SPIKE_RANKS[1])
    margin = _SPIKE_MARGIN * (high - low)
    days = np.empty(window.shape)
    spreads = np.empty(len(days))
    for day in range(len(days)):
        for hour in range(HOURS):
            days[day, hour] = clip(window[day, hour], low - margin, high + margin)
        spreads[day] = _spread(days[day])
    spread = dot(spreads[1:], _PROFILE_WEIGHTS[_RECENT]) * (high > low)
    unit = spread if spread > 0.0 else np.inf
    level = days[-1, -1]
    for day in range(len(days)):
        for hour in range(HOURS):
            days[day, hour] = (days[day, hour] - level) / unit
    return days, level, spread


@compiled
def _spread(values: np.ndarray) -> float:
    return mean_distance(values, mean(values))


class _Patterns(NamedTuple):
    """The intermediate results from which the features of one window are read."""

    days: np.ndarray  # (D, 24) normalised
    levels: np.ndarray  # (D,) their means
    latest: np.ndarray  # (24,) the last hourly changes
    rescaled: np.ndarray  # (D, 24) all hourly changes, damped on volatile days
    day_paths: np.ndarray  # (D - 1, L) their running sums, without the first day
    profiles: np.ndarray  # (4, L) hourly changes
    paths: np.ndarray  # (4, L) their running sums
    expected: np.ndarray  # (4, 24) the profiles of a day ago
    surprises: np.ndarray  # (4, 24) against those, over the last 1, 2, ... hours


@compiled
def _find_patterns(days: np.ndarray) -> _Patterns:
    changes = np.empty(days.shape)
    rescaled = np.empty(days.shape)
    previous = days[0, 0]
    for day in range(len(days)):
        # Rescaling keeps a volatile day, or those before a jump in prices, from dominating the profiles.
        scale = 0.4 * _spread(days[day]) + 0.6
        for hour in range(HOURS):
            changes[day, hour] = days[day, hour] - previous
            rescaled[day, hour] = changes[day, hour] / scale
            previous = days[day, hour]
    profiles = matmul(_PROFILE_WEIGHTS, rescaled[1:])
    expected = matmul(_PROFILE_WEIGHTS, rescaled[:-1])
    surprises = np.empty(expected.shape)
    for profile in range(len(expected)):
        for hour in range(HOURS):
            surprises[profile, HOURS - 1 - hour] = changes[-1, hour] - expected[profile, hour]
    return _Patterns(
        days=days,
        levels=row_means(days),
        latest=changes[-1],
        rescaled=rescaled,
        day_paths=running_sums(rescaled[1:]),
        profiles=profiles,
        paths=running_sums(profiles),
        expected=expected,
        surprises=running_sums(surprises),
    )


@compiled
def _write_predictors(patterns: _Patterns, values: np.ndarray) -> None:
    """Fill the first `NUM_PREDICTORS` columns of ``values`` (L, F)."""
    days, profiles, paths, surprises = patterns.days, patterns.profiles, patterns.paths, patterns.surprises
    drifts = row_means(profiles)
    earlier = matmul(_PROFILE_WEIGHTS, days[:-1])
    mean_surprises = row_means(surprises)
    by_level, by_shape = _analogue_forecasts(days, patterns.day_paths)
    amplitude = _amplitude(patterns.latest, patterns.expected[_USUAL])
    median_path = 0.0
    for lead in range(HOURS):
        hours = lead + 1
        usual = paths[_USUAL, lead]
        median_path += median(column(patterns.rescaled, lead)[1:])
        predictors = (
            paths[_LAST, lead] - drifts[_LAST] * hours,
            paths[_RECENT, lead] - drifts[_RECENT] * hours,
            usual - drifts[_USUAL] * hours,
            paths[_WEEKLY, lead] - drifts[_WEEKLY] * hours,
            profiles[_RECENT, hours % HOURS] - profiles[_RECENT, lead],
            drifts[_WEEKLY] * hours,
            earlier[_LAST, -1],  # at the current hour of the day
            earlier[_RECENT, -1],
            earlier[_USUAL, -1],
            patterns.levels[-1],
            surprises[_USUAL, 0],
            surprises[_USUAL, 1],
            surprises[_USUAL, 3],
            surprises[_USUAL, 7],
            surprises[_RECENT, 0],
            patterns.latest[-1],
            mean_surprises[_RECENT],
            mean_surprises[_USUAL],
            mean_surprises[_WEEKLY],
            by_level[lead] - usual,
            by_shape[lead] - usual,
            median_path - usual,
            amplitude * usual - usual,
            median(column(days, lead)[-7:]),
        )
        for index in range(len(predictors)):
            values[lead, index] = clip(predictors[index], -_MAX_FEATURE, _MAX_FEATURE)


@compiled
def _write_context(patterns: _Patterns, values: np.ndarray) -> None:
    """Fill the other columns of ``values`` (L, F), which describe how regular the series is."""
    days, levels, surprises = patterns.days, patterns.levels, patterns.surprises
    covariances = _noise_covariances(patterns.rescaled)
    noise = covariances[0] + 1e-6
    variability = np.empty(HOURS)
    for hour in range(HOURS):
        variability[hour] = _spread(difference(column(days, hour), levels))
    lowest, highest = extremes(days.ravel()[-_WEEK:])
    steps = difference(levels[1:], levels[:-1])
    overall = (
        np.sqrt(variance(surprises[_LAST])),
        np.sqrt(variance(surprises[_USUAL])),
        np.sqrt(variance(surprises[_WEEKLY])),
        3.0 * np.sqrt(noise),
        3.0 * covariances[1] / noise,
        3.0 * covariances[3] / noise,
        mean_distance(steps, 0.0),
        mean_distance(difference(steps[7:], steps[:-7]), 0.0),
        _spread(days[-1]),
    )
    for lead in range(HOURS):
        hours = lead + 1
        context = (
            *overall,
            variability[lead],
            variability[-1],
            mean_distance(column(patterns.day_paths, lead), patterns.paths[_USUAL, lead]),
            lowest,
            highest,
            2.0 / hours,
            2.0 * np.exp(-hours / 6.0),
            hours / HOURS,
        )
        for index in range(len(context)):
            values[lead, NUM_PREDICTORS + index] = clip(context[index], -_MAX_FEATURE, _MAX_FEATURE)


@compiled
def _noise_covariances(changes: np.ndarray) -> np.ndarray:
    """Return the covariances of ``changes`` (D, 24) around their mean day, at lags of 0 to 3 hours."""
    mean_day = np.empty(HOURS)
    for hour in range(HOURS):
        mean_day[hour] = mean(column(changes, hour))
    covariances = np.zeros(4)
    for day in range(len(changes)):
        noise = difference(changes[day], mean_day)
        for lag in range(len(covariances)):
            covariances[lag] += dot(noise[lag:], noise[: HOURS - lag]) / ((HOURS - lag) * len(changes))
    return covariances


@compiled
def _amplitude(latest: np.ndarray, expected: np.ndarray) -> float:
    """Return the size of the ``latest`` hourly changes (24,), relative to the ``expected`` ones."""
    covariance = power = _AMPLITUDE_PRIOR
    for hour in range(HOURS):
        covariance += _AMPLITUDE_RECENCY[hour] * expected[hour] * latest[hour]
        power += _AMPLITUDE_RECENCY[hour] * expected[hour] * expected[hour]
    return covariance / power


@compiled
def _analogue_forecasts(days: np.ndarray, day_paths: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the paths (L,) that followed the days with today's level, and those with today's shape."""
    sequels = np.empty(day_paths.shape)
    level_distances = np.zeros(len(sequels))
    shape_distances = np.zeros(len(sequels))
    for day in range(len(sequels)):
        for hour in range(HOURS):
            sequels[day, hour] = days[day + 1, hour] - days[day, -1]
            offset = days[day, hour] - days[-1, hour]
            shift = offset - days[day, -1]  # today ends at 0
            level_distances[day] += _LEVEL_RECENCY[hour] * offset * offset
            shape_distances[day] += _SHAPE_RECENCY[hour] * shift * shift
    return _analogue_mean(sequels, level_distances), _analogue_mean(day_paths, shape_distances)


@compiled
def _analogue_mean(paths: np.ndarray, distances: np.ndarray) -> np.ndarray:
    """Return a mean (L,) of ``paths`` (D - 1, L) that favours recent days and small ``distances``."""
    bandwidth = (median(distances) + 1e-6) / 2.0
    weights = np.empty(len(paths))
    for day in range(len(paths)):
        weights[day] = np.exp(-distances[day] / bandwidth) * _ANALOGUE_RECENCY[day]
    total = mean(weights) * len(weights)
    path = np.empty(HOURS)
    for lead in range(HOURS):
        path[lead] = dot(weights, column(paths, lead)) / total
    return path
