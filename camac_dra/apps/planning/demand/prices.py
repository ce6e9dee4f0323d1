"""Compute the mean price in each step of the demand.

Shapes: T steps, R priced resources.
"""

from dataclasses import dataclass, replace
from datetime import UTC, tzinfo
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd

from camac_dra.apps.planning.demand.series import Demand
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.cells.timestamps import DAY, seconds_of
from camac_dra.tables.cells.zones import offset_zone
from camac_dra.tables.inference.steps import format_step
from camac_dra.tables.prices.alignment import MAX_GAP, MAX_MISSING, as_tariff, format_period
from camac_dra.tables.prices.series import MONDAY, TINY, PriceSeries, PriceTable
from camac_dra.tables.prices.time_zones import dates_of, unix_times
from camac_dra.utils.errors import TraceError

_DIGITS = 12  # significant digits of a price; the rest is rounding error


@dataclass(frozen=True)
class Prices:
    """The price of resources in each step of the demand, from the first step that has a price."""

    first_step: int
    resources: list[str]
    values: np.ndarray  # (T, R) in the table's own unit; may be negative
    forecasts: np.ndarray | None  # (T, R) NaN where there is none
    repeats: bool  # whether the table is a tariff, or a dated day or week that is used more than once
    summaries: list[str]  # one line for the user per series
    notes: list[str]  # lines for the user about how the table was read
    _table: PriceTable  # as it was matched to the demand: perhaps repeating
    _steps: _Steps  # all of the demand's: perhaps moved to another year

    def with_margin(self, resource: str, margin: int) -> tuple[np.ndarray, np.ndarray | None]:
        """Return a resource's prices and forecasts from ``margin`` steps before the demand to as many after.

        Steps for which the table has no value are NaN, except the gaps that `values` fills.
        """
        table = self._table
        steps = self._steps.with_margin(margin)
        index = [resource in series.resources for series in table.series].index(True)
        values = steps.means(table, table.series[index])
        first = margin + self.first_step
        values[first : first + len(self.values)] = self.values[:, self.resources.index(resource)]
        return values, steps.means(table, table.forecasts[index]) if table.forecasts else None

    def trace(self, times: list[str]) -> pd.DataFrame:
        """Return the rows of the price trace, given the timestamps (T,) of the steps."""
        rows = pd.DataFrame(
            {
                "timestamp": np.repeat(np.array(times, object), len(self.resources)),
                "resource_type": np.tile(np.array(self.resources, object), len(times)),
                "price": self.values.ravel(),
            }
        )
        return rows if self.forecasts is None else rows.assign(forecast=self.forecasts.ravel())


class _Steps:
    """The demand's steps, on the clock of a zone.

    A step in a repeated hour stands for both occurrences, and one in a skipped hour for the hour before.
    """

    def __init__(self, starts: np.ndarray, length: float, zone: tzinfo | None = UTC) -> None:
        self.starts = starts  # (T,)
        self.length = length
        self.zone = zone
        instant = min(1.0, length / 2.0)
        begins = self._occurrences(starts)  # (2 * T,)
        ends = self._occurrences(starts + length - instant) + instant
        self._intervals = begins, np.where(ends > begins, ends - begins, length)

    def with_margin(self, margin: int) -> _Steps:
        """Return these steps with ``margin`` more at each end."""
        offsets = self.length * np.arange(1, margin + 1)
        starts = np.concatenate([self.starts[0] - offsets[::-1], self.starts, self.starts[-1] + offsets])
        return _Steps(starts, self.length, self.zone)

    def coverage(self, table: PriceTable, series: PriceSeries) -> np.ndarray:
        """Return the share (T,) of each step that has a price."""
        return np.asarray(table.coverage(series, *self._intervals).reshape(2, -1).max(axis=0))

    def means(self, table: PriceTable, series: PriceSeries) -> np.ndarray:
        """Return the mean price (T,) in each step, or NaN."""
        means = pd.DataFrame(table.mean_prices(series, *self._intervals).reshape(2, -1).T).mean(axis=1)
        return np.array([float(f"{mean:.{_DIGITS}g}") for mean in means])

    def _occurrences(self, local: np.ndarray) -> np.ndarray:
        if self.zone is UTC:  # plain numbers need not be valid dates
            return np.tile(local, 2)
        before, after = unix_times(local, self.zone)
        return np.append(np.minimum(before, after), after)


