"""Heuristic baselines: their requests, and the optimality of the planners."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.market import PRICES
from camac_dra.environment.dynamics.queue_plan import Outlook, Planner
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import HEURISTICS, Heuristic, planners
from camac_dra.models.heuristics.planners import (
    CentralMyopic,
    DailyCurve,
    RecedingHorizon,
    tariff_or_persistence,
)
from camac_dra.models.heuristics.rules import (
    AIMD,
    CongestionPrice,
    FairShare,
    Greedy,
    GreedyAgreed,
    RandomRequests,
    TunedAIMD,
)
from tests.environment.problems import CONSTANT, EVENTFUL, problem, sections

SEED = 5


def reset_env(
    policy: Heuristic, config: EnvironmentConfig, num_envs: int = 2, seed: int = SEED
) -> VectorEnvironment:
    """Return a freshly reset environment, with ``policy`` initialized for it."""
    env = VectorEnvironment(config, num_envs, agreement=policy.agreement, autoreset=False)
    env.reset(seed)
    policy.begin(env)
    return env


def run_episodes(
    policy: Heuristic, config: EnvironmentConfig, num_envs: int = 2, seed: int = SEED
) -> dict[str, np.ndarray]:
    """Run full episodes and return their metrics (B,)."""
    env = reset_env(policy, config, num_envs, seed)
    while True:
        result = env.step_requests(policy.requests(env))
        if result.episodes:
            return {name: np.array([e[name] for e in result.episodes]) for name in result.episodes[0]}


# All heuristics -----------------------------------------------------------------------------------


def test_heuristics_are_registered_with_names_and_descriptions() -> None:
    assert set(HEURISTICS) >= {
        "random",
        "greedy",
        "fair_share",
        "aimd",
        "price",
        "myopic",
        "receding_horizon",
    }
    for name, make in HEURISTICS.items():
        policy = make()
        assert policy.name == name
        assert policy.description
    assert {name for name, make in HEURISTICS.items() if make().central} == {"myopic", "receding_horizon"}
    assert [name for name, make in HEURISTICS.items() if make().told is not None] == ["myopic"]
    with_agreement = [name for name, make in HEURISTICS.items() if make().agreement is not None]
    assert with_agreement == ["greedy_agreed", "market_planner"]


PROBLEMS = {
    "one pool": problem(),
    "racks": problem(num_agents=5, constraints={"num_groups": 2}),
    "overlapping": problem(
        constraints={
            "groups": [{"name": "two", "agents": [0, 1], "limits": {"cpu": 5.0}}],
            "agent_limits": {"memory": 1.5},
            "access": {"cpu": [0, 1, 2]},
        }
    ),
    "eventful": problem(EVENTFUL),
    "bundles": problem(EVENTFUL, coupling="leontief"),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", PROBLEMS)
@pytest.mark.parametrize("name", HEURISTICS)
def test_requests_are_valid_and_episodes_are_reproducible(name: str, case: str) -> None:
    policy = HEURISTICS[name]()
    config = PROBLEMS[case]
    env = reset_env(policy, config)
    efficiency = None
    while efficiency is None:
        requests = policy.requests(env)
        bids = name == "market_planner"
        assert requests.shape == (2, env.num_agents, *[len(PRICES)] * bids, env.num_resources)
        assert np.isfinite(requests).all()
        assert (requests >= 0.0).all()
        if policy.central or name == "fair_share":  # these must produce feasible requests themselves
            load = env.constraints.groups.load(np.minimum(requests, env.state.offer.most))
            assert (load <= env.state.capacity * (1.0 + 1e-6) + 1e-9).all()
        result = env.step_requests(requests)
        if result.episodes:
            efficiency = np.array([episode["efficiency"] for episode in result.episodes])
    # Reuse the same policy object.
    np.testing.assert_array_equal(run_episodes(policy, config)["efficiency"], efficiency)


@pytest.mark.slow
@pytest.mark.parametrize("case", [case for case in PROBLEMS if case != "bundles"])
def test_no_heuristic_beats_the_oracle(case: str) -> None:
    config = PROBLEMS[case]
    best = solve_oracle(record_episodes(config, 2, SEED)).efficiency
    for make in HEURISTICS.values():
        assert (run_episodes(make(), config)["efficiency"] <= best + 1e-6).all()


# Stateless ----------------------------------------------------------------------------------------


def test_stateless_baselines_request_the_expected_amounts() -> None:
    config = problem({"load": 2.0}, constraints={"agent_limits": {"cpu": 15.0}})
    for policy in (Greedy(), GreedyAgreed(), FairShare(), RandomRequests()):
        env = reset_env(policy, config)
        requested = policy.requests(env)
        max_request = env.state.offer.most
        if isinstance(policy, Greedy):
            np.testing.assert_array_equal(requested, max_request)
        elif isinstance(policy, FairShare):
            np.testing.assert_array_equal(requested, np.minimum(max_request, [10.0, 2.0]))
        else:
            share = requested / max_request
            assert ((share > 0.0) & (share < 1.0)).all()
            assert len(np.unique(share)) == share.size


def test_random_requests_are_uniform() -> None:
    policy = RandomRequests()
    env = reset_env(policy, problem(CONSTANT), num_envs=500)
    shares = np.concatenate([(policy.requests(env) / env.state.offer.most).ravel() for _ in range(5)])
    np.testing.assert_allclose(np.histogram(shares, 4, (0.0, 1.0))[0] / shares.size, 0.25, atol=0.015)


def test_greedy_agents_avoid_all_conflicts_when_they_coordinate_their_requests() -> None:
    crowded = problem(CONSTANT | {"load": 2.0})
    assert (run_episodes(Greedy(), crowded)["conflict_rate"] > 0.9).all()
    assert (run_episodes(GreedyAgreed(), crowded)["conflict_rate"] == 0.0).all()


# AIMD ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [AIMD, TunedAIMD])
def test_aimd_windows_grow_additively_and_shrink_multiplicatively(kind: type[AIMD]) -> None:
    policy = kind()
    policy.increase = 0.25
    policy.decrease = 0.5
    policy.max_window = 1.5
    # Two racks: the first is over its capacity at first, the second never.
    config = problem(CONSTANT | {"load": 4.0}, constraints={"num_groups": 2}, backlog_limit=None)
    env = reset_env(policy, config, num_envs=1)
    unit = (lambda: env.state.offer.most) if kind is AIMD else (lambda: env.state.fair_share)
    requested = policy.requests(env)
    np.testing.assert_allclose(requested, 1.0 * unit())
    overloaded = np.tile([4.0, 0.0], (2, 1)).T[None]  # (1, K, R)
    for over, first, second in ((overloaded, 0.5, 1.25), (overloaded, 0.25, 1.5), (0 * overloaded, 0.5, 1.5)):
        env.step_requests(requested)
        env.state.last_overload = over
        requested = policy.requests(env)
        expected = np.repeat([first, second], 2)[None, :, None] * np.broadcast_to(unit(), requested.shape)
        requested = np.minimum(requested, env.state.offer.most)
        np.testing.assert_allclose(requested, np.minimum(expected, env.state.offer.most))


# Price --------------------------------------------------------------------------------------------


def test_congestion_price_heuristic_bases_its_requests_on_load_and_agent_weight() -> None:
    config = problem(
        CONSTANT | {"load": 4.0}, weights=[1.5, 2.0, 2.5, 4.0], holding_cost=0.0, backlog_limit=None
    )
    policy = CongestionPrice()
    policy.step = 0.1
    policy.slope = 0.5
    env = reset_env(policy, config, num_envs=1)
    mean = 2.5
    free = policy.requests(env)[0, :, 0] / 10.0  # in fair shares
    np.testing.assert_allclose(free, (np.array([1.5, 2.0, 2.5, 4.0]) - 1.0) / (0.5 * mean))
    env.step_requests(np.zeros_like(env.state.pending))
    env.state.last_load = np.array([[[3.0, 0.5]]])  # cpu far over its capacity, memory under it
    requested = policy.requests(env)[0] / [10.0, 2.0]
    charged = 0.1 * mean * (3.0 - 1.0)
    np.testing.assert_allclose(requested[:, 0], np.maximum(free - charged / (0.5 * mean), 0.0))
    np.testing.assert_allclose(requested[:, 1], free)  # prices never fall below zero
    policy.begin(env)
    env.state.time = 0
    np.testing.assert_allclose(policy.requests(env)[0, :, 0] / 10.0, free)


# Myopic -------------------------------------------------------------------------------------------


def step_value(env: VectorEnvironment, requests: np.ndarray) -> np.ndarray:
    """Return the total one-step efficiency (B,) for these requests, leaving the environment unchanged."""
    before = env.get_state()
    value = env.step_requests(requests).info["values"].sum(axis=1)
    env.set_state(before)
    return value


@pytest.mark.slow
@settings(max_examples=25, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(section=sections(), seed=st.integers(0, 2**20), lead=st.integers(0, 3))
def test_myopic_requests_are_optimal_for_the_current_step(
    section: dict[str, Any], seed: int, lead: int
) -> None:
    costs = {"holding_cost": 0.1, "loss_cost": 1.0, "mechanism": "proportional", "credit": "individual"}
    config = EnvironmentConfig.model_validate(section | costs)
    policy = CentralMyopic()
    rng = np.random.default_rng(seed)
    env = reset_env(policy, config, seed=seed)
    for _ in range(lead):  # let queues fill
        env.step_requests(env.state.offer.most * rng.uniform(0.0, 0.4))
    best = policy.requests(env)
    value = step_value(env, best)
    constraints = env.constraints
    capacity = env.state.capacity
    for trial in range(12):
        # Alternate between random requests and small perturbations of the planner's requests.
        other = env.state.offer.most * rng.random(best.shape)
        if trial % 2:
            other = np.clip(best + 0.2 * (other - best), 0.0, env.state.offer.most)
        fits = capacity / np.maximum(constraints.groups.load(other), 1e-12)
        other = other * np.minimum(np.nan_to_num(constraints.groups.min_over_groups(fits), posinf=1.0), 1.0)
        assert (step_value(env, other) <= value + 1e-6 * (1.0 + np.abs(value))).all()


def set_pending(env: VectorEnvironment, pending: Any, **events: Any) -> None:
    """Set the pending work (N,) of a single resource, and override the step's events."""
    draw = replace(env.state.draw, **events)
    world = {"waiting": np.array(pending).reshape(1, -1, 1) - draw.arrivals}
    offer = env.dynamics.offer(world, draw)
    capacity = env.state.capacity if offer.capacity is None else offer.capacity
    fields = {"pending": offer.pending, "price": offer.price, "capacity": capacity}
    env.state = replace(env.state, draw=draw, world=world, offer=offer, **fields)


