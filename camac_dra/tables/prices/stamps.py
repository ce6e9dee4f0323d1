"""Find the timestamps of a price table, their time zone, and the edge of the interval that they mark.

Shapes: J rows.
"""

import re
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, tzinfo

import numpy as np
import pandas as pd

from camac_dra.tables.cells.headings import words
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.tables.cells.zones import mentions_zone, offset_zone, zones_in
from camac_dra.tables.columns import Column, Kind
from camac_dra.tables.inference.time_columns import HOUR_ENDING, TimeCandidate, find_time
from camac_dra.tables.options import Columns, RoleOverrides
from camac_dra.tables.prices.options import PriceOptions
from camac_dra.tables.prices.series import Stamps
from camac_dra.tables.prices.tariffs import find_cycle, hour_ranges
from camac_dra.tables.prices.time_zones import price_zone, unix_times, wall_clock
from camac_dra.tables.table import Table
from camac_dra.utils import shell
from camac_dra.utils.errors import TraceError

_ENDING = re.compile(r"\w*ending|ends?|ended|ende|he|fin|until|bis|to")
_STARTING = re.compile(r"start\w*|begin\w*|from|von|debut")
_BOOKKEEPING = re.compile(r"publi|updat|creat|issue|modif|chang")  # times of the record, not of the price
_ZONE_HEADING = re.compile(r"time ?zone|\btz\b|zeitzone|fuseau|(utc|gmt) offset")
_ZONE_CELL = re.compile(r"(UTC|GMT).*|\w+/.+|[A-Z]{2,3}T")  # not market areas such as PT or Central
_NAME_ZONE = "does not name one known zone. Name it with --price_timezone ZONE, such as Asia/Kolkata"
_AEMO_ZONE = offset_zone(10 * HOUR)
_MAX_OFFSET = 14 * HOUR
_PERIODS_PER_HOUR = (1, 2, 4, 12)


def find_stamps(
    table: Table, columns: Sequence[Column], options: PriceOptions, zone: tzinfo | None
) -> Stamps:
    """Find the times in ``columns``: dates, or else a daily or weekly cycle, or else plain numbers.

    ``zone`` applies if neither the options nor the table give one.

    Raises:
        TraceError: there are no times, they are ambiguous, or they contradict the options.
    """
    selection = RoleOverrides.of(replace(table, roles={}), Columns(time=options.time)).time
    columns = [table.column(name) for name in selection] or _without_bookkeeping(columns)
    when = _single_reading(columns) or find_time(columns, selection)
    if when is not None and when.dates:
        stamps = _dated_stamps(table, _with_hour_ranges(when, columns), options, zone)
    elif (cycle := find_cycle(table, columns)) is not None:
        stamps = _with_zone(table, replace(cycle, zone=zone), cycle.names, options)
    elif when is None:
        raise TraceError(
            f"{table.name}: no time column was found among "
            f"{abridge(repr(one.name) for one in table.columns)}. A time column needs at least "
            "two different dates, hours, times of day or weekdays. Pass --price_time COLUMN, or write times "
            "of day on the 24-hour clock, as in 07:00-22:00"
        )
    elif options.timezone is not None:
        raise TraceError(f"{table.name}: --price_timezone needs dates, but {when.names[0]!r} has numbers")
    else:
        rows = np.flatnonzero(np.isfinite(when.times))
        stamps = Stamps(when.names, rows, when.times[rows])
    return replace(stamps, ending=_marks_ends(table, stamps, options.stamps))


def _without_bookkeeping(columns: Sequence[Column]) -> list[Column]:
    """Drop times such as ``createdAt``, if another start time tells the rows apart at least as well."""
    starts = [one for one in columns if one.kind is Kind.TIME and not _names_end(one.name)]
    finest = max((one.distinct for one in starts if not _is_bookkeeping(one)), default=0)
    return [one for one in columns if not (one in starts and _is_bookkeeping(one) and one.distinct <= finest)]


def _is_bookkeeping(column: Column) -> bool:
    return any(map(_BOOKKEEPING.match, words(column.name)))


def _single_reading(columns: Sequence[Column]) -> TimeCandidate | None:
    """Return the time of a service's latest value: a lone row with a UTC offset, which lasts an hour."""
    for column in columns:
        if len(column.codes) == 1 and column.kind is Kind.TIME and not column.local:
            when = TimeCandidate([column.name], column.rows(), points=0.0, durations=np.array([HOUR]))
            return replace(when, local=False, utc_offset=column.utc_offset)
    return None


