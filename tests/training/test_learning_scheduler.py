"""Schedule values at the start, middle and end."""

import numpy as np
import pytest

from camac_dra.training import LearningScheduler
from camac_dra.utils.errors import ConfigurationError


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        ("constant", [8.0, 8.0, 8.0, 8.0, 8.0]),
        ("linear", [8.0, 6.5, 5.0, 2.0, 2.0]),
        ("exponential", [8.0, 8.0 * 0.25**0.25, 4.0, 2.0, 2.0]),
        ("cosine", [8.0, 2 + 3 * (1 + np.sqrt(0.5)), 5.0, 2.0, 2.0]),
    ],
)
def test_schedule_matches_hand_computed_values(kind: str, values: list[float]) -> None:
    schedule = LearningScheduler(kind, 8.0, 2.0, duration=100)
    assert [schedule.value(done) for done in (0, 25, 50, 100, 170)] == pytest.approx(values)


def test_unknown_schedule_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match=r"must be one of constant, .*, got 'linaer'"):
        LearningScheduler("linaer", 1.0)
