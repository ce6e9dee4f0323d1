"""Work out the interval in which each row's price applies, across clock changes and gaps.

Shapes: J rows, P rows with a time.
"""

from datetime import tzinfo

import numpy as np
import pandas as pd

from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.tables.columns import Column
from camac_dra.tables.mixed_units import mixed_units
from camac_dra.tables.prices.columns import label_columns
from camac_dra.tables.prices.series import PriceSeries, Stamps, spread_of
from camac_dra.tables.prices.tariffs import WEEK
from camac_dra.tables.prices.time_zones import dates_of, unix_times, wall_clock
from camac_dra.tables.table import Table
from camac_dra.utils import shell
from camac_dra.utils.errors import TraceError

_REGULAR = 0.6  # a table is regular if this share of its rows is one step apart
_MIN_ROWS = 8  # rows needed to detect a step
_GAP_STEPS = 1.5  # rows more than this many steps apart leave a gap
_MAX_REPEATED_SHARE = 0.02  # of the rows; with more repeated times, a table holds several series
_ABSURD_SPREADS = 10_000.0  # from the median; a market's price cap is some hundreds of spreads away
_PLACEHOLDERS = [round(rest - 10**digits, 2) for digits in range(3, 10) for rest in (1.0, 0.1, 0.01)]
_AUTUMN = (4, 10, 11)  # months in which clocks go back


def build_series(
    table: Table, stamps: Stamps, column: Column, resources: list[str], own: np.ndarray, *, is_live: bool
) -> PriceSeries:
    """Build a series from the rows of ``column`` in ``own`` (J,). Empty cells and errors leave gaps.

    Raises:
        TraceError: the rows have no price.
    """
    table.check_unambiguous(column)
    priced = own & np.isfinite(column.rows())
    if len(prices := column.rows()[priced]) and not is_live:
        table.guesses += mixed_units(table.only(own), column.only(own), is_price=True)
        priced[priced] = np.abs(prices - np.median(prices)) <= _ABSURD_SPREADS * spread_of(prices)  # 1e20
        prices = column.rows()[priced]
        if (low := prices.min()) in _PLACEHOLDERS and (2.0 * np.abs(prices[prices > low]) < -low).all():
            remedy = f"Empty such cells, or write {low - 0.01:.2f} if the price is real"
            table.guesses.append(f"{low:.2f} in {column.name!r} seems to be a placeholder. {remedy}")
    table.leave_out(own & ~priced, "no price in", column, most=1.0)
    index = np.flatnonzero(own[stamps.rows])
    if np.sign(np.diff(stamps.times[index])).sum() < 0:  # the newest row comes first
        index = index[::-1]
    times = stamps.times[index]
    if stamps.dated and not stamps.unix:
        kept, times = _to_unix(times, stamps.zone, ending=stamps.ending)
        skipped = np.isin(np.arange(len(own)), np.delete(stamps.rows[index], kept))
        time_column = table.column(stamps.names[0])
        table.leave_out(priced & skipped, "a time that daylight saving skips in", time_column)
        index = index[kept]
    order = np.argsort(times, kind="stable")
    index = index[order]
    times = times[order]

    rows = stamps.rows[index]
    known = priced[rows]
    if not known.any():
        raise TraceError(f"{table.name}: column {column.name!r} has no price for {abridge(resources)}")
    values = column.rows()[rows]
    _check_repeats(table, stamps, rows[known], times[known], values[known])
    starts, ends = _edges(stamps, index, times)
    means = pd.DataFrame({"end": ends, "value": values})[known].groupby(starts[known]).mean()
    return PriceSeries(
        column.name, resources, means.index.to_numpy(), means["end"].to_numpy(), means["value"].to_numpy()
    )


def _to_unix(local: np.ndarray, zone: tzinfo | None, *, ending: bool) -> tuple[np.ndarray, np.ndarray]:
    """Convert local times, listed oldest first, to Unix times; return the index of each result too.

    Skipped times are dropped. A repeated time takes its first row and then its last, which may be the same.
    """
    is_first = ~pd.Index(local).duplicated(keep="first")
    is_last = ~pd.Index(local).duplicated(keep="last")

    def count_misfits(readings: tuple[np.ndarray, np.ndarray]) -> int:
        before, after = readings
        return int((before > after).sum() + (~is_first & (before == after)).sum())

    candidates = [unix_times(local, zone)]
    if ending:  # an interval that ends at a clock change may be stamped by the old clock or by the new
        before, after = unix_times(local - 1.0, zone)
        candidates.insert(0, (before + 1.0, after + 1.0))
    before, after = min(candidates, key=count_misfits)
    first = np.flatnonzero((before == after) | ((before < after) & is_first))
    second = np.flatnonzero((before < after) & is_last)
    return np.append(first, second), np.append(before[first], after[second])