def _with_hour_ranges(when: TimeCandidate, columns: Sequence[Column]) -> TimeCandidate:
    """Complete dates that have no time of day with a column of ranges such as "00 - 01"."""
    if when.durations is not None or np.nansum(when.times % DAY):
        return when
    for column in columns:
        if column.distinct > 1 and (ranges := hour_ranges(column)):
            starts, lengths = ranges
            return replace(
                when, names=[*when.names, column.name], times=when.times + starts, durations=lengths
            )
    return when


def _dated_stamps(table: Table, when: TimeCandidate, options: PriceOptions, zone: tzinfo | None) -> Stamps:
    """Read dates. If they are given both in UTC and in local time, prefer UTC, which has no clock changes."""
    twins = [one for one in table.columns if _runs_parallel(one, when)]
    absolute = [one for one in twins if not one.local or zones_in(one.name) == [UTC]]
    local = [one.name for one in twins if one not in absolute and not _names_end(one.name)]
    if absolute and options.time is None:
        if table.column(when.names[0]) not in absolute:
            local = when.names
        when = find_time([one for one in absolute if one.utc_offset == absolute[0].utc_offset]) or when
    for name in when.names:
        table.check_unambiguous(table.column(name), when.names)
    if when.rival:
        names = (shell.quote(name) for name in (",".join(when.names), when.rival))
        table.guesses.append(f"the time is ambiguous. Pass --price_time {' or --price_time '.join(names)}")

    rows = np.flatnonzero(np.isfinite(when.times))
    durations = None if when.durations is None else when.durations[rows]
    stamps = Stamps([*when.names, *when.end], rows, when.times[rows], durations, dated=True, zone=zone)
    beside_local = bool(local) and table.column(when.names[0]) in absolute
    if beside_local or not when.local:
        stamps = replace(
            stamps,
            times=stamps.times - when.utc_offset,
            unix=True,
            zone=offset_zone(when.utc_offset),
            zone_source=repr(when.names[0]),
        )
    if beside_local:
        table.notes.append(f"Times are read from {when.names[0]!r}; {local[0]!r} has the local times.")
    stamps = _with_zone(table, stamps, local if beside_local else when.names, options)
    if (numbered := _numbered_periods(table, when, stamps)) is not None:
        return numbered
    table.leave_out(np.isnan(when.times), "no time in", table.column(when.names[-1]))
    return replace(stamps, hour_ending=when.note == HOUR_ENDING)


def _runs_parallel(column: Column, when: TimeCandidate) -> bool:
    """Return whether a column has the times of ``when``, up to one offset in summer and one in winter."""
    if column.kind is not Kind.TIME or _is_bookkeeping(column):
        return False
    offsets = pd.Series(column.rows() - when.times).dropna().unique()
    return 0 < len(offsets) <= 2 and bool(np.ptp(offsets) <= HOUR and np.abs(offsets).max() <= _MAX_OFFSET)


def _with_zone(table: Table, stamps: Stamps, headings: Sequence[str], options: PriceOptions) -> Stamps:
    """Set the table's zone from the options, ``headings``, a column or the file's format, in that order."""
    heading = next(filter(zones_in, headings), "")
    named = zones_in(heading)
    if options.timezone is not None:
        zone = price_zone(options.timezone)
        if named and zone not in named and not stamps.unix:
            table.notes.append(f"--price_timezone {zone} overrides the zone in the heading {heading!r}.")
        return replace(stamps, zone=zone, zone_source="--price_timezone")
    if named:
        zone = min(named, key=lambda one: _count_misfits(stamps, one))
        return replace(stamps, zone=zone, zone_source=f"the heading {heading!r}")
    if not stamps.unix and (column := next(filter(_lists_zones, table.columns), None)):
        if shared := _shared_zones(column):
            zone = min(shared, key=lambda one: _count_misfits(stamps, one))
            return replace(stamps, zone=zone, zone_source=f"the column {column.name!r}")
        table.guesses.append(f"the column {column.name!r} ({abridge(column.names())}) {_NAME_ZONE}")
    if _is_aemo(table, stamps) and not stamps.unix:
        return replace(stamps, zone=_AEMO_ZONE, zone_source="AEMO's file format")
    if not stamps.unix and (unknown := next(filter(mentions_zone, headings), None)):
        table.guesses.append(f"the heading {unknown!r} {_NAME_ZONE}")
    return stamps


def _lists_zones(column: Column) -> bool:
    """Recognize a column of time zones by its heading or its cells."""
    if _ZONE_HEADING.search(" ".join(words(column.name))):
        return column.distinct > 0
    if column.kind is not Kind.NAME or column.names() == ["EST"]:  # also the code of Estonia
        return False
    return all(_ZONE_CELL.fullmatch(cell) and zones_in(cell) for cell in column.names())


def _shared_zones(column: Column) -> list[tzinfo]:
    """Return the zones that fit every cell, such as New York for EST and EDT."""
    first, *others = (zones_in(f"({cell})") for cell in column.names())
    return [zone for zone in first if all(zone in other for other in others)]


