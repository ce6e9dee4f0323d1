"""Validate time zone names, and convert times between zones.

Times are seconds since 1970. As in `datetime`, the zone None is this machine's.
"""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

import numpy as np
import pandas as pd
import pyarrow as pa

from camac_dra.tables.cells.timestamps import HOUR, parse_timestamps, utc_offsets
from camac_dra.tables.cells.zones import offset_zone, parse_zone
from camac_dra.utils.errors import ConfigurationError, did_you_mean

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_QUARTER_HOUR = 900.0  # seconds; clocks change only at multiples of this


def named_zone(name: str, option: str = "--timezone") -> ZoneInfo:
    """Return a zone of the IANA database, or raise `ConfigurationError` for the ``option`` that names it."""
    try:
        return ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        hint = did_you_mean(name, sorted(available_timezones()))
        raise ConfigurationError(
            f"{option}: must be a time zone such as Europe/Berlin or UTC, got {name!r}.{hint}"
        ) from None


def price_zone(name: str) -> tzinfo:
    """Parse the value of ``--price_timezone``, or raise `ConfigurationError`."""
    return parse_zone(name) or named_zone(name, "--price_timezone")


def dates_of(seconds: np.ndarray) -> pd.DatetimeIndex:
    """Convert seconds since 1970 to naive datetimes."""
    return pd.DatetimeIndex(np.rint(seconds * 1e3).astype("int64").astype("datetime64[ms]"))


def wall_clock(utc: np.ndarray, zone: tzinfo | None) -> np.ndarray:
    """Convert Unix times to local times."""
    return _convert(utc, lambda time: time.astimezone(zone).replace(tzinfo=UTC))


def unix_times(local: np.ndarray, zone: tzinfo | None) -> tuple[np.ndarray, np.ndarray]:
    """Convert local times to Unix times, with the UTC offsets before and after a clock change (PEP 495).

    The first result is the smaller for a repeated time, the larger for a skipped time, and otherwise equal.
    """
    return (
        _convert(local, lambda time: time.replace(tzinfo=zone, fold=0)),
        _convert(local, lambda time: time.replace(tzinfo=zone, fold=1)),
    )


def _convert(times: np.ndarray, convert: Callable[[datetime], datetime]) -> np.ndarray:
    """Apply a conversion of UTC datetimes to an array, with one call per distinct quarter-hour."""
    rest = times % _QUARTER_HOUR
    quarters, index = np.unique(times - rest, return_inverse=True)
    converted = [convert(_EPOCH + timedelta(seconds=one)).timestamp() for one in quarters.tolist()]
    return np.asarray(np.array(converted)[index] + rest)


def zone_of_timestamps(texts: pa.Array) -> tzinfo | None:
    """Return a zone that has the UTC offset of each timestamp, or None if there is none.

    If the offset changes, this is the first of the IANA zones that fit, so its name means nothing.
    """
    offsets = utc_offsets(texts)
    if not np.isfinite(offsets).any():
        return None
    parsed = parse_timestamps(texts)
    known = np.isfinite(parsed.seconds)
    utc = parsed.seconds[known] - parsed.utc_offset
    offsets = offsets[known]
    _, probes = np.unique(offsets, return_index=True)
    if len(probes) == 1:
        return offset_zone(offsets[0])

    def fits(zone: tzinfo, rows: np.ndarray | slice) -> bool:
        return np.allclose(wall_clock(utc[rows], zone) - utc[rows], offsets[rows], atol=1.0)

    zones = map(ZoneInfo, sorted(available_timezones()))
    return next((zone for zone in zones if fits(zone, probes) and fits(zone, slice(None))), None)


def iana_name(zone: tzinfo | None) -> str | None:
    """Return the name of a zone in the IANA database, or None if it has none."""
    if isinstance(zone, ZoneInfo):
        return zone.key
    if zone is None or (offset := zone.utcoffset(None)) is None:
        return None
    hours = offset.total_seconds() / HOUR
    if hours % 1 or not -12 <= hours <= 14:
        return None
    return f"Etc/GMT{-round(hours):+}" if hours else "UTC"  # these names reverse the sign
