"""Determine what a table's rows represent, and choose a suitable grid of time steps for them.

A row may be one of the following:

- a time step, if the rows are evenly spaced;
- a reading, which measures a level such as the number of GPUs in use;
- an event, such as one request;
- a job, which occupies resources from its start to its end;
- a session, which consumes an amount over a period, such as one charge of an electric car.

Shapes: J rows, T steps, N agents, R resources.
"""

import re

import numpy as np
import pandas as pd

from camac_dra.apps.planning.demand.inference.durations import are_held, names_held_units, unit_doubt
from camac_dra.apps.planning.demand.inference.roles import Roles
from camac_dra.apps.planning.demand.inference.units import adds_up
from camac_dra.apps.planning.demand.rows.clock_changes import remove_clock_shifts
from camac_dra.apps.planning.demand.rows.selection import Rows, held_until_changed
from camac_dra.apps.planning.demand.step_length import StepChoice, set_step
from camac_dra.tables.cells.headings import is_submission, unit_of_time, unit_time
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.cells.timestamps import DAY
from camac_dra.tables.columns import Column, Kind
from camac_dra.tables.inference.evidence import combined, pairs
from camac_dra.tables.inference.steps import LASTING, Form, Grid, find_grid, numbered_months
from camac_dra.tables.table import MAX_DROPPED, Table, count_rows
from camac_dra.utils import shell
from camac_dra.utils.errors import TraceError

_MIN_HELD_STEPS = 0.1  # rows without a size are jobs only if they last more than this share of a step
_MAX_SUBSTEPS = 12  # a step is split into at most this many for jobs shorter than a step
_INSTANT = 1e-4  # of a step, over which an amount without a duration is spread
_OVERDUE = 3  # times the longest duration, after which a row without an end is unlikely to be running
_MAX_STRAYS = 5  # overdue rows that may still be exceptions
_JOB_ID = r"(?i)job[ _.-]?(\w*id|n[or]\b|num|name|code|key|ref)|(\b|_)job$"
_MIN_STRETCH = 3  # successive rows that each occur twice
_MIN_SORTED_STRETCH = 20  # if the copies are neighbours, as the tasks of an array are
_MIN_AT_CUT = 5  # repeated job IDs; jobs with two tasks would be spread over the whole log
_MAX_CUT_SHARE = 0.25  # of the log's period
_MIN_STRETCH_SHARE = 0.9  # of the rows that occur twice; by chance, few of them lie in such stretches
_YEAR = 365 * DAY
_MAX_YEARS = 2  # of plain times in seconds; more suggests milliseconds
_ONE_STEP = 0.1  # relative tolerance for a period of one step, such as 00:00 to 00:14


def steps_of(rows: Rows, roles: Roles, choice: StepChoice, table: Table) -> Grid:
    """Choose the grid of time steps for a table.

    The returned grid also records whether the rows represent jobs, events or another kind of record.

    Raises:
        TraceError: the requested step length does not suit the rows.
    """
    notes = table.notes
    is_format_unit = table.roles and roles.unit == 1.0  # its seconds were turned into dates
    if roles.unit and not is_format_unit and (table.runtime or {*rows.end} <= {*roles.when.end}):
        raise TraceError(
            f"{table.name}: --time: a unit applies only to plain numbers, but {','.join(roles.when.names)!r} "
            "contains dates or times of day. Remove the prefix"
        )
    grid = _infer_grid(rows, roles, table)
    _set_form(grid, rows, roles, choice, table)
    set_step(grid, rows, choice, roles, notes)
    if grid.form is Form.SPREAD:
        _spread(grid, rows, notes)
    if grid.form in LASTING:
        operands = [name for formula in rows.end for name in re.split(" [-/] ", formula)]  # End - Start
        for name in (*rows.end, *operands, *roles.when.began):
            roles.unused.pop(name, None)
    if grid.form is Form.STEPS and (between := grid.places(rows.times) % 1.0 > 2e-3).any():
        notes.append(f"{count_rows(between, 'falls', 'fall')} between two steps: counted in the earlier one.")
    if _lack_runtimes(grid, rows, roles, table):
        option = shell.quote(f"sum:{','.join(one.name for one in roles.amounts)}")
        table.doubt(
            "the rows seem to be jobs, but no column gives their runtime or end, so the capacity cannot be "
            "computed. Add or correct one: END, as in --time START,END, must follow START in nearly all "
            f"rows. If the amounts are used up, pass --amount {option}"
        )
    return grid


