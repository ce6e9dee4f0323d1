"""Hourly prices, and the forecast of them that could have been made in each hour.

Axes: T hours with prices, M hours with forecasts, H hours of a forecast.
"""

from dataclasses import dataclass

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from camac_dra.environment.dynamics.publication import Publication
from camac_dra.environment.observations.timeline import HOURS, MAX_PERIODS, WINDOW, Horizon, Series
from camac_dra.tables.cells.timestamps import HOUR

HORIZON = MAX_PERIODS
HISTORY = 56 * HOURS  # to which a forecast is fitted before its first use


@dataclass(frozen=True)
class HourlyPrices:
    """The mean price of each hour, which counts as known from the start of that hour."""

    start: float  # Unix time, on the hour
    values: np.ndarray  # (T,) NaN where unknown
    publication: Publication | None = None  # of these hours' prices, or of a forecast of them

    def forecasts(self, first: int, last: int) -> np.ndarray:
        """Return the expected prices (M, H) as of the hours from ``first`` up to, but excluding, ``last``.

        A row begins with its own hour's price, and is NaN if that is unknown. It depends on no later price
        that was still unpublished. The regression is refitted at each midnight UTC.
        """
        from camac_dra.models.forecasting.forecaster import Forecaster  # torch is slow to import
        from camac_dra.models.forecasting.prices import forecast_prices, refit_regression

        hours = np.arange(max(first - HISTORY, 0), last)
        known = np.stack([self.values[hours], self.values[hours] - self._published(hours - 1, 1)[:, 0]])
        padded = np.pad(known, ((0, 0), (WINDOW - 1, 0)), constant_values=np.nan)
        history, errors = sliding_window_view(padded, WINDOW, axis=1)
        horizon = Horizon(HOURS, HORIZON - 1)
        forecaster = Forecaster.pretrained()
        forecasts = np.repeat(self.values[first:last, None], HORIZON, axis=1).astype(float)
        midnights = np.flatnonzero((self.start // HOUR + hours[1:]) % HOURS == 0) + 1
        for day in np.split(np.arange(len(hours)), midnights):
            refit_regression(forecaster, history[day[:1]])
            if len(rows := day[hours[day] >= first]):
                published = self._published(hours[rows], horizon.steps)[:, None]
                series = Series(horizon, history[rows, None], errors[rows, None], published, np.empty(0))
                forecasts[hours[rows] - first, 1:] += forecast_prices(series, forecaster).change[:, 0, 0]
        return forecasts

    def _published(self, hours: np.ndarray, count: int) -> np.ndarray:
        """Return the values (M, count) that follow ``hours`` (M,), with NaN for those not yet published."""
        if self.publication is None:
            return np.full((len(hours), count), np.nan)
        return self.publication.after(hours, count)[..., 0]
