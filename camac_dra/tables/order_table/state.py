"""Read a shop's present state: the running operations, and each machine's availability and family.

Shapes: O rows of operations, with one machine each; K rows that describe a machine.
"""

import re
from collections.abc import Collection, Sequence

import numpy as np
import pandas as pd

from camac_dra.tables.order_table.headings import columns_flag
from camac_dra.tables.order_table.table import OrderTable
from camac_dra.utils.errors import TraceError, did_you_mean
from camac_dra.utils.schema.base import shown

_YES = r"yes|y|true|t|x|1(?:[.,]0+)?|running|ja|j|wahr|✓|✔"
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


def describe_machines(table: OrderTable, source: np.ndarray) -> OrderTable:
    """Return the table of the rows (K,) without an order, and of the operations with ``unavailable_until``.

    ``source`` (O,) is each operation's row before lists were expanded.
    """
    cells = table.machine_cells
    if "unavailable_until" in table:
        is_stated = (table.cells["unavailable_until"] != "").to_numpy()
        rule = "must be a single machine in a row with unavailable_until (give each a row without an order)"
        table.refuse(is_stated & _is_listed(source), "machine", rule)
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
    _note_unused_machines(machines, stated, ~np.isin(machine, of_rows), rows)
    columns = {}
    if until is not None:
        times = pd.Series(np.maximum(until, 0.0))
        columns["available"] = machines.common_values("unavailable_until", times, machine, "for a machine")
    if "family" in rows:
        names = machines.cells["family"].reset_index(drop=True)
        names = names.mask((names == "") | (machines.cells["order"] != "").to_numpy())
        columns["machine_family"] = machines.common_values("family", names, machine, "for a machine")
        _note_misspelt_family(machines, names, rows["family"].unique().tolist())
    return rows.assign(
        **{name: np.append(column.to_numpy()[first], np.nan)[of_rows] for name, column in columns.items()}
    )


def add_running(table: OrderTable, rows: pd.DataFrame, order: np.ndarray, source: np.ndarray) -> pd.DataFrame:
    """Return the ``rows`` with ``running``, and without the alternatives to the operations that run.

    Raises:
        TraceError: a mark is unknown, or the marks break a guarantee of `Shop`.
    """
    if "running" not in table or not (running := running_marks(table)).any():
        return rows
    table.refuse(running & _is_listed(source), "machine", "must be a single machine in a running row")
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
    running = cells.str.fullmatch(_YES).to_numpy(bool)
    rule = f"must be yes, no or empty (to leave the column out, pass {columns_flag('running')})"
    table.refuse(~running & ~cells.str.fullmatch(NOT_RUNNING).to_numpy(bool), "running", rule)
    return running


def _keys(rows: pd.DataFrame) -> pd.Index:
    """Return a text for each row that identifies its machine among those of all instances."""
    return pd.Index(rows["instance"] + "\x1f" + rows["machine"])


def _is_listed(source: np.ndarray) -> np.ndarray:
    """Return a mask (O,) of the rows that come from a list of machines."""
    return np.bincount(source)[source] > 1


def _refuse_second(table: OrderTable, running: np.ndarray, group: np.ndarray, owner: str) -> None:
    is_second = running & pd.Series(np.where(running, group, -1)).duplicated().to_numpy()
    if is_second.any():
        first = table.line(running & (group == group[is_second.argmax()]))
        table.refuse(is_second, "running", f"must mark only one operation of {owner} ({first} is marked too)")


def _note_unused_machines(
    machines: OrderTable, stated: pd.DataFrame, is_unused: np.ndarray, rows: pd.DataFrame
) -> None:
    is_list = is_unused & stated["machine"].str.contains("[|;]")
    machines.refuse(is_list, "machine", "must be a single machine in a row without an order")
    if is_unused.any():
        name, instance = stated.loc[is_unused, ["machine", "instance"]].iloc[0]
        hint = _suggestion(name, set(rows["machine"][rows["instance"] == instance]))
        others = f", as are {is_unused.sum() - 1:,} more like it" if is_unused.sum() > 1 else ""
        machines.warn(f"no order uses {shown(name)}, so its row is ignored{others}.{hint}", is_unused)


def _note_misspelt_family(machines: OrderTable, names: pd.Series, known: Collection[str]) -> None:
    is_unknown = names.notna() & ~names.isin(known)
    if is_unknown.any() and (hint := _suggestion(names[is_unknown].iloc[0], known)):
        machines.warn(
            f"no operation has the family {machines.example('family', is_unknown)}.{hint}", is_unknown
        )


def _suggestion(name: str, known: Collection[str]) -> str:
    """Suggest a similar name with the same numbers, since "saw 3" is no misspelling of "saw 2"."""
    return did_you_mean(name, sorted(other for other in known if _numbers(other) == _numbers(name)))


def _numbers(name: str) -> list[str]:
    return re.findall(r"[1-9]\d*", name)
