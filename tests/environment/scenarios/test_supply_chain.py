"""Tests of the supply chain against published implementations, worked examples and its optimum."""

import itertools
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import EnvironmentConfig
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.environment.scenarios.supply_chain import BaseStock, SupplyChain
from camac_dra.models.heuristics import heuristics_of
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.errors import ConfigurationError

CONFIG = Path(__file__).resolve().parents[3] / "rllib_configs" / "supply_chain.yaml"
# Example 6.1 of Snyder and Shen, "Fundamentals of Supply Chain Theory", in stockpyl. There a stage that
# receives goods sends them on in the same period; here that is a lead time shorter by a period.
TEXTBOOK = {
    "demand": 5.0,
    "demand_deviation": 1.0,
    "lost_sales": False,
    "stock": [6.49, 5.53, 10.69],
    "lead_time": [0, 0, 1],
    "capacity": [1e3] * 3,
    "holding_cost": [7.0, 4.0, 2.0],
    "shortage_cost": 37.12,
    "price": 0.0,
    "material_cost": 0.0,
    "discount": 1.0,
}
TINY = {"stock": [1, 2], "lead_time": [0, 1], "capacity": [2, 3], "holding_cost": [0.3, 0.1], "demand": 1.0}


def problem(changes: dict[str, Any] | None = None, **options: Any) -> EnvironmentConfig:
    """Return the published problem with overridden options and environment settings."""
    paths = {f"environment.dynamics.options.{name}": value for name, value in options.items()}
    return build_config(str(CONFIG), {**paths, **(changes or {})}).environment


def tiny(periods: int, **options: Any) -> EnvironmentConfig:
    """Return a problem with two stages and small quantities."""
    changes = {"environment.agent_names": ["shop", "plant"], "environment.max_episode_length": periods}
    return problem(changes, **TINY, **options)


def chain_of(config: EnvironmentConfig, copies: int = 1) -> SupplyChain:
    dynamics = VectorEnvironment(config, copies).dynamics
    assert isinstance(dynamics, SupplyChain)
    return dynamics


def simulate_base_stock(chain: SupplyChain, demand: list[float], levels: list[float]) -> np.ndarray:
    """Simulate a base-stock policy on ``demand``; return the cumulative profit after each period."""
    world = chain.begin(np.random.default_rng(0), 0)
    profits = []
    for wanted in np.array(demand, float)[:, None]:
        orders = np.clip(levels - chain.position(world), 0.0, chain.available(world))
        world, _ = chain.settle(world, wanted, orders[..., None])
        profits.append(world["profit"][0])
    return np.array(profits)


# Demand sampled by or-gym 0.5.0 with seed 0. The profits below are for base stock (98, 213, 415).
DEMAND = [21, 21, 19, 19, 32, 24, 12, 19, 14, 20, 17, 19, 21, 29, 18]
DEMAND += [23, 22, 16, 17, 21, 16, 22, 19, 15, 22, 15, 25, 25, 23, 17]


@pytest.mark.parametrize(("lost_sales", "profit"), [(True, 434.77290102759093), (False, 434.9521502288416)])
def test_profit_matches_the_or_gym_library(lost_sales: bool, profit: float) -> None:
    chain = chain_of(problem(lost_sales=lost_sales))
    assert simulate_base_stock(chain, DEMAND, [98, 213, 415])[-1] == pytest.approx(profit, abs=1e-9)


@pytest.mark.parametrize("terminates", [False, True])
def test_agents_terminate_only_after_the_last_period_and_on_request(terminates: bool) -> None:
    env = VectorEnvironment(problem({"environment.max_episode_length": 3}, terminates=terminates))
    env.reset(0)
    ended = [env.step_requests(env.state.offer.most).terminated.tolist() for _ in range(4)]
    assert ended == [[[last] * 3] for last in (False, False, terminates, False)]


def test_published_base_stock_levels_earn_the_published_profit() -> None:
    result = evaluate(BaseStock((98, 213, 415)), problem(), 512, seed=0)
    assert result.episodes["profit"].mean() == pytest.approx(407, abs=7)
    np.testing.assert_allclose(result.efficiency, result.episodes["profit"], atol=1e-9)


@pytest.mark.slow
def test_costs_match_the_stockpyl_library() -> None:
    # Demand and costs of the first periods in stockpyl 1.0's simulation of example 6.1 with seed 42.
    demand = [5.4967, 4.8617, 5.6477, 6.523, 4.7658, 4.7659, 6.5792, 5.7674]
    costs = [50.453, 43.9044, 39.6727, 38.27, 36.5825, 42.6898, 37.2799, 45.3534]
    levels = np.cumsum(TEXTBOOK["stock"]).tolist()
    profits = simulate_base_stock(chain_of(problem(**TEXTBOOK)), demand, levels)
    np.testing.assert_allclose(-np.diff(profits, prepend=0.0), costs, atol=0.005)
    long = problem({"environment.max_episode_length": 400}, **TEXTBOOK)
    cost = -evaluate(BaseStock(levels), long, 128, seed=0).episodes["profit"] / 400
    assert cost.mean() == pytest.approx(47.7, abs=0.4)


def test_newsvendor_stock_levels_match_the_shang_and_song_heuristic() -> None:
    env = VectorEnvironment(problem(**TEXTBOOK))
    env.reset()
    newsvendor = heuristics_of(env.config)["newsvendor"]()
    newsvendor.begin(env)
    # Expected values from stockpyl's newsvendor_heuristic.
    assert newsvendor.levels == pytest.approx([6.490880975, 12.027434723, 22.634032392])


