"""Split delimited text into rows and cells, in chunks and with line numbers. Only empty rows are skipped.

`split_rows` counts each row's cells, and the reader decides what to do with a row of the wrong width.

Shapes: J rows, L bytes.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import csv as pa_csv

from camac_dra.tables.text.layout import Header
from camac_dra.tables.text.limits import check_size
from camac_dra.utils.errors import TraceError

_LONGEST_ROW = 2**24  # bytes
_LINE_FEED = ord("\n")


@dataclass(frozen=True)
class RowBlock:
    """The raw text of consecutive table rows, with each row's length, cell count and line number."""

    separator: str
    text: np.ndarray  # (L,)
    lengths: np.ndarray  # (J,) in bytes, with the line feed
    widths: np.ndarray  # (J,) in cells
    lines: np.ndarray  # (J,) in which they begin

    def select(self, mask: np.ndarray) -> RowBlock:
        """Return the rows in a mask (J,)."""
        if mask.all():
            return self
        text = self.text[np.repeat(mask, self.lengths)]
        return RowBlock(self.separator, text, self.lengths[mask], self.widths[mask], self.lines[mask])

    def trimmed(self) -> RowBlock:
        """Return the rows without the separators at their ends."""
        ends = np.cumsum(self.lengths) - 1  # (J,) the line feeds
        others = np.flatnonzero(self.text != ord(self.separator))
        counts = ends - 1 - others[np.searchsorted(others, ends) - 1]  # (J,)
        trailing = np.repeat(ends - np.cumsum(counts), counts) + np.arange(counts.sum())
        text = np.delete(self.text, trailing)
        return replace(self, text=text, lengths=self.lengths - counts, widths=self.widths - counts)

    def parse(
        self, width: int, columns: Sequence[int], kind: pa.DataType, pool: pa.MemoryPool | None = None
    ) -> list[pa.ChunkedArray]:
        """Return the cells of ``columns``. Rows are padded to ``width`` cells, and none may be wider."""
        names = [str(column) for column in range(width)]
        missing = np.repeat(np.cumsum(self.lengths) - 1, width - self.widths)
        text = np.insert(self.text, missing, ord(self.separator)) if len(missing) else self.text
        text = np.insert(text, 0, _LINE_FEED)  # PyArrow would drop a leading byte order mark, unlike `_split`
        table = pa_csv.read_csv(
            pa.BufferReader(pa.py_buffer(text)),
            # Each thread would reserve address space of its own, which may be limited.
            pa_csv.ReadOptions(column_names=names, block_size=len(text) + 1, use_threads=False),
            pa_csv.ParseOptions(delimiter=self.separator, newlines_in_values=True),
            pa_csv.ConvertOptions(
                column_types=dict.fromkeys(names, kind),
                include_columns=[names[column] for column in columns],
            ),
            memory_pool=pool,
        )
        return list(table.columns)


def split_rows(name: str, chunks: Iterable[bytes], separator: str, first_line: int) -> Iterator[RowBlock]:
    """Regroup chunks of a file's text into blocks of complete, non-empty rows, from ``first_line`` on.

    Raises:
        TraceError: a line is too long, or a quotation mark is never closed.
    """
    rest = b""
    line = 1
    for chunk in chain(chunks, [b"\n"]):
        rest += chunk
        while line < first_line and b"\n" in rest:  # a title may have any quotation marks
            rest = rest.partition(b"\n")[2]
            line += 1
        rows, line = _split(rest, separator, line)
        if (filled := _are_filled(rows)).any():
            yield rows.select(filled)
        rest = rest[len(rows.text) :]
        if len(rest) > _LONGEST_ROW and b'"' not in rest:
            raise TraceError(
                f"{name}, line {line}: the line is too long. The limit is {_LONGEST_ROW:,} bytes per line"
            )
        if len(rest) > _LONGEST_ROW:
            break
    if rest:
        raise TraceError(f"{name}, line {line}: a quotation mark is never closed")


def read_rows(
    name: str, chunks: Iterable[bytes], header: Header, columns: Sequence[int]
) -> Iterator[pd.DataFrame]:
    """Yield the ``columns`` of the rows below the header in chunks, as data frames indexed by line number.

    Whitespace is stripped from each cell, and short rows are padded with empty cells.

    Raises:
        TraceError: a row has more cells than the header, or a quotation mark is never closed.
    """
    width = len(header.names)
    pool = pa.system_memory_pool()  # the default pool keeps what earlier pieces needed
    for rows in split_rows(name, chunks, header.separator, header.line):
        below = rows.select(rows.lines > header.line)
        if (wide := below.widths > width).any():
            raise _too_many_cells(name, below.lines[wide][0], header, below.widths[wide][0])
        if len(below.lines):
            check_size(name, len(below.lines), width)
            parsed = below.parse(width, columns, pa.string(), pool)
            cells = [pc.utf8_trim_whitespace(texts, memory_pool=pool).to_pandas().array for texts in parsed]
            yield pd.DataFrame(dict(zip(columns, cells, strict=True)), below.lines)


def _too_many_cells(name: str, line: int, header: Header, cells: int) -> TraceError:
    problem = f"has {cells} cells, but the header in line {header.line} has only {len(header.names)}"
    hint = f"Put cells that contain {header.separator!r} in quotation marks"
    return TraceError(f"{name}, line {line}: {problem}. {hint}")


def _split(text: bytes, separator: str, line: int) -> tuple[RowBlock, int]:
    """Return the complete rows of a text that starts in ``line``, and the number of the line after them."""
    codes = np.frombuffer(text, np.uint8)
    marks = np.flatnonzero((codes == _LINE_FEED) | (codes == ord(separator)))
    is_break = codes[marks] == _LINE_FEED
    next_lines = line + 1 + np.arange(np.count_nonzero(is_break))
    if b'"' in text:
        outside = np.searchsorted(_quoted_spans(text, separator), marks, side="right") % 2 == 0
        next_lines = next_lines[outside[is_break]]
        marks = marks[outside]
        is_break = is_break[outside]
    last = np.flatnonzero(is_break)  # (J,) each row's last mark
    lengths = np.diff(marks[last] + 1, prepend=0)
    lines = np.append(line, next_lines)  # (J + 1,)
    rows = RowBlock(separator, codes[: lengths.sum()], lengths, np.diff(last, prepend=-1), lines[:-1])
    return rows, int(lines[-1])


def _are_filled(rows: RowBlock) -> np.ndarray:
    """Return a mask (J,) of the rows that hold more than blanks, quotation marks and separators."""
    is_content = np.ones(256, bool)
    is_content[list(f' \t\n"{rows.separator}'.encode())] = False
    starts = np.cumsum(rows.lengths) - rows.lengths
    filled = is_content[rows.text[starts]]  # the first byte usually decides
    return filled if filled.all() else np.logical_or.reduceat(is_content.take(rows.text), starts)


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
