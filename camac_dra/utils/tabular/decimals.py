"""Handle decimal points, decimal commas and thousands separators."""

from __future__ import annotations

import re
from collections.abc import Sequence

import pandas as pd

DIGITS = r"\d{1,3}(?:[.,'’\s]\d{3})+(?:[.,]\d+)?|\d+(?:[.,]\d*)?|[.,]\d+"
NUMBER = rf"[+−-]?(?:{DIGITS})(?:[eE][+-]?\d+)?".replace(r"\s", " \u00a0\u202f")  # without a unit
AMBIGUOUS = r"[+−-]?[1-9]\d{0,2}[.,]\d{3}"  # 1,234
AMBIGUITY = "must be unambiguous (remove the thousands separator, or add a fourth decimal place)"
OTHER = {",": ".", ".": ","}
_SAMPLE = 20  # numbers sampled to detect a column's decimal separator


def detect_decimal_sign(text: str) -> str:
    """Return a number's decimal separator, or ``""`` if the separator cannot be determined.

    For example, ``12`` has no separator, and the comma in ``1,234`` is ambiguous.
    """
    signs: list[str] = re.findall(r"[.,]", text)
    if len(signs) > 1:
        return OTHER[signs[0]] if signs[0] == signs[-1] else signs[-1]  # 1,234,567 and 1,234.5
    return signs[0] if signs and not re.search(r"(?<!\d)[1-9]\d{0,2}[.,]\d{3}(?!\d)", text) else ""


def detect_decimal_signs(cells: pd.Series, separator: str) -> set[str]:
    """Return the set of decimal separators that appear in the unambiguous numbers in ``cells``."""
    signs = set()
    for sign in OTHER:
        marked = cells[cells.str.contains(sign, regex=False)]
        numbers = marked[marked.str.fullmatch(NUMBER)] if len(marked) else marked
        if len(numbers):
            clear = numbers[~numbers.str.fullmatch(AMBIGUOUS)]
            signs |= set(map(detect_decimal_sign, clear.iloc[:_SAMPLE]))
            if sign == "." and separator == "," and len(clear) < len(numbers):
                signs.add(".")  # in a comma-separated file, 1.234 is always a decimal
    return signs - {""}


def decimal_signs(shown: Sequence[set[str]], separator: str) -> list[str]:
    """Return the decimal separator of each column, with ``""`` where it cannot be determined.

    ``shown`` holds one set per column: the decimal separators found in that column's numbers. A column with
    an empty set takes its candidates from all the other columns. If a column's candidates include both a
    point and a comma, its result is ``""``.

    ``separator`` is the delimiter between cells. If the delimiter is a comma and all the sets are empty, a
    decimal point is assumed.
    """
    usual = set[str]().union(*shown) or ({"."} if separator == "," else set())
    candidates = [own or usual for own in shown]
    return [min(signs) if len(signs) == 1 else "" for signs in candidates]


def with_decimal_point(cells: pd.Series, decimal: str) -> pd.Series:
    """Rewrite numeric cells in Python's notation, with a decimal point and no thousands separators.

    ``decimal`` is the decimal separator to assume for ambiguous numbers such as 1,234.
    """
    plain = cells.str.fullmatch(rf"-?\d+(?:[{decimal}]\d*)?(?:[eE][+-]?\d+)?")
    result = cells if decimal == "." else cells.mask(plain, cells.str.replace(",", ".", regex=False))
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
