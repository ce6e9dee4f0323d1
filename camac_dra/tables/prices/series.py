"""Prices over time, and their mean over any interval.

Shapes: K rows with a time, P prices in a series, T intervals.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, tzinfo

import numpy as np
import pyarrow as pa

from camac_dra.tables.cells.timestamps import DAY
from camac_dra.tables.prices.time_zones import dates_of, wall_clock
from camac_dra.utils.errors import TraceError

MONDAY = 4 * DAY  # the first one of 1970
TINY = 1e-6  # of an interval


@dataclass(frozen=True)
class Stamps:
    """The times of a price table's rows: seconds since 1970, seconds within a cycle, or plain numbers."""

    names: list[str]  # of the columns
    rows: np.ndarray  # (K,)
    times: np.ndarray  # (K,)
    durations: np.ndarray | None = None  # (K,) if the table gives them
    dated: bool = False
    cycle: float | None = None
    unix: bool = False  # whether dates are Unix times, rather than local times in `zone`
    zone: tzinfo | None = UTC
    zone_source: str | None = None  # None if the zone is only assumed
    ending: bool = False  # whether `times` are the ends of the intervals
    hour_ending: bool = False  # whether the table wrote ends, such as the hours 1 to 24; `times` are starts


@dataclass(frozen=True)
class PriceSeries:
    """A series of prices, each with the time interval during which it applies."""

    name: str  # of the column
    resources: list[str]  # that have this price
    starts: np.ndarray  # (P,) rising
    ends: np.ndarray  # (P,)
    values: np.ndarray  # (P,) in the table's own unit; may be negative

    def take(self, rows: np.ndarray) -> PriceSeries:
        """Return the prices that a mask or an array of indices selects."""
        return replace(self, starts=self.starts[rows], ends=self.ends[rows], values=self.values[rows])


@dataclass(frozen=True)
class PriceTable:
    """The prices that were read from a table.

    Times are Unix times if the table is dated, local seconds since the start of the day or week if it has a
    cycle, and otherwise plain numbers.
    """

    name: str  # for messages
    series: list[PriceSeries]
    forecasts: list[PriceSeries]  # one per series, or none
    time_columns: list[str]
    dated: bool
    cycle: float | None = None  # seconds after which a table without dates repeats; a week begins on Monday
    zone: tzinfo | None = UTC  # the table's local time; None is this machine's
    zone_source: str | None = None  # such as "the heading"; None if the zone is only assumed
    unit: str | None = None  # such as EUR/MWh
    labels: dict[str, str] = field(default_factory=dict)  # cells that all rows share, by heading
    notes: list[str] = field(default_factory=list)
    doubts: list[str] = field(default_factory=list)  # the notes for which a new file is refused
    extras: list[PriceSeries] = field(default_factory=list)  # see `PriceOptions.extra_columns`
    # The distinct cells of the first time column. If they have UTC offsets, `zone` has only the first.
    time_texts: pa.Array = field(default_factory=lambda: pa.array([], pa.string()), repr=False)

    @classmethod
    def single(cls, price: float, resources: list[str], start: float, end: float) -> PriceTable:
        """Return a table with one price, which applies between two Unix times."""
        series = PriceSeries("price", resources, np.array([start]), np.array([end]), np.array([price]))
        return cls(series.name, [series], forecasts=[], time_columns=[], dated=True)

    def mean_prices(self, series: PriceSeries, starts: np.ndarray, lengths: float | np.ndarray) -> np.ndarray:
        """Return the time-weighted mean (T,) of a series in the intervals from the Unix times ``starts``.

        Parts of an interval without a price are ignored. An interval without any price gives NaN.
        """
        interval, price, shares = self._overlaps(series, starts, lengths)
        covered = np.bincount(interval, shares, len(starts))
        means = np.bincount(interval, shares / covered[interval] * series.values[price], len(starts))
        return np.where(covered > 0.0, means, np.nan)

    def coverage(self, series: PriceSeries, starts: np.ndarray, lengths: float | np.ndarray) -> np.ndarray:
        """Return the share (T,) of each interval that has a price."""
        interval, _, shares = self._overlaps(series, starts, lengths)
        return np.minimum(np.bincount(interval, shares, len(starts)), 1.0)

    def _overlaps(
        self, series: PriceSeries, starts: np.ndarray, lengths: float | np.ndarray
    ) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """List each overlap of an interval with a price: both indices, and the share of the interval.

        Differences of a running integral would be simpler, but one huge price would blur all later ones.
        """
        spans = np.broadcast_to(lengths, starts.shape)
        longest = spans.max(initial=0.0)
        shifts = np.zeros(1)
        if self.cycle is not None:  # a price or an interval may reach into later cycles
            starts = (wall_clock(starts, self.zone) - MONDAY) % self.cycle
            shifts = self.cycle * np.arange(-1.0, longest / self.cycle + 1.0)
        opens = np.add.outer(shifts, series.starts).ravel()
        closes = np.add.outer(shifts, series.ends).ravel()

        order = np.argsort(starts)
        first = np.searchsorted(starts[order], opens - longest)
        counts = np.searchsorted(starts[order], closes) - first
        price = np.repeat(np.arange(len(opens)), counts)
        within = np.arange(len(price)) - (counts.cumsum() - counts)[price]
        interval = order[first[price] + within]

        begins = np.maximum(opens[price], starts[interval])
        ends = np.minimum(closes[price], (starts + spans)[interval])
        shares = (ends - begins) / spans[interval]
        real = shares > TINY
        return interval[real], price[real] % len(series.values), shares[real]