def test_myopic_planner_serves_the_most_valuable_and_urgent_work_first() -> None:
    config = problem(
        CONSTANT, num_agents=3, num_resources=1, resource_limits={"cpu": 30.0}, weights=[1.0, 2.0, 4.0]
    )
    policy = CentralMyopic()
    env = reset_env(policy, config, num_envs=1)
    pending = [100.0, 15.0, 12.0]
    set_pending(env, pending, price=np.array([[1.5]]))
    # At a price of 1.5, the first agent's demand is unprofitable except for the 20 units that overflow its
    # queue of 80, which cost 1 more if lost. Only 3 of those fit once the other agents are served.
    np.testing.assert_allclose(policy.requests(env).ravel(), [3.0, 15.0, 12.0])
    # With a yield of 0.5, serving those 20 units takes 40 units of capacity; the rest is unprofitable.
    gain = np.array([0.5, 1.0, 1.0]).reshape(1, 3, 1)
    price = np.array([[0.9]])
    set_pending(env, pending, service_yield=gain, price=price, capacity=np.full((1, 1, 1), 100.0))
    np.testing.assert_allclose(policy.requests(env).ravel(), [40.0, 15.0, 12.0])


# Receding horizon ---------------------------------------------------------------------------------


@pytest.mark.slow
def test_receding_horizon_planner_is_optimal_with_exact_forecasts() -> None:
    steady = CONSTANT | {"load": 0.7, "price_amplitude": 0.9, "day_length": 24.0}
    config = problem(steady, max_episode_length=30)
    best = solve_oracle(record_episodes(config, 2, SEED)).efficiency
    full_horizon = RecedingHorizon()
    full_horizon.periods = np.ones(30, int)
    every_step = run_episodes(full_horizon, config)["efficiency"] / best
    np.testing.assert_allclose(every_step, 1.0, rtol=1e-6)
    longer_periods = run_episodes(RecedingHorizon(), config)["efficiency"] / best
    myopic = run_episodes(CentralMyopic(), config)["efficiency"] / best
    assert (longer_periods > 0.97).all()
    assert (myopic < 0.95).all()