def align_prices(table: PriceTable, demand: Demand, zone: str | None = None) -> Prices:
    """Return the mean price, and forecast, of each priced resource in each step of the demand.

    The demand's local time is that of ``zone``, or else the table's. If the table does not cover the demand,
    its single day or week is repeated, or the same dates of another year are used. A gap takes the price of
    the step before it, never a later one.

    Raises:
        TraceError: the times of the two tables cannot be matched, or too many steps have no price.
    """
    notes = list(table.notes)
    local = table.zone if zone is None else ZoneInfo(zone)
    steps = _demand_steps(demand, table, local, notes)
    source = table
    if not demand.dated:
        source = replace(table, zone=UTC)
    elif table.dated and not _can_fill(covered := steps.coverage(table, table.series[0]), steps.length):
        source = as_tariff(table, table.zone if isinstance(table.zone, ZoneInfo) else local)
        if source.dated and not covered.any():
            steps = _shift_to_priced_year(table, steps, notes)
    if source.cycle is not None:
        notes.append(
            f"The table has one {'day' if source.cycle == DAY else 'week'} of prices, which repeats."
        )

    by_resource = dict[str, np.ndarray]()
    summaries = []
    for written, series in zip(table.series, source.series, strict=True):
        _check_coverage(
            steps.coverage(source, series), demand, table.name, format_period(table, written), notes
        )
        values = pd.Series(steps.means(source, series)).ffill().to_numpy()
        by_resource |= dict.fromkeys(series.resources, values)
        summaries.append(_summarize(table, written, values, steps, demand))
    values = np.column_stack(list(by_resource.values()))
    first = int(np.isfinite(values).all(axis=1).argmax())
    if first:
        notes.append(
            f"The steps before the first price, at {_format_time(demand.times[first])}, are left out."
        )
    if free := [name for name in demand.resources if name not in by_resource]:
        notes.append(f"These resources have no price, and cost nothing: {abridge(free)}.")
    if not np.ptp(values[first:], axis=0).any():
        notes.append("The price is the same in every step, so waiting saves nothing.")
    forecasts = _align_forecasts(source, steps)[first:] if source.forecasts else None
    return Prices(
        first_step=first,
        resources=list(by_resource),
        values=values[first:],
        forecasts=forecasts,
        repeats=source.cycle is not None and (not table.dated or len(values) * steps.length > source.cycle),
        summaries=summaries,
        notes=list(dict.fromkeys(notes)),
        _table=source,
        _steps=steps,
    )


def _align_forecasts(table: PriceTable, steps: _Steps) -> np.ndarray:
    """Return the forecasts (T, R), with NaN in their gaps; raise `TraceError` if there are none."""
    columns = []
    for series in table.forecasts:
        means = steps.means(table, series)
        if np.isnan(means).all():
            raise TraceError(f"{table.name}: {series.name!r} has no forecast for the demand's period")
        columns += [means] * len(series.resources)
    return np.column_stack(columns)


def _demand_steps(demand: Demand, table: PriceTable, local: tzinfo | None, notes: list[str]) -> _Steps:
    """Return the demand's steps in seconds, or unconverted if both tables have plain numbers as times."""
    numbered = not table.dated and table.cycle is None
    if demand.dated and demand.step_seconds is not None:
        if numbered:
            raise TraceError(
                f"{table.name}: the prices cannot be matched to the demand's dates. The times in "
                f"{abridge(map(repr, table.time_columns))} are plain numbers "
                f"({format_period(table, table.series[0])}). Give each price a date, or list hourly prices "
                "for one whole day or week"
            )
        zone = local if demand.utc_offset is None else offset_zone(demand.utc_offset)
        return _Steps(seconds_of(pd.DatetimeIndex(demand.times)), demand.step_seconds, zone)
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
    return _Steps(MONDAY + numbers * demand.step_seconds / length, demand.step_seconds)


