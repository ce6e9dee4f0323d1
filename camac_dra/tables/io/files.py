"""From a file as people save it to cells of text, without any idea of what they mean."""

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
from camac_dra.utils.errors import TraceError
from camac_dra.utils.tabular.layout import Layout, find_layout
from camac_dra.utils.tabular.limits import MOST_BYTES, check_size
from camac_dra.utils.tabular.text import TextFile, head_of, unpacked, with_line_feeds
from camac_dra.utils.tabular.workbook import is_workbook, sheet_names

_BEGIN, _TITLE = 2**24, 20  # bytes and lines in which one must not have too many columns
_ODD_LINES = 0.2  # of all lines, that may have another number of cells


@dataclass
class Cells:
    """The cells of a table, column by column.

    Attributes:
        names: of the columns, all different.
        columns: texts (J,), as codes and their different texts.
        separator: what stands between cells; a comma where numbers have a decimal point anyway.
        notes: what was understood, in sentences.
        roles: columns by what they say, where the format defines it: time, agent, resource, amount, length.
        place_of: where in the file a row is, counted from 0, for messages.
    """

    names: list[str]
    columns: list[pa.ChunkedArray]
    separator: str = ","
    notes: list[str] = field(default_factory=list)
    roles: dict[str, str] = field(default_factory=dict)
    place_of: Callable[[int], str] = lambda row: f"row {row + 1}"


def read_cells(path: Path, sheet: str | None = None) -> Cells:
    """Return the cells of a file; of a workbook, those of a ``sheet``, or of the first that has any.

    Raises:
        TraceError: it cannot be read, is larger than allowed, or is no table.
    """
    name = str(path)
    if sheet is None and next(unpacked(path, MOST_BYTES), b"").startswith(b"PAR1"):
        return _typed(formats.from_parquet(name, b"".join(unpacked(path, MOST_BYTES))))
    file = TextFile(path, MOST_BYTES, sheet, hint="--sheet NAME takes one of")
    text = b"".join(with_line_feeds(file.chunks()))
    notes = file.notes
    if re.match(rb'\s*(\{\s*[{"}]|\[\s*[\[{"\]])', text):  # unlike [2024-03-01 10:00]
        return _typed(formats.from_json(name, text))
    if (jobs := formats.from_workload(name, text)) is not None:
        unit = "seconds:" if "requested_time" in jobs.column_names else ""  # as the workload format defines
        return _typed(jobs, {"time": f"{unit}submit_time", "agent": "user"})
    if (readings := formats.from_nem12(name, text)) is not None:
        return _typed(readings)
    for line in text[:_BEGIN].split(b"\n", _TITLE)[:_TITLE]:
        check_size(name, 1, 1 + max(map(line.count, (b",", b";", b"\t", b"|"))))
    text = _without_open_quote(text, notes)
    layout = find_layout(head_of(text))
    if layout is None and (layout := find_layout(formats.with_tabs(head_of(text)))) is not None:
        text = formats.with_tabs(text.decode()).encode()
    if layout is None:
        begin = text[:60].decode("utf-8", "ignore").splitlines()[:1]
        found = f"got {begin[0]!r}" if begin else "got an empty file"
        rule = "must be a table with names above its columns, such as timestamp,team,amount, and rows below"
        raise TraceError(f"{path}, line 1: {rule}, {found}")
    check_size(name, text.count(b"\n"), len(layout.names))
    return _parted(path, text, layout, notes)


def sheets_of(path: Path) -> list[str]:
    """Return the names of the sheets of a workbook; none for other files.

    Raises:
        TraceError: as `read_cells`.
    """
    raw = b"".join(unpacked(path, MOST_BYTES)) if path.suffix.lower().startswith(".xls") else b""
    return sheet_names(str(path), raw, MOST_BYTES) if is_workbook(raw) else []


def _typed(table: pa.Table, roles: Mapping[str, str] | None = None) -> Cells:
    """Return the cells of a format that has types of its own."""
    return Cells(list(table.column_names), table.columns, roles=dict(roles or {}))


