"""Convert the dates of an order table to working time.

Shapes: O rows, D distinct dates. See `utils.timeline` for instants and clock times.
"""

import re
from collections.abc import Mapping, Sequence
from datetime import tzinfo

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

from camac_dra.config.schema.base import shown
from camac_dra.tables.cells import timestamps
from camac_dra.tables.cells.texts import share
from camac_dra.tables.cells.zones import offset_zone, parse_zone
from camac_dra.tables.order_table.headings import unit_in
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.tables.order_table.table import OrderTable
from camac_dra.tables.order_table.working_hours import parse_calendar
from camac_dra.tables.text.decimals import NUMBER
from camac_dra.utils.timeline import Timeline, clock_times, instants

DATE_RULE = "must be a date such as 2024-03-01 or 2024-03-01T08:00"
_CELL_RULE = "must be a date from 1900 to 2099, such as 2024-03-01 or 2024-03-01T08:00, or be empty"
_FULL_DATE = r"\d{8}|\d\D+\d+\D+\d|\d\D*\pL{3}\D*\d|\pL{3}\D*\d+\D+\d"  # not a month, week or quarter
_TIME_OF_DAY = r"\d:\d\d|\d[Tt ,]+\d\d?\.\d\d"
_SHORT_YEAR = r"\d\d-\d\d-\d\d\b"  # its year may come first or last
_COMPACT_DATE = r"(?:19|20)\d\d(?:0[1-9]|1[0-2])[0-3]\d(?:\d{4}|\d{6})?(?:\.0)?"  # 20240301, or with a time
_SERIAL_DATES = (40_000, 55_000)  # Excel's numbers for the years 2009 to 2050
_DATE_CODE = r"[1-3]\d(?:0[1-9]|1[0-2])[0-3]\d|1[3-9]\d{8}(?:\d{3})?"  # 240301, or Unix time in s or ms
_SAMPLE = 100  # cells
_MAX_AGE = 10  # years
_LIMIT_YEAR = "(?:0000|0001|1753|1899|1900|9999)"  # the ends of databases' and spreadsheets' calendars
_PLACEHOLDER = rf"{_LIMIT_YEAR}[-./]\d+[-./]|\d+[-./]\w+[-./]{_LIMIT_YEAR}\b|(?:00000000|99991231)$"


def clear_placeholders(table: OrderTable, role: str) -> None:
    """Empty the cells, such as 9999-12-31, that ERP systems write for a missing date."""
    cells = table.cells[role]
    is_placeholder = cells.str.match(_PLACEHOLDER)
    if role == "unavailable_until":
        rule = "must say when the machine is back (if it never is, remove it from the routes)"
        table.fault(is_placeholder & cells.str.contains("9999"), role, rule)
    if is_placeholder.any():
        table.note(f"{table.example(role, is_placeholder)} is read as no {role} date.", is_placeholder)
        table.replace_cells(table.cells.assign(**{role: cells.mask(is_placeholder, "")}))
    if (table.cells[role] == "").all():
        table.ignore(role, "it has no dates")


def refuse_serial_dates(tables: Mapping[str, OrderTable]) -> None:
    """Raise `TraceError` if the numeric columns, by role, could be dates that lost their format."""
    columns = {
        role: table.numbers_or_nan(role)
        for role, table in tables.items()
        if not unit_in(table.headings[role])
    }
    values = pd.Series(np.concatenate([[], *columns.values()]))
    values = values[values > 0.0]
    if values.between(*_SERIAL_DATES).all():
        meaning = "Excel's number of a day"
    elif all(re.fullmatch(_DATE_CODE, f"{value:.15g}") for value in values):
        meaning = "a date as YYMMDD or in Unix time"
    else:
        return
    for role, numbers in columns.items():
        remedy = f"format the cells as dates, or state a unit in the heading, as in '{role} (min)'"
        tables[role].refuse(numbers > 0.0, role, f"could be a time or {meaning} ({remedy})")


def has_dates(table: OrderTable, role: str) -> bool:
    """Return whether a column is written in dates rather than in numbers or durations."""
    cells = table.cells[role][table.cells[role] != ""].drop_duplicates()
    if cells.str.fullmatch(_COMPACT_DATE).mean() >= 0.5:  # a few of a year's seconds match by chance
        return True
    others = cells[~cells.str.fullmatch(NUMBER)]
    return len(others) > 0 and share(_normalised(others), timestamps.TIMESTAMP) > 0.0


