"""The rounding of times for display."""

import numpy as np
import pytest

from camac_dra.utils.timeline import rounded_times


def test_rounding_errors_vanish_and_the_shape_stays():
    rounded = rounded_times(np.array([[15.999999999999998, 0.1 + 0.2], [-1e-17, np.inf]]))
    assert str(rounded.tolist()) == "[[16.0, 0.3], [0.0, inf]]"


@pytest.mark.parametrize("scale", [0.0, 1e-300, 1e-6, 1.0, 1e30])
def test_rounding_is_monotone_and_keeps_twelve_digits_at_any_scale(scale):
    times = scale * np.sort(np.random.default_rng(0).uniform(1.0, 1.0 + 1e-9, 500))
    rounded = rounded_times(times)
    assert (np.diff(rounded) >= 0).all()
    np.testing.assert_allclose(rounded, times, rtol=1e-11)