def _lack_runtimes(grid: Grid, rows: Rows, roles: Roles, table: Table) -> bool:
    """Return whether the rows request units such as GPUs, without saying for how long."""
    if roles.how or rows.counted or grid.form in LASTING:
        return roles.how == "held" and rows.durations is None
    ids = [one for one in table.columns if re.search(_JOB_ID, one.name)]
    is_log = any(one.distinct > len(one.codes) / 2 for one in ids)
    submitted = is_submission(roles.when.names[0])
    if not names_held_units(roles):
        used_up = roles.counts_rows or any(adds_up(one.name) for one in roles.amounts)
        return is_log and (submitted or not used_up) and rows.durations is None and are_held(roles)
    begin = roles.when.has_topic("start") and not roles.readings
    return grid.form is Form.EVENTS or ((is_log or begin or submitted) and rows.durations is None)


def _is_joined_index(column: Column) -> bool:
    """Return whether a column numbers the rows from 0, and starts anew with each joined export."""
    numbers = column.rows() if column.kind is Kind.NUMBER else np.ones(1)
    restarts = numbers[1:][np.diff(numbers) != 1.0]
    return numbers[0] == 0.0 and 0 < len(restarts) <= _MIN_STRETCH and not restarts.any()


def doubt_overlap(rows: Rows, grid: Grid, number: np.ndarray, table: Table) -> None:
    """Add a doubt if rows count twice, as where joined exports overlap. ``number`` (T, N, R) counts the rows.

    Identical rows may also be tasks or separate requests. So they must fill stretches of time, or repeat a
    whole step or an otherwise unique job ID: in a distant row, or only around one time.
    """
    if grid.form is Form.LEVELS or (grid.form is Form.STEPS and number.max() <= 1):
        return
    rows = rows.only((rows.amounts > 0.0).any(axis=1) & (rows.durations != 0.0))
    contents = table.columns[1:] if _is_joined_index(table.columns[0]) else table.columns
    cells = combined(*(one.codes[rows.index] for one in contents))
    first, copies = np.unique(cells, return_index=True, return_counts=True)[1:]
    stretch = pd.Series(np.cumsum(np.diff(rows.times, prepend=0.0) != 0.0))  # of rows with one time
    copies[stretch.groupby(cells).nunique() > 2] = 2  # a row in three or more exports
    if grid.form is Form.STEPS:  # an hour that daylight saving repeats counts once
        copies[number.max(axis=(1, 2))[grid.places(rows.times[first]).astype(int)] <= 1] = 1
    if 2 not in copies:
        return
    original, copy = np.flatnonzero(cells == (copies == 2).argmax())[:2]
    is_apart = np.ptp(rows.times[original:copy]) > 0.0  # tasks are listed together
    repeats = rows.times[first[copies == 2]]
    is_at_cut = len(repeats) >= _MIN_AT_CUT and np.ptp(repeats) < _MAX_CUT_SHARE * np.ptp(rows.times)
    keys = [one.codes[rows.index] for one in table.columns if re.search(_JOB_ID, one.name)]
    keys = keys if is_apart or is_at_cut else []
    if grid.form is Form.STEPS and (copies[rows.times[first] == rows.times[copy]] == 2).all():
        keys = [combined(pd.factorize(rows.times)[0], rows.series())] * (len(np.unique(rows.amounts)) > 1)
    is_twice = copies[np.argsort(rows.times[first], kind="stable")] == 2
    stretches = np.bincount(np.cumsum(~is_twice)[is_twice])
    shortest = _MIN_STRETCH if is_apart else np.inf if is_twice.all() else _MIN_SORTED_STRETCH
    in_stretches = stretches[stretches >= shortest].sum() > _MIN_STRETCH_SHARE * is_twice.sum()
    if in_stretches or (copies.max() == 2 and len(first) in map(pairs, keys)):
        earlier, later = (table.place_of(int(table.lines[rows.index[row]])) for row in (original, copy))
        table.doubt(
            f"{later} repeats {earlier}, as if joined exports overlap ({is_twice.sum():,} in all). Remove "
            "the repeats or, if they are separate demand, add a column of row numbers"
        )


