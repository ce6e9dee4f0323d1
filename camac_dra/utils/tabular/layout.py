"""Where the cells of a text are: what stands between them, and which line names the columns."""

from __future__ import annotations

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
_LINES = 200  # that show the layout
_CLOCK = re.compile(r"\d+:\d\d.*")
_DATE = re.compile(r"\d+([-/.])\d+\1\d+.*|\d{4}-\d\d")
_NUMBER = re.compile(r"[^\w]*\d[\d\W]*([eE][+-]?\d+)?[ A-Za-zµ%]{0,4}")
_LONG = 90  # characters of a description rather than a heading
_COUNTED = 4  # numbers of headings that count up, such as hours 1 to 24


@dataclass(frozen=True)
class Layout:
    """How a text is laid out."""

    separator: str
    names: list[str]
    header: int  # the line of the names, from 1; 0: there is none
    line: int  # of the first row, from 1
    several_lines: bool  # whether cells have line breaks
    notes: list[str]
    fit: int  # 0: there are no headings, 1: their number is off by one, 2: each column has one


def find_layout(head: str) -> Layout | None:
    """Return the layout of a text by its first lines; None where these are no table."""
    found = [layout for sign in SEPARATORS if (layout := _parted_by(sign, head)) is not None]
    return max(found, key=lambda one: (one.fit, len(one.names), -one.line), default=None)


def first_rows(head: str, separator: str) -> tuple[list[list[str]], list[int]]:
    """Return the stripped cells of the first rows, and the line in which each begins."""
    lines = islice(io.StringIO(head), _LINES)  # splitlines would also split at form feeds
    reader = csv.reader(lines, delimiter=separator)
    rows: list[list[str]] = []
    begins = [1]
    with suppress(csv.Error):  # a cell without end
        for row in reader:
            rows.append([cell.strip() for cell in row])
            begins.append(reader.line_num + 1)
    return rows, begins[:-1]


def _parted_by(separator: str, head: str) -> Layout | None:
    """Return the layout if cells are parted by this sign."""
    rows, begins = first_rows(head, separator)
    width = Counter(len(row) for row in rows if any(row)).most_common(1)[0][0] if any(map(any, rows)) else 0
    if width < 2:
        return None
    whole = [row for row in rows if len(row) == width]
    usual = _usual_kinds(whole[1:] or whole)
    if not any(usual):
        return None
    full = sorted(sum(map(bool, row)) for row in whole)[len(whole) // 2]  # cells, of most lines
    data = (n for n, row in enumerate(rows) if len(row) == width and _is_data(row, usual, full / 2))
    first = next(data, 0)
    above = [
        number
        for number, row in enumerate(rows[:first])
        if any(row) and abs(len(row) - width) < 2
        if len(row) == width or not _is_data(_fitted(row, width, last_is_empty=True), usual, 0)
    ]
    if not above and any(
        kind == "date" != kind_of(cell) for cell, kind in zip(rows[first], usual, strict=False)
    ):
        above = [first] * (first + 1 < len(rows))  # numbers as headings, beside that of the dates
    several = any(after - before > 1 for before, after in pairwise(begins))
    if not above:
        note = "There are no names above the columns: they go by their numbers."
        names = [f"column {n}" for n in range(1, width + 1)]
        return Layout(separator, names, 0, begins[first], several, [note], 0)
    named = max(above, key=lambda number: (_as_headings(rows[number], usual), number))
    names = _fitted(
        rows[named], width, last_is_empty=not any(row[-1] for row in rows[first:] if len(row) == width)
    )
    if len({*names} - {""}) < len(names) - names.count("") and named - 1 in above:  # groups stand above
        names = _with_groups(_fitted(rows[named - 1], width, last_is_empty=True), names)
    notes = [f"The table begins in line {begins[named]}; what stands above is left out."] * (
        begins[named] > 1
    )
    fit = 1 + (len(rows[named]) == width or len(rows[named]) > 2)
    return Layout(separator, _all_different(names), begins[named], begins[named + 1], several, notes, fit)


def kind_of(cell: str) -> str:
    """Return what a cell is if it begins with digits: the same for all rows of a column."""
    kinds = {"date": _DATE, "clock": _CLOCK, "number": _NUMBER}
    return next((kind for kind, form in kinds.items() if form.fullmatch(cell)), "")


def _usual_kinds(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return what most cells of each column are."""
    return [
        Counter(map(kind_of, filled)).most_common(1)[0][0] if (filled := list(filter(None, column))) else ""
        for column in zip(*rows, strict=True)
    ]


def _is_data(row: Sequence[str], usual: Sequence[str], least: float) -> bool:
    """Whether a line has what is usual, unlike names; hours that count up from 1 to 24 are names.

    It must have so many cells at least: what stands above a table may be parted like it.
    """
    if sum(map(bool, row)) < least:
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


def _as_headings(row: Sequence[str], usual: Sequence[str]) -> int:
    """Return how well a line names the columns: by different short names, and no date above dates."""
    dates = sum(kind == "date" == kind_of(cell) for cell, kind in zip(row, usual, strict=False))
    return len({cell for cell in row if 0 < len(cell) <= _LONG}) - 2 * dates


def _fitted(names: list[str], width: int, *, last_is_empty: bool) -> list[str]:
    """Return as many names as there are columns: one may lack above the first, or above an empty last one."""
    if len(names) < width:
        return [*names, ""] if last_is_empty else ["", *names]
    return names[:width]


def _with_groups(groups: list[str], names: list[str]) -> list[str]:
    """Return names with those of their group, which stand once above the first of each."""
    found = []
    group = ""
    for above, name in zip(groups, names, strict=True):
        group = above or group
        found.append(f"{group} {name}".strip())
    return found


def _all_different(names: Sequence[str]) -> list[str]:
    """Return names in plain letters, with a number where there is none, or the same again."""
    found = dict[str, None]()
    for number, name in enumerate(names, 1):
        plain = " ".join(unicodedata.normalize("NFKC", name).split()) or f"column {number}"
        while plain in found:
            plain = f"{plain} ({number})"
        found[plain] = None
    return list(found)