def test_departing_agents_are_served_before_they_leave(monkeypatch: pytest.MonkeyPatch) -> None:
    config = problem(
        CONSTANT | {"load": 0.5}, num_resources=1, resource_limits={"cpu": 40.0}, weights=[1.5] * 4
    )
    prices = np.array([2.0, 0.1, 0.1, 0.1])[:, None, None]
    monkeypatch.setattr(planners, "tariff_or_persistence", lambda env, steps: prices)
    policy = RecedingHorizon()
    policy.periods = np.array([1, 1, 2])
    env = reset_env(policy, config, num_envs=1)
    waiting = policy.requests(env)
    np.testing.assert_allclose(waiting, 0.0, atol=1e-9)  # expensive now, cheap in the next step
    policy.begin(env)
    env.state.draw.announced = np.array([[1.0, 2.0, 0.0, np.inf]])  # now, after the next step, overdue, never
    np.testing.assert_allclose(policy.requests(env).ravel(), [5.0, 0.0, 5.0, 0.0], atol=1e-9)


CHURN = {"load": 1.5, "leave_probability": 0.3, "join_probability": 0.5}


@pytest.mark.parametrize("name", HEURISTICS)
def test_only_the_myopic_planner_sees_which_agents_are_about_to_leave(name: str) -> None:
    env = reset_env(Greedy(), problem(CHURN, num_agents=8), num_envs=4)
    while env.state.time < 5:
        env.step_requests(env.state.offer.most)
    assert env.state.draw.leaving is not None
    assert env.state.draw.leaving.any()
    requested = []
    for leaving in (env.state.draw.leaving, np.zeros_like(env.state.draw.leaving)):
        env.state.draw.leaving = leaving
        policy = HEURISTICS[name]()
        policy.begin(env)
        requested.append(policy.requests(env))
    assert np.array_equal(requested[0], requested[1]) == (HEURISTICS[name]().told is None)