def _set_form(grid: Grid, rows: Rows, roles: Roles, choice: StepChoice, table: Table) -> None:
    """Revise ``grid.form``, a guess from the rows' times alone, by their amounts and durations."""
    used_up = rows.counted or any(
        column.has_topic("consumed") and not column.has_topic("gauge") for column in roles.amounts
    )
    grid.readings = grid.form is Form.LEVELS or roles.how == "mean" or rows.counted
    if roles.how == "mean":
        grid.form = Form.LEVELS
    elif grid.form is Form.LEVELS and (used_up or roles.how or rows.jobs):
        grid.form = Form.EVENTS
    states = rows.durations is None and not roles.how and not any(adds_up(one.name) for one in roles.amounts)
    if states and (durations := held_until_changed(rows)) is not None:
        table.notes.append("Rows record changes: each amount holds until the next row.")
        grid.form = Form.JOBS
        rows.durations = np.minimum(durations, rows.times.max() + grid.step - rows.times)
    elif rows.durations is not None and grid.form is not Form.LEVELS:
        if are_held(roles) and not rows.sessions:
            _treat_as_jobs(grid, rows, roles, table, however_short=choice.made)
        elif _are_spread(grid, rows):
            grid.form = Form.SPREAD


def _infer_grid(rows: Rows, roles: Roles, table: Table) -> Grid:
    """Return the grid of steps, and adjust the rows' times for daylight saving and uneven months."""
    dates = roles.when.dates
    submitted = rows.durations is not None and is_submission(roles.when.names[0])  # jobs keep exact times
    months = None
    if dates and (months := numbered_months(rows.times, rows.series())) is not None:
        table.notes.append("Each month is one step, and the steps are numbered.")
        rows.times = months - months.min()
        rows.durations = None
        dates = False
    elif dates and not submitted and (steady := remove_clock_shifts(rows.times)) is not None:
        table.notes.append("Clocks changed for daylight saving: times are shifted to keep the steps even.")
        rows.times = steady
    readings = roles.how == "mean" or (roles.readings and roles.how != "held")
    grid = find_grid(rows.times, rows.series(), dates=dates, unit=roles.when.unit, readings=readings)
    if months is not None:
        if grid.form is not Form.STEPS:  # sparse month numbers must not be taken for seconds
            grid = Grid(Form.STEPS, 0.0, 1.0, dates=False, seconds=None)
        grid.first_month = np.datetime64(int(months.min()), "M")
    if grid.seconds and not (dates or roles.when.note or unit_of_time(roles.when.names[0], 0.0)):
        name = roles.when.names[0]
        if _YEAR / 60.0 < np.ptp(rows.times) < _MAX_YEARS * _YEAR:  # as minutes, they would span years
            table.notes.append(f"{name!r} has no time unit, and only seconds fit its range.")
        else:
            table.doubt(unit_doubt(name, [name, *(roles.when.end if roles.ends else ())]))
    if roles.when.unit_is_named:
        grid.seconds = grid.seconds or grid.step * roles.when.unit
    return grid


def _treat_as_jobs(grid: Grid, rows: Rows, roles: Roles, table: Table, *, however_short: bool) -> None:
    """Mark the rows as jobs that occupy resources for their duration, if their durations justify it.

    Unless the user passed ``--amount held:...``, rows are no jobs if each lasts one step, or if they are very
    short and state no size. With ``however_short``, only a typical duration of 0 is very short.
    """
    durations = np.zeros(0) if rows.durations is None else rows.durations
    steps = durations[np.isfinite(durations)] / grid.step
    if not steps.any():
        return
    one_step = grid.form is Form.STEPS and np.isclose(steps, 1.0, atol=0.05).mean() > 0.98
    one_step = one_step and not is_submission(roles.when.names[0])
    counted = roles.amounts[0].distinct == 1 and not roles.amounts[0].has_topic("held")
    short = counted and np.median(steps) <= (0.0 if however_short else _MIN_HELD_STEPS)
    if roles.how == "held" or not (one_step or short):
        if grid.form is Form.STEPS and np.median(steps) > 0:
            grid.divide(int(np.clip(np.ceil(1.0 / np.median(steps) - 1e-6), 1, _MAX_SUBSTEPS)))
        grid.form = Form.JOBS
        rows.durations = _resolve_open_ends(rows, durations, grid.step, roles, table)
        _divide_by_runtime(rows, roles, rows.durations * roles.when.unit, table.notes)


