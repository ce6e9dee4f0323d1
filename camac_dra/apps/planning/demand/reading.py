"""Read a table into a `Demand`: parse it, infer the column roles, select rows and aggregate them into steps.

Tables often list a total as if it were another agent. The following rules prevent double counting. They
apply to resources as well as to agents.

- An agent whose demand is the sum of other agents' demand is dropped.
- An agent named ``Total`` sometimes leaves exactly one agent out of its sum, as when ``Total`` is ``North``
  plus ``South`` and the table also lists ``Online``. If ``Online`` never exceeds ``Total``, it is assumed to
  be counted within ``North`` and ``South`` already, and is dropped too.
- An agent whose demand is only roughly equal to the sum of all other agents' demand is kept, with a warning.

Shapes: J rows, T steps, N agents, R resources, A amount columns.
"""

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa

from camac_dra.apps.planning.demand.inference.agent_columns import names_agents
from camac_dra.apps.planning.demand.inference.roles import Roles, infer_roles
from camac_dra.apps.planning.demand.inference.sums import sums_among
from camac_dra.apps.planning.demand.inference.units import is_energy, units_of
from camac_dra.apps.planning.demand.row_forms import doubt_overlap, steps_of
from camac_dra.apps.planning.demand.rows.clock_changes import even_out_clock_changes
from camac_dra.apps.planning.demand.rows.jobs import job_log
from camac_dra.apps.planning.demand.rows.missing import fill_missing
from camac_dra.apps.planning.demand.rows.selection import ROUNDED_TOTAL, Rows, read_quota_column, usable_rows
from camac_dra.apps.planning.demand.sacct import with_sacct_roles
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.apps.planning.demand.step_length import StepChoice, with_step
from camac_dra.apps.planning.demand.summary import summary
from camac_dra.tables.cells.headings import has_topic, is_total_label, split_headings
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.columns import Column, Kind, are_different_metrics, joined, numeric_column
from camac_dra.tables.inference.evidence import combined
from camac_dra.tables.inference.steps import LASTING, MIN_STEPS, Form, Grid
from camac_dra.tables.inference.wide_layout import with_times_in_rows
from camac_dra.tables.io.files import first_readable, read_cells, similar_sheets
from camac_dra.tables.options import AGGREGATIONS, ROWS, Columns, RoleOverrides, day_first
from camac_dra.tables.slurm import is_sacct, truncation_warning
from camac_dra.tables.table import Table, count_rows
from camac_dra.utils import shell
from camac_dra.utils.errors import TraceError, refuse_doubts

_MAX_CELLS = 100_000_000  # of a trace in memory, 8 bytes each
_MAX_STEPS = 2_000_000  # that --step may lead to
_MAX_AGENTS = 100_000
_BLOCK = 2**14  # rows that are added up at a time, which keeps temporary arrays small
_TAIL = 0.1  # of the steps, that may come after the last row
_SEVERAL = 5  # agents needed to suspect that one is an approximate total
_NEAR = 0.15  # relative tolerance of such a total
_MAX_FILLED_STEPS = 5  # the longest gap between readings that is forward-filled, in steps


def read_demand(
    path: str | Path,
    columns: Columns | None = None,
    *,
    deadlines: Sequence[float] = (),
    ask: Callable[[str, str, str], Any] | None = None,
) -> Demand:
    """Read the demand from a table in any supported format and layout.

    Args:
        path: the table's file.
        columns: overrides for the column roles and the step length; the rest is inferred.
        deadlines: the times for which work can wait, in seconds. If the step length is ``auto``, a length
            that divides every deadline is chosen where possible.
        ask: takes a role and two values for its option that fit equally well, and returns the right one.

    Raises:
        TraceError: the file is not a table, or a cell or column is ambiguous. The message lists every
            doubt with its remedy.
    """
    columns = columns or Columns()
    demand = guess_demand(path, columns, deadlines)
    while ask is not None and demand.close:
        role, values = next(iter(demand.close.items()))
        columns = replace(columns, **{role: ask(role, *values)})
        demand = guess_demand(path, columns, deadlines)
    refuse_doubts(demand.doubts)
    return demand