def _summarize(
    table: PriceTable, series: PriceSeries, values: np.ndarray, steps: _Steps, demand: Demand
) -> str:
    """Describe a series and its prices per step (T,) in one line."""
    owner = f" of {abridge(series.resources)}" if len(demand.resources) > 1 else ""
    time_columns = abridge(map(repr, table.time_columns), " and ")
    parts = [format_period(table, series)]
    durations = series.ends - series.starts
    usual = float(np.median(durations))
    if (table.dated or table.cycle is not None) and np.mean(durations == usual) > 0.9:
        parts.append(f"one every {format_step(usual)}")
    if usual < steps.length:
        parts.append(f"averaged over each {format_step(demand.step_seconds)}")
    else:
        parts.append("each valid until the next")
    extent = f"{np.nanmin(values):.4g} to {np.nanmax(values):.4g}, {np.nanmean(values):.4g} on average"
    return f"{series.name!r}{owner} by {time_columns}: {', '.join(parts)}; {extent} during the demand"


def _shift_to_priced_year(table: PriceTable, steps: _Steps, notes: list[str]) -> _Steps:
    """Move the steps to the nearest year with prices for the same dates, if there is one."""
    series = table.series[0]
    dates = dates_of(steps.starts)
    year = dates[0].year
    first, last = dates_of(series.starts[[0, -1]]).year
    for other in sorted(range(first - 1, last + 1), key=lambda one: (abs(one - year), -one)):
        moved = _Steps(seconds_of(dates + pd.DateOffset(years=other - year)), steps.length, steps.zone)
        if _can_fill(moved.coverage(table, series), steps.length):
            notes.append(
                f"The prices do not cover the demand, which begins in {year}. Instead, the prices for the "
                f"same dates in {other} are used. The weekdays may differ."
            )
            return moved
    return steps


def _can_fill(covered: np.ndarray, step_seconds: float) -> bool:
    """Return whether the gaps are few and short enough to fill, given each step's coverage (T,)."""
    few = 1.0 - covered.mean() <= MAX_MISSING + TINY
    return bool(few and _longest_gap(covered)[1] * step_seconds <= MAX_GAP)


def _longest_gap(covered: np.ndarray) -> tuple[int, int]:
    """Return the start and length of the longest run without a price, from each step's priced share (T,)."""
    edges = np.flatnonzero(np.diff(np.concatenate([[False], covered <= TINY, [False]])))
    if not len(edges):
        return 0, 0
    lengths = edges[1::2] - edges[::2]
    return int(edges[::2][lengths.argmax()]), int(lengths.max())


def _check_coverage(covered: np.ndarray, demand: Demand, name: str, period: str, notes: list[str]) -> None:
    """Note the steps without a price, given their priced shares (T,), or raise `TraceError` for too many."""
    missing = 1.0 - covered.mean()
    first, length = _longest_gap(covered)
    start = _format_time(demand.times[first if length else int(covered.argmin())])
    if not _can_fill(covered, demand.step_seconds or 0.0):
        run = f", including {length:,} consecutive steps from {start}" * (0 < length < len(covered))
        raise TraceError(
            f"{name}: {missing:.0%} of the time has no price{run}. The prices cover {period}, and the "
            f"demand covers {' to '.join(map(_format_time, demand.period))}. Prices may be "
            f"missing for at most {MAX_MISSING:.0%} of the time, and for at most one day in a row. Export "
            "prices for the demand's dates, or for one whole day or week"
        )
    if empty := int((covered <= TINY).sum()):
        notes.append(
            f"Steps without a price ({empty:,} of {len(covered):,}) keep the last price, if any. The "
            f"longest gap has {length:,} of them and begins at {start}."
        )
    if partly := int(((covered > TINY) & (covered < 1.0 - TINY)).sum()):
        notes.append(
            f"Some steps ({partly:,}) have a price for only part of their duration. The mean price of that "
            "part is used for the whole step."
        )


def _format_time(time: str) -> str:
    """Shorten an ISO timestamp for display, as in "2024-03-01 11:00"."""
    return time.removesuffix(":00").replace("T", " ")
