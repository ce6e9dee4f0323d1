"""The tabu search, checked against a plain simulation of its sequences."""

from itertools import permutations

import numpy as np
import pytest

from camac_dra.environment.scenarios.job_shop import tabu_search as module
from camac_dra.environment.scenarios.job_shop.disjunctive_graph import Operations
from camac_dra.environment.scenarios.job_shop.tabu_search import tabu_search
from camac_dra.utils.errors import OutOfTimeError
from camac_dra.utils.time_limit import time_limit


def awkward_shop(seed, operations, orders, machines):
    """Return a shop with times of 0, revisits, unequal routes, release times and unused indices."""
    rng = np.random.default_rng(seed)
    return Operations(
        order=2 * np.sort(rng.integers(orders, size=operations)),
        machine=2 * rng.integers(machines, size=operations),
        time=rng.integers(1, 10, operations) * (rng.random(operations) > rng.choice([0, 0.3, 0.7])) * 1.0,
        order_ready=rng.choice([0.0, 2.0, 7.0], 2 * orders),
        machine_ready=rng.choice([0.0, 2.0, 7.0], 2 * machines),
    )


def classic_shop(orders, machines):
    rng = np.random.default_rng(0)
    order = np.repeat(np.arange(orders), machines)
    machine = rng.random((orders, machines)).argsort().ravel()
    return Operations(
        order, machine, rng.integers(1, 100, len(order)) * 1.0, np.zeros(orders), np.zeros(machines)
    )


def makespan(shop, sequence):
    """Check that a sequence has every operation once, in route order, and return its makespan."""
    assert sorted(sequence, key=shop.order.__getitem__) == list(range(len(shop.time)))
    order_ready, machine_ready = shop.order_ready.copy(), shop.machine_ready.copy()
    for operation in sequence:
        order, machine = shop.order[operation], shop.machine[operation]
        start = max(order_ready[order], machine_ready[machine])
        order_ready[order] = machine_ready[machine] = start + shop.time[operation]
    return order_ready[shop.order].max()


def sequence_of(turns):
    """Return the sequence in which the orders take the given turns."""
    return np.argsort(turns, kind="stable").argsort()


@pytest.mark.slow
def test_tiny_shops_reach_the_optimum_from_the_worst_start():
    for seed in range(100):
        shop = awkward_shop(seed, 7, 3, 3)
        sequences = [sequence_of(turns) for turns in sorted(set(permutations(shop.order.tolist())))]
        makespans = [makespan(shop, sequence) for sequence in sequences]
        found = tabu_search(shop, sequences[np.argmax(makespans)], 1000)
        assert makespan(shop, found) == min(makespans), seed


@pytest.mark.slow
def test_awkward_shops_stay_feasible_and_never_get_worse():
    rng = np.random.default_rng(0)
    for seed in range(300):
        shop = awkward_shop(seed, *rng.integers(1, [60, 9, 7]))
        start = sequence_of(rng.permutation(shop.order)) if seed % 3 else None
        makespans = [makespan(shop, tabu_search(shop, start, moves)) for moves in (0, 1, 10, 300)]
        assert makespans == sorted(makespans, reverse=True), seed


def test_a_fixed_budget_gives_the_released_makespan():
    shop = classic_shop(15, 10)
    makespans = [makespan(shop, tabu_search(shop, None, moves)) for moves in (30, 100, 300, 1000)]
    assert makespans == [1265, 1235, 1195, 1169]


def test_a_warm_start_is_kept_and_no_argument_changes():
    shop, start = classic_shop(6, 6), np.arange(36)
    np.testing.assert_array_equal(tabu_search(shop, start, 0), start)
    tabu_search(shop, start, 100)
    tabu_search(shop, None, 100)
    np.testing.assert_equal((*shop, start), (*classic_shop(6, 6), np.arange(36)))


def test_a_cold_start_takes_the_released_order_with_the_most_work():
    shop = Operations(*map(np.array, ([0, 1, 1, 2], [0, 0, 1, 0], [3, 2, 2, 9], [0, 0, 1], [0, 0])))
    assert tabu_search(shop, None, 0).tolist() == [1, 3, 2, 0]


@pytest.mark.parametrize(
    ("order_ready", "machine_ready", "first", "optimum"),
    [([0, 0], [0, 0], 0, 7), ([3, 0], [0, 0], 2, 9), ([3, 0], [3, 0], 0, 10)],
)
def test_release_times_decide_which_order_goes_first(order_ready, machine_ready, first, optimum):
    shop = Operations(*map(np.array, ([0, 0, 1], [0, 1, 0], [4, 2, 3], order_ready, machine_ready)))
    for start in ([0, 1, 2], [2, 0, 1]):
        found = tabu_search(shop, np.array(start), 1)
        assert (found[0], makespan(shop, found)) == (first, optimum)


@pytest.mark.parametrize("operations", [0, 1])
def test_a_shop_without_a_choice(operations):
    assert tabu_search(awkward_shop(0, operations, 2, 2), None, 10).tolist() == list(range(operations))


def test_the_result_depends_on_the_seed_but_not_on_the_chunks(monkeypatch):
    monkeypatch.setattr(module, "MOVES_PER_ROUND", 200)
    shop = classic_shop(15, 15)
    expected = tabu_search(shop, None, 3000).tolist()
    assert tabu_search(shop, None, 3000, seed=1).tolist() != expected
    monkeypatch.setattr(module, "WORK_PER_CHUNK", 1600)
    assert tabu_search(shop, None, 3000).tolist() == expected


@pytest.mark.parametrize("unit", [1e-12, 1 / 60, 1e12 / 7])
def test_the_result_does_not_depend_on_the_unit_of_time(unit):
    for shop in [classic_shop(15, 15), *(awkward_shop(seed, 80, 10, 8) for seed in range(20))]:
        scaled = Operations(shop.order, shop.machine, *(unit * times for times in shop[2:]))
        np.testing.assert_array_equal(tabu_search(scaled, None, 2000), tabu_search(shop, None, 2000))


def test_the_search_stops_at_the_lower_bound():
    shop = classic_shop(40, 5)
    with time_limit(60.0):
        found = tabu_search(shop, np.arange(200), 10**12)
    assert makespan(shop, found) == np.bincount(shop.machine, shop.time).max()


def test_a_time_limit_interrupts_the_search():
    with time_limit(0.05), pytest.raises(OutOfTimeError, match="time limit"):
        tabu_search(classic_shop(15, 15), None, 10**7)
