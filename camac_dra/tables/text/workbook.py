"""Read sheets of Excel workbooks (.xlsx, .xls) as comma-separated text.

The python-calamine library reads the cell values, without running any formula or macro. The library holds a
whole sheet in memory, so the workbook's size is checked first.
"""

import csv
import io
import re
import zipfile
import zlib
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta

import numpy as np
from python_calamine import CalamineError, CalamineSheet, CalamineWorkbook

from camac_dra.tables.text.decimals import AMBIGUOUS
from camac_dra.tables.text.limits import MAX_BYTES, check_size
from camac_dra.utils.errors import TraceError, check_one_of

_ZIP = b"PK\x03\x04"  # signature of .xlsx
_OLE = b"\xd0\xcf\x11\xe0"  # signature of .xls
_XML_OVERHEAD = 2  # a workbook's XML may exceed the limit for text by this factor
_SMALL = 2**24  # bytes; up to this unpacked size, any compression ratio is allowed
_MAX_COMPRESSION_RATIO = 100  # larger real workbooks never reach this compression ratio
_MAX_CELLS = 30_000_000  # from A1 to the last row and column that have a value; 32 bytes each
_ZIP_ERRORS = (zipfile.BadZipFile, zlib.error, OSError, EOFError, RuntimeError)
_CELL_ERRORS = (CalamineError, ValueError, OverflowError)


def is_workbook(raw: bytes) -> bool:
    """Return whether a file's contents, ``raw``, start with the magic bytes of an .xlsx or .xls file."""
    return raw[:4] in (_ZIP, _OLE)


def sheet_names(name: str, raw: bytes) -> list[str]:
    """Return a workbook's sheet names in order. The arguments and errors are as in `sheet_as_text`."""
    with _open_workbook(name, raw, MAX_BYTES) as book:
        return book.sheet_names


def sheet_as_text(
    name: str, raw: bytes, sheet: str | None, max_bytes: int, hint: str, *, fill_merged: bool = False
) -> tuple[bytes, list[str]]:
    """Convert one sheet of a workbook to comma-separated text.

    Dates are written in ISO 8601 format.

    Args:
        name: the file name, for messages.
        raw: the file's contents.
        sheet: the sheet's name; None selects the first non-empty sheet.
        max_bytes: the size limit for the text.
        hint: the text to put before the names of the unread sheets, such as ``left out:``.
        fill_merged: whether to repeat a merged cell's value in each of its rows.

    Returns:
        The text, and a list of messages for the user. If the workbook has other sheets, the list holds one
        message, such as "Sheet 'A' is read; left out: B, C." Otherwise the list is empty.

    Raises:
        TraceError: the file is damaged, is too large when unpacked, or has no such sheet.
    """
    with _open_workbook(name, raw, max_bytes) as book:
        titles = book.sheet_names
        for title in [check_one_of(f"{name}: --sheet", sheet, titles, TraceError)] if sheet else titles:
            cells = book.get_sheet_by_name(title, load_merged_cells=fill_merged)
            if cells.end is not None:
                check_size(name, cells.end[0] + 1, cells.end[1] + 1)
                text = io.StringIO()
                rows: Iterator[list[str]] = (list(map(_format_cell, row)) for row in cells.iter_rows())
                if fill_merged:
                    rows = _fill_merged(name, cells, rows, max_bytes)
                csv.writer(text, lineterminator="\n").writerows(rows)
                others = ", ".join(other for other in titles if other != title)
                note = f"Sheet {title!r} is read; {hint} {others}."
                return text.getvalue().encode(), [note] * bool(others)
    raise TraceError(f"{name}: all sheets are empty")


def _fill_merged(
    name: str, sheet: CalamineSheet, rows: Iterator[list[str]], max_bytes: int
) -> Iterator[list[str]]:
    """Yield the ``rows``, with each merged cell repeated down its first column. Empty rows stay empty."""
    _, margin = sheet.start or (0, 0)  # the rows omit empty columns on the left
    starting = defaultdict(list)
    for (top, left), (bottom, _) in sheet.merged_cell_ranges or ():
        if 0 <= left - margin < sheet.width:
            starting[top].append((left - margin, bottom))
    merged: dict[int, tuple[int, str]] = {}  # the last row and the text, by column
    added = 0
    for index, row in enumerate(rows):
        if any(row):
            for column, (bottom, text) in merged.items():
                if index <= bottom and not row[column]:
                    row[column] = text
                    added += len(text)
            merged.update({column: (bottom, row[column]) for column, bottom in starting.get(index, ())})
        if added > max_bytes:
            raise TraceError(f"{name}: the merged cells exceed the limit of {max_bytes:,} bytes of text")
        yield row