def _without_open_quote(text: bytes, notes: list[str]) -> bytes:
    """Return a text without a quotation mark that is never closed, which would swallow all later rows."""
    if text.count(b'"') % 2 == 0:
        return text
    last = text.replace(b'""', b"  ").rfind(b'"')
    line = text.count(b"\n", 0, last) + 1
    begin = text.rfind(b"\n", 0, last) + 1
    if text[last - 1 : last] not in b"\n,;\t|" or text.count(b'"', begin, last) % 2:  # 5" disk, or "a,"
        return text
    notes.append(f"A quotation mark in line {line} is never closed: it is ignored.")
    return text[:last] + text[last + 1 :]


def _evened(text: bytes, layout: Layout) -> bytes:
    """Return lines with empty cells added or removed at their end, so that each has one for each heading."""
    sign = layout.separator.encode()
    width = len(layout.names)

    def even(line: bytes) -> bytes:
        bare = line.rstrip(sign)
        cells = 1 + (re.sub(rb'"[^"]*"', b"", bare) if b'"' in bare else bare).count(sign)
        return bare + sign * (width - cells) if width / 2 < cells <= width else line

    return b"\n".join(map(even, text.split(b"\n")))


def _parted(path: Path, text: bytes, layout: Layout, notes: list[str], *, evened: bool = False) -> Cells:
    """Return the cells of a text with separators."""
    begin = 0
    width = len(layout.names)
    odd = list[None]()
    for _ in range(layout.line - 1):
        begin = text.index(b"\n", begin) + 1

    def skip(row: pa_csv.InvalidRow) -> str:
        odd.append(None)
        return "skip"

    try:
        table = pa_csv.read_csv(
            pa.BufferReader(pa.py_buffer(text).slice(begin)),
            # Each thread would reserve address space of its own, which may be limited.
            pa_csv.ReadOptions(column_names=layout.names, block_size=2**22, use_threads=False),
            pa_csv.ParseOptions(
                delimiter=layout.separator, newlines_in_values=layout.several_lines, invalid_row_handler=skip
            ),
            pa_csv.ConvertOptions(
                column_types=dict.fromkeys(layout.names, pa.dictionary(pa.int32(), pa.string()))
            ),
        )
    except pa.ArrowInvalid as error:
        raise TraceError(f"{path}: must be a table of cells, got: {error}") from None

    def lines(*, whole: bool) -> Iterator[int]:
        """Yield the lines that have, or have not, as many cells as there are names."""
        stream = io.BytesIO(text)
        stream.seek(begin)
        reader = csv.reader(map(bytes.decode, stream), delimiter=layout.separator)
        with suppress(csv.Error):  # a cell is too long for Python's reader, but not for PyArrow's
            yield from (
                reader.line_num + layout.line - 1 for row in reader if row and (len(row) == width) == whole
            )

    def place_of(row: int) -> str:
        return next((f"line {line}" for line in islice(lines(whole=True), row, None)), f"row {row + 1}")

    if len(odd) > 2 and not evened and not layout.several_lines:
        return _parted(path, text[:begin] + _evened(text[begin:], layout), layout, notes, evened=True)
    if odd:
        said = f"{len(odd):,} {'line does' if len(odd) == 1 else 'lines do'} not have {width} cells"
        said += next((f", such as line {line}" for line in lines(whole=False)), "")
        if len(odd) > _ODD_LINES * (len(table) + len(odd)):
            raise TraceError(f"{path}: must have as many cells in each line as names, got: {said}")
        notes.append(f"{said}: left out.")
    cells = Cells(layout.names, table.columns, layout.separator, [*notes, *layout.notes], place_of=place_of)
    if len(table) == text.count(b"\n", begin) + (
        not text.endswith(b"\n")
    ):  # the text need not stay in memory
        cells.place_of = lambda row: f"line {layout.line + row}"
    return cells
