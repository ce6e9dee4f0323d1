"""Find a table's header row, either from known column names or from the table's layout.

For a plain CSV file, detection from the layout gives the same header as ``pandas.read_csv``.
"""

import re
import unicodedata
from collections.abc import Callable, Sequence

from camac_dra.tables.text.decimals import NUMBER
from camac_dra.tables.text.layout import SEPARATORS, Header, find_layout, first_rows, kind_of


def folded(heading: str) -> str:
    """Return a heading in lower case, with underscores between its words."""
    return re.sub(r"[\s_-]+", "_", unicodedata.normalize("NFKC", heading).strip().casefold())


def find_header_with(head: str, names: Sequence[str], key: Callable[[str], str] = folded) -> Header | None:
    """Find a table's header row by looking for the expected column ``names`` in the text ``head``.

    The row that contains the most of these names is returned. If several rows tie, the first is returned. The
    result is None if the text is empty. ``key`` maps a heading to the folded name that it stands for.
    """
    wanted = set(map(folded, names))
    rows = [header for separator in SEPARATORS for header in _filled_rows(head, separator)]

    def fit(row: Header) -> tuple[int, int, int]:
        return len(wanted.intersection(map(key, row.names))), -row.line, len(row.names)

    # No later row can beat a first line that has all the names.
    complete = [row for row in rows if row.line == 1 and fit(row)[0] == len(wanted)]
    return max(complete or rows, key=fit, default=None)


def data_above(head: str, header: Header) -> int | None:
    """Return the number of the first line above the header that looks like data, or None.

    Data can end up above the header when a spreadsheet is sorted together with its header row.
    """
    rows = _filled_rows(head, header.separator)
    expected = next((_kinds(row) for row in rows if row.line > header.line), [])
    above = (row.line for row in rows if row.line < header.line and _kinds(row) == expected)
    return next(above, None) if any(expected) else None


def first_header(head: str) -> Header | None:
    """Detect a table's header row from ``head``, the start of the table's text.

    A result of None means that the caller should use the defaults of ``pandas.read_csv``. Either the table is
    an ordinary comma-separated file with its header first, or no header could be identified.
    """
    rows = {separator: _filled_rows(head, separator) for separator in ";\t,|"}  # the first wins a tie
    if not all(rows.values()):
        return None
    if declared := re.match(r"sep=([;\t,|])\n", head):  # as Excel reads it
        return next(iter(rows[declared[1]][1:]), None)
    if _has_consistent_width(rows[","]):  # another separator is then plausible only if all commas are decimal
        rows = {sign: parsed for sign, parsed in rows.items() if sign == "," or _commas_are_decimal(parsed)}
    even = [parsed[0] for parsed in rows.values() if _has_consistent_width(parsed)]
    first = max(even, key=lambda row: len(row.names), default=rows[","][0])
    is_split = any(len(row.names) > 1 for row in rows[","])  # by commas outside quotation marks
    if len(first.names) == 1 and is_split and ";" in rows and _is_column_of_numbers(rows[";"]):
        return rows[";"][0]
    return _find_header_below_title(head, first) or (None if first.separator == "," else first)


def _filled_rows(head: str, separator: str) -> list[Header]:
    rows, lines = first_rows(head, separator)
    return [Header(separator, row, line) for row, line in zip(rows, lines, strict=True) if any(row)]


def _kinds(row: Header) -> list[str]:
    return [kind_of(cell) for cell in row.names]


def _has_consistent_width(rows: Sequence[Header]) -> bool:
    """Return whether the first row has several cells, and most other rows have that same number of cells."""
    width = len(rows[0].names)
    below = [len(row.names) for row in rows[1:]]
    if rows[0].separator != "," and not any("," in name for name in rows[0].names):
        return width > 1 and (not below or max(below) > 1)  # the separator cannot be a comma
    return width > 1 and 2 * below.count(width) >= len(below)


def _commas_are_decimal(rows: Sequence[Header]) -> bool:
    return all(re.fullmatch(NUMBER, cell.strip()) for row in rows[1:] for cell in row.names if "," in cell)


def _is_column_of_numbers(rows: Sequence[Header]) -> bool:
    return all(re.fullmatch(NUMBER, ";".join(row.names)) for row in rows[1:])


def _find_header_below_title(head: str, first: Header) -> Header | None:
    """Return the real header if the row ``first`` is a title, with too few cells for one; else None."""
    layout = find_layout(head)
    if layout is None or layout.line <= first.line:
        return None
    width = len(layout.names)
    filled = sum(map(bool, first.names))
    adjacent = layout.line == first.line + 1 and layout.separator == first.separator == ","
    if adjacent and 1 < filled == len(first.names) == width - 1:  # pandas takes the extra column for labels
        return None
    if first.names[0] and (len(first.names) < width or 2 * filled <= width):
        return layout
    return None
