"""Reads the price file given to ``deploy --price``, and reloads the file when it changes.

The file holds either a single price or a table of times and prices.

Axes: R resources, T times.
"""

from __future__ import annotations

import math
from dataclasses import replace
from datetime import datetime
from functools import partial
from pathlib import Path

import numpy as np

from camac_dra.coordination.live_price import Fault, NoPrice, base_price
from camac_dra.coordination.training_clock import TrainingClock
from camac_dra.tables.io.files import read_cells
from camac_dra.tables.prices.options import PriceOptions
from camac_dra.tables.prices.reading import read_prices
from camac_dra.tables.prices.series import PriceSeries, PriceTable
from camac_dra.utils.errors import ConfigurationError, TraceError
from camac_dra.utils.schema.environment import EnvironmentConfig

STALE_STEPS = 3  # training steps after which a number that has not been rewritten is stale
_DEFAULT_STEP = 3600.0  # seconds, if the step length in training is unknown
_NUMBER_BYTES = 256  # a longer file is a table
_FULL_COVERAGE = 0.95  # less than 1, because steps start a little after the rows do
_OPTIONS = "environment.dynamics.replay.price_table"
_PLAIN_HEADINGS = {"price", "forecast", "resource", "resource_type"}  # and one for the time
_RENAME_HINT = "To avoid half-written files, write to a temporary file and then rename it"


