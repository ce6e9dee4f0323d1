"""Running moments compared with NumPy, and the observation and return scalers."""

import numpy as np
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from torch import nn

from camac_dra.models.scaling import ObservationScaler, ReturnScaler, RunningMoments
from camac_dra.utils.errors import TrainingDivergedError


@pytest.mark.slow
@given(
    sizes=st.lists(st.integers(0, 40), min_size=1, max_size=6),
    shift=st.floats(-1e3, 1e3),
    seed=st.integers(0, 99),
)
def test_merged_moments_of_batches_equal_the_moments_of_all_the_data(
    sizes: list[int], shift: float, seed: int
) -> None:
    rng = np.random.default_rng(seed)
    parts = [(rng.normal(size=(n, 3)) + shift).astype(np.float32) for n in sizes]
    merged = RunningMoments.empty(3)
    for part in parts:
        merged = merged.merge(RunningMoments.of(torch.from_numpy(part)))
    whole = np.concatenate(parts).astype(np.float64)
    assert merged.count == len(whole)
    if len(whole):
        np.testing.assert_allclose(merged.mean, whole.mean(0), rtol=1e-5, atol=1e-5)
        np.testing.assert_allclose(merged.squares, whole.var(0) * len(whole), rtol=1e-2, atol=1e-2)


def test_merging_does_not_depend_on_the_order() -> None:
    a, b = (RunningMoments.of(torch.randn(n, 2) * n) for n in (10, 30))
    forward = a.merge(b)
    backward = b.merge(a)
    np.testing.assert_allclose(forward.mean, backward.mean)
    np.testing.assert_allclose(forward.squares, backward.squares)


def test_max_count_makes_the_influence_of_old_data_decay() -> None:
    moments = RunningMoments.of(torch.zeros(10_000, 1))
    for _ in range(30):
        moments = moments.merge(RunningMoments.of(torch.full((100, 1), 5.0)), max_count=200)
    assert moments.count == 300
    assert moments.mean[0] == pytest.approx(5.0, abs=0.01)


def test_constant_features_are_centred_but_not_scaled() -> None:
    moments = RunningMoments.of(torch.tensor([[1.0, 0.0], [1.0, 2.0]]))
    assert moments.std.tolist() == [1.0, 1.0]
    assert RunningMoments.empty(2).std.tolist() == [1.0, 1.0]


def test_observation_scaler_centres_scales_and_clips() -> None:
    rows = torch.randn(5000, 4) * torch.tensor([1.0, 10.0, 0.1, 1.0]) + torch.tensor([0.0, 5.0, -3.0, 0.0])
    scaler = ObservationScaler(4, clip=3.0)
    torch.testing.assert_close(scaler(torch.ones(2, 4)), torch.ones(2, 4))
    scaler.set_moments(RunningMoments.of(rows))
    scaled = scaler(rows)
    assert scaled.abs().max() <= 3.0
    torch.testing.assert_close(scaled.mean(0), torch.zeros(4), rtol=0.0, atol=0.02)
    torch.testing.assert_close(scaled.std(0), torch.ones(4), rtol=0.0, atol=0.05)


def test_updating_the_return_scaler_preserves_unscaled_predictions() -> None:
    scaler = ReturnScaler()
    output = nn.Linear(8, 1)
    features = torch.randn(20, 8)
    for scale in (3.0, 50.0, 0.2):
        before = scaler.to_returns(output(features))
        scaler.set_moments(RunningMoments.of(torch.randn(500, 1) * scale + 2 * scale), [[output]])
        torch.testing.assert_close(scaler.to_returns(output(features)), before, rtol=1e-4, atol=1e-4)
    returns = torch.randn(5)
    torch.testing.assert_close(scaler.to_returns(scaler.from_returns(returns)), returns)


@pytest.mark.parametrize("unit", [1e-25, 1e-9, 1e20])
def test_return_scaling_is_independent_of_units(unit: float) -> None:
    scaler = ReturnScaler()
    returns = torch.tensor([[1.0], [3.0]]) * unit
    scaler.set_moments(RunningMoments.of(returns), [])
    torch.testing.assert_close(scaler.from_returns(returns), torch.tensor([[-1.0], [1.0]]))


@pytest.mark.parametrize(("mean", "squares"), [(np.nan, 1.0), (0.0, np.inf), (0.0, np.nan), (1e39, 1.0)])
def test_scalers_reject_non_finite_moments(mean: float, squares: float) -> None:
    moments = RunningMoments(2.0, np.array([mean]), np.array([squares]))
    with pytest.raises(TrainingDivergedError, match="observations"):
        ObservationScaler(1).set_moments(moments)
    with pytest.raises(TrainingDivergedError, match="returns"):
        ReturnScaler().set_moments(moments, [])
