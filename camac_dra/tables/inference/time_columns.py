"""Find the start and end time of each row. A time may be in one column or be split over several.

Start times:

- A start may be a date, or a number of seconds since 1970 or since the start of the log. It may also be split
  into columns for the year, quarter, month, week, day, hour and minute.
- If a row has several timestamps, its demand begins at the earliest timestamp.
- If sorted times of day have no date, a new day begins whenever they pass midnight.
- If unsorted times of day have no date, they are all assigned to one day. Such a column is accepted only if
  its times are evenly spaced, or if the user selects it with ``--time``.

End times:

- Two end columns are merged if each is filled where the other is empty, as when finished jobs and failed jobs
  have separate columns.
- A due date, required date or shipping date is not an end time.
- In a table of purchase orders, a column is an end time only if its heading contains a word such as "end".
- If the rows have no amounts and the heading of the end column contains no such word, the user is offered the
  alternative of ignoring the end and counting the rows.

Shapes: J rows.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial, reduce

import numpy as np
import pandas as pd

from camac_dra.tables.cells.headings import has_topic, is_about, is_calendar, is_code, unit_of_time
from camac_dra.tables.cells.timestamps import DAY, HOUR, month_of, seconds_of
from camac_dra.tables.columns import Column, Kind
from camac_dra.tables.inference.evidence import MAX_COMPARED, pairs, rises, usual_gap

HOUR_ENDING = "hour 24 ends at midnight"  # the note of times that were moved from ends to starts
_EPOCHS = {"seconds": 1.0, "milliseconds": 1e-3, "microseconds": 1e-6, "nanoseconds": 1e-9}
_FIRST = 9.46e8  # the start of 2000, in seconds since 1970
_LAST = 4.1e9  # the end of 2099
_FIRST_DAY = 36_526  # the same bounds as spreadsheet serial dates
_LAST_DAY = 73_050
_DAY_OF_1970 = 25_569  # as a spreadsheet serial date
_DIGITS = {6: "%Y%m", 8: "%Y%m%d", 10: "%Y%m%d%H", 12: "%Y%m%d%H%M", 14: "%Y%m%d%H%M%S"}
_PARTS = {"year": (1900, 2100), "month": (1, 12), "day": (1, 31), "quarter": (1, 4), "week": (0, 53)}
_PERIODS = (24, 48, 96, 144, 288)  # common numbers of periods per day
_MIN_FILLED = 0.8  # share of the rows that must have a part of a date
_MAX_MIDNIGHT_SHARE = 1 / 12  # largest share of the rows that begin a new day, if no date is written
_MAX_WRONG_SHARE = 0.02  # largest share of the rows that end before they begin
_ZONE_GRANULARITY = 900.0  # seconds; time zones differ by multiples of this
_MAX_ZONE_DIFFERENCE = 14 * HOUR
_CANDIDATES = 8  # times that are compared with each other
_SAMPLE = 10_000  # rows in which one time is compared with the month of another
_CLOSE_MARGIN = 0.15  # points between the best time and one that is nearly as good


@dataclass(eq=False)
class TimeCandidate:
    """One possible source of the rows' timestamps, with a score for how plausible it is.

    The source is a single column, or a combination of columns such as a date and a time of day.
    """

    names: list[str]  # of the columns that form it
    times: np.ndarray  # (J,) seconds since 1970 for dates, else in their own unit
    points: float
    dates: bool = True
    unit: float = 1.0  # seconds
    unit_is_named: bool = False  # by the user
    local: bool = True  # whether times have no offset from UTC
    durations: np.ndarray | None = None  # (J,) durations in the same unit; inf: no end yet, NaN: unknown
    end: Sequence[str] = ()  # the columns that have the end
    began: Sequence[str] = ()  # the columns from which durations are measured
    note: str = ""
    rival: str = ""  # a different time that fits nearly as well, as a value for --time
    utc_offset: float = 0.0  # seconds by which dates are ahead of UTC, unless they are local
    days: np.ndarray | None = None  # (J,) midnights, if the last column alone gives the time of day

    def has_topic(self, topic: str) -> bool:
        """Return whether any source column has a heading with a word from ``vocabulary.WORDS[topic]``."""
        return any(has_topic(name, topic) for name in self.names)


def find_time(
    columns: Sequence[Column], selection: Sequence[str] = (), *, plain: bool = False
) -> TimeCandidate | None:
    """Choose the column or columns that most likely hold the rows' timestamps.

    Return them as a `TimeCandidate`, or return None if no column holds times. If the table also has end
    times, the result includes each row's duration.

    ``selection`` lists any columns that the user named as the start time or the end time. If ``plain`` is
    true, numbers such as 20240301 are not interpreted as dates.
    """
    candidates = list(
        _candidates([column for column in columns if column.kind is not Kind.NOTHING], selection, plain=plain)
    )
    for candidate in candidates:
        # The timestamps of an export differ only by fractions of a second.
        different = len(pd.unique(candidate.times.round() if candidate.dates else candidate.times))
        candidate.points += (
            min(1.0, (different - 1) / 20) + np.isfinite(candidate.times).mean() + 0.02 * np.log(different)
        )
        candidate.points += (
            0.2 * candidate.has_topic("start")
            - 0.3 * candidate.has_topic("end")
            - 0.6 * candidate.has_topic("aside")
        )
    candidates = sorted(
        candidates, key=lambda candidate: (candidate.names[0] not in selection, -candidate.points)
    )[:_CANDIDATES]
    candidates = [
        candidate
        for candidate in candidates
        if candidate.names[0] in selection or not any(_is_month_of(candidate, to) for to in candidates)
    ]
    later = {
        candidate: [other for other in candidates if _is_later(other, candidate)] for candidate in candidates
    }
    eligible = [candidate for candidate in candidates if not selection or candidate.names[0] in selection]
    if not eligible:
        return None
    points = {
        candidate: candidate.points + 0.3 * bool(later[candidate]) + len({*selection} & {*candidate.names})
        for candidate in eligible
    }
    best = max(eligible, key=lambda candidate: points[candidate])
    close = [candidate for candidate in eligible if points[candidate] > points[best] - _CLOSE_MARGIN]
    best = next(
        (candidate for candidate in close if best in later[candidate] or _mostly_before(candidate, best)),
        best,
    )
    rivals = [
        candidate
        for candidate in eligible
        if points[candidate] > points[best] - _CLOSE_MARGIN and _differs(candidate, best)
    ]
    # A later stage of the same row, such as the start after the submission, is not a rival.
    rivals = [candidate for candidate in rivals if not (candidate in later[best] and best.has_topic("start"))]
    best.rival = ",".join(rivals[0].names) if rivals and not selection else ""
    return _add_durations(best, later[best], selection)


def _candidates(
    columns: Sequence[Column], selection: Sequence[str], *, plain: bool
) -> Iterator[TimeCandidate]:
    """Yield each column, or combination such as date and time of day, that could hold the timestamps."""
    whole = [
        *filter(
            None, (_time_in_column(one, selected=one.name in selection[:1], plain=plain) for one in columns)
        )
    ]
    whole += _dates_from_parts(columns[:MAX_COMPARED])
    days = [one for one in whole if one.dates and not np.nansum(one.times % DAY)]
    yield from (one for one in whole if one not in days and len(pd.unique(one.times)) > 1)
    for column in columns[:MAX_COMPARED]:  # days that are only numbered
        if column.whole and is_about(column.name, "day") and not days:
            counted = TimeCandidate([column.name], column.rows() * DAY, 0.5, dates=False)
            yield from _combine_with_times_of_day(counted, [counted], columns[:MAX_COMPARED], selection)
    for one in days:
        joined = [*_combine_with_times_of_day(one, days, columns[:MAX_COMPARED], selection)]
        yield from joined or [one] * (len(pd.unique(one.times)) > 1)


def _time_in_column(column: Column, *, selected: bool, plain: bool) -> TimeCandidate | None:
    """Read a column as timestamps, or return None. If the user ``selected`` it, any numbers are accepted."""
    if column.kind is Kind.TIME:
        durations = None if column.until is None else column.rows(column.until - column.values)
        return TimeCandidate(
            [column.name],
            column.rows(),
            3.0,
            local=column.local,
            durations=durations,
            utc_offset=column.utc_offset,
        )
    if column.kind is Kind.CLOCK and column.filled == 1 and column.distinct > 1:
        midnights = np.diff(column.rows()) < 0
        if midnights.mean() > _MAX_MIDNIGHT_SHARE:  # out of order, or lengths of time
            even = column.distinct == len(column.codes) and usual_gap(column.values)[1] > _MIN_FILLED
            one_day = TimeCandidate([column.name], column.rows(), 0.5, dates=False, note="times of one day")
            return one_day if selected or even else None
        times = column.rows() + DAY * np.append(0, midnights.cumsum())
        return TimeCandidate(
            [column.name], times, 0.5, dates=False, note="times of day, one day after the other"
        )
    if column.kind is not Kind.NUMBER or column.distinct < 2:
        return None
    named = is_calendar(column.name) or any(
        map(column.has_topic, ("time", "hour", "start", "end", "unit of time"))
    )
    named &= not any(map(column.has_topic, ("run", "quantity", "money")))
    rows = column.rows()
    ordered = bool((np.diff(rows[np.isfinite(rows)]) >= 0).all())
    dated = None if plain else number_as_date(column)
    if dated and (selected or named or ordered or not column.has_topic("quantity")):
        return replace(dated, points=dated.points + 0.5 * named + 0.5 * ordered - 2 * is_code(column.name))
    if selected or (np.nanmin(rows) >= 0 and (named or rises(rows)) and not is_code(column.name)):
        points = 0.9 * named + 0.5 * ordered - 1.0
        return TimeCandidate([column.name], rows, points, dates=False, unit=unit_of_time(column.name))
    return None


def number_as_date(column: Column) -> TimeCandidate | None:
    """Interpret a numeric column as dates, or return None if its numbers are not dates.

    The accepted notations are digits such as 20240301, Unix times, and spreadsheet serial dates.
    """
    values = column.values
    low = np.nanmin(values[values != 0], initial=np.inf)
    high = np.nanmax(values, initial=0.0)
    if column.whole and (form := _DIGITS.get(len(f"{high:.0f}"))) and f"{low:.0f}"[:2] in ("19", "20"):
        written = pd.Series(values).map("{:.0f}".format)
        if pd.to_datetime(written[:100], format=form, errors="coerce").notna().all():
            seconds = seconds_of(pd.to_datetime(written, format=form, errors="coerce"))
            return TimeCandidate([column.name], column.rows(seconds), 2.0)
    for name, unit in _EPOCHS.items():
        if _FIRST <= low * unit <= high * unit <= _LAST:
            times = column.rows(np.where(values == 0, np.nan, np.round(values * unit, 3)))
            return TimeCandidate([column.name], times, 1.5, local=False, note=f"{name} since 1970")
    if _FIRST_DAY <= low <= high <= _LAST_DAY and (column.has_topic("time") or rises(column.rows())):
        times = column.rows(np.round((values - _DAY_OF_1970) * DAY, 1))
        return TimeCandidate([column.name], times, 1.0, note="spreadsheet serial dates")
    return None


def _dates_from_parts(columns: Sequence[Column]) -> list[TimeCandidate]:
    """Return at most one candidate, built from a year column and month (and day), week or quarter columns."""
    by_part = dict[str, tuple[str, np.ndarray]]()  # by part: its column and numbers (J,)
    for part in _PARTS:
        free = [one for one in columns if one.name not in [name for name, _ in by_part.values()]]
        for column in sorted(free, key=lambda one: (not is_about(one.name, part), -one.distinct)):
            if (numbers := _part_of_date(column, part)) is not None:
                by_part.setdefault(part, (column.name, numbers))
    used = next(
        (one for one in (["month", "day"], ["month"], ["week"], ["quarter"]) if {*one} <= {*by_part}), []
    )
    if "year" not in by_part or not used:
        return []
    parts = {"month": 1.0, "day": 1.0} | {part: by_part[part][1] for part in ("year", *used)}
    weeks = parts.pop("week", None)
    quarters = parts.pop("quarter", None)
    parts |= {} if quarters is None else {"month": 3 * quarters - 2}
    times = seconds_of(pd.to_datetime(pd.DataFrame(parts), errors="coerce"))
    if weeks is not None:  # ISO weeks: the first has January 4, and 1970 began on a Thursday
        times = times + (7 * weeks - 4 - (times / DAY + 6) % 7) * DAY
    names = [by_part[part][0] for part in ("year", *used)]
    return [TimeCandidate(names, times, 2.5)] * bool(np.isfinite(times).mean() >= _MIN_FILLED)


def _part_of_date(column: Column, part: str) -> np.ndarray | None:
    """Return a column's values as numbers (J,) if it holds one field of a date, or None if it does not.

    ``part`` is "year", "quarter", "month", "week" or "day". The heading or the range of values reveals it.
    """
    first, last = _PARTS[part]
    named = column.has_topic(part)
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
    if np.isfinite(numbers).mean() < _MIN_FILLED or not first <= known[0] <= known[-1] <= last:
        return None
    complete = len(known) == (np.ptp(known) if part == "year" else last - first) + 1
    plain = part in ("year", "month", "day") and not (column.has_topic("quantity") or is_code(column.name))
    return numbers if named or (complete and plain and not column.has_topic("who")) else None


def _combine_with_times_of_day(
    day: TimeCandidate, days: Sequence[TimeCandidate], columns: Sequence[Column], selection: Sequence[str]
) -> Iterator[TimeCandidate]:
    """Yield the timestamps formed by adding each suitable time-of-day column to the dates in ``day``.

    ``days`` lists all the date columns of the table, including ``day``. Each time-of-day column is paired
    with only one of them, judging by headings and column order. For example, "End time" is paired with "End
    date", so it is skipped when ``day`` is "Start date". A pair that the user named in ``selection`` is
    always tried.
    """
    place = {column.name: number for number, column in enumerate(columns)}

    def distance(column: Column, one: TimeCandidate) -> tuple[bool, float]:
        apart = place[column.name] - place.get(one.names[-1], 0) - 0.25  # a time follows its date
        return one.has_topic("end") != column.has_topic("end"), abs(apart)

    minutes = [
        one for one in columns if one.whole and is_about(one.name, "minute") and not one.has_topic("length")
    ]
    for column in (one for one in columns if one.name not in day.names):
        selected = column.name in selection and day.names[0] in selection
        if not selected and min(days, key=partial(distance, column)) is not day:
            continue
        if (clock := _time_of_day(column, day, selected=selected)) is None:
            continue
        names = [*day.names, column.name]
        note = ""
        midnights: np.ndarray | None = day.times
        if np.nanmax(clock) >= DAY and np.nanmin(clock) > 0:  # hours 1 to 24 are labelled by their end
            clock = clock - np.nanmin(clock)
            note = HOUR_ENDING
        if column.whole and minutes and minutes[0] is not column:
            names = [*names, minutes[0].name]
            clock = clock + 60.0 * minutes[0].rows()
            midnights = None
        yield replace(
            day, names=names, times=day.times + clock, points=day.points - 0.05, note=note, days=midnights
        )


def _time_of_day(column: Column, day: TimeCandidate, *, selected: bool) -> np.ndarray | None:
    """Convert clock times, hours or period numbers to seconds since midnight (J,); None for other columns."""
    if column.kind not in (Kind.CLOCK, Kind.NUMBER) or column.distinct < 2 or column.filled < _MIN_FILLED:
        return None
    values = column.rows()
    other = any(map(column.has_topic, ("run", "quantity", "unit of time")))
    if np.nanmin(values) < 0 or (other and not selected):
        return None
    if column.whole:
        return _numbered_time(column, day, selected=selected)
    if column.kind is Kind.NUMBER:  # a spreadsheet's fraction of a day
        values = np.round(values * DAY) if selected or is_about(column.name, "time") else values * np.nan
    if not np.isfinite(values).any() or np.nanquantile(values, 0.99) > DAY:
        return None
    short = np.nanmedian(values) < DAY / 5  # as durations mostly are
    return values if selected or not short or _forms_even_grid(day.times, values) else None


def _numbered_time(column: Column, day: TimeCandidate, *, selected: bool) -> np.ndarray | None:
    """Convert hours, periods (1 to 48) or times such as 1530 to seconds since midnight (J,), or None."""
    values = column.rows()
    named = selected or column.has_topic("hour")
    high = np.nanquantile(values, 0.995, method="lower")  # some days have 25 hours
    if high > _PERIODS[-1]:
        fits = named and high <= 2400 and np.nanmax(values % 100) < 60
        return values // 100 * HOUR + values % 100 * 60 if fits else None
    periods = next(one for one in _PERIODS if high <= one)
    clock = np.where(values <= periods, values * DAY / periods, np.nan)
    complete = column.distinct >= periods
    short = column.has_topic("length") and np.nanmedian(values) < 6
    if selected or (named and (complete or (periods == 24 and not short))):
        return clock
    unnamed = complete and not is_code(column.name) and not column.has_topic("who")
    return clock if (named or unnamed) and _forms_even_grid(day.times, clock) else None


def _forms_even_grid(days: np.ndarray, clock: np.ndarray) -> bool:
    """Return whether ``days + clock`` (J,) are evenly spaced times that mostly occur equally often."""
    instants = pd.factorize(days + clock)[0]
    rows = np.bincount(instants + 1)[1:]
    finer = len(rows) > 1.5 * pairs(pd.factorize(days)[0])
    return bool(finer and usual_gap(days + clock)[1] > 0.9 and (rows == np.median(rows)).mean() > 0.7)


def _start_to_end(end: TimeCandidate, start: TimeCandidate) -> np.ndarray:
    """Return each row's duration (J,). With one date for both ends, 23:00 to 01:00 is two hours."""
    gaps = end.times - start.times
    return gaps % DAY if len(start.names) > 1 and end.names[0] == start.names[0] else gaps


