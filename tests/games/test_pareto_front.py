"""Property tests for Pareto fronts and hypervolume, with cell counting as the reference."""

import itertools
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra.numpy import arrays

from experiments.pareto import hypervolume, non_dominated, simplex_lattice


def clouds(most: int = 7) -> st.SearchStrategy[np.ndarray]:
    """Return a strategy for integer points (P, O) in [-1, 5] with one to four objectives."""
    shapes = st.tuples(st.integers(0, most), st.integers(1, 4))
    return shapes.flatmap(lambda shape: arrays(np.int64, shape, elements=st.integers(-1, 5)))


def cells_below(points: np.ndarray, reference: int) -> int:
    """Count the unit cells above the reference that some point dominates."""
    axes = [range(reference, 6)] * points.shape[1]
    return sum(
        any((point > cell).all() for point in points) for cell in map(np.array, itertools.product(*axes))
    )


@pytest.mark.slow
@given(points=clouds(), reference=st.integers(-1, 1))
def test_hypervolume_equals_the_number_of_dominated_cells(points: np.ndarray, reference: int) -> None:
    corner = np.full(points.shape[1], reference)
    assert hypervolume(points, corner) == pytest.approx(cells_below(points, reference), abs=1e-9)


@pytest.mark.slow
@given(points=clouds(), scale=st.floats(0.1, 10.0), seed=st.integers(0, 100))
def test_hypervolume_transforms_correctly_under_scaling_shifting_and_reordering(
    points: np.ndarray, scale: float, seed: int
) -> None:
    objectives = points.shape[1]
    volume = hypervolume(points, np.zeros(objectives))
    shuffled = np.random.default_rng(seed).permutation(points)
    assert hypervolume(shuffled, np.zeros(objectives)) == pytest.approx(volume)
    assert hypervolume(points * scale, np.zeros(objectives)) == pytest.approx(volume * scale**objectives)
    assert hypervolume(points + 3.0, np.full(objectives, 3.0)) == pytest.approx(volume)


@pytest.mark.slow
@given(points=clouds(), more=st.lists(st.integers(-1, 5), min_size=4, max_size=4))
def test_hypervolume_is_monotonic_and_ignores_dominated_points(points: np.ndarray, more: Any) -> None:
    reference = np.full(points.shape[1], -2)
    volume = hypervolume(points, reference)
    with_more = np.vstack([points, more[: points.shape[1]]])
    assert hypervolume(with_more, reference) >= volume - 1e-9
    if not non_dominated(with_more)[-1]:
        assert hypervolume(with_more, reference) == pytest.approx(volume)
    assert hypervolume(points[non_dominated(points)], reference) == pytest.approx(volume)


@given(points=clouds())
def test_front_contains_exactly_the_non_dominated_points(points: np.ndarray) -> None:
    expected = [
        not any((other >= point).all() and (other > point).any() for other in points) for point in points
    ]
    assert non_dominated(points).tolist() == expected
    assert bool(len(points)) == bool(np.any(expected))


def test_front_and_hypervolume_match_known_values() -> None:
    points = np.array([[1.0, 3.0], [2.0, 2.0], [3.0, 1.0], [1.0, 1.0]])
    assert hypervolume(points, np.zeros(2)) == 6.0
    assert non_dominated(points).tolist() == [True, True, True, False]
    assert hypervolume(points, np.array([3.0, 0.0])) == 0.0


@pytest.mark.parametrize(
    ("objectives", "least", "size", "divisions"),
    [(2, 5, 5, 4), (3, 1, 3, 1), (3, 3, 3, 1), (3, 4, 6, 2), (3, 10, 10, 3), (3, 11, 15, 4), (4, 9, 10, 2)],
)
def test_weight_grid_is_the_coarsest_one_with_enough_points(
    objectives: int, least: int, size: int, divisions: int
) -> None:
    weights = simplex_lattice(objectives, least)
    assert len({tuple(row) for row in weights.tolist()}) == len(weights) == size
    np.testing.assert_allclose(weights.sum(axis=1), 1.0)
    np.testing.assert_allclose(weights * divisions, np.round(weights * divisions))