def are_dates(cells: pd.Series) -> bool:
    """Return whether most filled cells of a column without a role are dates."""
    cells = cells[cells != ""].drop_duplicates().head(_SAMPLE)
    is_full = pc.match_substring_regex(pa.array(cells), _FULL_DATE).to_numpy(zero_copy_only=False)
    dates = cells[is_full & (~cells.str.fullmatch(NUMBER) | cells.str.fullmatch(_COMPACT_DATE))]
    dates = dates[~dates.str.fullmatch(r"[\d:]+:\d\d")]
    return 2 * len(dates) >= max(len(cells), 1) and share(_normalised(dates), timestamps.TIMESTAMP) > 0.5


def is_iso_date(text: str) -> bool:
    """Return whether a text is a valid date that starts with its year, with or without a time of day."""
    return bool(re.match(r"\d{4}-\d\d-\d\d", text) and _parse([text], day_first=False).notna().all())


def read_dates(
    table: OrderTable, tables: Mapping[str, OrderTable], unit: float
) -> tuple[dict[str, np.ndarray], Timeline]:
    """Return the times (O,) of each role of ``tables``, with NaN for empty cells, and the timeline.

    Raises:
        TraceError: a date is invalid or ambiguous.
    """
    options = table.options
    now = options.now
    if now is None and "release" not in tables:
        table.faults.append(
            f"{table.path}: {shown(table.headings[next(iter(tables))])} has dates, but no release date says "
            "when the schedule starts. Pass that date, as in --now 2024-03-01T08:00"
        )
    texts = {role: _date_texts(tables[role], role) for role in tables}
    parsed, zone = _with_instants(table, _seconds_by_text(table, tables, texts))
    cells = {role: parsed.reindex(column) for role, column in texts.items()}
    clock = {role: column["clock"].to_numpy() for role, column in cells.items()}
    dates = {role: column["instant"].to_numpy() for role, column in cells.items()}
    first = cells.get("release", parsed) if now is None else parsed.loc[[now]]
    _refuse_old_dates(table, clock, first["clock"].median())
    start = first["instant"].min()
    calendar = parse_calendar(options.hours, options.holidays)
    timeline = Timeline(float(start), float(unit), None if zone is None else str(zone), calendar)
    table.note(_describe_timeline(timeline, options))
    if "due" in dates:
        is_day = _is_day(texts["due"])
        _note_due_dates(table, clock["due"], is_day)
        dates["due"] = np.where(is_day, parsed["day_end"].reindex(texts["due"]), dates["due"])
        local = np.where(is_day, clock["due"], clock_times(dates["due"], zone))
        _keep_due_dates(table, timeline, dates["due"], local, is_day)
    if "release" in dates and (dates["release"] < start).any():
        table.note("Orders that were released before time 0 may start at once.")
    if "unavailable_until" in dates and _is_day(texts["unavailable_until"]).any():
        table.note("A machine that is unavailable until a day is back at the start of that day.")
    return {role: timeline.times_at(column) for role, column in dates.items()}, timeline


def _with_instants(table: OrderTable, seconds: pd.Series) -> tuple[pd.DataFrame, tzinfo | None]:
    """Convert `_parse`'s result to ``clock``, ``instant`` and ``day_end`` (D,). Also return the zone."""
    offsets = pd.Series(timestamps.utc_offsets(pa.array(seconds.index)), seconds.index)
    stated = offsets.dropna()
    of_cells = zone = parse_zone(table.options.time_zone) if table.options.time_zone else None
    if zone is None and len(stated):
        of_now = stated[stated.index == table.options.now]
        time_0 = "" if len(of_now) else ", time 0 included,"
        table.note(f"Dates without a time zone{time_0} are in that of {shown(stated.index[0])}.")
        of_cells = offset_zone(stated.iloc[0])
        zone = offset_zone(of_now.iloc[0]) if len(of_now) else of_cells
    clock = seconds.to_numpy()
    moments = instants(clock, of_cells)
    if len(stated):
        moments = np.where(offsets.isna(), moments, clock - stated.iloc[0])
    columns = {
        "clock": np.where(offsets.isna(), clock, clock_times(moments, of_cells)),
        "instant": moments,
        "day_end": instants(clock + timestamps.DAY, of_cells),
    }
    return pd.DataFrame(columns, seconds.index), zone


def _describe_timeline(timeline: Timeline, options: ReadOptions) -> str:
    start = pd.Timestamp(clock_times(np.array([timeline.origin]), timeline.zone)[0], unit="s")
    zone = f" in {options.time_zone}" if options.time_zone else ""
    origin = "the earliest release" if options.now is None else "--now"
    hours = options.hours or "around the clock"
    holidays = f", except on {options.holidays}" if options.holidays else ""
    if timeline.calendar is None:
        remark = " For shifts, pass --hours."
    elif timeline.zone is not None and options.time_zone is None:
        remark = f" These times are in {timeline.zone} all year. For local time, pass --time_zone."
    else:
        remark = " All times count working hours only."
    return f"Time 0 is {start:%Y-%m-%d %H:%M}{zone} ({origin}), and machines work {hours}{holidays}.{remark}"


