"""The prices of a trained problem's steps, from the file or URL given to ``deploy --price``.

Axes: R resources, T times.
"""

from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np

from camac_dra.apps.plants.price_loader import PriceLoader
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.coordination.live_price import NoPrice, base_price
from camac_dra.coordination.training_clock import TrainingClock
from camac_dra.tables.io.files import read_cells
from camac_dra.tables.prices.options import PriceOptions
from camac_dra.tables.prices.reading import guess_prices, read_prices
from camac_dra.tables.prices.series import PriceSeries, PriceTable
from camac_dra.utils.errors import TraceError

_DEFAULT_STEP = 3600.0  # seconds, if the step length in training is unknown
_FULL_COVERAGE = 0.95  # less than 1, because steps start a little after the rows do
_OPTIONS = "environment.dynamics.replay.price_table"
_PLAIN_HEADINGS = {"price", "forecast", "resource", "resource_type"}  # and one for the time


class PriceFile:
    """A `PriceSource` that reads prices from a file or a URL.

    The file holds a single price or a table of times and prices. For a table, the reported price is the mean
    price over the step that starts now, as in training. Times without a UTC offset are interpreted in the
    time zone that was used in training, unless the heading or ``replay.price_table`` names another.
    """

    def __init__(self, path: str, problem: EnvironmentConfig, training: TrainingClock) -> None:
        """Read the file; raise `ConfigurationError` if it is missing or unreadable."""
        self._problem = problem
        self._training = training
        self._step = training.step_seconds or 1.0  # seconds over which prices are averaged
        self._loader = PriceLoader(
            path, self._read_table, problem.resource_ids, training.step_seconds or _DEFAULT_STEP
        )

    def read(self, now: float) -> np.ndarray | NoPrice:
        """Return the price (R,) at a Unix time, or the reason why no price is available."""
        table = self._loader.read(now)
        if isinstance(table, NoPrice):
            return table
        return self._step_prices(table, table.series, np.array([now]), min_coverage=0.0)[0]

    def schedule(self, times: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the prices and the published prices (T, R) as of the last `read`; a `PriceSchedule`."""
        table = self._loader.content
        if not isinstance(table, PriceTable):
            unknown = np.full((len(times), self._problem.num_resources), np.nan)
            return unknown, unknown
        prices = self._step_prices(table, table.series, times, _FULL_COVERAGE)
        if not table.forecasts:
            return prices, prices
        return prices, self._step_prices(table, table.forecasts, times, _FULL_COVERAGE)

    def _step_prices(
        self, table: PriceTable, all_series: list[PriceSeries], times: np.ndarray, min_coverage: float
    ) -> np.ndarray:
        """Return the mean prices (T, R) of the steps that begin at Unix ``times``.

        A step is NaN unless the table covers at least the share ``min_coverage`` of it.
        """
        columns = dict.fromkeys(self._problem.resource_ids, np.full(len(times), base_price(self._problem)))
        for series in all_series:
            means = table.mean_prices(series, times, self._step)
            means[table.coverage(series, times, self._step) < min_coverage] = np.nan
            columns |= dict.fromkeys(series.resources, means)
        return np.column_stack(list(columns.values()))

    def _read_table(self, path: Path) -> PriceTable:
        """Read a table. Errors name the stored settings instead of the options of ``init``."""
        try:
            return self._read_as_in_training(path)
        except TraceError as error:
            if "--price_" not in str(error):
                raise
            reason = str(error).rstrip(".").replace("--price_", f"--{_OPTIONS}.")
            advice = "Alternatively, keep only the time and price columns in the file"
            raise TraceError(f"{reason}. {advice}") from None

    def _read_as_in_training(self, path: Path) -> PriceTable:
        """Read the table with the options of ``init``, or without them if it is plain and they do not fit."""
        replay = self._problem.dynamics.replay
        headings = _headings(path)
        is_plain = "price" in headings and len(headings - _PLAIN_HEADINGS) <= 1
        has_forecast = replay is not None and replay.price_forecast and "forecast" in headings
        forecast = "forecast" if has_forecast else None
        plain = PriceOptions(str(path), forecast=forecast, forecast_optional=True, is_live=True)
        read = partial(read_prices, resources=self._problem.resource_ids, zone=self._training.timezone)
        if replay is None or replay.price_table is None:
            return read(plain)
        stored = replay.price_table.model_dump(exclude={"forecast"} if is_plain else None, exclude_none=True)
        try:
            return guess_prices(replace(plain, **stored), self._problem.resource_ids, self._training.timezone)
        except TraceError:
            if not is_plain:
                raise  # guessing could pick another column or node
            return read(plain)


def _headings(path: Path) -> set[str]:
    try:
        return {name.casefold() for name in read_cells(path).names}
    except TraceError:  # the first sheet of a workbook may be a cover
        return set()
