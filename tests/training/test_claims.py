"""Conflict resolvers in a user's simulator, from its settings to the table, TensorBoard and the log."""

import json
import random
from argparse import ArgumentParser
from contextlib import closing

import numpy as np
import pandas as pd
import pytest
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

import camac_dra
from camac_dra.config.command_line import parse_arguments
from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.config.schema.yaml_format import parse_yaml
from camac_dra.config.validation import dumped
from camac_dra.deployment.runtime.deploy import Request, deploy
from camac_dra.deployment.runtime.loop import Options
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.environment.third_party.conflicts import _weights, conflict_metrics
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.episode_means import mean_episode_metrics
from camac_dra.training.evaluation.third_party.comparison import run_baseline
from camac_dra.utils.errors import CapabilityError, CheckpointError, ConfigurationError
from examples import junction_team
from examples.junction import BRAKE, DRIVE
from tests.environment.chargers import CHARGERS, CLAIMS, Chargers, Crowding, LastFirst, crowd

SECTION = {"factory": CHARGERS, "max_episode_length": 4, "claims": CLAIMS, "metrics": {"clashes": "sum"}}


def make_config(**settings):
    return build_config({"environment": SECTION}, {f"environment.{key}": v for key, v in settings.items()})


def make_env(num_envs=1, **settings):
    env = ThirdPartyFactory.of(make_config(**settings).environment)(num_envs, 0)
    env.reset()
    return env


def applied(actions, **settings):
    env = make_env(**settings)
    env.step(np.array([actions]))
    return env.envs[0].applied[-1]


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"mechanism": "first_come"}, [1, 0, 0]),
        ({"mechanism": "first_come", "factory_options": {"reverse": True}}, [0, 0, 1]),
        ({"mechanism": "first_come", "resource_limits": {"charger_1": 2}}, [1, 1, 0]),
        ({"mechanism": "priority", "weights": {"car_1": 2}}, [0, 1, 0]),
        ({"mechanism": "priority", "weights": [1, 2, 3]}, [0, 0, 1]),
        ({"mechanism": LastFirst}, [0, 0, 1]),
        ({"mechanism": "tests.environment.chargers.LastFirst"}, [0, 0, 1]),
        ({"mechanism": lambda requests, capacity, groups: requests * [[0], [1], [0]]}, [0, 1, 0]),
        ({"mechanism": "first_come", "yield_action": 2, "resource_limits": {"charger_2": 2}}, [1, 2, 2]),
    ],
)
def test_the_simulator_gets_the_settled_actions(settings, expected):
    assert applied([1, 1, 1], **settings) == expected


def test_the_default_action_follows_the_mask():
    options = {"masked": 0, "chargers": 3}
    assert applied([2, 2, 3], mechanism="first_come", factory_options=options) == [2, 1, 3]


def test_the_built_in_problems_limits_do_not_apply():
    assert sum(applied([1, 1, 1], claims=lambda env, agent, action: {"cpu": action})) == 1


def test_resources_of_any_kind_are_named_by_their_text():
    settings = {
        "claims": lambda env, agent, action: {(np.int64(7), 1): action},
        "resource_limits": {"(7, 1)": 2},
    }
    assert sum(applied([1, 1, 1], **settings)) == 2


@pytest.mark.parametrize(
    ("resource", "key"),
    [
        ((1, 2), (np.int64(1), np.int64(2))),
        ((1, 2), "(np.int64(1), np.int64(2))"),  # as release 0.6.0 stored it
        ((1, 2), "(1,2)"),
        (np.float64(2), 2),
        (frozenset([0, 8]), frozenset([8, 0])),
    ],
)
def test_a_stored_limit_applies_however_its_key_was_spelled(resource, key, caplog):
    stored = parse_yaml(as_yaml(make_config(resource_limits={key: 2})), "")["environment"]["resource_limits"]
    env = make_env(claims=lambda env, agent, action: {resource: action}, resource_limits=stored)
    for _ in range(4):
        result = env.step(np.ones((1, 3), int))
    assert result.episodes[0]["gave_way"] == pytest.approx(1 / 3)
    assert not caplog.text


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["--environment.resource_limits.(0.5,1)", "2"], {"(0.5,1)": 2}),
        (["--environment.resource_limits.Machine.SAW", "2"], {"Machine.SAW": 2}),
        (["--environment.resource_limits", "{(1, 1): 2, (1, (2, a)): 3}"], {"(1, 1)": 2, "(1, (2, a))": 3}),
        (["--environment.resource_limits", "{!tuple [1, 1]: 2}"], {"(1, 1)": 2}),
        (["--environment.resource_limits", "{}"], {}),
    ],
)
def test_limits_on_the_command_line(words, expected):
    _, overrides = parse_arguments(ArgumentParser(), words)
    assert build_config({"environment": SECTION}, overrides).environment.resource_limits == expected


