"""The decisions of agents that bid from forecasts, and of the planner that has the same forecasts."""

import pickle
from dataclasses import replace

import numpy as np
import pytest
from scipy.optimize import linprog

from camac_dra.environment.observations.timeline import Timeline
from camac_dra.models.forecasting.arrivals import ArrivalForecaster
from camac_dra.models.forecasting.bids import PRICE_SCENARIOS, hedged_amount
from camac_dra.models.forecasting.pool import add_interval_demand, work_to_run_now
from camac_dra.models.heuristics import make_heuristic
from camac_dra.training.online_learning import LearningPolicy
from tests.coordination.priced_plants import Service
from tests.forecasting import DEMAND, PRICES, SPLIT, STEPS, forecast_problem, held_out_env, new_agents, play


@pytest.fixture(scope="module")
def played():
    return {}


@pytest.fixture(params=[pytest.param(name, marks=pytest.mark.slow) for name in ("agents", "planner")])
def run(request, tmp_path, played):
    def make_policy(config):
        if request.param == "planner":
            return make_heuristic("receding_horizon", config)
        return LearningPolicy(new_agents(config))

    def run(prices=PRICES, demand=DEMAND, published=None, **settings):
        key = pickle.dumps((request.param, prices, demand, published, settings))
        if key not in played:
            config = forecast_problem(tmp_path, prices, demand, published, **settings)
            played[key] = play(make_policy(config), config)
        return played[key]

    return run


@pytest.mark.parametrize("seed", range(20))
def test_closed_form_equals_the_linear_programme_with_mixed_patience(seed):
    rng = np.random.default_rng(seed)
    steps = 16
    price = rng.normal(size=steps + 1)
    capacity = rng.uniform(3, 12, steps)
    backlog = rng.uniform(0, 3, steps + 1) * (np.arange(steps + 1) < 9)
    arrivals = {patience: rng.uniform(0, 3, steps) for patience in (2, 5, 9)}
    jobs = [(0, slack, amount) for slack, amount in enumerate(backlog)]
    jobs += [(t + 1, t + p, work[t]) for p, work in arrivals.items() for t in range(steps + 1 - p)]
    job, step = np.array(
        [(j, t) for j, (first, last, _) in enumerate(jobs) for t in range(first, last + 1)]
    ).T
    matrix = np.vstack([job == np.arange(len(jobs))[:, None], step == np.arange(1, steps + 1)[:, None]])
    plan = linprog(price[step] - 100, matrix, [*np.array(jobs)[:, 2], *capacity]).x

    demand = np.zeros((steps, steps))
    for patience, work in arrivals.items():
        add_interval_demand(demand, work, patience, np.arange(steps + 1))
    amount = work_to_run_now(backlog.cumsum(), demand, capacity * (price[1:] < price[0]))
    assert amount == pytest.approx(plan[step == 0].sum())


@pytest.mark.parametrize(("published", "factor", "offset"), [(None, 1e3, -1e6), ("13:00", 1e-9, 0.0)])
def test_grants_do_not_depend_on_the_unit_or_offset_of_the_price(run, published, factor, offset):
    grants, _ = run(published=published)
    assert np.abs(grants[..., 0] - DEMAND[SPLIT:]).max() > 5
    np.testing.assert_allclose(run(factor * PRICES + offset, published=published)[0], grants, atol=0.01)


@pytest.mark.parametrize(("published", "known_from"), [(None, 24), ("13:00", 13)])
def test_a_price_changes_decisions_only_once_it_is_known(run, published, known_from):
    cheaper_tomorrow = PRICES - 4.0 * (np.arange(STEPS) >= SPLIT + 24)
    before, after = (run(prices, published=published)[0] for prices in (PRICES, cheaper_tomorrow))
    assert np.flatnonzero((before != after).any(axis=(1, 2)))[0] == known_from


@pytest.mark.parametrize("whole_units", [[], ["cpu"]])
def test_a_long_spike_drops_no_work(run, whole_units):
    prices = PRICES.copy()
    prices[SPLIT + 5 : SPLIT + 20] = 1e9
    assert run(prices, whole_units=whole_units)[1].sum() < 1e-3


@pytest.mark.parametrize(
    "settings",
    [
        {"prices": np.full(STEPS, 0.1)},
        {"prices": np.full(STEPS, 0.1), "published": "always"},
        {"holding_cost": 5.0},
    ],
)
def test_work_runs_at_once_if_waiting_gains_nothing(run, settings):
    np.testing.assert_allclose(run(**settings)[0][..., 0], DEMAND[SPLIT:], atol=1e-4)


