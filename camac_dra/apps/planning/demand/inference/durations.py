"""Find the duration and the time limit of each row.

Shapes: J rows.
"""

import re
from collections.abc import Sequence

import numpy as np
import pandas as pd

from camac_dra.apps.planning.demand.inference.ranks import DURATION
from camac_dra.apps.planning.demand.inference.roles import Roles
from camac_dra.tables.cells.headings import has_topic, is_submission, unit_of_time, unit_time
from camac_dra.tables.cells.timestamps import DAY
from camac_dra.tables.columns import Column, Kind
from camac_dra.tables.inference.evidence import combined, gaps_within
from camac_dra.tables.io.files import MAX_STRAY_LINES
from camac_dra.tables.table import Table
from camac_dra.utils import shell

_FEW_SIZES = 20  # held resources come in few distinct sizes, such as 8 GPUs
_FEW_SIZES_SHARE = 0.1  # the same bound, as a share of the rows
_MIN_FILLED = 0.8  # share of the rows that must have a duration
_MIN_WITHIN_LIMIT_SHARE = 0.8  # of the jobs that end within their time limit
_ONE_GAP = 0.1  # relative tolerance for a duration that equals the gap between rows
_GRACE = 300.0  # seconds that a scheduler may take to end a job at its limit
_MAX_LONG_SHARE = 0.01  # of plain durations that would exceed a month as minutes; with more, they are seconds
_MONTH = 30 * DAY  # a larger median is unlikely to be in seconds
_SLURM_LENGTH = "Elapsed|CPUTime|Suspended|Timelimit"  # sacct(1): [DD-[HH:]]MM:SS
_RAW_LIMIT = "timelimitraw"  # sacct(1): in minutes


def infer_durations(roles: Roles, table: Table) -> tuple[np.ndarray | None, Sequence[str]]:
    """Return each row's duration (J,) in the unit of the times, and the names of its source columns.

    Rows of a consumed amount, such as kWh, get None, unless each covers a period of use, such as one charge
    of an electric vehicle, or the user has named a column of end times.
    """
    when = roles.when
    if not (are_held(roles) or roles.sessions):
        return (when.durations, when.end) if roles.ends else (None, ())
    if table.runtime is not None and not roles.ends:
        return table.runtime.rows() / when.unit, [table.runtime.name]
    lengths = [
        one
        for one in table.columns
        if roles.unused.get(one.name) == DURATION.why and one.filled >= _MIN_FILLED
    ]
    waits = [one for one in lengths if one.has_topic("waiting")]
    lengths = [
        one
        for one in lengths
        if not any(map(one.has_topic, ("limit", "asked", "held", "start", "end", "waiting")))
        and not (len(when.names) > 1 and _is_time_of_day(one))
    ]
    run = [column for column in lengths if column.has_topic("run")]
    if when.durations is not None:
        clocks = when.end[:1] == when.names[:1]  # two times of day do not say how many days lie between them
        queued = when.began == when.names and is_submission(when.names[0])  # the end includes the wait
        lengths = run if clocks or (queued and not roles.ends) else []
        if (
            queued
            and not (run or roles.ends)
            and all(has_topic(name, "start") > has_topic(name, "end") for name in when.end)
        ):
            return None, ()  # from submission to start is only the wait
        if queued and waits and not run:
            ran = when.durations - np.nan_to_num(in_seconds(waits[0], when.unit)) / when.unit
            return np.where(ran < 0.0, np.nan, ran), [f"{when.end[0]} - {when.names[0]} - {waits[0].name}"]
    elif roles.readings:
        lengths = [one for one in run if not one.has_topic("statistic")]  # not the average length of stay
    if lengths:
        column = [*run, *lengths][0]
        in_days = when.dates and not np.nansum(when.times % DAY)
        has_unit = roles.unit or unit_of_time(column.name, 0.0) or column.name == "ElapsedRaw"  # sacct(1)
        is_plain = column.kind is Kind.NUMBER and not has_unit
        if is_plain and when.dates and (in_days or _may_not_be_seconds(column.rows())):
            table.doubt(unit_doubt(column.name, when.names))
        seconds = in_seconds(column, roles.unit or (DAY if in_days else when.unit))
        return np.where(seconds < 0.0, np.nan, seconds) / when.unit, [column.name]
    return when.durations, when.end


def unit_doubt(name: str, time_columns: Sequence[str]) -> str:
    """Return the doubt about a column of times or durations without a unit."""
    option = shell.quote(f"seconds:{','.join(time_columns)}")
    return f"{name!r} has no time unit. Pass --time {option}, or the same with a unit such as minutes or days"


def _may_not_be_seconds(durations: np.ndarray) -> bool:
    """Return whether durations (J,) may be minutes, despite a few long ones, or milliseconds."""
    strays = max(MAX_STRAY_LINES, _MAX_LONG_SHARE * len(durations))
    usual = np.nanmedian(durations)
    is_round = usual > DAY / 60.0 and not np.nansum(durations % 900.0)  # whole quarters of an hour in seconds
    is_short = (60.0 * durations > _MONTH).sum() <= strays
    return bool(usual > _MONTH or (is_short and not is_round))


