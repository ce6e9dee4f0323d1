"""A forecast of an agent's arrivals: its daily profile, plus a regression on recent deviations from it.

It estimates means, not medians, so that the forecasts of bursty agents add up to that of their pool.

Axes: n agents, B environments, R resources, M series, D days, W hours of history, L lead times,
X predictors.
"""

import numpy as np
import torch

from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.observations.timeline import HOURS
from camac_dra.models.forecasting.features import LEADS, LOOKBACK, last_day_of_examples
from camac_dra.models.forecasting.forecaster import RidgeRegression
from camac_dra.models.stacking import stackable
from camac_dra.utils.compilation import compiled, dense, inlined
from camac_dra.utils.errors import ModelError
from camac_dra.utils.vectors import dot, known, known_mean, mean, nan_to_zero, variance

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
        if history.shape[-1] < LOOKBACK:  # compiled loops check no index
            raise ModelError(f"a history must have at least {LOOKBACK} hours, got {history.shape[-1]}")
        coefficients = dense(self.regression.coefficients.numpy())
        if len(coefficients) not in (1, history.shape[1]):
            raise ModelError(f"{len(coefficients)} forecasters need as many agents, got {history.shape[1]}")
        whole_days = history[..., history.shape[-1] % HOURS :]
        days = dense(whole_days).reshape(*history.shape[:-1], -1, HOURS)
        return _forecast(days, coefficients)

    def update(self, history: np.ndarray) -> None:
        """Learn from the latest day of ``history`` (B, n, R, W)."""
        history = history.swapaxes(0, 1)
        means = arrival_moments(history)[..., :1]
        variances = arrival_moments(np.square(history - means))[..., 0]  # (n, B, R)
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
        moments[index, 0] = known_mean(series[index])
        moments[index, 1] = nan_to_zero(variance(known(daily_means)))
    return moments


@compiled
def _forecast(history: np.ndarray, coefficients: np.ndarray) -> np.ndarray:
    """Return forecasts (B, n, R, 48) from ``history`` (B, n, R, D, 24) and regressions (n or 1, L, X)."""
    envs, agents, resources = history.shape[:3]
    forecasts = np.empty((envs, agents, resources, 2 * HOURS))
    for env in range(envs):
        for agent in range(agents):
            own = coefficients[agent % len(coefficients)]
            profiles, predictors = _describe(history[env, agent])
            for resource in range(resources):
                _extrapolate(profiles[resource], predictors[resource], own, forecasts[env, agent, resource])
    return forecasts


@inlined
def _extrapolate(
    profile: np.ndarray, predictors: np.ndarray, coefficients: np.ndarray, forecast: np.ndarray
) -> None:
    """Fill ``forecast`` (48,). On the second day, the first day's last deviation from the profile decays."""
    deviation = 0.0
    for lead in range(HOURS):
        deviation = dot(predictors[lead], coefficients[lead])
        forecast[lead] = max(profile[lead] + deviation, 0.0)
    for lead in range(HOURS):
        forecast[HOURS + lead] = max(profile[lead] + deviation * _DECAY[lead], 0.0)


@compiled
def _describe(series: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the profiles (M, L) and the predictors (M, L, X) of the last days of ``series`` (M, D, 24)."""
    profiles = np.empty((len(series), HOURS))
    predictors = np.empty((len(series), HOURS, _NUM_PREDICTORS))
    for index in range(len(series)):
        days = series[index, -LOOKBACK // HOURS :]
        profile = _daily_profile(days)
        for lead in range(HOURS):
            profiles[index, lead] = profile[lead]
            predictors[index, lead, 0] = nan_to_zero(days[-1, -1] - profile[-1])
            predictors[index, lead, 1] = nan_to_zero(days[-7, lead] - profile[lead])
    return profiles, predictors


@compiled
def _daily_profile(days: np.ndarray) -> np.ndarray:
    """Return the mean (L,) of ``days`` (D, L), flattened as far as noise explains its shape."""
    profile = _mean_day(days)
    level = known_mean(profile)
    scatter = np.empty(len(days))
    residuals = np.empty(HOURS)
    for day in range(len(days)):
        for hour in range(HOURS):
            residuals[hour] = days[day, hour] - profile[hour]
        scatter[day] = variance(residuals)  # NaN for an incomplete day
    noise = known_mean(scatter) / max(len(known(scatter)) - 1, 1)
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
    counts = np.zeros(HOURS)
    for day in range(len(days)):
        for hour in range(HOURS):
            means[hour] += nan_to_zero(days[day, hour])
            counts[hour] += not np.isnan(days[day, hour])
    for hour in range(HOURS):
        means[hour] /= counts[hour]
    return means
