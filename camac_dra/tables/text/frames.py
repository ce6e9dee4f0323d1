"""Read a table into a pandas ``DataFrame``, with the same dtypes as ``pandas.read_csv`` would infer."""

import io
import logging
import sys
from pathlib import Path
from typing import Any

import pandas as pd
import pyarrow as pa
from pyarrow import csv as pa_csv

from camac_dra.tables.text import decimals
from camac_dra.tables.text.header import first_header
from camac_dra.tables.text.layout import Header
from camac_dra.tables.text.rows import read_rows
from camac_dra.tables.text.text import TextFile, head_of, with_line_feeds
from camac_dra.utils.errors import TraceError

logger = logging.getLogger(__name__)


def read_frame(path: Path) -> pd.DataFrame:
    """Read a table. For a plain comma-separated file, the result equals that of ``pandas.read_csv``.

    Raises:
        TraceError: the file cannot be read, a row is too wide, or a number is ambiguous.
        ValueError: pandas cannot parse it.
    """
    file = TextFile(path, sys.maxsize)
    header = first_header(head_of(next(with_line_feeds(file.chunks()), b"")))
    for note in file.notes + (header.notes if header else []):
        logger.warning("%s: %s", path, note)
    if header is None:
        return pd.read_csv(io.BufferedReader(_Stream(file)))
    pieces = list(read_rows(str(path), with_line_feeds(file.chunks()), header, range(len(header.names))))
    cells = pd.concat(pieces) if pieces else pd.DataFrame(columns=range(len(header.names)), dtype=str)
    if header.separator != ",":
        _use_decimal_points(str(path), cells, header)
    text = io.BytesIO()  # pandas infers types, and names unnamed columns, only while it parses
    pa_csv.write_csv(pa.table([pa.array(cells[column]) for column in cells], header.names), text)
    text.seek(0)
    return pd.read_csv(text)


def _use_decimal_points(name: str, cells: pd.DataFrame, header: Header) -> None:
    """Rewrite the numeric columns in place so that they use a point as the decimal separator."""
    numeric = [column for column in range(len(header.names)) if _has_numbers(cells[column])]
    clues = {column: decimals.Clues().add(pa.array(cells[column])) for column in numeric}
    rule = decimals.DecimalRule(header.separator, clues.values())
    for column in numeric:
        choice = rule.choose(clues[column])
        if choice.doubtful:
            place = f"{name}, line {(cells[column] == choice.doubtful).idxmax()}"
            heading = f"column {header.names[column]}"
            if choice.unfounded:
                raise TraceError(
                    f"{place}: the number in {heading} is ambiguous: {choice.doubtful!r} could contain a "
                    f"thousands separator or a decimal separator. To settle it, {decimals.REMEDY}"
                )
            logger.warning("%s: %s To settle it, %s.", place, choice.describe(heading), decimals.REMEDY)
        cells[column] = decimals.with_decimal_point(cells[column], choice.sign)


def _has_numbers(cells: pd.Series) -> bool:
    """Whether every cell is either a number or one of pandas's markers for a missing or infinite value."""
    if cells[cells != ""].str.fullmatch(decimals.IP_ADDRESS).all():
        return False
    others = cells[~cells.str.fullmatch(decimals.NUMBER)].drop_duplicates()
    parsed = pd.read_csv(io.StringIO(others.to_csv(index=False))).iloc[:, 0]
    return parsed.empty or parsed.dtype.kind == "f"


class _Stream(io.RawIOBase):
    """A stream of a file's text, so that pandas can read it without a full copy in memory."""

    def __init__(self, file: TextFile) -> None:
        self._chunks = filter(None, file.chunks())
        self._chunk = io.BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any, /) -> int:
        if size := self._chunk.readinto(buffer):
            return size
        self._chunk = io.BytesIO(next(self._chunks, b""))
        return self._chunk.readinto(buffer)
