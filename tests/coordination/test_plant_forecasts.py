"""The inputs that a real plant gives to forecasts: future prices, and a history that survives restarts."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from numpy import nan
from numpy.testing import assert_array_equal

from camac_dra.coordination.live_price import Fault
from tests.coordination.priced_plants import HOUR, NOON, Service, traced

FIRST_OF_MAY = NOON - 61 * 24 * HOUR  # noon UTC; the trace covers 00:00 to 08:00


def test_future_prices_are_padded_or_cut_to_the_horizon(tmp_path: Path) -> None:
    plant = Service(traced(tmp_path), price=[1.0])
    assert plant.env.state.draw.published is None
    for future, shown in [
        ([[-2], [nan], [3]], [-2, nan, 3, *[nan] * 45]),
        ([1] * 99, [1] * 48),
        ([], [nan] * 48),
    ]:
        plant.future_prices = future
        plant.step()
        assert_array_equal(plant.published, shown)
    assert not plant.incidents()


@pytest.mark.parametrize("bad", ["low", 1.0, {"gpu": 1}, [[1, 2]], [[1], []], [np.inf], [1e300], [10**400]])
def test_invalid_future_prices_are_counted_and_ignored(tmp_path: Path, bad: Any) -> None:
    plant = Service(traced(tmp_path), price=[1.0])
    plant.future_prices = bad
    plant.step()
    assert np.isnan(plant.published).all()
    assert plant.shown_price == (1.0, True)
    assert plant.incidents() == {Fault.FUTURE.value: 1}


@pytest.mark.parametrize("usual", [0.5, 500.0], ids=["the unit of training", "another unit"])
def test_forecast_agents_get_spikes_but_no_placeholder_or_change_of_unit(
    tmp_path: Path, usual: float
) -> None:
    problem = traced(tmp_path).with_value("observation_type", "forecast")
    assert not Service(problem, price=[1e12]).observe().price_known
    plant = Service(problem, price=[usual])
    real = [1, 1, 300, -20, 0, 1e-3, 1]
    for factor in [*real, 1000, -1000, 1e12, 1e30, nan]:
        plant.price = [factor * usual]
        plant.step()
        draw = plant.env.state.draw
        assert (draw.price.item(), draw.price_known) == (
            (factor * usual, True) if factor in real else (usual, False)
        )


@pytest.mark.parametrize(("price", "known"), [(0.5, True), (500.0, False)])
def test_prices_that_continue_the_trace_need_its_unit(tmp_path: Path, price: float, known: bool) -> None:
    problem = traced(tmp_path, replay={"timezone": "UTC"}).with_value("observation_type", "forecast")
    assert Service(problem, price=[price], now=FIRST_OF_MAY).observe().price_known == known
    assert Service(problem, price=[price]).observe().price_known


def test_a_recent_trace_is_the_past(tmp_path: Path) -> None:
    problem = traced(tmp_path, replay={"timezone": "Europe/Berlin", "start": "2024-05-01T04:00"})
    past = Service(problem, now=FIRST_OF_MAY).past
    assert_array_equal(past.price.ravel(), [0.5] * 8 + [nan] * 6)
    assert_array_equal(past.arrivals[0, :, 0, 0], [1.0] * 8 + [nan] * 6)
    assert Service(problem).past is None
    assert Service(problem, interval=HOUR / 2, now=FIRST_OF_MAY).past is None


@pytest.fixture
def saved(tmp_path: Path) -> Path:
    """Return the history of a plant that measured at 12:00, 13:00 and 14:00, and was never closed."""
    path = tmp_path / "history.npz"
    plant = Service(traced(tmp_path), pending=5.0, price=[1.0])
    plant.keep_history(path)
    plant.price, plant.future_prices = [nan], [2.5]
    plant.step(grant=1.0, then=6.0)
    plant.price = [3.0]
    plant.step(grant=6.0, then=7.0)
    return path


def test_history_survives_restarts_and_downtime_is_unknown(tmp_path: Path, saved: Path) -> None:
    moved = tmp_path / "moved.npz"
    Service(traced(tmp_path), price=[3.0], now=NOON + 2.1 * HOUR).keep_history(moved, [saved])
    plant = Service(traced(tmp_path), now=NOON + 4.2 * HOUR)
    plant.keep_history(moved)
    assert_array_equal(plant.past.price.ravel(), [1.0, nan, 3.0, nan])
    assert_array_equal(plant.past.published.ravel(), [nan, nan, 2.5, nan])
    assert_array_equal(plant.past.arrivals[0, :, 0, 0], [nan, 2.0, 7.0, nan])


def test_agents_are_matched_by_name(tmp_path: Path, saved: Path) -> None:
    plant = Service(traced(tmp_path, agent_names=["new", "a"]), now=NOON + 3 * HOUR)
    plant.keep_history(saved)
    assert_array_equal(plant.past.arrivals[0, -1, :, 0], [nan, 7.0])


def test_arrivals_are_not_reused_with_another_step_length(tmp_path: Path, saved: Path) -> None:
    plant = Service(traced(tmp_path), interval=HOUR / 2, now=NOON + 3 * HOUR)
    plant.keep_history(saved)
    assert_array_equal(plant.past.price.ravel(), [1.0, nan, nan, nan, 3.0, nan])
    assert np.isnan(plant.past.arrivals).all()


@pytest.mark.parametrize("size", [0, 3, 500])
def test_a_damaged_history_is_moved_aside(tmp_path: Path, saved: Path, size: int, caplog) -> None:
    damaged = saved.read_bytes()[:size]
    earlier = tmp_path / "earlier.npz"
    for _ in range(2):
        saved.write_bytes(damaged)
        earlier.write_bytes(damaged)
        plant = Service(traced(tmp_path), now=NOON + 3 * HOUR)
        plant.keep_history(saved, [earlier])
        assert plant.past is None
    assert "history.npz: is damaged" in caplog.text
    kept = [earlier, *tmp_path.glob("*_damaged_*")]
    assert [path.read_bytes() for path in kept] == [damaged] * 3


def test_failed_saves_are_counted(tmp_path: Path) -> None:
    plant = Service(traced(tmp_path))
    plant.keep_history(tmp_path / "demand.csv" / "history.npz")
    plant.step()
    assert list(plant.incidents().values()) == [2]