def spread_of(prices: np.ndarray) -> float:
    """Return the range of the middle 90 % of the prices, which ignores their offset and their spikes.

    If those are all equal, return the median distance of the others from them, or 0 if there are none.
    """
    ordered = np.sort(prices)
    tail = min(int(np.ceil(0.05 * len(ordered))), (len(ordered) - 1) // 2)
    low, high = ordered[[tail, -1 - tail]]
    distances = np.abs(ordered[ordered != low] - low)
    if high > low or not len(distances):
        return float(high - low)
    return float(np.quantile(distances, 0.5, method="lower"))


def join_tables(first: PriceTable, second: PriceTable) -> PriceTable:
    """Join two files that hold different periods of the same prices. The periods may overlap.

    Raises:
        TraceError: a table has no dates, or the tables differ in their unit, their resources or a price.
    """
    name = f"{first.name} and {second.name}"
    if not (first.dated and second.dated):
        raise TraceError(f"{name}: only tables with dates can be joined. Pass --price only once")
    if first.unit and second.unit and first.unit != second.unit:
        raise TraceError(f"{name}: must have the same unit, got {first.unit} and {second.unit}")
    if [one.resources for one in first.series] != [one.resources for one in second.series]:
        raise TraceError(f"{name}: must have prices for the same resources")
    if (first.zone_source is None) != (second.zone_source is None):
        raise TraceError(f"{name}: only one states its time zone. Name the zone in the other's time heading")
    notes = first.notes + second.notes
    notes += [
        f"{name} differ in {heading!r} ({label!r} and {other!r}), but are joined as one series."
        for heading, label in first.labels.items()
        if (other := second.labels.get(heading, label)) != label
    ]
    table = replace(first, name=name, unit=first.unit or second.unit, notes=notes)
    return replace(
        table,
        series=[_join(table, pair) for pair in zip(first.series, second.series, strict=True)],
        forecasts=[_join(table, pair) for pair in zip(first.forecasts, second.forecasts, strict=True)],
    )


def _join(table: PriceTable, parts: Sequence[PriceSeries]) -> PriceSeries:
    starts, ends, values = np.hstack([(one.starts, one.ends, one.values) for one in parts])
    _, rows, index = np.unique(starts, return_index=True, return_inverse=True)
    earlier = values[rows[index]]
    if (differs := values != earlier).any():
        time = dates_of(wall_clock(starts[differs], table.zone))[0]
        raise TraceError(
            f"{table.name}: have different prices for {time:%Y-%m-%d %H:%M}, {earlier[differs][0]:g} and "
            f"{values[differs][0]:g}. The files must hold different periods of the same prices"
        )
    ends = np.minimum(ends[rows], np.append(starts[rows[1:]], np.inf))
    return replace(parts[0], starts=starts[rows], ends=ends, values=values[rows])
