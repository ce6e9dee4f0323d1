"""Stored policies depend on these features and schedules, so the fast tier checks them."""

import pytest

from tests.released.shops import RECORDINGS, SHOPS


@pytest.mark.parametrize("shops", SHOPS)
def test_job_shop_features_are_those_of_the_release(shops: str) -> None:
    recording = RECORDINGS["job_shop"]
    found = recording.features(shops)
    assert sum(values.any() for values in found.values()) == 18
    recording.assert_as_recorded(shops, found, tolerance=1e-5)


def test_order_book_features_are_those_of_the_release() -> None:
    recording = RECORDINGS["order_book"]
    exercised = set()
    for shops in SHOPS:
        found = recording.features(shops)
        recording.assert_as_recorded(shops, found, tolerance=1e-5)
        exercised |= {name for name, values in found.items() if values.any()}
    assert len(exercised) == 25


@pytest.mark.parametrize("shops", SHOPS)
@pytest.mark.parametrize("scenario", RECORDINGS)
def test_schedules_are_those_of_the_release(scenario: str, shops: str) -> None:
    recording = RECORDINGS[scenario]
    recording.assert_as_recorded(shops, recording.schedules(shops), tolerance=1e-12)
