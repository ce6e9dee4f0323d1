"""Remove the finished rows of an order table, and doubt other signs of progress.

Shapes: J rows.
"""

import re

import pandas as pd

from camac_dra.config.schema.base import shown
from camac_dra.tables.order_table.headings import DESCRIPTION
from camac_dra.tables.order_table.state import NOT_RUNNING, YES, running_marks
from camac_dra.tables.order_table.table import OrderTable

_DONE = (
    r"done|completed?|finished|closed|cancell?ed|deleted|shipped|fertig|erledigt|abgeschlossen|100 ?%"
    r"|(\w+ )*(cnf|teco|rück|tabg)( \w+)*"
)
_OPEN = (
    rf"{NOT_RUNNING}|0 ?%|open(ed)?|new|created|planned|scheduled|released|ready|waiting|pending|queued"
    r"|not started|to ?do|late|on time|offen|geplant|freigegeben|firm( planned)?|waiting for another \w+"
    r"|(rel|crtd|frei|er[oö]f)( +(prt|prc|macm|mspt|nmat|gmps|setc|druc|vokl|mabs|fmat|abrv))*"  # of SAP
)
_BEGUN = rf"{_DONE}|in[ _]pro(gress|cess)|started|running|wip|on hold"
_QUESTION = rf"(?i)(is|op|operation)?[ _]?({_DONE})\??"  # a heading under which yes means done
_SIGN = (
    r"(?i)progress|started|finished( at| on)?$|complete(?! ?by)|\bdone\b|produced|running$|actual.?(end|fin)"
    r"|^on.?hold"
)


def drop_finished(table: OrderTable) -> pd.DataFrame:
    """Remove the rows whose ``status`` is done, and return them. A history of past work keeps them."""
    before = table.cells
    if not table.options.history:
        if "status" in table:
            _apply_status(table)
        _doubt_other_columns(table)
    return before.drop(table.cells.index)


def _doubt_other_columns(table: OrderTable) -> None:
    for heading, column in table.rival_cells().items():
        cells, is_sign = column.str.lower(), re.search(_SIGN, heading) or re.fullmatch(_QUESTION, heading)
        is_description = re.search(DESCRIPTION, heading) and not (is_sign or "stat" in heading.lower())
        if is_description or re.search("(?i)material|pay|drawing", heading):
            continue
        has_progress = ~cells.str.fullmatch(_OPEN) if is_sign else cells.str.fullmatch(_BEGUN)
        if (has_progress := has_progress & ~running_marks(table)).any():
            question = f"{shown(heading)} suggests that work has been done, or is on hold"
            readings = table.without("status", heading)
            if table.options.supports("status") and _is_done(cells, heading).any():
                readings[heading] = "to leave out finished rows"
            table.doubt_cells("status", question, readings, has_progress, "Give only the time that is left")


def _apply_status(table: OrderTable) -> None:
    heading, cells, order = table.headings["status"], table.cells, table.order_keys()
    status = cells["status"].str.lower().str.replace("_", " ")
    if re.search("(?i)order|job", heading):  # one row is enough
        status = status.mask(status == "", status.groupby(order).transform("max"))
    is_done = _is_done(status, heading)
    if is_done.all():
        table.require_choice("status", f"{shown(heading)} marks every row as finished", {"": "to plan them"})
        return
    if (is_unclear := ~(is_done | status.str.fullmatch(_OPEN) | running_marks(table))).any():
        question = (
            f"{table.example('status', is_unclear)} in {shown(heading)} does not say how much work is left"
        )
        remedy = "Remove what is not to be planned, and mark work in progress in a column running"
        readings = {heading: "to plan all unfinished rows in full"} if is_done.any() else {}
        table.doubt_cells(
            "status", question, readings | {"": "to plan every row in full"}, is_unclear, remedy
        )
    if (
        "step" in table
        and (is_split := is_done & ~is_done.groupby([*order, cells["step"]]).transform("all")).any()
    ):
        question = "only one of this step's rows is finished"
        remedy = "If they are alternatives, mark them all"
        table.doubt_cells("status", question, {heading: "to plan the others"}, is_split, remedy)
    if is_done.any():
        table.note(f"Finished rows, by {shown(heading)}: {is_done.sum():,}. They are not planned.")
        for role in (role for role in ("release", "due", "weight", "quantity") if role in table):
            is_lost = cells[role].mask(is_done, "").groupby(order).transform("max") == ""
            last = cells[role].mask(cells[role] == "").groupby(order).transform("last").fillna("")
            cells = cells.assign(**{role: cells[role].mask(is_lost, last)})
        table.replace_cells(cells[~is_done])


def _is_done(cells: pd.Series, heading: str) -> pd.Series:
    """Return a mask (J,) of the lower-case cells that say so. Under a heading such as "Done", yes does."""
    return cells.str.fullmatch(f"{_DONE}|{YES}" if re.fullmatch(_QUESTION, heading) else _DONE)