def _is_month_of(one: TimeCandidate, other: TimeCandidate) -> bool:
    """Return whether each time in ``one`` is the start of the month of the matching time in ``other``."""
    both = np.isfinite(one.times + other.times)
    coarse = one.times[both][:_SAMPLE]
    fine = other.times[both][:_SAMPLE]
    if not (one.dates and other.dates and (fine - coarse >= DAY).any()):
        return False
    months = fine.astype(int).astype("datetime64[s]").astype("datetime64[M]")
    return bool((months == coarse.astype(int).astype("datetime64[s]")).all())


def _is_later(other: TimeCandidate, one: TimeCandidate) -> bool:
    """Return whether ``other`` marks a later stage of each row than ``one``, and not just another zone."""
    named = other.has_topic("end") or other.has_topic("start")
    if other is one or (other.dates, other.note) != (one.dates, one.note) or not (one.dates or named):
        return False
    gaps = _start_to_end(other, one)
    gaps = gaps[np.isfinite(gaps)]
    span = np.nanmax(other.times) - np.nanmin(other.times)
    # With one date for both, a time just before the other would seem to come almost a day after it.
    wrapped = len(one.names) > 1 and other.names[0] == one.names[0] and not other.has_topic("end")
    if (
        not gaps.any()
        or (gaps > DAY - HOUR if wrapped else gaps < 0).mean() > _MAX_WRONG_SHARE
        or not 0 <= np.nanmedian(other.times - one.times) <= span / 2
    ):
        return False
    if not (one.dates or other.has_topic("end")) and np.median(gaps) > np.nanmax(one.times) - np.nanmin(
        one.times
    ):
        return False  # any small numbers come before a start
    own_date = np.nansum(other.times % DAY) and not np.nansum(one.times % DAY) and gaps.max() <= DAY
    # Two time zones differ by one amount in summer and one in winter.
    zones = (
        len(np.unique(gaps)) < 3
        and not (gaps % _ZONE_GRANULARITY).any()
        and gaps.max() <= _MAX_ZONE_DIFFERENCE
    )
    return not own_date and (not zones or other.has_topic("end"))


