"""Expand lists of alternative machines, such as "M1|M2", into a row per machine.

Shapes: J rows before the expansion, O after it.
"""

import re
from collections.abc import Set
from itertools import chain

import numpy as np

from camac_dra.tables.order_table.headings import is_plural, listed, offers_choice
from camac_dra.tables.order_table.options import USE_ORDER_BOOK
from camac_dra.tables.order_table.table import OrderTable
from camac_dra.tables.shop_limits import check_rows
from camac_dra.tables.text.decimals import NUMBER

_USUAL_SEPARATORS = ("|", ";", ",")
_SEPARATORS = (*_USUAL_SEPARATORS, "\n", " or ", "/", " ")  # in order of precedence
_DECIMAL_MEASURE = re.compile(r"\d,\d+ ?[^\W\d]")  # as in "Press 2,5t"
_BRACKETS = re.compile(r"\[[^\[\]]+\]|\{[^{}]+\}|\([^()]+\)")


def expand_lists(table: OrderTable) -> np.ndarray:
    """Give each listed machine a row of ``table``, and return each row's former index (O,)."""
    cells = table.cells["machine"].tolist()
    separators = _find_separators(table)
    if not separators:
        return np.arange(len(cells))
    lists = {cell: _split(cell, separator) for cell, separator in separators.items()}
    machines = [lists.get(cell, [cell]) for cell in cells]
    counts = np.array([len(names) for names in machines])
    if table.options.plain:
        rule = f"must be a single machine in this scenario (for alternative machines, {USE_ORDER_BOOK})"
        table.fault(counts > 1, "machine", rule)
        return np.arange(len(cells))
    check_rows(table.path, counts.sum())
    is_short = [_is_abbreviated(names) for names in machines]
    table.fault(is_short, "machine", "must give each name in full, as in M1|M2")
    _describe_lists(table, counts > 1)
    columns = {"machine": list(chain.from_iterable(machines))}
    alone = {names[0] for names in machines if len(names) == 1}.union(table.machine_cells["machine"])
    if only_listed := sorted(set(columns["machine"]) - alone):
        table.note(f"These machines occur only in lists: {listed(only_listed)}.")
    for role in ("time", "setup"):
        if role in table:
            columns[role] = _expand_times(table, role, [separators.get(cell, "") for cell in cells], counts)
    source = np.repeat(np.arange(len(cells)), counts)
    table.replace_cells(table.cells.iloc[source].assign(**columns))
    return source


def stem(name: str) -> str:
    """Return a machine's name without a last number or letter, as in "Mill 2" and "Mill B"."""
    return re.sub(r"\d{1,9}$|[ _-][A-Z]$", "", name)


def _describe_lists(table: OrderTable, is_list: np.ndarray) -> None:
    """Note the lists (J,), and doubt one that may be an order's whole route."""
    heading = table.headings["machine"]
    is_only_row = ~table.cells["order"].duplicated(keep=False) & ("step" not in table)
    is_doubtful = is_list & is_only_row & ~table.cells["machine"].str.contains(r"\|| or ")
    if is_doubtful.any() and not offers_choice(heading):
        question = f"{table.example('machine', is_doubtful)} may be a route"
        readings = {heading: "if they are alternatives"}
        table.doubt_cells("machine", question, readings, is_doubtful, "Give each operation a row")
    if is_list.any():
        table.note(f"Cells such as {table.example('machine', is_list)} list alternative machines.")


def _find_separators(table: OrderTable) -> dict[str, str]:
    """Return the separator of each machine cell that is a list, and doubt a name that resembles one."""
    machines = table.cells["machine"]
    if table.options.live:  # a guess would depend on the other rows, and so change between states
        return {cell: "|" for cell in machines.tolist() if "|" in cell}
    times = dict(zip(machines.tolist(), table.cells["time"].tolist(), strict=True))
    candidates = {cell: next((sign for sign in _SEPARATORS if sign in cell), "|") for cell in times}
    expects_lists = is_plural(table.headings["machine"])
    known = set(times)
    for _ in range(2):  # the machines of clear lists help to recognise the others
        separators = {
            cell: separator
            for cell, separator in candidates.items()
            if _is_list(cell, separator, times[cell], known, expects_lists, table.options.plain)
        }
        known.update(name for cell, separator in separators.items() for name in _split(cell, separator))
    suspects = [cell for cell in times if cell not in separators and _resembles_list(cell, known)]
    if (is_doubtful := machines.isin(suspects)).any():
        remedy = USE_ORDER_BOOK if table.options.plain else "separate them with |"
        question = f"{table.example('machine', is_doubtful)} may be several machines"
        readings = {table.headings["machine"]: "if it is one"}
        table.doubt_cells("machine", question, readings, is_doubtful, f"For alternatives, {remedy}")
    return separators


