"""Training and online learning of agents that bid from forecasts, in one process and as Ray actors."""

import numpy as np
import pytest

from camac_dra.coordination.agreement import Channel
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime.broadcast_exchange import BROADCASTS, BroadcastExchange
from camac_dra.deployment.runtime.decision import DecisionInputs
from camac_dra.deployment.runtime.deploy import Request, deploy
from camac_dra.deployment.runtime.deployment import Options
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.experiment import Experiment
from camac_dra.training.online.learner import OnlineSettings
from camac_dra.training.online_learning import LearningPolicy, make_online_learner
from camac_dra.training.starting_weights import with_starting_weights
from tests.forecasting import forecast_problem, held_out_env, new_agents, play

# The starting weights have never seen a cycle of five hours.
CYCLE = np.sin(2 * np.pi * np.arange(500) / 5)
SPLIT = 460


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    demand = np.random.default_rng(0).uniform(2, 8, (500, 3))
    return forecast_problem(tmp_path_factory.mktemp("cycle"), CYCLE, demand, split=SPLIT)


@pytest.fixture(scope="module")
def checkpoint(config, tmp_path_factory):
    config = config.with_value("training.output_dir", str(tmp_path_factory.mktemp("run")))
    config = config.with_value("training.num_episodes", 6).with_value("training.policies", "per_agent")
    with Experiment.start(config) as experiment:
        experiment.train()
        return experiment.best_checkpoint()


def price_error(network, observations):
    change = network.prices(network.view(observations).series).change[0, -1, 0, :12]
    return np.abs(CYCLE[SPLIT] + change - CYCLE[SPLIT + 1 : SPLIT + 13]).mean()


def updated(config, agents=(0, 1, 2), rate=1e-4, times=1):
    learner = make_online_learner(new_agents(config), agents, OnlineSettings(24, rate, 0))
    learner.observe(held_out_env(config).observations[0, list(agents)])
    return learner, [learner.update() for _ in range(times)]


@pytest.mark.slow
def test_training_improves_the_price_forecast(config, checkpoint):
    trained = load_policy(checkpoint)
    observations = held_out_env(config).observations
    before, after = (
        price_error(p.actors[0].torso, observations) for p in (with_starting_weights(trained), trained)
    )
    assert after < 0.7 * before


def test_learning_in_place_improves_the_forecasts(config):
    observations = held_out_env(config).observations
    untrained = new_agents(config).actors[0].torso
    learner, updates = updated(config, times=6)
    assert price_error(learner.acting, observations) < 0.7 * price_error(untrained, observations)
    assert (updates[-1].loss[1:] < updates[0].loss[1:]).all()
    regression = learner.acting.arrivals.regression
    assert (regression.coefficients[:, 0, 0] < regression.prior[:, 0, 0] - 0.03).all(), (
        "noise does not persist"
    )


@pytest.mark.parametrize("agents", [(0,), (0, 1, 2)])
def test_an_agent_that_cannot_wait_learns_only_its_arrivals(config, agents):
    before = updated(config, agents, times=0)[0].get_state()
    learner, (update,) = updated(config, agents)
    changed = {name for name, rows in learner.get_state().items() if (rows[0] != before[name][0]).any()}
    assert {name.split(".")[1] for name in changed} == {"arrivals"}
    assert (update.skipped, update.accepted.tolist()) == (1, [agent > 0 for agent in agents])


@pytest.mark.slow
def test_agents_with_different_forecasters_each_update_their_own(config):
    states = [updated(config, [agent], times=agent)[0].get_state() for agent in (1, 2)]
    together, _ = updated(config, [1, 2], times=0)
    together.set_state({name: np.concatenate([state[name] for state in states]) for name in states[0]})
    alone = [updated(config, [agent], times=agent + 1)[1][-1].loss[0] for agent in (1, 2)]
    assert alone[0] != pytest.approx(alone[1], rel=1e-4)
    np.testing.assert_allclose(together.update().loss, alone, rtol=1e-5)


@pytest.mark.parametrize("rate", [1.0, 1e30])
def test_a_step_that_raises_the_loss_is_undone(config, rate):
    _, (first, second) = updated(config, rate=rate, times=2)
    assert not first.accepted.any()
    np.testing.assert_array_equal(first.loss, second.loss)


def test_an_agent_learns_the_same_alone_and_resumes_from_its_state(config):
    together = updated(config, times=2)[0].get_state()
    alone, _ = updated(config, [1], times=0)
    alone.set_state({name: rows[[1]] for name, rows in updated(config)[0].get_state().items()})
    alone.update()
    for name, rows in alone.get_state().items():
        np.testing.assert_allclose(rows, together[name][[1]], rtol=1e-4, atol=1e-5, err_msg=name)


@pytest.mark.parametrize(
    ("payload", "gone", "heard"),
    [
        (np.ones((1, 1, 1, 2)), "", 2),
        (np.ones((1, 1, 1, 2)), "b", 1),
        (np.full((1, 1, 1, 2), np.nan), "", 1),
        ("text", "", 1),
    ],
)
def test_only_valid_forecasts_of_live_processes_are_heard(config, payload, gone, heard):
    inputs = DecisionInputs(SimulatedPlant(config.environment, 0).observe(), 1.0, frozenset(gone))
    with MessageBus(backend="local") as bus:
        ours, theirs = (Channel([agent], {"a": "a", "b": "b"}, BROADCASTS, bus) for agent in (0, 1))
        theirs.tell(0, {BROADCASTS: payload})
        announcements, _ = BroadcastExchange(ours).run(np.zeros((1, 1, 1, 2)), inputs, ours.clock() + 5.0)
    assert announcements.messages.shape[1] == heard


def test_ray_actors_decide_and_learn_like_the_simulation(ray_cluster, config, checkpoint, tmp_path):
    request = Request(checkpoint, options=Options(agents_per_actor=2), log_dir=tmp_path, learn=True)
    deployed = deploy(config.with_value("coordination.message_timeout", 60.0), request)
    simulated = LearningPolicy(load_policy(checkpoint))
    np.testing.assert_allclose(deployed.grants, play(simulated, config)[0], atol=0.01)
    saved = load_policy(tmp_path / "learned").actors[2].torso.state_dict()
    for name, rows in simulated.learner.acting.state_dict().items():
        np.testing.assert_allclose(saved[name][0], rows[2], rtol=1e-4, atol=1e-4, err_msg=name)
