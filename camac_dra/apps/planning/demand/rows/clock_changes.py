"""Correct local times for daylight saving time, which repeats one hour and skips another.

The demand in a repeated hour is set to the mean of its two occurrences. The demand in a skipped hour is set
to the mean of the hours before and after it. Timestamps may mark either the start or the end of a step.

Shapes: J rows, T steps, N agents, R resources.
"""

from collections.abc import Iterator
from datetime import datetime, time
from functools import cache
from zoneinfo import ZoneInfo, available_timezones

import numpy as np
import pandas as pd

_MAX_IRREGULAR_SHARE = 0.01  # of the steps, with a missing or duplicate row; above it, nothing is corrected
_CHANGES = (-3600.0, -1800.0, 1800.0, 3600.0)  # seconds; half an hour on Lord Howe Island
_BACK = "Clocks went back on {}: the hour from {} occurs twice, so its two values are averaged."
_FORWARD = "Clocks went forward on {}: the hour from {} is missing, so it is interpolated."


def remove_clock_shifts(times: np.ndarray) -> np.ndarray | None:
    """Undo daylight saving shifts in times (J,) given in seconds; return None if there are no such shifts.

    Daily readings at 00:00 may move to 01:00 after the clocks change, and are moved back. With steps of an
    hour or less, one hour is repeated or skipped instead, which `even_out_clock_changes` repairs.
    """
    seen = np.unique(times)
    gaps = np.diff(seen)
    different, number = np.unique(gaps, return_counts=True)
    step = float(different[number.argmax()]) if len(gaps) else 0.0
    if step <= 0.0 or len(different) < 2:
        return None
    shifts = gaps - step * np.maximum(1.0, np.floor(gaps / step + 1 / 3))  # a gap may span several steps
    ahead = np.append(0.0, shifts.cumsum())  # relative to the first timestamp
    if not np.isin(shifts[shifts != 0.0], _CHANGES).all() or len(np.unique(ahead)) != 2:
        return None
    return times - ahead[np.searchsorted(seen, times)]


def even_out_clock_changes(
    times: list[str], seconds: float | None, rows: np.ndarray, amounts: np.ndarray
) -> list[str]:
    """Repair the demand in repeated and skipped hours, and return notes about the repairs.

    A repeated hour gets the mean of its two occurrences. A skipped hour gets the mean of the hours before and
    after it. As a result, every day has 24 hours, and no step moves to another time of day.

    Args:
        times: (T,) the local time of each step.
        seconds: the step length, or None if it is unknown.
        rows: (T, N, R) the number of table rows in each cell; set to 1 in the repaired steps.
        amounts: (T, N, R) the demand, changed in place.
    """
    if seconds is None or seconds > 3600:
        return []
    named = pd.DatetimeIndex(times)  # (T,)
    hour = round(3600 / seconds)  # steps
    starts = (named, named - pd.Timedelta(seconds=seconds))  # steps may be labelled by their end
    candidates = [(local, *_find_clock_changes(local, hour, rows)) for local in starts]
    local, twice, missing = max(candidates, key=lambda one: len(one[1]) + len(one[2]))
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
def _dst_zones(year: int) -> list[ZoneInfo]:
    """Return the time zones whose UTC offset changes within two years from the start of ``year``."""
    months = [datetime(year + month // 12, 1 + month % 12, 15) for month in range(24)]
    zones = map(ZoneInfo, sorted(available_timezones()))
    return [zone for zone in zones if len({zone.utcoffset(month) for month in months}) > 1]


def _zones_changing_on(days: pd.DatetimeIndex) -> Iterator[ZoneInfo]:
    """Yield the time zones whose UTC offset changes on one of the days."""
    spans = [(day, datetime.combine(day, time.max.replace(fold=1))) for day in days.to_pydatetime()]
    for zone in _dst_zones(int(days[0].year)) if spans else ():
        if any(zone.utcoffset(start) != zone.utcoffset(end) for start, end in spans):
            yield zone


def _find_clock_changes(
    local: pd.DatetimeIndex, hour: int, rows: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return the steps that daylight saving time repeats, and the steps that it skips.

    Tables do not state their time zone, so clock changes are inferred from the number of rows in each step.
    A step is attributed to a clock change if all of these conditions hold:

    - The step has two rows per agent (a repeated hour), or no rows at all (a skipped hour).
    - Almost all other steps have one row per agent.
    - Some time zone changed its clocks at that hour.

    If several time zones fit, the zone that accounts for the most repeated and skipped steps is used.
    """
    twice = missing = np.zeros(0, int)
    max_rows = rows.max(axis=(1, 2))  # (T,)
    odd = max_rows != 1  # (T,)
    if not odd.any() or odd.sum() > 2 * hour + _MAX_IRREGULAR_SHARE * len(local):
        return twice, missing
    doubled = (max_rows == 2) & (2 * (rows == 2).sum(axis=(1, 2)) >= (rows > 0).sum(axis=(1, 2)))  # (T,)
    nights = local.normalize()
    near = np.flatnonzero(nights.isin(nights[odd]))  # steps of the candidate days
    local = local[near]
    nights = nights[near]
    max_rows = max_rows[near]
    doubled = doubled[near]
    for zone in _zones_changing_on(nights.unique()):
        changed = np.asarray(local.tz_localize(zone, ambiguous="NaT", nonexistent="NaT").isna())
        if not changed.any():
            continue
        once = np.zeros(len(local), bool)
        never = np.asarray(local.tz_localize(zone, ambiguous=once, nonexistent="NaT").isna())
        again = changed & ~never
        again &= ~nights.isin(nights[again & ~doubled])  # all of the hour, or none
        never &= ~nights.isin(nights[never & (max_rows > 0)])
        if (again | never).sum() > len(twice) + len(missing):
            twice = near[again]
            missing = near[never]
    return twice, missing
