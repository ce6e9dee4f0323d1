"""Read a shop's present state: the running operations, and each machine's availability and family.

Shapes: O rows of operations, with one machine each; K rows that describe a machine.
"""

import re
from collections.abc import Sequence

import numpy as np
import pandas as pd

from camac_dra.config.schema.base import shown
from camac_dra.tables.order_table.headings import columns_flag
from camac_dra.tables.order_table.lists import stem
from camac_dra.tables.order_table.table import OrderTable
from camac_dra.utils.errors import TraceError, did_you_mean

YES = r"yes|y|true|t|x|1(?:[.,]0+)?|running|ja|j|wahr|✓|✔"
NOT_RUNNING = r"|no|n|false|f|0(?:[.,]0+)?|none|nein|falsch"
_STOP_BEGINS = r"(?i)(down|unavailable|maintenance|stop|blocked).*(from|since|start|begin)|^(from|since)$"


def check_unread_state(table: OrderTable, unused: Sequence[str]) -> None:
    """Refuse ``unused`` headings for the beginning of a stop."""
    for heading in unused:
        if "unavailable_until" in table and re.search(_STOP_BEGINS, heading):
            raise TraceError(
                f"{table.path}: {shown(heading)} is not supported, because stops must have begun by time 0. "
                "Remove that column, and the later stops"
            )


def describe_machines(table: OrderTable) -> OrderTable:
    """Return the table of the rows (K,) without an order, and of operations with ``unavailable_until``."""
    cells = table.machine_cells
    if "unavailable_until" in table:
        is_stated = (table.cells["unavailable_until"] != "").to_numpy()
        rule = "must be a single machine in a row with unavailable_until (give each a row without an order)"
        table.refuse(is_stated & table.is_listed(), "machine", rule)
        cells = pd.concat([cells, table.cells[is_stated]]).sort_index()
    machines = table.with_cells(cells)
    if "running" in table:
        rule = "must be empty in a row without an order (mark the row of the operation)"
        machines.refuse(running_marks(machines) & (cells["order"] == ""), "running", rule)
    return machines


def add_machine_state(
    table: OrderTable, rows: pd.DataFrame, machines: OrderTable, until: np.ndarray | None
) -> pd.DataFrame:
    """Return the operations' ``rows`` with ``available`` and ``machine_family``, or NaN where not stated.

    ``until`` (K,) holds the times in ``unavailable_until``, if the table has that column.
    """
    if machines.cells.empty:
        return rows
    stated = pd.DataFrame({"machine": machines.names("machine")})
    stated["instance"] = machines.names("instance") if "instance" in table else rows["instance"].iloc[0]
    machine, distinct = _keys(stated).factorize()
    _, first = np.unique(machine, return_index=True)
    of_rows = pd.Index(distinct).get_indexer(_keys(rows))  # (O,) or -1
    _check_unused_machines(machines, ~np.isin(machine, of_rows), until, rows)
    columns = {}
    if until is not None:
        times = pd.Series(np.maximum(until, 0.0))
        columns["available"] = machines.common_values("unavailable_until", times, machine, "for a machine")
    if "family" in rows:
        names = machines.cells["family"].reset_index(drop=True)
        names = names.mask((names == "") | (machines.cells["order"] != "").to_numpy())
        columns["machine_family"] = machines.common_values("family", names, machine, "for a machine")
    return rows.assign(
        **{name: np.append(column.to_numpy()[first], np.nan)[of_rows] for name, column in columns.items()}
    )


def add_running(table: OrderTable, rows: pd.DataFrame, order: np.ndarray) -> pd.DataFrame:
    """Return the ``rows`` with ``running``, and without the alternatives to the operations that run.

    Raises:
        TraceError: a mark is unknown, or the marks break a guarantee of `Shop`.
    """
    if "running" not in table or not (running := running_marks(table)).any():
        return rows
    table.refuse(running & table.is_listed(), "machine", "must be a single machine in a running row")
    _refuse_second(table, running, order, "an order")
    _refuse_second(table, running, _keys(rows).factorize()[0], "a machine")
    is_first = (rows["rank"] == rows["rank"].groupby(order).transform("min")).to_numpy()
    rule = "must mark the first remaining step of its order (remove the rows of finished steps)"
    table.refuse(running & ~is_first, "running", rule)
    if "release" in rows:
        rule = "must not mark an order that is released after time 0 (correct its release, or set --now)"
        table.refuse(running & (rows["release"] > 0.0), "running", rule)
    pieces = " It is for all pieces together." * ("quantity" in table)
    table.note(f"Running operations: {running.sum():,}. Their time is what is left.{pieces}")
    rows = rows.assign(running=running)
    if "setup" in rows:
        rows["setup"] = rows["setup"].mask(running, 0.0)
    return rows[running | ~(is_first & np.isin(order, order[running]))]


def running_marks(table: OrderTable) -> np.ndarray:
    """Return whether each row is marked as running."""
    if "running" not in table:
        return np.zeros(len(table.cells), bool)
    cells = table.cells["running"].str.lower()
    running = cells.str.fullmatch(YES).to_numpy(bool)
    rule = f"must be yes, no or empty (to leave the column out, pass {columns_flag('running')})"
    table.refuse(~running & ~cells.str.fullmatch(NOT_RUNNING).to_numpy(bool), "running", rule)
    return running


def _keys(rows: pd.DataFrame) -> pd.Index:
    """Return a text for each row that identifies its machine among those of all instances."""
    return pd.Index(rows["instance"] + "\x1f" + rows["machine"])


def _refuse_second(table: OrderTable, running: np.ndarray, group: np.ndarray, owner: str) -> None:
    is_second = running & pd.Series(np.where(running, group, -1)).duplicated().to_numpy()
    if is_second.any():
        first = table.line(running & (group == group[is_second.argmax()]))
        table.refuse(is_second, "running", f"must mark only one operation of {owner} ({first} is marked too)")


def _check_unused_machines(
    table: OrderTable, is_unused: np.ndarray, until: np.ndarray | None, rows: pd.DataFrame
) -> None:
    """Doubt the stop of a machine that no order uses, unless it is numbered like one that is in use."""
    names = table.cells["machine"]
    is_list = is_unused & names.str.contains("[|;]")
    table.refuse(is_list, "machine", "must be a single machine in a row without an order")
    if is_unused.any():
        table.note(f"no order uses {table.example('machine', is_unused)}, so its row is ignored.", is_unused)
    if until is None or table.options.live:
        return
    known, stems = rows["machine"].unique().tolist(), names.map(stem)
    is_sibling = stems.isin([stem(name) for name in known if name != stem(name)]) & (names != stems)
    if (is_odd := is_unused & ~is_sibling & (until > 0)).any():
        name = names[is_odd].iloc[0]
        question = f"{shown(name)} is stopped, but no order uses it"
        remedy = f"{did_you_mean(name, known)} Correct the name".lstrip()
        table.doubt_cells("machine", question, {table.headings["machine"]: "if it is right"}, is_odd, remedy)
