"""Running moments of observations, computed without outliers.

For each feature, one typical value is chosen as a reference point, called the pivot. Observed values are
summed in bins, according to the order of magnitude of their distance from the pivot.

The bins that hold outliers are skipped when the moments are computed, but they are never deleted. A value
that is an outlier now can therefore be included later. For example, if a feature shifts permanently to a new
level, the new values are included once they are no longer rare. If there are no outliers, the result is the
ordinary mean and variance.

Axes: F features, K orders of magnitude.
"""

from dataclasses import dataclass
from functools import cached_property, reduce

import numpy as np
import torch

from camac_dra.models.scaling import ROUNDING_TOLERANCE, RunningMoments
from camac_dra.utils.errors import TrainingDivergedError

GAP = 3  # magnitudes between outliers and all other values: a factor of 16 to 64
RARE_SHARE = 0.01  # rarer values are over 10 standard deviations out, and clipped, even if they are counted
RARE_COUNT = 32  # up to this many values count as rare at any share, if there are twice as many other values
_CHUNK = 2**18  # elements summed at once; bounds the memory of the float64 copy
_MIN_ROWS = 256  # minimum size of a chunk, and of the sample used to choose the pivots


@dataclass(frozen=True)
class RobustMoments:
    """Immutable sums of observations, from which `without_outliers` computes the mean and variance.

    For each feature, one typical value is chosen as a reference point, called the pivot. Values are binned by
    the order of magnitude (in base 4) of their distance from the pivot. Outliers begin at the first non-empty
    bin that meets both of these conditions:

    - It is at least `GAP` orders of magnitude above the previous non-empty bin.
    - Few values lie in this bin or beyond it, compared with the number of values in the lower bins.

    Values equal to the pivot belong to no bin. For example, a sparse 0/1 feature has a pivot of 0. Its 1s are
    never outliers, because there is no lower bin to compare them with.
    """

    count: float  # rows
    pivot: np.ndarray  # (F,) float64, a typical value of the first rows
    magnitudes: np.ndarray  # (K,) ascending; magnitude k holds the distances from 4^(k - 1) to 4^k
    sums: np.ndarray  # (3, K, F) float64: number, sum and sum of squares of the non-zero deviations

    @classmethod
    def empty(cls, size: int) -> RobustMoments:
        """Return moments for ``size`` features that contain no observations yet."""
        return cls(0.0, np.zeros(size), np.zeros(0, np.int64), np.zeros((3, 0, size)))

    @classmethod
    def from_running_moments(cls, moments: RunningMoments) -> RobustMoments:
        """Convert an ordinary mean and variance to `RobustMoments`, assuming data without outliers."""
        size = len(moments.mean)
        varied = moments.count * (moments.squares > 0.0)
        reach = 4.0 * np.sqrt(moments.squares / max(moments.count, 1.0))  # a guess at the largest distance
        sums = np.stack([varied, np.zeros(size), moments.squares])
        return cls(moments.count, moments.mean, *_bin_entries(size, np.arange(size), _magnitude(reach), sums))

    def add(self, rows: torch.Tensor) -> RobustMoments:
        """Return these moments updated with the observations ``rows`` (n, F), leaving ``self`` unchanged.

        Raises:
            TrainingDivergedError: a value is not finite.
        """
        if not len(rows):
            return self
        rows = rows.cpu()
        if not self.count:
            return self._add_first_rows(rows)
        return reduce(RobustMoments._add_chunk, rows.split(self._chunk_rows), self)

    def merge(self, other: RobustMoments) -> RobustMoments:
        """Return the moments of the observations in ``self`` and ``other`` together."""
        if not self.count:
            return other
        if not other.count:
            return self
        shift = other.pivot - self.pivot  # (F,)
        at_pivot = np.zeros((3, 1, len(shift)))
        at_pivot[0] = other.count - other.sums[0].sum(0)
        counts, first, second = np.concatenate([at_pivot, other.sums], axis=1)  # (K + 1, F) each
        shifted = np.stack([counts, first + counts * shift, second + shift * (2.0 * first + counts * shift)])
        reach = np.append(0.0, 0.5 * 4.0**other.magnitudes)[:, None] + np.abs(shift)  # (K + 1, F)
        occupied_bins = (counts > 0.0) & (reach > 0.0)
        return self._add_entries(
            other.count,
            np.nonzero(occupied_bins)[1],
            _magnitude(reach[occupied_bins]),
            shifted[:, occupied_bins],
        )

    def without_outliers(self) -> RunningMoments:
        """Return the moments of the observations, excluding the outliers."""
        varied, beyond = self._counts
        within = varied.sum(0) - beyond  # (K, F)
        rare = beyond <= np.maximum(RARE_SHARE * within, np.minimum(RARE_COUNT, within / 2.0))
        occupied = np.where(varied > 0.0, self.magnitudes[:, None], -np.inf)
        previous = np.maximum.accumulate(occupied[:-1])  # (K - 1, F) the next lower magnitude with values
        is_outlier = np.zeros(varied.shape, bool)
        is_outlier[1:] = np.logical_or.accumulate(rare[1:] & (occupied[1:] >= _above_gap(previous)))
        count = np.maximum(self.count - (self.sums[0] * is_outlier).sum(0), 1.0)  # (F,)
        first, second = (self.sums[1:] * ~is_outlier).sum(1) / count
        variance = np.maximum(second - first * first, 0.0)
        return RunningMoments(self.count, self.pivot + first, variance * self.count)

    @property
    def _chunk_rows(self) -> int:
        return max(_MIN_ROWS, _CHUNK // max(1, len(self.pivot)))

    @cached_property
    def _counts(self) -> tuple[np.ndarray, np.ndarray]:
        """Two arrays (K, F): the number of values in each bin, and the number in that bin or above it.

        Values are binned by their distance from ``pivot``, the feature's typical value. Values whose distance
        is only a rounding error are not counted.
        """
        varied = self.sums[0] * (
            4.0 ** self.magnitudes[:, None] > 4.0 * ROUNDING_TOLERANCE * np.abs(self.pivot)
        )
        return varied, varied[::-1].cumsum(0)[::-1]

    def _safe_distance(self) -> np.ndarray:
        """Return how far (F,) a value can be from ``pivot``, the typical value, and never be an outlier."""
        _, beyond = self._counts
        common = beyond > max(RARE_COUNT, RARE_SHARE * self.count)
        reach = (common * 4.0 ** (self.magnitudes[:, None] + GAP - 1)).max(0, initial=0.0)
        return np.maximum(reach, ROUNDING_TOLERANCE * np.abs(self.pivot))

    def _add_first_rows(self, rows: torch.Tensor) -> RobustMoments:
        """Return the moments of the first ``rows`` (n, F), of which a subsample determines ``pivot``."""
        is_sampled = torch.arange(len(rows)) % max(1, len(rows) // _MIN_ROWS) == 0
        sample = rows[is_sampled]
        moments = RobustMoments(0.0, _robust_median(sample.numpy()), self.magnitudes, self.sums)
        moments = moments._add_chunk(sample)
        for others in torch.nonzero(~is_sampled)[:, 0].split(self._chunk_rows):  # a full copy would be slow
            moments = moments.add(rows.index_select(0, others))
        return moments

    def _add_chunk(self, rows: torch.Tensor) -> RobustMoments:
        """Return a copy of these moments with ``rows`` (n, F) added.

        A value far from its feature's typical value (``pivot``) could be an outlier, so it is assigned to a
        bin individually. The remaining values of each feature are summed, and go into a single bin together.
        """
        deviations = rows.to(torch.float64, copy=True).sub_(torch.from_numpy(self.pivot))
        near = _summarize(deviations)  # (4, F)
        _check_finite(near[0])
        safe = self._safe_distance()
        suspect = np.flatnonzero(near[0] > safe)
        part = rows.numpy()[:, suspect] - self.pivot[suspect]
        is_far = np.abs(part) > safe[suspect]
        far = part[is_far]
        if len(suspect):
            near[:, suspect] = _summarize(torch.from_numpy(np.where(is_far, 0.0, part)))
        features = np.concatenate([np.arange(len(safe)), np.broadcast_to(suspect, part.shape)[is_far]])
        entries = np.concatenate([near, [far, np.ones_like(far), far, far * far]], axis=1)
        return self._add_entries(len(rows), features, _magnitude(entries[0]), entries[1:])

    def _add_entries(
        self, rows: float, features: np.ndarray, magnitudes: np.ndarray, sums: np.ndarray
    ) -> RobustMoments:
        """Return a copy of these moments with m entries added, each summarising some values of one feature.

        Args:
            rows: the number of observations that the entries were computed from.
            features: (m,) the feature index of each entry.
            magnitudes: (m,) the order of magnitude of each entry. Together with the feature, it selects the
                bin that the entry is added to.
            sums: (3, m) the count, sum and sum of squares of each entry's values.
        """
        size = len(self.pivot)
        added_magnitudes, added = _bin_entries(size, features, magnitudes, sums)
        both = np.union1d(self.magnitudes, added_magnitudes)
        total = np.zeros((3, len(both), size))
        total[:, both.searchsorted(self.magnitudes)] = self.sums
        total[:, both.searchsorted(added_magnitudes)] += added
        return RobustMoments(self.count + rows, self.pivot, both, total)


def _summarize(deviations: torch.Tensor) -> np.ndarray:
    """Return each feature's largest magnitude, non-zero count, sum and sum of squares (4, F), in place."""
    first = deviations.sum(0)
    squares = deviations.square_()
    farthest = squares.amax(0).sqrt()
    second = squares.sum(0)
    return torch.stack([farthest, squares.sign_().sum(0), first, second]).numpy()


def _bin_entries(
    size: int, features: np.ndarray, magnitudes: np.ndarray, sums: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Add up the columns of ``sums`` (3, m) that have the same order of magnitude and the same feature.

    Column i has the order of magnitude ``magnitudes[i]`` and belongs to feature ``features[i]``. ``size`` is
    the number of features, F. Returns the K distinct orders of magnitude, and the totals (3, K, F).
    """
    lowest = magnitudes.min(initial=0)
    span = magnitudes.max(initial=0) - lowest + 1
    cells = (magnitudes - lowest) * size + features
    table = np.stack([np.bincount(cells, weights, span * size) for weights in sums]).reshape(3, span, size)
    occurring = np.flatnonzero(table[0].any(1))
    return occurring + lowest, table[:, occurring]


def _magnitude(distances: np.ndarray) -> np.ndarray:
    """Return k for each non-zero distance, such that 4^(k - 1) <= |distance| < 4^k."""
    return (np.frexp(distances)[1].astype(np.int64) + 1) >> 1


def _above_gap(magnitudes: np.ndarray) -> np.ndarray:
    """Return the orders of magnitude at which outliers begin; infinity where there is no ordinary value."""
    return np.where(np.isfinite(magnitudes), magnitudes + GAP, np.inf)


def _robust_median(values: np.ndarray) -> np.ndarray:
    """Return an outlier-resistant median (F,) of each feature.

    Each feature's values are sorted by absolute value, and the middle one is returned with its sign. One zero
    is added to the values before sorting. An outlier is therefore not chosen even if it is the only value.
    """
    _check_finite(np.abs(values).max(0))
    sample = np.concatenate([np.zeros_like(values[:1]), values])
    middle = (len(sample) - 1) // 2
    median = np.abs(sample).argpartition(middle, axis=0)[middle]
    return sample[median, np.arange(len(median))].astype(np.float64)


def _check_finite(extremes: np.ndarray) -> None:
    if not np.isfinite(extremes).all():
        raise TrainingDivergedError(
            "observations must be finite for normalisation, got NaN or infinity in feature "
            f"{np.flatnonzero(~np.isfinite(extremes))[0]}"
        )
