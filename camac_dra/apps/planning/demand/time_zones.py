"""The time zone of a demand, and its timestamps in other zones."""

from dataclasses import replace
from datetime import tzinfo
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd

from camac_dra.apps.planning.demand.series import Demand
from camac_dra.tables.cells.timestamps import seconds_of
from camac_dra.tables.cells.zones import offset_zone
from camac_dra.tables.prices.time_zones import dates_of, wall_clock


def demand_zone(demand: Demand, zone: str | None) -> tzinfo | None:
    """Return the zone named ``zone``, or else the demand's own UTC offset; None if neither is known."""
    if zone is not None:
        return ZoneInfo(zone)
    return None if demand.utc_offset is None else offset_zone(demand.utc_offset)


def local_times(demand: Demand, zone: str | None) -> np.ndarray:
    """Return the local time in ``zone`` at which each step of a dated demand starts."""
    written = seconds_of(pd.DatetimeIndex(demand.times))
    if demand.utc_offset is None or zone is None:
        return written
    return wall_clock(written - demand.utc_offset, ZoneInfo(zone))


def with_offsets(demand: Demand, zone: str | None) -> Demand:
    """Append the demand's UTC offset to its timestamps, unless they are local times in ``zone`` throughout.

    Without it, a trace that spans a clock change would be an hour off from then on.
    """
    if demand.utc_offset is None:
        return demand
    dates = pd.DatetimeIndex(demand.times)
    if np.allclose(local_times(demand, zone) - seconds_of(dates), 0.0, atol=1.0):
        return demand
    aware = dates.tz_localize(offset_zone(demand.utc_offset))
    return replace(demand, times=[date.isoformat() for date in aware])


def in_zone(demand: Demand, zone: str) -> Demand:
    """Return the demand with its timestamps converted to the time zone ``zone``.

    All timestamps get the same UTC offset, namely the offset of ``zone`` at the first step. Later changes
    for daylight saving are not applied. If the timestamps have no UTC offset to convert from, the demand is
    returned unchanged.
    """
    if demand.utc_offset is None:
        return demand
    utc = seconds_of(pd.DatetimeIndex(demand.times)) - demand.utc_offset
    offset = float(np.rint(wall_clock(utc[:1], ZoneInfo(zone))[0] - utc[0]))
    if offset == demand.utc_offset:
        return demand
    form = "%Y-%m-%dT%H:%M:%S" + ".%f" * ("." in demand.times[0])
    note = f"Times in the trace are written in {offset_zone(offset)}, the offset of {zone} at the first step."
    times = list(dates_of(utc + offset).strftime(form))
    return replace(demand, times=times, utc_offset=offset, notes=[*demand.notes, note])
