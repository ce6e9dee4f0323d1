"""Look up prices at given times. A table of one day or week repeats, and short gaps are filled."""

from dataclasses import replace
from datetime import tzinfo

import numpy as np

from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.tables.prices.series import MONDAY, PriceSeries, PriceTable
from camac_dra.tables.prices.tariffs import WEEK, WEEKDAYS
from camac_dra.tables.prices.time_zones import dates_of, wall_clock
from camac_dra.utils.errors import TraceError

MAX_GAP = DAY  # the longest gap in the prices that is filled, in seconds
MAX_MISSING = 0.1  # the largest share of the demand's time that is filled


def prices_at(
    table: PriceTable,
    series: PriceSeries,
    times: np.ndarray,
    needed: np.ndarray,
    zone: tzinfo | None,
    notes: list[str],
) -> np.ndarray:
    """Return the value (T,) of a series at each Unix time, for a site in ``zone``.

    A table of one day or week repeats, and a short gap takes the price before it. Times
    that are not ``needed`` (T,) may lie outside the table, and then take its first or last price.

    Raises:
        TraceError: too many of the needed times have no price.
    """
    period = format_period(table, series)
    values = table.mean_prices(series, times, 1.0)
    if table.dated and (needed & ((times < series.starts[0]) | (times >= series.ends[-1]))).any():
        table = as_tariff(replace(table, series=[series]), zone)
        values = table.mean_prices(table.series[0], times, 1.0)
        if table.cycle is not None:
            notes.append(f"The prices of {period} are repeated.")
    previous = np.maximum(np.searchsorted(series.starts, times, side="right") - 1, 0)
    if (missing := np.isnan(values) & needed).any():
        unfilled = missing & ((times < series.starts[0]) | (times - series.ends[previous] >= MAX_GAP))
        first = dates_of(wall_clock(times[unfilled if unfilled.any() else missing][:1], zone))[0]
        gap = (
            f"{series.name!r} has no value for {first:%Y-%m-%d %H:%M}, and lacks {missing.sum():,} of the "
            f"{needed.sum():,} steps with demand"
        )
        if unfilled.any() or missing.sum() > MAX_MISSING * needed.sum():
            raise TraceError(f"{table.name}: {gap}. It has {period}, but must cover the demand")
        notes.append(f"{gap}. They take the value before them.")
    return np.where(np.isnan(values), series.values[previous], values)


def as_tariff(table: PriceTable, zone: tzinfo | None) -> PriceTable:
    """Make a dated table of exactly one day or week repeat in ``zone``; return other tables unchanged."""

    def on_wall_clock(series: PriceSeries) -> PriceSeries:
        starts = wall_clock(series.starts, zone)
        ends = wall_clock(series.ends, zone)
        ends = np.where(ends > starts, ends, starts + series.ends - series.starts)
        return replace(series, starts=starts, ends=ends)

    cycles = {_dated_cycle(on_wall_clock(one)) for one in table.series}
    if len(cycles) > 1 or (cycle := cycles.pop()) is None:
        return table
    return replace(
        table,
        series=[_one_cycle(on_wall_clock(one), cycle) for one in table.series],
        forecasts=[_one_cycle(on_wall_clock(one), cycle) for one in table.forecasts],
        dated=False,
        cycle=cycle,
        zone=zone,
    )


def _dated_cycle(series: PriceSeries) -> float | None:
    """Return the seconds of the one day or week that a dated series covers, or None for any other period.

    A final row may only mark the end: 25 hourly prices from midnight to midnight count as one day.
    """
    first = series.starts[0]
    last = series.starts[-1] - first
    span = series.ends.max() - first
    durations = series.ends - series.starts
    # Uneven prices are a tariff, whose last price holds until midnight.
    uneven = np.ptp(durations) > HOUR and first % DAY == 0.0
    for cycle in (DAY, WEEK):
        slack = HOUR * (cycle == WEEK)  # clocks may change
        closed = last == cycle and len(durations) > 2
        if abs(span - cycle) <= slack or closed or (uneven and cycle - DAY < last < cycle):
            return cycle
    return None


def _one_cycle(series: PriceSeries, cycle: float) -> PriceSeries:
    """Turn local dates into times within a cycle, in which the last price holds until the first returns."""
    closing = series.starts[0] + cycle
    series = series.take(series.starts < closing)
    durations = np.append(series.ends[:-1], closing) - series.starts
    starts = (series.starts - MONDAY) % cycle
    return replace(series, starts=starts, ends=starts + durations).take(np.argsort(starts))


def format_period(table: PriceTable, series: PriceSeries) -> str:
    """Format the times of the first and the last price as "FIRST to LAST"."""
    ends = series.starts[[0, -1]]
    if table.dated:
        return " to ".join(dates_of(wall_clock(ends, table.zone)).strftime("%Y-%m-%d %H:%M"))
    if table.cycle is None:
        return " to ".join(f"{end:g}" for end in ends)
    days = [f"{WEEKDAYS[int(end // DAY)]} " * (table.cycle == WEEK) for end in ends]
    return " to ".join(day + clock for day, clock in zip(days, dates_of(ends).strftime("%H:%M"), strict=True))
