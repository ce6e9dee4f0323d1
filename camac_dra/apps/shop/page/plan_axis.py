"""The time axis of a plan's page, and the texts for its times: dates if the shop has them, or else numbers.

Shapes: T times.
"""

import math
from bisect import bisect
from dataclasses import dataclass
from datetime import date, datetime, timedelta

import numpy as np

from camac_dra.reporting.page.labels import text_width
from camac_dra.utils.errors import TraceError
from camac_dra.utils.timeline import DAY, Timeline, clock_times, instants, rounded_times

_UNITS = {1.0: "s", 60.0: "min", 3600.0: "h", 86_400.0: "d"}  # by their length in seconds
_TICK_GAP = 84  # pixels; the least distance between two labels
_BREAK_GAP = 8  # pixels; if breaks are closer on average, their lines would hide the bars
_CLOCK_STEPS = (1, 5, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 14_400, 21_600, 43_200, DAY, 2 * DAY)
_WEEK = 7 * DAY
_FIRST_MONDAY = 4 * DAY  # of 1970
_SHORT_OPERATION = 300  # seconds; dates show their seconds if a typical operation is shorter


@dataclass(frozen=True)
class NumberAxis:
    """Working time as plain numbers."""

    first: float
    last: float  # greater than ``first``
    width: int  # the least length of the axis, in pixels
    typical: float  # the positive duration of a typical operation, which sets the precision
    unit: float | None  # in seconds

    @property
    def unit_name(self) -> str:
        """The symbol of the unit of time, or an empty text if it is unknown."""
        return "" if self.unit is None else _UNITS.get(self.unit, f"× {self.unit:g} s")

    def percent(self, times: np.ndarray) -> np.ndarray:
        """Return the positions of times of any shape along the axis, from 0 to 100."""
        return np.round(100.0 * np.clip((times - self.first) / (self.last - self.first), 0.0, 1.0), 4)

    def texts(self, times: np.ndarray, *, ends: bool = False) -> list[str]:
        """Return a text for each of the finite ``times`` (T,). For ``ends``, see `Timeline.dates`."""
        decimals = max(3, 2 - math.floor(math.log10(self.typical)))
        return [self._number(time, decimals) for time in rounded_times(times).tolist()]

    def stated_due(self, instance: str, order: str, time: float) -> str:
        """Return the text of an order's due date as its table states it, or an empty text."""
        return ""

    def duration(self, time: float) -> str:
        """Return the text of a positive duration, which never shows as zero."""
        return self._number(time, max(3, 2 - math.floor(math.log10(time))))

    def ticks(self) -> list[tuple[float, str]]:
        """Return the times and labels of the ticks, in increasing order."""
        longest = max(map(text_width, self.texts(np.array([self.first, self.last]))))
        least = self._time_of(max(_TICK_GAP, longest))
        power = 10.0 ** math.floor(math.log10(least))
        step = next(size * power for size in (1, 2, 5, 10) if size * power >= least)
        times = step * np.arange(math.ceil(self.first / step), math.floor(self.last / step) + 1)
        return list(zip(times.tolist(), self.texts(times), strict=True))

    def breaks(self) -> np.ndarray:
        """Return the times (T,) of the breaks to mark."""
        return np.empty(0)

    def _time_of(self, pixels: float) -> float:
        return (self.last - self.first) * pixels / self.width

    def _number(self, time: float, decimals: int) -> str:
        digits = f"{round(time, decimals) + 0.0:,.{decimals}f}".rstrip("0").rstrip(".")
        return f"{digits} {self.unit_name}".rstrip()