def guess_demand(path: str | Path, columns: Columns, deadlines: Sequence[float] = ()) -> Demand:
    """Return the likeliest reading of a table, whatever its `Demand.doubts`."""
    choice = StepChoice.of(columns.step, deadlines)
    if columns.sheet:
        return _read(path, columns, choice, columns.sheet)
    hint = "Use --sheet NAME to select one of"
    return first_readable(Path(path), partial(_read, path, columns, choice), hint)


def _read_long_table(path: str | Path, columns: Columns) -> Table:
    """Read a table, unpivoting it if its headings are times."""
    cells = read_cells(Path(path), columns.sheet)
    order = day_first(columns)
    table = with_times_in_rows(Table.of(str(path), cells, columns.decimal, day_first=order), day_first=order)
    del cells
    pa.default_memory_pool().release_unused()  # the cells took more memory than all that follows
    return table


def _infer_checked_roles(table: Table, overrides: RoleOverrides) -> Roles:
    """Choose the columns' roles; raise `TraceError` for too many agents, or truncated ``sacct`` amounts."""
    if overrides.agent is None:
        _check_agents(
            table.name, [one for one in table.columns if one.kind is Kind.NAME and names_agents(one)]
        )
    try:
        roles = infer_roles(table, overrides)
    except TraceError:  # with row numbers as the time, the other columns still show their doubts
        order = numeric_column("row number", np.arange(len(table.lines), dtype=float))
        numbered = replace(table, columns=[order, *table.columns])
        with suppress(TraceError):
            usable_rows(infer_roles(numbered, replace(overrides, time=[order.name])), numbered)
        raise
    if table.cut_amounts and roles.counts_rows and not overrides.amounts:
        raise TraceError(f"{table.name}: {truncation_warning(table.cut_amounts[0])}")
    return roles


def _read(path: str | Path, columns: Columns, choice: StepChoice, sheet: str | None) -> Demand:
    table = _read_long_table(path, replace(columns, sheet=sheet))
    if not columns.sheet and (sheets := similar_sheets(Path(path), table.in_file)):
        table.doubt(f"the sheets {abridge(sheets)} have the same columns. Pass --sheet NAME, or join them")
    try:
        return _demand_in(table, columns, choice)
    except TraceError as error:
        table.check_losses(columns.max_dropped)
        raise TraceError("\n".join(dict.fromkeys([*table.doubts, str(error)]))) from None


