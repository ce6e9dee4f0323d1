"""Find the rows of a Slurm log that are job steps, such as 4000.batch.

A job step uses the allocation of its parent job, so it adds no demand. ``sacct`` lists job steps right below
their parent job. If an id is too wide for its column, ``sacct`` truncates the id and ends it with "+".

Shapes: J rows.
"""

import re
from collections.abc import Sequence

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from camac_dra.tables.columns import Column, Kind
from camac_dra.tables.slurm import is_sacct
from camac_dra.utils.errors import TraceError

_JOB = r"^\d[\w+\[\]%,-]*"  # 4000, array task 4000_7, component 4000+1 of a heterogeneous job
_NAMES = "(batch|extern|interactive)"
_STEP = rf"{_JOB}\.({_NAMES}|\d+(\+\d+)?|[\w+]*\+)$"
_NAMED_STEP = rf"{_JOB}\.{_NAMES}$"
_CUT_BEFORE_DOT = rf"{_JOB}\+$"
_BLANK_IN_STEPS = ("user", "uid", "group", "partition", "timelimit", "timelimitraw")
_EXTERN_DELAY = 5.0  # seconds by which the extern step may end after its job
_MANY_BATCHES = 0.2  # of the rows; fewer may be jobs that are called batch
_MANY_COPIES = 0.4  # of the cut ids; if each job has a batch step, half of the rows are copies
_ADVICE = "Run sacct with --allocations or --parsable2"


def find_job_steps(name: str, columns: Sequence[Column]) -> np.ndarray:
    """Return a mask (J,) of the rows that are Slurm job steps, such as 4000.batch, rather than jobs.

    Raises:
        TraceError: the log lists job steps without their parent jobs, or its ids are so truncated that job
            steps cannot be told from jobs.
    """
    steps = np.zeros(len(columns[0].codes), bool)
    ids = [column for column in columns if _holds_slurm_ids(column)]
    for column in columns:
        if column in ids:
            steps |= _matches(column, _STEP)
        elif column.has_topic("code") and column.distinct > 0.5 * len(steps):
            steps |= _steps_of_listed_jobs(column)
    if not ids:
        return steps | _steps_without_ids(name, columns)
    if steps[ids[0].codes >= 0].all():
        _check_one_row_per_job(name, ids[0])
        return np.zeros_like(steps)
    cut = np.all([_matches(column, _CUT_BEFORE_DOT) for column in ids], axis=0)
    return _add_truncated_steps(name, columns, ids[0], steps, cut) if cut.any() else steps


def _matches(column: Column, pattern: str) -> np.ndarray:
    """Return a mask (J,) of the rows whose cell matches a pattern."""
    found = pc.match_substring_regex(column.texts.cast(pa.string()), pattern)
    return np.append(found.to_numpy(zero_copy_only=False), False)[column.codes]


def _holds_slurm_ids(column: Column) -> bool:
    named = re.fullmatch(r"(?i)JobID(Raw)?", column.name) is not None
    return named or (column.has_topic("code") and bool(_matches(column, _NAMED_STEP).any()))


def _steps_of_listed_jobs(column: Column) -> np.ndarray:
    """Return a mask (J,) of the job steps, such as 4000.1, whose job, 4000, is also in ``column``."""
    jobs = pc.replace_substring_regex(column.texts, r"\.[^.]*$", "")
    listed = pc.is_in(jobs, column.texts).to_numpy(zero_copy_only=False)
    return _matches(column, _STEP) & np.append(listed, False)[column.codes]


def _steps_without_ids(name: str, columns: Sequence[Column]) -> np.ndarray:
    """Return a mask (J,) of the job steps in ``sacct`` output that has no JobID column.

    Job steps are recognized by their blank User and Partition fields, or by having no time limit and no wait.
    """
    fields = {column.name: column for column in columns if column.kind is not Kind.NOTHING}
    if is_sacct(fields):
        if blank := [fields[heading].codes < 0 for heading in ("User", "Partition") if heading in fields]:
            return np.all(blank, axis=0)
        if (limits := fields.get("Timelimit") or fields.get("TimelimitRaw")) and (limits.codes < 0).any():
            submit, start = (_seconds(fields.get(field), len(limits.codes)) for field in ("Submit", "Start"))
            return (limits.codes < 0) & ~(submit < start)
        if "JobName" in fields and _matches(fields["JobName"], "^(batch|extern)$").mean() >= _MANY_BATCHES:
            raise TraceError(
                f"{name}: jobs cannot be distinguished from job steps without a JobID column. Add that "
                "column, or run sacct with --allocations"
            )
    return np.zeros(len(columns[0].codes), bool)


