"""The forecast of a price from its history."""

import numpy as np
import pytest
import torch

from camac_dra.environment.observations.timeline import Horizon, Series
from camac_dra.models.forecasting.forecaster import Forecaster
from camac_dra.models.forecasting.prices import forecast_prices


def forecast(forecaster, history, published=()):
    """Return the forecast prices of the next 24 hours, and their expected errors."""
    past = history[None, None]
    coming = np.full((1, 1, 24), np.nan)
    coming[..., : len(published)] = published
    series = Series(Horizon(24, 24), past, np.zeros_like(past), coming, np.zeros_like(past[None]))
    prices = forecast_prices(series, forecaster)
    return history[-1] + prices.change.ravel(), prices.error.ravel()


def test_saved_weights_keep_their_meaning_in_numpy_and_in_torch():
    forecaster = Forecaster.pretrained()
    features = np.sin(np.arange(24 * 41, dtype=np.float32)).reshape(1, 1, 24, 41)
    mean, error = forecaster(features)
    assert mean[0, 0, :3] == pytest.approx([0.53775, -0.69838, 0.76251], abs=2e-5)
    assert error[0, 0, :3] == pytest.approx([0.18044, 0.78958, 0.23530], abs=2e-5)
    tensor = torch.from_numpy(features)
    assert forecaster.loss(tensor, tensor[..., 0]).item() == pytest.approx(0.41161, abs=2e-5)
    assert np.isnan(forecaster(features * np.nan)).all()  # without a warning


@pytest.mark.parametrize("sign", [1, -1])
def test_the_forecast_follows_past_days_with_a_similar_morning(sign):
    hours = np.arange(24)
    morning, noon = (np.exp(-np.square((hours - peak) / 2)) for peak in (8, 13))
    kinds = np.append(np.random.default_rng(0).choice([-1, 1], 16), 1)
    days = np.cos(hours * np.pi / 12) + np.outer(kinds, morning + sign * noon)
    prices, _ = forecast(Forecaster.pretrained(), np.append(days[:-1], days[-1, :9]))
    assert prices[13 - 9] == pytest.approx(days[-1, 13], abs=0.4)


def test_only_unpublished_prices_carry_a_risk_premium():
    persistence = Forecaster()  # zero weights repeat the latest price
    prices, errors = forecast(persistence, np.sin(np.arange(400)), published=[0.5, 0.5])
    assert prices[:2] == pytest.approx(0.5)
    assert (prices[2:] - 0.5) / errors[2:] == pytest.approx(0.1)


@pytest.mark.parametrize("extreme", [5.0, 300.0])
def test_a_daily_extreme_of_a_flat_price_is_not_taken_for_a_faulty_reading(extreme):
    days = np.random.default_rng(0).uniform(30.0, 30.1, (17, 24))
    days[:, 2] = extreme
    prices, _ = forecast(Forecaster.pretrained(), days.ravel())
    assert (prices[2] - 30.0) / (extreme - 30.0) > 0.5
