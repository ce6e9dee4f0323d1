"""Read a table of prices over time, such as a tariff, spot prices or carbon intensities."""

import re
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from datetime import UTC, tzinfo
from functools import partial
from pathlib import Path
from zoneinfo import ZoneInfo

import pyarrow as pa

from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.columns import Column, Kind
from camac_dra.tables.inference.wide_layout import with_times_in_rows
from camac_dra.tables.io.files import Cells, first_readable, read_cells, similar_sheets
from camac_dra.tables.io.json_records import SeriesChoice
from camac_dra.tables.options import Columns, day_first
from camac_dra.tables.prices.columns import (
    assign_price_columns,
    constant_labels,
    find_unit,
    is_forecast,
    is_share,
    mentions_price,
    price_rank,
    select_node,
    selected_column,
)
from camac_dra.tables.prices.intervals import build_series
from camac_dra.tables.prices.options import PriceOptions, is_url
from camac_dra.tables.prices.series import PriceTable
from camac_dra.tables.prices.stamps import find_stamps
from camac_dra.tables.prices.tariffs import with_weekdays_in_rows
from camac_dra.tables.table import Table
from camac_dra.utils import shell
from camac_dra.utils.errors import TraceError, refuse_doubts


def read_prices(options: PriceOptions, resources: Sequence[str], zone: tzinfo | None = UTC) -> PriceTable:
    """Read the prices of ``resources`` from a table, inferring the table's layout.

    Times are read in ``zone`` (None is this machine's), unless the options or the table give another.

    Raises:
        TraceError: the file is not a table, has no time or price column, or the price column is ambiguous.
    """
    table = guess_prices(options, resources, zone)
    refuse_doubts([f"{table.name}: {doubt}" for doubt in table.doubts])
    return table


def guess_prices(options: PriceOptions, resources: Sequence[str], zone: tzinfo | None = UTC) -> PriceTable:
    """Like `read_prices`, but only note the `PriceTable.doubts`, so that a stored run keeps its reading."""
    if is_url(str(options.file)):
        raise TraceError(
            "--price: only deploy reads a URL. Save the prices of the whole period in a file, as with "
            "curl -o prices.json URL, and pass that file"
        )
    path = Path(options.file)
    choice = SeriesChoice(options.node, lambda name: 2 if name == options.column else mentions_price(name))
    return first_readable(
        path, lambda sheet: _read(read_cells(path, sheet, choice=choice), options, resources, zone)
    )


def _read(cells: Cells, options: PriceOptions, resources: Sequence[str], zone: tzinfo | None) -> PriceTable:
    table = _long_table(cells, options)
    if sheets := similar_sheets(Path(options.file), cells.names):
        table.guesses.append(f"the sheets {abridge(sheets)} have the same columns. Keep one, or join them")
    try:
        prices = _prices_in(table, options, resources, zone)
    except TraceError as error:
        table.doubts.append(str(error))
    if table.doubts:
        doubts = [*table.doubts, *(f"{table.name}: {guess}" for guess in table.guesses)]
        refuse_doubts([doubt.replace("--time ", "--price_time ") for doubt in doubts])
    return prices


