"""Reads the price file given to ``deploy --price``, and reloads the file when it changes.

The file holds either a single price or a table of times and prices.

Axes: R resources.
"""

from __future__ import annotations

import math
from datetime import UTC, datetime
from pathlib import Path

import numpy as np

from camac_dra.coordination.live_price import Fault, NoPrice, base_price
from camac_dra.coordination.training_clock import TrainingClock
from camac_dra.tables.prices.reading import PriceOptions, PriceSeries, PriceTable, read_prices
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema.environment import EnvironmentConfig

STALE_STEPS = 3  # training steps after which a number that has not been rewritten is stale
_DEFAULT_STEP = 3600.0  # seconds, if the step length in training is unknown
_NUMBER_BYTES = 256  # a longer file is a table
_MONDAY = 4 * 86_400.0  # the first Monday of 1970; weekly tariffs begin on a Monday
_RENAME_HINT = "To avoid half-written files, write to a temporary file and then rename it"


class PriceFile:
    """A `PriceSource` that reads prices from a file.

    The file holds a single price or a table of times and prices. For a table, the reported price is the mean
    price over the step that starts now, as in training. Times without a UTC offset are interpreted in the
    time zone that was used in training.

    A table without dates, such as a daily tariff, repeats in a cycle. A table with dates does not repeat:
    once its last price has expired, no price is available.
    """

    def __init__(self, path: str, problem: EnvironmentConfig, training: TrainingClock) -> None:
        """Read the file; raise `ConfigurationError` if it is missing or unreadable."""
        self._path = Path(path).absolute()
        self._problem = problem
        self._training = training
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

    def _look_up(self, table: PriceTable, now: float) -> np.ndarray | NoPrice:
        """Return a table's price (R,) for the step that begins at the Unix time ``now``."""
        local = datetime.fromtimestamp(now, self._training.timezone)
        time = local.replace(tzinfo=UTC).timestamp() if table.utc_offset is None else now + table.utc_offset
        prices = dict.fromkeys(self._problem.resource_ids, base_price(self._problem))
        for series in table.series:
            price = _mean_price(series, time, self._training.step_seconds or 1.0, table.cycle)
            if price is None:
                return self._no_price(
                    Fault.STALE,
                    f"has no price for the current time, {local:%Y-%m-%d %H:%M} in "
                    f"{self._training.zone_name}. Add rows for the current time, with a UTC offset if the "
                    "file uses another time zone",
                )
            prices |= dict.fromkeys(series.resources, price)
        return np.array(list(prices.values()))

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
            table = read_prices(PriceOptions(str(self._path)), self._problem.resource_ids)
        except Exception as error:  # noqa: BLE001 - a half-written archive or workbook can raise anything
            reason = str(error).removeprefix(f"{self._path}: ").rstrip(".")
            advice = "deploy does not support that option; keep only the time and price columns in the file"
            if "--price_" in reason:
                return self._no_price(Fault.UNREADABLE, f"{reason} ({advice})")
            return self._no_price(Fault.UNREADABLE, f"{reason}. {_RENAME_HINT}")
        if not table.dated and table.cycle is None:
            problem = f"column {table.time_columns[0]!r} must contain dates or times of day, not numbers"
            return self._no_price(Fault.UNREADABLE, problem)
        return table

    def _no_price(self, fault: Fault, problem: str) -> NoPrice:
        return NoPrice(fault, f"--price: {self._path}: {problem}")


def _mean_price(series: PriceSeries, time: float, seconds: float, cycle: float | None) -> float | None:
    """Return the mean price from ``time`` to ``time + seconds``, ignoring periods that have no price.

    The result is None if there is no price at ``time`` itself.
    """
    begins = np.array([[time]])
    if cycle is not None:  # a price or the step may reach into the next cycle
        begins = (begins - _MONDAY) % cycle + cycle * np.array([[-1.0], [0.0], [1.0]])
    if not ((series.starts <= begins) & (begins < series.ends)).any():
        return None
    overlaps = np.minimum(series.ends, begins + seconds) - np.maximum(series.starts, begins)
    return float(np.average(series.values, weights=overlaps.clip(0.0).sum(axis=0)))
