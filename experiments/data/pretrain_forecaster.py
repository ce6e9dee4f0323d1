"""Make the forecaster's starting weights from generated series.

A series imitates a power system: load less solar and wind power, passed through a supply curve. No recorded
data enter the weights. This takes about two minutes on one core.
"""

import numpy as np
import torch
from numpy.lib.stride_tricks import sliding_window_view
from scipy.signal import lfilter

from camac_dra.models.forecasting.features import HOURS, LOOKBACK, NUM_PREDICTORS, Features
from camac_dra.models.forecasting.forecaster import STARTING_WEIGHTS, Forecaster

LENGTH = 35 * HOURS
ROUNDS = 70
SERIES_PER_ROUND = 200
WINDOWS_PER_SERIES = 16
STEPS_PER_ROUND = 100
SHORT_HISTORY_SHARE = 0.1


class SeriesGenerator:
    """Draws hourly series, each with its own mix of cycles, weather, spikes and jumps."""

    def __init__(self, rng: np.random.Generator) -> None:
        self._rng = rng

    def series(self) -> np.ndarray:
        """Return a new series of `LENGTH` hours."""
        rng = self._rng
        hours = np.arange(LENGTH) + rng.integers(7 * HOURS)
        clock = hours * (1.0 + rng.choice([-1, 1]) * self._size(0.001, 0.02, 0.15))  # cheap hours may drift
        weather = self._size(0.6, 1.6) if rng.random() < 0.9 else self._size(0.01, 0.5)
        weekday = hours // HOURS % 7
        holiday = self._size(0.2, 1.5, 0.7) * ((weekday == 6) + rng.uniform(0.4, 1.0) * (weekday == 5))
        holiday = lfilter([0.4], [1.0, -0.6], holiday)
        daytime = np.maximum(np.cos(2.0 * np.pi * (clock - rng.uniform(11, 15)) / HOURS) + 0.2, 0.0)
        load = self._profile(clock) * (
            1.0 - 0.3 * holiday + weather * self._size(0.05, 0.4) * self._noise(60, 4)
        )
        solar = (
            self._size(0.7, 4.0, 0.6) * daytime * (1.0 + weather * self._size(0.1, 0.4) * self._noise(50, 4))
        )
        wind = self._size(0.2, 2.5) * self._noise(rng.uniform(10, 100), rng.uniform(0.5, 6))
        volatility = np.exp(
            rng.uniform(0, 0.5) * self._profile(clock) + rng.uniform(0, 0.5) * self._noise(30)
        )
        imbalance = self._size(0.05, 0.7) * self._noise(rng.uniform(1, 8), rng.uniform(0.1, 1.5))
        imbalance += self._size(0.03, 0.4, 0.7) * self._noise(0.3)
        net_load = load - holiday * (0.7 + daytime) - solar + weather * (wind + volatility * imbalance)
        return self._with_shocks(_standardised(self._supply_curve(_standardised(net_load))))

    def _size(self, low: float, high: float, probability: float = 1.0) -> float:
        """Return a log-uniform number with the given probability, and otherwise 0."""
        return low * (high / low) ** self._rng.random() if self._rng.random() < probability else 0.0

    def _noise(self, *time_constants: float) -> np.ndarray:
        """Return unit noise, smoothed with each time constant, in hours."""
        poles = np.exp(-1.0 / np.array(time_constants))
        return _standardised(lfilter([1.0], np.poly(poles), self._rng.standard_normal(LENGTH + 200))[200:])

    def _profile(self, clock: np.ndarray) -> np.ndarray:
        """Return a random daily cycle."""
        decay = np.arange(1, 7) ** self._rng.uniform(0.7, 2.0)
        harmonics = self._rng.standard_normal((6, 2)) @ np.array([1.0, 1.0j]) / decay
        day = _standardised(np.fft.irfft([0.0, *harmonics], HOURS))
        return np.interp(clock, np.arange(HOURS), day, period=HOURS)

    def _supply_curve(self, net_load: np.ndarray) -> np.ndarray:
        rng = self._rng
        match rng.choice(["linear", "floor", "steps", "scarcity", "tails"], p=[0.3, 0.15, 0.2, 0.2, 0.15]):
            case "floor":
                return np.maximum(net_load, rng.uniform(-1.5, -0.3))
            case "steps":
                steepness = self._size(1.5, 20.0)
                steps = np.tanh(steepness * (net_load - rng.normal(-0.2, 0.8, (2, 1))))
                return steps.sum(axis=0) + 2.0 * net_load / steepness
            case "scarcity":
                return np.exp(rng.uniform(0.2, 0.8) * net_load)
            case "tails":
                return np.sinh(rng.uniform(0.4, 1.0) * (net_load - rng.uniform(-0.3, 1.0)))
        return net_load

    def _with_shocks(self, price: np.ndarray) -> np.ndarray:
        """Add spikes, which favour dear hours, and perhaps a lasting change of scale."""
        rng = self._rng
        spiking = rng.random(LENGTH) < self._size(0.002, 0.03, 0.3) * np.exp(np.minimum(price, 2.0))
        price = price + lfilter([1.0], [1.0, -rng.uniform(0, 0.6)], spiking * rng.lognormal(1.0, 1.0, LENGTH))
        price += rng.uniform(0.0, 5.0)
        price[rng.integers(LENGTH) :] *= self._size(0.2, 5.0, 0.12) or 1.0
        return price


