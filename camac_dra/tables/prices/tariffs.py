"""Parse the recurring times in a tariff table: hours, times of day and days of the week.

Shapes: J rows, D distinct cells in a column.
"""

import re
from collections.abc import Sequence
from dataclasses import replace

import numpy as np
import pyarrow as pa

from camac_dra.tables.cells.headings import words
from camac_dra.tables.cells.timestamps import DAY, HOUR, normalize_notation, parse_durations
from camac_dra.tables.columns import Column, Kind, numeric_column
from camac_dra.tables.prices.series import Stamps
from camac_dra.tables.table import Table
from camac_dra.utils.errors import TraceError

WEEK = 7 * DAY
WEEKDAYS = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
# In English, German, French and Spanish. A name may be cut to two letters or more.
_DAY_NAMES = (
    "monday montag lundi lunes",
    "tuesday dienstag mardi martes",
    "wednesday mittwoch mercredi miercoles",
    "thursday donnerstag jeudi jueves",
    "friday freitag vendredi viernes",
    "saturday samstag samedi sabado",
    "sunday sonntag dimanche domingo",
)
_GROUPS = {"weekday": range(5), "workday": range(5), "weekend": range(5, 7), "daily": range(7)}
_UNTIL = r"\s*[-–—]\s*|\s+(?:to|bis)\s+"
_DAY_HEADINGS = {"day", "weekday", "dow", "wochentag"}
_SLOTS = {24: HOUR, 48: 1800.0, 96: 900.0}  # seconds of the numbered parts of a day


def weekdays_of(text: str) -> list[int]:
    """Parse text such as "Mon", "Mon-Fri" or "weekend" into weekday numbers, where Monday is 0."""
    found = list[int]()
    for part in re.split(r"[,/&+]| and ", re.sub(r"\d.*", "", text)):
        ends = [_parse_day_name(" ".join(words(end))) for end in re.split(_UNTIL, part)]
        if len(ends) > 2 or not all(ends):
            return []
        first = ends[0][0]
        found += [(first + later) % 7 for later in range((ends[-1][-1] - first) % 7 + 1)]
    return found


def with_weekdays_in_rows(table: Table) -> Table:
    """Unpivot a table that has one price column per weekday, so that each weekday gets its own rows."""
    daily = [one for one in table.columns if one.kind is Kind.NUMBER and weekdays_of(one.name)]
    if len(daily) < 2 or sorted(day for one in daily for day in weekdays_of(one.name)) != list(range(7)):
        return table
    for column in daily:
        table.check_unambiguous(column)
    beside = [replace(one, codes=np.tile(one.codes, len(daily))) for one in table.columns if one not in daily]
    codes = np.repeat(np.arange(len(daily)), len(table.lines))
    days = Column("headings", codes, pa.array([one.name for one in daily]))
    prices = numeric_column("price", np.concatenate([one.rows() for one in daily]))
    return replace(table, columns=[*beside, days, prices], lines=np.tile(table.lines, len(daily)))


def find_cycle(table: Table, columns: Sequence[Column]) -> Stamps | None:
    """Read a tariff's daily or weekly schedule from ``columns``; return None if they do not hold one.

    Times count from midnight, or in a week from Monday's. A row for "Mon-Fri" occurs five times.

    Raises:
        TraceError: a day of the week has no row.
    """
    day_column, days = _find_weekdays(columns, table.notes)
    clocks = [
        (one, found) for one in columns if one is not day_column if (found := _times_of_day(one)) is not None
    ]
    if day_column is not None and day_column.kind is Kind.NAME and not clocks:  # Mon 07:00
        texts = [re.sub(r"^\D*", "", text) for text in day_column.names()]
        clocks = [(day_column, day_column.rows(_parse_times_of_day(texts)))] if any(texts) else []
    if day_column is None and not clocks:
        return _numbered_week(columns, table.notes)
    clocks.sort(key=lambda pair: (pair[0].has_topic("end"), pair[0].kind is not Kind.CLOCK))
    starts = clocks[0][1] if clocks else np.zeros(len(table.lines))
    names = [one.name for one in (day_column, clocks[0][0] if clocks else None) if one is not None]
    durations = None
    hour_ending = False
    if clocks:
        ends = _range_ends(clocks[0][0])
        if len(clocks) > 1 and clocks[1][0].has_topic("end"):
            ends = clocks[1][1]
            names.append(clocks[1][0].name)
        if np.isfinite(ends).any():
            durations = _range_durations(starts, ends)
        elif np.nanmax(starts) == DAY and np.nanmin(starts) > 0.0:
            note = "The price table ends at 24:00, so each time is read as the end of its interval."
            table.notes.append(note)
            starts = starts - np.nanmin(starts)
            hour_ending = True
        _check_rows(table, np.isnan(starts), "time of day (such as 07:00)", clocks[0][0])
    rows = np.flatnonzero(starts < DAY)  # 24:00 only closes a day that began at 00:00
    times, cycle = starts[rows], DAY
    if day_column is not None:
        unnamed = np.array([not days[code] for code in day_column.codes])
        _check_rows(table, unnamed, "days (such as Mon, Mon-Fri or weekend)", day_column)
        rows, day = np.array([(row, day) for row in rows for day in days[day_column.codes[row]]]).T
        if absent := [name for number, name in enumerate(WEEKDAYS) if number not in day]:
            raise TraceError(
                f"{table.name}: the price table has no row for {', '.join(absent)} (day column: "
                f"{day_column.name!r}). Every day of the week needs a price"
            )
        names = list(dict.fromkeys(names))
        times, cycle = day * DAY + starts[rows], WEEK
    durations = None if durations is None else durations[rows]
    return Stamps(names, rows, times, durations, cycle=cycle, hour_ending=hour_ending)