class PriceFile:
    """A `PriceSource` that reads prices from a file.

    The file holds a single price or a table of times and prices. For a table, the reported price is the mean
    price over the step that starts now, as in training. Times without a UTC offset are interpreted in the
    time zone that was used in training, unless the heading or ``replay.price_table`` names another.

    A table without dates, such as a daily tariff, repeats in a cycle. A table with dates does not repeat:
    once its last price has expired, no price is available.
    """

    def __init__(self, path: str, problem: EnvironmentConfig, training: TrainingClock) -> None:
        """Read the file; raise `ConfigurationError` if it is missing or unreadable."""
        self._path = Path(path).absolute()
        self._problem = problem
        self._training = training
        self._step = training.step_seconds or 1.0  # seconds over which prices are averaged
        self._max_age = STALE_STEPS * (training.step_seconds or _DEFAULT_STEP)
        self._version: tuple[int, ...] | None = None
        self._modified = 0.0
        self._content: float | PriceTable | NoPrice
        self._refresh()
        if isinstance(self._content, NoPrice):
            raise ConfigurationError(self._content.message)

    def read(self, now: float) -> np.ndarray | NoPrice:
        """Return the price (R,) at a Unix time, or the reason why no price is available."""
        self._refresh()
        content = self._content
        if isinstance(content, NoPrice):
            return content
        if isinstance(content, PriceTable):
            return self._look_up(content, now)
        if (age := now - self._modified) > self._max_age:
            return self._no_price(
                Fault.STALE,
                f"the file is {age / 60:.0f} min old. It must be rewritten at least every "
                f"{self._max_age / 60:g} min, even if the price is unchanged. Check the job that writes it",
            )
        return np.full(self._problem.num_resources, content)

    def schedule(self, times: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the prices and the published prices (T, R) as of the last `read`; a `PriceSchedule`."""
        table = self._content
        if not isinstance(table, PriceTable):
            unknown = np.full((len(times), self._problem.num_resources), np.nan)
            return unknown, unknown
        prices = self._step_prices(table, table.series, times, self._step)
        if not table.forecasts:
            return prices, prices
        return prices, self._step_prices(table, table.forecasts, times, self._step)

    def _look_up(self, table: PriceTable, now: float) -> np.ndarray | NoPrice:
        """Return a table's price (R,) for the step that begins at the Unix time ``now``."""
        (price,) = self._step_prices(table, table.series, np.array([now]), covered=1.0)
        if np.isnan(price).any():
            local = datetime.fromtimestamp(now, self._training.timezone)
            return self._no_price(
                Fault.STALE,
                f"has no price for the current time, {local:%Y-%m-%d %H:%M} in "
                f"{self._training.zone_name}. Add rows for the current time, with a UTC offset if the "
                "file uses another time zone",
            )
        return price

    def _step_prices(
        self, table: PriceTable, all_series: list[PriceSeries], times: np.ndarray, covered: float
    ) -> np.ndarray:
        """Return the mean prices (T, R) of the steps that begin at Unix ``times``.

        A step is NaN unless the table covers its first ``covered`` seconds.
        """
        columns = dict.fromkeys(self._problem.resource_ids, np.full(len(times), base_price(self._problem)))
        for series in all_series:
            means = table.mean_prices(series, times, self._step)
            means[table.coverage(series, times, covered) < _FULL_COVERAGE] = np.nan
            columns |= dict.fromkeys(series.resources, means)
        return np.column_stack(list(columns.values()))

    def _refresh(self) -> None:
        """Reload the file if it has changed."""
        try:
            status = self._path.stat()
            version = (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
            if version != self._version:
                self._version = version
                self._modified = status.st_mtime
                self._content = self._parse()
        except OSError as error:
            self._version = None
            fault = Fault.MISSING if isinstance(error, FileNotFoundError) else Fault.UNREADABLE
            hint = "Expected a file with one number, or with a table of times and prices"
            self._content = self._no_price(fault, f"cannot be read: {error.strerror or error}. {hint}")

    def _parse(self) -> float | PriceTable | NoPrice:
        """Parse the file as a single price or as a price table."""
        with self._path.open("rb") as file:
            start = file.read(_NUMBER_BYTES + 1)
        text = start.decode("utf-8-sig", errors="replace").strip()
        if len(start) > _NUMBER_BYTES or len(text.splitlines()) > 1:
            return self._parse_table()
        try:
            number = float(text)
        except ValueError:
            number = math.nan
        if math.isfinite(number):
            return number
        rule = f"must contain one number such as 0.21, or a table of times and prices, got {text[:40]!r}"
        return self._no_price(Fault.UNREADABLE, f"{rule}. {_RENAME_HINT}")

    def _parse_table(self) -> PriceTable | NoPrice:
        """Parse the file as a price table, which must have dates or times of day."""
        try:
            table = self._read_table()
        except Exception as error:  # noqa: BLE001 - a half-written archive or workbook can raise anything
            reason = str(error).removeprefix(f"{self._path}: ").rstrip(".")
            if "--price_" in reason:  # an option of init
                reason = reason.replace("--price_", f"--{_OPTIONS}.")
                advice = "Alternatively, keep only the time and price columns in the file"
                return self._no_price(Fault.UNREADABLE, f"{reason}. {advice}")
            return self._no_price(Fault.UNREADABLE, f"{reason}. {_RENAME_HINT}")
        if not table.dated and table.cycle is None:
            problem = f"column {table.time_columns[0]!r} must contain dates or times of day, not numbers"
            return self._no_price(Fault.UNREADABLE, problem)
        return table

    def _read_table(self) -> PriceTable:
        """Read the table with the options of ``init``, or without them if it is plain and they do not fit."""
        replay = self._problem.dynamics.replay
        headings = self._headings()
        is_plain = "price" in headings and len(headings - _PLAIN_HEADINGS) <= 1
        has_forecast = replay is not None and replay.price_forecast and "forecast" in headings
        plain = PriceOptions(
            str(self._path), forecast="forecast" if has_forecast else None, forecast_optional=True
        )
        read = partial(read_prices, resources=self._problem.resource_ids, zone=self._training.timezone)
        if replay is None or replay.price_table is None:
            return read(plain)
        stored = replay.price_table.model_dump(exclude={"forecast"} if is_plain else None, exclude_none=True)
        try:
            return read(replace(plain, **stored))
        except TraceError:
            if not is_plain:
                raise  # guessing could pick another column or node
            return read(plain)

    def _headings(self) -> set[str]:
        """Return the table's headings in lower case."""
        try:
            return {name.casefold() for name in read_cells(self._path).names}
        except TraceError:  # the first sheet of a workbook may be a cover
            return set()

    def _no_price(self, fault: Fault, problem: str) -> NoPrice:
        return NoPrice(fault, f"--price: {self._path}: {problem}")