def test_planning_environments_together_gives_the_same_plans_as_planning_each_alone() -> None:
    config = problem(constraints={"num_groups": 2})
    env = reset_env(Greedy(), config, num_envs=3)
    agents = np.arange(4)
    resources = np.array([1])
    rng = np.random.default_rng(0)
    arrivals = rng.uniform(0.0, 4.0, (3, 3, 4, 1))
    capacity = rng.uniform(2.0, 6.0, (3, 3, 2, 1))
    price = rng.uniform(0.5, 2.0, (3, 3, 4, 1))
    weights = rng.choice([1.0, 2.0, 4.0], (3, 4))

    def outlook(copies: list[int]) -> Outlook:
        rows = [array[:, copies].reshape(3, -1, 1) for array in (arrivals, capacity, price)]
        return Outlook(np.array([1, 2, 3]), *rows, weights=weights[copies].ravel())

    constraints = env.constraints
    batched = Planner(config, constraints, agents, resources, 3, copies=3).solve(outlook([0, 1, 2]))
    alone = [Planner(config, constraints, agents, resources, 3).solve(outlook([b])) for b in range(3)]
    assert batched[1] == pytest.approx(sum(bound for _, bound in alone))
    side_by_side = np.concatenate([grants for grants, _ in alone], axis=1)
    np.testing.assert_allclose(batched[0], side_by_side, atol=1e-6)


