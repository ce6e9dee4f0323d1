"""Compute the mean price in each step of the demand.

The times of the prices and of the demand are first converted to the same time zone.

Shapes: T steps, R priced resources, P prices in a series.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np
import pandas as pd

from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.tables.demand import Demand
from camac_dra.tables.inference.steps import format_step
from camac_dra.tables.prices.reading import PriceSeries, PriceTable
from camac_dra.tables.prices.tariffs import WEEK, WEEKDAYS
from camac_dra.tables.prices.time_zones import dates_of, offset_name, seconds_of, wall_clock
from camac_dra.utils.errors import TraceError

MAX_GAP = DAY  # the longest gap in the prices that is filled, in seconds
MAX_MISSING = 0.1  # the largest share of the demand's time that is filled
_MONDAY = 4 * DAY  # the first one of 1970
_DIGITS = 8  # significant digits of the highest price; the rest is rounding error
_TINY = 1e-6  # of a step


@dataclass(frozen=True)
class Prices:
    """The price of resources in each step of the demand."""

    times: list[str]  # (T,) the demand's timestamps
    resources: list[str]
    values: np.ndarray  # (T, R) zero or more, in the table's own unit
    notes: list[str]  # lines for the user about how the table was read

    def trace(self) -> pd.DataFrame:
        """Return the prices as a table with the columns ``timestamp``, ``resource_type`` and ``price``."""
        return pd.DataFrame(
            {
                "timestamp": np.repeat(np.array(self.times, object), len(self.resources)),
                "resource_type": np.tile(np.array(self.resources, object), len(self.times)),
                "price": self.values.ravel(),
            }
        )


@dataclass(frozen=True)
class _Steps:
    """The start times and the length of the demand's time steps, in the time zone of the price table."""

    starts: np.ndarray  # (T,)
    length: float


def align_prices(table: PriceTable, demand: Demand, zone: str | None = None) -> Prices:
    """Return the price of each priced resource in each time step of the demand.

    The prices in ``table`` are matched to the steps by these rules:

    - Times without a UTC offset are read as local times in ``zone``.
    - If the price changes within a step, the step gets the average price.
    - If prices are listed less often than once per step, each price applies until the next one.
    - A price table that covers exactly one day or one week is repeated.
    - If the prices and the demand cover different periods, prices from the same dates of another year are
      used.
    - Negative prices count as 0.

    Raises:
        TraceError: the times of the two tables cannot be matched, too many steps have no price, or no price
            is above 0.
    """
    notes = list(table.notes)
    steps = _demand_steps(demand, table, notes)
    if demand.dated:
        table, steps = _to_common_zone(table, steps, demand.utc_offset, zone, notes)
    lines = []
    by_resource = dict[str, np.ndarray]()
    for series in table.series:
        values, summary = _align(table, series, steps, demand, notes)
        by_resource |= dict.fromkeys(series.resources, values)
        owner = f" of {abridge(series.resources)}" * (len(demand.resources) > 1)
        time_columns = abridge(map(repr, table.time_columns), " and ")
        lines.append(f"{'price':10}{series.name!r}{owner} by {time_columns}: {summary}")
    if not any(values.any() for values in by_resource.values()):
        raise TraceError(
            f"{table.name}: all prices are zero or negative in the demand table's time range. Choose another "
            "column with --price_column"
        )
    if free := [name for name in demand.resources if name not in by_resource]:
        notes.append(f"These resources have no price, and cost nothing: {abridge(free)}.")
    if not any(np.ptp(values) for values in by_resource.values()):
        notes.append("The price is the same in every step, so waiting saves nothing.")
    lines += [f"{'':10}{note}" for note in dict.fromkeys(notes)]
    return Prices(demand.times, list(by_resource), np.stack(list(by_resource.values()), axis=1), lines)


