"""The EASY scheduler, checked against worked examples and a simple reference scheduler."""

import math

import numpy as np
import pytest

from camac_dra.apps.planning.backfilling import EasyScheduler


def scheduler_of(*jobs: tuple[float, float, float, float]) -> EasyScheduler:
    """Each job is (submit, runtime, limit, size)."""
    return EasyScheduler(*np.array(jobs, float).T.copy())


def random_log(seed: int, count: int = 150) -> np.ndarray:
    """Return integer submit times, runtimes, limits and sizes (4, J), with many ties and several shapes."""
    rng = np.random.default_rng(seed)
    submit = np.sort(rng.integers(0, rng.choice([1, 100, 1_000]), count))
    runtime = rng.integers(1, 30, count)
    limit = [runtime, runtime + rng.integers(0, 40, count), np.full(count, 30)][seed % 3]
    size = np.where(rng.random(count) < rng.random(), 1, rng.integers(1, 20, count))
    return np.array([submit, runtime, limit, size], float)


def reference(log: np.ndarray, capacity: float) -> tuple[np.ndarray, dict[int, float]]:
    """Return the start times, and the first reservation of each job that waited at the head of the queue."""
    submit, runtime, limit, size = log
    start = np.full(len(submit), math.inf)
    reservations: dict[int, float] = {}
    now = 0.0
    while now < math.inf:
        reservation = None
        for job in np.flatnonzero((submit <= now) & (start > now) & (size <= capacity)):
            running = (start <= now) & (now < start + runtime)
            fits = size[running].sum() + size[job] <= capacity
            ends = (start + limit)[running]
            if reservation is None and not fits:
                room = capacity - size[job]
                reservation = min(end for end in ends if size[running][ends > end].sum() <= room)
                reservations.setdefault(job, reservation)
            elif fits and (
                reservation is None
                or now + limit[job] <= reservation
                or size[running][ends > reservation].sum() + size[job] <= room
            ):
                start[job] = now
        events = np.append(submit, start + runtime)
        now = events[events > now].min(initial=math.inf)
    return start, reservations


@pytest.mark.slow
@pytest.mark.parametrize(
    ("third", "wait"),
    [
        pytest.param((2, 8, 8, 2), 0, id="ends just at the reservation"),
        pytest.param((2, 1, 9, 2), 13, id="is short but its limit is too long"),
        pytest.param((2, 99, 99, 1), 0, id="uses the spare unit"),
        pytest.param((2, 1, 1, 3), 13, id="does not fit now"),
        pytest.param((2, 1, 1, 5), math.inf, id="is larger than the pool"),
    ],
)
def test_job_is_backfilled_only_if_it_cannot_delay_the_first_waiting_job(third, wait):
    assert scheduler_of((0, 10, 10, 2), (1, 5, 5, 3), third).waits(4).tolist() == [0, 9, wait]


def test_one_spare_unit_of_capacity_lets_only_one_job_jump_the_queue():
    scheduler = scheduler_of((0, 10, 10, 2), (0, 5, 5, 3), (0, 99, 99, 1), (0, 99, 99, 1))
    assert scheduler.waits(4).tolist() == [0, 10, 0, 15]


def test_reservation_is_based_on_time_limits_rather_than_runtimes():
    assert scheduler_of((0, 2, 10, 2), (0, 5, 5, 4), (1, 6, 6, 2)).waits(4).tolist() == [0, 7, 0]


def test_oversized_job_does_not_block_other_jobs():
    scheduler = scheduler_of((0, 5, 5, 9), (0, 5, 5, 2), (0, 5, 5, 2))
    assert scheduler.waits(2).tolist() == [math.inf, 0, 5]
    assert scheduler.waits(0).tolist() == [math.inf] * 3


def test_decimal_times_and_sizes_add_up_without_rounding_errors():
    scheduler = scheduler_of((0.1, 0.2, 0.2, 0.1), (0.1, 0.2, 0.2, 0.2), (0.3, 1, 1, 0.3), (9, 1, 1, 0.25))
    assert scheduler.peak == 0.3
    assert scheduler_of(*[(0, 1, 1, 0.1)] * 11).waits(1.0).tolist() == [0] * 10 + [1]


def test_tiny_runtimes_and_infinite_limits_are_scheduled():
    waits = scheduler_of(*[(1e8, 1e-12, math.inf, 1)] * 3).waits(1)
    assert waits == pytest.approx([0, 0, 0], abs=1e-5)


def test_many_identical_jobs_run_in_batches_that_each_fill_the_capacity():
    ones = np.ones(200_000)
    waits = EasyScheduler(0 * ones, 60 * ones, 100 * ones, ones).waits(5_000)
    np.testing.assert_array_equal(waits, 60 * (np.arange(len(ones)) // 5_000))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(24))
def test_schedules_of_random_logs_match_the_reference_scheduler(seed):
    log = random_log(seed)
    submit, runtime, _, size = log
    capacity = [12, 20, 35, 60][seed % 4]
    start = submit + EasyScheduler(*log).waits(capacity)
    expected, reservations = reference(log, capacity)
    np.testing.assert_array_equal(start, expected)
    assert all(start[head] <= reservation for head, reservation in reservations.items())
    assert all(size[(start <= time) & (time < start + runtime)].sum() <= capacity for time in start)


@pytest.mark.parametrize("seed", range(12))
def test_schedule_is_invariant_to_time_shifts_and_scaling(seed):
    submit, runtime, limit, size = log = random_log(seed, 2_000)
    waits = EasyScheduler(*log).waits(21)
    np.testing.assert_array_equal(EasyScheduler(submit + 43_200.1, runtime, limit, size).waits(21), waits)
    np.testing.assert_allclose(EasyScheduler(*(0.1 * log)).waits(2.1), 0.1 * waits)
    np.testing.assert_array_equal(EasyScheduler(submit, runtime, limit, 1e15 * size).waits(21e15), waits)


@pytest.mark.parametrize("seed", range(6))
def test_peak_is_the_maximum_concurrent_usage(seed):
    submit, runtime, _, size = log = random_log(seed)
    held = [size[(submit <= time) & (time < submit + runtime)].sum() for time in submit]
    assert EasyScheduler(*log).peak == max(held)
