"""Plants that fail or hang, and whoever waits for them."""

from __future__ import annotations

import threading

import pytest

from camac_dra.deployment.runtime.plant_thread import PlantThread
from camac_dra.utils.errors import PlantError


@pytest.fixture
def thread():
    thread = PlantThread()
    yield thread
    thread.close()


def test_what_failed_in_passing_is_called_again_and_counted(thread: PlantThread) -> None:
    answers = [ConnectionResetError("reset by peer"), PlantError("measured demand is NaN"), 5]

    def measure() -> int:
        answer = answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    assert thread.insist(measure, 60.0) == 5
    assert thread.problems == {
        "ConnectionResetError: reset by peer": 1,
        "PlantError: measured demand is NaN": 1,
    }


def test_who_fails_for_too_long_is_given_up(thread: PlantThread) -> None:
    with pytest.raises(PlantError, match=r"the plant must work, it failed for 0.5 s: ZeroDivisionError: "):
        thread.insist(lambda: 1 // 0, 0.5)
    assert thread.problems


def test_who_hangs_is_given_up_and_at_once_where_there_is_reason_to_stop(thread: PlantThread) -> None:
    with pytest.raises(PlantError, match=r"it failed for 0.1 s: TimeoutError: no answer"):
        thread.insist(threading.Event().wait, 0.1)
    another = PlantThread()
    another.stop = lambda: True
    with pytest.raises(PlantError, match="no answer"):
        another.insist(threading.Event().wait, 1e6)  # else it would never end


def test_all_calls_come_from_one_thread(thread: PlantThread) -> None:
    callers = {thread.insist(threading.get_ident, 60.0) for _ in range(5)}
    assert len(callers) == 1
    assert threading.get_ident() not in callers


def test_problems_that_are_always_new_fill_no_memory(thread: PlantThread, monkeypatch) -> None:
    monkeypatch.setattr("camac_dra.deployment.runtime.plant_thread._AGAIN", 0.0)
    failures = iter(range(1000))

    def measure() -> int:
        for number in failures:
            raise ConnectionResetError(f"request {number} was reset")
        return 5

    assert thread.insist(measure, 60.0) == 5
    assert len(thread.problems) <= 101
    assert sum(thread.problems.values()) == 1000