def _check_one_row_per_job(name: str, ids: Column) -> None:
    """Raise `TraceError` if a Slurm log lists only job steps, such as 4000.batch, and not their parent jobs.

    In HTCondor, 4000.1 is a whole job, so a log is accepted if all of its ids could belong to whole jobs.
    """
    jobs = {text.partition(".")[0] for text in ids.texts.to_pylist()}
    if _matches(ids, _NAMED_STEP).any() and len(jobs) < ids.distinct:
        example = str(ids.texts[0])
        raise TraceError(
            f"{name}: lists only job steps, such as {example!r}, and not the jobs themselves. {_ADVICE}"
        )


def _add_truncated_steps(
    name: str, columns: Sequence[Column], ids: Column, steps: np.ndarray, cut: np.ndarray
) -> np.ndarray:
    """Add to the known ``steps`` (J,) those among the rows whose id is ``cut`` (J,) before its dot."""
    fields = {column.name.casefold(): column for column in columns if column.kind is not Kind.NOTHING}
    if "jobname" in fields:
        steps = steps | (cut & _matches(fields["jobname"], f"^{_NAMES}$"))
    for column in (fields[field] for field in _BLANK_IN_STEPS if field in fields):
        if (column.codes[steps] < 0).all():
            return steps | (cut & (column.codes < 0))
    steps, copies, unclear = _classify_by_times(fields, ids, steps, cut)
    if not steps.any() and copies.sum() < _MANY_COPIES * cut.sum():
        return steps  # a log of allocations only
    if unclear.any() or not steps.any():
        example = str(ids.texts[int(ids.codes[(unclear | copies).argmax()])])
        raise TraceError(
            f"{name}: column {ids.name} is truncated, for example {example!r}. Without the full IDs, jobs "
            f"cannot be distinguished from job steps. {_ADVICE}"
        )
    return steps | copies


def _classify_by_times(
    fields: dict[str, Column], ids: Column, steps: np.ndarray, cut: np.ndarray
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return masks (J,) of job steps, of rows with the times of the job above, and of unclear rows.

    A job step runs within the job above it, and starts as soon as it is submitted. A row with that job's
    start and end could be either a step or a job.
    """
    submit, start, end = (_seconds(fields.get(field), len(cut)) for field in ("submit", "start", "end"))
    if "end" not in fields:
        end = np.nan_to_num(start) + _seconds(fields.get("elapsed"), len(cut))
    never_ran = np.isnan(start) & ("start" in fields)
    texts = np.array([*ids.texts.to_pylist(), ""], object)[ids.codes]
    steps = steps.copy()
    copies = np.zeros_like(steps)
    unclear = np.zeros_like(steps)
    job = 0
    for row in np.flatnonzero(~steps):
        same_id = row > job and cut[row] and texts[job].startswith(texts[row][:-1])
        outside = never_ran[row] or start[row] < start[job] or start[row] > end[job]
        if not same_id or outside or submit[row] < start[row]:
            job = int(row)
        elif not cut[job] or (submit[row] > submit[job] and ("_" in texts[row] or start[row] == start[job])):
            steps[row] = True  # the tasks of an array would have been submitted together
        elif not (start[row] > start[job] or abs(end[row] - end[job]) > _EXTERN_DELAY):
            copies[row] = True
        else:
            unclear[row] = True
            job = int(row)
    return steps, copies, unclear


def _seconds(column: Column | None, rows: int) -> np.ndarray:
    """Return a column's times or durations in seconds (J,); all NaN if the column is missing or empty."""
    return column.rows() if column is not None and len(column.values) else np.full(rows, np.nan)
