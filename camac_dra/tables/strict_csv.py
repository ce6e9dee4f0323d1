"""A strict reader for traces with fixed columns. Errors give the file, line, rule and faulty value.

Shapes: J rows.
"""

import copy
import difflib
import re
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

from camac_dra.config.schema.base import BUILTIN, shown
from camac_dra.tables.cells.timestamps import offset_seconds
from camac_dra.tables.cells.zones import offset_zone
from camac_dra.tables.text import decimals
from camac_dra.tables.text.header import data_above, find_header_with, folded
from camac_dra.tables.text.layout import Header
from camac_dra.tables.text.limits import MAX_BYTES
from camac_dra.tables.text.rows import read_rows
from camac_dra.tables.text.text import TextFile, head_of, with_line_feeds
from camac_dra.utils.errors import TraceError, check_one_of, did_you_mean, find_case_duplicates
from camac_dra.utils.logger import warn_once
from camac_dra.utils.upload.local_files import local_copy

_SIMILAR = 0.75  # difflib ratio above which a heading may be a misspelling
_SAMPLE = 500  # cells
_MAJORITY = 0.8  # share of the sampled cells
_DATA = Path(__file__).parents[1] / "environment" / "data"
_DATE_LENGTH = len("2019-05-01T")


class Trace:
    """A table with fixed columns, and methods that validate a column and convert it to an array.

    Each conversion rereads a file of several chunks, so only the returned arrays grow with the number of
    rows. If a whole column would not fit in memory, iterate over `parts` and convert each part separately.

    Attributes:
        columns: the column names. Required and optional columns are spelled as the caller spelled them. All
            other names are normalised by `folded`.
    """

    def __init__(
        self,
        path: str,
        required: Sequence[str],
        optional: Sequence[str] = (),
        *,
        file: TextFile | None = None,
        is_new: bool = False,
    ) -> None:
        """Open a trace file, check its header and count its rows.

        ``path`` is any file that `TextFile` can open, or ``builtin:NAME`` for data bundled with the package.
        Pass ``file`` if it is already open. ``is_new`` says that no stored run depends on it; see `doubt`.

        Raises:
            TraceError: the file is unreadable or empty, or a required column is missing or duplicated.
        """
        self._path = path
        self._is_new = is_new
        self._file = file or TextFile(Path(resolve_path(path)), MAX_BYTES)
        self._part: pd.DataFrame | None = None  # the cells, if they are a single chunk
        self._header = self._find_header(required)
        self.columns = _canonical_headings(self._header.names, [*required, *optional])
        for note in self._file.notes + self._header.notes:
            self.warn(note)
        self._check_header(required, optional)
        self._size = 0
        self._first: list[str] = []  # the cells of the first row
        clues = self._scan_rows()
        self._decimal_rule = decimals.DecimalRule(self._header.separator, clues)
        self._decimals = [self._decimal_rule.choose(column) for column in clues]
        if not self._size:
            raise TraceError(f"{path}: has no rows below its header")

    def parts(self) -> Iterator[Trace]:
        """Yield the table in chunks of a few thousand rows, each wrapped in its own `Trace` object."""
        for cells in self._read_chunks(range(len(self.columns))):
            part = copy.copy(self)
            part._part = cells
            part._size = len(cells)
            yield part

    def warn(self, message: str, rows: Any = None) -> None:
        """Log a warning about the file once, with the first line that is marked in ``rows`` (J,), if any."""
        warn_once(f"{self._place(rows)}: {message}")

    def doubt(self, message: str, rows: Any = None) -> None:
        """Raise `TraceError` if the file is new. Otherwise `warn`, since a stored run keeps its reading."""
        if self._is_new:
            raise TraceError(f"{self._place(rows)}: {message}")
        self.warn(message, rows)

    def _place(self, rows: Any) -> str:
        if rows is None:
            return self._path
        lines = np.concatenate([cells.index for cells in self._read_chunks([0])])
        return f"{self._path}, line {lines[np.argmax(rows)]}"

    def refuse(self, wrong: Any, column: str, rule: str, known: Sequence[str] = ()) -> None:
        """Raise ``TraceError`` for the first row that is marked in ``wrong`` (J,), if any row is marked.

        The message gives the row's line number and its cell in ``column``. If the cell resembles one of the
        ``known`` names, the message suggests that name.
        """
        if np.any(wrong):
            rest = np.ravel(wrong)
            for cells in self._cells(column):
                self._reject_cells(cells, rest[: len(cells)], column, rule, known)
                rest = rest[len(cells) :]

    def text(self, column: str, optional: bool = False) -> pd.CategoricalIndex:
        """Return a column (J,) as text with sorted categories. Only ``optional`` cells may be empty."""
        names: dict[str, int] = {}

        def convert(cells: pd.Series) -> np.ndarray:
            self._reject_cells(cells, (cells == "") & (not optional), column, "must not be empty")
            codes, here = pd.factorize(cells)
            return np.array([names.setdefault(name, len(names)) for name in here])[codes]

        codes = self._convert_column(column, convert, np.int32)
        text = pd.Categorical.from_codes(codes, pd.Index(list(names), dtype=str))
        return pd.CategoricalIndex(text.reorder_categories(sorted(names)))

    def identifiers(self, column: str) -> pd.CategoricalIndex:
        """Return a column of names as `text` does, but `doubt` names that differ only in case."""
        names = self.text(column)
        if twins := find_case_duplicates(names.unique()):
            problem = f"{column} has {twins[0]!r} and {twins[1]!r}, which would count as different names"
            self.doubt(f"{problem}. Spell them alike, or rename one.", names == twins[1])
        return names

    def places(self, column: str, known: Sequence[str], settings: str) -> np.ndarray:
        """Look up each cell of a column in the list of ``known`` names, and return the indices (J,).

        A cell that is not in the list raises `TraceError`. ``settings`` names the configuration settings that
        define the list, so that the error message can point the user to them.
        """
        listed = known if len(known) <= 8 else [*known[:3], "...", known[-1]]
        rule = f"must be one of {', '.join(listed)} (set by {settings})"

        def convert(cells: pd.Series) -> np.ndarray:
            found = pd.Index(known).get_indexer(pd.Index(cells))
            self._reject_cells(cells, found < 0, column, rule, known)
            return found

        return self._convert_column(column, convert, np.int32)

    def numbers(self, column: str, least: float = 0.0, optional: bool = False) -> np.ndarray:
        """Return a column (J,) of finite numbers from ``least`` up. Empty ``optional`` cells become NaN."""
        rule = "must be a finite number" + ", zero or more" * (least == 0.0)

        def convert(cells: pd.Series) -> np.ndarray:
            values = self._as_numbers(cells, column)
            valid = np.isfinite(values) & (values >= least)
            if optional:
                valid |= (cells == "").to_numpy()
            self._reject_cells(cells, ~valid, column, rule)
            return values

        return self._convert_column(column, convert, np.float64)

    def moments(self, column: str) -> pd.Series:
        """Return a column (J,) of plain numbers, or of timestamps in the UTC offset of the first row."""
        first = self._first[self.columns.index(column)]
        if re.fullmatch(decimals.NUMBER, first):
            return pd.Series(self.numbers(column, -np.inf))
        return self.times(column)

    def has_utc_offset(self, column: str) -> bool:
        """Return whether the timestamps in a column state their offset from UTC."""
        return not np.isnan(_utc_offset(self._first[self.columns.index(column)][_DATE_LENGTH:]))

    def times(self, column: str) -> pd.Series:
        """Return a column (J,) of ISO 8601 timestamps, converted to the UTC offset of the first row.

        Times without an offset count as UTC.
        """
        first_offset = _utc_offset(self._first[self.columns.index(column)][_DATE_LENGTH:])
        local = np.isnan(first_offset)

        def convert(cells: pd.Series) -> pd.Series:
            times = pd.to_datetime(cells, format="ISO8601", errors="coerce", utc=True).dt.tz_localize(None)
            rule = "must be a date and time as in 2019-05-01T08:15:00-07:00"
            is_invalid = times.isna() | cells.isin(("now", "today"))  # pandas would read the clock
            self._reject_cells(cells, is_invalid, column, rule)
            rule = f"must have {'no' if local else 'an'} offset from UTC, like the other rows"
            self._reject_cells(cells, np.isnan(parse_utc_offsets(cells)) != local, column, rule)
            return times

        times = pd.Series(self._convert_column(column, convert, "datetime64[us]")).dt.tz_localize("UTC")
        return times.dt.tz_convert(offset_zone(0.0 if local else first_offset))

    def _find_header(self, required: Sequence[str]) -> Header:
        head = head_of(next(with_line_feeds(self._file.chunks()), b""))
        header = self._header_in(head, required)
        if header is None:
            raise TraceError(f"{self._path}: the file is empty. It needs the columns {', '.join(required)}")
        if (line := data_above(head, header)) is not None:
            problem = f"a row of data appears above the header, which is in line {header.line}"
            raise TraceError(f"{self._path}, line {line}: {problem}")
        return header

    def _header_in(self, head: str, required: Sequence[str]) -> Header | None:
        return find_header_with(head, required)

    def _check_header(self, required: Sequence[str], optional: Sequence[str]) -> None:
        if wrong := [name for name in required if self.columns.count(name) != 1]:
            names = self._header.names
            raise TraceError(
                f"{self._path}, line {self._header.line}: the header must contain {', '.join(wrong)} "
                f"exactly once, got {', '.join(names)}.{did_you_mean(wrong[0], names)}"
            )
        missing = [name for name in optional if name not in self.columns]
        requested = {folded(name) for name in (*required, *optional)}
        doubts = []
        for index, heading in enumerate(map(folded, self._header.names)):
            # Neither "account" nor "country" is a misspelt "count", but "counts" is.
            alike = [one for one in missing if re.match(rf"(?!{one}(?!s$)[a-z]){one[0]}", heading)]
            column = f"column {index + 1}, {self._header.names[index]!r},"
            if heading in requested and heading in map(folded, self._header.names[:index]):
                doubts.append(f"{column} has the same name as another. Remove one.")
            elif heading not in requested and (
                near := difflib.get_close_matches(heading, alike, 1, _SIMILAR)
            ):
                doubts.append(f"{column} would be ignored. Remove it, unless you mean {near[0]!r}.")
        if doubts:
            self.doubt(" Also, ".join(doubts))

    def _scan_rows(self) -> list[decimals.Clues]:
        """Count the rows, store the first row or the only chunk, and return clues to decimal separators."""
        clues = [decimals.Clues() for _ in self.columns]
        for cells in self._read_chunks(range(len(self.columns))):
            self._first = self._first or cells.iloc[0].tolist()
            self._part = None if self._size else cells
            self._size += len(cells)
            for index, column in enumerate(clues):
                if _is_numeric(texts := pa.array(cells[index])):
                    column.add(texts)
        return clues

    def _decimal_of(self, column: str) -> decimals.Choice:
        return self._decimals[self.columns.index(column)]

    def _label(self, column: str) -> str:
        """Return a column's name for an error message."""
        return column

    def _line_name(self, line: int) -> str:
        """Return a row's name for a message."""
        return f"line {line}"

    def _as_numbers(self, cells: pd.Series, column: str) -> np.ndarray:
        """Parse a column's cells as numbers. A cell that is non-numeric or includes a unit becomes NaN."""
        choice = self._decimal_of(column)
        if choice.unfounded:
            rule = f"must be unambiguous ({decimals.REMEDY})"
            self._reject_cells(cells, cells.str.fullmatch(decimals.AMBIGUOUS), column, rule)
        elif choice.doubtful:
            self.warn(f"{choice.describe(column)} To settle it, {decimals.REMEDY}.")
        codes, different = pd.factorize(cells)
        texts = decimals.with_decimal_point(pd.Series(different), choice.sign)
        return pd.to_numeric(texts, errors="coerce").to_numpy(np.float64)[codes]

    def _convert_column(self, column: str, convert: Callable[[pd.Series], Any], kind: Any) -> np.ndarray:
        """Apply ``convert`` to a column's text chunk by chunk, and return the result (J,)."""
        values = np.empty(self._size, kind)
        done = 0
        for cells in self._cells(column):
            values[done : done + len(cells)] = convert(cells)
            done += len(cells)
        return values

    def _reject_cells(
        self, cells: pd.Series, wrong: Any, column: str, rule: str, known: Sequence[str] = ()
    ) -> None:
        """Raise ``TraceError`` if the mask ``wrong`` marks any of ``cells``, reporting the first one."""
        rows = np.flatnonzero(wrong)
        if len(rows):
            line = cells.index[rows[0]]
            cell = cells.iloc[rows[0]]
            problem = f"{self._label(column)} {rule}, got {shown(cell)}.{did_you_mean(cell, known)}"
            raise TraceError(f"{self._path}, {self._line_name(line)}: {problem}")

    def _cells(self, column: str) -> Iterator[pd.Series]:
        """Yield a column's text in chunks, indexed by line number."""
        index = self.columns.index(column)
        return (cells[index] for cells in self._read_chunks([index]))

    def _read_chunks(self, columns: Sequence[int]) -> Iterator[pd.DataFrame]:
        """Yield chunks of unparsed text, indexed by line number, with at least the requested ``columns``."""
        if self._part is not None:
            return iter([self._part])
        return read_rows(self._path, with_line_feeds(self._file.chunks()), self._header, columns)


