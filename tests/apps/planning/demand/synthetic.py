"""Synthetic columns for the table tests."""

from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd

from camac_dra.apps.planning.demand.reading import guess_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.tables.options import Columns


def counts(rows: int = 400, most: int = 900, seed: int = 0) -> np.ndarray:
    return np.random.default_rng(seed).integers(1, most, rows)


def event_times_after(first: pd.Timestamp, rows: int, days: int = 20) -> pd.DatetimeIndex:
    """Return sorted random event times within ``days`` of ``first``."""
    return first + pd.to_timedelta(np.sort(counts(rows, days * 86_400, seed=9)), unit="s")


def doubtful_demand(doubt: str, folder: Path, table: Any, **columns: str) -> Demand:
    """Return the likeliest reading of a table that `read_demand` refuses for the named ``doubt``."""
    pd.DataFrame(table).to_csv(folder / "table.csv", index=False)
    demand = guess_demand(folder / "table.csv", Columns(**columns))
    assert any(doubt in one for one in demand.doubts), demand.doubts
    return demand