@pytest.mark.parametrize("step", ["1h", "10min", "3h"])
def test_work_waits_for_the_cheapest_published_step(run, step):
    demand = np.zeros((16, 3, 2))
    demand[4, 1:] = 6.0
    prices = [5, 5, 5, 5, 5, 4, 3, 4, 5, 5, -1, -2, 5, 5, 5, 5]
    grants, _ = run(prices, demand, "always", split=4, step=step)
    np.testing.assert_allclose([grants[2, 1], grants[7, 2]], 6.0, atol=1e-4)


def test_rounding_requests_no_extra_whole_unit(run):
    falling = -np.arange(30.0)
    grants, _ = run(falling, DEMAND[:30], "always", split=1, whole_units=["cpu"])
    assert grants[3:16, 1, 0].tolist() == DEMAND[1:14, 1].tolist()


def test_without_history_work_runs_at_once_at_first_and_is_never_late(run):
    grants, late = run(PRICES[:30], DEMAND[:30], split=1)
    np.testing.assert_allclose(grants[0, :, 0], DEMAND[1], atol=1e-4)
    assert late.sum() < 1e-3


def test_the_least_valuable_work_is_late_in_an_overload(run):
    _, late = run(PRICES[:4], np.full((4, 3), 12.0), split=2, patience=1, weights=[3.0, 1.0, 2.0])
    np.testing.assert_allclose(late[0, :, 0], [0, 6, 0], atol=1e-4)


@pytest.mark.parametrize(
    "constraints",
    [
        {"num_groups": 3},
        {"agent_limits": {"cpu": 9}},
        {"groups": [{"name": "g", "agents": ["agent_2"], "limits": {"cpu": 9}}]},
    ],
)
def test_work_moves_to_cheap_hours_within_further_limits(run, constraints):
    grants, late = run(constraints=constraints)
    assert late.sum() < 1e-3
    assert np.average(PRICES[SPLIT:], weights=grants[:, 2, 0]) < PRICES[SPLIT:].mean() - 0.3


def test_a_missing_price_is_bridged_for_two_hours_and_then_defers_nothing(tmp_path):
    config = forecast_problem(tmp_path)
    env = held_out_env(config)
    network = new_agents(config).actors[0].torso
    timeline = Timeline(env.dynamics, 1)
    timeline.observe(env.state)
    expects_a_fall = []
    for _ in range(3):
        timeline.add(replace(env.state.draw, price_known=False), env.state.pending)
        forecast = network.prices(timeline.series())
        expects_a_fall.append((forecast.change - forecast.error).min() < 0)
    assert expects_a_fall == [True, True, False]


def test_the_bias_of_a_published_forecast_is_removed(tmp_path):
    config = forecast_problem(tmp_path, published="13:00")
    env = held_out_env(config)
    timeline = Timeline(env.dynamics, 1)
    timeline.observe(env.state)
    exact = timeline.series()
    biased = replace(exact, published=exact.published + 7.0, error=exact.error - 7.0)
    change = new_agents(config).actors[0].torso.prices(biased).change[0, 0, 0]
    np.testing.assert_allclose(change[:23], PRICES[SPLIT + 1 : SPLIT + 24] - PRICES[SPLIT], atol=1e-9)


def test_grants_do_not_depend_on_the_unit_of_the_resource(run):
    in_bytes, _ = run(demand=1e12 * DEMAND, resource_limits={"cpu": 3e13})
    np.testing.assert_allclose(in_bytes.sum(axis=1) / 1e12, run()[0].sum(axis=1), atol=0.01)


def test_work_that_the_cheapest_step_cannot_take_runs_in_the_second_cheapest(run):
    demand = np.array([[0.0], [10.0], [0.0], [0.0], [0.0]])
    limits = {"resource_limits": {"cpu": 100}, "constraints": {"agent_limits": {"cpu": 5}}}
    grants, _ = run([9, 2, 9, 1, 9], demand, "always", split=1, patience=4, **limits)
    np.testing.assert_allclose(grants.ravel(), [5, 0, 5, 0], atol=0.16)  # the planner's reserve is 0.15


def test_observations_have_one_size_for_all_deadlines(tmp_path):
    short, long = (held_out_env(forecast_problem(tmp_path, patience=steps)) for steps in (2, 200))
    assert short.observations.shape == long.observations.shape


@pytest.mark.slow
@pytest.mark.parametrize("pending", [1.0, 3.0, 10.0])
def test_planner_starts_on_a_plant_where_all_steps_tie(tmp_path, pending):
    config = forecast_problem(tmp_path, demand=DEMAND[:, :2], patience=6)
    planner = make_heuristic("receding_horizon", config)
    env = Service(config.environment, pending=pending, price=[5.0]).env
    planner.begin(env)
    np.testing.assert_allclose(planner.requests(env), env.state.pending)


