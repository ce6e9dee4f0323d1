"""Convert the cells of an order table to the values from which shops are built.

Shapes: O rows, with one machine each.
"""

from typing import NamedTuple

import numpy as np
import pandas as pd

from camac_dra.config.schema.base import shown
from camac_dra.tables.order_table import doubts
from camac_dra.tables.order_table.dates import clear_placeholders, has_dates, read_dates, refuse_serial_dates
from camac_dra.tables.order_table.durations import read_durations
from camac_dra.tables.order_table.headings import (
    MOMENTS,
    columns_flag,
    is_per_piece,
    is_total,
    listed,
    pieces_in,
)
from camac_dra.tables.order_table.lists import expand_lists
from camac_dra.tables.order_table.options import DATE_OPTIONS, USE_ORDER_BOOK
from camac_dra.tables.order_table.places import expand_places, read_places, seat_running
from camac_dra.tables.order_table.progress import drop_finished
from camac_dra.tables.order_table.state import (
    add_machine_state,
    add_running,
    check_unread_state,
    describe_machines,
    running_marks,
)
from camac_dra.tables.order_table.steps import continue_orders, read_steps
from camac_dra.tables.order_table.table import OrderTable
from camac_dra.tables.order_table.working_hours import twelve_hour_doubts
from camac_dra.utils.errors import TraceError
from camac_dra.utils.timeline import Timeline

_TIME_OF_DAY = r"(?:[01]?\d|2[0-3]):\d\d(?::\d\d)?"
_IF_EMPTY = {"release": 0.0, "due": np.inf, "weight": 1.0}


class Reading(NamedTuple):
    """The values of a table.

    ``rows`` has a row for each operation and machine, in the table's sequence. Its columns are ``instance``,
    ``rank`` (see `steps`), and those fields of `Shop` that the table has.
    """

    rows: pd.DataFrame
    unit: float | None = None
    timeline: Timeline | None = None


def read_rows(table: OrderTable, default_instance: str) -> Reading:
    """Convert the cells of a table, and add to its notes."""
    for role in (role for role in ("release", "due") if role in table):
        clear_placeholders(table, role)
    _ignore_needless_columns(table)
    continue_orders(table)
    table.merge_spellings("order")
    table.merge_spellings("family")
    finished = drop_finished(table)
    doubts.doubt_unused_columns(table)
    source = expand_lists(table)
    table.merge_spellings("machine")
    rows = pd.DataFrame({role: table.names(role) for role in ("order", "machine")})
    rows["instance"] = table.names("instance") if "instance" in table else default_instance
    order = rows.groupby(["instance", "order"], sort=False).ngroup().to_numpy()
    steps = {"rank": source}
    with table.deferring():
        steps = read_steps(table, order, source)
    machines = describe_machines(table)
    times, unit, timeline = _read_times(table, machines)
    unavailable_until = times.pop("unavailable_until", None)
    rows = rows.assign(**steps, **times)
    running = running_marks(table)
    with table.deferring("quantity"):
        rows["time"] *= np.where(running, 1.0, _quantities(table, order))
    if "setup" in table:
        rows["setup"] = rows["setup"].fillna(0.0)
        if "family" in table:
            rows["family"] = table.names("family", optional=True)
        table.note(_describe_setups(rows))
    if "weight" in table:
        with table.deferring("weight"):
            rows["weight"] = table.numbers("weight", optional=True)
            doubts.doubt_weights(table, rows["weight"].dropna())
    for role in (role for role in _IF_EMPTY if role in rows):
        with table.deferring():
            rows[role] = _order_values(table, role, rows[role], order)
    if "optimal_start" in table:
        rows["optimal_start"] = table.numbers("optimal_start")
    if "best_known" in table:
        rows["best_known"] = _best_known(table, rows["instance"])
    rows = add_machine_state(table, rows, machines, unavailable_until)
    doubts.doubt_predecessors(table, rows, finished)
    doubts.doubt_merged_rows(table, rows, source)
    if table.options.limited and not table.options.live:
        doubts.doubt_similar_names(table, rows)
        doubts.doubt_missing_work(table, rows, running)
    if "places" in table:
        rows = seat_running(rows.assign(places=read_places(table, rows)), running)
    rows = expand_places(add_running(table, rows, order))
    _note_unused_columns(table)
    return Reading(rows, None if np.isnan(unit) else float(unit), timeline)


def _ignore_needless_columns(table: OrderTable) -> None:
    are_totals = is_total(table.headings["time"], table.options.legacy)
    reasons = {
        "family": ("setup" not in table, "there are no set-up times"),
        "setup_unit": ("setup" not in table, "there are no set-up times"),
        "weight": ("due" not in table, "there are no due dates"),
        "quantity": (are_totals, "the times are totals"),
        "base_quantity": (are_totals, "the times are totals"),
        "best_known": ("due" in table, "the makespan is not the goal when there are due dates"),
        "places": (table.options.live, "a running shop must name each place as a machine"),
        "optimal_start": (not table.options.plain, "it describes a plain job shop"),
    }
    for role, (is_needless, reason) in reasons.items():
        if role in table and is_needless:
            table.ignore(role, reason)