def _prices_in(
    table: Table, options: PriceOptions, resources: Sequence[str], zone: tzinfo | None
) -> PriceTable:
    if options.node is not None:
        table = select_node(table, options.node)
    chosen = selected_column(table, options.column, "--price_column")
    reading_forecast = suppress(TraceError) if options.forecast_optional else nullcontext()
    forecast = None
    with reading_forecast:
        forecast = selected_column(table, options.forecast, "--price_forecast")
    numbers = [one for one in table.columns if one.kind is Kind.NUMBER and one is not forecast]
    extras = [
        one for one in numbers if options.extra_columns and re.fullmatch(options.extra_columns, one.name)
    ]
    numbers = [one for one in numbers if one not in extras]
    prices = [chosen, forecast, *extras, *filter(price_rank, numbers)]
    try:
        stamps = find_stamps(table, [one for one in table.columns if one not in prices], options, zone)
    except TraceError:  # the columns that are named as prices still show their doubts
        with suppress(TraceError):
            named = [chosen] if chosen else [one for one in numbers if price_rank(one) and not is_share(one)]
            for column, _, _ in assign_price_columns(table, named, resources):
                table.check_unambiguous(column)
        raise
    if options.needs_region and stamps.zone_source and not isinstance(stamps.zone, ZoneInfo):
        table.guesses.append(
            f"its times are in {stamps.zone}, but the demand's have no zone. Name the demand's zone, as in "
            "--timezone Europe/Berlin or --timezone UTC"
        )

    numbers = [one for one in numbers if one.name not in stamps.names and not is_share(one)]
    if forecast is not None and (chosen is forecast or not (chosen or numbers)):
        raise TraceError(
            f"{table.name}: --price_forecast must be another column than the price, got {forecast.name!r}. "
            "If the prices themselves are known in advance, pass only --price_published"
        )
    assigned = assign_price_columns(table, [chosen] if chosen else numbers, resources)
    used = {column for column, _, _ in assigned}
    if forecast is not None and len(used) > 1:
        raise TraceError(
            f"{table.name}: --price_forecast needs a single price column, but each resource has its own. "
            "Give each resource its own rows instead, with its name in another column"
        )
    build = partial(build_series, table, stamps, is_live=options.is_live)
    series = [build(column, owners, own) for column, owners, own in assigned]
    forecasts = []
    if forecast is not None and not (options.forecast_optional and forecast.unclear):
        with reading_forecast:
            forecasts = [build(forecast, owners, own) for _, owners, own in assigned]
    units = {find_unit(table, column.name) for column in used}
    unused = [one for one in numbers if one not in used]
    return PriceTable(
        name=table.name,
        series=series,
        forecasts=forecasts,
        time_columns=stamps.names,
        dated=stamps.dated,
        cycle=stamps.cycle,
        zone=stamps.zone,
        zone_source=stamps.zone_source,
        unit=units.pop() if len(units) == 1 else None,
        extras=[build(one, *assigned[0][1:]) for one in extras],
        time_texts=table.column(stamps.names[0]).texts if stamps.unix else pa.array([], pa.string()),
        labels=constant_labels(table),
        notes=table.notes + table.guesses + _describe_unused(unused, options),
        doubts=table.guesses,
    )


def _describe_unused(columns: Sequence[Column], options: PriceOptions) -> list[str]:
    """Return notes that name the unused columns of numbers, and the options that would use them."""
    notes = []
    forecasts = [one.name for one in columns if is_forecast(one)]
    others = [one.name for one in columns if not is_forecast(one)]
    if others and options.column is None:
        notes.append(f"Not used: {abridge(others)}. --price_column COLUMN selects another column.")
    if forecasts and options.forecast is None:
        column = shell.quote(forecasts[0]) if len(forecasts) == 1 else "COLUMN"
        notes.append(
            f"Forecasts not used: {abridge(forecasts)}. If one is published on the day before, the agents "
            f"can plan with it: add --price_forecast {column}."
        )
    return notes


def _long_table(cells: Cells, options: PriceOptions) -> Table:
    """Return the table in long form, unpivoting it if its headings are times or weekdays."""
    order = day_first(Columns(time=options.time))
    table = Table.of(options.file, cells, day_first=order)
    if options.decimal and any(one.decimal.doubtful for one in table.columns):
        table = Table.of(options.file, cells, options.decimal, day_first=order)
    long = with_times_in_rows(table, day_first=order)
    if long is not table and long.columns[-2].name == "time":  # times of day, as seconds
        long.columns[-2] = replace(long.columns[-2], kind=Kind.CLOCK)
    return with_weekdays_in_rows(long)
