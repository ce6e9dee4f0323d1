"""Work out the routes of an order table from its steps.

Shapes: O rows, with one machine each. A row's rank sorts it on its route, and is equal for alternatives.
"""

import re
from collections import Counter, defaultdict

import numpy as np
import pandas as pd

from camac_dra.tables.cells.texts import floats
from camac_dra.tables.order_table.headings import columns_flag
from camac_dra.tables.order_table.options import USE_ORDER_BOOK
from camac_dra.tables.order_table.table import OrderTable, narrowed

_CODE = r"(?:[^\W\d]+\.? )?\S*\d[A-Za-z.]?"  # 10, 10A, "Op 10" or "J1-2", but not "3D inspection"
_DITTO_MARKS = ('"', "\u3003")
_TOTAL = r"(?i)((grand |sub-?)?totals?|sum|(gesamt|zwischen)?summe|gesamt):?"
_OMIT = f"to run every row in turn, remove the column or pass {columns_flag('step')}"


def continue_orders(table: OrderTable) -> None:
    """Give each operation without an order to the order above it, except in a running shop."""
    cells = table.cells.replace({"order": dict.fromkeys(_DITTO_MARKS, "")})
    is_total = (cells["order"] + " " + cells["machine"]).str.strip().str.fullmatch(_TOTAL)
    table.fault(is_total, "time", "must not be a total (remove this row)")
    table.replace_cells(table.cells[~is_total])
    cells = cells[~is_total]
    is_operation = (cells[[role for role in ("step", "machine", "time") if role in table]] != "").all(axis=1)
    is_continued = is_operation & (cells["order"] == "") & (cells["order"] != "").cummax()
    if table.options.live or not table.options.limited or not is_continued.any():
        return
    steps = narrowed(cells["step"]) if "step" in table else pd.Series("", cells.index)
    rise = pd.Series(floats(steps.str.replace(r"^\D+", "", regex=True)), cells.index).diff()
    table.fault(is_continued & (rise < 0), "order", "must not be empty where the steps begin again")
    named = cells["order"][cells["order"] != ""]
    is_layout = not named.duplicated().any() and 4 * is_continued.sum() >= len(cells)  # each is named once
    if (is_doubtful := is_continued & ~(rise > 0) & (table.cells["order"] == "")).any() and not is_layout:
        readings = {table.headings["order"]: "if it continues the order above it"}
        table.doubt_cells("order", "this row has no order", readings, is_doubtful, "Name it")
    table.note("a row without an order continues the order above it.", is_continued)
    names = {role: cells[role] for role in ("instance", "order") if role in table}
    filled = {role: column.mask(is_continued & (column == "")).ffill() for role, column in names.items()}
    table.replace_cells(cells.assign(**filled))


def read_steps(table: OrderTable, order: np.ndarray, source: np.ndarray) -> dict[str, np.ndarray]:
    """Return the columns ``rank`` (O,) and, if the shop has steps, their names as ``step`` (O,).

    ``order`` (O,) identifies each row's order, and ``source`` (O,) its row before lists were expanded.
    """
    machine = table.cells["machine"].to_numpy()
    table.fault(_repeats(source, machine), "machine", "must be listed only once")
    if table.options.plain:
        return {"rank": _plain_ranks(table, order, source) if "step" in table else source}
    if "step" in table:
        rank, step = _ranks_and_names(table, order, source)
    elif _repeats(source).any():
        rank = pd.Series(source).groupby(order).rank(method="dense").to_numpy(int)
        step = rank.astype(str)
    else:
        table.note("There are no steps, so each order's rows are its route, from top to bottom.")
        return {"rank": source}
    if _repeats(order).any() and np.array_equal(_repeats(order), _repeats(order, rank)):
        table.note(
            "Each order runs on only one of its machines. A route needs a row and a step per operation."
        )
    return {"rank": rank, "step": step}