def _count_misfits(stamps: Stamps, zone: tzinfo) -> int:
    """Count the times that the table repeats or omits although the clocks of ``zone`` do not, or vice versa.

    Rows for a skipped hour are no evidence, because some publishers list that hour without a price.
    """
    times, counts = np.unique(stamps.times, return_counts=True)
    if stamps.unix or not stamps.dated or len(times) < 2:
        return 0
    before, after = unix_times(times, zone)
    repeats = abs((counts > np.median(counts)).sum() - (before < after).sum())
    gaps = before[1:] - np.maximum(before, after)[:-1] > np.median(np.diff(times))
    return int(repeats + gaps.sum())


def _numbered_periods(table: Table, when: TimeCandidate, stamps: Stamps) -> Stamps | None:
    """Read a date beside a period that counts from 1, such as half-hours 1 to 48; None for other layouts."""
    period_column = table.column(when.names[-1])
    if when.days is None or when.end or not period_column.whole or stamps.unix:
        return None
    days = when.days
    periods = period_column.rows()
    per_hour = next((one for one in _PERIODS_PER_HOUR if np.nanmax(periods) / one in (23, 24, 25)), None)
    if per_hour is None or np.nanmin(periods) != 1:
        return None
    if per_hour == 1 and (part := next(filter(_numbers_parts_of_hour, table.columns), None)):
        per_hour = part.distinct
        periods = (periods - 1) * per_hour + part.rows()
        stamps = replace(stamps, names=[*stamps.names, part.name])
    rows = np.flatnonzero(np.isfinite(days + periods))
    days = days[rows]
    length = HOUR / per_hour
    elapsed = (periods[rows] - 1) * length
    listed = pd.Series(elapsed + length).groupby(days).transform("max").to_numpy()
    midnights, _ = unix_times(days, stamps.zone)
    actual = unix_times(days + DAY, stamps.zone)[0] - midnights
    if listed.max() < DAY and (listed != actual).all():  # hours of the clock, without the row for midnight
        return None
    # If a day of 23 or 25 hours lists 24, its periods follow the clock. Otherwise they count elapsed time.
    times = np.where(listed == DAY, days + elapsed, wall_clock(midnights + elapsed, stamps.zone))
    valid = elapsed < np.maximum(actual, DAY)
    table.leave_out(~np.isin(np.arange(len(periods)), rows[valid]), "no time in", period_column)
    if not valid.all():
        table.notes.append(
            "A day has 25 hours. To read them all, pass the table's zone with --price_timezone."
        )
    return replace(stamps, rows=rows[valid], times=times[valid], hour_ending=True)


def _numbers_parts_of_hour(column: Column) -> bool:
    """Recognize a column such as ERCOT's "Delivery Interval", which counts from 1 to 4 in each hour."""
    named = column.whole and "interval" in words(column.name)
    return named and column.distinct in _PERIODS_PER_HOUR and np.nanmax(column.values) == column.distinct


def _marks_ends(table: Table, stamps: Stamps, requested: str | None) -> bool:
    """Return whether the times mark the ends of their intervals, and add a note if they do or might."""
    names = abridge(map(repr, stamps.names), " and ")
    if stamps.hour_ending or stamps.durations is not None:
        if requested not in (None, "end" if stamps.hour_ending else "start"):
            layout = "count periods from 1" if stamps.hour_ending else "give both ends of each interval"
            raise TraceError(
                f"{table.name}: --price_stamps {requested} does not apply, because the times in {names} "
                f"{layout}. Remove the option"
            )
        return False
    detected = _is_aemo(table, stamps) or _names_end(stamps.names[-1])
    if requested == "end" or (requested is None and detected):
        table.notes.append(
            f"Each time in {names} is read as the end of its interval. If not, pass --price_stamps start."
        )
        return True
    first = stamps.times.min() % DAY
    if requested is None and stamps.dated and 0.0 < first <= HOUR and stamps.times.max() % DAY == 0.0:
        table.notes.append(
            "The table begins just after midnight and ends at midnight. If each time marks the end of its "
            "interval, pass --price_stamps end."
        )
    return False


def _names_end(heading: str) -> bool:
    own = words(heading)
    return any(map(_ENDING.fullmatch, own)) and not any(map(_STARTING.fullmatch, own))


def _is_aemo(table: Table, stamps: Stamps) -> bool:
    """Recognize the Australian market's files, which stamp each interval's end in UTC+10 all year."""
    has_rrp = any("rrp" in words(one.name) for one in table.columns)
    return has_rrp and "".join(words(" ".join(stamps.names))) == "settlementdate"