def _demand_in(table: Table, columns: Columns, choice: StepChoice) -> Demand:
    if is_sacct(table.in_file):
        table = with_sacct_roles(table, columns)
    overrides = RoleOverrides.of(table, columns)
    roles = _infer_checked_roles(table, overrides)
    quotas, parts = _apply_kind_and_quota(roles, table, overrides)
    roles.sessions = choice.made and _are_sessions(roles, overrides)
    rows = usable_rows(roles, table)
    grid = steps_of(rows, roles, choice, table)
    agents, resources, places = _index_cells(roles, rows)
    if grid.form is Form.JOBS and not overrides.amounts:
        _offer_row_count(roles, table, rows.end)
    _doubt_close_calls(roles, table, resources)
    shape = _count_steps(grid, rows), len(agents), len(resources)
    _check_shape(table.name, shape, roles, stepped=choice.seconds is not None and grid.form is not Form.STEPS)
    amounts, number = _aggregate(grid, rows, places, shape)
    all_names = agents, resources
    wide = roles.agent is None and len(roles.amounts) > 1 and not (rows.counted or rows.written_on_change)
    if wide and roles.resource is None and roles.how != "sum" and grid.form in (Form.STEPS, Form.LEVELS):
        fill_missing(grid, amounts, number, table)
    agents, amounts = _drop_totals(agents, amounts, table.notes)
    if roles.resource is not None:
        resources, amounts = _drop_totals(resources, amounts.swapaxes(1, 2), table.notes)
        amounts = amounts.swapaxes(1, 2)
    times = grid.times(len(amounts))
    if grid.dates and roles.when.local and grid.form is Form.STEPS:
        table.notes += even_out_clock_changes(times, grid.seconds, number, amounts)
    doubt_overlap(rows, grid, number, table)
    table.notes += _row_count_notes(grid, number) + _truncation_notes(grid, rows, len(times))
    if ignored := [repr(name) for name in overrides.time if name in roles.unused]:
        table.notes.append(
            f"--time: {abridge(ignored)} is not used: it is neither a time of day nor a usable end time."
        )
    if not amounts.any():
        names = abridge(repr(one.name) for one in roles.amounts)
        raise TraceError(
            f"{table.name}: the table has no demand, because no value in {names} is above 0. Select another "
            "column with --amount COLUMN"
        )
    gaps = grid.gaps(number.sum(axis=(1, 2)) == 0, amounts.sum(axis=(1, 2)))
    demand = Demand(times, amounts, agents, resources, grid.seconds, [], parts, roles.close, gaps, quotas)
    demand.first_month = grid.first_month
    demand.utc_offset = roles.when.utc_offset if grid.dates and not roles.when.local else None
    demand.time_columns = roles.when.names
    demand.units = units_of(resources, roles, grid.form, metered=rows.counted)
    demand.own_step = grid.own_seconds
    demand.irregular = grid.form is not Form.STEPS
    demand.sessions = grid.form is Form.SPREAD and rows.sessions and grid.seconds is not None
    if grid.form is Form.JOBS and rows.end:
        demand.jobs = job_log(rows, _remap_indices(places, all_names, demand), roles.when.unit, grid.step)
        roles.unused.pop(rows.limit_column or "", None)
    if choice.seconds is not None:
        demand = with_step(demand, choice.seconds, table.notes)
    demand.notes = [
        *summary(demand, roles, grid.form, rows.end if grid.form in LASTING else ()),
        *table.notes,
    ]
    table.check_losses(columns.max_dropped)
    demand.doubts = table.doubts
    return demand


def _doubt_close_calls(roles: Roles, table: Table, resources: Sequence[str]) -> None:
    """Add a doubt for each role whose runner-up gives another demand.

    Another agent or resource column only groups the same demand differently. Nor do other columns matter if
    each is a resource of its own, or if only the chosen ones are named as demand.
    """
    best, other = ({*option.split(",")} for option in roles.close.get("amount", ("", "")))
    are_columns = not any(name == ROWS or name.partition(":")[0] in AGGREGATIONS for name in best | other)
    is_named = best < other and all(has_topic(name, "core") == (name in best) for name in other)
    is_clear = are_columns and (is_named or (roles.resource is None and len(resources) > 1))
    for role, values in roles.close.items():
        if role == "time" or (role == "amount" and not is_clear):
            options = " or ".join(f"--{role} {shell.quote(value)}" for value in values)
            table.doubt(f"the {role} is ambiguous. Pass {options}")


def _are_sessions(roles: Roles, overrides: RoleOverrides) -> bool:
    """Return whether each row may record energy used over a period, such as one charge of an electric car.

    Such a row is called a session. Two timestamps in a row are not enough to identify one. In a meter
    reading, for example, the second timestamp may be the time at which the data was downloaded.
    """
    energy = all(map(is_energy, roles.amounts))
    ends = roles.ends or any(has_topic(name, "end") for name in roles.when.end)
    used_up = not overrides.how or (overrides.how == "sum" and roles.ends)
    return energy and used_up and (ends or roles.when.has_topic("start") or not roles.readings)


def _remap_indices(
    cells: Sequence[tuple[Any, Any]], names: tuple[list[str], list[str]], demand: Demand
) -> list[tuple[np.ndarray, np.ndarray]]:
    """Renumber each amount column's (agent, resource) indices from ``names`` to those of ``demand``.

    ``names`` still includes the totals. An agent or resource that was dropped gets the index -1.
    """
    agents = pd.Index(demand.agents).get_indexer(pd.Index(names[0]))
    resources = pd.Index(demand.resources).get_indexer(pd.Index(names[1]))
    return [(agents[agent], resources[resource]) for agent, resource in cells]


