"""Convert the due dates and release dates of an order table to times.

Shapes: O rows, D distinct dates.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

from camac_dra.tables.cells import timestamps
from camac_dra.tables.order_table.headings import unit_in
from camac_dra.tables.order_table.table import OrderTable
from camac_dra.utils.errors import TraceError
from camac_dra.utils.schema.base import shown
from camac_dra.utils.tabular.decimals import NUMBER

DATE_RULE = "must be a date such as 2024-03-01 or 2024-03-01T08:00"
_CELL_RULE = "must be a date from 1900 to 2099, such as 2024-03-01 or 2024-03-01T08:00, or be empty"
_FULL_DATE = r"\d{8}|\d\D+\d+\D+\d|\d\D*\pL{3}\D*\d|\pL{3}\D*\d+\D+\d"  # not a month, week or quarter
_TIME_OF_DAY = r"\d:\d\d|\d[Tt ,]+\d\d?\.\d\d"
_SHORT_YEAR = r"\d\d-\d\d-\d\d\b"  # its year may come first or last
_COMPACT_DATE = r"(?:19|20)\d\d(?:0[1-9]|1[0-2])[0-3]\d(?:\d{4}|\d{6})?(?:\.0)?"  # 20240301, or with a time
_SERIAL_DATES = (40_000, 55_000)  # Excel's numbers for the years 2009 to 2050
_DATE_CODE = r"[1-3]\d(?:0[1-9]|1[0-2])[0-3]\d|1[3-9]\d{8}(?:\d{3})?"  # 240301, or Unix time in s or ms
_MAX_AGE = 10  # years
_LIMIT_YEAR = "(?:0000|0001|1753|1899|1900|9999)"  # the ends of databases' and spreadsheets' calendars
_PLACEHOLDER = rf"{_LIMIT_YEAR}[-./]\d+[-./]|\d+[-./]\w+[-./]{_LIMIT_YEAR}\b|(?:00000000|99991231)$"


def clear_placeholders(table: OrderTable) -> None:
    """Empty the cells, such as 9999-12-31, that ERP systems write for a missing date."""
    for role in (role for role in ("release", "due") if role in table):
        cells = table.cells[role]
        if (is_placeholder := cells.str.match(_PLACEHOLDER)).any():
            table.warn(f"{table.example(role, is_placeholder)} is read as no {role} date.", is_placeholder)
            table.replace_cells(table.cells.assign(**{role: cells.mask(is_placeholder, "")}))
        if (table.cells[role] == "").all():
            table.ignore(role, "it has no dates")


def refuse_serial_dates(table: OrderTable, roles: Sequence[str]) -> None:
    """Raise `TraceError` if the numeric columns ``roles`` could be dates that lost their format."""
    columns = {role: table.numbers_or_nan(role) for role in roles if not unit_in(table.headings[role])}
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
        table.refuse(numbers > 0.0, role, f"could be a time or {meaning} ({remedy})")


def has_dates(table: OrderTable, role: str) -> bool:
    """Return whether a column is written in dates rather than in numbers or durations."""
    cells = table.cells[role][table.cells[role] != ""].drop_duplicates()
    if cells.str.fullmatch(_COMPACT_DATE).mean() >= 0.5:  # a few of a year's seconds match by chance
        return True
    others = cells[~cells.str.fullmatch(NUMBER)]
    return len(others) > 0 and timestamps.timestamp_share(_normalised(others)) > 0.0


def is_iso_date(text: str) -> bool:
    """Return whether a text is a valid date that starts with its year, with or without a time of day."""
    return bool(re.match(r"\d{4}-\d\d-\d\d", text) and _parse([text], day_first=False).notna().all())


def read_dates(table: OrderTable, roles: Sequence[str]) -> dict[str, np.ndarray]:
    """Return the columns ``roles`` (O,) in seconds from time 0, with NaN for empty cells.

    Raises:
        TraceError: a date is invalid or ambiguous, or time 0 is unknown.
    """
    now = table.options.now
    if now is None and "release" not in roles:
        raise TraceError(
            f"{table.path}: {shown(table.headings['due'])} has dates, but no release date says when the "
            "schedule starts. Pass that date, as in --now 2024-03-01T08:00"
        )
    texts = {role: _date_texts(table, role) for role in roles}
    seconds = _seconds_by_text(table, texts)
    dates = {role: column.map(seconds).to_numpy(float) for role, column in texts.items()}
    _refuse_old_dates(table, dates, np.nanmedian(dates["release"]) if now is None else seconds[now])
    start = np.nanmin(dates["release"]) if now is None else seconds[now]
    table.warn(
        f"Time 0 is {pd.Timestamp(start, unit='s'):%Y-%m-%d %H:%M} "
        f"({'the earliest release' if now is None else '--now'}), and machines work around the clock."
    )
    if "due" in dates:
        first, last = (pd.Timestamp(extreme(dates["due"]), unit="s") for extreme in (np.nanmin, np.nanmax))
        table.warn(f"The due dates range from {first:%Y-%m-%d} to {last:%Y-%m-%d}.")
        is_day = ((texts["due"] != "") & ~texts["due"].str.contains(_TIME_OF_DAY)).to_numpy()
        if is_day.any():
            table.warn("A due date without a time of day means the end of that day.")
        elif not np.nansum(dates["due"] % timestamps.DAY):
            table.warn("All due dates are at 00:00, the start of their day. For its end, leave out the time.")
        dates["due"] = dates["due"] + timestamps.DAY * is_day
    if "release" in dates and (dates["release"] < start).any():
        table.warn("Orders that were released before time 0 may start at once.")
    return {role: column - start for role, column in dates.items()}


def _refuse_old_dates(table: OrderTable, dates: dict[str, np.ndarray], present: float) -> None:
    """Refuse the likes of 1970-01-01 and 12/31/99, which would make an order decades late."""
    year = pd.Timestamp(present, unit="s").year
    rule = f"must be at most {_MAX_AGE} years before {year} (for no date, leave the cell empty)"
    for role, column in dates.items():
        table.refuse(column < pd.Timestamp(year - _MAX_AGE, 1, 1).timestamp(), role, rule)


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


def _seconds_by_text(table: OrderTable, texts: dict[str, pd.Series]) -> pd.Series:
    """Parse all dates (D,) and ``now``, with day and month in the only sequence that fits all of them."""
    cells = [*pd.concat(texts.values()).unique(), table.options.now]
    distinct = list(dict.fromkeys(filter(None, cells)))
    readings = [_parse(distinct, day_first=day_first) for day_first in (True, False)]
    best, other = sorted(readings, key=lambda seconds: seconds.isna().sum())
    differing = best.index[best != other]
    for role, column in texts.items():
        table.refuse(column.isin(best.index[best.isna() & other.isna()]), role, _CELL_RULE)
        rule = "must have day and month in the same sequence as the other dates"
        table.refuse(column.isin(best.index[best.isna()]), role, rule)
        if other.notna().all():
            is_dotted = column.str.contains(r"\d\.\d\d?\.\d")  # such dates start with the day everywhere
            rule = "could start with the day or the month (write the dates as in 2024-03-01)"
            table.refuse(column.isin(differing) & ~is_dotted, role, rule)
    if len(differing):
        day = pd.Timestamp(best[differing[0]], unit="s")
        table.warn(f"The date {shown(differing[0])} is read as {day.day} {day.month_name()} {day.year}.")
    if (has_offset := np.isfinite(timestamps.utc_offsets(pa.array(distinct)))).any():
        example = shown(distinct[has_offset.argmax()])
        table.warn(f"Dates without a time zone, time 0 included, are in that of {example}.")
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
