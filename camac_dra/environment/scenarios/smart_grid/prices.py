"""The prices of the charging scenario, read like those of ``init --price``.

Axes: D days, T time slots of an episode, F forecasts.
"""

import re
from datetime import UTC, tzinfo

import numpy as np
import pandas as pd

from camac_dra.config.schema.traces import PriceTableConfig, SessionsConfig
from camac_dra.tables.cells.timestamps import seconds_of
from camac_dra.tables.prices.alignment import prices_at
from camac_dra.tables.prices.options import PriceOptions
from camac_dra.tables.prices.reading import guess_prices
from camac_dra.tables.prices.series import PriceTable
from camac_dra.tables.prices.time_zones import zone_of_timestamps
from camac_dra.tables.strict_csv import resolve_path
from camac_dra.tables.trace_cache import read_cached
from camac_dra.utils.errors import ConfigurationError, TraceError, refuse_doubts
from camac_dra.utils.logger import warn_once

SECTION = "environment.dynamics.sessions"
_FORECAST = r"(?i)forecast[ _-]?(\d+)[ _]?min"


def zone_of_prices(config: SessionsConfig) -> tzinfo | None:
    """Return the zone that the price file states, if any."""
    if config.price is None or (table := _read_table(config, UTC)).zone_source is None:
        return None
    return zone_of_timestamps(table.time_texts) or table.zone or UTC


def slot_prices(
    config: SessionsConfig, midnights: pd.DatetimeIndex, occupied: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return each slot's opening price and forecasts (D, T, 1 + F), and their leads (F,) in minutes.

    Only the slots that are ``occupied`` (D, T) by a session need a price.

    Raises:
        TraceError: the file is malformed or ambiguous, or does not cover the sessions.
    """
    if config.price is None:
        return np.zeros((*occupied.shape, 1)), np.zeros(0)
    table = _read_table(config, midnights.tz)
    elapsed = 60.0 * config.slot_minutes * np.arange(occupied.shape[1])
    starts = np.add.outer(seconds_of(midnights.tz_convert(None)), elapsed).ravel()
    forecasts = {int(re.findall(_FORECAST, one.name)[0]): one for one in table.extras}
    leads = sorted(forecasts)
    notes = list(table.notes)
    columns = [
        prices_at(table, series, starts, occupied.ravel(), midnights.tz, notes)
        for series in (table.series[0], *(forecasts[lead] for lead in leads))
    ]
    for note in notes:
        warn_once(f"{config.price}: {_with_settings(note)}")
    return np.stack(columns, axis=1).reshape(*occupied.shape, -1), np.array(leads, float)


def checked_prices(config: SessionsConfig, zone: tzinfo | None) -> np.ndarray:
    """Return all unscaled prices of the file, or raise `TraceError` if its reading is in doubt."""
    table = _read_table(config, zone)
    refuse_doubts([f"{table.name}: {_with_settings(doubt)}" for doubt in table.doubts])
    return table.series[0].values


def _read_table(config: SessionsConfig, zone: tzinfo | None) -> PriceTable:
    assert config.price is not None
    layout = (config.price_table or PriceTableConfig()).model_dump()
    options = PriceOptions(resolve_path(config.price), extra_columns=_FORECAST, **layout)
    try:
        return read_cached([config.price], guess_prices, options, ["charging"], zone)
    except (TraceError, ConfigurationError) as error:
        raise type(error)(_with_settings(str(error))) from None


def _with_settings(message: str) -> str:
    """Replace the options of ``init`` in a message with this scenario's settings."""
    message = re.sub(r"If one is published .*", "A forecast must be named like forecast_60min.", message)
    message = re.sub(r"(If it does, p|P)ass --decimal .*", "Write numbers as in 1234.50.", message)
    return message.replace("--price_", f"--{SECTION}.price_table.")
