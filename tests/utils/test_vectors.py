"""The compiled arithmetic on vectors agrees with NumPy's."""

import numpy as np
import pytest

from camac_dra.utils import vectors


def random_vectors():
    """Yield vectors of any order, with and without ties."""
    rng = np.random.default_rng(0)
    for _ in range(300):
        values = rng.normal(size=rng.integers(1, 60)).round(rng.choice([0, 1, 9]))
        yield from (values, np.sort(values), np.sort(values)[::-1].copy())


def test_selection_finds_every_rank_and_loses_no_value():
    for values in random_vectors():
        ordered = np.sort(values)
        for rank, expected in enumerate(ordered):
            reordered = values.copy()
            assert vectors.select(reordered, rank) == expected
        np.testing.assert_array_equal(np.sort(reordered), ordered)


def test_statistics_leave_out_gaps_and_their_input_unchanged():
    rng = np.random.default_rng(1)
    for values in random_vectors():
        gapped = np.insert(values, rng.integers(len(values) + 1, size=rng.integers(4)), np.nan)
        before = gapped.copy()
        assert vectors.median(gapped) == np.median(values)
        assert vectors.known_mean(gapped) == pytest.approx(values.mean())
        assert vectors.extremes(gapped) == (values.min(), values.max())
        np.testing.assert_array_equal(gapped, before)


def test_statistics_of_nothing_but_gaps():
    gaps = np.full(3, np.nan)
    assert np.isnan(vectors.median(gaps))
    assert vectors.known_mean(gaps) == 0.0
