"""Read a file in any supported format into cells of text, without interpreting them."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path

import pyarrow as pa
from pyarrow import csv as pa_csv

from camac_dra.tables.io import formats
from camac_dra.tables.io.sacct import quote_free_text
from camac_dra.utils.errors import TraceError
from camac_dra.utils.tabular.layout import TextLayout, find_layout
from camac_dra.utils.tabular.limits import MAX_BYTES, check_size
from camac_dra.utils.tabular.text import TextFile, head_of, unpacked, with_line_feeds
from camac_dra.utils.tabular.workbook import is_workbook, sheet_names

# The number of columns is checked on the start of the file, before parsing.
_HEAD_BYTES = 2**24
_HEAD_LINES = 20
_MAX_RAGGED_SHARE = 0.2  # of the lines, with the wrong number of cells


@dataclass
class Cells:
    """The cells of a table, column by column.

    Attributes:
        names: the unique column names.
        columns: one dictionary-encoded array per column, holding the text (J,) of each row.
        separator: the cell delimiter; set to a comma for formats without a delimiter, such as Parquet.
        notes: messages for the user about how the file was read.
        roles: maps a role (time, agent, resource, amount or length) to the name of the column with that
            role. It is empty unless the file format prescribes the roles.
        place_of: a function that turns a zero-based row index into a location to show the user, such as
            "row 5".
    """

    names: list[str]
    columns: list[pa.ChunkedArray]
    separator: str = ","
    notes: list[str] = field(default_factory=list)
    roles: dict[str, str] = field(default_factory=dict)
    place_of: Callable[[int], str] = lambda row: f"row {row + 1}"


def read_cells(path: Path, sheet: str | None = None, *, flatten: bool = False) -> Cells:
    """Return the cells of a file. For a workbook, read ``sheet``, or else the first non-empty sheet.

    With ``flatten``, the fields of nested JSON objects become columns such as ``intensity.actual``.

    Raises:
        TraceError: the file is unreadable, too large, or not a table.
    """
    name = str(path)
    if sheet is None and next(unpacked(path, MAX_BYTES), b"").startswith(b"PAR1"):
        return _cells_from_arrow(formats.from_parquet(name, b"".join(unpacked(path, MAX_BYTES))))
    file = TextFile(path, MAX_BYTES, sheet, hint="use --sheet NAME to select one of")
    text = b"".join(with_line_feeds(file.chunks()))
    notes = file.notes
    if re.match(rb'\s*(\{\s*[{"}]|\[\s*[\[{"\]])', text):  # unlike [2024-03-01 10:00]
        return _cells_from_arrow(formats.from_json(name, text, flatten=flatten))
    if (jobs := formats.from_workload(name, text)) is not None:
        unit = "seconds:" if "requested_time" in jobs.column_names else ""  # as the workload format defines
        return _cells_from_arrow(jobs, {"time": f"{unit}submit_time", "agent": "user"})
    if (readings := formats.from_nem12(name, text)) is not None:
        return _cells_from_arrow(readings)
    for line in text[:_HEAD_BYTES].split(b"\n", _HEAD_LINES)[:_HEAD_LINES]:
        check_size(name, 1, 1 + max(map(line.count, (b",", b";", b"\t", b"|"))))
    text = _without_open_quote(quote_free_text(text), notes)
    layout = find_layout(head_of(text))
    if layout is None and (layout := find_layout(formats.with_tabs(head_of(text)))) is not None:
        text = formats.with_tabs(text.decode()).encode()
    if layout is None:
        begin = text[:60].decode("utf-8", "ignore").splitlines()[:1]
        problem = f"cannot be read as a table, starting with {begin[0]!r}" if begin else "the file is empty"
        expected = "Expected a header such as timestamp,team,amount, followed by rows of data"
        raise TraceError(f"{path}, line 1: {problem}. {expected}")
    check_size(name, text.count(b"\n"), len(layout.names))
    return _parse_delimited(path, text, layout, notes)


def sheets_of(path: Path) -> list[str]:
    """Return the sheet names of a workbook, or an empty list for other files.

    Raises:
        TraceError: the file is unreadable or too large.
    """
    raw = b"".join(unpacked(path, MAX_BYTES)) if path.suffix.lower().startswith(".xls") else b""
    return sheet_names(str(path), raw, MAX_BYTES) if is_workbook(raw) else []


def _cells_from_arrow(table: pa.Table, roles: Mapping[str, str] | None = None) -> Cells:
    """Wrap a table from a typed format, such as Parquet or JSON, as `Cells`."""
    return Cells(list(table.column_names), table.columns, roles=dict(roles or {}))


def _without_open_quote(text: bytes, notes: list[str]) -> bytes:
    """Remove an unclosed quotation mark, so that the CSV parser does not read all later rows as one cell."""
    if text.count(b'"') % 2 == 0:
        return text
    last = text.replace(b'""', b"  ").rfind(b'"')
    line = text.count(b"\n", 0, last) + 1
    begin = text.rfind(b"\n", 0, last) + 1
    if text[last - 1 : last] not in b"\n,;\t|" or text.count(b'"', begin, last) % 2:  # 5" disk, or "a,"
        return text
    notes.append(f"A quotation mark in line {line} is never closed, so it is ignored.")
    return text[:last] + text[last + 1 :]


def _pad_lines(text: bytes, layout: TextLayout) -> bytes:
    """Add or remove trailing empty cells, so that each line has one cell per heading."""
    sign = layout.separator.encode()
    width = len(layout.names)

    def even(line: bytes) -> bytes:
        bare = line.rstrip(sign)
        cells = 1 + (re.sub(rb'"[^"]*"', b"", bare) if b'"' in bare else bare).count(sign)
        return bare + sign * (width - cells) if width / 2 < cells <= width else line

    return b"\n".join(map(even, text.split(b"\n")))


def _parse_delimited(
    path: Path, text: bytes, layout: TextLayout, notes: list[str], *, padded: bool = False
) -> Cells:
    """Parse delimited text into cells, skipping lines with the wrong number of cells."""
    begin = 0
    width = len(layout.names)
    ragged = list[None]()
    for _ in range(layout.line - 1):
        begin = text.index(b"\n", begin) + 1

    def skip(row: pa_csv.InvalidRow) -> str:
        ragged.append(None)
        return "skip"

    try:
        table = pa_csv.read_csv(
            pa.BufferReader(pa.py_buffer(text).slice(begin)),
            # Each thread would reserve address space of its own, which may be limited.
            pa_csv.ReadOptions(column_names=layout.names, block_size=2**22, use_threads=False),
            pa_csv.ParseOptions(
                delimiter=layout.separator,
                newlines_in_values=layout.multiline_cells,
                invalid_row_handler=skip,
            ),
            pa_csv.ConvertOptions(
                column_types=dict.fromkeys(layout.names, pa.dictionary(pa.int32(), pa.string()))
            ),
        )
    except pa.ArrowInvalid as error:
        raise TraceError(f"{path}: cannot be read as a table: {error}") from None

    def lines(*, whole: bool) -> Iterator[int]:
        """Yield the line numbers of either the well-formed or the malformed lines.

        A line is well-formed if it has one cell per heading. ``whole=True`` selects the well-formed lines,
        and ``whole=False`` selects the malformed lines.
        """
        stream = io.BytesIO(text)
        stream.seek(begin)
        reader = csv.reader(map(bytes.decode, stream), delimiter=layout.separator)
        with suppress(csv.Error):  # a cell is too long for Python's reader, but not for PyArrow's
            yield from (
                reader.line_num + layout.line - 1 for row in reader if row and (len(row) == width) == whole
            )

    def place_of(row: int) -> str:
        return next((f"line {line}" for line in islice(lines(whole=True), row, None)), f"row {row + 1}")

    if len(ragged) > 2 and not padded and not layout.multiline_cells:
        return _parse_delimited(
            path, text[:begin] + _pad_lines(text[begin:], layout), layout, notes, padded=True
        )
    if ragged:
        problem = f"{len(ragged):,} {'line does' if len(ragged) == 1 else 'lines do'} not have {width} cells"
        problem += next((f", such as line {line}" for line in lines(whole=False)), "")
        if len(ragged) > _MAX_RAGGED_SHARE * (len(table) + len(ragged)):
            raise TraceError(f"{path}: {problem}. Each line must have one cell per heading")
        notes.append(f"{problem}: left out.")
    cells = Cells(layout.names, table.columns, layout.separator, [*notes, *layout.notes], place_of=place_of)
    # With one row per line, locations can be computed, so the text need not stay in memory.
    if len(table) == text.count(b"\n", begin) + (not text.endswith(b"\n")):
        cells.place_of = lambda row: f"line {layout.line + row}"
    return cells