def _offer_row_count(roles: Roles, table: Table, end: Sequence[str]) -> None:
    """Offer ``--amount rows`` beside ``held:rows``, if rows may have an end but have no clear amount."""
    unnamed = (
        end and end == roles.when.end and not (roles.ends or any(has_topic(name, "end") for name in end))
    )
    if unnamed and all(one.name != roles.amounts[0].name for one in table.columns):
        roles.close["amount"] = f"held:{ROWS}", ROWS
    elif roles.close.get("amount", ("",))[0] == ROWS:
        roles.close["amount"] = f"held:{ROWS}", roles.close["amount"][1]


def _apply_kind_and_quota(
    roles: Roles, table: Table, overrides: RoleOverrides
) -> tuple[dict[str, dict[str, float]], dict[str, tuple[str, str]]]:
    """Split each team into one agent per ``--kind`` of work, such as "maps / batch", and read ``--quotas``.

    Return the quotas, and the (team, kind of work) of each new agent.
    """
    kind = table.column(overrides.kind) if overrides.kind else None
    parts = dict[str, tuple[str, str]]()
    if kind is not None:
        roles.unused.pop(kind.name, None)
        roles.agent = roles.agent or kind
    quotas = read_quota_column(roles, table, table.column(overrides.quota)) if overrides.quota else {}
    if roles.agent is not None and kind is not None and roles.agent is not kind:
        roles.agent, parts = joined(roles.agent, kind)
    _check_agents(table.name, [roles.agent] if roles.agent else [])
    return quotas, parts


def _check_agents(name: str, columns: Sequence[Column]) -> None:
    """Raise `TraceError` if every candidate agent column has too many distinct names."""
    if columns and all(column.distinct > _MAX_AGENTS for column in columns):
        raise TraceError(
            f"{name}: has too many agents. The agent column {columns[0].name!r} has "
            f"{columns[0].distinct:,} different names, but the limit is {_MAX_AGENTS:,} agents. Select "
            "another column with --agent COLUMN, or pass --agent none"
        )


def _check_shape(name: str, shape: tuple[int, int, int], roles: Roles, *, stepped: bool) -> None:
    """Raise `TraceError` if the demand has too few steps or is too large. ``stepped`` means ``--step``."""
    if shape[0] < MIN_STEPS:
        columns = abridge(map(repr, roles.when.names), " and ")
        advice = (
            "Select another time column with --time COLUMN. If each row is one time step, add a column of "
            "row numbers to use as the time"
        )
        advice = "Try a shorter --step" if stepped else advice
        raise TraceError(
            f"{name}: needs at least {MIN_STEPS} time steps, but has only {shape[0]} (time columns: "
            f"{columns}). {advice}"
        )
    if math.prod(shape) > _MAX_CELLS:
        size = " x ".join(f"{one:,}" for one in shape)
        advice = "Use --agent COLUMN to select a column with fewer agents, or pass --agent none"
        raise TraceError(
            f"{name}: the demand is too large. It has {size} values (steps x agents x resources), but the "
            f"limit is {_MAX_CELLS:,}. {'Try a longer --step' if stepped else advice}"
        )
    if stepped and shape[0] > _MAX_STEPS:
        raise TraceError(
            f"--step: would produce {shape[0]:,} steps, but the limit is {_MAX_STEPS:,}. Try a longer step"
        )


def _index_cells(roles: Roles, rows: Rows) -> tuple[list[str], list[str], list[tuple[Any, Any]]]:
    """Return the agent names, the resource names, and each amount column's pair of indices into them.

    An index is an array (J,) if it varies from row to row, and otherwise an integer.
    """
    names = [column.name for column in roles.amounts]
    if roles.agent is None and roles.resource is None:
        agents, resources, places = split_headings(names)
        if len(resources) == 1 and are_different_metrics(roles.amounts):
            return ["all"], names, [(0, n) for n in range(len(names))]
        return agents, resources, places
    agent, agents = _sorted_names(roles.agent, rows.agent) if roles.agent else (rows.agent, ["all"])
    if roles.resource is None:
        return agents, names, [(agent, n) for n in range(len(names))]
    resource, resources = _sorted_names(roles.resource, rows.resource)
    return agents, resources, [(agent, resource)]


