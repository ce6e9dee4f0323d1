"""The rounding of a schedule's times for display."""

import math

import numpy as np

_SIGNIFICANT_DIGITS = 12


def rounded_times(times: np.ndarray) -> np.ndarray:
    """Round times of any shape to 12 significant digits of the largest finite one.

    The rounding is monotone: within one call, operations that touch still touch, and none overlap.
    """
    times = np.asarray(times, np.float64)
    largest = np.abs(times).max(where=np.isfinite(times), initial=0.0) or 1.0
    decimals = _SIGNIFICANT_DIGITS - 1 - math.floor(math.log10(largest))
    # Unlike np.round, Python's round is exact at any magnitude. Adding zero turns -0.0 into 0.0.
    rounded = [round(time, decimals) + 0.0 for time in times.ravel().tolist()]
    return np.reshape(rounded, times.shape)
