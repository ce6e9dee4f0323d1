"""The tabu planner fills idle gaps, but only if the times are exact."""

import numpy as np
import pytest

from camac_dra.environment.scenarios.job_shop import baselines
from camac_dra.environment.scenarios.job_shop.disjunctive_graph import Operations
from camac_dra.environment.scenarios.job_shop.tabu_search import shift_left
from camac_dra.training.evaluation.episodes import evaluate
from tests.environment.scenarios.job_shop.test_dynamics import awkward_orders, problem


def with_and_without_shifting(shops, monkeypatch):
    shifted = evaluate(baselines.TabuPlanner(), shops, 4, 0).schedules
    monkeypatch.setattr(baselines, "shift_left", lambda *arguments: (np.argsort(arguments[-1]), None))
    return zip(shifted, evaluate(baselines.TabuPlanner(), shops, 4, 0).schedules, strict=True)


@pytest.mark.parametrize(("time", "positions"), [(0.1 + 0.2, [0, 1, 0]), (0.31, [0, 0, 1])])
def test_an_operation_moves_only_into_a_gap_that_fits(time, positions):
    order, machine = np.array([0, 0, 1]), np.array([0, 1, 1])
    shop = Operations(order, machine, np.array([0.3, 1.0, time]), np.zeros(2), np.zeros(2))
    assert shift_left(shop, np.arange(3))[0].tolist() == positions


def test_operations_within_one_instant_keep_their_sequence():
    zeros = np.zeros(3, int)
    assert shift_left(Operations(zeros, zeros, *np.zeros((3, 3))), np.arange(3))[0].tolist() == [0, 1, 2]


@pytest.mark.slow
@pytest.mark.parametrize("seed", [None, 0, 1, 2])
def test_no_operation_is_delayed_or_fits_into_an_earlier_gap(seed, tmp_path, monkeypatch):
    orders = None if seed is None else awkward_orders(tmp_path / "orders.csv", seed)
    for shifted, original in with_and_without_shifting(problem(orders, shapes=[[10, 6]]), monkeypatch):
        assert (shifted.spans <= original.spans).all()
        shop = shifted.shop
        start, end = shifted.spans.T
        ready = np.where(shop.position > 0, np.roll(end, 1), 0.0)
        for index, machine in enumerate(shop.machine):
            busy = np.array(sorted(shifted.spans[shop.machine == machine].tolist()))
            earliest = np.maximum(ready[index], np.append(0.0, busy[:-1, 1]))
            assert not ((earliest + shop.time[index] <= busy[:, 0]) & (earliest < start[index])).any()


@pytest.mark.slow
def test_nothing_moves_under_uncertain_times(monkeypatch):
    for shifted, original in with_and_without_shifting(problem(shapes=[[10, 6]], sigma=0.3), monkeypatch):
        np.testing.assert_array_equal(shifted.spans, original.spans)
