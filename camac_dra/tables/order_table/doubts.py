"""Find where a second reading of an order table would give other work, or would add a constraint.

Shapes: O rows, with one machine each.
"""

import re
from itertools import repeat

import numpy as np
import pandas as pd

from camac_dra.config.schema.base import shown
from camac_dra.tables.cells.texts import floats
from camac_dra.tables.order_table.dates import are_dates
from camac_dra.tables.order_table.headings import DESCRIPTION, UNKNOWN, is_total, listed, seconds_in, unit_in
from camac_dra.tables.order_table.lists import stem
from camac_dra.tables.order_table.options import USE_ORDER_BOOK
from camac_dra.tables.order_table.table import OrderTable, narrowed

_AMOUNT = r"[0-9.,: ]*[1-9]"  # the beginning of a number or a duration above 0
_DATE = r"[0-9]{1,4}[-/. ][A-Za-z0-9]{1,9}[-/. ][0-9]{2,4}|[A-Za-z]{3} [0-9]{1,2}, [0-9]{4}"
_MOMENT = (
    r"(?i)due|deadline|release|earliest|latest|before|after|arriv|ready|availab"
    r"|(ship|deliver|promis).*(day|week|hour)"
)
# Punctuation, except between digits as in 1-11, and zeros that do not change a number
_DECORATION = r"\.0$|(?<!\d)[-_.#\s]|[-_.#\s](?!\d)|(?<![\d.])0+(?=\d)"
_ANY_MACHINE = r"|m|mc|ma[sc]+hine|r|resource|wc|ap|arbeitsplatz|(work ?)?(cent(er|re)|station)|line|cell"
_MAX_RATIO = 4.0  # of the times of alternatives that are alike
_MAX_ZERO_SHARE = 0.25  # of the rows; some steps, such as sign-offs, take no time
_MAX_PRIORITY = 10  # larger weights are more often masses
_MEANINGS = {
    "step": "the position on the route",
    "time": "the time",
    "setup": "the set-up time",
    "quantity": "a number of pieces that multiplies the time",
    "base_quantity": "the number of pieces that one time is for",
    "places": "the number of orders that a machine takes at once",
    "release": "the earliest start",
    "due": "the due date",
    "unit": "the unit of all times in its row",
    "unavailable_until": "the end of a stop",
}


def doubt_unused_columns(table: OrderTable) -> None:
    """Doubt each role for which an unused column has cells that would change the plan."""
    for role, meaning in _MEANINGS.items():
        columns = table.rival_cells(role, UNKNOWN) if role in ("due", "step") else table.rival_cells(role)
        rivals = [heading for heading, cells in columns.items() if _matters(table, role, heading, cells)]
        if not rivals or table.is_named(role):
            continue
        question = f"{listed(rivals)} may be {meaning}"
        readings = dict.fromkeys(rivals, "to read it")
        if not table.options.supports(role):
            question, readings = f"{question}, which this scenario lacks (for that, {USE_ORDER_BOOK})", {}
        table.require_choice(role, question, readings | table.without(role, rivals[0]))


def doubt_predecessors(table: OrderTable, rows: pd.DataFrame, finished: pd.DataFrame) -> None:
    """Doubt the columns that tie a row to anything but its order's earlier or ``finished`` steps."""
    order = rows["order"]
    declared = table.rival_cells("predecessors")
    for heading, column in table.rival_cells("predecessors", "due", UNKNOWN).items():
        cells = column.reset_index(drop=True)
        is_tied = ~cells.str.fullmatch(r"(?i)|0|none")
        if heading in declared:
            steps = zip(order, rows.get("step", table.cells.get("step", ())), rows["rank"], strict=False)
            done = zip(finished["order"], finished.get("step", ()), repeat(-np.inf))
            ranks = {
                (name, f"{prefix}{step}"): rank
                for name, step, rank in (*done, *steps)
                for prefix in ("", f"{name}-", f"{name}/")
            }
            other = np.array([ranks.get(key, np.nan) for key in zip(order, cells, strict=True)])
            is_tied &= ~(other > rows["rank"] if "succ" in heading.lower() else other < rows["rank"])
        else:  # a column that names only other orders
            is_order = cells.isin(order) & (cells != order)
            is_tied &= bool((is_order & cells.str.contains("[A-Za-z]"))[is_tied].all())
        if is_tied.any():
            question = (
                f"{shown(heading)} has {shown(cells[is_tied].iloc[0])}, but an operation waits only for its "
                "order's earlier steps"
            )
            remedy = "Make the dependent work one order"
            table.doubt_cells("predecessors", question, {"": "to ignore it"}, is_tied, remedy)


