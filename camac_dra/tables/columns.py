"""Detect the type of each column from the majority of its cells, and parse it.

Shapes: J rows, D distinct cells in a column.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import cached_property

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

from camac_dra.tables.cells import headings, numbers, timestamps
from camac_dra.tables.cells.texts import sample_texts, share
from camac_dra.tables.io.files import Cells
from camac_dra.tables.text.decimals import Choice, Clues, DecimalRule

_MAJORITY = 0.8  # share of the cells that determines a column's type
_PAIR = r"[^=,\s]+=[^=,\s]+"
_PAIRS = f"^{_PAIR}(,{_PAIR})+$"
_TRES_PAIRS = f"^{_PAIR}(,{_PAIR})*$"  # under this heading, even a single pair is a resource
_MAX_KEYS = 100  # in such pairs; with more, the keys are data and would each take a whole column
MISSING_TEXTS = [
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
_NO_VALUE = ["na", "none"]  # missing among numbers and times, but valid names: North America, unassigned work
_SLURM_TIMES = "(?i)Eligible|Start|End|Elapsed|CPUTime|Timelimit(Raw)?"  # headings
_SLURM_PLACEHOLDERS = ["Unknown", "UNLIMITED", "Partition_Limit", "Partition+", "INVALID"]


class Kind(Enum):
    """The type of a column's cells."""

    NAME = "names"
    NUMBER = "numbers"
    TIME = "times"
    CLOCK = "times of day"  # or durations in the same notation
    LENGTH = "lengths of time"
    NOTHING = "empty"


@dataclass(eq=False)
class Column:
    """A table column, stored as a list of distinct cell texts and each row's index into that list.

    With this dictionary encoding, each distinct text is parsed only once.
    """

    name: str
    codes: np.ndarray  # (J,) each row's index into `texts`; -1 if the cell is empty
    texts: pa.Array  # (D,)
    kind: Kind = Kind.NAME
    values: np.ndarray = field(default_factory=lambda: np.zeros(0))  # (D,) amounts, seconds, or since 1970
    until: np.ndarray | None = None  # (D,) the ends, if the cells are time ranges
    local: bool = True  # whether the times have no UTC offset
    unit: float | None = None  # the factor of the numbers' unit: 1024 for Ki, 1 for kWh
    unclear: str = ""  # an example of an ambiguous cell
    doubt: str = ""  # why the values cannot serve as amounts, with the remedy
    utc_offset: float = 0.0  # seconds by which times are ahead of UTC, unless they are local
    decimal: Choice = field(default_factory=Choice)  # of numbers

    @property
    def distinct(self) -> int:
        """The number of distinct cells."""
        return len(self.texts)

    @property
    def filled(self) -> float:
        """The share of rows that are not empty."""
        return float((self.codes >= 0).mean()) if len(self.codes) else 0.0

    @property
    def whole(self) -> bool:
        """Whether all cells are whole numbers."""
        return self.kind is Kind.NUMBER and bool((self.values[np.isfinite(self.values)] % 1 == 0).all())

    @cached_property
    def padded(self) -> bool:
        """Whether some cells are numbers with leading zeros, which suggests that they are identifiers."""
        return share(self.texts, r"^0\d+$") > 0.0

    def rows(self, values: np.ndarray | None = None) -> np.ndarray:
        """Return the value of each row (J,), with NaN for empty cells."""
        return np.append(self.values if values is None else values, np.nan)[self.codes]

    def only(self, selection: np.ndarray | slice) -> Column:
        """Return a copy with only the selected rows (J,), dropping cell texts that no longer occur."""
        codes = self.codes[selection]
        used = np.bincount(codes + 1, minlength=self.distinct + 1)[1:] > 0  # (D,)
        place = np.append(np.where(used, np.cumsum(used) - 1, -1), -1).astype(np.int32)
        until = None if self.until is None else self.until[used]
        values = self.values[used] if len(self.values) else self.values
        kind = self.kind if used.any() else Kind.NOTHING
        texts = self.texts.filter(pa.array(used))
        return replace(self, codes=place[codes], texts=texts, kind=kind, values=values, until=until)

    def has_topic(self, topic: str) -> bool:
        """Return whether the column's heading contains a word from the list ``vocabulary.WORDS[topic]``."""
        return headings.has_topic(self.name, topic)

    def names(self) -> list[str]:
        """Return the distinct cell texts for use as names, shortening a text such as "12.0" to "12"."""
        return list(pc.replace_substring_regex(self.texts, r"^(\d+)\.0+$", r"\1").to_pylist())


