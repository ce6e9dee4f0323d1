"""Tests of retries and timeouts for plants that fail or hang."""

import threading

import pytest

from camac_dra.deployment.runtime.plant_thread import PlantThread
from camac_dra.utils.errors import PlantError


@pytest.fixture
def thread():
    thread = PlantThread()
    yield thread
    thread.close()


@pytest.mark.slow
def test_transient_failures_are_retried_and_counted(thread: PlantThread) -> None:
    answers = [ConnectionResetError("reset by peer"), PlantError("measured demand is NaN"), 5]

    def measure() -> int:
        answer = answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    assert thread.call_with_retries(measure, 60.0) == 5
    assert thread.problems == {
        "ConnectionResetError: reset by peer": 1,
        "PlantError: measured demand is NaN": 1,
    }


@pytest.mark.slow
def test_persistent_failure_raises_after_the_timeout(thread: PlantThread) -> None:
    with pytest.raises(
        PlantError, match=r"the plant kept failing for 0.5 s\. Last error: ZeroDivisionError: "
    ):
        thread.call_with_retries(lambda: 1 // 0, 0.5)
    assert thread.problems


@pytest.mark.slow
def test_hung_plant_call_is_abandoned_after_the_timeout_or_a_stop_request(thread: PlantThread) -> None:
    with pytest.raises(
        PlantError, match=r"failing for 0.1 s\. Last error: TimeoutError: the plant did not respond"
    ):
        thread.call_with_retries(threading.Event().wait, 0.1)
    another = PlantThread()
    another.stop = lambda: True
    with pytest.raises(PlantError, match="the plant did not respond in time"):
        another.call_with_retries(threading.Event().wait, 1e6)  # hangs unless the stop is honoured


def test_all_plant_calls_run_on_one_background_thread(thread: PlantThread) -> None:
    callers = {thread.call_with_retries(threading.get_ident, 60.0) for _ in range(5)}
    assert len(callers) == 1
    assert threading.get_ident() not in callers


def test_number_of_distinct_error_messages_recorded_is_bounded(thread: PlantThread, monkeypatch) -> None:
    monkeypatch.setattr("camac_dra.deployment.runtime.plant_thread._RETRY_SECONDS", 0.0)
    failures = iter(range(1000))

    def measure() -> int:
        for number in failures:
            raise ConnectionResetError(f"request {number} was reset")
        return 5

    assert thread.call_with_retries(measure, 60.0) == 5
    assert len(thread.problems) <= 101
    assert sum(thread.problems.values()) == 1000
