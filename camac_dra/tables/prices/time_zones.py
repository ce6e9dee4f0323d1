"""Validate time zone names, and convert times between zones. Times are seconds since 1970."""

from __future__ import annotations

from dataclasses import replace
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

import numpy as np
import pandas as pd

from camac_dra.tables.cells.timestamps import HOUR
from camac_dra.tables.demand import Demand
from camac_dra.utils.errors import ConfigurationError, did_you_mean


def check_zone(name: str) -> None:
    """Raise `ConfigurationError` unless ``name`` is a zone of the IANA database."""
    try:
        ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        hint = did_you_mean(name, sorted(available_timezones()))
        raise ConfigurationError(
            f"--timezone: must be a time zone such as Europe/Berlin or UTC, got {name!r}.{hint}"
        ) from None


def seconds_of(dates: pd.DatetimeIndex) -> np.ndarray:
    """Convert naive datetimes to seconds since 1970."""
    return np.asarray((dates - pd.Timestamp(0)) / pd.Timedelta(seconds=1), float)


def dates_of(seconds: np.ndarray) -> pd.DatetimeIndex:
    """Convert seconds since 1970 to naive datetimes."""
    return pd.DatetimeIndex(np.rint(seconds * 1e3).astype("int64").astype("datetime64[ms]"))


def wall_clock(utc: np.ndarray, zone: str) -> np.ndarray:
    """Convert UTC times to local times in a zone."""
    return seconds_of(dates_of(utc).tz_localize("UTC").tz_convert(ZoneInfo(zone)).tz_localize(None))


def offset_name(offset: float) -> str:
    """Format a UTC offset, given in seconds, as a label such as "UTC" or "UTC+01:00"."""
    hours, minutes = divmod(round(abs(offset) / 60), 60)
    return f"UTC{'-' if offset < 0 else '+'}{hours:02}:{minutes:02}" if offset else "UTC"


def fixed_zone(offset: float | None) -> str | None:
    """Return the IANA zone with a fixed UTC offset of ``offset`` seconds, or None if none exists."""
    if offset is None or offset % HOUR or not -12 * HOUR <= offset <= 14 * HOUR:
        return None
    return f"Etc/GMT{-round(offset / HOUR):+}" if offset else "UTC"  # these names reverse the sign


def in_zone(demand: Demand, zone: str) -> Demand:
    """Return the demand with its timestamps converted to the time zone ``zone``.

    All timestamps get the same UTC offset, namely the offset of ``zone`` at the first step. Later changes
    for daylight saving are not applied. If the timestamps have no UTC offset to convert from, the demand is
    returned unchanged.
    """
    if demand.utc_offset is None:
        return demand
    utc = seconds_of(pd.DatetimeIndex(demand.times)) - demand.utc_offset
    offset = float(np.rint(wall_clock(utc[:1], zone)[0] - utc[0]))
    if offset == demand.utc_offset:
        return demand
    form = "%Y-%m-%dT%H:%M:%S" + ".%f" * ("." in demand.times[0])
    note = f"Times in the trace are written in {offset_name(offset)}, the offset of {zone} at the first step."
    times = list(dates_of(utc + offset).strftime(form))
    return replace(demand, times=times, utc_offset=offset, notes=[*demand.notes, note])
