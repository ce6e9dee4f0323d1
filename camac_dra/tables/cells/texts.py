"""Look at the different texts of a column by patterns, all at once. D different texts.

Patterns are read by Python and by RE2 (PyArrow), where classes of Unicode's letters take long to compile.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

_LOOKED_AT = 500  # texts that show what a column holds


def some(texts: pa.Array, codes: np.ndarray | None = None) -> pa.Array:
    """Return up to 500 texts from all over a column; the more often, the more rows (J,) have their code."""
    rows = np.arange(len(texts)) if codes is None else codes[codes >= 0]
    if len(rows) > _LOOKED_AT:  # evenly, but in no step that rows might have as well
        rows = rows[(np.arange(_LOOKED_AT) * 0.6180339887 % 1.0 * len(rows)).astype(int)]
    return texts.take(pa.array(rows))


def share(texts: pa.Array, form: str) -> float:
    """Return the share of some texts that have a form; 0 where there are none."""
    fits = re.compile(form).search
    found = [fits(text) is not None for text in some(texts).to_pylist()]
    return sum(found) / max(1, len(found))


def parts(texts: pa.Array, form: str) -> pd.DataFrame:
    """Return the named parts of a form in each text (D,), empty where it does not fit."""
    found = pc.extract_regex(texts, form)
    names = re.findall(r"\?P<(\w+)>", form)
    return pd.DataFrame({name: pc.fill_null(pc.struct_field(found, name), "").to_pandas() for name in names})


def floats(texts: pd.Series) -> np.ndarray:
    """Return numbers with a decimal point or comma (D,), NaN where there is none."""
    return pd.to_numeric(texts.str.replace(",", ".", regex=False), errors="coerce").to_numpy(float, copy=True)


def few(names: Iterable[str], between: str = ", ", most: int = 4) -> str:
    """Return the first names of a list, and how many there are more."""
    listed = list(names)
    more = f" and {len(listed) - most} more" * (len(listed) > most + 1)
    return between.join(listed[: most if more else most + 1]) + more
