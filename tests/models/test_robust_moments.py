"""Robust observation moments: exact on ordinary data, independent of units, and insensitive to outliers."""

from collections.abc import Callable, Iterable
from functools import reduce

import numpy as np
import pytest
import torch

from camac_dra.models.robust_moments import RobustMoments
from camac_dra.models.scaling import ObservationScaler, RunningMoments
from camac_dra.utils.errors import TrainingDivergedError

Draw = Callable[[np.random.Generator, int], np.ndarray]

DENSE: dict[str, Draw] = {
    "normal": lambda rng, n: rng.normal(size=n),
    "bit": lambda rng, n: np.arange(n) % 2.0,
    "offset": lambda rng, n: 1e6 + np.arange(n) % 2.0,
    "exponential": lambda rng, n: rng.exponential(size=n),
}
ORDINARY: dict[str, Draw] = {
    **DENSE,
    "one_hot": lambda rng, n: 1.0 * (np.arange(n) == n - 7),
    "sparse": lambda rng, n: rng.exponential(size=n) * (rng.random(n) < 0.003),
    "heavy_tails": lambda rng, n: rng.lognormal(0.0, 2.0, n),
    "constant_at_first": lambda rng, n: 3.0 + rng.normal(size=n) * (np.arange(n) > 0.9 * n),
    "shift_of_level": lambda rng, n: rng.normal(size=n) + 1e5 * (np.arange(n) > 0.98 * n),
    "two_levels": lambda rng, n: rng.random(n) * np.where(rng.random(n) < 0.05, 1e4, 1.0),
}


def column(values: np.ndarray) -> torch.Tensor:
    return torch.from_numpy(values.astype(np.float32))[:, None]


def added(parts: Iterable[np.ndarray]) -> RunningMoments:
    return reduce(RobustMoments.add, map(column, parts), RobustMoments.empty(1)).without_outliers()


def merged(parts: Iterable[np.ndarray]) -> RunningMoments:
    each = [RobustMoments.empty(1).add(column(part)) for part in parts]
    return reduce(RobustMoments.merge, each).without_outliers()


def scaled(values: np.ndarray) -> torch.Tensor:
    scaler = ObservationScaler(1)
    scaler.set_moments(added(np.array_split(values, 3)))
    return scaler(column(values))


def assert_moments_of(values: np.ndarray, moments: RunningMoments) -> None:
    exact = column(values).double().numpy()
    assert moments.std[0] == pytest.approx(exact.std(), rel=1e-3, abs=0.0)
    assert moments.mean[0] == pytest.approx(exact.mean(), rel=0.0, abs=1e-4 * exact.std())


@pytest.mark.slow
@pytest.mark.parametrize("combine", [added, merged])
@pytest.mark.parametrize("unit", [1.0, 1e-30, 1e-9, 1e20])
@pytest.mark.parametrize("kind", ORDINARY)
def test_robust_moments_equal_ordinary_moments_without_outliers(
    kind: str, unit: float, combine: Callable
) -> None:
    values = ORDINARY[kind](np.random.default_rng(0), 20_000) * unit
    assert_moments_of(values, combine(np.array_split(values, 20)))


@pytest.mark.slow
@pytest.mark.parametrize("combine", [added, merged])
@pytest.mark.parametrize("outlier", [1e9, -1e30])
@pytest.mark.parametrize(("size", "fragments"), [(1, 60), (10, 1), (160, 5), (150_000, 2)])
@pytest.mark.parametrize("index", [0, -1])
@pytest.mark.parametrize("kind", DENSE)
def test_single_outlier_is_excluded(
    kind: str, index: int, size: int, fragments: int, outlier: float, combine: Callable
) -> None:
    values = DENSE[kind](np.random.default_rng(0), size * fragments)
    values[index] = outlier
    assert_moments_of(np.delete(values, index), combine(np.split(values, fragments)))


@pytest.mark.parametrize("kind", ["sparse", "heavy_tails", "constant_at_first", "shift_of_level"])
def test_outliers_are_excluded_from_sparse_skewed_and_shifting_features(kind: str) -> None:
    values = ORDINARY[kind](np.random.default_rng(1), 20_000)
    indices = [3, 4, 5, 7000, 19_999]
    values[indices] = 1e9, 1e9, 1e9, -1e30, 1e15
    assert_moments_of(np.delete(values, indices), added(np.array_split(values, 20)))


def test_early_burst_of_outliers_is_excluded_after_enough_ordinary_values_arrive() -> None:
    values = np.random.default_rng(0).normal(size=20_000)
    values[100:164] = 1e9
    assert_moments_of(values[values < 1e9], added(np.array_split(values, 40)))


def test_outlier_does_not_affect_other_features() -> None:
    rows = torch.rand(100, 2, generator=torch.Generator().manual_seed(0)) * torch.tensor([1.0, 1e9])
    rows[5, 0] = 1e9
    moments = RobustMoments.empty(2).add(rows).without_outliers()
    assert moments.std[0] < 1.0
    assert moments.std[1] == pytest.approx(float(rows[:, 1].std(correction=0)))


@pytest.mark.parametrize("level", [1e-9, 0.1, 1000.0, 1e20])
def test_normalisation_does_not_amplify_rounding_errors_in_a_constant_feature(level: float) -> None:
    exact = np.float32(level)
    values = exact + np.spacing(exact) * np.random.default_rng(0).integers(-1, 2, 900)
    assert scaled(values).abs().max() < 1e-3
    assert scaled(np.full(900, level)).abs().max() == 0.0


@pytest.mark.parametrize("offset", [1e3, 1e6, 1e7])
def test_normalisation_keeps_two_large_and_nearly_equal_values_distinct(offset: float) -> None:
    normalized = scaled(offset + np.arange(900) % 2)
    assert normalized[1] - normalized[0] >= 1.0


def test_robust_moments_can_be_initialised_from_running_moments() -> None:
    values = np.random.default_rng(0).normal(5.0, 2.0, 2000)
    earlier = RobustMoments.from_running_moments(RunningMoments.of(column(values[:1000])))
    assert_moments_of(values, earlier.add(column(np.append(values[1000:], 1e9))).without_outliers())


@pytest.mark.parametrize("value", [np.nan, np.inf, -np.inf])
@pytest.mark.parametrize("index", [0, 999])
def test_non_finite_values_are_rejected(value: float, index: int) -> None:
    rows = torch.zeros(1000, 3)
    rows[index, 2] = value
    with pytest.raises(TrainingDivergedError, match="feature 2"):
        RobustMoments.empty(3).add(rows)