@dataclass(frozen=True)
class DateAxis(NumberAxis):
    """Working time as local dates. A break has no width."""

    timeline: Timeline

    def texts(self, times: np.ndarray, *, ends: bool = False) -> list[str]:
        """Return the dates of finite ``times`` (T,), or numbers if one is too distant for a date."""
        try:
            dates = self.timeline.dates(times, ends=ends)
        except TraceError:
            return super().texts(times)
        return [self._text(moment, is_end=ends) for moment in dates.tz_localize(None).to_pydatetime()]

    def stated_due(self, instance: str, order: str, time: float) -> str:
        """Return the table's own day, with its time of day if it has one; see `Timeline.due_dates`."""
        stated = self.timeline.due_dates
        due = stated.get((instance, order, time)) or stated.get(("", order, time))
        if isinstance(due, datetime):
            return self._text(due, is_end=False)
        return "" if due is None else _date_text(due, " %Y")

    def duration(self, time: float) -> str:
        """Return a positive duration in hours and minutes, with seconds only where they matter."""
        seconds = round(time * self.timeline.unit)
        if seconds < (3600 if self._has_seconds else 60):
            parts = zip(divmod(seconds, 60), ("min", "s"), strict=True)
        else:
            parts = zip(divmod(round(seconds / 60), 60), ("h", "min"), strict=True)
        return " ".join(f"{count:,} {unit}" for count, unit in parts if count) or "< 1 s"

    def ticks(self) -> list[tuple[float, str]]:
        """Return ticks where work resumes after a break, and at the round clock times that fit between."""
        gap = self._time_of(_TICK_GAP)
        least = gap * self.timeline.unit
        step = next((step for step in _CLOCK_STEPS if step >= least), _WEEK * math.ceil(least / _WEEK))
        if step >= DAY:
            candidates = self._every(step, _FIRST_MONDAY)
        elif len(breaks := self.breaks()):
            (resumed,) = self.timeline.dates(breaks[:1])
            candidates = np.append(breaks, self._every(step, 3600 * resumed.hour))
        else:
            candidates = self._every(step, 0)
        times: list[float] = []
        for time in [*candidates.tolist(), self.first]:
            index = bisect(times, time)
            if all(abs(time - other) >= gap for other in times[max(index - 1, 0) : index + 1]):
                times.insert(index, time)
        dates = self.timeline.dates(np.array(times))
        suffix = "\n%H:%M:%S" if step < 60 else "\n%H:%M" if step < _WEEK else "\n%Y"
        return [(time, _date_text(moment, suffix)) for time, moment in zip(times, dates, strict=True)]

    def breaks(self) -> np.ndarray:
        """Return the times (T,) of the breaks, or none if they are too dense to draw."""
        if self.timeline.calendar is None:
            return np.empty(0)
        first, last = self._instants()
        starts, ends = self.timeline.calendar.spans(first, last, self.timeline.zone)
        resumed = starts[1:][starts[1:] > ends[:-1]]
        resumed = resumed[(first < resumed) & (resumed < last)]
        return self.timeline.times_at(resumed if len(resumed) * _BREAK_GAP <= self.width else resumed[:0])

    @property
    def _has_seconds(self) -> bool:
        return self.typical * self.timeline.unit < _SHORT_OPERATION

    def _text(self, moment: datetime, *, is_end: bool) -> str:
        """Return a local date and time. An end at midnight belongs to the day before, as 24:00."""
        seconds = ":%S" if self._has_seconds else ""
        if is_end and moment.time() == datetime.min.time():
            return _date_text(moment - timedelta(days=1), f" %Y, 24:00{seconds}")
        return _date_text(moment, f" %Y, %H:%M{seconds}")

    def _instants(self) -> np.ndarray:
        """Return the Unix times (2,) of the beginning and the end of the axis."""
        (first,) = self.timeline.dates(np.array([self.first]))
        (last,) = self.timeline.dates(np.array([self.last]), ends=True)
        return np.array([first.timestamp(), last.timestamp()])

    def _every(self, step: int, origin: int) -> np.ndarray:
        """Return the times (T,) on the axis whose clock time is ``origin`` plus a multiple of ``step``."""
        first, last = self._instants()
        low, high = (clock_times(np.array([first, last]), self.timeline.zone) - origin) / step
        clock = origin + step * np.arange(math.ceil(low), math.floor(high) + 1, dtype=float)
        return self.timeline.times_at(instants(clock, self.timeline.zone))


def _date_text(day: date, suffix: str) -> str:
    """Return a text like ``Mon 4 Mar``, followed by the format ``suffix``."""
    return f"{day:%a} {day.day} {day:%b{suffix}}"