def _is_day(texts: pd.Series) -> np.ndarray:
    """Return a mask (O,) of the dates without a time of day."""
    return ((texts != "") & ~texts.str.contains(_TIME_OF_DAY)).to_numpy()


def _note_due_dates(table: OrderTable, clock: np.ndarray, is_day: np.ndarray) -> None:
    first, last = (pd.Timestamp(extreme(clock), unit="s") for extreme in (np.nanmin, np.nanmax))
    table.note(f"The due dates range from {first:%Y-%m-%d} to {last:%Y-%m-%d}.")
    if is_day.any():
        table.note("A due date without a time of day means the end of that day.")
    elif not np.nansum(clock % timestamps.DAY):
        table.note("All due dates are at 00:00, the start of their day. For its end, leave out the time.")


def _keep_due_dates(
    table: OrderTable, timeline: Timeline, moments: np.ndarray, clock: np.ndarray, is_day: np.ndarray
) -> None:
    """Fill in `Timeline.due_dates`, given the rows' due instants (O,) and the ``clock`` times to show."""
    instances = table.cells["instance"] if "instance" in table else [""] * len(clock)
    keys = zip(instances, table.cells["order"], timeline.times_at(moments).tolist(), strict=True)
    for key, due, is_whole_day in zip(keys, clock.astype("datetime64[s]").tolist(), is_day, strict=True):
        if due is not None:
            timeline.due_dates.setdefault(key, due.date() if is_whole_day else due)


def _refuse_old_dates(table: OrderTable, clock: dict[str, np.ndarray], present: float) -> None:
    """Refuse the likes of 1970-01-01 and 12/31/99, which would make an order decades late."""
    year = pd.Timestamp(present, unit="s").year
    rule = f"must be at most {_MAX_AGE} years before {year} (for no date, leave the cell empty)"
    for role in (role for role in ("release", "due") if role in clock):
        table.refuse(clock[role] < pd.Timestamp(year - _MAX_AGE, 1, 1).timestamp(), role, rule)


def _normalised(cells: pd.Series) -> pa.Array:
    return timestamps.normalize_notation(pa.array(cells.tolist()))


def _date_texts(table: OrderTable, role: str) -> pd.Series:
    """Return a column (O,) in a notation that the parser knows."""
    cells = table.cells[role].copy()
    filled = (cells != "").to_numpy()
    is_full = pc.match_substring_regex(pa.array(cells), _FULL_DATE).to_numpy(zero_copy_only=False)
    table.refuse(filled & ~is_full, role, _CELL_RULE)
    table.refuse(cells.str.match(_SHORT_YEAR), role, "must have a year of four digits, as in 2024-03-01")
    cells[filled] = _normalised(cells[filled]).to_pylist()
    return cells


def _seconds_by_text(
    table: OrderTable, tables: Mapping[str, OrderTable], texts: dict[str, pd.Series]
) -> pd.Series:
    """Parse all dates (D,) and ``now``, with day and month in the only sequence that fits all of them."""
    cells = [*(text for column in texts.values() for text in column.unique().tolist()), table.options.now]
    distinct = list(dict.fromkeys(filter(None, cells)))
    readings = [_parse(distinct, day_first=day_first) for day_first in (True, False)]
    best, other = sorted(readings, key=lambda seconds: seconds.isna().sum())
    differing = best.index[best != other]
    for role, column in texts.items():
        tables[role].refuse(column.isin(best.index[best.isna() & other.isna()]), role, _CELL_RULE)
        rule = "must have day and month in the same sequence as the other dates"
        tables[role].refuse(column.isin(best.index[best.isna()]), role, rule)
        if other.notna().all():
            is_dotted = column.str.contains(r"\d\.\d\d?\.\d")  # such dates start with the day everywhere
            rule = "could start with the day or the month (write the dates as in 2024-03-01)"
            tables[role].refuse(column.isin(differing) & ~is_dotted, role, rule)
    if len(differing):
        day = pd.Timestamp(best[differing[0]], unit="s")
        table.note(f"The date {shown(differing[0])} is read as {day.day} {day.month_name()} {day.year}.")
    return best


def _parse(texts: Sequence[str], *, day_first: bool) -> pd.Series:
    """Return the seconds since 1970 (D,) by text, in the first time zone that is stated, or NaN."""
    cells = pa.array(texts)
    seconds = np.full(len(texts), np.nan)
    has_offset = np.isfinite(timestamps.utc_offsets(cells))
    for group in (has_offset, ~has_offset):
        if group.any():
            seconds[group] = timestamps.parse_timestamps(cells.filter(group), day_first=day_first).seconds
    return pd.Series(seconds, list(texts))