def _demand_steps(demand: Demand, table: PriceTable, notes: list[str]) -> _Steps:
    """Return the start times and the length of the demand's steps, in seconds.

    If both the demand and the prices have plain numbers as times, those numbers are used unconverted.
    """
    numbered = not table.dated and table.cycle is None
    if demand.dated and demand.step_seconds is not None:
        if numbered:
            raise TraceError(
                f"{table.name}: the prices cannot be matched to the demand's dates. The times in "
                f"{abridge(map(repr, table.time_columns))} are plain numbers "
                f"({_format_period(table, table.series[0])}). Give each price a date, or list hourly prices "
                "for one whole day or week"
            )
        return _Steps(seconds_of(pd.DatetimeIndex(demand.times)), demand.step_seconds)
    numbers = np.array(demand.times, float)
    length = float(numbers[1] - numbers[0])
    if numbered:
        notes.append("Neither table has dates: their times are matched as plain numbers.")
        return _Steps(numbers, length)
    if table.cycle is None or demand.step_seconds is None:
        hint = ". You can also specify the unit of the demand's times, as in --time hours:COLUMN" * (
            table.cycle is not None
        )
        raise TraceError(
            f"{table.name}: the prices cannot be matched to the demand. The demand table has step numbers "
            f"({' to '.join(demand.period)}) instead of dates. Add dates to the demand table, or use the "
            f"same step numbers in the price table{hint}"
        )
    notes.append("The demand has no dates: its time 0 is assumed to be a Monday at 00:00.")
    return _Steps(_MONDAY + numbers * demand.step_seconds / length, demand.step_seconds)


def _to_common_zone(
    table: PriceTable, steps: _Steps, offset: float | None, zone: str | None, notes: list[str]
) -> tuple[PriceTable, _Steps]:
    """Express the price table and the demand's time steps in the same time zone.

    ``offset`` is the UTC offset of the steps, or None if the steps are in local time.
    """
    own = table.utc_offset
    repeats_locally = zone is not None and _dated_cycle(table.series[0]) is not None
    if own is not None and offset is not None and not repeats_locally:
        if own != offset:
            notes.append(f"Times are converted from {offset_name(own)} to {offset_name(offset)}.")
        return table, replace(steps, starts=steps.starts - offset + own)
    if zone is None:
        for local, other, known in (("demand", "prices", own), ("prices", "demand", offset)):
            if known is not None:
                notes.append(
                    f"The times of the {local} have no zone: {offset_name(known)} is assumed, to match the "
                    f"{other}. If they are local times, add --timezone ZONE, such as Europe/Berlin."
                )
        return table, steps
    if offset is not None:
        steps = replace(steps, starts=wall_clock(steps.starts - offset, zone))
    if own is None:
        notes.append(f"Times are read as local times in {zone}.")
    else:
        notes.append(f"Times are converted from {offset_name(own)} to {zone}.")
        table = replace(table, series=[_in_zone(series, own, zone) for series in table.series])
    return table, steps


def _in_zone(series: PriceSeries, offset: float, zone: str) -> PriceSeries:
    """Convert the times of a price series to local time in ``zone``.

    When the clocks go back for daylight saving, the repeated hour gets two prices. When the clocks go
    forward, the skipped hour gets the preceding price.
    """
    starts = wall_clock(series.starts - offset, zone)
    ends = wall_clock(series.ends - offset, zone)
    ends = np.where(ends > starts, ends, starts + series.ends - series.starts)
    order = np.argsort(starts, kind="stable")
    return replace(series, starts=starts[order], ends=ends[order], values=series.values[order])


