"""The strongest local rules: their requests, and their lead under other than the shipped settings."""

from dataclasses import replace

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment.scenarios.best_response import congestion_toll, damped_choice
from camac_dra.models.heuristics import HEURISTICS, heuristics_of, make_heuristic
from camac_dra.training.evaluation.episodes import evaluate
from tests.environment.problems import problem
from tests.models.test_heuristics import reset_env

SMALL_CITY = {"num_agents": 80, "num_resources": 12, "max_episode_length": 40}


def requests_of(name, pending, price=0.0, **settings):
    """Return the first requests of four agents that share 40 units."""
    rule = HEURISTICS[name]()
    env = reset_env(rule, problem(num_resources=1, resource_limits={"cpu": 40.0}, **settings), 1)
    env.state.pending = np.array(pending, float).reshape(1, 4, 1)
    env.state.offer = replace(env.state.offer, most=env.state.pending)
    env.state.price = np.full((1, 1, 1), price)
    return rule.requests(env).ravel().tolist()


def test_proportional_requests_fill_the_capacity():
    assert requests_of("proportional", [40, 20, 20, 0]) == pytest.approx([20, 10, 10, 0])
    assert requests_of("proportional", [4, 2, 2, 0]) == pytest.approx([4, 2, 2, 0])


def test_proportional_stays_within_an_agents_own_group():
    requests = requests_of("proportional", [40, 20, 5, 0], constraints={"num_groups": 4})
    assert requests == pytest.approx([10, 10, 5, 0])


def test_proportional_knows_only_what_neighbours_have_sent():
    on_a_ring = requests_of("proportional", [20, 20, 100, 20], topology="ring")
    assert on_a_ring == pytest.approx([10, 4, 25, 4])
    assert requests_of("proportional", [20] * 4, message_delay=1.0) == pytest.approx([20] * 4)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"action_size": 4}, [20, 10, 10, 0]),
        ({"action_size": 4, "action_type": "multi_discrete"}, [20, 10, 10, 0]),
        ({"action_type": "continuous"}, [18, 12, 8, 2]),
        ({"price": 1.9}, [0, 0, 0, 0]),
    ],
)
def test_nearest_level_rounds_its_share_and_avoids_high_prices(settings, expected):
    assert requests_of("nearest_level", [90, 60, 40, 10], weights=[1.0] * 4, **settings) == pytest.approx(
        expected
    )


def test_toll_is_the_overloading_share_of_ones_load():
    tolls = congestion_toll(np.array([0.5, 1.1, 2.0, 2.0]), np.array([0.4, 0.4, 0.4, 0.0]), softness=1e-3)
    assert tolls == pytest.approx([0.0, 0.25, 1.0, 0.0])


def test_agent_switches_only_for_enough_gain_or_without_a_current_choice():
    is_current = np.array([[[True, False], [True, False], [False, False]]])
    values = np.tile([1.0, 1.5], (1, 3, 1))
    assert damped_choice(values, is_current, np.array([[0.4, 0.6, 9.0]])).tolist() == [[1, 0, 1]]


@pytest.mark.parametrize("scenario", ["edge", "iot"])
def test_rules_that_choose_a_resource_need_no_discrete_actions(scenario):
    def scores(action_type):
        environment = {"environment.action_type": action_type, "environment.max_episode_length": 5}
        config = build_config(scenario, {**environment, "model": {"type": "actor_critic"}})
        rules = heuristics_of(config.environment).values()
        return [evaluate(rule(), config, 1, 7).efficiency[0] for rule in rules]

    assert scores("multi_discrete") == scores("discrete")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scenario", "rule", "rivals", "settings"),
    [
        ("edge", "best_response", "least_loaded", SMALL_CITY),
        ("edge", "best_response", "least_loaded", SMALL_CITY | {"action_size": 3, "contention": 2.0}),
        ("edge", "best_response", "least_loaded nearest", SMALL_CITY | {"dynamics.options.upload_cost": 1.5}),
        ("iot", "best_response", "round_robin", {}),
        ("iot", "best_response", "round_robin", {"num_agents": 50, "num_resources": 16, "action_size": 33}),
        ("iot", "best_response", "round_robin", {"num_agents": 60}),
        ("iot", "best_response", "round_robin best_channel", {"dynamics.options.load": 1.3}),
        ("cloud", "fgd_cores", "fgd", {}),
        ("cloud", "fgd_levels", "best_fit", {"action_size": 25}),
        ("cloud", "fgd_levels", "best_fit", {"action_type": "share"}),
        ("default", "nearest_level", "price", {}),
        ("default", "proportional", "price", {"num_agents": 40, "observation_type": "graph"}),
    ],
)
def test_expert_rule_beats_the_standard_ones(scenario, rule, rivals, settings):
    config = build_config(scenario, {f"environment.{name}": value for name, value in settings.items()})
    episodes = 60 if scenario == "cloud" else 4
    own, *others = (
        evaluate(make_heuristic(name, config), config.held_out(), episodes, 7).efficiency.mean()
        for name in (rule, *rivals.split())
    )
    assert own > max(others)
