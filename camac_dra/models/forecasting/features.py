"""Features of an hourly series that do not depend on its unit or offset.

Axes: M windows, D days, L lead times (1 to 24 hours), F features.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from camac_dra.environment.observations.timeline import HOURS, known_median

LEADS = np.arange(1.0, HOURS + 1.0)
LOOKBACK = 15 * HOURS  # two weeks, and the day before them
NUM_PREDICTORS = 24  # the leading features, of which a forecast is a weighted sum
NUM_FEATURES = 41

_WEEK = 7 * HOURS
_MIN_HISTORY = 3 * HOURS
_SPIKE_RANKS = [1, _WEEK - 4]  # the 1 % and 98 % quantiles of a week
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
_LEAD_FEATURES = np.stack([2.0 / LEADS, 2.0 * np.exp(-LEADS / 6.0), LEADS / HOURS], axis=1)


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
        days = _fill_gaps(windows[:, -LOOKBACK:].reshape(len(windows), -1, HOURS).astype(float))
        last_week = np.sort(days[:, -7:].reshape(-1, _WEEK), axis=1)
        low, high = last_week[:, _SPIKE_RANKS].T[..., None, None]
        margin = _SPIKE_MARGIN * (high - low)
        days = np.minimum(np.maximum(days, low - margin), high + margin)
        spreads = np.abs(days - days.mean(axis=2, keepdims=True)).mean(axis=2)  # (M, D)
        spread = spreads[:, 1:] @ _PROFILE_WEIGHTS[_RECENT, :, None] * (high > low)[:, 0]
        unit = np.where(spread > 0.0, spread, np.inf)
        level = days[:, -1, -1:]
        values = _features((days - level[..., None]) / unit[..., None], spreads / unit)
        return cls(values.clip(-_MAX_FEATURE, _MAX_FEATURE), level, spread)

    def targets(self, outcomes: np.ndarray) -> np.ndarray:
        """Return ``outcomes`` (M, L) in spreads from the level, with spikes clipped; NaN without a spread."""
        scaled = (outcomes - self.level) / np.where(self.spread > 0.0, self.spread, np.nan)
        return scaled.clip(-_MAX_FEATURE, _MAX_FEATURE).astype(np.float32)


def without_absurd(history: np.ndarray) -> np.ndarray:
    """Return ``history`` (M, hours) with NaN for values so far out that they must be faulty readings.

    Clipping copes with only a few of them a week. A lasting change of level soon moves the deciles.
    A peak or dip that recurs at the same hour on most days is kept. ``history`` consists of whole days.
    """
    count = (~np.isnan(history)).sum(axis=1, keepdims=True)
    tenth = (count + 7) // 10  # at least one of three values
    ordered = np.sort(history, axis=1)
    low, high = (np.take_along_axis(ordered, rank, axis=1) for rank in (tenth, count - 1 - tenth))
    days = np.where(np.isnan(history), low, history).reshape(len(history), -1, HOURS)
    daily_range = np.ptp(known_median(days, axis=1), axis=2)
    margin = np.where(high > low, np.maximum(_ABSURD * (high - low), 2.0 * daily_range), np.inf)
    return np.where((history < low - margin) | (history > high + margin), np.nan, history)


def _fill_gaps(days: np.ndarray) -> np.ndarray:
    """Replace NaN in ``days`` (M, D, 24) by the median of that hour, or else of all hours, or else by 0."""
    gaps = np.isnan(days)
    if not gaps.any():
        return days
    profile = known_median(days, axis=1)
    profile = np.where(np.isnan(profile), np.nan_to_num(known_median(profile, axis=2)), profile)
    return np.where(gaps, profile, days)


def last_day_of_examples(history: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the latest 24 windows (..., 24, LOOKBACK) of a history whose outcomes (..., 24, L) have passed.

    The outcomes are NaN if the window lacks its last value or has less than `_MIN_HISTORY` hours of data.
    """
    stretches = sliding_window_view(history, LOOKBACK + HOURS, axis=-1)[..., -HOURS:, :]
    windows, outcomes = np.split(stretches, [LOOKBACK], axis=-1)
    known = ~np.isnan(windows)
    is_usable = known[..., -1:] & (known.sum(axis=-1, keepdims=True) >= _MIN_HISTORY)
    return windows, np.where(is_usable, outcomes, np.nan)


def within_two_days(hours: np.ndarray) -> np.ndarray:
    """Map lead times beyond 48 hours to the same hour of the second day."""
    return np.minimum(hours, HOURS + 1 + (hours - 1) % HOURS)