def _standardised(values: np.ndarray) -> np.ndarray:
    return (values - values.mean()) / values.std()


def examples(rng: np.random.Generator) -> tuple[torch.Tensor, torch.Tensor]:
    """Return shuffled features (1, M, L, F) and targets (1, M, L) from new series."""
    generator = SeriesGenerator(rng)
    parts = [
        rng.choice(sliding_window_view(generator.series(), LOOKBACK + HOURS), WINDOWS_PER_SERIES)
        for _ in range(SERIES_PER_ROUND)
    ]
    windows = rng.permutation(np.concatenate(parts))
    for row in np.flatnonzero(rng.random(len(windows)) < SHORT_HISTORY_SHARE):
        windows[row, : rng.integers(LOOKBACK - HOURS)] = np.nan
    features = Features.of(windows[:, :LOOKBACK])
    targets = features.targets(windows[:, LOOKBACK:])
    return torch.from_numpy(features.values)[None], torch.from_numpy(targets)[None]


def pretrain(rounds: int = ROUNDS, seed: int = 0) -> Forecaster:
    """Return a forecaster whose network and regression prior are fitted to generated series."""
    rng = np.random.default_rng(seed)
    generator = torch.Generator().manual_seed(seed)
    forecaster = Forecaster()
    regression = forecaster.regression
    for weight in list(forecaster.weights)[:-1]:
        torch.nn.init.normal_(weight, std=weight.shape[1] ** -0.5, generator=generator)
    optimizer = torch.optim.Adam(forecaster.parameters(), fused=True)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.004, rounds * STEPS_PER_ROUND, pct_start=0.1)
    for _ in range(rounds):
        features, targets = examples(rng)
        regression.update(features[..., :NUM_PREDICTORS], targets)
        # The leads of one window are correlated, so each lead is shuffled on its own.
        order = torch.rand(targets.shape[1:], generator=generator).argsort(0)
        for rows in order.chunk(STEPS_PER_ROUND):
            optimizer.zero_grad()
            forecaster.loss(features[:, rows, range(HOURS)], targets[:, rows, range(HOURS)]).backward()
            optimizer.step()
            schedule.step()
    forecaster.regression = type(regression)(regression.coefficients)
    return forecaster


if __name__ == "__main__":
    torch.set_num_threads(1)
    np.savez_compressed(STARTING_WEIGHTS, **pretrain().state_dict())
