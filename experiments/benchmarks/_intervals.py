"""Intervals over a few seeds."""

import math
from collections.abc import Sequence

import numpy as np
from scipy import stats


def with_interval(values: Sequence[float], digits: int) -> str:
    """Format the mean of ``values`` with its 95 % Student's t interval."""
    margin = stats.t.ppf(0.975, len(values) - 1) * stats.sem(values) if len(values) > 1 else math.nan
    return f"{np.mean(values):.{digits}f} ± {margin:.{digits}f}"
