"""The hourly prices by which jobs are held, from the file or URL given to ``deploy --price``.

Axes: T hours, S slots of an hour.
"""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pandas as pd

from camac_dra.apps.holding.prices import HISTORY, HORIZON, HourlyPrices
from camac_dra.apps.plants.price_loader import PriceLoader
from camac_dra.config.schema.traces import ALWAYS
from camac_dra.coordination.live_price import NoPrice
from camac_dra.environment.dynamics.publication import Publication
from camac_dra.tables.cells.timestamps import HOUR
from camac_dra.tables.prices.options import PriceOptions
from camac_dra.tables.prices.reading import read_prices
from camac_dra.tables.prices.series import PriceTable
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once

_RESOURCES = ("jobs",)  # one price applies to all of them
_SLOT = 300.0  # seconds; an hour is remembered in parts, since one answer may cover only some of it
_MIN_HISTORY = 72  # hours that show a daily pattern
_MIN_PUBLISHED = 6  # hours that make up for a lack of history


class PriceFeed:
    """Live prices, with a memory of `HISTORY` hours for sources that show only a short window.

    Times without a UTC offset are in UTC, unless the options or the table name another zone.

    Attributes:
        unit: such as gCO2/kWh, if the source states it.
    """

    def __init__(self, options: PriceOptions) -> None:
        """Load the source; raise `ConfigurationError` if it is unreadable or does not fit the options."""

        def read_table(path: Path) -> PriceTable:
            return read_prices(replace(options, file=str(path), is_live=True), _RESOURCES)

        self._loader = PriceLoader(options.file, read_table, _RESOURCES, HOUR)
        self._past = pd.DataFrame(columns=["price", "published"], dtype=float)  # by the start of the slot
        self.unit: str | None = None
        if isinstance(self._loader.content, PriceTable):
            self.unit = self._loader.content.unit
        elif options != PriceOptions(options.file):
            raise ConfigurationError(
                f"--price: {self._loader.name}: holds one number, but the --price_* options describe a table"
            )

    def read(self, now: float) -> HourlyPrices | NoPrice:
        """Return the past, current and published prices at a Unix time, unless the current one is unknown."""
        table = self._loader.read(now)
        if isinstance(table, NoPrice):
            return table
        hours = self._update(table, now)
        num_known = hours["price"][hours.index <= now].count()
        num_published = hours["published"][hours.index > now].count()
        if num_known < _MIN_HISTORY and num_published < _MIN_PUBLISHED:
            warn_once(
                f"--price: {self._loader.name}: has less than {_MIN_HISTORY} hours of history and few or no "
                "future prices, so holding jobs will save little until the log folder has collected that many"
            )
        publication = Publication(hours[["published"]].to_numpy(), hours.index, ALWAYS)
        return HourlyPrices(
            float(hours.index[0]), hours["price"].to_numpy(), publication if num_published else None
        )

    def _update(self, table: PriceTable, now: float) -> pd.DataFrame:
        """Lay a table over the remembered past, and return the hourly means from the first known price on."""
        hour = now // HOUR * HOUR
        starts = np.arange(hour - HISTORY * HOUR, hour + HORIZON * HOUR, _SLOT)  # (T * S,)
        columns = {"price": table.series[0], "published": (table.forecasts or table.series)[0]}
        means = {name: table.mean_prices(series, starts, _SLOT) for name, series in columns.items()}
        slots = pd.DataFrame(means, starts).fillna(self._past)
        self._past = slots[starts <= now]
        by_hour = slots.groupby(starts // HOUR * HOUR)
        hours = by_hour.mean()
        is_usable = by_hour.count() == HOUR / _SLOT  # a coming hour must be published in full
        is_usable.loc[:hour] = True
        hours = hours.where(is_usable)
        return hours.loc[hours["price"].first_valid_index() :]