@pytest.mark.parametrize("section", [SECTION, {"factory": CHARGERS, "max_episode_length": 4}, {}])
def test_limits_may_be_empty(section, caplog):
    config = build_config({"environment": {**section, "resource_limits": {}}})
    assert build_config(parse_yaml(as_yaml(config), "")) == config
    assert not caplog.text
    if not section:
        assert config.environment.capacities == {f"resource_{number}": 1000 for number in range(5)}


def test_a_key_that_other_processes_cannot_know_is_refused():
    with pytest.raises(
        ConfigurationError, match=r"environment\.resource_limits: the key <object .* __repr__"
    ):
        make_config(resource_limits={object(): 2})


def test_weights_find_agents_whose_ids_are_numpy_cells():
    cells = [tuple(cell) for cell in np.argwhere(np.eye(3))]
    for key in (cells[1], (1, 1), "(1,1)", str(cells[1])):
        assert _weights(make_config(weights={key: 2}).environment.weights, cells).tolist() == [1, 2, 1]


def test_a_function_that_ignores_the_action_still_has_a_winner():
    assert sum(applied([1, 1, 1], claims=lambda env, agent, action: {"x": 1}, yield_action=0)) == 1


def test_an_agent_keeps_what_all_its_actions_claim():
    def cells(env, agent, action):  # action 1 moves into the next car's cell; the others stay
        return {int(agent[-1]) + (action == 1): 1}

    assert applied([1, 2, 0], claims=cells, mechanism="first_come", yield_action=0) == [0, 2, 0]


def test_a_limit_on_the_command_line_brings_no_others_along():
    config = build_config({"environment": SECTION}, {"environment.resource_limits.charger_1": 2})
    assert config.environment.resource_limits == {"charger_1": 2}


def test_limits_that_equal_the_built_in_ones_apply():
    limits = build_config().environment.resource_limits
    assert applied([1, 1, 1], claims=lambda env, agent, action: {"cpu": 300}, resource_limits=limits) == [
        1,
        1,
        1,
    ]


@pytest.mark.parametrize(("name", "warns"), [("chrger_1", True), ("charger_2", False), ("chair_1", False)])
def test_a_misspelt_limit_is_named(name, warns, caplog):
    env = make_env(resource_limits={name: 2})
    for _ in range(4):
        env.step(np.ones((1, 3), int))
    assert ("Did you mean 'charger_N'" in caplog.text) == warns


def test_a_claim_above_the_default_capacity_is_named(caplog):
    assert applied([1, 0, 0], claims=lambda env, agent, action: {"feeder": 11 * action}) == [0, 0, 0]
    assert "does not name 'feeder', so its capacity is 1" in caplog.text


def test_keys_may_be_the_simulators_own():
    problem = make_config(resource_limits={(0, 1): 3, 2: 4}, weights={5: 2}).environment
    assert (problem.resource_limits, problem.weights) == ({"(0, 1)": 3, "2": 4}, {"5": 2})


def test_a_resolver_that_draws_from_a_global_generator_repeats_in_evaluation():
    def drawing(requests, capacity, groups):
        return requests * (np.arange(3)[:, None] == random.randrange(3))

    factory = ThirdPartyFactory.of(make_config(mechanism=drawing).environment)
    first = run_baseline("crowd", crowd, factory, 3, 0).returns
    random.random()
    assert (run_baseline("crowd", crowd, factory, 3, 0).returns == first).all()


