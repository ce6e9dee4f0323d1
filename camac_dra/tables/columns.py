"""Look at each column of a table once: what do most of its cells say?

J rows, D different cells of a column.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import cached_property

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

from camac_dra.tables.cells import headings, numbers
from camac_dra.tables.cells import timestamps as moments
from camac_dra.tables.cells.texts import share, some
from camac_dra.tables.io.files import Cells

_MOST = 0.8  # of the cells, that make a column what it is
_PAIRS = r"^[^=,\s]+=[^=,\s]+(,[^=,\s]+=[^=,\s]+)+$"
_MOST_KEYS = 100  # in such pairs; with more, the keys are data and would each take a whole column
_NOTHING = [
    "",
    "-",
    "--",
    "n/a",
    "nan",
    "nat",
    "null",
    "#n/a",
    "\\n",
    "not available",
    "unavailable",
    "no data",
    "?",
    "..",
]
_NO_VALUE = ["na", "none"]  # nothing among numbers and times, but the name of a region, or of nobody's work


class Kind(Enum):
    """What the cells of a column are."""

    NAME = "names"
    NUMBER = "numbers"
    TIME = "times"
    CLOCK = "times of day"  # or lengths that are written like them
    LENGTH = "lengths of time"
    NOTHING = "empty"


@dataclass(eq=False)
class Column:
    """What a column says; each different cell is understood once."""

    name: str
    codes: np.ndarray  # (J,) which of the different cells a row has; -1: none
    texts: pa.Array  # (D,)
    kind: Kind = Kind.NAME
    values: np.ndarray = field(default_factory=lambda: np.zeros(0))  # (D,) amounts, seconds, or since 1970
    until: np.ndarray | None = None  # (D,) where cells say from when to when
    local: bool = True  # whether times say no offset from UTC
    unit: float | None = None  # that numbers are written with: 1024 for Ki, 1 for kWh
    unclear: str = ""  # a cell that may mean two things
    utc_offset: float = 0.0  # seconds by which times are ahead of UTC, unless they are local

    @property
    def distinct(self) -> int:
        """Number of different cells."""
        return len(self.texts)

    @property
    def filled(self) -> float:
        """Share of rows that have a cell."""
        return float((self.codes >= 0).mean()) if len(self.codes) else 0.0

    @property
    def whole(self) -> bool:
        """Whether all cells are whole numbers."""
        return self.kind is Kind.NUMBER and bool((self.values[np.isfinite(self.values)] % 1 == 0).all())

    @cached_property
    def padded(self) -> bool:
        """Whether cells have zeros before their number, as codes do."""
        return share(self.texts, r"^0\d+$") > 0.0

    def rows(self, values: np.ndarray | None = None) -> np.ndarray:
        """Return the value of each row (J,), NaN where there is none."""
        return np.append(self.values if values is None else values, np.nan)[self.codes]

    def only(self, these: np.ndarray | slice) -> Column:
        """Return the column with some of its rows (J,), and the cells that these have."""
        codes = self.codes[these]
        used = np.bincount(codes + 1, minlength=self.distinct + 1)[1:] > 0  # (D,)
        place = np.append(np.where(used, np.cumsum(used) - 1, -1), -1).astype(np.int32)
        until = None if self.until is None else self.until[used]
        values = self.values[used] if len(self.values) else self.values
        kind = self.kind if used.any() else Kind.NOTHING
        texts = self.texts.filter(pa.array(used))
        return replace(self, codes=place[codes], texts=texts, kind=kind, values=values, until=until)

    def says(self, what: str) -> bool:
        """Whether the heading has a word of a kind: who, what, amount, length, ..."""
        return headings.says(self.name, what)

    def names(self) -> list[str]:
        """Return the different cells as names; 12.0 is number 12."""
        return list(pc.replace_substring_regex(self.texts, r"^(\d+)\.0+$", r"\1").to_pylist())


def of_numbers(name: str, rows: np.ndarray) -> Column:
    """Return a column of calculated numbers (J,), which is empty where these are NaN."""
    codes, values = pd.factorize(rows)
    return Column(name, codes, pa.array(values.astype(str)), Kind.NUMBER, values)


def measure_different_things(columns: Sequence[Column]) -> bool:
    """Whether columns are measures of one agent, by their headings or the units in their cells."""
    units = {re.sub(r"^.*?(B|Wh?|%|)$", r"\1", str(one.texts[-1])) for one in columns if one.unit is not None}
    return len(units - {""}) > 1 or headings.are_measures([one.name for one in columns])


def joined(one: Column, other: Column) -> tuple[Column, dict[str, tuple[str, str]]]:
    """Return a column with a name for each pair of two others that occurs, and what each was joined from."""
    both = one.codes.astype(np.int64) * other.distinct + other.codes
    pairs, codes = np.unique(np.where((one.codes < 0) | (other.codes < 0), -1, both), return_inverse=True)
    codes = codes - int(pairs[0] < 0)
    pairs = pairs[pairs >= 0]
    names = one.names()
    kinds = other.names()
    parts = [(names[pair // other.distinct], kinds[pair % other.distinct]) for pair in pairs]
    found = {" / ".join(part): part for part in parts}
    texts = pa.array([" / ".join(part) for part in parts], pa.string()).dictionary_encode()
    codes = np.append(texts.indices.to_numpy(), -1)[codes].astype(np.int32)
    return Column(f"{one.name} and {other.name}", codes, texts.dictionary), found


def look_at(cells: Cells, decimal: str | None = None, *, day_first: bool | None = None) -> list[Column]:
    """Return what each column holds; the ``decimal`` sign and ``day_first`` in dates are found if None."""
    named = _without_headings([_column(name, found) for name, found in _parted(cells)])
    columns = [_without(column, _NO_VALUE) for column in named]
    numeric = [one for one in columns if numbers.are_numbers(some(one.texts, one.codes)) > _MOST]
    usual = decimal or numbers.decimal_sign([one.texts for one in numeric], cells.separator)
    for column, as_names in zip(columns, named, strict=True):
        if not column.distinct:
            column.kind = Kind.NOTHING
        elif column not in numeric or not _read_numbers(column, decimal, usual):
            _read_times(column, day_first=day_first)  # only now: 12,94 and 1513.1 are not dates
        if column.kind is Kind.NAME:
            column.codes = as_names.codes
            column.texts = as_names.texts
            _join_alike(column)
    return columns


def _without_headings(columns: list[Column]) -> list[Column]:
    """Return columns in which repeated lines of headings are empty, as in files that were appended to."""
    again = np.ones(len(columns[0].codes), bool)
    for column in (columns[0], columns[-1]):
        place = pc.index(column.texts, column.name).as_py()
        again &= (column.codes == place) & (place >= 0)
    if not again.any():
        return columns
    return [replace(one, codes=np.where(again, -1, one.codes)).only(slice(None)) for one in columns]


def _parted(cells: Cells) -> Iterator[tuple[str, pa.DictionaryArray]]:
    """Yield names and cells of columns; of cells such as cpu=8,mem=64G, a column for each name in them."""
    for name, column in zip(cells.names, cells.columns, strict=True):
        column = column.unify_dictionaries().combine_chunks()
        texts = column.dictionary
        if share(texts, _PAIRS) <= _MOST:
            yield name, column
            continue
        found = [dict(re.findall(r"([^=,]+)=([^=,]+)", text)) for text in texts.to_pylist()]
        keys = dict.fromkeys(key for one in found for key in one)
        if len(keys) > _MOST_KEYS:
            yield name, column
            continue
        for key in keys:
            values = pa.array([one.get(key, "") for one in found], pa.string())
            yield f"{name} {key}", pa.DictionaryArray.from_arrays(column.indices, values)


def _column(name: str, cells: pa.DictionaryArray) -> Column:
    """Return a column without blanks around its cells, and without those that say nothing."""
    codes = pc.fill_null(cells.indices, -1).to_numpy(zero_copy_only=False)
    texts = cells.dictionary
    plain = texts if pc.all(pc.string_is_ascii(texts)).as_py() else pc.utf8_normalize(texts, form="NFKC")
    plain = pc.utf8_trim_whitespace(plain)
    if not plain.equals(texts):  # some may be alike now
        alike = plain.dictionary_encode()
        codes = np.append(alike.indices.to_numpy(), -1)[codes]
        texts = alike.dictionary
    return _without(Column(name, codes.astype(np.int32), texts), _NOTHING)


def _without(column: Column, texts: Sequence[str]) -> Column:
    """Return a column without the cells that have one of these texts, in small letters."""
    empty = pc.is_in(pc.utf8_lower(column.texts), pa.array(texts)).to_numpy(zero_copy_only=False)
    if not empty.any():
        return replace(column)
    place = np.append(np.where(empty, -1, np.cumsum(~empty) - 1), -1).astype(np.int32)
    return replace(column, codes=place[column.codes], texts=column.texts.filter(pa.array(~empty)))


def _read_numbers(column: Column, told: str | None, usual: str) -> bool:
    """Read a column as numbers, if that is what it holds.

    The decimal sign is the one that the user ``told``, else the column's own, else the file's ``usual`` one.
    """
    unclear = numbers.may_be_thousands(column.texts)
    decimal = told or (unclear and numbers.own_decimal_sign(column.texts)) or usual
    found = numbers.read_numbers(numbers.respelt(column.name, column.texts), decimal)
    if found is None:
        return False
    column.kind, (column.values, column.unit) = Kind.NUMBER, found
    column.unclear = "" if decimal else unclear
    return True


def _read_times(column: Column, *, day_first: bool | None) -> None:
    """Read a column as times or lengths of time, if that is what it holds."""
    texts = moments.respelt(column.texts)
    ends = None
    usual = some(texts, column.codes)
    if moments.are_moments(usual) <= _MOST and (parted := moments.from_to(texts)):
        (texts, ends), usual = parted, parted[0]
    if moments.are_moments(usual) > _MOST:
        found = moments.read_moments(texts, day_first=day_first)
        if np.isnan(found.seconds).mean() > 0.5:  # such as 2018-19, a financial year
            return
        column.kind = Kind.TIME
        column.values = found.seconds
        column.local = found.local
        column.unclear = found.unclear
        column.utc_offset = found.utc_offset
        if ends is not None and moments.are_moments(ends) > _MOST:
            column.until = moments.read_moments(ends, day_first=day_first).seconds
    elif moments.are_lengths(usual) > _MOST:
        column.kind, column.values = Kind.CLOCK, moments.read_lengths(texts)
    elif moments.are_spelt_lengths(usual) > _MOST:
        column.kind, column.values = Kind.LENGTH, moments.read_lengths(column.texts, spelt=True)


def _join_alike(column: Column) -> None:
    """Take names that differ only in capital letters, or a full stop at the end, for the one of most rows."""
    plain = pc.utf8_rtrim(pc.utf8_lower(column.texts), characters=".")
    alike = plain.dictionary_encode().indices.to_numpy()
    order = np.argsort(-np.bincount(column.codes + 1, minlength=column.distinct + 1)[1:], kind="stable")
    first = order[np.unique(alike[order], return_index=True)[1]]
    column.codes, column.texts = np.append(alike, -1)[column.codes].astype(np.int32), column.texts.take(first)