def _ranks_and_names(
    table: OrderTable, order: np.ndarray, source: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    steps = table.cells["step"]
    table.refuse(steps == "", "step", f"must not be empty ({_OMIT})")
    if (rank := _step_numbers(steps, order)) is None:
        if (is_number := np.isfinite(floats(narrowed(steps)))).any():
            table.refuse(~is_number, "step", f"must be a number, as in other rows ({_OMIT})")
        table.note("The steps are names, so each order's rows are its route, from top to bottom.")
        return _named_steps(table, order, source)
    for rule, wrong in _numbering_faults(table, order, rank).items():
        table.refuse(wrong, "step", f"must not {rule} ({_OMIT})")
    _note_numbers(table, order, rank)
    return rank, steps.to_numpy()


def _plain_ranks(table: OrderTable, order: np.ndarray, source: np.ndarray) -> np.ndarray:
    """Return the ranks (O,) in a shop without alternatives, which can do without a faulty step column."""
    steps = table.cells["step"]
    fallback = "so each order's rows are its route, from top to bottom"
    if (rank := _step_numbers(steps, order)) is None:
        if (repeated := _repeats(_named_steps(table, order, source)[0]) & (steps != "")).any():
            question = f"{table.example('step', repeated)} may have alternative machines"
            remedy = f"For that, {USE_ORDER_BOOK}"
            table.doubt_cells("step", question, {"": "to run every row in turn"}, repeated, remedy)
        table.ignore("step", f"it does not number every row, {fallback}")
        return source
    for rule, wrong in _numbering_faults(table, order, rank).items():
        if wrong.any():
            table.ignore("step", f"steps {rule} ({table.line(wrong)}), {fallback}")
            return source
    rule = f"must not repeat within an order (for alternative machines, {USE_ORDER_BOOK}; {_OMIT})"
    table.refuse(_repeats(order, rank), "step", rule)
    _note_numbers(table, order, rank)
    return rank


def _step_numbers(steps: pd.Series, order: np.ndarray) -> np.ndarray | None:
    """Return the ranks (O,) of steps such as 10, "Op10" or "J1-2", or None if the steps are names."""
    steps = narrowed(steps)
    if np.isfinite(numbers := floats(steps)).all():
        return numbers
    prefixes = steps.str.replace(r"(?s)\d.*|[\s._#-]", "", regex=True).str.lower().to_numpy()
    if not steps.str.contains(r"\d").all() or (_repeats(order) & ~_repeats(order, prefixes)).any():
        return None
    keys = [" ".join(digits.zfill(20) for digits in re.findall(r"\d+", step)) for step in steps.tolist()]
    return pd.factorize(pd.Series(keys), sort=True)[0]


def _numbering_faults(table: OrderTable, order: np.ndarray, rank: np.ndarray) -> dict[str, np.ndarray]:
    """Return the rows (O,) whose numbers do not give a clear route, by cause."""
    steps, machines = (table.cells[role].to_numpy() for role in ("step", "machine"))
    if (is_doubtful := _descends(order, rank)).any():
        is_doubtful = is_doubtful & ~_is_sortable(narrowed(table.cells["step"]), order)
    return {
        "repeat a number in another spelling": _repeats(order, rank) & ~_repeats(order, steps),
        "repeat with the same order and machine": _repeats(order, rank, machines),
        "descend without being clear numbers such as 10 or Op10": is_doubtful,
    }


def _is_sortable(steps: pd.Series, order: np.ndarray) -> np.ndarray:
    """Return a mask (O,) of the orders whose steps are clear enough to overrule the sequence of the rows.

    A number among words may be a size, and 1.10 may come before or after 1.9.
    """
    decimals = steps.str.extract(r"^\d+[.,](\d+)$", expand=False).str.len()
    are_codes = steps.str.fullmatch(_CODE).groupby(order).transform("all")
    return (are_codes & (decimals.groupby(order).transform("nunique") <= 1)).to_numpy()


def _descends(order: np.ndarray, rank: np.ndarray) -> np.ndarray:
    """Return a mask (O,) of the rows that rank before their order's previous row."""
    return (pd.Series(rank).groupby(order).diff() < 0).to_numpy()


def _note_numbers(table: OrderTable, order: np.ndarray, rank: np.ndarray) -> None:
    if _descends(order, rank).any():
        table.note(f"Routes follow the steps' numbers, which differ from the sequence of the rows ({_OMIT}).")
    else:
        table.note("Routes follow the steps' numbers.")


def _named_steps(table: OrderTable, order: np.ndarray, source: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the ranks (O,) and names (O,) of steps in the rows' sequence. A second "Wash" is "Wash (2)"."""
    rows: dict[tuple[int, int, str], set[str]] = defaultdict(set)
    keys = zip(order.tolist(), source.tolist(), table.names("step", optional=True), strict=True)
    for key, machine in zip(keys, table.cells["machine"].tolist(), strict=True):
        rows[key].add(machine)
    ranks, names = np.zeros(len(rows), int), np.zeros(len(rows), object)
    visits = Counter[tuple[int, str]]()
    current, used, rank = None, set[str](), 0
    for (owner, row, step), machines in sorted(rows.items()):
        if (owner, step) != current or used & machines:
            current, used, rank = (owner, step), set(), row
            visits[current] += 1
        used |= machines
        ranks[row] = rank
        names[row] = step if visits[owner, step] == 1 else f"{step} ({visits[owner, step]})"
    return ranks[source], names[source]


def _repeats(*columns: np.ndarray) -> np.ndarray:
    """Return a mask (O,) of the rows that equal an earlier row in all ``columns``."""
    return pd.DataFrame(dict(enumerate(columns))).duplicated().to_numpy()