def _features(days: np.ndarray, spreads: np.ndarray) -> np.ndarray:
    """Return features (M, L, F) from days (M, D, 24) that end at 0, and from their spreads (M, D)."""
    changes = np.diff(days.reshape(len(days), -1), prepend=days[:, 0, :1]).reshape(days.shape)
    # Rescaling keeps a volatile day, or those before a jump in prices, from dominating the profiles.
    rescaled = changes / (0.4 * spreads + 0.6)[..., None]
    profiles = _PROFILE_WEIGHTS @ rescaled[:, 1:]  # (M, 4, L) hourly changes
    drifts = profiles.mean(axis=2, keepdims=True)
    paths = (profiles - drifts).cumsum(axis=2)
    surprises = changes[:, -1:] - _PROFILE_WEIGHTS @ rescaled[:, :-1]  # against the profiles of a day ago
    surprise_since = surprises[..., ::-1].cumsum(axis=2)  # (M, 4, 24) over the last 1, 2, ... hours
    levels = days.mean(axis=2)
    predictors = [
        *paths.swapaxes(0, 1),
        np.roll(profiles[:, _RECENT], -1, axis=1) - profiles[:, _RECENT],
        drifts[:, _WEEKLY] * LEADS,
        *(_PROFILE_WEIGHTS[:_WEEKLY] @ days[:, :-1, -1].T),  # earlier values at this hour
        levels[:, -1],
        *surprise_since[:, _USUAL, [0, 1, 3, 7]].T,
        surprise_since[:, _RECENT, 0],
        changes[:, -1, -1],
        *surprise_since[:, _RECENT:].mean(axis=2).T,
        *_profile_corrections(days, changes[:, -1], rescaled),
        known_median(days[:, -7:], axis=1),
    ]
    shapes = days - levels[..., None]
    variability = np.abs(shapes - shapes.mean(axis=1, keepdims=True)).mean(axis=1)  # (M, L)
    noise = rescaled - rescaled.mean(axis=1, keepdims=True)
    path_errors = (rescaled[:, 1:] - profiles[:, [_USUAL]]).cumsum(axis=2)
    variance = np.square(noise).mean(axis=(1, 2)) + 1e-6
    context = [
        *surprise_since[:, [_LAST, _USUAL, _WEEKLY]].std(axis=2).T,
        3.0 * np.sqrt(variance),
        *(3.0 * (noise[..., lag:] * noise[..., :-lag]).mean(axis=(1, 2)) / variance for lag in (1, 3)),
        np.abs(np.diff(levels)).mean(axis=1),
        np.abs(np.diff(levels[:, 7:] - levels[:, :-7])).mean(axis=1),
        spreads[:, -1],
        variability,
        variability[:, -1],
        np.abs(path_errors).mean(axis=1),
        days[:, -7:].min(axis=(1, 2)),
        days[:, -7:].max(axis=(1, 2)),
    ]
    values = np.empty((len(days), HOURS, NUM_FEATURES), np.float32)
    for index, column in enumerate(predictors + context):
        values[..., index] = column.reshape(len(days), -1)
    values[..., -_LEAD_FEATURES.shape[1] :] = _LEAD_FEATURES
    return values


def _profile_corrections(days: np.ndarray, latest: np.ndarray, rescaled: np.ndarray) -> list[np.ndarray]:
    """Return the differences (M, L) between four other forecasts and the usual daily profile.

    They follow the days with a similar level, those with a similar shape, the median day, and today's
    amplitude. ``latest`` (M, 24) are the last hourly changes, and ``rescaled`` (M, D, 24) those of all days.
    """
    paths = rescaled[:, 1:].cumsum(axis=2)
    usual = _PROFILE_WEIGHTS[_USUAL] @ paths
    offsets = days[:, :-1] - days[:, -1:]  # (M, D - 1, 24) from today
    by_level = _analogue_mean(days[:, 1:] - days[:, :-1, -1:], np.square(offsets) @ _LEVEL_RECENCY)
    by_shape = _analogue_mean(paths, np.square(offsets - offsets[..., -1:]) @ _SHAPE_RECENCY)
    median = known_median(rescaled[:, 1:], axis=1)[:, 0].cumsum(axis=1)
    expected = _PROFILE_WEIGHTS[_USUAL] @ rescaled[:, :-1]  # (M, 24)
    covariance = (latest * expected) @ _AMPLITUDE_RECENCY
    variance = np.square(expected) @ _AMPLITUDE_RECENCY
    amplitude = (covariance + _AMPLITUDE_PRIOR) / (variance + _AMPLITUDE_PRIOR)
    return [forecast - usual for forecast in (by_level, by_shape, median, amplitude[:, None] * usual)]


def _analogue_mean(paths: np.ndarray, distances: np.ndarray) -> np.ndarray:
    """Return a mean (M, L) of ``paths`` (M, days, L) that favours recent days and small ``distances``."""
    bandwidth = (known_median(distances, axis=1) + 1e-6) / 2.0
    weights = np.exp(-distances / bandwidth) * _ANALOGUE_RECENCY
    return np.einsum("md,mdl->ml", weights / weights.sum(axis=1, keepdims=True), paths)
