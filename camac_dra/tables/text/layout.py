"""Detect the layout of delimited text: its separator and its header line."""

import csv
import io
import re
import unicodedata
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice, pairwise

SEPARATORS = ",;\t|"
_LINES = 200  # lines examined to detect the layout
_KINDS = re.compile(
    r"(?P<date>\d+(?P<sign>[-/.])\d+(?P=sign)\d+.*|\d{4}-\d\d)"
    r"|(?P<clock>\d+:\d\d.*)"
    r"|(?P<number>[^\w]*\d[\d\W]*([eE][+-]?\d+)?[ A-Za-zµ%]{0,4})"
)
_LONG = 90  # longer cells are descriptions, not headings
_COUNTED = 4  # this many consecutive integers count as headings, such as hours 1 to 24


@dataclass(frozen=True)
class Header:
    """The row that holds a table's column names."""

    separator: str
    names: list[str]
    line: int  # from 1; 0: there is none

    @property
    def notes(self) -> list[str]:
        """The messages to show the user about the position of the header."""
        if not self.line:
            return ["The table has no header, so its columns are numbered."]
        return [f"The table begins in line {self.line}; the lines above it are skipped."] * (self.line > 1)


@dataclass(frozen=True)
class TextLayout(Header):
    """The header and the first data line of a delimited text."""

    first_row: int  # its line, from 1
    fit: int  # 0: there are no headings, 1: their number is off by one, 2: each column has one


def find_layout(head: str) -> TextLayout | None:
    """Detect the layout from the first lines of a text; return None if they are not a table."""
    results = [layout for sign in SEPARATORS if (layout := _layout_for(sign, head)) is not None]
    return max(results, key=lambda one: (one.fit, len(one.names), -one.first_row), default=None)


def first_rows(head: str, separator: str) -> tuple[list[list[str]], list[int]]:
    """Return the first rows as lists of stripped cells, and the line number at which each row starts."""
    lines = islice(io.StringIO(head), _LINES)  # splitlines would also split at form feeds
    reader = csv.reader(lines, delimiter=separator)
    rows: list[list[str]] = []
    begins = [1]
    with suppress(csv.Error):  # an unterminated cell
        for row in reader:
            rows.append([cell.strip() for cell in row])
            begins.append(reader.line_num + 1)
    return rows, begins[:-1]


def _layout_for(separator: str, head: str) -> TextLayout | None:
    """Detect a table's layout from its ``head``; None if that is no table with this ``separator``."""
    rows, begins = first_rows(head, separator)
    width = Counter(len(row) for row in rows if any(row)).most_common(1)[0][0] if any(map(any, rows)) else 0
    if width < 2:
        return None
    whole = [row for row in rows if len(row) == width]
    usual = _usual_kinds(whole[1:] or whole)
    if not any(usual):
        return None
    full = sorted(sum(map(bool, row)) for row in whole)[len(whole) // 2]  # median of filled cells
    data = (n for n, row in enumerate(rows) if len(row) == width and _is_data(row, usual, full / 2))
    first = next(data, 0)
    above = [
        number
        for number, row in enumerate(rows[:first])
        if any(row) and abs(len(row) - width) < 2
        if len(row) == width or not _is_data(_fit_to_width(row, width, last_is_empty=True), usual, 0)
    ]
    if not above and any(
        kind == "date" != kind_of(cell) for cell, kind in zip(rows[first], usual, strict=False)
    ):
        above = [first] * (first + 1 < len(rows))  # numeric headings next to the date column's heading
    if not above:
        names = [f"column {n}" for n in range(1, width + 1)]
        return TextLayout(separator, names, 0, begins[first], 0)
    header_row = max(above, key=lambda number: (_header_score(rows[number], usual), number))
    names = _fit_to_width(
        rows[header_row], width, last_is_empty=not any(row[-1] for row in rows[first:] if len(row) == width)
    )
    if len({*names} - {""}) < len(names) - names.count("") and header_row - 1 in above:  # group headings
        names = _with_groups(_fit_to_width(rows[header_row - 1], width, last_is_empty=True), names)
    fit = 1 + (len(rows[header_row]) == width or len(rows[header_row]) > 2)
    return TextLayout(separator, _unique_names(names), begins[header_row], begins[header_row + 1], fit)


def kind_of(cell: str) -> str:
    """Classify a cell's text as ``date``, ``clock`` (a time of day) or ``number``.

    The result is ``""`` for any other text.
    """
    found = _KINDS.fullmatch(cell)
    return str(found.lastgroup) if found else ""


def _usual_kinds(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the most common cell type in each column, as classified by `kind_of` (date, number, etc.)."""
    return [
        Counter(map(kind_of, filled)).most_common(1)[0][0] if (filled := list(filter(None, column))) else ""
        for column in zip(*rows, strict=True)
    ]


def _is_data(row: Sequence[str], usual: Sequence[str], min_cells: float) -> bool:
    """Return whether a row looks like data, rather than a header or introductory text above the table.

    ``usual`` gives the most common cell type in each column, and the cells of a data row must mostly match
    those types. A data row must also have at least ``min_cells`` non-empty cells. This rules out introductory
    lines that happen to contain the separator.

    A row of consecutive integers, such as the hours 1 to 24, is treated as a header.
    """
    if sum(map(bool, row)) < min_cells:
        return False
    cells = [(cell, kind) for cell, kind in zip(row, usual, strict=True) if cell and kind]
    fits = [cell for cell, kind in cells if kind_of(cell) == kind]
    counted = [int(cell) for cell in fits if cell.isdecimal()]
    if (
        len(counted) >= _COUNTED
        and len(counted) == len(fits)
        and {b - a for a, b in pairwise(counted)} == {1}
    ):
        return False
    numbers = any(kind_of(cell) == "number" for cell in fits)  # a date alone may be part of a title
    return 2 * len(fits) + numbers > max(1, len(cells))


def _header_score(row: Sequence[str], usual: Sequence[str]) -> int:
    """Return how much a row looks like a header: short, distinct cells, and no dates in columns of dates."""
    dates = sum(kind == "date" == kind_of(cell) for cell, kind in zip(row, usual, strict=False))
    return len({cell for cell in row if 0 < len(cell) <= _LONG}) - 2 * dates


def _fit_to_width(names: list[str], width: int, *, last_is_empty: bool) -> list[str]:
    """Truncate column names to ``width``, or add a blank one for an empty last column or a leading index."""
    if len(names) < width:
        return [*names, ""] if last_is_empty else ["", *names]
    return names[:width]


def _with_groups(groups: list[str], names: list[str]) -> list[str]:
    """Merge a two-row header into one list of column names.

    ``groups`` is the upper row, whose headings each span several columns. A heading appears only in the first
    column that it spans. ``names`` is the lower row. For example, ``["A", "", "B"]`` above
    ``["min", "max", "min"]`` gives ``["A min", "A max", "B min"]``.
    """
    results = []
    group = ""
    for above, name in zip(groups, names, strict=True):
        group = above or group
        results.append(f"{group} {name}".strip())
    return results


def plain_heading(heading: str) -> str:
    """Normalise a heading's spaces and typographic variants, so that "CO₂" becomes "CO2"."""
    return " ".join(unicodedata.normalize("NFKC", heading).split())


def _unique_names(names: Sequence[str]) -> list[str]:
    """Normalise column names. A blank or duplicate name is made unique by adding the column's number."""
    results = dict[str, None]()
    for number, name in enumerate(names, 1):
        plain = plain_heading(name) or f"column {number}"
        while plain in results:
            plain = f"{plain} ({number})"
        results[plain] = None
    return list(results)
