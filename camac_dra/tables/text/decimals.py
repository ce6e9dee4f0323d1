"""Choose each column's decimal separator, and rewrite numbers in Python's notation.

Only ambiguous numbers, such as 1.125 and 1,125, depend on the choice. All readers collect `Clues` from each
numeric column and pass them to `DecimalRule`.
"""

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

DIGITS = r"\d{1,3}(?:[.,'’\s]\d{3})+(?:[.,]\d+)?|\d+(?:[.,]\d*)?|[.,]\d+"
NUMBER = rf"[+−-]?(?:{DIGITS})(?:[eE][+-]?\d+)?".replace(r"\s", " \u00a0\u202f")  # without a unit
AMBIGUOUS = r"[+−-]?[1-9]\d{0,2}[.,]\d{3}"  # 1,234
IP_ADDRESS = r"(?:(?:25[0-5]|2[0-4]\d|1?\d?\d)\.){3}(?:25[0-5]|2[0-4]\d|1?\d?\d)"  # no thousands
REMEDY = "remove the thousands separator, or add a fourth decimal place"
OTHER = {",": ".", ".": ","}
_WITH_UNIT = r"^[^\dA-Za-z.,]*(?:{})[^\d.,]{{0,10}}$"  # as in $1,234 and 1.5 kWh
_SAMPLE = 100  # distinct numbers of each kind that are kept per column
_MIN_THOUSANDS = 3  # ambiguous numbers needed to judge them by their size


@dataclass
class Clues:
    """The evidence for a column's decimal separator."""

    clear: list[str] = field(default_factory=list)  # the first numbers that show it, such as 2,5 or 1.125.000
    ambiguous: list[str] = field(default_factory=list)  # the first numbers such as 1.125
    has_hundreds: bool = False  # whether there is a whole number from 100 to 999

    def add(self, texts: pa.Array) -> Clues:
        """Take more of the column's cells into account, and return ``self``."""
        self.has_hundreds = self.has_hundreds or pc.any(_match(texts, r"[1-9]\d\d"), min_count=0).as_py()
        marked = texts.filter(pc.match_substring_regex(texts, "[.,]"))
        if len(marked):
            is_ambiguous = _match(marked, AMBIGUOUS)
            self.ambiguous = _sample(self.ambiguous, marked.filter(is_ambiguous))
            if len(self.clear) < _SAMPLE:
                others = marked.filter(pc.invert(is_ambiguous))
                self.clear = _sample(self.clear, others.filter(_match(others, NUMBER)))
        return self

    @property
    def votes(self) -> Counter[str]:
        """The number of clear numbers that have each decimal separator."""
        return Counter(_shown_sign(text) for text in self.clear if not re.fullmatch(IP_ADDRESS, text))

    @property
    def marks(self) -> Counter[str]:
        """The number of ambiguous numbers that have a point, and that have a comma."""
        return Counter("." if "." in text else "," for text in self.ambiguous)

    @property
    def signs_by_size(self) -> list[str]:
        """The decimal separator that would make 1.020 the thousand that follows 980, if there are both."""
        frequent = [mark for mark, count in self.marks.items() if count >= _MIN_THOUSANDS]
        return [OTHER[mark] for mark in frequent if self.has_hundreds]


@dataclass(frozen=True)
class Choice:
    """A column's decimal separator. The default is that of a column without ambiguous numbers."""

    sign: str = "."
    doubtful: str = ""  # an ambiguous number that may be misread, so the user must be told
    unfounded: bool = False  # whether no clue supports `sign`, so the column must not be used

    def describe(self, where: str) -> str:
        """Return a sentence with both readings of the doubtful number, which is found in ``where``."""
        thousands = re.sub("[.,]", "", self.doubtful)
        decimal = self.doubtful.replace(",", ".")
        chosen, other = (decimal, thousands) if self.sign in self.doubtful else (thousands, decimal)
        return f"{self.doubtful!r} in {where} is read as {chosen}, but could mean {other}."


