"""Read the fields of a ``sacct`` export as sacct(1) defines them, instead of inferring their roles.

Shapes: J rows.
"""

import re
from dataclasses import replace

import numpy as np
import pandas as pd

from camac_dra.apps.planning.demand.inference.durations import in_seconds
from camac_dra.apps.planning.demand.inference.sums import is_multiple
from camac_dra.tables.columns import Column, Kind, numeric_column
from camac_dra.tables.inference.time_columns import number_as_date
from camac_dra.tables.io.sacct import count_gpus
from camac_dra.tables.options import NONE, ROWS, Columns
from camac_dra.tables.table import Table
from camac_dra.utils.errors import TraceError

# In order of preference. A job holds its allocation, which may be a whole node for a request of one CPU.
_ALLOCATED_CPUS = ("AllocTRES cpu", "AllocCPUS", "NCPUS")
_REQUESTED_CPUS = ("ReqTRES cpu", "ReqCPUS")
_MEMORY = ("AllocTRES mem", "ReqTRES mem", "ReqMem")
_NODES = ("AllocNodes", "NNodes", "ReqNodes")
_GPUS = (
    "AllocTRES gres/gpu",
    "AllocTRES gres/gpu:.+",
    "ReqTRES gres/gpu",
    "ReqTRES gres/gpu:.+",
    r"\w*GPUs?",
    "AllocGRES gpu",
    "ReqGRES gpu",
)
_MAX_OVERRUN = 2.0  # times the time limit, beyond which a derived runtime is not credible


def with_sacct_roles(table: Table, columns: Columns) -> Table:
    """Return a table with one row per run of a job, its runtimes, and defaults for the time and amounts.

    Raises:
        TraceError: the runtimes would be wrong.
    """
    table = _with_gres_counted(table, columns)
    if columns.amount == ROWS or (runtime := _runtime(table)) is None or not runtime.values.any():
        return table
    ran = runtime.rows() != 0.0
    repeated = ran & _repeated_runs(table)
    for rows, what in ((~ran, "jobs that have not run"), (repeated, "runs that are listed again")):
        if rows.any():
            table.notes.append(f"Rows of {what} ({rows.sum():,} of {len(rows):,}) add no work: left out.")
    table = replace(table, runtime=runtime).only(ran & ~repeated)
    roles = {}
    if times := _find(table, "Submit", "Eligible", "Start"):
        roles["time"] = times[0].name
    cpus = _sizes(table, *_ALLOCATED_CPUS, *_REQUESTED_CPUS)
    amounts = cpus if columns.quota else _resources(table, cpus)  # a column holds the quotas of one resource
    if amounts and columns.resource in (None, NONE):
        roles["amount"] = "held:" + ",".join(one.name for one in amounts)
    return replace(table, roles=roles)


def _with_gres_counted(table: Table, columns: Columns) -> Table:
    """Replace the older fields with cells such as gpu:a100:2 by numbers of GPUs, unless others give those."""
    has_gpus = bool(_find(table, *_GPUS))
    selected = (columns.agent, columns.resource, columns.kind)
    kept = list[Column]()
    for column in table.columns:
        if column.name not in ("AllocGRES", "ReqGRES") or column.name in selected:
            kept.append(column)
        elif any(text.endswith("+") for text in column.names()):
            table.notes.append(f"{column.name!r} is truncated: left out. Export the jobs with --parsable2.")
        elif not has_gpus:
            gpus = column.rows(np.array([count_gpus(text) for text in column.names()], float))
            kept.append(numeric_column(f"{column.name} gpu", np.nan_to_num(gpus)))
    return replace(table, columns=kept)


def _resources(table: Table, cpus: list[Column]) -> list[Column]:
    """Return the GPUs, CPUs, memory and nodes. If the last three are proportional, one stands for all."""
    chosen = list[Column]()
    sizes = cpus + _sizes(table, *_MEMORY) + _sizes(table, *_NODES)
    for column in sorted(sizes, key=lambda one: len(one.name)):
        if not any(is_multiple(column.rows(), one.rows()) for one in chosen):
            chosen.append(column)
    return sorted(chosen + _sizes(table, *_GPUS), key=table.columns.index)