@contextmanager
def _open_workbook(name: str, raw: bytes, max_bytes: int) -> Iterator[CalamineWorkbook]:
    """Open a workbook after checking its size, and convert read errors to `TraceError`."""
    try:
        if raw[:4] == _ZIP:
            _check_archive(name, raw, max_bytes)
        yield CalamineWorkbook.from_filelike(io.BytesIO(raw))
    except TraceError:
        raise
    except BaseException as error:  # a Rust panic does not derive from Exception
        if not isinstance(error, _ZIP_ERRORS + _CELL_ERRORS) and type(error).__name__ != "PanicException":
            raise
        raise TraceError(f"{name}: cannot be read as a workbook (.xlsx or .xls): {error}") from None


def _check_archive(name: str, raw: bytes, max_bytes: int) -> None:
    """Raise `TraceError` if the cells of an .xlsx file would take too much memory."""
    with zipfile.ZipFile(io.BytesIO(raw)) as file:
        size = sum(part.file_size for part in file.infolist())
        if size > (allowed := min(_XML_OVERHEAD * max_bytes, max(_SMALL, _MAX_COMPRESSION_RATIO * len(raw)))):
            remedy = "Save the sheet as CSV"
            if allowed < _XML_OVERHEAD * max_bytes:
                remedy = (
                    f"The file expands to over {_MAX_COMPRESSION_RATIO} times its size, so it may be a zip "
                    f"bomb (a file designed to exhaust memory). {remedy}"
                )
            raise TraceError(
                f"{name}: the decompressed workbook has {size:,} bytes, but the limit is {allowed:,}. "
                f"{remedy}"
            )
        if "xl/workbook.xml" not in file.namelist():
            raise TraceError(
                f"{name}: is a zip archive, not an Excel workbook (.xlsx). Unzip it, and pass the extracted "
                "file"
            )
        shared = b"".join(file.read(part) for part in file.namelist() if part.endswith("sharedStrings.xml"))
        lengths = np.diff(
            [*(found.start() for found in re.finditer(rb"<(?:\w+:)?si[ >/]", shared)), len(shared)]
        )
        for part in file.namelist():
            if part.startswith("xl/worksheets/") and part.endswith(".xml"):
                _check_sheet(name, file.read(part), lengths, max_bytes)


def _check_sheet(name: str, xml: bytes, lengths: np.ndarray, max_bytes: int) -> None:
    """Raise `TraceError` if a sheet spans too many cells or contains too much text.

    An .xlsx file stores each distinct string once, in a shared table that the cells refer to. A small file
    can therefore expand to a lot of text. ``lengths`` holds the size in bytes of each string in that table.
    """
    if far := set(re.findall(rb' r="([A-Z]{2,3})\d+"[^>/]*>', xml)):  # 26 columns are always few enough
        width = max(sum((sign - 64) * 26**n for n, sign in enumerate(reversed(letters))) for letters in far)
        height = max(map(int, re.findall(rb' r="[A-Z]+(\d{4,9})"[^>/]*>', xml)), default=1)
        if width * height > _MAX_CELLS:
            size = f"{height:,} rows x {width:,} columns"
            raise TraceError(f"{name}: a sheet spans {size}, but the limit is {_MAX_CELLS:,} cells")
    if lengths.max(initial=0) * xml.count(b't="s"') > max_bytes:
        used = np.array([*map(int, re.findall(rb't="s"[^>]*>\s*<(?:\w+:)?v>(\d{1,9})', xml))], int)
        if (text := int(lengths[used[used < len(lengths)]].sum())) > max_bytes:
            raise TraceError(f"{name}: a sheet has {text:,} bytes of text, but the limit is {max_bytes:,}")


def _format_cell(value: object) -> str:
    """Format a cell's value as text. Whole floats lose their ``.0``, and durations become days-hh:mm:ss."""
    if isinstance(value, float):
        text = f"{value:.15g}" if abs(value) < 1e15 else f"{value:.0f}"
        return f"{text}0" if re.fullmatch(AMBIGUOUS, text) else text  # unlike a text cell, it has one meaning
    if isinstance(value, timedelta):
        minutes, seconds = divmod(value.seconds, 60)
        fraction = f".{value.microseconds:06d}" if value.microseconds else ""
        return f"{value.days}-{minutes // 60:02d}:{minutes % 60:02d}:{seconds:02d}{fraction}"
    return str(value)