def test_a_baseline_must_name_every_action():
    with pytest.raises(ConfigurationError, match="needs every agent's action, but 'car_1' has none"):
        make_env().step_own([{"car_0": 1, "car_2": 1}])


def test_a_turn_based_game_is_refused():
    with pytest.raises(ConfigurationError, match="claims: needs agents that act in the same step"):
        make_env(factory="pettingzoo.classic.tictactoe_v3.env", metrics={})


def test_the_alias_sets_the_resolver():
    config = build_config({"environment": SECTION, "coordination": {"conflict_resolver": "priority"}})
    assert config.for_training().environment.mechanism == "priority"


def test_settings_survive_being_stored():
    config = make_config(mechanism="priority", weights={"car_1": 2}, resource_limits={"a": 2}, yield_action=0)
    assert build_config(dumped(config)).environment == config.environment


def test_an_episodes_metrics_count_conflicts_and_those_that_gave_way():
    env = make_env(mechanism="first_come")
    for actions in ([1, 1, 0], [1, 2, 0], [0, 1, 0], [2, 2, 0]):
        episodes = env.step(np.array([actions])).episodes
    expected = {"conflict_rate": 2 / 5, "gave_way": 2 / 7, "gave_way/car_0": 0.0, "gave_way/car_1": 0.5}
    assert episodes[0] == episodes[0] | expected
    assert episodes[0]["jain"] == pytest.approx(1.5**2 / (2 * 1.25))
    assert "gave_way/car_2" not in episodes[0]


def test_rates_over_several_episodes_are_ratios_of_totals():
    env = make_env(3, mechanism="first_come")
    busy, quiet, idle = [1, 1, 0], [0, 1, 0], [0, 0, 0]
    for second in (quiet, idle, idle, idle):
        episodes = env.step(np.array([busy, second, idle])).episodes
    means = mean_episode_metrics(episodes)
    expected = {"conflict_rate": 4 / 5, "gave_way": 4 / 9, "gave_way/car_0": 0.0, "gave_way/car_1": 4 / 5}
    assert conflict_metrics(means) == pytest.approx(expected | {"jain": 1.2**2 / (2 * 1.04)})
    assert conflict_metrics(mean_episode_metrics(episodes[2:])) == {
        "conflict_rate": 0,
        "jain": 1,
        "gave_way": 0,
    }


def test_a_restored_episode_repeats_its_lotteries():
    env, restored = make_env(2), make_env(2)
    for _ in range(3):
        env.step(np.ones((2, 3), int))
    restored.set_state(env.get_state())
    history = [each.applied for each in env.envs]
    assert [each.applied for each in restored.envs] == history
    assert history[0] != history[1]


@pytest.mark.slow
def test_a_simulator_in_its_own_process_is_settled_alike():
    results = []
    for own_process in (False, True):
        with closing(make_env(own_process=own_process, mechanism=LastFirst)) as env:
            results.append(([env.step(np.ones((1, 3), int)).episodes for _ in range(4)], env.yielded))
    assert results[0] == results[1]
    assert results[1][1] == {0: 0, 1: 0}


def test_agents_learn_from_the_actions_that_they_chose():
    config = make_config(mechanism="first_come", factory_options={"cars": 6})
    algorithm = make_algorithm(config.with_value("training.total_envs", 1))
    (fragment,) = algorithm._rollout.sample()
    taken = np.array(algorithm._rollout.env_runner.env.envs[0].applied[-len(fragment.actions) :])
    chosen = fragment.actions[:, 0]
    assert ((chosen == taken) | (taken == 0)).all()
    assert (chosen != taken).any()


def test_cars_that_claim_their_cells_crash_only_where_they_enter():
    settings = {"environment.claims": junction_team.claims, "environment.yield_action": BRAKE}
    factory = ThirdPartyFactory.of(build_config("examples/junction.yaml", settings).environment)

    def reckless(env, observations):
        cells = [car.cell_after(0) for car in env.cars.values() if car.progress]
        assert len(set(cells)) == len(cells)
        return dict.fromkeys(observations, DRIVE)

    results = run_baseline("reckless", reckless, factory, 10, 0)
    assert results.conflict_means["gave_way"] > 0
    assert results.metrics["passed"].mean() > 14