def _read_times(
    table: OrderTable, machines: OrderTable
) -> tuple[dict[str, np.ndarray], float, Timeline | None]:
    """Return the durations and `MOMENTS` with NaN for empty cells, their unit or NaN, and the timeline."""
    if "unavailable_until" in table:
        clear_placeholders(machines, "unavailable_until")
    moments = {role: machines if role == "unavailable_until" else table for role in MOMENTS if role in table}
    may_have_dates = not table.options.live or table.options.now is not None
    dated = {role: source for role, source in moments.items() if may_have_dates and has_dates(source, role)}
    counted = {role: source for role, source in moments.items() if role not in dated}
    with table.deferring():
        refuse_serial_dates(counted if may_have_dates else {})
    if table.options.now is not None:
        rule = "could be a time of day or a duration (write a date, as in 2024-03-01T10:30, or a number)"
        for role, source in counted.items():
            source.fault(source.cells[role].str.fullmatch(_TIME_OF_DAY), role, rule)
    if dated and table.options.plain:
        rule = f"must be a number in this scenario (for dates, {USE_ORDER_BOOK})"
        machines.refuse(machines.cells["unavailable_until"] != "", "unavailable_until", rule)
    has_timeline = bool(dated) or table.options.now is not None
    if not has_timeline:
        advice = "Remove it, or give the date of time 0, as in --now 2024-03-01T08:00"
        table.options.refuse_needless(DATE_OPTIONS, f"no dates are read from {table.path}", advice)
    lengths = {role: table for role in ("time", "setup") if role in table}
    columns, unit = read_durations(lengths | counted, bool(dated))
    if counted:
        names = " and ".join(shown(table.headings[role]) for role in counted)
        in_unit = f", in the unit of {shown(table.headings['time'])}" if np.isnan(unit) else ""
        table.note(f"The values of {names} count from time 0{in_unit}.")
    if not has_timeline:
        return columns, unit, None
    table.doubts += twelve_hour_doubts(table.options.hours or "")
    dates, timeline = {role: np.full(len(source.cells), np.nan) for role, source in dated.items()}, None
    with table.deferring():
        dates, timeline = read_dates(table, dated, unit)
    return columns | dates, unit, timeline


def _quantities(table: OrderTable, order: np.ndarray) -> pd.Series | float:
    """Return the factor (O,) on each row's time. The quantity may change along a route, as with scrap."""
    time = table.headings["time"]
    if "quantity" not in table:
        is_cycle = "cycle" in time.casefold() and not table.rival_cells()
        is_explained = is_cycle or table.rival_cells("quantity") or table.is_named("quantity")
        if is_per_piece(time) and not is_explained:
            readings = {"HEADING": "to multiply it", "": "if it is the time for the whole order"}
            table.require_choice("quantity", f"{shown(time)} has no quantity beside it", readings)
        return 1.0
    stated = pd.Series(table.numbers("quantity", optional=True))
    varies = stated.groupby(order).transform("nunique") > 1
    quantities = stated.fillna(stated.groupby(order).transform("first").mask(varies))
    table.refuse(quantities.isna(), "quantity", "must be given, unless the order's other rows agree on one")
    heading = table.headings["quantity"]
    base = np.full(len(order), 1.0 if table.options.legacy else float(pieces_in(time)))
    if "base_quantity" in table:
        base = np.nan_to_num(
            table.numbers("base_quantity", optional=pieces_in(time) > 1), nan=pieces_in(time)
        )
        table.refuse(base == 0.0, "base_quantity", "must be above 0")
    elif not (is_per_piece(time) or table.is_named("quantity")) and (quantities != 1.0).any():
        question = f"{shown(time)} may be for one piece, or for all of {shown(heading)}"
        table.require_choice("quantity", question, {heading: "for one piece", "": "for all"})
    divisor = ", and divided by the number of pieces that it is for" * bool((base != 1.0).any())
    table.note(f"{shown(time)} is multiplied by {shown(heading)}{divisor}.")
    if varies.any():
        table.note("this order's rows have different quantities, and each uses its own.", varies)
    return quantities / base


def _describe_setups(rows: pd.DataFrame) -> str:
    if "family" not in rows:
        return "There are no families, so every operation needs its set-up."
    exception = ", but never in a row without a family" if (rows["family"] == "").any() else ""
    return f"A set-up is skipped after an operation of the same family{exception}."


def _order_values(table: OrderTable, role: str, stated: pd.Series, order: np.ndarray) -> pd.Series:
    """Return the release, due date or weight (O,) of each row's order. One row suffices to state it."""
    values = table.common_values(role, stated, order, "throughout an order")
    if values.isna().any():
        effect = "are never late" if role == "due" else f"get {_IF_EMPTY[role]:g}"
        table.note(f"orders without a value in {shown(table.headings[role])} {effect}.", values.isna())
    values = values.fillna(_IF_EMPTY[role])
    return values.clip(lower=0.0) if role == "release" else values


def _best_known(table: OrderTable, instance: pd.Series) -> pd.Series | float:
    """Return the best known makespan (O,) of each row's instance, or NaN. One row suffices to state it."""
    try:
        stated = pd.Series(table.numbers("best_known", optional=True))
        table.refuse(stated == 0.0, "best_known", "must be above 0, or empty")
        return table.common_values("best_known", stated, instance.to_numpy(), "throughout an instance")
    except TraceError as error:
        if table.options.limited:
            raise
        table.note(f"{str(error).removeprefix(f'{table.path}, ')} The column is ignored.")
        return np.nan


def _note_unused_columns(table: OrderTable) -> None:
    if unused := list(table.rival_cells()):
        table.note(f"Ignored columns: {listed(unused)}.")
    if table.options.plain and table.rival_cells("due"):
        table.note(f"This scenario reads no due dates. For them, {USE_ORDER_BOOK}.")
    check_unread_state(table, unused)
    priorities = [heading for heading in unused if "prio" in heading.casefold()]
    if priorities and "due" in table and "weight" not in table:
        flag = columns_flag("weight", priorities[0])
        table.note(f"All orders count equally. If a larger {shown(priorities[0])} counts more, pass {flag}.")