def _align(
    table: PriceTable, series: PriceSeries, steps: _Steps, demand: Demand, notes: list[str]
) -> tuple[np.ndarray, str]:
    """Return the price in each step (T,), and a one-line description of the price series for the user."""
    period = _format_period(table, series)
    cycle = table.cycle
    origin = _MONDAY
    if table.dated and _coverage(series, steps).min() < 1.0 - _TINY:
        cycle = _dated_cycle(series)
        origin = series.starts[0]
        if cycle is None and not _coverage(series, steps).any():
            steps = _shift_to_priced_year(series, steps, notes)
    if cycle is None:
        covered = _coverage(series, steps)
        used = (series.ends > steps.starts.min()) & (series.starts < steps.starts.max() + steps.length)
    else:
        notes.append(f"The table has one {'day' if cycle == DAY else 'week'} of prices, which repeats.")
        series = _one_cycle(series, cycle, origin if table.dated else 0.0)
        steps = replace(steps, starts=steps.starts - origin)
        covered = _coverage(series, steps, cycle)
        used = series.starts >= 0.0
    _check_coverage(covered, demand, table.name, period, notes)
    if negative := int((series.values[used] < 0.0).sum()):
        notes.append(
            f"Negative prices ({negative:,} of {used.sum():,} in {series.name!r}) count as 0, so savings "
            "are understated."
        )
    known = np.flatnonzero(covered > _TINY)
    totals = _integrals(series, series.values.clip(0.0), steps, cycle)[known]
    seconds = _integrals(series, np.ones(len(series.values)), steps, cycle)[known]
    values = np.interp(np.arange(len(covered)), known, totals / seconds)
    highest = series.values[used].max()
    values = values.round(_DIGITS - int(np.ceil(np.log10(highest)))) if highest > 0.0 else 0.0 * values
    values = values.clip(0.0) + 0.0  # without -0.0
    durations = series.ends - series.starts
    usual = float(np.median(durations))
    how = "each valid until the next"
    if usual < steps.length:
        how = f"averaged over each {format_step(demand.step_seconds)}"
    timed = table.dated or cycle is not None
    every = f", one every {format_step(usual)}" * bool(timed and np.mean(durations == usual) > 0.9)
    extent = f"{values.min():.4g} to {values.max():.4g}, {values.mean():.4g} on average"
    return values, f"{period}{every}, {how}; {extent}"


