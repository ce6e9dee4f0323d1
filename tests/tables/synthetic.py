"""Synthetic columns for the table tests."""

import numpy as np
import pandas as pd


def counts(rows: int = 400, most: int = 900, seed: int = 0) -> np.ndarray:
    return np.random.default_rng(seed).integers(1, most, rows)


def event_times_after(first: pd.Timestamp, rows: int, days: int = 20) -> pd.DatetimeIndex:
    """Return sorted random event times within ``days`` of ``first``."""
    return first + pd.to_timedelta(np.sort(counts(rows, days * 86_400, seed=9)), unit="s")