@pytest.mark.parametrize(
    "settings",
    [{"mechanism": "priority"}, {"weights": [1]}, {"resource_limits": {"x": 2}}, {"yield_action": 0}],
)
def test_a_resolver_without_claims_is_refused(settings):
    with pytest.raises(
        ConfigurationError, match=rf"{next(iter(settings))}: .*no effect .*environment\.claims"
    ):
        make_config(claims=None, **settings)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"weights": [1, 2]}, "weights: must list a weight for each of the 3 agents"),
        ({"weights": {"car_9": 2}}, "weights: must list"),
        ({"weights": [1, 2, 3], "mechanism": "first_come"}, "weights: have no effect"),
        ({"yield_action": 3}, r"yield_action: the action of 'car_0' must be in Discrete\(3\)"),
        (
            {"yield_action": 0, "factory_options": {"masked": 0}},
            "must give way, but its action mask forbids 0",
        ),
        ({"factory_options": {"masked": 0}}, "yield_action: must be set .* 'charger_1', in step 1"),
        ({"claims": "tests.environment.chargers.missing"}, "claims: cannot import"),
        ({"claims": lambda env, agent, action: 1 / 0}, "ZeroDivisionError.* for 'car_0' .* in step 1 of"),
        *(
            ({"claims": lambda *_, claim=claim: claim}, "claims: must return a dict .* 'car_0' .* in step 1")
            for claim in ({"x": -1}, {"x": np.nan}, {"x": np.inf}, {"x": "1"}, {"x": np.ones(2)}, None, ["x"])
        ),
    ],
)
def test_faults_name_their_cause(settings, message):
    with pytest.raises(ConfigurationError, match=message):
        applied([1, 1, 1], **settings)


@pytest.mark.slow
@pytest.mark.parametrize("trainer", ["own", "rllib"])
def test_one_resolver_serves_training_evaluation_and_deployment(trainer, tmp_path, capsys):
    settings = {
        "environment.mechanism": LastFirst,
        "environment.baselines": [crowd],
        "training.trainer": trainer,
    }
    settings |= {"training.num_episodes": 16, "training.evaluation_episodes": 2, "training.report": False}
    run = camac_dra.train({"environment": SECTION}, settings | {"training.output_dir": str(tmp_path)})

    events = EventAccumulator(str(run.folder)).Reload()
    curves = {tag: [point.value for point in events.Scalars(tag)] for tag in events.Tags()["scalars"]}
    assert not any(curves["training/info/clashes"])
    assert min(curves["training/conflict_rate"] + curves["gave_way_by_agent/car_0"]) > 0
    assert 0 < max(curves["training/jain"]) < 1
    assert not any(curves["gave_way_by_agent/car_2"])

    rows = {row["name"]: row for row in json.loads((run.folder / "comparison.json").read_text())["rows"]}
    assert not any(row["metrics"]["clashes"]["estimate"] for row in rows.values())
    gave_way = {"car_0": 1.0, "car_1": 1.0, "car_2": 0.0}
    assert rows["crowd"]["gave_way_by_agent"] == gave_way
    assert [rows["crowd"][key] for key in ("conflict_rate", "jain", "gave_way")] == pytest.approx(
        [1, 1 / 3, 2 / 3]
    )
    assert "of the claims gave way" in capsys.readouterr().out

    with pytest.raises(CheckpointError, match=r"environment\.claims"):
        camac_dra.open_run(run.folder, {"environment.factory": CHARGERS})
    deployed = run.deploy(Crowding, plant=Chargers, log_dir=tmp_path / "log")
    assert "Starting the agents as Ray actors" in capsys.readouterr().err
    with pytest.raises(CapabilityError, match="--chaos: cannot be used with --policy"):
        deploy(run.config, Request(None, "crowd", options=Options(2)))
    log = pd.read_csv(tmp_path / "log" / "decisions.csv")
    assert log["action"].eq(1).all()
    assert log["applied"].tolist() == [0, 0, 1] * 4
    assert (
        "66.7 % of the claims gave way. The highest shares: car_0 (100 %), car_1 (100 %)" in deployed.text()
    )