# Forecasts ----------------------------------------------------------------------------------------


def test_tariff_forecast_matches_actual_prices() -> None:
    env = reset_env(Greedy(), problem({"price_base": 0.5, "day_length": 7.0}), num_envs=2)
    forecasts = []
    prices = []
    for _ in range(9):
        forecasts.append(np.broadcast_to(tariff_or_persistence(env, 3), (3, 2, 2)))
        prices.append(np.broadcast_to(env.state.draw.price, (2, 2)))
        env.step_requests(env.state.offer.most)
    for t in range(7):
        np.testing.assert_allclose(forecasts[t], prices[t : t + 3])


def forecast_and_actual(config: EnvironmentConfig, steps: int, ahead: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the demand forecast (H, B, N, R) after ``steps`` steps, and the actual arrivals."""
    env = reset_env(Greedy(), config, num_envs=3)
    forecast = DailyCurve()
    for _ in range(steps):
        forecast.expect(env, 1)
        env.step_requests(env.state.offer.most)
    predicted = forecast.expect(env, ahead)
    actual = []
    for _ in range(ahead):
        actual.append(env.state.draw.arrivals)
        env.step_requests(env.state.offer.most)
    return predicted, np.stack(actual)


def test_constant_demand_is_forecast_exactly_from_the_first_step() -> None:
    predicted, actual = forecast_and_actual(problem(CONSTANT, max_episode_length=20), steps=0, ahead=10)
    np.testing.assert_allclose(predicted, actual)


def test_daily_demand_is_forecast_from_previous_days() -> None:
    daily = CONSTANT | {"day_amplitude": 0.6, "day_length": 12.0}
    predicted, actual = forecast_and_actual(problem(daily, max_episode_length=80), steps=60, ahead=12)
    np.testing.assert_allclose(predicted, actual, rtol=0.12)


def test_forecast_of_replayed_demand_follows_the_time_of_day_in_each_environment(tmp_path: Path) -> None:
    rows = [f"{t},agent_0,cpu,{3 + 2 * np.sin(2 * np.pi * t / 12)}" for t in range(200)]
    rows.append("0,agent_0,memory,0")
    (tmp_path / "d.csv").write_text("\n".join(["timestamp,agent_id,resource_type,amount", *rows]))
    replay = {"demand": str(tmp_path / "d.csv"), "day_length": 12}
    config = problem(max_episode_length=80, dynamics={"kind": "replay", "replay": replay})
    predicted, actual = forecast_and_actual(config, steps=60, ahead=12)
    assert len(np.unique(actual[0, :, 0, 0].round(6))) > 1  # environments are at different hours
    np.testing.assert_allclose(predicted, actual, atol=0.2)


@pytest.mark.slow
def test_receding_horizon_outperforms_the_myopic_planner() -> None:
    config = problem({"day_length": 20.0}, num_agents=6, max_episode_length=100)
    ahead, myopic = (
        run_episodes(policy, config)["efficiency"] for policy in (RecedingHorizon(), CentralMyopic())
    )
    assert ahead.sum() > 1.03 * myopic.sum()
