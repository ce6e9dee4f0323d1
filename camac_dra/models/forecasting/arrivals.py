"""A forecast of an agent's arrivals: its daily profile, plus a regression on recent deviations from it.

It estimates means, not medians, so that the forecasts of bursty agents add up to that of their pool.

Axes: n agents, B environments, R resources, M series, D days, W hours of history, L lead times,
X predictors.
"""

from __future__ import annotations

import numpy as np
import torch

from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.observations.timeline import HOURS, known_mean
from camac_dra.models.forecasting.features import LEADS, LOOKBACK, last_day_of_examples
from camac_dra.models.forecasting.forecaster import RidgeRegression
from camac_dra.models.forecasting.vectors import known_or_zero, mean, variance
from camac_dra.models.stacking import stackable
from camac_dra.utils.compilation import compiled, dense

_PERSISTENCE = 0.97  # of a deviation, per hour, until the data say otherwise
_NUM_PREDICTORS = 2
_RIDGE_PENALTY = 1500.0
_DECAY = _PERSISTENCE**LEADS

ERROR_GROWTH = np.sqrt(1.0 - _PERSISTENCE ** (2 * np.arange(1, 2 * HOURS + 1)))
"""(48,) the standard deviation of a forecast's lasting error, relative to that of the daily means."""


@stackable
class ArrivalForecaster(torch.nn.Module):
    """Forecasts the arrivals of n agents, with one regression for each of them or one for all."""

    def __init__(self) -> None:
        super().__init__()
        prior = torch.zeros(1, HOURS, _NUM_PREDICTORS)
        prior[..., 0] = torch.from_numpy(_DECAY)
        self.regression = RidgeRegression(prior, _RIDGE_PENALTY)

    def forward(self, history: np.ndarray) -> np.ndarray:
        """Return the arrivals per step in each of the next 48 hours (B, n, R, 48), given (B, n, R, W)."""
        profile, predictors = _profile_and_predictors(history.swapaxes(0, 1))
        deviation = self.regression(self._by_regression(predictors, 2)).numpy().reshape(profile.shape)
        days = [profile + deviation, profile + deviation[..., -1:] * _DECAY]
        return np.maximum(np.concatenate(days, axis=-1), 0.0).swapaxes(0, 1)

    def update(self, history: np.ndarray) -> None:
        """Learn from the latest day of ``history`` (B, n, R, W)."""
        history = history.swapaxes(0, 1)
        variances = known_mean(np.square(history - known_mean(history, -1)[..., None]), -1)  # (n, B, R)
        # Every regression gains one day's weight, of which busier agents get more.
        total = variances.reshape(len(self.regression.prior), -1).sum(axis=1)
        scale = np.sqrt(np.where(total > 1e-12, total, np.inf))[:, None, None, None]
        windows, outcomes = last_day_of_examples(history / scale)
        profile, predictors = _profile_and_predictors(windows)
        self.regression.update(self._by_regression(predictors, 2), self._by_regression(outcomes - profile, 1))

    def _by_regression(self, values: np.ndarray, trailing_axes: int) -> torch.Tensor:
        """Reshape (n, ..., *trailing) to (regressions, rows, *trailing)."""
        rows = values.reshape(len(self.regression.prior), -1, *values.shape[-trailing_axes:])
        return torch.from_numpy(rows.astype(np.float32))


def arrival_moments(history: np.ndarray) -> np.ndarray:
    """Return the mean of ``history`` (..., W), and the variance of its fully known days' means: (..., 2)."""
    return _moments(dense(history).reshape(-1, history.shape[-1])).reshape(*history.shape[:-1], 2)


def _profile_and_predictors(history: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the profile (..., L), and the deviations from it (..., L, X) that predict the next ones."""
    profiles, predictors = _describe(dense(history[..., -LOOKBACK:]).reshape(-1, LOOKBACK // HOURS, HOURS))
    shape = (*history.shape[:-1], HOURS)
    return profiles.reshape(shape), predictors.reshape(*shape, _NUM_PREDICTORS)


@compiled
def _moments(series: np.ndarray) -> np.ndarray:
    moments = np.empty((len(series), 2))
    daily_means = np.empty(LOOKBACK // HOURS)
    for index in range(len(series)):
        recent = series[index, -LOOKBACK:]
        for day in range(len(daily_means)):
            daily_means[day] = mean(recent[day * HOURS : (day + 1) * HOURS])
        moments[index, 0] = mean(known_or_zero(series[index]))
        moments[index, 1] = variance(known_or_zero(daily_means))
    return moments


@compiled
def _describe(series: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the profiles (M, L) and the predictors (M, L, X) of ``series`` (M, D, 24)."""
    profiles = np.empty((len(series), HOURS))
    predictors = np.empty((len(series), HOURS, _NUM_PREDICTORS))
    for index in range(len(series)):
        days = series[index]
        profile = _daily_profile(days)
        now = days[-1, -1] - profile[-1]
        for lead in range(HOURS):
            last_week = days[-7, lead] - profile[lead]
            profiles[index, lead] = profile[lead]
            predictors[index, lead, 0] = 0.0 if np.isnan(now) else now
            predictors[index, lead, 1] = 0.0 if np.isnan(last_week) else last_week
    return profiles, predictors


@compiled
def _daily_profile(days: np.ndarray) -> np.ndarray:
    """Return the mean (L,) of ``days`` (D, L), flattened as far as noise explains its shape."""
    profile = _mean_day(days)
    level = mean(known_or_zero(profile))
    scatter = np.empty(len(days))
    residuals = np.empty(HOURS)
    for day in range(len(days)):
        for hour in range(HOURS):
            residuals[hour] = days[day, hour] - profile[hour]
        scatter[day] = variance(residuals)  # NaN for an incomplete day
    scatter = known_or_zero(scatter)
    noise = mean(scatter) / max(len(scatter) - 1, 1)
    for hour in range(HOURS):
        if np.isnan(profile[hour]):
            profile[hour] = level
    signal_share = 1.0 - noise / max(variance(profile), noise + SMALLEST)  # James-Stein
    for hour in range(HOURS):
        profile[hour] = level + signal_share * (profile[hour] - level)
    return profile


@compiled
def _mean_day(days: np.ndarray) -> np.ndarray:
    """Return the mean (L,) of the known values of each hour, or NaN."""
    means = np.zeros(HOURS)
    for hour in range(HOURS):
        count = 0
        for day in range(len(days)):
            if not np.isnan(days[day, hour]):
                means[hour] += days[day, hour]
                count += 1
        means[hour] /= count
    return means
