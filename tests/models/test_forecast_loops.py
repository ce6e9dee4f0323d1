"""The compiled loops of a forecast and its bids."""

import pickle
from dataclasses import replace
from unittest.mock import Mock

import numpy as np
import pytest

from camac_dra.environment.observations import forecast_table, timeline
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.forecasting import arrivals, bids, features, network, prices
from camac_dra.models.stacking import stack_networks
from camac_dra.utils.compilation import CompiledFunction
from camac_dra.utils.errors import ModelError
from tests.forecasting import forecast_problem, held_out_env, new_agents


def test_the_features_keep_the_order_and_scale_that_saved_weights_expect():
    hours = np.arange(360.0)
    window = np.sin(hours * np.pi / 12) + 0.5 * np.sin(hours * hours / 50) + hours / 300
    window[[100, 330, 340]] = np.nan, 30.0, np.nan
    expected = """
        0.1283 1.106 1.5698 2.1658 0.4412 0.1229 -0.14 -0.8943 -1.504 -0.4749 0.9213 1.2493
        -0.0857 0.0235 0.8482 1.416 0.5743 0.7126 0.9375 -0.4352 -0.2294 0.1181 -0.6951 0.3477
        1.4124 0.6771 0.6949 2.5331 -1.4208 -0.0341 0.1524 0.1976 1.0275
        0.4639 0.5395 0.7421 -3.5517 2.8909 0.4 0.8692 0.2083
    """
    values = features.Features.of(window[None]).values
    np.testing.assert_allclose(values[0, 4], np.array(expected.split(), float), atol=1e-4)


def test_the_moments_of_arrivals_leave_out_gaps():
    history = np.random.default_rng(0).random((2, 17 * 24))
    history[0, -30] = history[1] = np.nan
    daily_means = history[0].reshape(17, 24)[2:].mean(axis=1)
    expected = [[np.nanmean(history[0]), np.nanvar(daily_means)], [0.0, 0.0]]
    np.testing.assert_allclose(arrivals.arrival_moments(history), expected)


def test_a_short_history_of_arrivals_is_refused():
    with pytest.raises(ModelError, match="360 hours, got 48"):
        arrivals.ArrivalForecaster()(np.ones((1, 1, 1, 48)))


def test_each_agent_forecasts_with_its_own_regression():
    history = np.random.default_rng(0).random((2, 3, 2, 17 * 24))
    forecasters = [arrivals.ArrivalForecaster() for _ in range(3)]
    for agent, forecaster in enumerate(forecasters):
        forecaster.regression.coefficients += 0.1 * agent
    alone = [forecaster(history[:, [agent]]) for agent, forecaster in enumerate(forecasters)]
    np.testing.assert_array_equal(stack_networks(forecasters)(history), np.concatenate(alone, axis=1))


def test_each_agent_bids_by_its_own_pool_and_its_own_prices(tmp_path):
    agents = network.ForecastNetwork(1)
    observed = held_out_env(forecast_problem(tmp_path)).observations[:, [2] * 6]
    observed[0, :, forecast_table.Scalar.POOL] = [0, 1, 0, 1, 0, 0]
    view = agents.view(observed)
    view.scalars[0, :, 0, forecast_table.Scalar.POOL_CAPACITY] = [99, 0, 99, 0, 99, 99]
    view.scalars[..., forecast_table.Scalar.COMMON_CAPACITY] = 1e9
    forecast = agents.prices(view.series)
    change = np.reshape([-1, -1, -1, -1, 1, -1], (1, 6, 1, 1)) * np.ones_like(forecast.change)
    forecast = replace(forecast, change=change, error=0.0 * change)
    shares = bids.make_bids(view, forecast, agents.announce(view))[0, :, 0, 0]
    assert shares.tolist() == [0, 1, 0, 1, 1, 0]  # work waits for a lower price, if its pool has room then


@pytest.mark.slow
@pytest.mark.parametrize(("published", "num_envs"), [(None, 1), ("13:00", 3)])
def test_no_decision_or_update_has_to_compile(tmp_path, monkeypatch, published, num_envs):
    def signatures():
        return {loop.__qualname__ + loop.__module__: loop.dispatcher.signatures for loop in loops}

    modules = (arrivals, bids, features, prices, forecast_table, timeline)
    members = [value for module in modules for value in vars(module).values()]
    loops = [value for value in members if isinstance(value, CompiledFunction)]
    for loop in loops:
        monkeypatch.delitem(vars(loop), "dispatcher", raising=False)
    network.compile_loops.cache_clear()
    config = forecast_problem(tmp_path, published=published)
    agents = new_agents(config).actors[0].torso
    ready = signatures()
    observations = VectorEnvironment(config.environment.held_out(), num_envs).reset(0)
    observations.flags.writeable = False  # as Ray delivers arrays
    view = agents.view(observations)
    agents.bid(view, agents.announce(view))
    agents.prices(replace(view.series, error=view.series.price))  # as with a published forecast
    agents.learn(view.series, 1e-4)
    assert signatures() == ready


def test_a_network_that_arrives_in_another_process_compiles_there(monkeypatch):
    sent = pickle.dumps(network.ForecastNetwork(1))
    monkeypatch.setattr(network, "compile_loops", Mock())
    pickle.loads(sent)
    network.compile_loops.assert_called_once()


@pytest.mark.slow
@pytest.mark.parametrize("value", [-1e300, 0.0, 1.5, 1e300, np.nan])
def test_any_announced_patience_gives_valid_bids(tmp_path, value):
    agents = network.ForecastNetwork(1)
    view = agents.view(held_out_env(forecast_problem(tmp_path)).observations)
    heard = agents.announce(view)
    heard[:, 1, :, bids._PATIENCE] = value
    shares = agents.bid(view, heard)
    assert ((shares >= 0.0) & (shares <= 1.0)).all()


def test_a_stack_refuses_another_number_of_agents():
    stack = stack_networks([arrivals.ArrivalForecaster(), arrivals.ArrivalForecaster()])
    with pytest.raises(ModelError, match=r"2 forecasters .* got 3"):
        stack(np.ones((1, 3, 1, features.LOOKBACK)))


@pytest.mark.parametrize("part", [np.s_[0], np.s_[:, :0], np.s_[..., 1:]])
def test_observations_of_another_shape_are_refused(part):
    observations = np.ones((1, 2, forecast_table.observation_size(1)), np.float32)
    with pytest.raises(ModelError, match="environments, agents"):
        network.ForecastNetwork(1).view(observations[part])


def test_a_short_announcement_is_refused(tmp_path):
    agents = network.ForecastNetwork(1)
    view = agents.view(held_out_env(forecast_problem(tmp_path)).observations)
    with pytest.raises(ModelError, match="must have 52 values, got 5"):
        agents.bid(view, agents.announce(view)[..., :5])


@pytest.mark.slow
@pytest.mark.parametrize("start", [(-1, 48), (0, 0), (24, -1), (np.nan, 48), (24, np.inf)])
def test_an_observation_with_an_impossible_horizon_is_refused(tmp_path, start):
    config = forecast_problem(tmp_path)
    observations = held_out_env(config).observations
    observations[..., :2] = start
    with pytest.raises(ModelError, match="steps per day"):
        new_agents(config).actions(observations)
