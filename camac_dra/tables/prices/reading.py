"""Read a table of prices over time, such as a tariff, spot prices or carbon intensities.

Shapes: J rows, P prices in a series.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import pandas as pd

from camac_dra.tables.cells.headings import is_calendar, is_code, words
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.tables.columns import Column, Kind
from camac_dra.tables.inference.time_columns import find_time
from camac_dra.tables.inference.wide_layout import with_times_in_rows
from camac_dra.tables.io.files import Cells, read_cells, sheets_of
from camac_dra.tables.options import Columns, RoleOverrides, day_first
from camac_dra.tables.prices.tariffs import WEEK, find_cycle, with_weekdays_in_rows
from camac_dra.tables.table import Table
from camac_dra.utils.errors import TraceError

_PRICE = re.compile(
    r"\w*price|\w*preis|prices|prix|precio|preco|prezzo|prijs|cena|tariff?|tarifa|rate|cost|lmp|rrp|spot"
    r"|carbon|co2|emissions?|intensity|moer"
)
_CURRENCY = re.compile(r"eur|usd|gbp|chf|ct|cents?|[$€£]")
_FORECAST = re.compile(r"forecast\w*|predict\w*|prognos\w*|expected|estimated?")
_MAX_SHEETS = 5  # workbook sheets to try
_REGULAR = 0.6  # a table is regular if this share of its rows is one step apart
_MIN_ROWS = 8  # rows needed to detect a step
_GAP_STEPS = 1.5  # rows more than this many steps apart leave a gap
_MAX_REPEATED_SHARE = 0.02  # largest share of dated rows that share their time with another price


@dataclass(frozen=True)
class PriceOptions:
    """The path of a price table, and the options for reading it."""

    file: str
    column: str | None = None  # by name or number
    time: str | None = None  # as `Columns.time`
    decimal: str | None = None  # used only if the table is ambiguous


@dataclass(frozen=True)
class PriceSeries:
    """A series of prices, each with the time interval during which it applies."""

    name: str  # of the column
    resources: list[str]  # that have this price
    starts: np.ndarray  # (P,) rising
    ends: np.ndarray  # (P,)
    values: np.ndarray  # (P,) in the table's own unit; may be negative


@dataclass(frozen=True)
class PriceTable:
    """The prices that were read from one file.

    Times are given in one of three ways: as seconds since 1970, as seconds since the start of a repeating day
    or week, or as plain numbers.
    """

    name: str  # for messages
    series: list[PriceSeries]
    time_columns: list[str]
    dated: bool
    cycle: float | None  # seconds after which a table without dates repeats; a week begins on Monday
    utc_offset: float | None  # seconds by which dates are ahead of UTC; None: they are local
    notes: list[str]


@dataclass(frozen=True)
class _Times:
    """The times of a price table's rows. Rows without a time are excluded.

    Times are given in one of three ways: as seconds since 1970, as seconds since the start of a repeating day
    or week, or as plain numbers.
    """

    names: list[str]
    rows: np.ndarray  # (P,)
    starts: np.ndarray  # (P,)
    durations: np.ndarray | None  # (P,)
    dated: bool = False
    cycle: float | None = None
    utc_offset: float | None = None


def read_prices(options: PriceOptions, resources: Sequence[str]) -> PriceTable:
    """Read the prices of ``resources`` from a table, inferring the table's layout.

    Raises:
        TraceError: the file is not a table, has no time or price column, or the price column is ambiguous.
    """
    path = Path(options.file)
    try:
        return _read(read_cells(path), options, resources)
    except TraceError:
        for sheet in sheets_of(path)[1:_MAX_SHEETS]:  # the first may be a cover
            with suppress(TraceError):
                return _read(read_cells(path, sheet), options, resources)
        raise


def _read(cells: Cells, options: PriceOptions, resources: Sequence[str]) -> PriceTable:
    table = _long_table(cells, options)
    chosen = options.column and table.column(table.named(options.column, "--price_column"))
    if chosen and chosen.kind is not Kind.NUMBER:
        raise TraceError(
            f"{table.name}: --price_column must be a column of numbers, got {chosen.name!r} "
            f"({chosen.kind.value})"
        )
    prices = [one for one in table.columns if one.kind is Kind.NUMBER and _price_rank(one) > 0]
    try:
        times = _find_times(table, [one for one in table.columns if one not in (chosen, *prices)], options)
    except TraceError as error:  # the shared layers name the option of the demand
        raise TraceError(str(error).replace("--time ", "--price_time ")) from None
    numbers = [one for one in table.columns if one.kind is Kind.NUMBER and one.name not in times.names]
    numbers = [chosen] if chosen else numbers
    series = []
    for column, owners, own in _assign_price_columns(table, numbers, resources):
        table.check_unambiguous(column)
        table.leave_out(own & np.isnan(column.rows()), "no price in", column, most=1.0)
        series.append(_build_series(table, times, column, owners, own))
    if unused := [one.name for one in numbers if all(one.name != used.name for used in series)]:
        table.notes.append(f"Not used: {abridge(unused)}. --price_column COLUMN selects another column.")
    return PriceTable(
        table.name, series, times.names, times.dated, times.cycle, times.utc_offset, table.notes
    )


def _long_table(cells: Cells, options: PriceOptions) -> Table:
    """Return the table in long form, unpivoting it if its headings are times or weekdays."""
    order = day_first(Columns(time=options.time))
    table = Table.of(options.file, cells, day_first=order)
    if options.decimal and any(one.unclear for one in table.columns if one.kind is Kind.NUMBER):
        table = Table.of(options.file, cells, options.decimal, day_first=order)
    long = with_times_in_rows(table, day_first=order)
    if long is not table and long.columns[-2].name == "time":  # times of day, as seconds
        long.columns[-2] = replace(long.columns[-2], kind=Kind.CLOCK)
    return with_weekdays_in_rows(long)


def _find_times(table: Table, columns: list[Column], options: PriceOptions) -> _Times:
    """Find the times of the prices in ``columns``.

    Dates are tried first, then times within a daily or weekly cycle, and finally plain numbers.
    """
    selection = RoleOverrides.of(replace(table, roles={}), Columns(time=options.time)).time
    columns = [table.column(name) for name in selection] or columns
    when = find_time(columns, selection)
    if when is not None and when.dates:
        for name in when.names:
            table.check_unambiguous(table.column(name))
        if when.rival:
            table.notes.append(f"The time column could also be {when.rival!r}. Select one with --price_time.")
        table.leave_out(np.isnan(when.times), "no time in", table.column(when.names[-1]))
        rows = np.flatnonzero(np.isfinite(when.times))
        durations = None if when.durations is None else when.durations[rows]
        offset = None if when.local else when.utc_offset
        return _Times(
            [*when.names, *when.end], rows, when.times[rows], durations, dated=True, utc_offset=offset
        )
    if (cycle := find_cycle(table, columns)) is not None:
        table.notes += cycle.notes
        return _Times(cycle.names, cycle.rows, cycle.starts, cycle.durations, cycle=cycle.length)
    if when is None:
        raise TraceError(
            f"{table.name}: no time column was found among "
            f"{abridge(repr(one.name) for one in table.columns)}. A time column needs at least "
            "two different dates, hours, times of day or weekdays. Pass --price_time COLUMN, or write times "
            "of day on the 24-hour clock, as in 07:00-22:00"
        )
    rows = np.flatnonzero(np.isfinite(when.times))
    return _Times(when.names, rows, when.times[rows], None)


def _price_rank(column: Column) -> int:
    """Score from 0 to 4 how strongly a column's heading suggests a price; the heading "price" scores 4."""
    own = words(column.name)
    if any(map(_FORECAST.fullmatch, own)):
        return 0
    if any(map(_PRICE.fullmatch, own)):
        return 4 if own == ("price",) else 2
    return int(any(map(_CURRENCY.fullmatch, own)))


