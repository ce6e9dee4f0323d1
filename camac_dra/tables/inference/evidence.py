"""Statistical tests on the values of columns, independent of their headings.

Shapes: J rows.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import combinations

import numpy as np
import pandas as pd

from camac_dra.tables.cells.timestamps import DAY
from camac_dra.tables.columns import Column, Kind

MAX_AMOUNT = 1e15  # a larger number is a mistake or a code
SAMPLE_ROWS = 50_000  # approximate size of a sample
MAX_COMPARED = 60  # columns that are compared with each other
_WINDOWS = 10  # stretches of time from which a sample is taken
_FEW_ROWS = 8  # this many rows or fewer are inconclusive
_MANY_ROWS = 100  # rows needed to estimate how often values repeat
_FEW_VALUES = 0.2  # a column has few values if two rows are equal with at least this probability
_REGULAR = 0.8  # share of the gaps between times that are equal in a series
_NEARLY_ALL = 0.97  # share of the rows that a key must tell apart
_MIN_DENSITY = 0.2  # share of the (time, key) combinations that must have a row
_MAX_KEY_CANDIDATES = 10  # columns among which a key is searched
_MAX_RANGE_GAP = 10  # between two ranges, as a multiple of the mean gap between values
_MAX_DATE_PART_VALUES = 100  # distinct values in a part of the date
_SIGNIFICANCE = 1e-9


def combined(*codes: np.ndarray) -> np.ndarray:
    """Combine several arrays of integer codes (J,) into one array of codes (J,).

    Each distinct combination of codes in a row gets its own new code, counting from 0.
    """
    both = np.zeros(len(codes[0]), np.int64)
    for one in codes:
        both = pd.factorize(both * (int(one.max(initial=0)) + 2) + one + 1)[0]
    return both


def pairs(*codes: np.ndarray) -> int:
    """Count the distinct rows in the table whose columns are the given arrays of integer codes (J,)."""
    return int(combined(*codes).max(initial=-1)) + 1


def is_determined_by(codes: np.ndarray, key: np.ndarray) -> bool:
    """Return whether rows with the same ``key`` (J,) always have the same value in ``codes`` (J,).

    If few rows share a key, their values could agree by coincidence. The result is false in that case.
    """
    repeated_keys = len(key) - (keys := pairs(key))
    by_chance = ((np.bincount(codes + 1) / len(codes)) ** 2).sum()
    return bool(by_chance**repeated_keys < _SIGNIFICANCE) and pairs(key, codes) == keys


def determines(one: Column, other: Column) -> bool:
    """Return whether each value in column ``one`` always occurs with the same value in column ``other``.

    For example, each customer always has the same postcode.
    """
    if not 1 < other.distinct <= one.distinct < 0.5 * len(one.codes):
        return False
    return pairs(one.codes, other.codes) <= one.distinct + (one.filled < 1)


def rises(values: np.ndarray) -> bool:
    """Return whether ``values`` (J,) never decrease, and increase in more than half of the rows."""
    steps = np.diff(values[np.isfinite(values)][:SAMPLE_ROWS])
    return len(steps) > _FEW_ROWS and bool((steps >= 0).all() and (steps > 0).mean() > 0.5)


def durations_vary(durations: np.ndarray | None) -> bool:
    """Return whether durations (J,) vary from row to row, as job runtimes do.

    Metering periods, in contrast, all have about the same length.
    """
    if durations is None or not np.isfinite(durations).any():
        return False
    low, high = np.quantile(durations[np.isfinite(durations)], [0.2, 0.8])
    return bool(high > 1.2 * low)


def usual_gap(times: np.ndarray) -> tuple[float, float]:
    """Return the most common gap between consecutive distinct times, and the share of gaps of that length."""
    gaps, number = np.unique(np.diff(np.unique(times[np.isfinite(times)])).round(6), return_counts=True)
    return (float(gaps[number.argmax()]), number.max() / number.sum()) if len(gaps) else (1.0, 0.0)


def repeats(values: np.ndarray) -> np.ndarray:
    """Return a mask (J - 1,) of the values (J,) that equal their predecessor."""
    return np.asarray(values[1:] == values[:-1])


def gaps_within(times: np.ndarray, series: np.ndarray) -> np.ndarray:
    """Return the nonzero gaps between consecutive ``times`` (J,) within each series.

    ``series`` (J,) gives the series that each row belongs to.
    """
    order = np.lexsort((times, series))
    same_series = repeats(series[order])
    gaps = np.diff(times[order])
    return gaps[same_series & (gaps > 0)]


def hardly_repeat(values: np.ndarray, series: np.ndarray) -> bool:
    """Return whether consecutive values in a time series are equal much less often than by chance.

    This is typical of a log that gets a new row only when the value changes. ``values`` (J,) holds each row's
    value. ``series`` (J,) identifies the time series that each row belongs to, such as one per agent.
    """
    _, number = np.unique(values, return_counts=True)
    by_chance = ((number / len(values)) ** 2).sum()
    alike = (np.diff(values) == 0)[np.diff(series) == 0]
    return len(alike) >= _MANY_ROWS - 1 and bool(by_chance > _FEW_VALUES and alike.mean() <= by_chance / 2)


def are_ranges(numbers: Column, names: Column) -> bool:
    """Return whether the column ``names`` merely labels ranges of the values in the column ``numbers``.

    An example is a size class with the labels "small" and "large".
    """
    if numbers.distinct < 2 * names.distinct:
        return False
    values = numbers.rows()
    codes = names.codes
    known = np.isfinite(values) & (codes >= 0)
    order = np.lexsort((codes[known], values[known]))
    ordered = codes[known][order]
    gaps = np.diff(values[known][order])
    between = np.diff(ordered) != 0
    if not between.any() or 1 + between.sum() != len(np.unique(ordered)):
        return False
    # Meters of large and small customers lie further apart than one reading and the next.
    return bool(gaps[between].max() <= _MAX_RANGE_GAP * gaps.sum() / max(1, np.count_nonzero(gaps)))


@dataclass(eq=False)
class Sample:
    """Up to about 50,000 rows in time order, taken from windows spread across a table."""

    columns: list[Column]
    times: np.ndarray  # (J,)
    durations: np.ndarray | None  # (J,)
    dates: bool

    @classmethod
    def of(
        cls, columns: Sequence[Column], times: np.ndarray, durations: np.ndarray | None, *, dates: bool
    ) -> Sample:
        """Draw a sample of the rows. Rows that share a timestamp are included or omitted together."""
        rows = np.argsort(times, kind="stable")[: np.isfinite(times).sum()]
        if len(rows) > SAMPLE_ROWS:
            ordered = times[rows]
            size = SAMPLE_ROWS // _WINDOWS
            begins = np.linspace(0, len(rows) - size, _WINDOWS).astype(int)
            first = np.searchsorted(ordered, ordered[begins])
            last = np.searchsorted(ordered, ordered[begins + size - 1], "right")
            rows = rows[np.unique(np.concatenate([*map(np.arange, first, last, strict=True)]))]
        sampled = [one for column in columns if (one := column.only(rows)).distinct]
        return cls(sampled, times[rows], None if durations is None else durations[rows], dates)

    @cached_property
    def instants(self) -> np.ndarray:
        """The index (J,) of each row's timestamp among the distinct timestamps."""
        return pd.factorize(self.times)[0]

    @cached_property
    def has_durations(self) -> bool:
        """Whether the rows have an end time, or a column that looks like a duration."""
        lengths = (one.kind in (Kind.CLOCK, Kind.LENGTH) or one.has_topic("length") for one in self.columns)
        return self.durations is not None or any(lengths)

    @cached_property
    def are_periods(self) -> bool:
        """Whether rows are consecutive periods, such as billing periods, with gaps of at most a day."""
        if (
            self.durations is None
            or not self.dates
            or len(self.times) <= _FEW_ROWS
            or (self.times % DAY).any()
        ):
            return False
        apart = np.diff(self.times) - self.durations[:-1]
        return bool(((self.durations[:-1] > DAY) & (apart >= 0) & (apart <= DAY)).mean() > _REGULAR)

    @cached_property
    def even(self) -> bool:
        """Whether the timestamps are evenly spaced. Monthly dates count as evenly spaced."""
        gap, share = usual_gap(self.times)
        return share > _REGULAR or (self.dates and gap >= 28 * DAY)

    @cached_property
    def _num_distinct_rows(self) -> int:
        """The number of distinct rows. Time columns other than the row's timestamp are ignored."""
        repeated = [one.codes for one in self.columns[:MAX_COMPARED] if one.kind is not Kind.TIME]
        different = pairs(self.instants, *repeated)
        return different if different >= len(self.times) / 2 else len(self.times)

    def key(self, candidates: Sequence[Column]) -> list[Column] | None:
        """Return the smallest set of columns that tells apart the rows with the same timestamp.

        Return an empty list if the timestamp alone identifies each row. Return None if the table has no such
        key, as in an event log.
        """
        times = pairs(self.instants)
        enough = _NEARLY_ALL * self._num_distinct_rows
        for size in (1, 2, 3) if times < 0.999 * self._num_distinct_rows else ():
            for key in combinations(candidates[:_MAX_KEY_CANDIDATES], size):
                series = combined(*(column.codes for column in key))
                first, last = (pd.Series(self.instants).groupby(series).agg(end) for end in ("min", "max"))
                dense = len(series) >= max(_MIN_DENSITY * (last - first + 1).sum(), _FEW_ROWS * len(first))
                if dense and self._separates_rows(series, enough):
                    return list(key)
        return [] if times >= enough and self.even else None

    def _separates_rows(self, series: np.ndarray, enough: float) -> bool:
        """Return whether a candidate key tells apart the rows that have the same timestamp.

        ``series`` (J,) holds each row's value of the key, as an integer code. There must be at least
        ``enough`` distinct (timestamp, key) pairs. Duplicate pairs must also be far rarer than they would be
        if the key's values were assigned at random.
        """
        at_once = np.bincount(self.instants)
        different = pairs(self.instants, series)
        by_chance = (at_once * (at_once - 1) / 2).sum() * ((np.bincount(series) / len(series)) ** 2).sum()
        return different >= enough and by_chance > 4 * (self._num_distinct_rows - different + 1)

    @cached_property
    def _stamps(self) -> pd.DatetimeIndex:
        return pd.DatetimeIndex(self.times.astype("int64").astype("datetime64[s]"))

    @cached_property
    def _calendar(self) -> list[np.ndarray]:
        """The rows' calendar fields (J,), from year to time of day, that have three or more values."""
        stamps = self._stamps
        minutes = stamps.hour * 60 + stamps.minute
        parts = (stamps.year, stamps.month, stamps.day, stamps.day_of_week, stamps.hour, minutes)
        return [np.asarray(part) for part in parts if part.nunique() > 2]

    def is_calendar(self, column: Column) -> bool:
        """Return whether a column only depends on the date or the time of day, like a season or a holiday."""
        if not self.dates or column.distinct < 2:
            return False
        parts = [part for part in self._calendar if column.distinct <= part.max() - part.min() + 1]
        return self.is_daily(column) or any(is_determined_by(column.codes, part) for part in parts)

    def is_part_of_date(self, column: Column) -> bool:
        """Return whether a column repeats the year, month, day or hour of each row's timestamp."""
        if not (
            self.dates and column.whole and column.distinct <= min(_MAX_DATE_PART_VALUES, len(self.times) / 2)
        ):
            return False
        stamps = self._stamps
        parts = [stamps.year, *(one for one in (stamps.month, stamps.day, stamps.hour) if one.nunique() > 2)]
        return any((column.rows() == part).mean() > _NEARLY_ALL for part in parts)

    def is_daily(self, column: Column) -> bool:
        """Return whether a column stays constant within each day; false if the times are plain dates."""
        return self.dates and bool((self.times % DAY).any()) and is_determined_by(column.codes, self._days)

    @cached_property
    def _days(self) -> np.ndarray:
        return pd.factorize(self.times // DAY)[0]

    def persistence(self, values: np.ndarray, series: np.ndarray) -> float:
        """Return the lag-1 rank autocorrelation of ``values`` (J,) within each of the ``series`` (J,).

        The result is near 1 for repeated measurements of a quantity, such as the number of GPUs in use. It is
        near 0 for the sizes of independent requests.
        """
        order = np.argsort(series, kind="stable")
        order = order[np.isfinite(values[order])]
        shares = pd.Series(values[order]).groupby(series[order]).rank(pct=True)
        ranks = (shares - shares.groupby(series[order]).transform("mean")).to_numpy()
        same_series = np.diff(series[order]) == 0
        spread = (ranks**2).sum()
        if same_series.sum() > _FEW_ROWS and spread > 1e-9:
            return float((ranks[1:] * ranks[:-1])[same_series].sum() / spread)
        return 0.0

    def is_sticky(self, column: Column) -> bool:
        """Return whether a column's labels persist over long runs of rows, and later recur.

        Examples are columns that give the weather or the current tariff.
        """
        changes = np.count_nonzero(np.diff(column.codes))
        by_chance = 1 - ((np.bincount(column.codes + 1) / len(column.codes)) ** 2).sum()
        return bool(column.distinct < changes < 0.7 * by_chance * len(column.codes))
