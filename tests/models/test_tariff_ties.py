"""Published tariffs, on which many hours cost the same, for the agents and for the planner."""

import numpy as np
import pytest

from camac_dra.models.forecasting.ties import tie_margin
from camac_dra.models.heuristics import make_heuristic
from tests.forecasting import forecast_problem, new_agents, play

SPLIT = 17 * 24  # a Thursday
DAYS, HOURS = np.divmod(np.arange(SPLIT + 4 * 24), 24)
THREE_LEVELS = np.repeat([25.0, 8.0, 25.0, 40.0, 25.0], [2, 3, 11, 3, 5])[HOURS]
TARIFFS = {
    "two_levels": np.minimum(THREE_LEVELS, 25.0),
    "three_levels": THREE_LEVELS,
    "weekends": np.where(DAYS % 7 >= 5, 8.0, THREE_LEVELS),
    "nearly_equal": THREE_LEVELS + 0.05 * (HOURS < 2),
}


@pytest.fixture(params=[pytest.param(name, marks=pytest.mark.slow) for name in ("agents", "planner")])
def usage(request, tmp_path):
    def usage(prices, demand, published, capacity, patience):
        """Return the total grants of each held-out hour, after checking that no work is late."""
        settings = {"patience": patience, "resource_limits": {"cpu": capacity}}
        config = forecast_problem(tmp_path, prices, demand, published, SPLIT, **settings)
        is_central = request.param == "planner"
        policy = make_heuristic("receding_horizon", config) if is_central else new_agents(config)
        grants, late = play(policy, config)
        assert late.sum() < 1e-2
        return grants.sum(axis=(1, 2))

    return usage


@pytest.mark.parametrize(
    ("tariff", "published", "capacity", "patience"),
    [
        ("three_levels", "always", 200, 12),
        ("three_levels", "13:00", 120, {"agent_0": 4, "agent_1": 24}),
        ("two_levels", "13:00", 130, 6),
        ("weekends", "always", 120, 12),
        ("nearly_equal", "always", 200, 12),
    ],
)
def test_knowing_a_tariff_saves_as_much_as_forecasting_it(usage, tariff, published, capacity, patience):
    prices = TARIFFS[tariff]
    demand = np.random.default_rng(0).integers(5, 50, (len(prices), 2))
    demand[-24:] = 0  # so that all work runs
    at_once = demand[SPLIT:].sum(axis=1)
    known, unknown = (
        prices[SPLIT:] @ (at_once - usage(prices, demand, knowledge, capacity, patience))
        for knowledge in (published, None)
    )
    assert known >= 0.99 * unknown > 0.0


def test_in_a_tie_only_the_work_that_the_cheap_hour_can_take_waits(usage):
    prices = np.where(HOURS == 3, 8.0, 25.0)[: SPLIT + 8]
    demand = np.zeros((len(prices), 1))
    demand[SPLIT] = 15.0
    expected = [5, 0, 0, 10, 0, 0, 0, 0]
    np.testing.assert_allclose(usage(prices, demand, "always", 10, 6), expected, atol=0.31)  # the reserve


@pytest.mark.parametrize("patience", [6, 3], ids=["peak before the deadline", "peak after it"])
def test_work_does_not_wait_for_a_tiny_gain_just_before_a_peak(usage, patience):
    prices = np.where((HOURS >= 3) & (HOURS < 8), 40.0, 25.0 - 0.02 * HOURS)[: SPLIT + 8]
    demand = np.zeros((len(prices), 1))
    demand[SPLIT] = 9.0
    demand[SPLIT + 2] = 10.0  # unexpected, and needs all of the last hour before the peak
    expected = [9, 0, 10, 0, 0, 0, 0, 0]
    np.testing.assert_allclose(usage(prices, demand, "always", 10, patience), expected, atol=1e-3)


@pytest.mark.parametrize(
    ("cost", "published", "margin"),
    [
        pytest.param([0.01, -1.0, 1.0], 1.0, 0.03, id="near tie"),
        pytest.param([0.0, -1e9, 1.0], 1.0, 0.06, id="deep dip"),
        pytest.param([0.1, -1.0, 1.0], 1.0, 0.0, id="no tie"),
        pytest.param([-0.01, 1.0, 0.0], 1.0, 0.03, id="peak"),
        pytest.param([0.0, 0.0, 0.0], 1.0, 0.0, id="constant"),
        pytest.param([0.0, -1.0, 1.0], np.nan, 0.0, id="unpublished"),
    ],
)
def test_the_margin_of_a_tie_is_a_share_of_the_largest_change(cost, published, margin):
    assert tie_margin(np.array(cost), np.full(3, published)) == pytest.approx(margin)