def _sorted_names(column: Column, codes: np.ndarray) -> tuple[np.ndarray, list[str]]:
    """Return each row's index (J,) among the sorted names that occur, and those names."""
    alike, names = pd.factorize(np.array(column.names(), object))  # 12 and 12.0 are one name
    left = np.unique(alike[pd.unique(codes)])
    order = sorted(range(len(left)), key=lambda place: names[left[place]].casefold())
    rank = np.zeros(len(names), np.int32)
    rank[left[order]] = np.arange(len(left))
    return rank[alike][codes], [names[left[place]] for place in order]


def _count_steps(grid: Grid, rows: Rows) -> int:
    """Return the trace's number of steps. It includes the last rows' durations if they add only a few."""
    places = grid.places(rows.times)
    count = int(places.max()) + 1
    if grid.form in LASTING and rows.durations is not None:
        held = int(np.ceil((places + rows.durations / grid.step).max() - 1e-3))
        return max(count, held) if held <= count * (1 + _TAIL) else count
    return count


def _aggregate(
    grid: Grid, rows: Rows, cells: Sequence[tuple[Any, Any]], shape: tuple[int, int, int]
) -> tuple[np.ndarray, np.ndarray]:
    """Return the demand (T, N, R), and the number of rows (T, N, R) that contributed to each entry."""
    amounts = np.zeros(shape)
    number = np.zeros(shape, np.int32)
    place = grid.places(rows.times)

    def add(total: np.ndarray, at: np.ndarray, values: np.ndarray) -> None:
        """Add each row's ``values`` (J, A) to ``total`` in its step ``at`` (J,), if that step exists."""
        for start, (column, indices) in product(range(0, len(at), _BLOCK), enumerate(cells)):
            block = slice(start, start + _BLOCK)
            agent, resource = (np.broadcast_to(index, at.shape)[block] for index in indices)
            cell = (at[block].astype(np.int64) * shape[1] + agent) * shape[2] + resource
            here = np.isfinite(rows.amounts[block, column]) & (at[block] < shape[0])
            np.add.at(total.reshape(-1), cell[here], values[block, column][here].astype(total.dtype))

    if rows.durations is None or grid.form not in LASTING:
        add(amounts, place, rows.amounts)
        counts = np.ones(rows.amounts.shape, bool)
        if grid.form is Form.LEVELS:  # parts of an agent that are read at the same time add up
            counts[pd.Series(combined(pd.factorize(rows.times)[0], rows.series())).duplicated()] = False
        add(number, place, counts)
        if grid.form is Form.LEVELS:
            amounts = _mean_readings(
                amounts, number, len(amounts) if rows.written_on_change else _MAX_FILLED_STEPS
            )
        return amounts, number
    for at, sign in ((place, 1.0), (place + rows.durations / grid.step, -1.0)):
        part = (at % 1.0)[:, None]
        add(amounts, at, sign * (1.0 - part) * rows.amounts)
        add(amounts, at + 1.0, sign * part * rows.amounts)
    np.cumsum(amounts, axis=0, out=amounts)
    return amounts.clip(0.0).round(9), number


def _mean_readings(amounts: np.ndarray, number: np.ndarray, steps: int) -> np.ndarray:
    """Return the mean measurements (T, N, R). The previous mean fills gaps of up to ``steps`` steps."""
    place = np.arange(len(amounts), dtype=np.int32).reshape(-1, 1, 1)
    last = np.maximum.accumulate(np.where(number > 0, place, -1), axis=0)
    following = np.minimum.accumulate(np.where(number > 0, place, len(amounts))[::-1], axis=0)[::-1]
    means = np.take_along_axis(amounts / np.maximum(number, 1), np.maximum(last, 0), axis=0)
    return np.where((last >= 0) & (following - last <= steps + 1), means, 0.0)


