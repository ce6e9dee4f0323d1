"""Numbers as tables have them: with a decimal comma, thousands apart, in brackets, with a unit.

D different texts of a column. What is no number becomes NaN.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

from camac_dra.tables.cells.texts import floats, parts, share, some
from camac_dra.utils.tabular.decimals import DIGITS, OTHER, sign_shown_by, without_thousands

_PLAIN = r"^-?\d+([{}]\d*)?([eE][+-]?\d+)?$"
_NUMBER = (
    r"^(?P<minus>[$€£¥]\s?[−-]|[(−-]?)\s*[+$€£¥]?\s*"
    rf"(?P<digits>{DIGITS})"
    r"(?P<power>[eE][+-]?\d+)?\s*(?P<unit>[^\s\d.,()+-]{0,8})\)?$"
)
_UNIT = r"^([KMGTP]i|[numµkKMGTP])?(B|b|bps|B/s|Wh|W|VA|Hz|%|EUR|USD|GBP|CHF|[$€£¥]|)$"
_OF_TIME = r"(?i)ms|s|secs?|seconds?|min|mins|minutes?|h|hrs?|hours?|days?"
_PREFIXES = {"n": 1e-9, "u": 1e-6, "µ": 1e-6, "m": 1e-3, "": 1.0, "k": 1e3, "K": 1e3, "M": 1e6, "G": 1e9}
_PREFIXES |= {"T": 1e12, "P": 1e15} | {f"{letter}i": 1024.0**n for n, letter in enumerate("KMGTP", 1)}
SLURM_MEMORY = re.compile(r"(?i)req_?mem|min_memory|(max|ave)(rss|vmsize)|tres\w* v?mem$")  # headings
_COLUMNS = 100  # that are enough to show it
_CLEAR = 3  # texts below and above 1000 that show together that thousands are parted


def are_numbers(texts: pa.Array) -> float:
    """Return the share of texts that are numbers, perhaps with a unit."""
    return share(texts, _NUMBER)


def decimal_sign(columns: Sequence[pa.Array], separator: str) -> str:
    """Return the decimal sign that most of a file uses; empty if it may as well separate thousands.

    Args:
        columns: texts of numbers, (D,) each.
        separator: what stands between the cells of the file.
    """
    votes = Counter[str]()
    unclear = False
    for texts in columns[:: 1 + len(columns) // _COLUMNS]:
        low, high = 0, Counter[str]()  # texts below 1000, and above if their only sign parts thousands
        for text in some(texts).to_pylist():
            if shown := sign_shown_by(text):
                votes[shown] += 1
            elif found := re.search(r"[.,]", text):
                high[found[0]] += 1
            else:
                low += len(re.sub(r"\D", "", text)) < 4
        for sign, number in high.items():
            unclear = True
            votes[OTHER[sign]] += min(low, number) >= _CLEAR  # decimals would be there below 1000, too
    if votes.total():
        return votes.most_common(1)[0][0]
    return "." if separator == "," or not unclear else ""


def own_decimal_sign(texts: pa.Array) -> str:
    """Return the decimal sign that several texts of one column leave no doubt about; empty if none."""
    votes = Counter(filter(None, map(sign_shown_by, some(texts).to_pylist())))
    return next((sign for sign, number in votes.most_common(1) if number >= _CLEAR), "")


def may_be_thousands(texts: pa.Array) -> str:
    """Return a text of which the sign may part thousands, or decimals; empty if there is none."""
    found = texts.filter(pc.match_substring_regex(texts, r"^\D*[1-9]\d{0,2}[.,]\d{3}\D*$"))
    return str(found[0]) if len(found) else ""


def respelt(heading: str, texts: pa.Array) -> pa.Array:
    """Return texts in the usual spelling: -2.50 for 2.50-, and 4Gi for Slurm's 4G, a power of 1024."""
    if pc.any(pc.ends_with(texts, "-")).as_py():
        texts = pc.replace_substring_regex(texts, r"^(\d[\d.,]*)-$", r"-\1")
    if not SLURM_MEMORY.search(heading):
        return texts
    texts = pc.replace_substring_regex(texts, r"^0[nc?]$", "0")
    return pc.replace_substring_regex(texts, r"(\d[KMGTP])[nc]?$", r"\1i")


def read_numbers(texts: pa.Array, decimal: str) -> tuple[np.ndarray, float | None] | None:
    """Return numbers (D,) in the unit that most have, and what this is: 1024 for Ki, None for none.

    None if their suffixes are not units, or are units of time. Among known units, an unknown one gives NaN.
    """
    plain = pc.match_substring_regex(texts, _PLAIN.format(decimal or "."))
    easy = plain.to_numpy(zero_copy_only=False)
    values = np.full(len(texts), np.nan)
    values[easy] = pc.cast(pc.replace_substring(texts.filter(plain), ",", "."), "double").to_numpy()
    unit: float | None = None
    if not easy.all():
        found = parts(texts.filter(pc.invert(plain)), _NUMBER)
        units = found["unit"]
        which, different = pd.factorize(units)  # few, however many numbers there are
        prefix, base = (part.iloc[which] for _, part in different.str.extract(_UNIT).items())
        several = units[units != ""].nunique() > 1
        if (several and base.isna().mean() > 0.2) or units.str.fullmatch(_OF_TIME).mean() > 0.5:  # 12a, 12b
            return None
        factor = np.where(base.isna() & several, np.nan, prefix.fillna("").map(_PREFIXES).to_numpy(float))
        known = np.isfinite(factor) & (units != "").to_numpy()
        if known.any() and not values[easy].any():  # 0 has no unit
            # 345Mi stay 345, but not beside 250m or 40%, which are amounts of something else.
            alike = factor[known].min() >= 1.0 and base[known].nunique() <= 1
            unit = Counter(factor[known].tolist()).most_common(1)[0][0] if alike else 1.0
        sign = np.where(found["minus"] == "", 1.0, -1.0)
        digits = without_thousands(found["digits"], decimal or ".") + found["power"]
        values[~easy] = floats(digits) * sign * factor / (unit or 1.0)
    values[np.isinf(values)] = np.nan
    return values, unit
