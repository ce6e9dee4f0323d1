"""Stored policies depend on these features and schedules, so the fast tier checks them."""

from __future__ import annotations

import pytest

from tests.released.job_shop import SHOPS, assert_as_recorded, features, schedules


@pytest.mark.parametrize("shops", SHOPS)
def test_features_are_those_of_the_release(shops: str) -> None:
    found = features(shops)
    assert sum(values.any() for values in found.values()) == 18
    assert_as_recorded(shops, found, tolerance=1e-5)


@pytest.mark.parametrize("shops", SHOPS)
def test_schedules_are_those_of_the_release(shops: str) -> None:
    assert_as_recorded(shops, schedules(shops), tolerance=1e-12)
