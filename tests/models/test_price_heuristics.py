"""Tuned baselines and the planner for price traces, and the agent pooling they rely on."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment.allocation.deadlines import max_waiting
from camac_dra.environment.dynamics.queue_plan import best_plan
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.models.heuristics import PRICE_HEURISTICS, make_heuristic
from camac_dra.models.heuristics.history import History, price_cycle
from camac_dra.models.heuristics.price_rules import CheapHours, PriceRank
from camac_dra.training.evaluation.episodes import evaluate, reference_points
from camac_dra.utils.errors import ConfigurationError
from tests.forecasting import held_out_env
from tests.priced import priced

GROUP = {"groups": [{"name": "rack", "agents": ["agent_0", "agent_1"], "limits": {"cpu": 9.0}}]}
VARIANTS: dict[str, dict[str, Any]] = {
    "plain": {},
    "groups": {"constraints": GROUP},
    "no patience": {"patience": None, "holding_cost": 0.01},
    "short queues": {"patience": None, "backlog_limit": 1.0},
    "agent limits": {"constraints": {"agent_limits": {"cpu": 7.0}}},
}


def usage_per_step(name: str, config: Config) -> list[float]:
    ledger = evaluate(make_heuristic(name, config), config.held_out(), 1, 0).ledger
    assert ledger is not None
    return ledger.use[:, 0].round(6).tolist()


def daily_config(folder: Path, **settings: Any) -> Config:
    """Return a config with four agents, random demand for two resources, daily prices and 2-hour steps."""
    prices = 2.0 + np.sin(np.arange(72) * np.pi / 6)
    demand = np.random.default_rng(0).uniform(0.0, 8.0, (72, 4, 2))
    patience = {"agent_0": 5, "agent_1": 5, "agent_2": 5, "agent_3": 1}
    return priced(folder, prices.tolist(), demand, 48, "2h", **{"patience": patience, **settings})


@pytest.mark.slow
@pytest.mark.parametrize("name", PRICE_HEURISTICS)
def test_price_heuristics_defer_work_to_the_cheap_hours(tmp_path: Path, name: str) -> None:
    config = priced(tmp_path, [3.0, 1.0] * 27, np.full((54, 1), 4.0), 48)
    assert usage_per_step(name, config) == [0.0, 8.0] * 3


@pytest.mark.slow
@pytest.mark.parametrize("name", PRICE_HEURISTICS)
def test_price_heuristics_defer_only_as_much_work_as_later_hours_can_serve(tmp_path: Path, name: str) -> None:
    config = priced(tmp_path, [3.0, 1.0] * 27, np.full((54, 1), 9.0), 48)
    ledger = evaluate(make_heuristic(name, config), config.held_out(), 1, 0).ledger
    assert ledger is not None
    assert ledger.on_time == pytest.approx(1.0)
    assert ledger.use.max() <= 10.0 + 1e-9


@pytest.mark.slow
@pytest.mark.parametrize("name", PRICE_HEURISTICS)
def test_tuning_does_not_use_the_held_out_period(tmp_path: Path, name: str) -> None:
    first_steps = []
    settings = []
    for later in ([3.0, 1.0] * 40, [3.0, *[50.0, 90.0, 70.0] * 26, 50.0]):
        config = priced(tmp_path, [3.0, 1.0] * 24 + later, np.full((128, 1), 4.0), 48)
        rule = make_heuristic(name, config)
        settings.append(np.ravel(getattr(rule, "settings", 0)).tolist())
        env = held_out_env(config)
        rule.begin(env)
        first_steps.append(env.grants_of(rule.requests(env)).sum().round(6))
    assert settings[0] == settings[1]
    assert first_steps == [0.0, 0.0]


def test_tuned_threshold_scales_with_the_prices(tmp_path: Path) -> None:
    config = priced(tmp_path, [300.0, 100.0] * 27, np.full((54, 1), 4.0), 48, weights=[200.0])
    assert usage_per_step("cheap_hours", config) == [0.0, 8.0] * 3


def test_price_rank_rule_serves_less_urgent_work_only_at_lower_prices() -> None:
    window = np.array([1.0, 2.0, 4.0, 3.0])[:, None, None]  # half of the window is cheaper
    settings = np.array([[0, 0.0, 1.0], [0, 0.0, 0.4], [3, 0.0, 0.4], [0, 0.5, 0.5]])
    assert PriceRank().max_slack(settings, window, 5).ravel().tolist() == [2, 0, 3, 4]


@pytest.mark.slow
@pytest.mark.parametrize("variant", VARIANTS)
def test_grid_search_score_matches_the_environment_objective(tmp_path: Path, variant: str) -> None:
    config = daily_config(tmp_path, **VARIANTS[variant])
    rule = CheapHours()
    rule.tune(config.environment)
    rule.settings = np.array([0.0, 1.4, 2.1])
    ledger = evaluate(rule, config.environment.with_value("max_episode_length", 48), 1, 0).ledger
    assert ledger is not None
    (score,) = rule.scores(rule.settings[None], History.of(config.environment))
    assert score == pytest.approx(ledger.objective.sum())


@pytest.mark.slow
@pytest.mark.parametrize("variant", VARIANTS)
def test_planner_scores_between_immediate_service_and_the_optimum(tmp_path: Path, variant: str) -> None:
    config = daily_config(tmp_path, **VARIANTS[variant])
    names = ("greedy_agreed", "receding_horizon")
    results = [evaluate(make_heuristic(name, config), config.held_out(), 2, 0) for name in names]
    ledgers = [result.ledger for result in (*results, reference_points(config.held_out(), 2, 0))]
    immediate, planner, optimum = (ledger.objective.sum() for ledger in ledgers if ledger)
    assert 0.6 < (planner - immediate) / (optimum - immediate) <= 1.0 + 1e-9


@pytest.mark.slow
@pytest.mark.parametrize("capacity", [14.0, 40.0])
def test_oracle_finds_the_same_optimum_when_it_merges_agents(tmp_path: Path, capacity: float) -> None:
    config = daily_config(
        tmp_path, resource_limits={"cpu": capacity, "gpu": 20.0}, constraints=GROUP
    ).held_out()
    episodes = record_episodes(config, 1, 0)
    dynamics: Any = episodes.dynamics
    waits = max_waiting([draw.arrivals for draw in episodes.draws], dynamics.patience, [None] * 24)
    unpooled = best_plan(config.environment, dynamics.constraints, episodes.weights, episodes.draws, waits)
    pooled = solve_oracle(episodes)
    assert pooled.efficiency == pytest.approx(unpooled.bound)
    assert pooled.attained == pytest.approx(unpooled.bound)


def test_planner_serves_coupled_resources_in_the_same_step(tmp_path: Path) -> None:
    config = priced(tmp_path, [3.0, 1.0] * 27, np.full((54, 2, 2), [6.0, 2.0]), 48, coupling="leontief")
    config = config.with_value("environment.dynamics.replay.price_published", "always")
    assert usage_per_step("receding_horizon", config)[:4] == [0.0, 20.0, 4.0, 20.0], "cheap steps are full"


def test_price_cycle_is_detected_from_the_prices_alone() -> None:
    assert price_cycle(np.tile([1.0, 1.0, 1.0, 3.0, 3.0, 3.0, 3.0], 10)[:, None]) == 7
    assert price_cycle(np.ones((70, 1))) == 24


def test_price_baselines_require_tuning_and_a_price_trace(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="make_heuristic"):
        evaluate(CheapHours(), daily_config(tmp_path), 1, 0)
    with pytest.raises(ConfigurationError, match="cheap_hours"):
        make_heuristic("cheap_hours", build_config({}))
