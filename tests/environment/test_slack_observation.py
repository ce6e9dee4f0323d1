"""Slack observations on hand-computed traces."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment.observations.slack import NUM_COLUMNS, SlackFeature
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError
from tests.priced import priced


def observation_after(folder: Path, steps: int, prices: Any = (2.0,), **settings: Any) -> np.ndarray:
    """Return the observation of an agent that serves nothing for ``steps`` steps as 1, 2, 3, ... units
    arrive.
    """
    demand = np.arange(1.0, 121.0)[:, None]
    settings = {"patience": 4, "observation_type": "slack", **settings}
    config = priced(folder, np.resize(prices, 120), demand, 48, **settings)
    problem = config.environment.held_out().with_value("dynamics.replay.start", None)
    env = VectorEnvironment(problem)
    env.reset(0)
    for _ in range(steps):
        env.step_requests(np.zeros((1, 1, 1)))
    return env.observations[0, 0]


def test_observation_groups_queued_work_by_how_long_it_can_wait(tmp_path: Path) -> None:
    assert observation_after(tmp_path, 2)[NUM_COLUMNS:] == pytest.approx(np.array([0, 1, 2, 3]) / 6)
    assert observation_after(tmp_path, 4)[NUM_COLUMNS:] == pytest.approx(np.array([2, 3, 4, 5]) / 14)


def test_work_above_the_backlog_limit_is_observed_as_due_immediately(tmp_path: Path) -> None:
    seen = observation_after(tmp_path, 2, backlog_limit=0.4)  # 4 of the 6 units may wait
    assert seen[NUM_COLUMNS:] == pytest.approx(np.array([2, 0, 1, 3]) / 6)


def test_work_is_observed_as_more_urgent_when_the_agent_has_a_request_limit(tmp_path: Path) -> None:
    seen = observation_after(tmp_path, 2, constraints={"agent_limits": {"cpu": 1.5}})
    assert seen[NUM_COLUMNS:] == pytest.approx(np.full(4, 1.5 / 6))


def test_prices_and_costs_are_scaled_by_the_mean_agent_weight(tmp_path: Path) -> None:
    day = [6.0] * 24
    day[4] = 1.0
    seen = observation_after(tmp_path, 26, day)
    assert seen[[SlackFeature.TARIFF, SlackFeature.USUAL_TARIFF, SlackFeature.LATE_COST]] == pytest.approx(
        [3.0, 3.0, 10.0]
    )
    # Yesterday's cheap hour is two steps ahead; the rows look 1, 1, 1, 2 and 3 steps ahead.
    assert seen[SlackFeature.LOWEST_AHEAD : SlackFeature.LATE_COST] == pytest.approx(
        [3.0, 3.0, 3.0, 0.5, 0.5]
    )


def test_price_outlier_has_a_limited_effect_on_the_observed_average_price(tmp_path: Path) -> None:
    seen = observation_after(tmp_path, 24, [2.0] * 24 + [2e6])
    assert seen[SlackFeature.DAILY_TARIFF] == pytest.approx(1.0 + 9.0 / 24)


def test_pool_features_are_relative_to_capacity(tmp_path: Path) -> None:
    seen = observation_after(tmp_path, 2)  # 1, 2 and 3 units arrived; the capacity is 10
    backlog = np.array([0.0, 0.1, 0.3, 0.6 / (4 / 3)])
    assert seen[SlackFeature.POOL_BACKLOG : SlackFeature.POOL_ARRIVALS] == pytest.approx(backlog - 0.5)
    assert seen[SlackFeature.POOL_ARRIVALS : NUM_COLUMNS] == pytest.approx([0.3 - 0.7, 3 * (0.2 - 0.7)])


def test_observation_does_not_depend_on_episode_length(tmp_path: Path) -> None:
    def third(length: int) -> np.ndarray:
        settings = {"observation_type": "slack", "max_episode_length": length}
        problem = priced(tmp_path, [1.0, 2.0] * 50, np.ones((100, 1)), 90, **settings).environment
        env = VectorEnvironment(problem.with_value("dynamics.replay.order", "sequential"))
        env.reset(0)
        return [env.step_requests(np.zeros((1, 1, 1))).observations for _ in range(3)][-1]

    np.testing.assert_array_equal(third(5), third(80))


def test_slack_observation_requires_deadlines() -> None:
    with pytest.raises(ConfigurationError, match=r"'slack' needs deadlines\. Set environment\.patience"):
        VectorEnvironment(build_config(None, {"environment.observation_type": "slack"}))