class DecimalRule:
    """Chooses the decimal separator of any column of one file.

    The strongest clue decides. The choice is doubtful if another clue contradicts it, or if a single clue
    turns a number into thousands.
    """

    def __init__(self, separator: str, columns: Iterable[Clues]) -> None:
        """Weigh the clues of the numeric ``columns`` of a file whose cells are delimited by ``separator``."""
        votes = Counter[str]()
        by_size = set[str]()
        for column in columns:
            votes += column.votes
            by_size.update(column.signs_by_size)
        self._by_format = ["."] if separator == "," else []
        self._of_file = [*(sign for sign, _ in votes.most_common()), *sorted(by_size), *self._by_format]

    def choose(self, column: Clues) -> Choice:
        """Return the decimal separator of a column."""
        own = [sign for sign, count in column.votes.most_common() for _ in range(count)]
        by_format = self._by_format if "." in column.marks else []
        signs = [*own, *by_format] if own else [*by_format, *self._of_file]  # the strongest clue first
        if not column.ambiguous:
            return Choice(own[0]) if own else Choice()
        if not signs:
            return Choice(doubtful=column.ambiguous[0], unfounded=True)
        sign = signs[0]
        if OTHER[sign] in signs or (len(signs) == 1 and OTHER[sign] in column.marks):
            return Choice(sign, column.ambiguous[0])
        return Choice(sign)


def _match(texts: pa.Array, number: str) -> pa.Array:
    return pc.match_substring_regex(texts, _WITH_UNIT.format(number))


def _sample(kept: list[str], texts: pa.Array) -> list[str]:
    """Return the first distinct texts, continuing from those that were ``kept`` so far."""
    if len(kept) == _SAMPLE:
        return kept
    return list(dict.fromkeys([*kept, *pc.unique(texts)[:_SAMPLE].to_pylist()]))[:_SAMPLE]


def _shown_sign(number: str) -> str:
    """Return the decimal separator of a number that has a point or a comma, and is not ambiguous."""
    marks: list[str] = re.findall("[.,]", number)
    return OTHER[marks[0]] if len(marks) > 1 and marks[0] == marks[-1] else marks[-1]  # 1,234,567 and 1,234.5


def with_decimal_point(cells: pd.Series, decimal: str) -> pd.Series:
    """Rewrite numeric cells in Python's notation, with a decimal point and no thousands separators.

    ``decimal`` is the decimal separator to assume for ambiguous numbers such as 1,234.
    """
    plain = cells.str.fullmatch(rf"-?\d+(?:[{decimal}]\d*)?(?:[eE][+-]?\d+)?")
    result = cells if decimal == "." else cells.mask(plain, cells.str.replace(",", ".", regex=False))
    if plain.all():
        return result
    others = cells[~plain]
    numbers = others[others.str.fullmatch(NUMBER)]
    if numbers.empty:
        return result
    digits = numbers.str.replace(r"^[+−-]|[eE].*", "", regex=True)
    unsigned = without_thousands(digits, decimal) + numbers.str.replace(r"^[^eE]*", "", regex=True)
    signed = unsigned.mask(numbers.str.match("[−-]"), "-" + unsigned)
    return signed.reindex(cells.index).fillna(result)


def without_thousands(digits: pd.Series, decimal: str) -> pd.Series:
    """Remove the thousands separators from a series of numeric strings.

    ``decimal`` is the decimal separator to assume for ambiguous numbers such as 1,234.
    """
    digits = digits.str.replace(r"[^\d.,]", "", regex=True)
    whole = digits.str.fullmatch(rf"[1-9]\d{{0,2}}[{OTHER[decimal]}]\d{{3}}|.*,.*,\d*|.*\..*\.\d*")
    marked = digits.str.replace(r"[.,](\d*)$", r"_\1", regex=True).mask(whole, digits)
    return marked.str.replace(r"[.,]", "", regex=True).str.replace("_", ".", regex=False)