def time_limit(
    roles: Roles, columns: Sequence[Column], durations: np.ndarray, used: Sequence[str]
) -> Column | None:
    """Return the column of time limits that most of the jobs' ``durations`` (J,) are within, or None."""
    ran = np.isfinite(durations) & (durations > 0.0)
    for column in columns:
        if column.name in used or not _names_time_limit(column):
            continue
        limits = limits_in(column, roles)
        known = ran & (limits > 0.0)
        within = durations[known] <= limits[known] + _GRACE / roles.when.unit
        if within.sum() > _MIN_WITHIN_LIMIT_SHARE * len(within):
            return column
    return None


def limits_in(column: Column, roles: Roles) -> np.ndarray:
    """Return the time limits (J,) in the same unit as the rows' times. Cells such as UNLIMITED give NaN."""
    return in_seconds(column, roles.unit or roles.when.unit) / roles.when.unit


def are_held(roles: Roles) -> bool:
    """Return whether the table's amounts measure reusable resources (GPUs) rather than consumables (kWh)."""
    return roles.how == "held" or (not roles.how and all(map(_is_held, roles.amounts)))


def names_held_units(roles: Roles) -> bool:
    """Return whether an amount's heading names units that jobs hold, such as GPUs but not GPU-hours."""
    return any(
        one.has_topic("held") and unit_time(one.name) is None and _is_held(one) for one in roles.amounts
    )


def are_jobs(roles: Roles, durations: np.ndarray | None, end: Sequence[str]) -> bool:
    """Return whether rows are jobs or sessions. Only durations tell regular ones from readings."""
    if durations is None:
        return False
    if not roles.readings or roles.how == "held":
        return True
    timed = np.isfinite(roles.when.times)
    times = roles.when.times[timed]
    durations = durations[timed]
    if not np.isfinite(durations).any():
        return False
    codes = (one.codes[timed] for one in (roles.agent, roles.resource) if one)
    series = combined(np.zeros(len(times), int), *codes)
    gaps = gaps_within(times, series)
    gap = np.median(gaps) if len(gaps) else 0.0
    if not roles.when.has_topic("start"):  # only a runtime is evidence then, and not an uptime counter
        increases = np.diff(np.nan_to_num(durations[np.lexsort((times, series))], posinf=0.0))
        counts_up = np.isclose(increases, gap, rtol=_ONE_GAP).mean() > 0.5
        if counts_up or end == roles.when.end or not names_held_units(roles):
            return False
    usual = np.median(durations[np.isfinite(durations)])
    back_to_back = np.isclose(usual, gap, rtol=_ONE_GAP)
    return bool(usual > 0.0 and (is_submission(roles.when.names[0]) or not back_to_back))


def _is_held(column: Column) -> bool:
    """Return whether a column looks like a reusable resource, such as CPUs, by its heading or its values."""
    used_up = any(map(column.has_topic, ("consumed", "money", "unit of time")))
    if used_up or column.has_topic("value") > column.has_topic("held"):
        return column.distinct == 1 and column.values[0] == 1
    return column.has_topic("held") or column.distinct <= max(
        _FEW_SIZES, _FEW_SIZES_SHARE * len(column.codes)
    )


def in_seconds(column: Column, default_unit: float) -> np.ndarray:
    """Return durations (J,) in seconds. Plain numbers have the heading's unit, or ``default_unit``."""
    if column.name.casefold() == _RAW_LIMIT:
        default_unit = 60.0
    if column.kind is Kind.CLOCK and re.fullmatch(_SLURM_LENGTH, column.name):
        parts = pd.Series(column.texts.to_pylist()).str.extract(r"^(\d+):(\d\d)$").to_numpy(float)
        return column.rows(np.where(np.isnan(parts[:, 0]), column.values, parts @ [60.0, 1.0]))
    return column.rows() * (unit_of_time(column.name, default_unit) if column.kind is Kind.NUMBER else 1.0)


def _names_time_limit(column: Column) -> bool:
    """Return whether a heading is like Timelimit, requested_time or walltime."""
    if column.kind not in (Kind.NUMBER, Kind.CLOCK, Kind.LENGTH) or column.has_topic("held"):
        return False
    name = column.name.casefold()
    timed = any(map(column.has_topic, ("length", "run", "unit of time"))) or name == _RAW_LIMIT
    return timed and (column.has_topic("asked") or any(word in name for word in ("limit", "wall")))


def _is_time_of_day(column: Column) -> bool:
    """Return whether cells such as 09:30 are times of day. Mostly small values count as durations."""
    if column.kind is not Kind.CLOCK or column.has_topic("run"):
        return False
    return bool(np.nanmedian(column.values) > DAY / 5 and np.nanmax(column.values) <= DAY)