def _choose_price_column(table: Table, numbers: Sequence[Column]) -> Column:
    """Return the column that most clearly holds the price.

    Raises:
        TraceError: there is no candidate column, or the best candidates are tied.
    """
    candidates = [
        one for one in numbers if _price_rank(one) or not (is_code(one.name) or is_calendar(one.name))
    ]
    candidates = candidates or list(numbers)
    if not candidates:
        columns = abridge(f"{one.name!r} ({one.kind.value})" for one in table.columns)
        raise TraceError(f"{table.name}: no numeric price column was found among {columns}")
    highest = max(map(_price_rank, candidates))
    best = [one for one in candidates if _price_rank(one) == highest]
    if len(best) > 1:
        raise TraceError(
            f"{table.name}: the price column could be {abridge((repr(one.name) for one in best), ' or ')}. "
            "Select one with --price_column COLUMN"
        )
    return best[0]


def _assign_price_columns(
    table: Table, numbers: Sequence[Column], resources: Sequence[str]
) -> list[tuple[Column, list[str], np.ndarray]]:
    """Decide which column holds the price of each resource.

    Return a list of tuples. Each has a column, the resources whose price is in that column, and a mask (J,)
    of the rows that apply to those resources.
    """
    for column in (one for one in table.columns if one.kind is Kind.NAME):
        codes = {name.casefold(): code for code, name in enumerate(column.names())}
        if named := [name for name in resources if name.casefold() in codes]:
            price = _choose_price_column(table, numbers)
            return [(price, [name], column.codes == codes[name.casefold()]) for name in named]
    every_row = np.ones(len(table.lines), bool)
    if len(resources) > 1 or not any(_price_rank(one) == 4 for one in numbers):
        headed = {name: [one for one in numbers if _mentions(one.name, name)] for name in resources}
        if len(resources) == 1 and any(map(_price_rank, numbers)):  # "gpus" beside "cost" is an amount
            headed = {name: [one for one in own if _price_rank(one)] for name, own in headed.items()}
        if any(headed.values()):
            return [
                (_choose_price_column(table, own), [name], every_row) for name, own in headed.items() if own
            ]
    return [(_choose_price_column(table, numbers), list(resources), every_row)]


