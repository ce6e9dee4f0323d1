"""Parse numbers with decimal commas, thousands separators, accounting brackets and units.

Shapes: D distinct texts in a column. Texts that are not numbers become NaN.
"""

import re
from collections import Counter

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

from camac_dra.tables.cells.texts import floats, parts
from camac_dra.tables.text.decimals import DIGITS, without_thousands

_PLAIN = r"^-?\d+([{}]\d*)?([eE][+-]?\d+)?$"
NUMERIC = (  # a number, with or without a unit
    r"^(?P<minus>[$€£¥]\s?[−-]|[(−-]?)\s*[+$€£¥]?\s*"
    rf"(?P<digits>{DIGITS})"
    r"(?P<power>[eE][+-]?\d+)?\s*(?P<unit>[^\s\d.,()+-]{0,8})\)?$"
)
_UNIT = r"^([KMGTP]i|[numµkKMGTP])?(B|b|bps|B/s|Wh|W|VA|Hz|%|EUR|USD|GBP|CHF|[$€£¥]|)$"
_TIME_UNIT = r"(?i)ms|s|secs?|seconds?|min|mins|minutes?|h|hrs?|hours?|days?"
_PREFIXES = {"n": 1e-9, "u": 1e-6, "µ": 1e-6, "m": 1e-3, "": 1.0, "k": 1e3, "K": 1e3, "M": 1e6, "G": 1e9}
_PREFIXES |= {"T": 1e12, "P": 1e15} | {f"{letter}i": 1024.0**n for n, letter in enumerate("KMGTP", 1)}
SLURM_MEMORY = re.compile(r"(?i)req_?mem|min_memory|(max|ave)(rss|vmsize)|tres\w* v?mem$")  # headings
SLURM_SIZE = re.compile(r"(Alloc|Req|N)(CPUS|Nodes)|(?i:(Alloc|Req)TRES)")  # other schedulers have ncpus


def normalize_notation(heading: str, texts: pa.Array) -> pa.Array:
    """Rewrite numbers that have a trailing minus sign or a Slurm suffix in standard notation.

    For example, 2.50- becomes -2.50. Slurm's 4G becomes 4Gi, because Slurm's suffixes are powers of 1024.
    """
    if pc.any(pc.ends_with(texts, "-")).as_py():
        texts = pc.replace_substring_regex(texts, r"^(\d[\d.,]*)-$", r"-\1")
    if not (SLURM_MEMORY.search(heading) or SLURM_SIZE.match(heading)):
        return texts
    texts = pc.replace_substring_regex(texts, r"^0[nc?]$", "0")
    return pc.replace_substring_regex(texts, r"(\d[KMGTP])[nc]?$", r"\1i")


def read_numbers(texts: pa.Array, decimal: str) -> tuple[np.ndarray, float | None] | None:
    """Parse texts such as "512Ki" as numbers, expressing all of them in the unit that occurs most often.

    Return a pair: the values (D,), and the multiplier of that unit. For example, "1Ki", "2Ki" and "1Mi" give
    the values 1, 2 and 1024, and the multiplier 1024. The multiplier is None if the texts have no unit. If
    the other texts have recognized units, a text with an unrecognized unit becomes NaN.

    Return None instead of a pair if the numbers are followed by units of time. Also return None if they are
    followed by suffixes that are not units, as in "12a" and "12b".
    """
    plain = pc.match_substring_regex(texts, _PLAIN.format(decimal))
    is_plain = plain.to_numpy(zero_copy_only=False)
    values = np.full(len(texts), np.nan)
    values[is_plain] = pc.cast(pc.replace_substring(texts.filter(plain), ",", "."), "double").to_numpy()
    unit: float | None = None
    if not is_plain.all():
        fields = parts(texts.filter(pc.invert(plain)), NUMERIC)
        units = fields["unit"]
        which, different = pd.factorize(units)  # few distinct units, even in a long column
        prefix, base = (part.iloc[which] for _, part in different.str.extract(_UNIT).items())
        several = units[units != ""].nunique() > 1
        if (several and base.isna().mean() > 0.2) or units.str.fullmatch(_TIME_UNIT).mean() > 0.5:  # 12a, 12b
            return None
        factor = np.where(base.isna() & several, np.nan, prefix.fillna("").map(_PREFIXES).to_numpy(float))
        known = np.isfinite(factor) & (units != "").to_numpy()
        if known.any() and not values[is_plain].any():  # 0 has no unit
            # 345Mi stays 345, unless the column also has 250m or 40%, which measure something else.
            alike = factor[known].min() >= 1.0 and base[known].nunique() <= 1
            unit = Counter(factor[known].tolist()).most_common(1)[0][0] if alike else 1.0
        sign = np.where(fields["minus"] == "", 1.0, -1.0)
        digits = without_thousands(fields["digits"], decimal) + fields["power"]
        values[~is_plain] = floats(digits) * sign * factor / (unit or 1.0)
    values[np.isinf(values)] = np.nan
    return values, unit
