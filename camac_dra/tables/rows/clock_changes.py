"""Daylight saving time in tables of local times: one hour comes twice, and one is missing.

J rows, T steps, N agents, R resources.
"""

from __future__ import annotations

from datetime import datetime
from functools import cache
from zoneinfo import ZoneInfo, available_timezones

import numpy as np
import pandas as pd

_ODD = 0.01  # largest share of steps with a missing or a second row at which clock changes are looked for
_CHANGES = (-3600.0, -1800.0, 1800.0, 3600.0)  # seconds; half an hour on Lord Howe Island
_BACK = "Clocks went back on {}: the hour from {} comes twice, and counts with the mean of both."
_FORWARD = "Clocks went forward on {}: the hour from {} is missing, and counts with its neighbours' mean."


def as_if_clocks_had_not_changed(times: np.ndarray) -> np.ndarray | None:
    """Return times (J,) in seconds as they would be if clocks had never changed; None where they did not.

    Where steps are days, or some hours, those of a summer begin an hour beside those of a winter. Steps that
    fit into an hour stay in place: there, `even_out_clock_changes` is right.
    """
    seen = np.unique(times)
    gaps = np.diff(seen)
    different, number = np.unique(gaps, return_counts=True)
    step = float(different[number.argmax()]) if len(gaps) else 0.0
    if step <= 0.0 or len(different) < 2:
        return None
    beside = gaps - step * np.maximum(1.0, np.floor(gaps / step + 1 / 3))  # (a gap may have several steps)
    ahead = np.append(0.0, beside.cumsum())  # of what clocks showed at first
    if not np.isin(beside[beside != 0.0], _CHANGES).all() or len(np.unique(ahead)) != 2:
        return None
    return times - ahead[np.searchsorted(seen, times)]


def even_out_clock_changes(
    times: list[str], seconds: float | None, rows: np.ndarray, amounts: np.ndarray
) -> list[str]:
    """Give the nights on which clocks changed as much demand as others have; return notes that say so.

    An hour that comes twice keeps the mean of both, and one that is missing gets that of the hours around it:
    days keep 24 hours, and each step its time of day.

    Args:
        times: (T,) local, a step each.
        seconds: length of a step; None where the steps are not times.
        rows: (T, N, R) how many rows of the table name this cell; set to 1 where clocks changed.
        amounts: (T, N, R), changed in place.
    """
    if seconds is None or seconds > 3600:
        return []
    named, hour = pd.DatetimeIndex(times), round(3600 / seconds)  # (T,), steps
    starts = (named, named - pd.Timedelta(seconds=seconds))  # steps may be named after their end
    found = [(local, *_changes(local, hour, rows)) for local in starts]
    local, twice, missing = max(found, key=lambda one: len(one[1]) + len(one[2]))
    around = amounts[np.maximum(missing - hour, 0)] + amounts[np.minimum(missing + hour, len(times) - 1)]
    whole = (amounts == np.rint(amounts)).all(axis=(0, 1))  # (R,)
    notes = []
    for steps, total, note in ((twice, amounts[twice], _BACK), (missing, around, _FORWARD)):
        if len(steps):
            amounts[steps] = np.where(whole, np.rint(total / 2.0), total / 2.0)
            rows[steps] = 1
            days = ", ".join(dict.fromkeys(local[steps].strftime("%Y-%m-%d")))
            notes.append(note.format(days, local[steps[0]].strftime("%H:%M")))
    return notes


@cache
def _zones_with_summers(year: int) -> list[str]:
    """Return the time zones in which clocks differ between some months from a year on."""
    months = [datetime(year + month // 12, 1 + month % 12, 15) for month in range(24)]
    return [
        name
        for name in sorted(available_timezones())
        if len({ZoneInfo(name).utcoffset(month) for month in months}) > 1
    ]


def _changes(local: pd.DatetimeIndex, hour: int, rows: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the steps that come twice, and those that are missing, because clocks changed.

    A table does not say its time zone. But everybody has two rows then, or nobody any; hardly any other step
    is like that; and there is a time zone in which clocks changed at that hour. The one that explains most
    counts.
    """
    twice = missing = np.zeros(0, int)
    most = rows.max(axis=(1, 2))  # (T,)
    odd = most != 1  # (T,)
    if not odd.any() or odd.sum() > 2 * hour + _ODD * len(local):
        return twice, missing
    doubled = (most == 2) & (2 * (rows == 2).sum(axis=(1, 2)) >= (rows > 0).sum(axis=(1, 2)))  # (T,)
    nights = local.normalize()
    near = np.flatnonzero(nights.isin(nights[odd]))  # steps of the nights that may be meant
    local = local[near]
    nights = nights[near]
    most = most[near]
    doubled = doubled[near]
    for zone in _zones_with_summers(int(local[0].year)) if len(local) else ():
        changed = np.asarray(local.tz_localize(zone, ambiguous="NaT", nonexistent="NaT").isna())
        if not changed.any():
            continue
        once = np.zeros(len(local), bool)
        never = np.asarray(local.tz_localize(zone, ambiguous=once, nonexistent="NaT").isna())
        again = changed & ~never
        again &= ~nights.isin(nights[again & ~doubled])  # all of the hour, or none
        never &= ~nights.isin(nights[never & (most > 0)])
        if (again | never).sum() > len(twice) + len(missing):
            twice = near[again]
            missing = near[never]
    return twice, missing
