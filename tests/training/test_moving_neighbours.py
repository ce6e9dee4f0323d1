"""Neighbours that a simulator names, lossy links, other team sizes, and the row without messages."""

import json
from contextlib import closing

import numpy as np
import pytest
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.config.requirements import estimate_training
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models import load_policy
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.run import main
from camac_dra.training.environments import check_training_setup, vector_factory
from camac_dra.training.evaluation.third_party.comparison import run_baseline, run_policy
from camac_dra.training.training_loop import Status
from camac_dra.utils.errors import CheckpointError, ConfigurationError, ModelError
from examples.junction import give_way
from tests.environment import drifters
from tests.environment.drifters import DRIFTERS, Drifters
from tests.training.small_runs import SignalAfter, assert_same_training, resume, train
from tests.training.test_third_party_training import third_party

HERE = drifters.__name__
LEARNS = {
    "model__learning_rate": 0.01,
    "model__gamma": 0.0,
    "model__attention_width": 16,
    "training__batch_size": 100,
    "training__num_episodes": 160,
    "training__evaluation_interval": None,
    "training__evaluation_episodes": 20,
}


def drifting(folder, options=None, **settings):
    usual = {"model__type": "communication", "environment__topology": "simulator"}
    usual |= {"environment__factory_options": options or {}, "environment__competitive": False}
    return third_party(folder, DRIFTERS, **usual | settings)


def heard_numbers(rows):
    """Return the numbers of the agents in the neighbours' rows (M, 4); None for an empty one."""
    return [int(row[1]) if row[-1] else None for row in rows]


# The rows


