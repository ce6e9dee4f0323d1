"""Read the rows below a header in chunks, with their line numbers. Only empty rows are skipped."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain

import numpy as np
import pandas as pd
import pyarrow as pa
from pyarrow import csv as pa_csv

from camac_dra.utils.errors import TraceError
from camac_dra.utils.tabular.header import Header
from camac_dra.utils.tabular.limits import check_size

_LONGEST_ROW = 2**24  # bytes
_LINE_FEED = ord("\n")


@dataclass(frozen=True)
class _RowBlock:
    """The raw text of consecutive table rows, with each row's length, cell count and line number.

    In the shape comments on the fields, J is the number of rows and L is the number of bytes.
    """

    text: np.ndarray  # (L,)
    lengths: np.ndarray  # (J,) in bytes, with the line feed
    widths: np.ndarray  # (J,) in cells
    lines: np.ndarray  # (J,) in which they begin

    def select(self, mask: np.ndarray) -> _RowBlock:
        if mask.all():
            return self
        text = self.text[np.repeat(mask, self.lengths)]
        return _RowBlock(text, self.lengths[mask], self.widths[mask], self.lines[mask])


def read_rows(
    name: str, chunks: Iterable[bytes], header: Header, columns: Sequence[int]
) -> Iterator[pd.DataFrame]:
    """Yield the rows below the header in chunks, as data frames indexed by line number.

    Only the selected ``columns`` are included. Whitespace is stripped from each cell, and short rows are
    padded with empty cells.

    Raises:
        TraceError: a row has more cells than the header, or a quotation mark is never closed.
    """
    width = len(header.names)
    is_content = np.ones(256, bool)
    is_content[list(f' \t\n"{header.separator}'.encode())] = False
    for rows in _complete_rows(name, chunks, header):
        filled = np.logical_or.reduceat(is_content.take(rows.text), np.cumsum(rows.lengths) - rows.lengths)
        below = rows.select(filled & (rows.lines > header.line))
        if (wide := below.widths > width).any():
            raise too_many_cells(name, below.lines[wide][0], header, below.widths[wide][0])
        if len(below.lines):
            check_size(name, len(below.lines), width)
            yield _parse_cells(below, header, columns)


def too_many_cells(name: str, line: int, header: Header, cells: int) -> TraceError:
    """Return the error for a row that is wider than its header."""
    problem = f"has {cells} cells, but the header in line {header.line} has only {len(header.names)}"
    hint = f"Put cells that contain {header.separator!r} in quotation marks"
    return TraceError(f"{name}, line {line}: {problem}. {hint}")


def _complete_rows(name: str, chunks: Iterable[bytes], header: Header) -> Iterator[_RowBlock]:
    """Regroup chunks of a file's text into blocks of complete rows, starting at the header row.

    If a chunk ends in the middle of a row, that row is held back until a later chunk completes it.
    """
    rest = b""
    line = 1
    for chunk in chain(chunks, [b"\n"]):
        rest += chunk
        while line < header.line and b"\n" in rest:  # a title may have any quotation marks
            rest = rest.partition(b"\n")[2]
            line += 1
        rows = _split(rest, header.separator, line)
        if len(rows.lines):
            yield rows
        line += rest.count(b"\n", 0, len(rows.text))
        rest = rest[len(rows.text) :]
        if len(rest) > _LONGEST_ROW and b'"' not in rest:
            raise TraceError(
                f"{name}, line {line}: the line is too long. The limit is {_LONGEST_ROW:,} bytes per line"
            )
        if len(rest) > _LONGEST_ROW:
            break
    if rest:
        raise TraceError(f"{name}, line {line}: a quotation mark is never closed")


def _split(text: bytes, separator: str, line: int) -> _RowBlock:
    """Split a text into complete rows. ``line`` is the line number at which the text starts in the file."""
    codes = np.frombuffer(text, np.uint8)
    marks = np.flatnonzero((codes == _LINE_FEED) | (codes == ord(separator)))
    breaks = marks[codes[marks] == _LINE_FEED]
    if b'"' in text:
        marks = marks[np.searchsorted(_quoted_spans(text, separator), marks, side="right") % 2 == 0]
    last = np.flatnonzero(codes[marks] == _LINE_FEED)
    ends = marks[last] + 1
    lengths = np.diff(ends, prepend=0)
    lines = line + np.searchsorted(breaks, ends - lengths)
    return _RowBlock(codes[: lengths.sum()], lengths, np.diff(last, prepend=-1), lines)


def _quoted_spans(text: bytes, separator: str) -> np.ndarray:
    """Return the offsets of the quoted spans in a text, as a flat array: start, end, start, end and so on.

    A quotation mark in the middle of a cell, as in ``5" disk``, does not start a span.
    """
    codes = np.frombuffer(text, np.uint8)
    quotes = np.flatnonzero(codes == ord('"'))
    opening = quotes[::2]
    if np.isin(codes[opening[opening > 0] - 1], list(f'\n"{separator}'.encode())).all():
        return quotes
    cell = rf'"(?<![^\n{separator}]")[^"]*(?:""[^"]*)*"?'.encode()
    return np.array([found.span() for found in re.finditer(cell, text)], int).ravel()


def _parse_cells(rows: _RowBlock, header: Header, columns: Sequence[int]) -> pd.DataFrame:
    """Parse the selected ``columns`` of a block of rows. No row may be wider than the header."""
    names = [str(column) for column in range(len(header.names))]
    missing = np.repeat(np.cumsum(rows.lengths) - 1, len(names) - rows.widths)
    text = np.insert(rows.text, missing, ord(header.separator)) if len(missing) else rows.text
    table = pa_csv.read_csv(
        pa.BufferReader(pa.py_buffer(text)),
        pa_csv.ReadOptions(column_names=names, block_size=len(text) + 1, use_threads=False),
        pa_csv.ParseOptions(delimiter=header.separator, newlines_in_values=True),
        pa_csv.ConvertOptions(
            column_types=dict.fromkeys(names, pa.string()),
            include_columns=[names[column] for column in columns],
        ),
        memory_pool=pa.system_memory_pool(),  # the default pool keeps what earlier pieces needed
    )
    cells = {column: table[names[column]].to_pandas().str.strip() for column in columns}
    return pd.DataFrame(cells).set_axis(rows.lines)
