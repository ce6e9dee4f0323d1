"""Learned bids and the other sharing rules, compared with the clairvoyant optimum."""

from dataclasses import replace

import numpy as np
import pytest

from camac_dra.apps.planning.queues import simulate_queues
from camac_dra.apps.planning.rules import SHARING_RULES
from experiments.benchmarks._optimum import optimal_value
from tests.apps.planning.test_queues import work_of


@pytest.mark.slow
def test_no_sharing_rule_exceeds_the_optimum() -> None:
    """If all work has the same value, least slack first also reaches the optimum."""
    for seed in range(5):
        work = work_of(seed, steps=30)
        equal_values = replace(work, worth=np.ones(5))
        for units in work.mean_demand * np.array([0.7, 1.1]):
            best = optimal_value(work, units)
            best_for_equal_values = optimal_value(equal_values, units)
            for factory in SHARING_RULES.values():
                assert simulate_queues(work, factory.rule(work), np.array([units])).worth[0] <= best + 1e-6
            reached = simulate_queues(
                equal_values, SHARING_RULES["least_slack"].rule(equal_values), np.array([units])
            ).worth[0]
            np.testing.assert_allclose(reached, best_for_equal_values)


def test_learned_bids_are_near_optimal_on_held_out_data() -> None:
    """Demand peaks at noon; every second agent can wait 12 hours, and the values are 1, 2 and 4."""
    rng = np.random.default_rng(0)
    hour = np.arange(504)[:, None]
    amounts = (2.0 + 12.0 * (np.abs(hour % 24 - 12) < 3)) * rng.lognormal(0.0, 0.3, (504, 6))
    work = replace(
        work_of(0, agents=6),
        amounts=amounts,
        patience=np.array([1, 12] * 3),
        worth=np.array([1.0, 1.0, 2.0, 2.0, 4.0, 4.0]),
    )
    held_out = replace(work, amounts=amounts[336:])
    units = work.mean_demand * np.array([0.9, 1.2])
    best = np.array([optimal_value(held_out, capacity) for capacity in units])
    share = {
        name: simulate_queues(held_out, factory.rule(work), units).worth / best
        for name, factory in SHARING_RULES.items()
    }
    assert share["learned"].min() >= 0.97
    assert share["learned"].mean() > max(share["least_slack"].mean(), share["worth_first"].mean())