def _sizes(table: Table, *headings: str) -> list[Column]:
    """Return the preferred columns for a resource. Of those with equal values, the shortest heading wins."""
    sizes = {
        one: np.nan_to_num(one.rows()) * (one.unit or 1.0) for name in headings for one in _find(table, name)
    }
    equal = (
        [one for one in sizes if np.allclose(sizes[one], sizes[best])] for best in _find(table, *headings)
    )
    return list(dict.fromkeys(min(group, key=lambda one: len(one.name)) for group in equal))


def _find(table: Table, *headings: str) -> list[Column]:
    """Return the columns that match the earliest possible pattern and have a positive value."""
    filled = [one for one in table.columns if (one.values > 0.0).any()]
    matches = ([one for one in filled if re.fullmatch(name, one.name, re.IGNORECASE)] for name in headings)
    return next(filter(None, matches), [])


def _seconds(table: Table, heading: str) -> np.ndarray:
    """Return a field's durations in seconds (J,), with NaN where there are none."""
    found = _find(table, heading)
    return in_seconds(found[0], 1.0) if found else np.full(len(table.lines), np.nan)


def _times(table: Table, heading: str) -> np.ndarray:
    """Return a field's times in seconds since 1970 (J,), with NaN where there are none."""
    for column in _find(table, heading):
        if column.kind is Kind.TIME:
            table.doubt_date_order(column)
            return column.rows() - column.utc_offset
        if column.kind is Kind.NUMBER and (dated := number_as_date(column)):
            return dated.times
    return np.full(len(table.lines), np.nan)


def _runtime(table: Table) -> Column | None:
    """Return the seconds that each job had run at the time of the export, named after their source."""
    if elapsed := _find(table, "ElapsedRaw", "Elapsed"):  # unaffected by suspension and daylight saving
        return numeric_column(elapsed[0].name, in_seconds(elapsed[0], 1.0))
    submit, start, end = (_times(table, field) for field in ("Submit", "Start", "End"))
    if np.isnan(end - start).all():
        return _runtime_from_cpu_time(table)
    now = np.nanmax([submit, start, end])
    seconds = np.nan_to_num(end, nan=now) - start - np.nan_to_num(_seconds(table, "Suspended"))
    # A record stays open for ever if the database missed the job's end.
    seconds = np.where(np.isnan(end), np.fmin(seconds, _seconds(table, "Timelimit(Raw)?")), seconds)
    seconds[seconds < 0.0] = np.nan
    return numeric_column("End - Start", np.where(np.isnan(start), 0.0, seconds))


def _runtime_from_cpu_time(table: Table) -> Column | None:
    """Derive the runtimes from CPUTime, which is the elapsed time multiplied by the allocated CPUs."""
    times = _find(table, "CPUTimeRAW", "CPUTime")
    cpus = _find(table, *_ALLOCATED_CPUS, *_REQUESTED_CPUS)
    if not (times and cpus):
        return None
    name = f"{times[0].name} / {cpus[0].name}"
    seconds = in_seconds(times[0], 1.0) / np.fmax(cpus[0].rows(), 1.0)
    if not _find(table, *_ALLOCATED_CPUS):
        problem = f"{name} overstates the runtime of a job that got more CPUs than it requested"
        advice = "Add Elapsed and AllocTRES to sacct's --format"
        if (wrong := seconds > _MAX_OVERRUN * _seconds(table, "Timelimit(Raw)?")).any():
            place = table.place_of(int(table.lines[wrong.argmax()]))
            raise TraceError(f"{table.name}, {place}: {problem}, here far beyond its time limit. {advice}")
        table.notes.append(f"{problem}. {advice}.")
    return numeric_column(name, seconds)


def _repeated_runs(table: Table) -> np.ndarray:
    """Return a mask (J,) of the runs that a later row lists again, as joined exports do at their boundary."""
    fields = {one.name: one for one in table.columns}
    ids = fields.get("JobIDRaw") or fields.get("JobID")
    if ids is None or "Start" not in fields or any(name.endswith("+") for name in ids.names()):
        return np.zeros(len(table.lines), bool)
    key = {one.name: one.codes for one in (ids, fields["Start"], fields.get("Cluster")) if one}
    return pd.DataFrame(key).duplicated(keep="last").to_numpy() & (ids.codes >= 0)