@pytest.mark.parametrize("own_process", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_agent_hears_the_listed_agents_in_order_unless_they_are_absent(tmp_path, own_process):
    settings = {"environment__max_neighbors": 3, "environment__own_process": own_process}
    with closing(vector_factory(drifting(tmp_path, {"degree": 4, "away": 0.3}, **settings))(1, 0)) as env:
        rows = env.reset(0)
        for _ in range(12):
            _, observations, infos = env.own_views()[0]
            for name, info in infos.items():
                expected = [int(other[1]) if other in observations else None for other in info["neighbors"]]
                assert heard_numbers(rows[0, int(name[1]), 1:]) == expected[:3]
            rows = env.step(np.zeros((1, 5), int)).observations


@pytest.mark.parametrize("delay", [0, 1])
def test_final_observation_has_the_neighbours_of_its_own_episode(tmp_path, delay):
    config = drifting(tmp_path, length=2, environment__message_delay=delay)
    longer = config.with_value("environment.max_episode_length", 3)
    with closing(vector_factory(config)(2, 0)) as env, closing(vector_factory(longer)(2, 0)) as reference:
        for each in (env, reference):
            each.reset(0)
        results = [[each.step(np.zeros((2, 5), int)) for each in (env, reference)] for _ in range(2)]
    ended, going_on = results[-1]
    np.testing.assert_array_equal(ended.final_observations, going_on.observations)
    assert set(ended.final_observations[:, :, 1, 2].ravel()) == {2 - delay}
    assert ended.observations[:, :, 1:].any() == (not delay)
    assert [episode["messages_per_decision"] for episode in ended.episodes] == [10, 10]


@pytest.mark.parametrize(
    ("listed", "expected"),
    [
        (["d4", "d2", "d2", "d0"], [2, 0, None, None]),
        ({"d3", "d0", "d1"}, [0, 1, 3, None]),
        (np.array(["d1"]), [1, None, None, None]),
        ((), [None] * 4),
    ],
)
def test_repeats_and_the_agent_itself_are_skipped(tmp_path, listed, expected):
    config = drifting(tmp_path).with_value("environment.factory_options", {"listed": listed})
    with closing(vector_factory(config)(1, 0)) as env:
        assert heard_numbers(env.reset(0)[0, 4, 1:]) == expected


def test_function_names_the_neighbours_of_a_simulator_without_infos(tmp_path):
    config = drifting(tmp_path, {"in_infos": False}, environment__topology=f"{HERE}.first_heard")
    with closing(vector_factory(config)(1, 0)) as env:
        rows = env.reset(0)[0]
        first = [int(names[0][1]) for names in env.envs[0].heard.values()]
    assert [heard_numbers(each[1:]) for each in rows] == [[other, None, None, None] for other in first]


def chain(tmp_path, listed):
    return drifting(tmp_path, {"listed": listed}, environment__factory=f"{HERE}.Chain")


@pytest.mark.parametrize(
    "listed", [[[], [0], [1, 0]], {"agent_0": [], "agent_1": ["agent_0"], "agent_2": ["agent_1", 0]}]
)
def test_tuple_environment_lists_each_agents_neighbours_in_one_info(tmp_path, listed):
    with closing(vector_factory(chain(tmp_path, listed))(1, 0)) as env:
        assert env.reset(0)[0, :, 1:].tolist() == [[[0, 0], [0, 0]], [[0, 1], [0, 0]], [[1, 1], [0, 1]]]


@pytest.mark.parametrize(
    "listed", [[1, 2, 0], np.eye(3, dtype=bool).tolist(), np.eye(3, dtype=int).tolist(), [[1]]]
)
def test_flat_list_and_adjacency_matrix_are_not_taken_for_ids(tmp_path, listed):
    with pytest.raises(
        ConfigurationError, match=r"must be a list of agent ids|\['neighbors'\]\[0\] is missing"
    ):
        check_training_setup(chain(tmp_path, listed))


@pytest.mark.parametrize(
    ("options", "settings", "message"),
    [
        (
            {"listed": ["d0", "d9"]},
            {"environment__max_neighbors": 1},
            "of 'd4' include 'd9', which is not one",
        ),
        ({"listed": [0]}, {}, "of 'd4' include 0, which is not one of the agents"),
        ({"listed": "d0"}, {}, "must be a list of agent ids, got 'd0'"),
        ({"listed": 3}, {}, "must be a list of agent ids, got 3"),
        ({"in_infos": False}, {}, r"infos\['d0'\]\['neighbors'\] is missing.* in reset\(\)"),
        ({"count": 40, "degree": 33}, {}, "33 neighbours, but the default limit is 32.*max_neighbors"),
        ({}, {"environment__topology": f"{HERE}.broken"}, r"raised AttributeError.*\(env, agent\)"),
        ({}, {"environment__topology": f"{HERE}.absent"}, "environment.topology: cannot import"),
        ({}, {"environment__topology_options": {"edges": [[0, 1]]}}, "edges: must be empty"),
    ],
)
def test_invalid_neighbours_are_refused_before_training(tmp_path, options, settings, message):
    with pytest.raises(ConfigurationError, match=message):
        check_training_setup(drifting(tmp_path, options, **settings))


def test_built_in_problem_cannot_name_neighbours():
    with pytest.raises(ConfigurationError, match=r"'simulator' needs environment\.factory"):
        build_config({"environment": {"topology": "simulator"}})


def test_inputs_and_memory_grow_with_the_links(tmp_path):
    small, large = (drifting(tmp_path, {"count": n}, environment__max_neighbors=4) for n in (20, 200))
    assert check_training_setup(large).observation_shape == (5, 4)
    assert estimate_training(large).memory < 10 * estimate_training(small).memory


# Training


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"environment__message_loss": 0.3, "environment__message_delay": 1},
        {"environment__message_loss": 0.3, "model__recurrent_size": 4},
        {"model__type": "gnn", "training__agent_ids": True},
    ],
)
def test_resumed_run_equals_an_uninterrupted_one(tmp_path, settings):
    settings = {
        "training__num_episodes": 12,
        "training__num_envs": 2,
        "training__fragment_length": 7,
        **settings,
    }
    _, whole = train(drifting(tmp_path / "whole", {"away": 0.2}, **settings))
    status, stopped = train(drifting(tmp_path / "stopped", {"away": 0.2}, **settings), SignalAfter(2))
    assert status is not Status.COMPLETE
    assert resume(stopped)[0] is Status.COMPLETE
    assert_same_training(whole, stopped)


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    folder = tmp_path_factory.mktemp("drifters")
    config = drifting(folder, {"degree": 1}, environment__max_neighbors=2, training__name="run", **LEARNS)
    (folder / "config.yaml").write_text(as_yaml(config))
    assert main(["--config", str(folder / "config.yaml"), "--quiet"]) == 0
    return folder / "run"


def evaluated(run, tmp_path, *options):
    """Return each row's share of correct answers."""
    file = tmp_path / "result.json"
    assert main(["evaluate", "--checkpoint", str(run), "--trust", "--json", str(file), *options]) == 0
    return {
        row["name"]: row["return_per_agent"]["estimate"] / 5 for row in json.loads(file.read_text())["rows"]
    }


@pytest.mark.slow
def test_comparison_says_that_talking_pays(run, tmp_path, capsys):
    shares = evaluated(run, tmp_path)
    assert shares["trained"] > 0.95 > 0.6 > shares["no_messages"]
    output = " ".join(capsys.readouterr().out.split())
    assert "Talking pays: the mean difference from the same agents without messages is 2." in output
    assert "in favour of no_messages" not in output
    assert "against no_messages" not in output
    assert "Talking pays" in (run / "report.html").read_text()
    assert {
        event.value for event in EventAccumulator(str(run)).Reload().Scalars("training/messages_per_decision")
    } == {5}


def no_messages(env, observations):
    return dict.fromkeys(env.agents, 0)


@pytest.mark.slow
def test_baseline_with_the_name_of_the_ablation_keeps_its_own_row(run, tmp_path):
    path = f"{__name__}.no_messages"
    assert {path, "no_messages"} < evaluated(run, tmp_path, "--environment.baselines", f"[{path}]").keys()