def doubt_similar_names(table: OrderTable, rows: pd.DataFrame) -> None:
    """Doubt an instance's machines or families that differ only in punctuation or zeros, like "Saw #01"."""
    for role in rows.columns.intersection(["machine", "family"]):
        names = rows[["instance", role]].drop_duplicates()
        keys = names.assign(**{role: [re.sub(_DECORATION, "", name.casefold()) for name in names[role]]})
        if (is_twin := keys.duplicated() & (keys[role] != "")).any():
            twins = listed(names[role][(keys == keys[is_twin].iloc[0]).all(axis=1)].tolist())
            readings = {table.headings[role]: "if they differ"}
            table.doubt_cells(role, f"{twins} may be one {role}", readings, remedy="Use one spelling")


def doubt_merged_rows(table: OrderTable, rows: pd.DataFrame, source: np.ndarray) -> None:
    """Doubt the rows that share a step, unless they are clearly alternative machines for one operation.

    ``source`` (O,) is each row's index before lists were expanded.
    """
    operation = rows.groupby(["instance", "order", "rank"]).ngroup()
    is_merged = pd.Series(source).groupby(operation).transform("nunique") > 1
    if not is_merged.any():
        return
    step = table.headings["step"]
    readings = {"": "to plan every row, from top to bottom", step: "to plan one of them, as alternatives"}
    question = f"rows with the same {shown(step)} may be separate operations"
    is_clear = pd.Series(step == "step", rows.index)  # the documented format
    order = [rows["instance"], rows["order"]]
    has_route = operation.groupby(order).transform("nunique") > 1
    for heading, column in table.rival_cells("step", UNKNOWN).items():
        cells = column.mask(column == "").reset_index(drop=True)
        differs = is_merged & (cells.groupby(operation).transform("nunique") > 1)
        if differs.any() and (heading in table.rival_cells("step") or column.str.contains("[A-Za-z]").any()):
            names = listed(cells[operation == operation[differs].iloc[0]].dropna().unique().tolist())
            table.doubt_cells("step", f"{question}, as {shown(heading)} differs ({names})", readings, differs)
            return
        if re.search(DESCRIPTION, heading):
            is_of_order = (cells.groupby(order).transform("nunique") == 1) & has_route
            is_clear |= cells.notna().groupby(operation).transform("all") & ~is_of_order
    if not is_clear.all():
        stems = rows["machine"].map(stem).str.lower().str.strip(" _-#")
        is_common = 3 * operation[is_merged].nunique() > max(operation.nunique(), 3)
        is_alike = stems.groupby(operation).transform("nunique") == 1
        fixed = rows["machine"].where(~operation.duplicated(keep=False))
        in_series = stems[fixed.groupby([*order, stems]).transform("nunique") > 1]  # on some route
        is_clear |= is_alike & (is_common | ~(stems.str.fullmatch(_ANY_MACHINE) | stems.isin(in_series)))
    if "quantity" in table:  # a lot may be split between machines
        is_clear &= pd.Series(table.numbers_or_nan("quantity")).groupby(operation).transform("nunique") <= 1
    has_peer = _has_similar_time(rows["time"], operation).groupby(rows["machine"]).transform("any")
    if (is_doubtful := is_merged & ~(is_clear & has_peer)).any():
        machines = listed(rows["machine"][operation == operation[is_doubtful].iloc[0]].tolist())
        table.doubt_cells("step", f"{question}, on {machines}", readings, is_doubtful)
    table.note("Rows of one step are alternative machines.")