def hour_ranges(column: Column) -> tuple[np.ndarray, np.ndarray] | None:
    """Return the starts and durations (J,) in seconds of ranges such as "00 - 01"; None for other cells."""
    if (starts := _times_of_day(column)) is None:
        return None
    durations = _range_durations(starts, _range_ends(column))
    return (starts, durations) if np.isfinite(durations).any() else None


def _range_durations(starts: np.ndarray, ends: np.ndarray) -> np.ndarray:
    """Return the seconds (J,) between two times of day, which may span midnight."""
    ends = ends + 60.0 * (ends % 300.0 == 240.0)  # until 06:59 is until 07:00
    return np.asarray(DAY - (starts - ends) % DAY)


def _check_rows(table: Table, unread: np.ndarray, form: str, column: Column) -> None:
    """Doubt rows (J,) with a price but an ``unread`` time; skipping them extends the previous price."""
    numbers = [np.isfinite(one.rows()) for one in table.columns if one.kind is Kind.NUMBER]
    table.leave_out(unread & np.any(numbers, axis=0), f"no {form} in", column, most=0.0)


def _parse_day_name(name: str) -> list[int]:
    """Convert a single day name, such as "Mon" or "weekend", to a list of weekday numbers."""
    if group := _GROUPS.get(name.replace(" ", "").removesuffix("s")):
        return list(group)
    for language in zip(*map(str.split, _DAY_NAMES), strict=True):
        days = [day for day, full in enumerate(language) if len(name) > 1 and full.startswith(name)]
        if days:
            return days[:1]
    return []


def _find_weekdays(columns: Sequence[Column], notes: list[str]) -> tuple[Column | None, list[list[int]]]:
    """Return the column of weekdays, or ``(None, [])``, and the day numbers of its D distinct cells.

    "Mon-Wed" gives [0, 1, 2]. An empty list for empty cells comes last, which makes D + 1 lists.
    """
    for column in columns:
        if column.kind is Kind.NAME and column.distinct <= WEEK / 60.0:
            days = [weekdays_of(text) for text in column.names()]
            if 2 * sum(map(bool, days)) > len(days):
                return column, [*days, []]
        elif column.whole and _DAY_HEADINGS & {*words(column.name)} and column.distinct == 7:
            first = np.nanmin(column.values)
            if first <= 1 and np.ptp(column.values) == 6:
                notes.append(
                    f"Day {first:g} in {column.name!r} is assumed to be Monday. If that is wrong, replace "
                    "the numbers with day names."
                )
                return column, [*([int(value - first)] for value in column.values), []]
    return None, []


def _times_of_day(column: Column) -> np.ndarray | None:
    """Convert times of day or hour numbers to seconds since midnight (J,); None for other columns."""
    if column.kind is Kind.CLOCK:
        return column.rows() if np.nanmax(column.values) <= DAY else None
    named = any(map(column.has_topic, ("hour", "start", "end")))
    if column.kind is Kind.NAME and (named or column.distinct in (24, 25)):  # 7-22
        seconds = _parse_times_of_day([re.split(_UNTIL, text)[0] for text in column.names()])
        return column.rows(seconds) if np.isfinite(seconds).all() else None
    if not column.whole or np.nanmin(column.values) < 0:
        return None
    first = np.nanmin(column.values)
    last = np.nanmax(column.values)
    complete = first <= 1 and last - first + 1 == column.distinct and column.distinct in _SLOTS
    in_hours = bool({"hour", "hours"} & {*words(column.name)})
    if complete and (column.distinct == 24 or (named and not in_hours)) and not column.has_topic("day"):
        return column.rows() * _SLOTS[column.distinct]
    return column.rows() * HOUR if named and last <= 24 else None


def _parse_times_of_day(texts: Sequence[str]) -> np.ndarray:
    """Parse texts such as "07:00", "7 pm" or "7" into seconds since midnight (D,), or NaN if invalid."""
    clocks = [f"{text}:00" if text.isdecimal() else text for text in texts]
    return parse_durations(normalize_notation(pa.array(clocks, pa.string())))


def _range_ends(column: Column) -> np.ndarray:
    """Return the end time (J,) of each time range, such as 07:00-22:00; NaN for cells without an end time."""
    halves = [re.split(_UNTIL, re.sub(r"^\D*", "", text)) for text in column.names()]
    return column.rows(_parse_times_of_day([both[1] if len(both) == 2 else "" for both in halves]))


def _numbered_week(columns: Sequence[Column], notes: list[str]) -> Stamps | None:
    """Return a weekly cycle if a column lists the 168 hours of a week by number, and None otherwise."""
    for column in columns:
        counts = column.whole and column.distinct == 168 and np.ptp(column.values) == 167
        if counts and column.values.min() <= 1 and (column.has_topic("hour") or column.has_topic("week")):
            starts = (column.rows() - column.values.min()) * HOUR
            rows = np.flatnonzero(np.isfinite(starts))
            notes.append(f"The 168 hours in {column.name!r} are assumed to begin on Monday at 00:00.")
            from_one = bool(column.values.min() == 1)
            return Stamps([column.name], rows, starts[rows], cycle=WEEK, hour_ending=from_one)
    return None