def parse_utc_offsets(times: pd.Series) -> np.ndarray:
    """Return the UTC offset that ends each timestamp, such as Z or -07:00, in seconds (J,), or NaN."""
    codes, ends = pd.factorize(times.str.slice(_DATE_LENGTH).str.slice(-6))  # few are different
    return np.array([_utc_offset(end) for end in ends.tolist()], float)[codes]


def _utc_offset(clock: str) -> float:
    """Return the UTC offset at the end of a time of day in seconds, or NaN if there is none."""
    return 0.0 if clock.endswith("Z") else offset_seconds(clock)


def _is_numeric(cells: pa.Array) -> bool:
    """Return whether the filled cells are mostly numbers, judging by the first of them."""
    filled = cells.filter(pc.not_equal(cells, ""))[:_SAMPLE]
    numeric = pc.match_substring_regex(filled, f"^(?:{decimals.NUMBER})$")
    return len(filled) > 0 and bool(pc.mean(numeric).as_py() > _MAJORITY)


def _canonical_headings(headings: Sequence[str], requested: Sequence[str]) -> list[str]:
    """Return the headings, respelled to match the ``requested`` column names."""
    inexact = {folded(name): name for name in requested if name not in headings}
    taken = {folded(name) for name in requested}
    return [
        name if name in requested else inexact.get(key, name if key in taken else key)
        for name, key in zip(headings, map(folded, headings), strict=True)
    ]


def resolve_path(path: str) -> str:
    """Return the local path of a file or of a ``builtin:`` name."""
    if not path.startswith(BUILTIN):
        return local_copy(path)
    known = {BUILTIN + file.relative_to(_DATA).as_posix(): str(file) for file in _DATA.glob("*/*.csv*")}
    return known[check_one_of(f"{path}:", path, known, TraceError)]