def numeric_column(name: str, rows: np.ndarray) -> Column:
    """Build a column from computed values (J,); NaN becomes an empty cell."""
    codes, values = pd.factorize(rows)
    return Column(name, codes, pa.array(values.astype(str)), Kind.NUMBER, values)


def are_different_metrics(columns: Sequence[Column]) -> bool:
    """Return whether columns hold different metrics, such as CPU and memory, rather than different agents.

    The decision is based on the columns' headings and on the units in their cells.
    """
    units = {re.sub(r"^.*?(B|Wh?|%|)$", r"\1", str(one.texts[-1])) for one in columns if one.unit is not None}
    return len(units - {""}) > 1 or headings.are_metrics([one.name for one in columns])


def joined(one: Column, other: Column) -> tuple[Column, dict[str, tuple[str, str]]]:
    """Return one column with cells such as "a / b", and the two parts of each such cell."""
    both = one.codes.astype(np.int64) * other.distinct + other.codes
    pairs, codes = np.unique(np.where((one.codes < 0) | (other.codes < 0), -1, both), return_inverse=True)
    codes = codes - int(pairs[0] < 0)
    pairs = pairs[pairs >= 0]
    names = one.names()
    kinds = other.names()
    parts = [(names[pair // other.distinct], kinds[pair % other.distinct]) for pair in pairs]
    pair_by_name = {" / ".join(part): part for part in parts}
    texts = pa.array([" / ".join(part) for part in parts], pa.string()).dictionary_encode()
    codes = np.append(texts.indices.to_numpy(), -1)[codes].astype(np.int32)
    return Column(f"{one.name} and {other.name}", codes, texts.dictionary), pair_by_name


def parse_columns(
    cells: Cells, decimal: str | DecimalRule | None = None, *, day_first: bool | None = None
) -> list[Column]:
    """Detect the type of each column in a table, and parse its cells.

    ``decimal`` is the decimal separator, or the rule of the file from which the cells were taken.
    ``day_first`` says whether 01/02/2024 means 1 February. If either is None, it is inferred from the cells.
    """
    named = _blank_repeated_headers([_make_column(name, found) for name, found in _split_key_values(cells)])
    columns = [_blank_out(column, _NO_VALUE) for column in named]
    numeric = [one for one in columns if share(_typical(one, one.texts), numbers.NUMERIC) > _MAJORITY]
    choices = _choose_decimals(numeric, decimal, cells.separator)
    for column, as_names in zip(columns, named, strict=True):
        if not column.distinct:
            column.kind = Kind.NOTHING
        elif column not in choices or not _read_numbers(column, choices[column]):
            _read_times(column, day_first=day_first)  # only now: 12,94 and 1513.1 are not dates
        if column.kind is Kind.NAME:
            column.codes = as_names.codes
            column.texts = as_names.texts
            _merge_similar_names(column)
    return columns


def _typical(column: Column, texts: pa.Array) -> pa.Array:
    """Sample a column's ``texts`` (D,) to detect its type. Slurm's placeholders may fill most of the rows."""
    if not re.fullmatch(_SLURM_TIMES, column.name):
        return sample_texts(texts, column.codes)
    placeholder = pc.is_in(column.texts, pa.array(_SLURM_PLACEHOLDERS)).to_numpy(zero_copy_only=False)
    return sample_texts(texts, column.codes[column.rows(placeholder) == 0])


def _blank_repeated_headers(columns: list[Column]) -> list[Column]:
    """Blank out repeated header lines, which occur in concatenated files."""
    again = np.ones(len(columns[0].codes), bool)
    for column in (columns[0], columns[-1]):
        place = pc.index(column.texts, column.name).as_py()
        again &= (column.codes == place) & (place >= 0)
    if not again.any():
        return columns
    return [replace(one, codes=np.where(again, -1, one.codes)).only(slice(None)) for one in columns]


def _split_key_values(cells: Cells) -> Iterator[tuple[str, pa.DictionaryArray]]:
    """Yield each column's name and cells, splitting cells such as cpu=8,mem=64G into one column per key."""
    for name, column in zip(cells.names, cells.columns, strict=True):
        column = column.unify_dictionaries().combine_chunks()
        texts = column.dictionary
        tres = re.fullmatch("(?i)(Alloc|Req)TRES", name)  # lists only the resources that a job has
        if tres:
            texts = pc.utf8_trim_whitespace(texts)
        if share(texts, _TRES_PAIRS if tres else _PAIRS) <= (0.0 if tres else _MAJORITY):
            yield name, column
            continue
        found = [dict(re.findall(r"([^=,]+)=([^=,]+)", text)) for text in texts.to_pylist()]
        keys = dict.fromkeys(key for one in found for key in one)
        if len(keys) > _MAX_KEYS:
            yield name, column
            continue
        for key in keys:
            values = pa.array([one.get(key, "0" if tres and one else "") for one in found], pa.string())
            yield f"{name} {key}", pa.DictionaryArray.from_arrays(column.indices, values)


def _make_column(name: str, cells: pa.DictionaryArray) -> Column:
    """Build a column with whitespace trimmed, and with placeholders such as n/a treated as empty."""
    codes = pc.fill_null(cells.indices, -1).to_numpy(zero_copy_only=False)
    texts = cells.dictionary
    plain = texts if pc.all(pc.string_is_ascii(texts)).as_py() else pc.utf8_normalize(texts, form="NFKC")
    plain = pc.utf8_trim_whitespace(plain)
    if not plain.equals(texts):  # some may be alike now
        alike = plain.dictionary_encode()
        codes = np.append(alike.indices.to_numpy(), -1)[codes]
        texts = alike.dictionary
    return _blank_out(Column(name, codes.astype(np.int32), texts), MISSING_TEXTS)


def _blank_out(column: Column, texts: Sequence[str]) -> Column:
    """Return a copy of a column, emptying each cell whose lower-case form is in ``texts``."""
    empty = pc.is_in(pc.utf8_lower(column.texts), pa.array(texts)).to_numpy(zero_copy_only=False)
    if not empty.any():
        return replace(column)
    place = np.append(np.where(empty, -1, np.cumsum(~empty) - 1), -1).astype(np.int32)
    return replace(column, codes=place[column.codes], texts=column.texts.filter(pa.array(~empty)))


def _choose_decimals(
    columns: Sequence[Column], decimal: str | DecimalRule | None, separator: str
) -> dict[Column, Choice]:
    """Return the decimal separator of each numeric column; ``decimal`` is as in `parse_columns`."""
    if decimal and isinstance(decimal, str):
        return dict.fromkeys(columns, Choice(decimal))
    clues = {column: Clues().add(column.texts) for column in columns}
    rule = decimal or DecimalRule(separator, clues.values())
    return {column: rule.choose(clues[column]) for column in columns}


def _read_numbers(column: Column, decimal: Choice) -> bool:
    """Parse a column as numbers in place, and return whether that succeeded."""
    found = numbers.read_numbers(numbers.normalize_notation(column.name, column.texts), decimal.sign)
    if found is None:
        return False
    column.kind = Kind.NUMBER
    column.values, column.unit = found
    column.decimal = decimal
    column.unclear = decimal.doubtful if decimal.unfounded else ""
    return True


def _read_times(column: Column, *, day_first: bool | None) -> None:
    """Parse a column in place as timestamps, times of day or durations, if most of its cells match."""
    texts = timestamps.normalize_notation(column.texts)
    if re.fullmatch(_SLURM_TIMES, column.name):  # fixed-width output cuts off the seconds from 10 days on
        texts = pc.replace_substring_regex(texts, r"(-\d\d:\d\d):?\+$", r"\1:00")
    ends = None
    usual = _typical(column, texts)
    if share(usual, timestamps.TIMESTAMP) <= _MAJORITY and (parted := timestamps.split_ranges(texts)):
        texts, ends = parted
        usual = texts
    if share(usual, timestamps.TIMESTAMP) > _MAJORITY:
        found = timestamps.parse_timestamps(texts, day_first=day_first)
        if np.isnan(found.seconds).mean() > 0.5:  # such as 2018-19, a financial year
            return
        column.kind = Kind.TIME
        column.values = found.seconds
        column.local = found.local
        column.unclear = found.unclear
        column.utc_offset = found.utc_offset
        if ends is not None and share(ends, timestamps.TIMESTAMP) > _MAJORITY:
            column.until = timestamps.parse_timestamps(ends, day_first=day_first).seconds
    elif share(usual, timestamps.CLOCK) > _MAJORITY:
        column.kind = Kind.CLOCK
        column.values = timestamps.parse_durations(texts)
    elif share(usual, timestamps.SPELT_LENGTH) > _MAJORITY:
        column.kind = Kind.LENGTH
        column.values = timestamps.parse_durations(column.texts, spelt=True)


def _merge_similar_names(column: Column) -> None:
    """Merge names that differ only in case or a trailing full stop, keeping the most frequent spelling."""
    plain = pc.utf8_rtrim(pc.utf8_lower(column.texts), characters=".")
    alike = plain.dictionary_encode().indices.to_numpy()
    order = np.argsort(-np.bincount(column.codes + 1, minlength=column.distinct + 1)[1:], kind="stable")
    first = order[np.unique(alike[order], return_index=True)[1]]
    column.codes = np.append(alike, -1)[column.codes].astype(np.int32)
    column.texts = column.texts.take(first)
