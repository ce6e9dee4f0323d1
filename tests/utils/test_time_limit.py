"""Time limits nest, and work that cannot finish in time is aborted early."""

import math

import pytest

from camac_dra.utils import time_limit as module
from camac_dra.utils.errors import OutOfTimeError
from camac_dra.utils.time_limit import StepBudget, check_time_left, seconds_left, time_limit


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Return a manually advanced clock."""
    now = [0.0]
    monkeypatch.setattr(module.time, "monotonic", lambda: now[0])
    return now


def test_nested_time_limit_is_capped_by_the_enclosing_time_limit(clock: list[float]) -> None:
    assert seconds_left() == math.inf
    with time_limit(10.0) as outer:
        with time_limit(20.0):
            assert seconds_left() == 10.0
            outer.shorten(3.0)  # as a signal does
            outer.shorten(50.0)
            assert seconds_left() == 3.0
        clock[0] = 4.0
        assert seconds_left() == -1.0
        with pytest.raises(OutOfTimeError, match="the time limit was exceeded"):
            check_time_left()
    check_time_left(1e9)


def test_work_that_cannot_finish_in_time_is_rejected_up_front() -> None:
    with (
        time_limit(60.0),
        pytest.raises(OutOfTimeError, match=r"would take about 2 hours, but the time limit .* in 60 s"),
    ):
        check_time_left(7200.0)


@pytest.mark.parametrize(("seconds", "max_steps"), [(0.9, 100), (1.3, 11), (30.0, 1)])
def test_loop_is_aborted_early_if_its_steps_are_too_slow_for_the_time_limit(
    clock: list[float], seconds: float, max_steps: int
) -> None:
    pace = StepBudget(100)
    done = 0
    with time_limit(100.0):
        try:
            for _ in range(100):
                done += 1
                with pace.step():
                    clock[0] += seconds
        except OutOfTimeError:
            assert done <= max_steps
        else:
            assert done == max_steps == 100