def _mentions(heading: str, resource: str) -> bool:
    """Return whether a heading contains the resource's name, in the singular or plural."""
    name = re.escape(resource.casefold().removesuffix("s"))
    return re.search(rf"(?<![^\W_]){name}s?(?![^\W_])", heading.casefold()) is not None


def _build_series(
    table: Table, times: _Times, column: Column, resources: list[str], own: np.ndarray
) -> PriceSeries:
    """Build a price series from the rows of ``column`` that the mask ``own`` (J,) selects.

    If a cell is empty, the series has no price for that row's time interval.
    """
    order = np.flatnonzero(own[times.rows])
    order = order[np.argsort(times.starts[order], kind="stable")]
    starts = times.starts[order]
    values = column.rows()[times.rows[order]]
    known = np.isfinite(values)
    if not known.any():
        raise TraceError(f"{table.name}: column {column.name!r} has no price for {abridge(resources)}")
    _check_repeats(table, times, order[known], values[known])
    different, place = np.unique(starts, return_inverse=True)
    durations = _durations(different, times.cycle, dated=times.dated)[place]
    if times.durations is not None:
        explicit = times.durations[order]
        durations = np.where(np.isfinite(explicit) & (explicit > 0.0), explicit, durations)
    return PriceSeries(column.name, resources, starts[known], (starts + durations)[known], values[known])


def _check_repeats(table: Table, times: _Times, order: np.ndarray, values: np.ndarray) -> None:
    """Raise `TraceError` if the prices (P,) include different values for the same time.

    A table with dates may have a few such conflicts, since an hour repeats when daylight saving time ends.
    """
    conflicts = np.flatnonzero((np.diff(times.starts[order]) == 0.0) & (np.diff(values) != 0.0))
    if not len(conflicts):
        return
    first, second = (int(table.lines[row]) for row in times.rows[order[conflicts[0] : conflicts[0] + 2]])
    example = (
        f"{values[conflicts[0]]:g} in {table.place_of(first)} and {values[conflicts[0] + 1]:g} in "
        f"{table.place_of(second)}"
    )
    if not times.dated or len(conflicts) > max(1.0, _MAX_REPEATED_SHARE * len(values)):
        raise TraceError(
            f"{table.name}: has conflicting prices for the same timestamp, for example {example} (time "
            f"columns: {abridge(map(repr, times.names), ' and ')}). Keep only the rows of one region, "
            "season or product"
        )
    table.notes.append(
        f"Different prices for the same time are averaged ({len(conflicts):,} found, such as {example})."
    )


def _durations(starts: np.ndarray, cycle: float | None, *, dated: bool) -> np.ndarray:
    """Return how long each price (P,) is valid, given the prices' start times.

    A price is normally valid until the next price starts. An unusually long interval, however, suggests that
    rows are missing. The price before such a gap is valid only for the usual interval. For example, in an
    hourly table that jumps from 03:00 to 09:00, the 03:00 price is valid for one hour.
    """
    intervals = np.diff(starts if cycle is None else np.append(starts, starts[0] + cycle))
    if not len(intervals):
        return np.array([DAY if dated else 1.0])
    usual = float(np.median(intervals))
    regular = len(intervals) >= _MIN_ROWS and np.isclose(intervals, usual, rtol=0.1).mean() >= _REGULAR
    if regular and (cycle is None or usual <= HOUR):
        nearby = pd.Series(intervals).rolling(7, center=True, min_periods=1).median().to_numpy()
        step = np.maximum(nearby, usual)  # a market may go from hours to quarters of an hour
        intervals = np.where(intervals > _GAP_STEPS * step, step, intervals)
    elif dated:  # rows come when the price changes, but not after weeks if they usually take hours
        intervals = np.where(intervals > max(WEEK, 10.0 * usual), usual, intervals)
    return intervals if cycle is not None else np.append(intervals, np.median(intervals[-3:]))