@pytest.mark.slow
def test_evaluation_loses_and_delays_messages(run, tmp_path, capsys):
    assert 0.7 < evaluated(run, tmp_path, "--environment.message_loss", "0.4")["trained"] < 0.9
    assert evaluated(run, tmp_path, "--environment.message_delay", "1")["trained"] < 0.6
    capsys.readouterr()
    deaf = evaluated(run, tmp_path, "--environment.message_loss", "1")
    assert deaf["trained"] == deaf["no_messages"]
    assert "no evidence that talking pays" in " ".join(capsys.readouterr().out.split())


@pytest.mark.slow
def test_shared_policy_is_evaluated_with_fewer_agents(run, tmp_path):
    assert evaluated(run, tmp_path, "--environment.factory_options.count", "2")["trained"] > 0.95


@pytest.mark.slow
def test_larger_team_is_deployed(run, tmp_path, ray_cluster):
    options = ["--environment.factory_options.count", "6", "--agents_per_actor", "3", "--log", str(tmp_path)]
    file = tmp_path / "summary.json"
    assert main(["deploy", "--checkpoint", str(run), "--trust", "--json", str(file), *options]) == 0
    summary = json.loads(file.read_text())
    assert summary["reward"] >= 0.9 * 6 * 5
    assert (summary["fallbacks"], summary["missed_messages"]) == ({}, 0)
    assert 0 < summary["learned_messages"] < 6


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings", [{"training__agent_ids": True}, {"model__type": "gnn", "training__policies": "per_agent"}]
)
def test_policy_that_knows_its_agents_is_refused_for_others(tmp_path, settings):
    config = drifting(tmp_path, training__num_episodes=8, **settings)
    with pytest.raises(CheckpointError, match=r"agents: 5 .* here 6 .*training\.agent_ids false"):
        load_policy_for(train(config)[1], config.environment.with_value("factory_options", {"count": 6}))


@pytest.mark.slow
def test_act_and_actions_need_the_senders_and_agree_with_evaluation(run):
    policy = load_policy(run)
    with closing(
        ThirdPartyFactory(DRIFTERS, {"away": 0.3}, 5, topology="simulator", max_neighbors=2)(1, 0)
    ) as env:
        env.reset(0)
        for _ in range(20):
            expected = policy.actions_in(env)
            batch = policy.actions(env.observations, present=env.present, senders=env.named_neighbours)
            np.testing.assert_array_equal(batch, expected)
            _, observations, infos = env.own_views()[0]
            for name, row in observations.items():
                action = policy.act(row, name, neighbours=observations, senders=infos[name]["neighbors"])
                assert action == expected[0, int(name[1])]
            env.step(expected)
    with pytest.raises(ModelError, match=r'senders=infos\[agent\]\["neighbors"\]'):
        policy.act(row, name, neighbours=observations)
    with pytest.raises(ModelError, match="senders include 'x'"):
        policy.act(row, name, neighbours=observations, senders=["x"])
    with pytest.raises(ModelError, match=r"actions needs senders.* \(1, 5, 2\)"):
        policy.actions(env.observations)


@pytest.mark.slow
def test_memory_recalls_a_message(tmp_path):
    settings = LEARNS | {"model__recurrent_size": 16, "environment__factory": f"{__name__}.Recalling"}
    config = drifting(tmp_path, {"degree": 1}, **settings | {"training__num_episodes": 240})
    policy = load_policy(train(config)[1])
    assert run_policy(policy, ThirdPartyFactory.of(config.environment), 20, 0).per_agent.mean() > 0.9 * 4


class Recalling(Drifters):
    """An agent earns 1 for naming the sign that it heard in the previous step."""

    def step(self, actions):
        earlier = self.signs if self.time else {}
        self.signs = {name: self.bits[self.heard[name][0]] for name in self.agents}
        observations, _, *rest = super().step(actions)
        return observations, {name: float(actions[name] == earlier.get(name)) for name in actions}, *rest


@pytest.mark.slow
def test_built_in_problem_shows_the_messages_and_their_effect(tmp_path, capsys):
    options = f"--config test --model.type attention --training.output_dir {tmp_path} --training.name run"
    assert main([*options.split(), "--environment.topology", "ring", "--environment.num_agents", "4"]) == 0
    output = " ".join(capsys.readouterr().out.split())
    assert " no_messages " in output
    assert "the mean difference from the same agents without messages is" in output
    events = EventAccumulator(str(tmp_path / "run")).Reload()
    assert events.Scalars("training/messages_per_decision")[-1].value == 8


# The example


def test_junctions_controller_avoids_the_crashes_of_reckless_cars():
    factory = ThirdPartyFactory(
        "examples.junction.Junction", {}, 40, metrics={"safe": "last", "passed": "last"}
    )
    careful = run_baseline("give_way", give_way, factory, 10, 0).metrics
    reckless = run_baseline("drive", lambda env, _: dict.fromkeys(env.agents, 0), factory, 10, 0).metrics
    assert careful["safe"].mean() == 1.0
    assert reckless["safe"].mean() < 0.3
    assert 15 < careful["passed"].mean() < 19