def _is_list(cell: str, separator: str, time: str, known: Set[str], expects_lists: bool, plain: bool) -> bool:
    """Return whether a cell is a list, rather than a name such as "Lathe, large" or "Cut/Weld"."""
    names = _split(cell, separator)
    if _BRACKETS.fullmatch(cell) and not plain:
        return separator != " " or len(names) == 1 or _are_machines(names, known) or names[0].isdecimal()
    if separator not in cell:
        return False
    if separator == " ":  # "Drill press" is one machine, even in a shop with a drill and a press
        return not plain and _are_machines(names, set())
    if len(_split(time, separator)) == len(names) > 1 and not re.fullmatch(NUMBER, time):
        return True
    if separator not in _USUAL_SEPARATORS or (separator == "," and _DECIMAL_MEASURE.search(cell)):
        return not plain and _are_machines(names, known)
    if expects_lists or _are_machines(names, known):
        return True
    return not plain and (
        separator != "," or ", " not in cell or names[0].isdecimal() or not known.isdisjoint(names)
    )


def _are_machines(names: list[str], known: Set[str]) -> bool:
    """Return whether all names occur elsewhere, or differ only in a last number or letter (M1, M2)."""
    stems = set(map(stem, names))
    return len(names) > 1 and (known >= set(names) or (len(stems) == 1 and stems != {""}))


def _is_abbreviated(names: list[str]) -> bool:
    """Return whether a list is like "CNC 1;2;3"."""
    first, *others = names
    return bool(others and re.search(r"\D\d\d?$", first)) and all(
        name.isdecimal() and len(name) <= 2 for name in others
    )


def _resembles_list(cell: str, known: Set[str]) -> bool:
    """Return whether a name joins machines that are numbered alike, or one that also occurs alone."""
    names = [name.strip() for name in re.split(r"[|;,/\n+&>→]|->| and | or ", cell)]
    is_joined = len(names) > 1 and not _DECIMAL_MEASURE.search(cell)
    return is_joined and (_are_machines(names, known) or not known.isdisjoint(names))


def _split(cell: str, separator: str) -> list[str]:
    if _BRACKETS.fullmatch(cell):
        entries = [entry.strip().strip("'\"") for entry in cell[1:-1].split(separator)]
    else:
        entries = [entry.strip() for entry in cell.split(separator)]
    return [entry for entry in entries if entry] or [""]


def _expand_times(table: OrderTable, role: str, separators: list[str], counts: np.ndarray) -> list[str]:
    """Return a cell (O,) for each machine, given each row's separator (J,) and number of machines (J,)."""
    cells = table.cells[role]
    has_comma = (cells.str.fullmatch(NUMBER) & cells.str.contains(",")).to_numpy()
    is_split = has_comma & (np.array(separators) == ",")
    if table.separator != "," or (has_comma & ~is_split).any():
        table.fault(is_split, role, "could be one number or a list (separate the machines with |)")
    times = [
        _split(cell, separator) if separator and not (separator == " " and cell[-1:].isalpha()) else [cell]
        for cell, separator in zip(cells.tolist(), separators, strict=True)
    ]
    lengths = np.array([len(entries) for entries in times])
    table.fault((lengths > 1) & (lengths != counts), role, "must be one value, or one for each machine")
    if (lengths > 1).any():
        table.note(f"Cells such as {table.example(role, lengths > 1)} give each machine's {role}.")
    if (
        (is_pair := has_comma & ~is_split & (counts == 2)).any()
        and table.separator == ","
        and is_pair[has_comma].all()
    ):
        question = f"{table.example(role, is_pair)} may be a {role} for each machine"
        readings = {table.headings[role]: "if it is one number"}
        table.doubt_cells(role, question, readings, is_pair, "Separate them with |")
    return [
        entry for entries, count in zip(times, counts, strict=True) for entry in (entries * count)[:count]
    ]
