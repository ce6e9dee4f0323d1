"""Convert between dates and a shop's working time, and round that time for display.

Shapes: T times or dates, S shifts, C clock changes. An instant is in seconds since 1970 in UTC, and a clock
time is the same count on the local clock. They are equal if no time zone is known.
"""

from __future__ import annotations

import math
from bisect import bisect
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, tzinfo
from functools import cached_property
from itertools import pairwise
from typing import TYPE_CHECKING

import numpy as np

from camac_dra.utils.errors import TraceError

if TYPE_CHECKING:  # a training that reads no table loads this module too, and must not wait for pandas
    import pandas as pd

Zone = tzinfo | str  # or its name, such as "Europe/Berlin" or "UTC+01:00"

DAY = 86_400  # seconds
_THURSDAY = 3  # the weekday of 1970-01-01
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_STEP = 5 * DAY  # no zone changes its clock twice within this time
_MAX_SECONDS = 400 * 365 * DAY  # before or after time 0
_SIGNIFICANT_DIGITS = 12


@dataclass(frozen=True)
class Calendar:
    """Weekly shifts that do not overlap. A shift belongs to the day on which it starts."""

    shifts: tuple[tuple[int, int, int], ...]  # weekday from 0; start and end in seconds from its 00:00
    holidays: tuple[tuple[int, int], ...] = ()  # the first and last day without shifts, counted from 1970

    def spans(self, first: float, last: float, zone: Zone | None) -> tuple[np.ndarray, np.ndarray]:
        """Return the starts and ends (S,) of disjoint, sorted spans with all work between two instants."""
        days = np.arange(int(first // DAY) - 3, int(last // DAY) + 3)
        is_open = np.ones(len(days), bool)
        for begin, end in self.holidays:
            is_open[days.searchsorted(begin) : days.searchsorted(end, "right")] = False
        days = days[is_open]
        shifts = np.array(self.shifts)
        day, shift = np.nonzero((days[:, None] + _THURSDAY) % 7 == shifts[:, 0])
        clock = DAY * days[day, None] + shifts[shift, 1:]  # (S, 2)
        starts, ends = instants(clock[clock[:, 0].argsort()].ravel(), zone).reshape(-1, 2).T
        return starts[starts < ends], ends[starts < ends]  # a clock change may skip a whole shift


@dataclass(frozen=True)
class Timeline:
    """The dates of a shop's times. Time passes only during the calendar's shifts."""

    origin: float  # the instant of time 0, which may be in a break
    unit: float  # the length of the unit of time, in seconds
    zone: Zone | None = None  # the reader gives a name, since cached shops are written as JSON
    calendar: Calendar | None = None  # None if machines work around the clock

    @cached_property
    def due_dates(self) -> dict[tuple[str, str, float], date]:
        """The table's due dates for display, by instance (or ``""``), order and time. The reader adds them.

        Each is a day, or a local ``datetime``. `dates` cannot recover them, since all of a break has one
        time. They are not a field, which the JSON of every cached shop would repeat.
        """
        return {}

    @property
    def has_breaks(self) -> bool:
        """Whether there are working hours or holidays."""
        return self.calendar is not None

    def dates(self, times: np.ndarray, *, ends: bool = False) -> pd.DatetimeIndex:
        """Return the dates (T,) of ``times`` (T,) in whole seconds, with NaT for those that are not finite.

        The time of a break becomes the start of the next shift or, for ``ends``, the end of the last one.

        Raises:
            TraceError: a date is centuries from time 0.
        """
        import pandas as pd

        seconds = np.asarray(times, float) * self.unit
        known = np.isfinite(seconds)
        result = np.full(len(seconds), np.nan)
        result[known] = self._instants_after(seconds[known], ends)
        dates = pd.DatetimeIndex(result.astype("datetime64[s]"))
        return dates if self.zone is None else dates.tz_localize(UTC).tz_convert(self.zone)

    def times_at(self, moments: np.ndarray) -> np.ndarray:
        """Return the times (T,) of instants (T,), which may be NaN. All of a break has the same time."""
        if self.calendar is None:
            return (moments - self.origin) / self.unit
        moments = np.append(moments, self.origin)
        starts, ends = self.calendar.spans(np.nanmin(moments), np.nanmax(moments), self.zone)
        worked = _worked(starts, ends, moments)
        return (worked[:-1] - worked[-1]) / self.unit

    def _instants_after(self, seconds: np.ndarray, are_ends: bool) -> np.ndarray:
        """Return the instants (T,) at which so many ``seconds`` (T,) of work have passed since time 0."""
        extremes = np.array([seconds.min(initial=0.0), seconds.max(initial=0.0)])
        reach = extremes + np.array([-7 * DAY, 7 * DAY])
        while np.abs(reach).max() <= _MAX_SECONDS:
            if self.calendar is None:
                return np.round(self.origin + seconds)
            first, last = self.origin + reach
            starts, ends = self.calendar.spans(first, last, self.zone)
            totals = np.append(0.0, np.cumsum(ends - starts))  # (S + 1,) before each span
            at_origin = _worked(starts, ends, np.array([self.origin]))
            lowest, highest = np.round(at_origin + extremes)
            is_short = np.array([lowest <= 0.0, highest >= totals[-1]])
            if not is_short.any():
                worked = np.round(at_origin + seconds)
                span = totals.searchsorted(worked, "left" if are_ends else "right") - 1
                return starts[span] + worked - totals[span]
            reach[is_short] *= 2.0
        raise TraceError(
            "the times reach centuries from time 0, too far for dates. Check their unit and the working hours"
        )


def instants(clock: np.ndarray, zone: Zone | None) -> np.ndarray:
    """Return the instants (T,) at which a zone's clock first reaches the clock times (T,), which may be NaN.

    So a repeated time means its first occurrence, and a skipped time means the moment of the clock change.
    """
    if zone is None:
        return clock
    changes, offsets = _clock_changes(zone, clock)
    passed = (changes + offsets[:-1]).searchsorted(clock, "right")
    return np.maximum(clock - offsets[passed], np.append(-np.inf, changes)[passed])


def clock_times(moments: np.ndarray, zone: Zone | None) -> np.ndarray:
    """Return a zone's clock times (T,) at the instants (T,)."""
    if zone is None:
        return moments
    changes, offsets = _clock_changes(zone, moments)
    return moments + offsets[changes.searchsorted(moments, "right")]


def _clock_changes(zone: Zone, moments: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the instants (C,) of the changes around ``moments``, and the UTC offsets (C + 1,)."""
    import pandas as pd

    rules = pd.Timestamp(0, tz=zone).tzinfo

    def offset_at(moment: int) -> float:
        return (
            (_EPOCH + timedelta(seconds=moment)).astimezone(rules).utcoffset() or timedelta()
        ).total_seconds()

    known = moments[np.isfinite(moments)]
    first, last = (int(known.min()), int(known.max())) if len(known) else (0, 0)
    probes = range(first - _STEP, last + 2 * _STEP, _STEP)
    changes, offsets = [], [offset_at(probes[0])]
    for before, after in pairwise(probes):
        if offset_at(after) != offsets[-1]:
            unchanged = bisect(
                range(before, after), False, key=lambda moment: offset_at(moment) != offsets[-1]
            )
            changes.append(before + unchanged)
            offsets.append(offset_at(after))
    return np.array(changes, float), np.array(offsets)


def _worked(starts: np.ndarray, ends: np.ndarray, moments: np.ndarray) -> np.ndarray:
    """Return the seconds (T,) of the spans (S,) that lie before each instant (T,)."""
    totals = np.append(0.0, np.cumsum(ends - starts))
    begun = starts.searchsorted(moments)
    return totals[begun] - np.maximum(np.append(-np.inf, ends)[begun] - moments, 0.0)


def rounded_times(times: np.ndarray) -> np.ndarray:
    """Round times of any shape to 12 significant digits of the largest finite one.

    The rounding is monotone: within one call, operations that touch still touch, and none overlap.
    """
    times = np.asarray(times, np.float64)
    largest = np.abs(times).max(where=np.isfinite(times), initial=0.0) or 1.0
    decimals = _SIGNIFICANT_DIGITS - 1 - math.floor(math.log10(largest))
    # Unlike np.round, Python's round is exact at any magnitude. Adding zero turns -0.0 into 0.0.
    rounded = [round(time, decimals) + 0.0 for time in times.ravel().tolist()]
    return np.reshape(rounded, times.shape)