def test_absurd_past_prices_count_as_gaps(tmp_path):
    config = forecast_problem(tmp_path)
    network = new_agents(config).actors[0].torso
    series = network.view(held_out_env(config).observations).series
    forecasts = []
    for reading in (np.nan, -1e9, 1e9):
        series.price[..., -100::19] = reading
        forecasts.append(network.prices(series).change)
    np.testing.assert_array_equal(forecasts[1:], [forecasts[0]] * 2)


def test_the_usual_load_of_a_silent_agent_counts_as_urgent_work(tmp_path):
    demand = np.array([[93.0, 0.0], [93.0, 10.0], *[[93.0, 0.0]] * 3])
    settings = {"patience": {"agent_0": 1, "agent_1": 4}, "resource_limits": {"cpu": 100}}
    config = forecast_problem(tmp_path, [9, 2, 9, 1, 9], demand, "always", split=1, **settings)
    network = new_agents(config).actors[0].torso
    alone = network.view(held_out_env(config).observations[:, 1:])
    bids = network.bid(alone, network.announce(alone))
    assert bids.max() == pytest.approx(0.3, abs=1e-4)  # the cheapest step has room for 100 - 93 of 10 units


@pytest.mark.parametrize(("gain", "loss", "amount"), [(2.0, 0.05, 0.0), (2.0, 2.0, 4.0), (0.05, 2.0, 8.0)])
def test_hedge_is_the_newsvendor_quantile_of_the_cheap_capacity(gain, loss, amount):
    room = [[cheap, 99.0] for cheap in (10.0, 8.0, 6.0, 4.0, 2.0)]
    cost = np.tile([-gain, loss], (len(PRICE_SCENARIOS), 1))
    no_arrivals = np.zeros((len(PRICE_SCENARIOS), 2, 2))
    assert hedged_amount(np.array([0.0, 0.0, 10.0]), no_arrivals, np.array(room), cost) == amount


def first_bid(folder, prices, urgent, patience):
    """Return how much of 10 new units an agent requests, in a pool of 100 with this ``urgent`` demand."""
    demand = np.column_stack([urgent, 10.0 * (np.arange(STEPS) == SPLIT)])
    settings = {"patience": {"agent_0": 1, "agent_1": patience}, "resource_limits": {"cpu": 100}}
    config = forecast_problem(folder, prices, demand, "always", **settings)
    network = new_agents(config).actors[0].torso
    view = network.view(held_out_env(config).observations)
    return 10.0 * network.bid(view, network.announce(view))[0, 1].max()


def test_a_small_gain_is_given_up_only_if_another_agents_demand_varies(tmp_path):
    prices = PRICES.copy()
    prices[SPLIT : SPLIT + 4] = [5.0, 9.0, 9.0, 4.95]
    swings = np.pad(np.repeat([9.0, -9.0] * 2, 24), (25, STEPS - 121))
    assert first_bid(tmp_path, prices, np.full(STEPS, 89.0), 4) == 0.0
    assert first_bid(tmp_path, prices, 89.0 + swings, 4) > 2.0


def test_a_deadline_does_not_rely_on_the_reserve(tmp_path):
    falling = -np.arange(float(STEPS))
    assert first_bid(tmp_path, falling, np.full(STEPS, 90.0), 2) == pytest.approx(3.0, abs=1e-3)


def test_the_forecast_of_arrivals_keeps_a_daily_cycle_and_flattens_noise():
    cycle = 10.0 + 5.0 * (np.arange(24) < 8)
    noise = np.random.default_rng(0).normal(0.0, 1.0, (1, 50, 1, 15 * 24))
    noise[..., -1] = 0.0
    forecast = ArrivalForecaster()
    np.testing.assert_allclose(forecast(np.tile(cycle, 15) + noise).mean(axis=1)[0, 0, :24], cycle, atol=0.2)
    assert forecast(10.0 + noise).std(axis=-1).mean() < 0.3 / np.sqrt(15)


@pytest.mark.parametrize(("published", "hours"), [(None, 48), ("13:00", 72)])
def test_published_prices_extend_the_horizon_by_a_day(tmp_path, published, hours):
    assert held_out_env(forecast_problem(tmp_path, published=published)).dynamics.horizon == hours


def test_work_does_not_wait_for_hours_that_urgent_work_of_another_pool_fills(run):
    hours = np.arange(STEPS) % 24
    demand = np.column_stack([29.0 * ((hours >= 12) & (hours < 20)), 12.0 * (hours < 8)])
    groups = [{"name": "g", "agents": ["agent_1"], "limits": {"cpu": 1000}}]
    settings = {"resource_limits": {"cpu": 30}, "constraints": {"groups": groups}}
    _, late = run(
        -np.arange(float(STEPS)), demand, "always", patience={"agent_0": 1, "agent_1": 12}, **settings
    )
    assert late.sum() < 1e-3