def _dated_cycle(series: PriceSeries) -> float | None:
    """Detect a dated price series that covers exactly one day or one week, and return that period in seconds.

    Return None if the series covers any other period. A final row that only marks the end of the period is
    ignored. For example, 25 hourly prices from midnight to midnight count as one day.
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


def _one_cycle(series: PriceSeries, cycle: float, origin: float) -> PriceSeries:
    """Cut a repeating price series down to one day or one week, with times measured from ``origin``.

    ``cycle`` is the length of that period in seconds. A price that extends past the end of the period wraps
    around to its start. For example, a daily rate from 22:00 to 06:00 also applies from 00:00 to 06:00.
    """
    inside = series.starts - origin < cycle
    starts = series.starts[inside] - origin
    ends = series.ends[inside] - origin
    values = series.values[inside]
    if origin:  # dated: the last price holds until the first comes again
        ends = np.where(starts == starts[-1], cycle, ends)
    over = ends > cycle
    return replace(
        series,
        starts=np.append(starts[over] - cycle, starts),
        ends=np.append(ends[over] - cycle, ends),
        values=np.append(values[over], values),
    )


def _shift_to_priced_year(series: PriceSeries, steps: _Steps, notes: list[str]) -> _Steps:
    """Move the demand's time steps to the nearest year in which ``series`` has prices for the same dates.

    If there is no such year, the steps are returned unchanged.
    """
    dates = dates_of(steps.starts)
    year = dates[0].year
    first, last = dates_of(series.starts[[0, -1]]).year
    for other in sorted(range(first - 1, last + 1), key=lambda one: (abs(one - year), -one)):
        moved = replace(steps, starts=seconds_of(dates + pd.DateOffset(years=other - year)))
        covered = _coverage(series, moved)
        if 1.0 - covered.mean() <= MAX_MISSING + _TINY and _longest_gap(covered)[1] * steps.length <= MAX_GAP:
            notes.append(
                f"The prices do not cover the demand, which begins in {year}. Instead, the prices for the "
                f"same dates in {other} are used. The weekdays may differ."
            )
            return moved
    return steps


def _integrals(series: PriceSeries, values: np.ndarray, steps: _Steps, cycle: float | None) -> np.ndarray:
    """Return, for each step, the integral (T,) of a piecewise constant function over the step's duration.

    ``values`` (P,) gives the function's value during each price interval of ``series``.
    """
    low = 0.0 if cycle else steps.starts.min()
    high = cycle or steps.starts.max() + steps.length
    inside = (series.ends > low) & (series.starts < high)
    edges = np.concatenate([[low, high], series.starts[inside], series.ends[inside]]).clip(low, high) - low
    changes = np.concatenate([[0.0, 0.0], values[inside], -values[inside]])
    knots, place = np.unique(edges, return_inverse=True)
    rates = np.bincount(place, changes).cumsum()[:-1]
    total = np.append(0.0, (rates * np.diff(knots)).cumsum())
    bounds = np.stack([steps.starts, steps.starts + steps.length]) - low  # (2, T)
    turns, bounds = np.divmod(bounds, cycle) if cycle else (np.zeros_like(bounds), bounds)
    before, after = np.interp(bounds, knots, total)
    return np.asarray(after - before + (turns[1] - turns[0]) * total[-1])


def _coverage(series: PriceSeries, steps: _Steps, cycle: float | None = None) -> np.ndarray:
    """Return, for each step, the fraction (T,) of its duration that has a price."""
    return np.minimum(_integrals(series, np.ones(len(series.values)), steps, cycle) / steps.length, 1.0)


def _longest_gap(covered: np.ndarray) -> tuple[int, int]:
    """Find the longest run of steps without a price, and return its first index and its length.

    ``covered`` (T,) is the fraction of each step that has a price.
    """
    edges = np.flatnonzero(np.diff(np.concatenate([[False], covered <= _TINY, [False]])))
    if not len(edges):
        return 0, 0
    lengths = edges[1::2] - edges[::2]
    return int(edges[::2][lengths.argmax()]), int(lengths.max())


def _check_coverage(covered: np.ndarray, demand: Demand, name: str, period: str, notes: list[str]) -> None:
    """Add notes about the steps without a price, or raise `TraceError` if there are too many such steps.

    ``covered`` (T,) is the fraction of each step that has a price.
    """
    missing = 1.0 - covered.mean()
    first, length = _longest_gap(covered)
    start = _format_time(demand.times[first if length else int(covered.argmin())])
    if missing > MAX_MISSING + _TINY or length * (demand.step_seconds or 0.0) > MAX_GAP:
        run = f", including {length:,} consecutive steps from {start}" * (0 < length < len(covered))
        raise TraceError(
            f"{name}: {missing:.0%} of the time has no price{run}. The prices cover {period}, and the "
            f"demand covers {' to '.join(map(_format_time, demand.period))}. Prices may be "
            f"missing for at most {MAX_MISSING:.0%} of the time, and for at most one day in a row. Export "
            "prices for the demand's dates, or for one whole day or week"
        )
    if empty := int((covered <= _TINY).sum()):
        notes.append(
            f"Steps without a price ({empty:,} of {len(covered):,}) are filled from the nearest prices. The "
            f"longest gap has {length:,} of them and begins at {start}."
        )
    if partly := int(((covered > _TINY) & (covered < 1.0 - _TINY)).sum()):
        notes.append(
            f"Some steps ({partly:,}) have a price for only part of their duration. The mean price of that "
            "part is used for the whole step."
        )


def _format_period(table: PriceTable, series: PriceSeries) -> str:
    """Format the times of the first and the last price as "FIRST to LAST"."""
    ends = series.starts[[0, -1]]
    if table.dated:
        return " to ".join(dates_of(ends).strftime("%Y-%m-%d %H:%M"))
    if table.cycle is None:
        return " to ".join(f"{end:g}" for end in ends)
    days = [f"{WEEKDAYS[int(end // DAY)]} " * (table.cycle == WEEK) for end in ends]
    return " to ".join(day + clock for day, clock in zip(days, dates_of(ends).strftime("%H:%M"), strict=True))


def _format_time(time: str) -> str:
    """Shorten an ISO timestamp for display, as in "2024-03-01 11:00"."""
    return time.removesuffix(":00").replace("T", " ")