def _divide_by_runtime(rows: Rows, roles: Roles, seconds: np.ndarray, notes: list[str]) -> None:
    """Convert amounts such as GPU-hours to GPUs, by dividing them by the runtimes ``seconds`` (J,)."""
    for place, column in enumerate(roles.amounts):
        if (held := unit_time(column.name)) is not None:
            rows.amounts[:, place] *= held[1] / np.where(seconds > 0.0, seconds, np.inf)
            notes.append(
                f"{column.name!r} is divided by each job's runtime to get the job's number of {held[0]}."
            )


def _are_spread(grid: Grid, rows: Rows) -> bool:
    """Return whether each row's consumption should be spread over the time from its start to its end."""
    steps = np.zeros(0) if rows.durations is None else rows.durations / grid.step
    known = steps[np.isfinite(steps)]
    if rows.counted or (rows.sessions and not (len(known) and np.median(known) > 0.0)):
        return False
    if grid.form is not Form.STEPS:
        return True
    return bool((steps > 1.05).any() or (rows.sessions and np.median(known) < 1.0 - _ONE_STEP))


def _spread(grid: Grid, rows: Rows, notes: list[str]) -> None:
    """Spread the amount in each row, such as kWh, evenly over the time between the row's start and end."""
    steps = np.zeros(0) if rows.durations is None else rows.durations / grid.step
    if (unknown := ~np.isfinite(steps)).any():
        notes.append(f"{count_rows(unknown)} no usable end in {abridge(rows.end)}: counted at the start.")
    steps = np.nan_to_num(steps, posinf=0.0).clip(_INSTANT)
    rows.durations = steps * grid.step
    rows.amounts = rows.amounts / steps[:, None]


def _resolve_open_ends(
    rows: Rows, durations: np.ndarray, step: float, roles: Roles, table: Table
) -> np.ndarray:
    """Return each job's duration (J,). A job without an end runs until the table ends.

    All such jobs are unusable if most would then run much longer than any finished job. A few overdue jobs
    are unusable only if they would change the demand, and the user has not said that jobs hold their units.
    """
    unknown = np.isnan(durations)
    table.count_unknown_loss(f"{count_rows(unknown)} no usable duration in {abridge(rows.end)}", unknown)
    running = np.isinf(durations)
    filled = np.where(running, rows.times.max() + step - rows.times, np.nan_to_num(durations))
    overdue = running & (filled > _OVERDUE * durations[np.isfinite(durations)].max())
    work = filled * np.nansum(rows.amounts, axis=1)
    remedy = "pass --amount held:COLUMN"
    if overdue.sum() > max(_MAX_STRAYS, running.sum() / 2):
        overdue, remedy = running, "enter the time of the export as their end"
    elif roles.how == "held" or 100.0 * work[overdue].sum() <= MAX_DROPPED * work.sum():
        overdue[:] = False
    if overdue.any():
        problem = f"{count_rows(overdue)} no usable end in {abridge(map(repr, rows.end), ' and ')}"
        table.notes.append(f"{problem}: left out.")
        table.losses[f"{problem} (if they still run, {remedy})"] = work[overdue].sum() / (work.sum() or 1.0)
    for affected, description in (
        (running & ~overdue, "no end yet: such jobs are assumed to run until the table ends"),
        (durations == 0.0, "no runtime, like a job that never started: such rows add no demand"),
        (unknown, "a missing or negative duration: such rows add no demand"),
    ):
        if affected.any():
            table.notes.append(f"{count_rows(affected)} {description}.")
    return np.where(overdue, 0.0, filled)
