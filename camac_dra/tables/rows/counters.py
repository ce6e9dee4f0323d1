"""Detect cumulative counters, such as meters, and compute demand as the increase between readings.

Shapes: J rows.
"""

import numpy as np
import pandas as pd

from camac_dra.tables.inference.evidence import pairs

_MIN_READINGS = 100  # needed to recognize a counter
_FEW_READINGS = 20  # enough if the heading suggests a counter
_FAR_ABOVE = 20  # with few readings, each must exceed this multiple of the mean increase
_MIN_RISING_SHARE = 0.1  # of the readings, that exceed the previous one
_MAX_RESET_SHARE = 0.01  # of the readings, that are below the previous one
_MAX_DAILY_RESET_SHARE = 0.1  # the same, if the heading suggests a counter
_NEAR_0 = 0.05  # a drop to at most this share of the previous reading is a reset
_MAX_CORRECTION_SHARE = 0.05  # drops other than resets, as a share of all increases
_SAWTOOTH_SHARE = 0.9  # share of equal increases that makes a sawtooth rather than a counter


def is_counter(values: np.ndarray, times: np.ndarray, series: np.ndarray, *, likely: bool = False) -> bool:
    """Return whether ``values`` (J,) behave like the readings of a cumulative counter, such as a meter.

    A counter keeps rising. It falls only when it is reset to near 0 or slightly corrected. The table may
    hold several counters, such as one per agent, so ``series`` (J,) says which one each value belongs to.

    Set ``likely`` if the column's heading suggests a counter. The test is then less strict.
    """
    if pairs(pd.factorize(times)[0], series) < 0.8 * len(times):  # a meter shows one value at a time
        return False
    _, before, after = _consecutive_readings(values, times, series)
    steps = after - before
    if len(steps) < _FEW_READINGS - 1 or (steps > 0).mean() <= (0.0 if likely else _MIN_RISING_SHARE):
        return False
    rises = steps[steps > 0]
    fell = steps < 0
    if len(steps) < _MIN_READINGS - 1 and not (likely and before.min() > _FAR_ABOVE * steps.clip(0).mean()):
        return False
    corrected = fell & (after > np.maximum(rises.max(), _NEAR_0 * before))
    return not fell.any() or bool(
        fell.mean() <= (_MAX_DAILY_RESET_SHARE if likely else _MAX_RESET_SHARE)
        and np.unique(rises, return_counts=True)[1].max() <= _SAWTOOTH_SHARE * len(rises)
        and -steps[corrected].sum() <= _MAX_CORRECTION_SHARE * rises.sum()
    )


def increases(values: np.ndarray, times: np.ndarray, series: np.ndarray) -> np.ndarray:
    """Return the increase of a counter (J,) from each reading to the next; NaN where it is not known."""
    rows, before, after = _consecutive_readings(values, times, series)
    steps = after - before
    since_reset = np.where(after <= steps.max(initial=0.0), after, np.nan)
    deltas = np.full(len(values), np.nan)
    deltas[rows] = np.where(steps < 0, since_reset, steps)
    return deltas


def _consecutive_readings(
    values: np.ndarray, times: np.ndarray, series: np.ndarray
) -> tuple[np.ndarray, ...]:
    """Pair each reading of a cumulative counter with the next reading of the same counter.

    ``series`` (J,) says which counter each row belongs to. Return three arrays with one entry per pair: the
    row index of the earlier reading, the earlier value, and the later value.

    A reading of 0 is skipped as a glitch if the counter then continues from its previous level. For example,
    the readings 500, 0 and 510 give the single pair (500, 510).
    """
    order = np.lexsort((values, times, series))
    order = order[np.isfinite(values[order])]
    shown = pd.Series(np.where(values[order] == 0, np.nan, values[order])).groupby(series[order])
    last = shown.ffill().to_numpy()
    following = shown.bfill().to_numpy()
    usual = np.diff(values[order])
    jump = _FAR_ABOVE * np.median(usual[usual > 0]) if (usual > 0).any() else 0.0
    order = order[~((values[order] == 0) & (following > jump) & ~(following < last))]
    same_series = np.diff(series[order]) == 0
    return order[:-1][same_series], values[order[:-1][same_series]], values[order[1:][same_series]]
