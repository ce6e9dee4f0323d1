"""Find the time of each row, and its end: in one column, or in several that form a date together.

J rows.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial, reduce

import numpy as np
import pandas as pd

from camac_dra.tables.cells.headings import is_about, is_calendar, is_code, says, unit_of_time
from camac_dra.tables.cells.timestamps import DAY, HOUR, month_of
from camac_dra.tables.columns import Column, Kind
from camac_dra.tables.inference.evidence import COMPARED, pairs, rises, usual_gap

_EPOCHS = {"seconds": 1.0, "milliseconds": 1e-3, "microseconds": 1e-6, "nanoseconds": 1e-9}
_FIRST, _LAST = 9.46e8, 4.1e9  # the years 2000 to 2099 in seconds since 1970
_FIRST_DAY, _LAST_DAY, _DAY_OF_1970 = 36_526, 73_050, 25_569  # the same as spreadsheets count days
_DIGITS = {6: "%Y%m", 8: "%Y%m%d", 10: "%Y%m%d%H", 12: "%Y%m%d%H%M", 14: "%Y%m%d%H%M%S"}
_PARTS = {"year": (1900, 2100), "month": (1, 12), "day": (1, 31), "quarter": (1, 4), "week": (0, 53)}
_PERIODS = (24, 48, 96, 144, 288)  # into which days are divided
_KNOWN = 0.8  # least share of the rows that have a part of a date
_MIDNIGHTS = 1 / 12  # largest share of the rows that begin a new day, if no date is written
_MISTAKEN = 0.02  # largest share of the rows that end before they begin
_ZONES, _FURTHEST = 900.0, 14 * HOUR  # time zones differ by quarters of an hour, up to this
_CANDIDATES = 8  # times that are compared with each other
_SAMPLE = 10_000  # rows in which one time is compared with the month of another
_CLOSE = 0.15  # points between the best time and one that is nearly as good


@dataclass(eq=False)
class When:
    """One way to read the time of rows, and how well it fits."""

    names: list[str]  # of the columns that form it
    times: np.ndarray  # (J,) seconds since 1970 for dates, else in their own unit
    points: float
    dates: bool = True
    unit: float = 1.0  # seconds
    unit_is_named: bool = False  # by the user
    local: bool = True  # whether times have no offset from UTC
    lasts: np.ndarray | None = None  # (J,) durations in the same unit; inf: no end yet, NaN: unknown
    end: Sequence[str] = ()  # the columns that have the end
    began: Sequence[str] = ()  # the columns from which durations are measured
    note: str = ""
    rival: str = ""  # a different time that fits nearly as well, as --time takes it
    utc_offset: float = 0.0  # seconds by which dates are ahead of UTC, unless they are local

    def says(self, topic: str) -> bool:
        """Whether one of the headings has a word of a topic."""
        return any(says(name, topic) for name in self.names)


def find_time(columns: Sequence[Column], told: Sequence[str] = (), *, plain: bool = False) -> When | None:
    """Return the time that fits best, with the end of each row if there is one; None if there is no time.

    ``told`` are the columns that the user named: those of the time, and perhaps those of the end.
    With ``plain``, numbers are not taken for dates.
    """
    found = list(
        _candidates([column for column in columns if column.kind is not Kind.NOTHING], told, plain=plain)
    )
    for one in found:
        # The stamps of an export differ only by fractions of a second.
        different = len(pd.unique(one.times.round() if one.dates else one.times))
        one.points += (
            min(1.0, (different - 1) / 20) + np.isfinite(one.times).mean() + 0.02 * np.log(different)
        )
        one.points += 0.2 * one.says("start") - 0.3 * one.says("end") - 0.6 * one.says("aside")
    found = sorted(found, key=lambda one: (one.names[0] not in told, -one.points))[:_CANDIDATES]
    found = [one for one in found if one.names[0] in told or not any(_is_month_of(one, to) for to in found)]
    later = {one: [other for other in found if _is_later(other, one)] for one in found}
    able = [one for one in found if not told or one.names[0] in told]
    if not able:
        return None
    points = {one: one.points + 0.3 * bool(later[one]) + len({*told} & {*one.names}) for one in able}
    best = max(able, key=lambda one: points[one])
    close = [one for one in able if points[one] > points[best] - _CLOSE]
    best = next((one for one in close if best in later[one] or _mostly_before(one, best)), best)
    rivals = [one for one in able if points[one] > points[best] - _CLOSE and _differs(one, best)]
    rivals = [one for one in rivals if not (one in later[best] and best.says("start"))]  # submit, then start
    best.rival = ",".join(rivals[0].names) if rivals and not told else ""
    return _with_end(best, later[best], told)


def _candidates(columns: Sequence[Column], told: Sequence[str], *, plain: bool) -> Iterator[When]:
    """Yield every way to read a time; dates come with their time of day, if a column has one."""
    whole = [*filter(None, (_of_column(one, sure=one.name in told[:1], plain=plain) for one in columns))]
    whole += _in_parts(columns[:COMPARED])
    days = [one for one in whole if one.dates and not np.nansum(one.times % DAY)]
    yield from (one for one in whole if one not in days and len(pd.unique(one.times)) > 1)
    for column in columns[:COMPARED]:  # days that are only numbered
        if column.whole and is_about(column.name, "day") and not days:
            counted = When([column.name], column.rows() * DAY, 0.5, dates=False)
            yield from _with_clocks(counted, [counted], columns[:COMPARED], told)
    for one in days:
        joined = [*_with_clocks(one, days, columns[:COMPARED], told)]
        yield from joined or [one] * (len(pd.unique(one.times)) > 1)


def _of_column(column: Column, *, sure: bool, plain: bool) -> When | None:
    """Return the time in a single column; with ``sure``, any number is one."""
    if column.kind is Kind.TIME:
        lasts = None if column.until is None else column.rows(column.until - column.values)
        return When(
            [column.name], column.rows(), 3.0, local=column.local, lasts=lasts, utc_offset=column.utc_offset
        )
    if column.kind is Kind.CLOCK and column.filled == 1 and column.distinct > 1:
        midnights = np.diff(column.rows()) < 0
        if midnights.mean() > _MIDNIGHTS:  # out of order, or lengths of time
            even = column.distinct == len(column.codes) and usual_gap(column.values)[1] > _KNOWN
            one_day = When([column.name], column.rows(), 0.5, dates=False, note="times of one day")
            return one_day if sure or even else None
        times = column.rows() + DAY * np.append(0, midnights.cumsum())
        return When([column.name], times, 0.5, dates=False, note="times of day, one day after the other")
    if column.kind is not Kind.NUMBER or column.distinct < 2:
        return None
    named = is_calendar(column.name) or any(
        map(column.says, ("time", "hour", "start", "end", "unit of time"))
    )
    named &= not any(map(column.says, ("run", "quantity", "money")))
    rows = column.rows()
    ordered = bool((np.diff(rows[np.isfinite(rows)]) >= 0).all())
    dated = None if plain else number_as_date(column)
    if dated and (sure or named or ordered or not column.says("quantity")):
        return replace(dated, points=dated.points + 0.5 * named + 0.5 * ordered - 2 * is_code(column.name))
    if sure or (np.nanmin(rows) >= 0 and (named or rises(rows)) and not is_code(column.name)):
        points = 0.9 * named + 0.5 * ordered - 1.0
        return When([column.name], rows, points, dates=False, unit=unit_of_time(column.name))
    return None


def number_as_date(column: Column) -> When | None:
    """Return the dates that numbers stand for: 20240301, seconds since 1970, or days of a spreadsheet."""
    values = column.values
    low = np.nanmin(values[values != 0], initial=np.inf)
    high = np.nanmax(values, initial=0.0)
    if column.whole and (form := _DIGITS.get(len(f"{high:.0f}"))) and f"{low:.0f}"[:2] in ("19", "20"):
        written = pd.Series(values).map("{:.0f}".format)
        if pd.to_datetime(written[:100], format=form, errors="coerce").notna().all():
            seconds = _seconds(pd.to_datetime(written, format=form, errors="coerce"))
            return When([column.name], column.rows(seconds), 2.0)
    for name, unit in _EPOCHS.items():
        if _FIRST <= low * unit <= high * unit <= _LAST:
            times = column.rows(np.where(values == 0, np.nan, np.round(values * unit, 3)))
            return When([column.name], times, 1.5, local=False, note=f"{name} since 1970")
    if _FIRST_DAY <= low <= high <= _LAST_DAY and (column.says("time") or rises(column.rows())):
        times = column.rows(np.round((values - _DAY_OF_1970) * DAY, 1))
        return When([column.name], times, 1.0, note="days as spreadsheets count them")
    return None


def _seconds(dates: pd.Series) -> np.ndarray:
    return ((dates - pd.Timestamp(0)) / pd.Timedelta(seconds=1)).to_numpy(float)


def _in_parts(columns: Sequence[Column]) -> list[When]:
    """Return the date formed by a column of years and those of months and days, quarters or weeks."""
    found = dict[str, tuple[str, np.ndarray]]()  # by part: its column and numbers (J,)
    for part in _PARTS:
        free = [one for one in columns if one.name not in [name for name, _ in found.values()]]
        for column in sorted(free, key=lambda one: (not is_about(one.name, part), -one.distinct)):
            if (numbers := _part_of_date(column, part)) is not None:
                found.setdefault(part, (column.name, numbers))
    used = next(
        (one for one in (["month", "day"], ["month"], ["week"], ["quarter"]) if {*one} <= {*found}), []
    )
    if "year" not in found or not used:
        return []
    parts = {"month": 1.0, "day": 1.0} | {part: found[part][1] for part in ("year", *used)}
    weeks = parts.pop("week", None)
    quarters = parts.pop("quarter", None)
    parts |= {} if quarters is None else {"month": 3 * quarters - 2}
    times = _seconds(pd.to_datetime(pd.DataFrame(parts), errors="coerce"))
    if weeks is not None:  # ISO weeks: the first has January 4, and 1970 began on a Thursday
        times = times + (7 * weeks - 4 - (times / DAY + 6) % 7) * DAY
    names = [found[part][0] for part in ("year", *used)]
    return [When(names, times, 2.5)] * bool(np.isfinite(times).mean() >= _KNOWN)


def _part_of_date(column: Column, part: str) -> np.ndarray | None:
    """Return the numbers (J,) of a column if they are that part of a date, by their heading or range."""
    (first, last), named = _PARTS[part], column.says(part)
    if column.kind is Kind.NAME and part == "month" and column.distinct <= 2 * last:
        months = np.array([month_of(text) or np.nan for text in column.names()])
        if np.isnan(months).sum() > 1:  # one may be a total; more are months of another language
            return None
        numbers = column.rows(months)
        named = True
    elif column.kind is Kind.NAME and named and column.distinct <= last:  # Q1, W07
        digits = pd.Series(column.names()).str.extract(r"^\D*(\d+)$")[0]
        numbers = column.rows(pd.to_numeric(digits).to_numpy(float))
    elif column.whole:
        numbers = column.rows()
    else:
        return None
    known = np.unique(numbers[np.isfinite(numbers)])
    if np.isfinite(numbers).mean() < _KNOWN or not first <= known[0] <= known[-1] <= last:
        return None
    complete = len(known) == (np.ptp(known) if part == "year" else last - first) + 1
    plain = part in ("year", "month", "day") and not (column.says("quantity") or is_code(column.name))
    return numbers if named or (complete and plain and not column.says("who")) else None


def _with_clocks(
    day: When, days: Sequence[When], columns: Sequence[Column], told: Sequence[str]
) -> Iterator[When]:
    """Yield a date joined with each column that has its time of day, rather than that of other ``days``."""
    place = {column.name: number for number, column in enumerate(columns)}

    def distance(column: Column, one: When) -> tuple[bool, float]:
        apart = place[column.name] - place.get(one.names[-1], 0) - 0.25  # a time follows its date
        return one.says("end") != column.says("end"), abs(apart)

    minutes = [
        one for one in columns if one.whole and is_about(one.name, "minute") and not one.says("length")
    ]
    for column in (one for one in columns if one.name not in day.names):
        sure = column.name in told and day.names[0] in told
        if not sure and min(days, key=partial(distance, column)) is not day:
            continue
        if (clock := _time_of_day(column, day, sure=sure)) is None:
            continue
        names = [*day.names, column.name]
        note = ""
        if np.nanmax(clock) >= DAY and np.nanmin(clock) > 0:  # hours 1 to 24 are named after their end
            clock = clock - np.nanmin(clock)
            note = "hour 24 ends at midnight"
        if column.whole and minutes and minutes[0] is not column:
            names = [*names, minutes[0].name]
            clock = clock + 60.0 * minutes[0].rows()
        yield replace(day, names=names, times=day.times + clock, points=day.points - 0.05, note=note)


def _time_of_day(column: Column, day: When, *, sure: bool) -> np.ndarray | None:
    """Return the seconds since midnight (J,) in a column of clocks, hours or periods; None for others."""
    if column.kind not in (Kind.CLOCK, Kind.NUMBER) or column.distinct < 2 or column.filled < _KNOWN:
        return None
    values = column.rows()
    other = any(map(column.says, ("run", "quantity", "unit of time")))
    if np.nanmin(values) < 0 or (other and not sure):
        return None
    if column.whole:
        return _numbered_time(column, day, sure=sure)
    if column.kind is Kind.NUMBER:  # a spreadsheet's fraction of a day
        values = np.round(values * DAY) if sure or is_about(column.name, "time") else values * np.nan
    if not np.isfinite(values).any() or np.nanquantile(values, 0.99) > DAY:
        return None
    short = np.nanmedian(values) < DAY / 5  # as durations mostly are
    return values if sure or not short or _is_even(day.times, values) else None


def _numbered_time(column: Column, day: When, *, sure: bool) -> np.ndarray | None:
    """Return the seconds since midnight (J,) of hours, of periods of a day, or of numbers such as 1530."""
    values = column.rows()
    named = sure or column.says("hour")
    high = np.nanquantile(values, 0.995, method="lower")  # some days have 25 hours
    if high > _PERIODS[-1]:
        fits = named and high <= 2400 and np.nanmax(values % 100) < 60
        return values // 100 * HOUR + values % 100 * 60 if fits else None
    periods = next(one for one in _PERIODS if high <= one)
    clock = np.where(values <= periods, values * DAY / periods, np.nan)
    complete = column.distinct >= periods
    short = column.says("length") and np.nanmedian(values) < 6
    if sure or (named and (complete or (periods == 24 and not short))):
        return clock
    unnamed = complete and not is_code(column.name) and not column.says("who")
    return clock if (named or unnamed) and _is_even(day.times, clock) else None


def _is_even(days: np.ndarray, clock: np.ndarray) -> bool:
    """Whether days (J,) with a clock (J,) are evenly spaced times, each with about as many rows."""
    instants = pd.factorize(days + clock)[0]
    rows = np.bincount(instants + 1)[1:]
    finer = len(rows) > 1.5 * pairs(pd.factorize(days)[0])
    return bool(finer and usual_gap(days + clock)[1] > 0.9 and (rows == np.median(rows)).mean() > 0.7)


def _gaps(end: When, start: When) -> np.ndarray:
    """Return how long after one time another comes (J,); with the same date, it may be past midnight."""
    gaps = end.times - start.times
    return gaps % DAY if len(start.names) > 1 and end.names[0] == start.names[0] else gaps


def _is_month_of(one: When, other: When) -> bool:
    """Whether a time is only the first day of the month of a finer one."""
    both = np.isfinite(one.times + other.times)
    coarse = one.times[both][:_SAMPLE]
    fine = other.times[both][:_SAMPLE]
    if not (one.dates and other.dates and (fine - coarse >= DAY).any()):
        return False
    months = fine.astype(int).astype("datetime64[s]").astype("datetime64[M]")
    return bool((months == coarse.astype(int).astype("datetime64[s]")).all())


def _is_later(other: When, one: When) -> bool:
    """Whether a time is a later stage of the same row, rather than unrelated or in another time zone."""
    named = other.says("end") or other.says("start")
    if other is one or (other.dates, other.note) != (one.dates, one.note) or not (one.dates or named):
        return False
    gaps = _gaps(other, one)
    gaps = gaps[np.isfinite(gaps)]
    span = np.nanmax(other.times) - np.nanmin(other.times)
    # With one date for both, a time just before the other would seem to come almost a day after it.
    wrapped = len(one.names) > 1 and other.names[0] == one.names[0] and not other.says("end")
    if (
        not gaps.any()
        or (gaps > DAY - HOUR if wrapped else gaps < 0).mean() > _MISTAKEN
        or not 0 <= np.nanmedian(other.times - one.times) <= span / 2
    ):
        return False
    if not (one.dates or other.says("end")) and np.median(gaps) > np.nanmax(one.times) - np.nanmin(one.times):
        return False  # any small numbers come before a start
    own_date = np.nansum(other.times % DAY) and not np.nansum(one.times % DAY) and gaps.max() <= DAY
    # Two time zones differ by one amount in summer and one in winter.
    zones = len(np.unique(gaps)) < 3 and not (gaps % _ZONES).any() and gaps.max() <= _FURTHEST
    return not own_date and (not zones or other.says("end"))


def _mostly_before(one: When, other: When) -> bool:
    """Whether dates come before others in most rows; the rest may have their day and month mixed up."""
    return one.dates and other.dates and bool((one.times + DAY <= other.times).mean() > _KNOWN)


def _with_end(start: When, later: Sequence[When], told: Sequence[str]) -> When:
    """Return a time with durations: units are wanted from it on, for as long as the row ran."""
    ends = [one for one in later if one.names[-1] in told] or [
        one for one in later if not one.says("aside") and (one.says("end") or not start.says("purchase"))
    ]
    if not ends:
        return start
    end = max(ends, key=lambda one: (one.says("end"), np.nanmedian(_gaps(one, start))))
    starts = [one for one in later if one is not end and (one.says("start") or one.says("launch"))]
    ran = next((one for one in starts if _is_later(end, one)), start)
    end = reduce(_completed, (one for one in ends if one is not ran), end)
    lasts = np.where(np.isnan(ran.times), 0.0, _gaps(end, ran))  # a job that never started holds nothing
    lasts = np.where(np.isnan(end.times) & np.isfinite(ran.times), np.inf, np.where(lasts < 0, np.nan, lasts))
    return replace(start, lasts=lasts, end=end.names, began=ran.names)


def _completed(end: When, other: When) -> When:
    """Return an end with gaps filled from another: finished and failed jobs may have a column each."""
    own = np.isfinite(end.times)
    others = np.isfinite(other.times)
    either = other.says("end") or (own & others).sum() <= _MISTAKEN * min(own.sum(), others.sum())
    if not (either and (own & ~others).any() and (others & ~own).any()):
        return end
    names = list(dict.fromkeys([*end.names, *other.names]))
    return replace(end, names=names, times=np.where(own, end.times, other.times))


def _differs(one: When, other: When) -> bool:
    """Whether two times would give different demand, not only shift it a little."""
    if one.dates != other.dates:
        return True
    apart = np.abs(one.times - other.times)
    return bool(np.isfinite(apart).any() and np.nanstd(apart) > (DAY if one.dates else 0.0))