def _mostly_before(one: TimeCandidate, other: TimeCandidate) -> bool:
    """Return whether the date ``one`` is at least a day before the date ``other`` in most rows.

    Some exceptions are tolerated, because the day and the month may have been swapped in some rows.
    """
    return one.dates and other.dates and bool((one.times + DAY <= other.times).mean() > _MIN_FILLED)


def _add_durations(
    start: TimeCandidate, later: Sequence[TimeCandidate], selection: Sequence[str]
) -> TimeCandidate:
    """Return ``start``, with each row's duration if one of the ``later`` columns is its end.

    Time in a queue does not count: a job's demand begins when it is submitted, and lasts from start to end.
    """
    ends = [one for one in later if one.names[-1] in selection] or [
        one
        for one in later
        if not one.has_topic("aside") and (one.has_topic("end") or not start.has_topic("purchase"))
    ]
    if not ends:
        return start
    end = max(ends, key=lambda one: (one.has_topic("end"), np.nanmedian(_start_to_end(one, start))))
    starts = [one for one in later if one is not end and (one.has_topic("start") or one.has_topic("launch"))]
    ran = next((one for one in starts if _is_later(end, one)), start)
    end = reduce(_merge_ends, (one for one in ends if one is not ran), end)
    # A job that never started holds nothing.
    durations = np.where(np.isnan(ran.times), 0.0, _start_to_end(end, ran))
    durations = np.where(
        np.isnan(end.times) & np.isfinite(ran.times), np.inf, np.where(durations < 0, np.nan, durations)
    )
    return replace(start, durations=durations, end=end.names, began=ran.names)


def _merge_ends(end: TimeCandidate, other: TimeCandidate) -> TimeCandidate:
    """Fill an end-time column's empty cells from another, as when failed jobs have their own end column."""
    own = np.isfinite(end.times)
    others = np.isfinite(other.times)
    either = other.has_topic("end") or (own & others).sum() <= _MAX_WRONG_SHARE * min(own.sum(), others.sum())
    if not (either and (own & ~others).any() and (others & ~own).any()):
        return end
    names = list(dict.fromkeys([*end.names, *other.names]))
    return replace(end, names=names, times=np.where(own, end.times, other.times))


def _differs(one: TimeCandidate, other: TimeCandidate) -> bool:
    """Return whether two time columns disagree by more than a constant offset, such as a time zone's."""
    if one.dates != other.dates:
        return True
    apart = np.abs(one.times - other.times)
    return bool(np.isfinite(apart).any() and np.nanstd(apart) > (DAY if one.dates else 0.0))
