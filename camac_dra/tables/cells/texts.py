"""Vectorized pattern matching on the distinct texts of a column.

Patterns must work in both Python and RE2 (PyArrow), which is slow to compile Unicode letter classes.

Shapes: D distinct texts, J rows.
"""

import re
from collections import Counter
from collections.abc import Iterable

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

_SAMPLE_SIZE = 500  # texts sampled to detect a column's type


def sample_texts(texts: pa.Array, codes: np.ndarray | None = None) -> pa.Array:
    """Return a sample of up to 500 texts, spread evenly over a column.

    ``codes`` (J,) gives the index of each row's text. If it is passed, rows are sampled instead of distinct
    texts, so frequent texts appear more often.
    """
    rows = np.arange(len(texts)) if codes is None else codes[codes >= 0]
    if len(rows) > _SAMPLE_SIZE:  # golden-ratio spacing avoids aliasing with periodic rows
        rows = rows[(np.arange(_SAMPLE_SIZE) * 0.6180339887 % 1.0 * len(rows)).astype(int)]
    return texts.take(pa.array(rows))


def share(texts: pa.Array, pattern: str) -> float:
    """Return the share of sampled texts that match a pattern, or 0 if there are no texts."""
    fits = re.compile(pattern).search
    counts = Counter(sample_texts(texts).to_pylist())
    return sum(count for text, count in counts.items() if fits(text)) / max(1, counts.total())


def parts(texts: pa.Array, pattern: str) -> pd.DataFrame:
    """Match each of the texts (D,) against a regular expression, and return the named groups.

    If a text does not match, all of its groups are empty strings.
    """
    found = pc.extract_regex(texts, pattern)
    names = re.findall(r"\?P<(\w+)>", pattern)
    return pd.DataFrame({name: pc.fill_null(pc.struct_field(found, name), "").to_pandas() for name in names})


def floats(texts: pd.Series) -> np.ndarray:
    """Parse numbers with a decimal point or comma (D,); other texts become NaN."""
    return pd.to_numeric(texts.str.replace(",", ".", regex=False), errors="coerce").to_numpy(float, copy=True)


def abridge(names: Iterable[str], between: str = ", ", most: int = 4) -> str:
    """Join the first few names, and summarize any others with a suffix such as "and 3 more"."""
    listed = list(names)
    more = f" and {len(listed) - most} more" * (len(listed) > most + 1)
    return between.join(listed[: most if more else most + 1]) + more
