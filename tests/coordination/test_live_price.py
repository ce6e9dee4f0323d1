"""Live prices: bad readings are counted and never stop the plant."""

from pathlib import Path

import numpy as np
import pytest

from camac_dra.coordination.live_price import Fault
from tests.coordination.priced_plants import Service, traced
from tests.coordination.small_plants import problem


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bad", "fault", "advice"),
    [
        (None, Fault.MISSING, "--price FILE"),
        ([np.nan], Fault.UNREADABLE, "finite number"),
        ([1.0, 2.0], Fault.UNREADABLE, "for each resource"),
        ("cheap", Fault.UNREADABLE, "finite number"),
        ([50.5], Fault.ABSURD, "within ±50, got [50.5]"),
        ([-50.5], Fault.ABSURD, "same unit as the prices in training"),
    ],
)
def test_invalid_price_falls_back_to_the_last_valid_price_with_one_warning(
    tmp_path, caplog, bad, fault, advice
) -> None:
    plant = Service(traced(tmp_path), price=[-0.25])
    assert plant.shown_price == (-0.25, True)
    plant.price = bad
    for _ in range(3):
        plant.step()
        assert plant.shown_price == (-0.25, False)
    assert not plant.observe().of(np.array([1])).price_known
    plant.price = [50.0]
    plant.step()
    assert plant.shown_price == (50.0, True)
    assert plant.incidents() == {fault.value: 3}
    (warning,) = caplog.messages
    assert advice in warning


def test_tiny_prices_are_real_until_they_have_lasted_a_day(tmp_path: Path) -> None:
    plant = Service(traced(tmp_path, slack=True), price=[5e-4])
    known = [plant.observe().price_known]
    for price in [0.0, -1e-3, 0.5, *[5e-4] * 25]:
        plant.price = [price]
        plant.step()
        known.append(plant.observe().price_known)
    assert known == [*[True] * 28, False]
    assert plant.incidents() == {Fault.TINY.value: 1}


@pytest.mark.parametrize(("others", "known"), [(0.5, True), (np.nan, True), (5e-4, False)])
def test_a_table_of_only_tiny_prices_is_in_the_wrong_unit(tmp_path: Path, others: float, known: bool) -> None:
    plant = Service(traced(tmp_path, slack=True))
    plant.set_price_source(lambda _: np.array([5e-4]), lambda times: (np.full((len(times), 1), others),) * 2)
    assert plant.observe().price_known == known


def test_price_defaults_to_the_mean_agent_weight_until_a_valid_price_is_read(tmp_path: Path) -> None:
    assert Service(traced(tmp_path), price=[210.0]).shown_price == (0.5, False)
    assert Service(traced(tmp_path, slack=True)).shown_price == (0.5, False)


def test_missing_price_defaults_to_zero_without_slack_bidding(tmp_path: Path) -> None:
    for section in (traced(tmp_path), problem(gpu=10.0)):
        plant = Service(section)
        plant.step()
        assert (plant.shown_price, plant.incidents()) == ((0.0, True), {})
