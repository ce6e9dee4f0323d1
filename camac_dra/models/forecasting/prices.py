"""The expected price of each coming period, from the history and from published prices.

A published value may be the price itself or a forecast of it. Both are treated alike: they are corrected by
their expected error, which is always zero for true prices.

Axes: n stacked forecasters, B environments, R resources, M = B * R series, L lead times,
T coming periods.
"""

from dataclasses import dataclass

import numpy as np
import torch

from camac_dra.environment.observations.timeline import HOURS, Horizon, Series
from camac_dra.models.forecasting.features import (
    LEADS,
    LOOKBACK,
    NUM_PREDICTORS,
    Features,
    last_day_of_examples,
    without_absurd,
)
from camac_dra.models.forecasting.forecaster import Forecaster
from camac_dra.utils.compilation import compiled, dense, inlined
from camac_dra.utils.vectors import column_medians

_ERROR_QUANTILES = (0.01, 0.99)  # beyond which an error is a spike
_TREND_DECAY = 0.9**LEADS  # by hour of the second day
_RISK_PREMIUM = 0.1  # in expected errors; a robust fit underestimates the mean of prices that spike upwards

Examples = tuple[torch.Tensor, torch.Tensor]  # the features and targets that `Forecaster.loss` takes


@dataclass(frozen=True)
class PriceForecast:
    """Expected prices, on the scale of the `Series`."""

    change: np.ndarray  # (B, n, R, T) from the current price; 0 if that is unknown
    error: np.ndarray  # (B, n, R, T) expected absolute error
    spread: np.ndarray  # (B, 1, R, 1) usual variation within a day; 0 for a constant price


def forecast_prices(series: Series, forecaster: Forecaster) -> PriceForecast:
    """Return the published prices, corrected by their expected error, and a forecast for other periods."""
    horizon = series.horizon
    history, errors, published = (
        dense(values).reshape(-1, values.shape[-1])
        for values in (series.price, series.error, series.published)
    )
    hours = horizon.middles * HOURS / horizon.day  # (T,)
    windows, hours_published = _extend_history(history, published, horizon)
    features = Features.of(without_absurd(windows))
    mean, error = map(dense, forecaster(features.values[None]))
    leads = hours - hours_published  # (M, T)
    mean, error = _forecast_periods(mean, error, features.level, features.spread, leads, published)
    if (np.abs(errors) > 0.0).any():
        is_published = ~np.isnan(published)
        correction, correction_error = _forecast_error(without_absurd(errors), hours)
        mean = mean + correction * (is_published | (hours_published > 0))
        error = np.where(is_published, correction_error, error)
    _subtract_current(mean, error, history)
    shape = series.price.shape[:2]
    parts = (mean, error, features.spread[None])
    return PriceForecast(*(part.reshape(len(part), *shape, -1).swapaxes(0, 1) for part in parts))


def refit_regression(forecaster: Forecaster, history: np.ndarray) -> Examples | None:
    """Refit with the latest day of hourly prices (M, W), and return that day's examples, if it has any."""
    windows, outcomes = map(np.concatenate, last_day_of_examples(without_absurd(history)))
    described = Features.of(windows)
    features = torch.from_numpy(described.values)[None]
    targets = torch.from_numpy(described.targets(outcomes))[None]
    if not targets.isfinite().any():
        return None
    forecaster.regression.update(features[..., :NUM_PREDICTORS], targets)
    return features, targets


def _forecast_error(errors: np.ndarray, hours: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the error of published values at the lead times ``hours``, and its uncertainty, (M, T) each.

    The model is an AR(1) process around the median of the hourly ``errors`` (M, W).
    """
    bias = np.nan_to_num(column_medians(dense(errors.T)))[:, None]
    deviations = np.nan_to_num(errors - bias)
    deviations = deviations.clip(*np.quantile(deviations, _ERROR_QUANTILES, axis=1, keepdims=True))
    covariance = (deviations[:, 1:] * deviations[:, :-1]).sum(axis=1, keepdims=True)
    variance = np.square(deviations).sum(axis=1, keepdims=True)
    persistence = np.clip(covariance / np.where(variance > 0.0, variance, np.inf), 0.0, 1.0) ** hours
    usual_size = np.abs(deviations).mean(axis=1, keepdims=True)
    return bias + persistence * deviations[:, -1:], usual_size * np.sqrt(1.0 - persistence**2)


def _extend_history(
    history: np.ndarray, published: np.ndarray, horizon: Horizon
) -> tuple[np.ndarray, np.ndarray]:
    """Return windows (M, LOOKBACK) that end at the last published hour, and the lead (M, 1) of that hour."""
    if np.isnan(published).all():
        return history[:, -LOOKBACK:], np.zeros((len(history), 1))
    hours = np.arange(1, horizon.steps * HOURS // horizon.day + 1)
    hourly = published[:, horizon.edges[1:].searchsorted(hours * horizon.day / HOURS)]
    last = (hours * ~np.isnan(hourly)).max(axis=1, keepdims=True, initial=0)
    extended = np.concatenate([history[:, -LOOKBACK:], hourly], axis=1)
    return extended[np.arange(len(last))[:, None], last + np.arange(LOOKBACK)], last


@compiled
def _forecast_periods(
    means: np.ndarray,
    errors: np.ndarray,
    level: np.ndarray,
    spread: np.ndarray,
    leads: np.ndarray,
    published: np.ndarray,
) -> tuple[np.ndarray, np.ndarray]:
    """Return each period's published price, or else its forecast with the risk premium, and the error.

    The results are (n, M, T). The hourly ``means`` and ``errors`` (n, M, L) are on the scale of `Features`,
    and ``leads`` (M, T) are the periods' lead times in hours.
    """
    expected = np.empty((len(means), *published.shape))
    expected_errors = np.empty(expected.shape)
    for member in range(len(means)):
        for row in range(len(published)):
            for period, price in enumerate(published[row]):
                error = 0.0
                if np.isnan(price):
                    mean, error = _at_lead(means[member, row], errors[member, row], leads[row, period])
                    error *= spread[row, 0]
                    price = level[row, 0] + spread[row, 0] * mean + _RISK_PREMIUM * error
                expected[member, row, period] = price
                expected_errors[member, row, period] = error
    return expected, expected_errors


@compiled
def _subtract_current(prices: np.ndarray, errors: np.ndarray, history: np.ndarray) -> None:
    """Turn ``prices`` (n, M, T) into changes. Without a current price, changes and errors become 0."""
    for member in range(len(prices)):
        for row in range(len(history)):
            for period in range(prices.shape[2]):
                prices[member, row, period] -= history[row, -1]
                if np.isnan(history[row, -1]):
                    prices[member, row, period] = errors[member, row, period] = 0.0


@inlined
def _at_lead(mean: np.ndarray, error: np.ndarray, lead: float) -> tuple[float, float]:
    """Interpolate an hourly forecast (L,) and its error."""
    lead = max(lead, 0.0)
    hour = int(lead)
    before, after = _at_hour(mean, error, hour), _at_hour(mean, error, hour + 1)
    part = lead - hour
    return before[0] + part * (after[0] - before[0]), before[1] + part * (after[1] - before[1])


@inlined
def _at_hour(mean: np.ndarray, error: np.ndarray, hour: int) -> tuple[float, float]:
    """Return a forecast (L,) and its error. Later days repeat the first, but start where that ended."""
    if hour <= 0:
        return 0.0, 0.0
    lead = (hour - 1) % HOURS
    trend = mean[-1] * _TREND_DECAY[lead] if hour > HOURS else 0.0
    return mean[lead] + trend, error[lead]
