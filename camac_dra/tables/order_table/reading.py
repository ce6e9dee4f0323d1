"""Convert the cells of an order table to the values from which shops are built.

Shapes: O rows, with one machine each.
"""

from __future__ import annotations

import numpy as np
import pandas as pd

from camac_dra.tables.order_table.dates import clear_placeholders, has_dates, read_dates, refuse_serial_dates
from camac_dra.tables.order_table.durations import read_durations
from camac_dra.tables.order_table.headings import columns_flag, is_per_piece, is_total, listed
from camac_dra.tables.order_table.lists import expand_lists
from camac_dra.tables.order_table.steps import read_steps
from camac_dra.tables.order_table.table import OrderTable
from camac_dra.utils.errors import TraceError
from camac_dra.utils.schema.base import shown

_IF_EMPTY = {"release": 0.0, "due": np.inf, "weight": 1.0}


def read_rows(table: OrderTable, default_instance: str) -> pd.DataFrame:
    """Return a row for each operation and machine, in the table's sequence, and add to the table's notes.

    The columns are ``instance``, ``rank`` (see `steps`), and those fields of `Shop` that the table has.
    """
    clear_placeholders(table)
    _ignore_needless_columns(table)
    source = expand_lists(table)
    rows = pd.DataFrame({role: table.names(role) for role in ("order", "machine")})
    rows["instance"] = table.names("instance") if "instance" in table else default_instance
    order = rows.groupby(["instance", "order"], sort=False).ngroup().to_numpy()
    rows = rows.assign(**read_steps(table, order, source), **_read_times(table))
    rows["time"] *= _quantities(table, order)
    if "setup" in table:
        rows["setup"] = rows["setup"].fillna(0.0)
        if "family" in table:
            rows["family"] = table.names("family", optional=True)
        table.warn(_describe_setups(rows))
    if "weight" in table:
        rows["weight"] = table.numbers("weight", optional=True)
    for role in (role for role in _IF_EMPTY if role in table):
        rows[role] = _order_values(table, role, rows[role], order)
    if "optimal_start" in table:
        rows["optimal_start"] = table.numbers("optimal_start")
    if "best_known" in table:
        rows["best_known"] = _best_known(table, rows["instance"])
    _note_unused_columns(table)
    return rows


def _ignore_needless_columns(table: OrderTable) -> None:
    reasons = {
        "family": ("setup" not in table, "there are no set-up times"),
        "weight": ("due" not in table, "there are no due dates"),
        "quantity": (is_total(table.headings["time"]), "the times are totals"),
        "best_known": ("due" in table, "the makespan is not the goal when there are due dates"),
        "optimal_start": (not table.options.plain, "it describes a plain job shop"),
    }
    for role, (is_needless, reason) in reasons.items():
        if role in table and is_needless:
            table.ignore(role, reason)


def _read_times(table: OrderTable) -> dict[str, np.ndarray]:
    """Return the durations, releases and due dates (O,) in one unit, with NaN for empty cells."""
    moments = [role for role in ("release", "due") if role in table]
    dated = [role for role in moments if has_dates(table, role)]
    counted = [role for role in moments if role not in dated]
    refuse_serial_dates(table, counted)
    if table.options.now is not None and not dated:
        raise TraceError(
            f"--now: would have no effect, because no dates are read from {table.path}. Remove it"
        )
    lengths = [role for role in ("time", "setup") if role in table]
    columns, unit = read_durations(table, lengths + counted, bool(dated))
    if counted:
        names = " and ".join(shown(table.headings[role]) for role in counted)
        in_unit = f", in the unit of {shown(table.headings['time'])}" if np.isnan(unit) else ""
        table.warn(f"The values of {names} count from time 0{in_unit}.")
    if dated:
        columns |= {role: seconds / unit for role, seconds in read_dates(table, dated).items()}
    return columns


def _quantities(table: OrderTable, order: np.ndarray) -> pd.Series | float:
    """Return each row's number of pieces (O,). It may change along a route, as with scrap."""
    time = shown(table.headings["time"])
    if "quantity" not in table:
        if is_per_piece(table.headings["time"]):
            table.warn(f"No quantity is read, so {time} is taken as the time for the whole order.")
        return 1.0
    stated = pd.Series(table.numbers("quantity", optional=True))
    varies = stated.groupby(order).transform("nunique") > 1
    quantities = stated.fillna(stated.groupby(order).transform("first").mask(varies))
    table.refuse(quantities.isna(), "quantity", "must be given, unless the order's other rows agree on one")
    table.warn(
        f"{time} is per piece, and is multiplied by {shown(table.headings['quantity'])} "
        f"(if it is for the whole order, pass {columns_flag('quantity')})."
    )
    if varies.any():
        table.warn("this order's rows have different quantities, and each uses its own.", varies)
    return quantities


def _describe_setups(rows: pd.DataFrame) -> str:
    if "family" not in rows:
        return "There are no families, so every operation needs its set-up."
    exception = ", but never in a row without a family" if (rows["family"] == "").any() else ""
    return f"A set-up is skipped after an operation of the same family{exception}."


def _order_values(table: OrderTable, role: str, stated: pd.Series, order: np.ndarray) -> pd.Series:
    """Return the release, due date or weight (O,) of each row's order. One row suffices to state it."""
    values = stated.groupby(order).transform("first")
    if (differs := stated.notna() & (stated != values)).any():
        first = stated.notna() & (order == order[differs.argmax()])
        earlier = f"line {table.line(first)} has {table.example(role, first)}"
        table.refuse(differs, role, f"must be the same throughout an order, or empty ({earlier})")
    if values.isna().any():
        effect = "are never late" if role == "due" else f"get {_IF_EMPTY[role]:g}"
        table.warn(f"orders without a value in {shown(table.headings[role])} {effect}.", values.isna())
    values = values.fillna(_IF_EMPTY[role])
    return values.clip(lower=0.0) if role == "release" else values


def _best_known(table: OrderTable, instance: pd.Series) -> pd.Series | float:
    """Return the best known makespan (O,) of each row's instance, or NaN. One row suffices to state it."""
    try:
        stated = pd.Series(table.numbers("best_known", optional=True))
        first = stated.groupby(instance).transform("first")
        table.refuse(stated == 0.0, "best_known", "must be above 0, or empty")
        table.refuse(
            stated.notna() & (stated != first), "best_known", "must be the same throughout an instance"
        )
    except TraceError as error:
        if table.options.limited:
            raise
        table.warn(f"{str(error).removeprefix(f'{table.path}, ')} The column is ignored.")
        return np.nan
    return first


def _note_unused_columns(table: OrderTable) -> None:
    if unused := table.unused_headings():
        table.warn(f"Ignored columns: {listed(unused)}.")
    priorities = [heading for heading in unused if "prio" in heading.casefold()]
    if priorities and "due" in table and "weight" not in table:
        flag = columns_flag("weight", priorities[0])
        table.warn(f"All orders count equally. If a larger {shown(priorities[0])} counts more, pass {flag}.")
