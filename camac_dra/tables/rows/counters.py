"""Meters and other counters, whose demand is the increase from one reading to the next. J rows."""

from __future__ import annotations

import numpy as np
import pandas as pd

from camac_dra.tables.inference.evidence import LOOKED_AT, pairs

_READINGS, _FEW_READINGS = 100, 20  # that show a counter; fewer will do if the heading suggests one
_FAR_ABOVE = 20  # with few readings, these must be so many times the mean increase
_GROWING = 0.1  # least share of the readings that are above the one before
_RESETS, _DAILY_RESETS = 0.01, 0.1  # largest share of falls; larger if the heading suggests a counter
_NEAR_0 = 0.05  # of the reading before, up to which a fall is a reset
_CORRECTED = 0.05  # of all increases, by which readings may fall without a reset
_EVEN = 0.9  # share of equal increases that makes a sawtooth rather than a counter


def is_counter(values: np.ndarray, times: np.ndarray, series: np.ndarray, *, likely: bool = False) -> bool:
    """Whether values (J,) count up in each of their series (J,); ``likely``: the heading suggests it.

    A counter rises again and again, and falls only when it is reset to near 0 or slightly corrected.
    """
    values = values[:LOOKED_AT]
    times = times[:LOOKED_AT]
    series = series[:LOOKED_AT]
    if pairs(pd.factorize(times)[0], series) < 0.8 * len(times):  # a meter shows one value at a time
        return False
    _, before, after = _neighbours(values, times, series)
    steps = after - before
    if len(steps) < _FEW_READINGS - 1 or (steps > 0).mean() <= (0.0 if likely else _GROWING):
        return False
    rises = steps[steps > 0]
    fell = steps < 0
    if len(steps) < _READINGS - 1 and not (likely and before.min() > _FAR_ABOVE * steps.clip(0).mean()):
        return False
    corrected = fell & (after > np.maximum(rises.max(), _NEAR_0 * before))
    return not fell.any() or bool(
        fell.mean() <= (_DAILY_RESETS if likely else _RESETS)
        and np.unique(rises, return_counts=True)[1].max() <= _EVEN * len(rises)
        and -steps[corrected].sum() <= _CORRECTED * rises.sum()
    )


def increases(values: np.ndarray, times: np.ndarray, series: np.ndarray) -> np.ndarray:
    """Return the increase of a counter (J,) from each reading to the next; NaN where it is not known."""
    rows, before, after = _neighbours(values, times, series)
    steps = after - before
    since_reset = np.where(after <= steps.max(initial=0.0), after, np.nan)
    found = np.full(len(values), np.nan)
    found[rows] = np.where(steps < 0, since_reset, steps)
    return found


def _neighbours(values: np.ndarray, times: np.ndarray, series: np.ndarray) -> tuple[np.ndarray, ...]:
    """Return the rows that have a next reading in their series, their values, and the next values.

    Readings of 0 after which a counter goes on where it was are dropouts, and are skipped.
    """
    order = np.lexsort((values, times, series))
    order = order[np.isfinite(values[order])]
    shown = pd.Series(np.where(values[order] == 0, np.nan, values[order])).groupby(series[order])
    last = shown.ffill().to_numpy()
    following = shown.bfill().to_numpy()
    usual = np.diff(values[order])
    jump = _FAR_ABOVE * np.median(usual[usual > 0]) if (usual > 0).any() else 0.0
    order = order[~((values[order] == 0) & (following > jump) & ~(following < last))]
    own = np.diff(series[order]) == 0
    return order[:-1][own], values[order[:-1][own]], values[order[1:][own]]
