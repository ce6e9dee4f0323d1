"""Read the time columns of a trace of events, in any notation that ``init`` reads.

Shapes: C columns, J rows.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, tzinfo

import numpy as np
import pandas as pd
import pyarrow as pa

from camac_dra.tables.cells.texts import floats
from camac_dra.tables.cells.timestamps import (
    ParsedTimestamps,
    normalize_notation,
    parse_timestamps,
    utc_offsets,
)
from camac_dra.tables.columns import numeric_column
from camac_dra.tables.inference.time_columns import find_time
from camac_dra.tables.prices.time_zones import unix_times, zone_of_timestamps
from camac_dra.tables.strict_csv import Trace


@dataclass(frozen=True)
class EventTimes:
    """Columns of times. The first holds the start of each event, and the others hold later times."""

    trace: Trace
    columns: Sequence[str]
    texts: np.ndarray  # (C, J)
    seconds: np.ndarray  # (C, J) since 1970; NaN for empty cells
    local: bool  # whether `seconds` are local times, rather than Unix times

    @classmethod
    def read(cls, trace: Trace, required: Sequence[str], optional: Sequence[str] = ()) -> EventTimes:
        """Parse the columns together, so that they agree on the order of day and month.

        Raises:
            TraceError: a time is malformed or ambiguous, or only some times have a UTC offset.
        """
        columns = [*required, *(name for name in optional if name in trace.columns)]
        texts = np.array([trace.text(name, optional=True) for name in columns], object)
        filled = texts != ""
        trace.refuse(~filled[0], columns[0], "must not be empty")
        cells = normalize_notation(pa.array(texts[filled], pa.string()))
        parsed = _parse_numbers(cells) or parse_timestamps(cells)
        seconds = np.full(texts.shape, np.nan)
        seconds[filled] = parsed.seconds - parsed.utc_offset
        example = "2019-05-01 08:15"
        if not parsed.local:
            example += "-07:00, with a UTC offset in all rows or in none"
        for name, times, is_filled in zip(columns, seconds, filled, strict=True):
            wrong = np.isnan(times) & (is_filled | (name in required))
            trace.refuse(wrong, name, f"must be a date and time as in {example}")
        for name, own in zip(columns, texts, strict=True) if parsed.unclear else ():
            rule = "must be written as in 2019-05-31, because the day or the month could come first"
            trace.refuse([parsed.unclear in text for text in own], name, rule)
        return cls(trace, columns, texts, seconds, parsed.local)

    def stated_zone(self) -> tzinfo:
        """Return a zone with the UTC offsets of the starts, or raise `TraceError`. Unix times give UTC."""
        starts = normalize_notation(pa.array(self.texts[0], pa.string()))
        if zone := zone_of_timestamps(starts):
            return zone
        offsets = np.nan_to_num(utc_offsets(starts))
        rule = "must have the UTC offsets of a single time zone, unless a timezone is set"
        self.trace.refuse(offsets != offsets[0], self.columns[0], rule)
        return UTC

    def unix(self, zone: tzinfo) -> dict[str, np.ndarray]:
        """Return the Unix times (J,) of each column, reading local times in ``zone``.

        A time in a repeated hour is its first occurrence that is not before the event's start.

        Raises:
            TraceError: daylight saving skips a time.
        """
        result = dict(zip(self.columns, self.seconds.copy(), strict=True))
        for name, times in result.items() if self.local else ():
            first, second = unix_times(np.nan_to_num(times), zone)
            self.trace.refuse(first > second, name, f"must be a time that exists in {zone}")
            if (first < second).any():
                self.trace.warn(
                    f"{name} occurs twice in {zone}; the earliest that fits is used.", first < second
                )
            if name != self.columns[0]:
                first = np.where(first < result[self.columns[0]], second, first)
            np.copyto(times, first, where=np.isfinite(times))
        return result


def _parse_numbers(cells: pa.Array) -> ParsedTimestamps | None:
    """Parse Unix times or the serial dates of a spreadsheet; return None for anything else."""
    numbers = floats(pd.Series(cells.to_pylist()))
    found = find_time([numeric_column("timestamp", numbers)]) if np.isfinite(numbers[0]) else None
    if found is None or not found.dates:
        return None
    return ParsedTimestamps(found.times.round(), found.local)