def _drop_totals(agents: list[str], amounts: np.ndarray, notes: list[str]) -> tuple[list[str], np.ndarray]:
    """Remove the agents whose amounts (T, N, R) are the sum of other agents' amounts.

    The module's docstring has the rules. The sum must match in each step, or only over all steps for a name
    such as "Total", which may be reported once a week. For resources, swap the last two axes of ``amounts``.
    """
    named = [n for n, name in enumerate(agents) if is_total_label(name)]
    totals = amounts.sum(axis=0)  # (N, R)
    others = np.delete(totals, named, axis=0).sum(axis=0)
    labelled_totals = {n for n in named if np.allclose(totals[n], others, rtol=ROUNDED_TOTAL)}
    sums = sums_among(np.moveaxis(amounts, 1, 0).reshape(len(agents), -1))
    places = sorted(labelled_totals | {*sums})
    if not 0 < len(places) < len(agents):
        notes += _near_total_notes(agents, amounts.sum(axis=2))
        return agents, amounts
    notes += [f"{agents[place]!r} is the sum of the others: left out." for place in places]
    for total in (one for one in named if one in sums):
        rest = [n for n in range(len(agents)) if n not in places and n not in sums[total]]
        if len(rest) == 1 and (amounts[:, rest[0]] <= (1 + ROUNDED_TOTAL) * amounts[:, total]).all():
            notes.append(
                f"{agents[rest[0]]!r} seems to be included in the other parts of {agents[total]!r}: left out."
            )
            places += rest
    return [name for n, name in enumerate(agents) if n not in places], np.delete(amounts, places, axis=1)


def _near_total_notes(names: list[str], amounts: np.ndarray) -> list[str]:
    """Return a warning if one of many agents' amounts (T, N) nearly always match the sum of the others'."""
    top = int(amounts.sum(axis=0).argmax())
    own = amounts[:, top]
    others = amounts.sum(axis=1) - amounts[:, top]
    if len(names) < _SEVERAL or not own.any() or np.isclose(own, others, _NEAR)[own > 0].mean() < 1 - _NEAR:
        return []
    advice = "If it is the total of the others, remove it from the table."
    return [f"{names[top]!r} is about as large as all others together. {advice}"]


def _truncation_notes(grid: Grid, rows: Rows, count: int) -> list[str]:
    """Return a note on the demand that is cut off, if any rows last beyond the trace's ``count`` steps."""
    if grid.form not in LASTING or rows.durations is None:
        return []
    ends = rows.times + rows.durations
    beyond = (grid.places(ends) - count).clip(0.0) * grid.step
    cut = (beyond > 0.0) & (ends > rows.times.max() + 1.001 * grid.step)  # rows without an end stop there
    values = np.nan_to_num(rows.amounts[:, 0])
    if not (lost := values[cut] @ beyond[cut]):
        return []
    return [
        f"{count_rows(cut, 'runs', 'run')} past the final step, so {lost / (values @ rows.durations):.1%} of "
        "the demand is cut off. The trace ends with the step in which the last row starts."
    ]


def _row_count_notes(grid: Grid, number: np.ndarray) -> list[str]:
    """Return notes on missing and duplicate rows, from the row counts (T, N, R) by step, agent, resource."""
    notes = []
    missing = int((~number.any(axis=(1, 2))).sum())
    if (grid.form is Form.STEPS and missing) or (grid.form is Form.LEVELS and missing > len(number) / 2):
        steps = f"{missing:,} of {len(number):,} steps {'has' if missing == 1 else 'have'}"
        notes.append(f"{steps} no row: either there was no demand, or the table has gaps.")
    if grid.form is Form.STEPS and (again := int(np.maximum(number - 1, 0).sum())):
        notes.append(
            f"Rows that repeat the step, agent and resource of an earlier row ({again:,}) are added to that "
            "row."
        )
    return notes
