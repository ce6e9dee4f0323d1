"""Decode a table file to UTF-8 in chunks, so that a large file need not fit in memory."""

import codecs
import errno
import gzip
import re
import zlib
from collections.abc import Iterable, Iterator
from itertools import chain
from pathlib import Path

from charset_normalizer import from_bytes

from camac_dra.tables.text.limits import MAX_BYTES
from camac_dra.tables.text.workbook import is_workbook, sheet_as_text
from camac_dra.utils.errors import TraceError
from camac_dra.utils.files import checked_size

_CHUNK = 2**20  # bytes
_HEAD = 200_000  # bytes examined to detect the layout
_OTHER_SCRIPTS = ["cp932", "gb2312", "euc_kr", "big5", "cp1251", "cp1253", "cp1255", "cp1256"]


class TextFile:
    """A table file, read as UTF-8 text. It may use any common encoding, be gzipped, or be a workbook.

    Attributes:
        notes: messages for the user about the assumptions made while reading.
    """

    def __init__(
        self,
        path: Path,
        max_bytes: int,
        sheet: str | None = None,
        hint: str = "left out:",
        *,
        fill_merged: bool = False,
    ) -> None:
        """Open a file of at most ``max_bytes`` bytes.

        For a workbook, the sheet named ``sheet`` is read, or by default the first non-empty sheet. If the
        workbook has other sheets, a message that lists them is added to ``notes``. ``hint`` is the text that
        precedes the list, such as "left out:" in "Sheet 'A' is read; left out: B, C." With ``fill_merged``, a
        merged cell's value is repeated in each of its rows.

        Raises:
            TraceError: the file cannot be read, is too large, or is neither text nor a workbook.
        """
        self.notes: list[str] = []
        self._path = path
        self._max_bytes = max_bytes
        self._sheet: bytes | None = None
        if is_workbook(next(unpacked(path, max_bytes), b"")):
            raw = b"".join(unpacked(path, max_bytes))
            self._sheet, self.notes = sheet_as_text(
                str(path), raw, sheet, min(max_bytes, MAX_BYTES), hint, fill_merged=fill_merged
            )
        elif sheet is not None:
            raise TraceError(
                f"{path}: cannot select sheet {sheet!r}. The file is not an Excel workbook (.xlsx)"
            )
        self._encoding = self._find_encoding()

    def chunks(self) -> Iterator[bytes]:
        """Yield the text in UTF-8 chunks, without a byte order mark. Line endings are left unchanged."""
        chunks = self._raw()
        first = next(chunks, b"").removeprefix(codecs.BOM_UTF8)
        chunks = chain([first], chunks)
        if self._encoding != "utf-8":
            chunks = (text.encode() for text in codecs.iterdecode(chunks, self._encoding, "replace"))
        return (chunk.replace(b"\0", b"") for chunk in chunks)

    def _raw(self) -> Iterator[bytes]:
        if self._sheet is None:
            return unpacked(self._path, self._max_bytes)
        return (self._sheet[start : start + _CHUNK] for start in range(0, len(self._sheet), _CHUNK))

    def _find_encoding(self) -> str:
        head = next(self._raw(), b"")[:_HEAD]
        if head[:2] in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE):
            return "utf-16"
        if (fault := _first_invalid_byte(self._raw())) is None:
            return "utf-8"
        if re.search(rb"[\x01-\x08]", head):
            line, byte = fault
            raise TraceError(f"{self._path}, line {line}: is not valid UTF-8 text (byte {byte:#04x})")
        encoding = _guess_encoding(head.replace(b"\0", b""))
        name = encoding.replace("cp125", "Windows-125")
        self.notes.append(f"The text is not in UTF-8, so it is read as {name}.")
        return encoding


def unpacked(path: Path, max_bytes: int) -> Iterator[bytes]:
    """Yield the bytes of a file in chunks, unpacked if it is gzipped.

    Raises:
        TraceError: it cannot be read, or has more than ``max_bytes`` bytes.
    """
    try:
        checked_size(path, max_bytes)
        with path.open("rb") as file:
            if file.peek(2).startswith(b"\x1f\x8b"):
                yield from _decompress(path, gzip.GzipFile(fileobj=file), min(max_bytes, MAX_BYTES))
            else:
                yield from iter(lambda: file.read(_CHUNK), b"")
    except OSError as error:
        if error.errno == errno.EFBIG:
            size = f"{path.stat().st_size:,} bytes, but the limit is {max_bytes:,}"
            raise TraceError(f"{path}: has {size}. Export fewer rows or columns") from None
        raise TraceError(f"{path}: cannot be read: {error.strerror}") from None


def with_line_feeds(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield chunks of text with CRLF and CR line endings converted to LF."""
    after_return = False
    for chunk in chunks:
        rest = chunk.removeprefix(b"\n") if after_return else chunk
        after_return = chunk.endswith(b"\r")
        yield rest.replace(b"\r\n", b"\n").replace(b"\r", b"\n") if b"\r" in rest else rest


def head_of(text: bytes) -> str:
    """Return the first lines of ``text`` as a string, for use in detecting the table's layout."""
    end = len(text) if len(text) <= _HEAD else text.rfind(b"\n", 0, _HEAD) + 1 or _HEAD
    return text[:end].decode("utf-8", "ignore")


def _decompress(path: Path, file: gzip.GzipFile, max_bytes: int) -> Iterator[bytes]:
    """Yield decompressed chunks, and raise `TraceError` beyond ``max_bytes``, as for a zip bomb."""
    try:
        while chunk := file.read(_CHUNK):
            if file.tell() > max_bytes:
                raise TraceError(f"{path}: exceeds the limit of {max_bytes:,} bytes when decompressed")
            yield chunk
    except (OSError, EOFError, zlib.error) as error:
        raise TraceError(f"{path}: is a damaged or incomplete .gz file: {error}") from None


def _first_invalid_byte(chunks: Iterable[bytes]) -> tuple[int, int] | None:
    """Return the line number and value of the first byte that is invalid UTF-8, or None if all are valid."""
    line = 1
    try:
        for text in codecs.iterdecode(chunks, "utf-8"):
            line += text.count("\n")
    except UnicodeDecodeError as error:
        return line + error.object.count(b"\n", 0, error.start), error.object[error.start]
    return None


def _guess_encoding(head: bytes) -> str:
    """Guess a non-Latin encoding if four non-ASCII bytes follow each other, and otherwise Windows-1252."""
    lines = [line for line in head.splitlines()[:-1] if re.search(rb"[\x80-\xff]{4}", line)]
    guess = from_bytes(b"\n".join(lines), cp_isolation=_OTHER_SCRIPTS).best() if lines else None
    return guess.encoding if guess else "cp1252"
