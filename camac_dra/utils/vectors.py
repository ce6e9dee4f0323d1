"""Arithmetic on vectors for compiled functions. NumPy's own takes seconds to compile."""

import numpy as np

from camac_dra.utils.compilation import compiled, inlined


@inlined
def clip(value: float, low: float, high: float) -> float:
    """Return the nearest number from ``low`` to ``high``. NaN stays NaN."""
    if value < low:
        return low
    return high if value > high else value


@inlined
def are_equal(first: np.ndarray, second: np.ndarray) -> bool:
    """Return whether two vectors of equal length have the same values."""
    differences = 0
    for index in range(len(first)):
        differences += first[index] != second[index]
    return differences == 0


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
def extremes(values: np.ndarray) -> tuple[float, float]:
    """Return the lowest and the highest of the values that are not NaN, or (inf, -inf) if there are none."""
    lowest, highest = np.inf, -np.inf
    for value in values:
        lowest = value if value < lowest else lowest
        highest = value if value > highest else highest
    return lowest, highest


@inlined
def mean_distance(values: np.ndarray, centre: float) -> float:
    """Return the mean absolute distance from ``centre``."""
    total = 0.0
    for value in values:
        total += abs(value - centre)
    return total / len(values)


@inlined
def select(values: np.ndarray, rank: int) -> float:
    """Return the value with index ``rank`` in ascending order, and reorder ``values`` (Hoare's FIND)."""
    first, last = 0, len(values) - 1
    while first < last:
        pivot = values[rank]
        left, right = first, last
        while left <= right:
            while values[left] < pivot:
                left += 1
            while values[right] > pivot:
                right -= 1
            if left <= right:
                values[left], values[right] = values[right], values[left]
                left, right = left + 1, right - 1
        if right < rank:
            first = left
        if rank < left:
            last = right
    return values[rank]


@compiled
def known(values: np.ndarray) -> np.ndarray:
    """Return a copy of the values that are not NaN, which may be empty."""
    result = np.empty(len(values))
    count = 0
    for value in values:
        result[count] = value
        count += not np.isnan(value)
    return result[:count]


@inlined
def known_mean(values: np.ndarray) -> float:
    """Return the mean of the values that are not NaN, or 0 if there are none."""
    total = 0.0
    count = 0
    for value in values:
        total += nan_to_zero(value)
        count += not np.isnan(value)
    return total / max(count, 1)


@inlined
def nan_to_zero(value: float) -> float:
    """Return a number, or 0 in place of NaN."""
    return 0.0 if np.isnan(value) else value


@compiled
def median(values: np.ndarray) -> float:
    """Return the median of the values that are not NaN, or NaN if there are none."""
    present = known(values)
    if not len(present):
        return np.nan
    return (select(present, (len(present) - 1) // 2) + select(present, len(present) // 2)) / 2.0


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
def column_medians(rows: np.ndarray) -> np.ndarray:
    """Return the `median` of each column of a matrix."""
    result = np.empty(rows.shape[1])
    for index in range(len(result)):
        result[index] = median(column(rows, index))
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
