"""Arithmetic on short, non-empty vectors for compiled functions. NumPy's own takes seconds to compile."""

from __future__ import annotations

import numpy as np

from camac_dra.utils.compilation import compiled, inlined


@inlined
def clip(value: float, low: float, high: float) -> float:
    """Return the nearest number from ``low`` to ``high``. NaN stays NaN."""
    if value < low:
        return low
    return high if value > high else value


@inlined
def dot(first: np.ndarray, second: np.ndarray) -> float:
    """Return the inner product of two vectors of equal length."""
    total = 0.0
    for index in range(len(first)):
        total += first[index] * second[index]
    return total


@inlined
def mean(values: np.ndarray) -> float:
    """Return the mean, which is NaN if any value is."""
    total = 0.0
    for value in values:
        total += value
    return total / len(values)


@inlined
def variance(values: np.ndarray) -> float:
    """Return the mean squared distance from the `mean`."""
    centre = mean(values)
    total = 0.0
    for value in values:
        total += (value - centre) * (value - centre)
    return total / len(values)


@inlined
def mean_distance(values: np.ndarray, centre: float) -> float:
    """Return the mean absolute distance from ``centre``."""
    total = 0.0
    for value in values:
        total += abs(value - centre)
    return total / len(values)


@compiled
def median(values: np.ndarray) -> float:
    """Return the median of a few values, by insertion sort."""
    ordered = np.empty(len(values))
    for count, value in enumerate(values):
        place = count
        while place > 0 and ordered[place - 1] > value:
            ordered[place] = ordered[place - 1]
            place -= 1
        ordered[place] = value
    return (ordered[(len(values) - 1) // 2] + ordered[len(values) // 2]) / 2.0


@compiled
def known_or_zero(values: np.ndarray) -> np.ndarray:
    """Return the values that are not NaN, or a single 0 if there are none."""
    result = np.zeros(len(values))
    count = 0
    for value in values:
        if not np.isnan(value):
            result[count] = value
            count += 1
    return result[: max(count, 1)]


@compiled
def difference(first: np.ndarray, second: np.ndarray) -> np.ndarray:
    """Return ``first - second``."""
    result = np.empty(len(first))
    for index in range(len(first)):
        result[index] = first[index] - second[index]
    return result


@compiled
def column(rows: np.ndarray, index: int) -> np.ndarray:
    """Return a contiguous copy of ``rows[:, index]``."""
    result = np.empty(len(rows))
    for row in range(len(rows)):
        result[row] = rows[row, index]
    return result


@compiled
def row_means(rows: np.ndarray) -> np.ndarray:
    """Return the `mean` of each row of a matrix."""
    result = np.empty(len(rows))
    for row in range(len(rows)):
        result[row] = mean(rows[row])
    return result


@compiled
def running_sums(rows: np.ndarray) -> np.ndarray:
    """Return the cumulative sums along each row of a matrix."""
    result = np.empty(rows.shape)
    for row in range(len(rows)):
        total = 0.0
        for index in range(rows.shape[1]):
            total += rows[row, index]
            result[row, index] = total
    return result


@compiled
def matmul(weights: np.ndarray, rows: np.ndarray) -> np.ndarray:
    """Return the matrix product ``weights @ rows``."""
    result = np.zeros((len(weights), rows.shape[1]))
    for mixture in range(len(weights)):
        for row in range(len(rows)):
            for index in range(rows.shape[1]):
                result[mixture, index] += weights[mixture, row] * rows[row, index]
    return result
