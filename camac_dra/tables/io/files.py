"""Read a file in any supported format into cells of text, without interpreting them."""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
import pyarrow as pa

from camac_dra.tables.io import formats
from camac_dra.tables.io.json_records import SeriesChoice
from camac_dra.tables.io.sacct import quote_free_text
from camac_dra.tables.text.layout import TextLayout, find_layout
from camac_dra.tables.text.limits import MAX_BYTES, check_size
from camac_dra.tables.text.rows import split_rows
from camac_dra.tables.text.text import TextFile, head_of, unpacked, with_line_feeds
from camac_dra.tables.text.workbook import is_workbook, sheet_names
from camac_dra.utils.errors import TraceError

# The number of columns is checked on the start of the file, before parsing.
_HEAD_BYTES = 2**24
_HEAD_LINES = 20
_MAX_SHEETS = 5  # workbook sheets to try
_MAX_RAGGED_SHARE = 0.2  # of the lines, with the wrong number of cells
MAX_STRAY_LINES = 2  # unreadable lines that any table may have; more have a common cause
_CHUNK = 2**20  # bytes
_ENCODED_TEXT = pa.dictionary(pa.int32(), pa.string())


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
        losses: as in `Table`.
    """

    names: list[str]
    columns: list[pa.ChunkedArray]
    separator: str = ","
    notes: list[str] = field(default_factory=list)
    roles: dict[str, str] = field(default_factory=dict)
    place_of: Callable[[int], str] = lambda row: f"row {row + 1}"
    losses: dict[str, float] = field(default_factory=dict)


def read_cells(path: Path, sheet: str | None = None, *, choice: SeriesChoice | None = None) -> Cells:
    """Return the cells of a file. For a workbook, read ``sheet``, or else the first non-empty sheet.

    With a ``choice``, JSON is read as a time series, with columns such as ``intensity.actual``.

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
        return _cells_from_arrow(formats.from_json(name, text, choice=choice))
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
    return _parse_delimited(name, text, layout, notes)


def first_readable[Result](path: Path, read: Callable[[str | None], Result], hint: str = "") -> Result:
    """Return ``read(None)``, or else ``read(sheet)`` for a later sheet, since the first may be a cover.

    Raises:
        TraceError: that of the first sheet. If there are others, it ends with ``hint`` and their names.
    """
    try:
        return read(None)
    except TraceError as error:
        sheets = _sheets_of(path)
        for sheet in sheets[1:_MAX_SHEETS]:
            with suppress(TraceError):
                return read(sheet)
        if hint and len(sheets) > 1:
            raise TraceError(f"{error}. {hint} {', '.join(sheets)}") from None
        raise


def similar_sheets(path: Path, headings: Sequence[str]) -> list[str]:
    """Return the sheets of a workbook with these ``headings``, and perhaps more, if there are several."""
    found, sheets, wanted = [], _sheets_of(path), set(map(str.casefold, headings))
    for sheet in sheets[:_MAX_SHEETS] if len(sheets) > 1 else ():
        with suppress(TraceError):
            if wanted <= set(map(str.casefold, read_cells(path, sheet).names)):
                found.append(sheet)
    return found if len(found) > 1 else []


def _sheets_of(path: Path) -> list[str]:
    raw = b"".join(unpacked(path, MAX_BYTES)) if path.suffix.lower().startswith(".xls") else b""
    return sheet_names(str(path), raw) if is_workbook(raw) else []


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


def _parse_delimited(name: str, text: bytes, layout: TextLayout, notes: list[str]) -> Cells:
    """Parse delimited text into cells, skipping lines with the wrong number of cells."""
    width = len(layout.names)
    columns, lines, ragged = _parse_rows(name, text, layout, pad=False)
    if len(ragged) > MAX_STRAY_LINES:
        columns, lines, ragged = _parse_rows(name, text, layout, pad=True)
    losses = dict[str, float]()
    if ragged:
        problem = f"{len(ragged):,} {'line does' if len(ragged) == 1 else 'lines do'} not have {width} cells"
        problem += f", such as line {ragged[0]}"
        if len(ragged) > _MAX_RAGGED_SHARE * (len(lines) + len(ragged)):
            raise TraceError(f"{name}: {problem}. Each line must have one cell per heading")
        notes.append(f"{problem}: left out.")
        if (inner := np.count_nonzero(ragged < lines[-1])) > MAX_STRAY_LINES:  # the others are footnotes
            losses[problem] = inner / (len(lines) + inner)
    notes += layout.notes
    return Cells(layout.names, columns, layout.separator, notes, {}, lambda row: f"line {lines[row]}", losses)


def _parse_rows(
    name: str, text: bytes, layout: TextLayout, *, pad: bool
) -> tuple[list[pa.ChunkedArray], np.ndarray, list[int]]:
    """Return the columns of the usable rows, their line numbers (J,), and those of all other rows.

    With ``pad``, a row may have too few or too many empty cells at its end.
    """
    width = len(layout.names)
    chunks = (text[start : start + _CHUNK] for start in range(0, len(text), _CHUNK))
    pieces: list[list[pa.Array]] = [[] for _ in layout.names]
    lines = [np.zeros(0, np.int32)]
    ragged: list[int] = []
    for rows in split_rows(name, chunks, layout.separator, layout.first_row):
        usable = rows.widths == width
        if pad:
            rows = rows.trimmed()
            usable |= (width / 2 < rows.widths) & (rows.widths <= width)
        ragged += rows.lines[~usable].tolist()
        if usable.any():
            lines.append(rows.lines[usable].astype(np.int32))
            parsed = rows.select(usable).parse(width, range(width), _ENCODED_TEXT)
            for column, cells in zip(pieces, parsed, strict=True):
                column.extend(cells.chunks)
    return [pa.chunked_array(column, _ENCODED_TEXT) for column in pieces], np.concatenate(lines), ragged