def doubt_missing_work(table: OrderTable, rows: pd.DataFrame, running: np.ndarray) -> None:
    """Doubt times of 0 that are common or, in an export, fill an order or may bar one of its machines."""
    is_zero = (rows["time"] + rows.get("setup", 0.0) == 0.0) & ~running
    order = [rows["instance"], rows["order"]]
    operation = [*order, rows["rank"]]
    is_odd = is_zero.groupby(order).transform("all") | ~is_zero.groupby(operation).transform("all")
    is_common = is_zero.mean() > _MAX_ZERO_SHARE
    is_odd &= is_common or table.headings["time"] != "time"
    is_doubtful = is_zero & (is_odd | (is_common and is_zero.sum() > 1))
    if is_doubtful.any() and not is_zero.all():
        factors = " or ".join(shown(table.headings[role]) for role in ("time", "quantity") if role in table)
        question, remedy = f"a 0 in {factors} may stand for a missing value", "Fill it in, or remove the row"
        table.doubt_cells(
            "time", question, {table.headings["time"]: "if it takes no time"}, is_doubtful, remedy
        )


def doubt_weights(table: OrderTable, weights: pd.Series) -> None:
    """Note the meaning of the stated ``weights``, and doubt those that may be masses."""
    heading = table.headings["weight"]
    table.note(f"{shown(heading)} is the cost of lateness, so orders with a larger weight come first.")
    is_usual = weights.max() <= _MAX_PRIORITY and (heading == "weight" or not (weights % 1).any())
    is_cost = is_usual or table.is_named("weight") or re.search("(?i)tardiness|priority", heading)
    if not is_cost and weights.nunique() > 1:
        readings = {"": "for a mass", heading: "for the cost"}
        table.require_choice("weight", f"{shown(heading)} may be a mass, or the cost of lateness", readings)


def _matters(table: OrderTable, role: str, heading: str, cells: pd.Series) -> bool:
    """Return whether an unused column's ``cells`` (O,) would change the plan if they had ``role``."""
    time = table.headings["time"]
    if role == "step":
        is_numbered = "step" in table and table.cells["step"].str.contains(r"\d").all()
        return not is_numbered and _reorders(table, heading, cells)
    is_amount = narrowed(cells).str.match(_AMOUNT)
    if role in ("release", "due", "unavailable_until"):
        if role in table or (role == "due" and table.options.plain):
            return False
        is_plain = role == "unavailable_until" or bool(re.search(_MOMENT, heading))
        return (is_plain and bool(is_amount.any())) or are_dates(cells)
    if role == "unit":
        units = {seconds_in(cell) for cell in cells.unique() if cell.casefold() != "m"}
        is_same = "unit" in table and (cells == table.cells["unit"]).all()
        return not is_same and bool(units - {None, unit_in(time)})
    if (role == "quantity" and is_total(time)) or (
        role == "time" and is_total(heading) and ("quantity" in table or table.is_named("quantity"))
    ):
        return False
    used = table.cells[role] if role in table else "" if role == "setup" else "1"
    return bool((is_amount & ~cells.str.match(_DATE) & (cells != used)).any())


def _reorders(table: OrderTable, heading: str, cells: pd.Series) -> bool:
    """Return whether ``cells`` (O,) may number each order's route, but not from top to bottom."""
    numbers, order = pd.Series(floats(cells), cells.index), table.order_keys()
    gaps = numbers.sort_values().groupby(order).diff().dropna()
    is_count = (gaps == 10).mean() > 0.5 or (len(gaps) > 2 and (gaps == 1).all())
    is_route = (is_count and numbers.min() <= 10) or re.match("(?i)a[fv]o|opr.?seq", heading)
    return bool(is_route and (numbers.groupby(order).diff() < 0).any())


def _has_similar_time(times: pd.Series, operation: pd.Series) -> pd.Series:
    """Return whether each row (O,) has an alternative that takes about as long."""
    by_time = np.lexsort((times, operation))
    time, key = times.to_numpy()[by_time], operation.to_numpy()[by_time]
    is_close = (key[1:] == key[:-1]) & ~(time[1:] > _MAX_RATIO * time[:-1])  # or unreadable
    return pd.Series(np.append(is_close, False) | np.append(False, is_close), by_time).sort_index()
