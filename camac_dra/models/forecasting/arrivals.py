"""A forecast of an agent's arrivals: its daily profile, plus a regression on recent deviations from it.

It estimates means, not medians, so that the forecasts of bursty agents add up to that of their pool.

Axes: n agents, B environments, R resources, W hours of history, L lead times, X predictors.
"""

from __future__ import annotations

import numpy as np
import torch

from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.observations.timeline import HOURS, known_mean
from camac_dra.models.forecasting.features import LEADS, LOOKBACK, last_day_of_examples
from camac_dra.models.forecasting.forecaster import RidgeRegression
from camac_dra.models.stacking import stackable

_PERSISTENCE = 0.97  # of a deviation, per hour, until the data say otherwise
_NUM_PREDICTORS = 2
_RIDGE_PENALTY = 1500.0


@stackable
class ArrivalForecaster(torch.nn.Module):
    """Forecasts the arrivals of n agents, with one regression for each of them or one for all."""

    def __init__(self) -> None:
        super().__init__()
        prior = torch.zeros(1, HOURS, _NUM_PREDICTORS)
        prior[..., 0] = torch.from_numpy(_PERSISTENCE**LEADS)
        self.regression = RidgeRegression(prior, _RIDGE_PENALTY)

    def forward(self, history: np.ndarray) -> np.ndarray:
        """Return the arrivals per step in each of the next 48 hours (B, n, R, 48), given (B, n, R, W)."""
        profile, predictors = _profile_and_predictors(history.swapaxes(0, 1))
        deviation = self.regression(self._by_regression(predictors, 2)).numpy().reshape(profile.shape)
        days = [profile + deviation, profile + deviation[..., -1:] * _PERSISTENCE**LEADS]
        return np.maximum(np.concatenate(days, axis=-1), 0.0).swapaxes(0, 1)

    def update(self, history: np.ndarray) -> None:
        """Learn from the latest day of ``history`` (B, n, R, W)."""
        history = history.swapaxes(0, 1)
        variance = _known_variance(history)  # (n, B, R)
        # Every regression gains one day's weight, of which busier agents get more.
        total = variance.reshape(len(self.regression.prior), -1).sum(axis=1)
        scale = np.sqrt(np.where(total > 1e-12, total, np.inf))[:, None, None, None]
        windows, outcomes = last_day_of_examples(history / scale)
        profile, predictors = _profile_and_predictors(windows)
        self.regression.update(self._by_regression(predictors, 2), self._by_regression(outcomes - profile, 1))

    def _by_regression(self, values: np.ndarray, trailing_axes: int) -> torch.Tensor:
        """Reshape (n, ..., *trailing) to (regressions, rows, *trailing)."""
        rows = values.reshape(len(self.regression.prior), -1, *values.shape[-trailing_axes:])
        return torch.from_numpy(rows.astype(np.float32))


def daily_variance(history: np.ndarray) -> np.ndarray:
    """Return the variance (...) of the means of the fully known days of ``history`` (..., W), or 0."""
    return _known_variance(_by_day(history).mean(axis=-1))


def forecast_std(variance: np.ndarray) -> np.ndarray:
    """Return the standard deviation (..., 48) of a forecast's lasting error, given the `daily_variance`."""
    hours = np.arange(1, 2 * HOURS + 1)
    return np.sqrt(variance[..., None] * (1.0 - _PERSISTENCE ** (2 * hours)))


def _known_variance(values: np.ndarray) -> np.ndarray:
    return known_mean(np.square(values - known_mean(values, -1)[..., None]), -1)


def _by_day(history: np.ndarray) -> np.ndarray:
    return history[..., -LOOKBACK:].reshape(*history.shape[:-1], -1, HOURS)


def _daily_profile(days: np.ndarray) -> np.ndarray:
    """Return the mean (..., L) of ``days`` (..., days, L), flattened as far as noise explains its shape."""
    mean_day = known_mean(days, -2, np.nan)
    level = known_mean(mean_day, -1)[..., None]
    shape = np.nan_to_num(mean_day - level)
    scatter = (days - mean_day[..., None, :]).var(axis=-1)  # NaN for an incomplete day
    noise = known_mean(scatter, -1) / np.maximum(np.isfinite(scatter).sum(axis=-1) - 1, 1)
    signal_share = 1.0 - noise / np.maximum(shape.var(axis=-1), noise + SMALLEST)  # James-Stein
    return level + signal_share[..., None] * shape


def _profile_and_predictors(history: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the profile (..., L), and the deviations from it (..., L, X) that predict the next ones."""
    days = _by_day(history)
    profile = _daily_profile(days)
    predictors = np.empty((*profile.shape, _NUM_PREDICTORS))
    predictors[..., 0] = days[..., -1, -1:] - profile[..., -1:]  # now
    predictors[..., 1] = days[..., -7, :] - profile  # a week before each coming hour
    return profile, np.where(np.isnan(predictors), 0.0, predictors)
