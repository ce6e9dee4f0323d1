"""Warn where a second reading of an order table would give other work, and name the option that settles it.

Shapes: O rows, with one machine each.
"""

import re

import numpy as np
import pandas as pd

from camac_dra.tables.order_table.headings import columns_flag, is_total, listed, seconds_in
from camac_dra.tables.order_table.table import OrderTable, narrowed
from camac_dra.utils.schema.base import shown

_AMOUNT = r"[0-9.,: ]*[1-9]"  # the beginning of a number or a duration above 0
_PRIORITIES = range(11)  # other weights are more often masses
_MAX_ZERO_SHARE = 0.05  # of the rows; a few steps, such as sign-offs, take no time
_PROGRESS = r"(?i)status|^state$|progress|started|finished|complete|\bdone\b|produced"
_DATE = r"[0-9]{1,4}[-/. ][A-Za-z0-9]{1,9}[-/. ][0-9]{2,4}|[A-Za-z]{3} [0-9]{1,2}, [0-9]{4}"
_PRECEDENCE = r"(?i)predecessor|successor|precedence|depends|dependenc|vorgänger"
_SEVERAL_PIECES = r"(?i)cavit|base ?(qty|quantity)|basismenge|(per|/) ?10+\b"
_WITHOUT_DATE = {"due": "no order can be late", "release": "every order may start at once"}
_WITHOUT = {
    "setup": "no set-up is planned",
    "quantity": "each time is for a whole order",
    "places": "each machine works on one order at a time",
}


def warn_of_guesses(table: OrderTable, is_zero: np.ndarray) -> None:
    """Warn of ignored columns that may change the work, and of waiting rows whose time ``is_zero`` (O,)."""
    _warn_of_rival_columns(table)
    _warn_of_missing_work(table, is_zero)
    _warn_of_unread_units(table)
    _warn_of_unread_dates(table)
    _warn_of_progress(table)
    unused = table.unused_headings()
    if headings := [heading for heading in unused if re.search(_PRECEDENCE, heading)]:
        table.warn(f"{listed(headings)} is ignored: an operation waits only for its order's earlier steps.")
    if headings := [each for each in (table.headings["time"], *unused) if re.search(_SEVERAL_PIECES, each)]:
        table.warn(f"{listed(headings)} suggests a time for several pieces. Divide it by their number first.")


def warn_of_merged_rows(table: OrderTable, operation: np.ndarray, is_merged: np.ndarray) -> None:
    """Warn that the rows marked in ``is_merged`` (O,) are only alternatives in their ``operation`` (O,)."""
    step = table.headings["step"]
    reading = f"rows with the same {shown(step)} are alternative machines, so only one is planned"
    remedy = f"To plan every row, from top to bottom, pass {columns_flag('step')}"
    rivals = table.rival_cells("step")
    for heading, cells in rivals.items():
        first = cells.mask(cells == "").groupby(operation).transform("first")
        if (differs := (cells != "") & (cells != first)).any():
            names = listed([first[differs].iloc[0], cells[differs].iloc[0]])
            table.warn(f"{reading}, although {shown(heading)} differs ({names}). {remedy}.", differs)
            return
    is_all_read = rivals.keys() >= set(table.unused_headings())
    if table.is_named("step") or (step == "step" and is_all_read):
        table.note("Rows of one step are alternative machines.")
    else:
        table.warn(f"{reading}. {remedy}; to confirm, {columns_flag('step', step)}.", is_merged)


def describe_weights(table: OrderTable, weights: pd.Series) -> None:
    """Note the meaning of the ``weights`` (O,), as a warning if they may be masses."""
    heading = table.headings["weight"]
    meaning = f"{shown(heading)} is the cost of lateness, so orders with a larger weight come first."
    is_clear = table.is_named("weight") or re.search("(?i)tardiness|priority", heading)
    is_usual = table.is_settled("weight") and weights.dropna().isin(_PRIORITIES).all()
    if not (is_clear or is_usual) and weights.nunique() > 1:
        table.warn(
            f"{meaning} If it is a mass, pass {columns_flag('weight')}; to confirm, "
            f"{columns_flag('weight', heading)}."
        )
    else:
        table.note(meaning)


def _warn_of_rival_columns(table: OrderTable) -> None:
    """Warn of ignored columns with amounts that would change the work, unless ``--columns`` has decided."""
    time = table.headings["time"]
    for role in ("time", *_WITHOUT):
        if table.is_named(role) or (role == "quantity" and is_total(time)):
            continue
        heading = table.headings.get(role, "")
        used = table.cells[role].to_numpy() if heading else "" if role == "setup" else "1"
        rivals = [
            name
            for name, cells in table.rival_cells(role).items()
            if (narrowed(cells).str.match(_AMOUNT) & ~cells.str.match(_DATE) & (cells != used)).any()
        ]
        if rivals:
            effect = f"the {role} is that in {shown(heading)}" if heading else _WITHOUT[role]
            table.warn(
                f"{listed(rivals)} {'are' if rivals[1:] else 'is'} ignored, so {effect}. To use it as the "
                f"{role}, pass {columns_flag(role, rivals[0])}; to confirm, {columns_flag(role, heading)}."
            )


def _warn_of_unread_units(table: OrderTable) -> None:
    """Warn of ignored columns that hold units of time, such as "Setup unit"."""
    for heading, cells in table.rival_cells("unit").items():
        if any(seconds_in(cell) for cell in cells.unique() if cell.casefold() != "m"):
            table.warn(
                f"{shown(heading)} is ignored. If it holds for all times of a row, pass "
                f"{columns_flag('unit', heading)}; otherwise, write the unit in the cells, as in 15 min."
            )


def _warn_of_unread_dates(table: OrderTable) -> None:
    """Warn of ignored columns with dates, if they may be the only due dates or releases."""
    for role, effect in _WITHOUT_DATE.items():
        rivals = [name for name, cells in table.rival_cells(role).items() if cells.str.contains(_DATE).any()]
        if rivals and role not in table and not table.is_named(role):
            table.warn(
                f"The dates in {listed(rivals)} are ignored, so {effect}. To use them, pass "
                f"{columns_flag(role, rivals[0])}; to confirm, {columns_flag(role)}."
            )


def _warn_of_progress(table: OrderTable) -> None:
    """Warn of ignored columns that may mark finished work, unless ``--columns`` settles ``running``."""
    headings = [heading for heading in table.unused_headings() if re.search(_PROGRESS, heading)]
    if headings and not table.is_named("running"):
        flag = columns_flag("running", table.headings.get("running", ""))
        table.warn(
            f"Every row is planned in full, whatever {listed(headings)} says. Remove finished steps, and "
            f"mark those in progress in a column running; to confirm, pass {flag}."
        )


def _warn_of_missing_work(table: OrderTable, is_zero: np.ndarray) -> None:
    if is_zero.any():
        factors = " or ".join(shown(table.headings[role]) for role in ("time", "quantity") if role in table)
        count = table.cells.index[is_zero].nunique()
        rows = f"this row and {count - 1:,} more have" if count > 1 else "this row has"
        is_usual = table.is_settled("time") and is_zero.mean() < _MAX_ZERO_SHARE
        (table.note if is_usual else table.warn)(
            f"{rows} a time of 0, from {factors}. If that is the work done so far, pass "
            f"{columns_flag('time')}HEADING for the planned time.",
            is_zero,
        )
