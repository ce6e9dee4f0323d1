"""Unpivot tables whose headings are times.

An example is a table with one row for each customer and day, and one column for each half hour.

The headings may be dates, times of day, numbered hours, months, years, or weeks such as ``W0`` to ``W51``.

Shapes: J rows, C time columns.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

import numpy as np
import pyarrow as pa

from camac_dra.tables.cells.headings import is_about
from camac_dra.tables.cells.texts import floats, parts
from camac_dra.tables.cells.timestamps import (
    DAY,
    HOUR,
    month_of,
    normalize_notation,
    parse_durations,
    parse_timestamps,
)
from camac_dra.tables.columns import Column, Kind
from camac_dra.tables.inference.steps import MIN_STEPS
from camac_dra.tables.inference.time_columns import number_as_date
from camac_dra.tables.table import Table

_MIN_TIME_COLUMNS = 4  # columns with a time
_YEARS = 1900, 2100
_STEPS_PER_DAY = (48, 96, 144, 288, 1440)  # steps that are numbered
_WEEKS = r"(?i)^(?:w|wk|week|cw|kw|woche|semaine|semana)[ _.-]?(?P<week>[0-5]?\d)$"
_HOURS = r"(?i)^(?:h|he|hr|hour|stunde)?[ _]?(?P<h>\d{1,4})$"


def with_times_in_rows(table: Table, *, day_first: bool | None = None) -> Table:
    """Unpivot a table whose headings are times into one row per time; return other tables unchanged."""
    is_number = [column.kind is Kind.NUMBER for column in table.columns]
    if sum(is_number) < _MIN_TIME_COLUMNS:
        return table
    headings = normalize_notation(pa.array([column.name for column in table.columns]))
    clocks = [(column.values % DAY > 0.0).any() for column in table.columns if column.kind is Kind.TIME]
    dates = parse_timestamps(headings, day_first=day_first)
    others = _parse_time_headings(headings, numbered=all(clocks) and bool(clocks), dated=bool(clocks))
    weeks = None if clocks or others else _parse_week_headings(table, headings)
    others = others if weeks is None else (Kind.NUMBER, weeks)
    kind, values = others or (Kind.TIME, dates.seconds)  # (C,)
    across = np.isfinite(values) & is_number
    if across.sum() < _MIN_TIME_COLUMNS:
        return table
    rows = len(table.lines)
    num_times = int(across.sum())
    times = [column for column, is_time in zip(table.columns, across, strict=True) if is_time]
    beside = [  # the other columns describe the row, unless they are amounts themselves
        replace(column, codes=np.repeat(column.codes, num_times), kind=_id_column_kind(column))
        for column, is_time in zip(table.columns, across, strict=True)
        if not is_time and (column.whole or column.kind is not Kind.NUMBER)
    ]
    above = np.tile(np.arange(num_times, dtype=np.int32), rows)
    times_above = Column(
        "headings", above, headings.filter(pa.array(across)), kind, _step_starts(values[across], kind)
    )
    if kind is Kind.TIME:
        times_above.unclear = dates.unclear and parse_timestamps(times_above.texts).unclear
    elif kind is Kind.NUMBER:
        times_above.name = "year" if weeks is None else "week"
    elif kind is Kind.NAME:
        times_above.name = "month"
    elif kind is Kind.CLOCK and any(one.kind is Kind.NAME and one.distinct == rows for one in table.columns):
        times_above.name = "time"  # a single day, with a row for each name
        times_above.kind = Kind.NUMBER
    columns = [*beside, times_above, _stack_columns(times)]
    return replace(table, columns=columns, lines=np.repeat(table.lines, num_times))


def _stack_columns(columns: Sequence[Column]) -> Column:
    """Flatten C numeric columns of J rows into one column (J * C,) of one unit, in row-major order."""
    unit = Counter(one.unit for one in columns).most_common(1)[0][0]
    texts = pa.concat_arrays([one.texts for one in columns]).dictionary_encode()
    places = np.split(texts.indices.to_numpy(), np.cumsum([one.distinct for one in columns])[:-1])
    values = np.empty(len(texts.dictionary))
    codes = np.empty((len(columns[0].codes), len(columns)), np.int32)
    for number, (one, place) in enumerate(zip(columns, places, strict=True)):
        values[place] = one.values * (one.unit or 1.0) / (unit or 1.0)
        codes[:, number] = np.append(place, -1)[one.codes]
    unclear = next((one.unclear for one in columns if one.unclear), "")
    return Column("amount", codes.ravel(), texts.dictionary, Kind.NUMBER, values, unit=unit, unclear=unclear)


def _parse_time_headings(
    headings: pa.Array, *, numbered: bool, dated: bool
) -> tuple[Kind, np.ndarray] | None:
    """Parse column headings (C,) as times of day, years or months.

    Return the `Kind` of the times and one value per heading. The value is NaN for a heading that is not a
    time. Return None if no heading is a time.

    ``numbered`` means that a column of the table already gives each row's time of day. The headings 1 to 24
    are then not read as hours. ``dated`` means that a column already gives each row's date. Headings such as
    2024 are then not read as years.
    """
    hours = floats(parts(headings, _HOURS)["h"])
    # HE01 to HE24, and HE25 when clocks go back.
    if not numbered and np.isfinite(hours).sum() in (24, 25) and np.nanmax(hours) <= 25:
        return Kind.CLOCK, np.where(hours <= 24, hours * HOUR, np.nan)
    counted = hours[np.isfinite(hours)]
    consecutive = len(counted) >= _MIN_TIME_COLUMNS and counted.max() - counted.min() == len(counted) - 1
    if consecutive and not dated and _YEARS[0] <= counted.min() <= counted.max() <= _YEARS[1]:
        return Kind.NUMBER, hours
    # Numbered half hours or minutes.
    if not numbered and consecutive and len(counted) in _STEPS_PER_DAY and counted.min() <= 1:
        return Kind.CLOCK, (hours - counted.min()) * DAY / len(counted)
    months = np.array([month_of(name) or np.nan for name in headings.to_pylist()])
    if len({*months[np.isfinite(months)]}) == 12 and not dated:
        return Kind.NAME, months
    lengths = parse_durations(headings)
    return (Kind.CLOCK, lengths) if np.isfinite(lengths).any() else None


def _parse_week_headings(table: Table, headings: pa.Array) -> np.ndarray | None:
    """Parse headings (C,) such as W0 to W51 as week numbers; other headings become NaN.

    Return None if the table has no week headings. Also return None if the table has a time column, because
    W1, W2 and so on then more likely stand for hospital wards or workers.
    """
    weeks = floats(parts(headings, _WEEKS)["week"])
    numbers = weeks[np.isfinite(weeks)]
    timed = any(
        is_about(one.name, part) for one in table.columns for part in ("time", "day", "hour", "month")
    )
    timed |= any(
        one.has_topic("week") and np.isnan(week) for one, week in zip(table.columns, weeks, strict=True)
    )
    return weeks if len(numbers) >= MIN_STEPS and (np.diff(numbers) == 1).all() and not timed else None


def _step_starts(values: np.ndarray, kind: Kind) -> np.ndarray:
    """Return the time of day (C,) at which each step starts, given the times of day in the headings.

    If the headings give the end of each step, as in 0:30 to 24:00, they are moved back by one step.
    """
    if kind is not Kind.CLOCK:
        return values
    if values.min() == 0 and abs(values.argmin() - values.argmax()) == 1:  # 0:00 after 23:30
        values = np.where(values == 0, DAY, values)
    return values - np.diff(np.sort(values)).min() * (values.max() == DAY)


def _id_column_kind(column: Column) -> Kind:
    """Return the kind of a column that identifies wide rows. Its integers are names or dates."""
    is_date = column.whole and (
        number_as_date(column) or any(map(column.has_topic, ("year", "month", "day")))
    )
    return Kind.NAME if column.whole and not is_date else column.kind