@pytest.mark.parametrize("lost_sales", [True, False])
def test_three_periods_match_a_manual_calculation(lost_sales: bool) -> None:
    options = {"price": 10.0, "material_cost": 1.0, "shortage_cost": 2.0, "discount": 0.5}
    chain = chain_of(tiny(3, lost_sales=lost_sales, **options))
    world = chain.begin(np.random.default_rng(0), 0)
    assert chain.available(world).tolist() == [[2, 3]]  # the plant's stock, and its production capacity
    # The shop is sent 2 and sells 2 of 3; the plant orders 3, which take a period.
    world, outcome = chain.settle(world, np.array([2.0]), np.array([[[2.0], [3.0]]]))
    assert (world["stock"].tolist(), world["transit"].sum(axis=2).tolist()) == ([[1, 0]], [[0, 3]])
    assert world["profit"] == pytest.approx(20 - 3 - 0.3)
    # The plant had nothing to send when the shop ordered. Demand is 4 and stock is 1.
    assert chain.available(world).tolist() == [[0, 3]]
    world, outcome = chain.settle(world, np.array([4.0]), np.zeros((1, 2, 1)))
    assert world["stock"].tolist() == [[0, 3]]
    assert world["profit"] == pytest.approx(16.7 + (10 - 3 * 2 - 3 * 0.1) / 2)
    assert outcome.lost.any() == lost_sales
    # Backorders, if any, take both of the 2 units shipped.
    world, _ = chain.settle(world, np.array([1.0]), np.array([[[2.0], [0.0]]]))
    assert world["stock"].tolist() == [[1 if lost_sales else 0, 1]]
    assert world["owed"].tolist() == [0 if lost_sales else 2]
    figures = chain.figures(world)
    assert figures["fill_rate"] == pytest.approx((2 + 1 + lost_sales) / 7)


@pytest.mark.parametrize("lost_sales", [True, False])
def test_goods_are_conserved(lost_sales: bool) -> None:
    options = {"lost_sales": lost_sales, "price": 1.0, "discount": 1.0, "demand": 30.0}
    chain = chain_of(problem(**options), 16)
    rng = np.random.default_rng(1)
    world = chain.begin(rng, 0)
    goods = world["stock"].sum(axis=1)
    owed = world["owed"]
    for period in range(30):
        demand = chain.draw(rng, period)
        orders = np.minimum(rng.integers(0, 60, (16, 3)), chain.available(world))
        world, outcome = chain.settle(world, demand, orders[..., None])
        demanded, served, lost = (
            part.sum(axis=(1, 2)) / chain.constraints.unit
            for part in (outcome.demanded, outcome.served, outcome.lost)
        )
        goods = goods + orders[:, 2] - served
        owed = owed + demanded - served - lost
        np.testing.assert_allclose(world["stock"].sum(axis=1) + world["transit"].sum(axis=(1, 2)), goods)
        np.testing.assert_allclose(world["owed"], owed, atol=1e-9)
        np.testing.assert_allclose(demanded, demand)
        assert (world["stock"] >= 0.0).all()
    assert lost_sales or world["owed"].any()


@pytest.mark.slow
@pytest.mark.parametrize("lost_sales", [True, False])
@pytest.mark.parametrize("transport", [270, 3])
def test_optimum_matches_brute_force(lost_sales: bool, transport: int) -> None:
    periods = 4
    config = tiny(periods, lost_sales=lost_sales).model_copy(
        update={"resource_limits": {"transport": float(transport)}}
    )
    demand = np.array([2.0, 1.0, 0.0, 3.0])
    plan = chain_of(config).plan(np.ones((1, 2)), demand[:, None])
    steps = [(shop, plant) for shop in range(3) for plant in range(4) if shop + plant <= transport]
    orders = np.array(list(itertools.product(steps, repeat=periods)), float)  # (B, T, N)
    chain = chain_of(config, len(orders))
    world = chain.begin(np.random.default_rng(0), 0)
    for period, wanted in enumerate(demand):
        sent = np.minimum(orders[:, period], chain.available(world))
        world, _ = chain.settle(world, np.full(len(orders), wanted), sent[..., None])
    assert plan is not None
    assert plan.bound[0] == pytest.approx(world["profit"].max(), abs=1e-9)


@pytest.mark.slow
def test_optimal_plan_attains_the_upper_bound_and_beats_every_baseline() -> None:
    config = problem()
    solution = solve_oracle(record_episodes(config, 4, seed=2))
    np.testing.assert_allclose(solution.attained, solution.efficiency, atol=1e-6)
    for name in ("what_was_sold", "newsvendor", "base_stock", "run_out", "rolling_plan", "greedy", "random"):
        result = evaluate(heuristics_of(config)[name](), config, 4, seed=2)
        assert (result.efficiency < solution.efficiency).all(), name


@pytest.mark.slow
def test_optimised_base_stock_levels_earn_more_than_the_published_levels() -> None:
    config = problem()
    best, published = (
        evaluate(policy, config, 64, seed=5).episodes["profit"].mean()
        for policy in (BaseStock(), BaseStock((98, 213, 415)))
    )
    assert best > published + 20


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"lead_time": [3, 5]}, r"options\.lead_time: must have an entry for each of the 3 agents, got 2"),
        (
            {"environment.loss_cost": 1.0},
            r"environment\.loss_cost: must be 0.0 with kind 'supply_chain', got 1.0",
        ),
    ],
)
def test_inconsistent_settings_are_rejected(changes: dict[str, Any], message: str) -> None:
    general = {name: value for name, value in changes.items() if "." in name}
    options = {name: value for name, value in changes.items() if "." not in name}
    with pytest.raises(ConfigurationError, match=message):
        VectorEnvironment(problem(general, **options))