def _edges(stamps: Stamps, index: np.ndarray, times: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the starts and ends (P,) of the rows ``index`` of ``stamps``, given their sorted ``times``."""
    distinct, position = np.unique(times, return_inverse=True)
    if stamps.ending:
        durations = _durations(-distinct[::-1], stamps.cycle, dated=stamps.dated)[::-1][position]
        starts = times - durations if stamps.cycle is None else (times - durations) % stamps.cycle
        return starts, starts + durations
    ends = times + _durations(distinct, stamps.cycle, dated=stamps.dated)[position]
    if stamps.durations is not None:
        given = stamps.durations[index]
        ends = np.where(np.isfinite(given) & (given > 0.0), times + given, ends)
    if stamps.dated:  # 01:00 to 03:00 lasts one hour when the clocks go forward
        ends = np.minimum(ends, np.append(distinct[1:], np.inf)[position])
    return times, ends


def _check_repeats(
    table: Table, stamps: Stamps, rows: np.ndarray, times: np.ndarray, values: np.ndarray
) -> None:
    """Add a doubt if the rows (P,), sorted by time, have different prices for the same time.

    The hour that repeats in autumn is exempt, since the zone of local times may be unknown. A few other
    repeats are averaged too, as one of the `Table.guesses`.
    """
    conflicts = np.flatnonzero((np.diff(times) == 0.0) & (np.diff(values) != 0.0))
    if len(conflicts) and stamps.dated and not stamps.unix:
        dates = dates_of(wall_clock(times[conflicts], stamps.zone))
        at_midnight = dates.day_of_week.isin((3, 5)) & (dates.hour == 23)  # as in Egypt and Chile
        if (dates.month.isin(_AUTUMN) & (at_midnight | (dates.day_of_week == 6) & (dates.hour < 4))).all():
            table.notes.append("The two prices of the hour that repeats in autumn are averaged.")
            return
    if not len(conflicts):
        return
    pair = (conflicts[0], conflicts[0] + 1)
    example = " and ".join(
        f"{values[one]:g} in {table.place_of(int(table.lines[rows[one]]))}" for one in pair
    )
    problem = (
        f"has conflicting prices for the same timestamp, for example {example} (time columns: "
        f"{abridge(map(repr, stamps.names), ' and ')}). {_suggest_node(table, rows, times)}"
    )
    within_an_hour = np.ptp(times[conflicts]) < HOUR <= np.ptp(times)
    if stamps.dated and (within_an_hour or len(conflicts) <= _MAX_REPEATED_SHARE * len(values)):
        table.guesses.append(problem)
    else:
        table.doubt(problem)


def _suggest_node(table: Table, rows: np.ndarray, times: np.ndarray) -> str:
    """Name the columns that tell rows (P,) with the same time apart, and the option that selects by them."""
    keys = [times]
    telling = []
    for column in sorted(label_columns(table), key=lambda one: -one.distinct):
        finer = [*keys, column.codes[rows]]
        separated = pd.MultiIndex.from_arrays(finer).nunique() - pd.MultiIndex.from_arrays(keys).nunique()
        if column.distinct < len(rows) and separated > _MAX_REPEATED_SHARE * len(rows):
            keys = finer
            telling.append(column)
    if not telling:
        return "Keep one row for each time: those of one region, season, product or revision"
    columns = " and ".join(f"{one.name!r} ({abridge(one.names(), most=12)})" for one in telling)
    example = ",".join(one.names()[0] for one in telling)
    return f"The rows differ in {columns}. Choose one, as in --price_node {shell.quote(example)}"


def _durations(starts: np.ndarray, cycle: float | None, *, dated: bool) -> np.ndarray:
    """Return how long each price (P,) is valid: until the next, or for the usual interval before a gap."""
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
