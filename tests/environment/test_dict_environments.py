"""RLlib's MultiAgentEnv, and Gymnasium environments with Dicts keyed by agent, as vector environments."""

import pickle
import subprocess
import sys
from functools import partial

import gymnasium
import numpy as np
import pytest
from gymnasium import spaces
from mpe2 import simple_spread_v4
from ray.rllib.env.env_context import EnvContext
from ray.rllib.env.multi_agent_env import MultiAgentEnv
from ray.rllib.env.wrappers.pettingzoo_env import ParallelPettingZooEnv, PettingZooEnv

from camac_dra.environment.third_party import ThirdPartyFactory, ThirdPartyVectorEnvironment, gymnasium_envs
from camac_dra.environment.third_party.env_context import Placement, call_factory, in_worker, placed
from camac_dra.environment.third_party.spaces import CommonSpaces
from camac_dra.training.rollout.credit import Outcomes, RewardCredit
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once
from camac_dra.utils.run_scope import run_scope
from tests.environment import rllib_apis
from tests.environment.other_apis import Keyed, Nim, make_keyed
from tests.environment.rllib_apis import TWO, Scripted

APIS = "tests.environment.rllib_apis"
END = {"__all__": True}
GO_ON = {"__all__": False}


def play(*steps, first="abc"):
    """Return the simulator and the results of one scripted episode."""
    simulator = Scripted({"first": first, "steps": steps})
    env = ThirdPartyVectorEnvironment(lambda: simulator, autoreset=False, max_steps=10)
    env.reset()
    results = []
    while env.present.any():
        results.append(env.step(np.zeros((1, 3), int)))
    return simulator, results


# The configuration


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("Scripted", {}),
        ("Scripted", {"config": {"size": 3}}),
        ("Scripted", {"env_config": {"size": 3}}),
        ("make_scripted", {}),
        ("make_scripted", {"config": {"size": 3}}),
        ("make_indirectly", {}),
        ("make_indirectly", {"settings": {"size": 3}}),
        ("make_by_worker", {"config": {"size": 3}}),
    ],
)
def test_class_or_creator_gets_an_env_context(name, options):
    factory = ThirdPartyFactory(f"{APIS}.{name}", options)
    with placed(Placement(2, 4, 1)):
        context = pickle.loads(pickle.dumps(factory.make))().config
    assert isinstance(context, EnvContext)
    assert context == next(iter(options.values()), {})
    assert (context.worker_index, context.num_workers, context.vector_index) == (2, 4, 1)


@pytest.mark.parametrize(
    ("isolated", "placements"),
    [(False, {"[2, 0, 3]", "[2, 1, 3]", "[2, 2, 3]"}), (True, {"[0, 500, 0]", "[0, 501, 0]", "[0, 502, 0]"})],
)
def test_training_numbers_its_instances_and_evaluation_its_episodes(isolated, placements, tmp_path):
    with in_worker(2, 3):
        factory = ThirdPartyFactory(f"{APIS}.Matching", {"config": {"log": str(tmp_path)}})
        env = factory(3, 0, autoreset=not isolated, isolated=isolated)
    env.reset()
    env.step(np.zeros((3, 2), int))
    assert {path.name for path in tmp_path.iterdir()} == placements


@pytest.mark.parametrize("options", [{}, {"config": {"size": 3}}])
def test_other_factories_get_their_config_unchanged_and_are_called_once(options):
    received = []

    def factory(config=None):
        received.append(config)
        return Keyed()

    call_factory(factory, options, Placement())
    assert received == [options.get("config")]
    assert not isinstance(received[0], EnvContext)


def test_factory_that_only_uses_rllib_inside_gets_its_config_unchanged():
    def factory(config=None):
        Scripted({})
        return Keyed(config)

    assert call_factory(factory, {}, Placement()).config is None


def test_rllib_class_may_take_keyword_arguments():
    class Sized(MultiAgentEnv):
        def __init__(self, size=5, colour=None):
            self.size = size

    assert [call_factory(Sized, options, Placement()).size for options in ({}, {"size": 2})] == [5, 2]


def test_error_of_a_creator_is_not_hidden_by_the_search_for_its_convention():
    def creator(config):
        return rllib_apis.make_scripted({"file": config["files"][config.worker_index]})

    with pytest.raises(IndexError, match="out of range"):
        call_factory(creator, {"config": {"files": []}}, Placement())


def test_settings_outside_config_are_pointed_out():
    with pytest.raises(ConfigurationError, match=r"'size'.* belong under its key config"):
        ThirdPartyFactory(f"{APIS}.Scripted", {"size": 3}).make()


@pytest.mark.slow
def test_other_environments_do_not_import_ray():
    code = f"""
import contextlib, sys
from camac_dra.environment.third_party import ThirdPartyFactory
ThirdPartyFactory('{make_keyed.__module__}.make_keyed', dict(config=dict(size=1)))(2, 0).reset()
with contextlib.suppress(ValueError):
    ThirdPartyFactory('textwrap.dedent')(1, 0)  # lacks an argument
assert 'ray' not in sys.modules
"""
    subprocess.run([sys.executable, "-c", code], check=True, timeout=120)


# Agents and spaces


def with_attributes(**attributes):
    def make():
        env = MultiAgentEnv.__new__(MultiAgentEnv)
        vars(env).update(attributes)
        env.__init__()
        return env

    return ThirdPartyVectorEnvironment(make)


BY_AGENT = {"x": TWO, "y": spaces.Discrete(3)}
SHARED = {"observation_space": TWO, "action_space": TWO}


@pytest.mark.parametrize(
    ("attributes", "names"),
    [
        ({"observation_spaces": BY_AGENT, "action_spaces": BY_AGENT}, ["x", "y"]),
        ({"agents": ["y"], "observation_spaces": BY_AGENT, "action_spaces": BY_AGENT}, ["y", "x"]),
        ({"observation_space": spaces.Dict(BY_AGENT), "action_space": spaces.Dict(BY_AGENT)}, ["x", "y"]),
        ({"possible_agents": [(0, 1), 7], **SHARED}, [(0, 1), 7]),
        ({"agents": ["y", "x"], **SHARED}, ["y", "x"]),
        ({"_agent_ids": {f"n{i}" for i in range(12)}, **SHARED}, [f"n{i}" for i in range(12)]),
    ],
)
def test_agents_are_found_in_any_of_rllibs_attributes(attributes, names):
    assert with_attributes(**attributes).spaces.names == names


@pytest.mark.parametrize(
    ("attributes", "message"),
    [
        (SHARED, "lists no agents. Set possible_agents"),
        (
            {"agents": ["x"], "action_space": TWO},
            "observation space of 'x' must be a Gymnasium space, got None",
        ),
        ({"agents": ["z"], "observation_spaces": BY_AGENT, "action_space": TWO}, "observation space of 'z'"),
    ],
)
def test_missing_agents_and_spaces_are_refused(attributes, message):
    with pytest.raises(ConfigurationError, match=message):
        with_attributes(**attributes)


def test_mask_may_stand_beside_any_entries_and_only_for_some_agents():
    mask = spaces.Box(0.0, 1.0, (2,))
    own = [spaces.Dict(action_mask=mask, obs=TWO), spaces.Dict(action_mask=mask, p=TWO, q=TWO), TWO]
    common = CommonSpaces("abc", own, [TWO] * 3)
    observations = [{"action_mask": [0, 1], "obs": 1}, {"action_mask": [1, 0], "p": 0, "q": 1}, 0]
    rows = np.zeros((3, 4), np.float32)
    for index, observation in enumerate(observations):
        common.write(rows[index], index, observation)
    assert rows.tolist() == [[0, 1, 0, 0], [1, 0, 0, 1], [1, 0, 0, 0]]
    assert [common.mask_of(i, o, {}).tolist() for i, o in enumerate(observations)] == [[0, 1], [1, 0], [1, 1]]


# Episodes


def test_observed_agents_act_until_they_are_done():
    simulator, results = play(
        ("ab", {"a": 1, "b": 1}, {"a": True, **GO_ON}, {}),
        ("abc", {"b": 1}, GO_ON, {}),
        ("bc", {"b": 1, "c": 1}, GO_ON, END),
        first="ab",
    )
    assert simulator.acted == ["ab", "b", "bc"]
    assert [result.terminated[0].tolist() for result in results] == [[1, 0, 0], [0, 0, 0], [0, 0, 0]]
    assert [bool(result.truncated[0]) for result in results] == [False, False, True]


def test_agent_that_is_done_returns_after_a_gap_even_if_nobody_acts_in_it():
    paid = {"a": 0, "b": 0}
    simulator, _ = play(
        ("ab", paid, {"a": True}, {}),
        ("ab", paid, {}, {}),
        ("b", paid, {}, {}),
        ("a", paid, {}, {}),
        ("", paid, {"a": True}, {}),
        ("a", paid, {}, {}),
        ("", paid, END, {}),
        first="ab",
    )
    assert simulator.acted == ["ab", "b", "b", "b", "a", "", "a"]


def test_agent_that_returns_in_the_same_step_still_ends_its_trajectory():
    steps = [("", {"a": 1}, {"a": True, **GO_ON}, {}), ("a", {}, GO_ON, {}), ("", {"a": 5}, END, {})]
    _, results = play(*steps, first="a")
    credit = RewardCredit(ThirdPartyVectorEnvironment(partial(Scripted, {})), gamma=0.5)
    _, outcomes = credit.assign({}, Outcomes.of(results), results[-1].present)
    assert outcomes.rewards[outcomes.active].tolist() == [1, 5]
    assert outcomes.terminated[outcomes.active].tolist() == [True, True]


def test_truncated_agent_that_loses_its_final_observation_is_named(caplog):
    warn_once.cache_clear()
    play(("a", {"a": 1}, GO_ON, {"a": True}), ("a", {}, {"a": False}, {}), ("", {"a": 5}, END, {}), first="a")
    assert "'a' was truncated and returned before another agent acted" in caplog.text


def test_termination_outlasts_steps_without_actors():
    _, results = play(("", {}, {"a": True}, {}), ("b", {}, {"a": False}, {}), ("b", {"b": 0}, {}, END))
    assert results[0].terminated.tolist() == [[True, False, False]]


ALL_DONE = dict.fromkeys("abc", True) | GO_ON


def test_episode_without_all_ends_when_its_agents_are_done():
    simulator, _ = play(("", {}, {"a": True, "b": True}, {}), first="ab")
    assert simulator.acted == ["ab"]


@pytest.mark.parametrize("idle_flags", [GO_ON, {}])
def test_episode_goes_on_without_agents_until_the_simulator_ends_it(idle_flags, caplog):
    simulator, results = play(
        ("", {"a": 1}, ALL_DONE, {}),
        ("", {"a": 2}, idle_flags, {}),
        ("b", {}, GO_ON, {}),
        ("", {"b": 4}, {"b": True, **GO_ON}, {}),
        ("", {"b": 8}, GO_ON, END),
    )
    assert simulator.acted == ["abc", "", "", "b", ""]
    assert [result.rewards[0].tolist() for result in results] == [[3, 0, 0], [0, 12, 0]]
    assert [result.terminated[0].tolist() for result in results] == [[1, 1, 1], [0, 1, 0]]
    assert not caplog.text


@run_scope()
def test_simulator_that_never_sets_all_ends_with_its_last_agent_after_a_bounded_wait(monkeypatch, caplog):
    for name, value in (("MAX_IDLE_STEPS", 50), ("SHORT_WAIT", 5)):
        monkeypatch.setattr(gymnasium_envs, name, value)
    for wait in (50, 5):
        simulator, (result,) = play(("", {"a": 1}, ALL_DONE, {}))
        assert (len(simulator.acted), result.rewards.tolist()) == (2 + wait, [[1, 0, 0]])
    assert "waiting up to" in caplog.records[0].message
    assert "while '__all__' is false, but further steps brought no agent back" in caplog.text


def test_simulator_that_cannot_go_on_ends_with_its_last_agent(caplog):
    class Finished(Scripted):
        def step(self, action_dict):
            return super().step({"a": action_dict["a"]})

    steps = [("c", {"a": 1}, {"a": True, "b": True, **GO_ON}, {"c": True, **GO_ON})]
    env = ThirdPartyVectorEnvironment(partial(Finished, {"steps": steps}))
    env.reset()
    result = env.step(np.zeros((1, 3), int))
    assert (result.terminated.tolist(), result.truncated.tolist()) == ([[1, 1, 0]], [True])
    assert "further steps raised KeyError ('a')" in caplog.text


def test_error_later_in_an_idle_period_is_the_simulators_error():
    class Failing(Scripted):
        def step(self, action_dict):
            if len(self.acted) == 2:
                raise FileNotFoundError("day2.csv")
            return super().step(action_dict)

    env = ThirdPartyVectorEnvironment(
        partial(Failing, {"steps": [("", {}, ALL_DONE, {}), ("", {}, GO_ON, {})]})
    )
    env.reset()
    with pytest.raises(ConfigurationError, match=r"raised FileNotFoundError: day2\.csv"):
        env.step(np.zeros((1, 3), int))


def test_metrics_cover_the_idle_steps_before_the_first_and_after_the_last_agent():
    steps = [("", {}, GO_ON, {}), ("abc", {}, GO_ON, {}), ("", {}, ALL_DONE, {}), ("", {}, END, {})]
    env = ThirdPartyVectorEnvironment(
        partial(Scripted, {"first": "", "steps": steps}), metrics={"time": "sum"}
    )
    env.reset()
    assert env.step(np.zeros((1, 3), int)).episodes[0]["info/time"] == 1 + 2 + 3 + 4


def test_parallel_env_that_ends_while_all_is_false_is_named(caplog):
    simulator = simple_spread_v4.parallel_env(max_cycles=1)
    step = simulator.step

    def step_with_all(actions):
        observations, rewards, terminations, truncations, infos = step(actions)
        return observations, rewards, {**terminations, **GO_ON}, truncations, infos

    simulator.step = step_with_all
    env = ThirdPartyVectorEnvironment(lambda: simulator)
    env.reset()
    assert env.step(np.zeros((1, 3), int)).done.all()
    assert "ends when no agent is left, although '__all__' is false" in caplog.text


def test_turn_based_game_goes_on_if_players_join_in_the_turn_of_the_last_finished_one():
    class Rematch(Nim):
        games = 1

        def step(self, action):
            if action is not None:
                super().step(action)
            elif self.games < 3:
                self.games += 1
                self.reset()
            else:
                self._was_dead_step(action)

    env = ThirdPartyVectorEnvironment(partial(Rematch, 2), autoreset=False)
    env.reset()
    assert [bool(env.step(np.ones((1, 2), int)).done[0]) for _ in range(3)] == [False, False, True]


def test_steps_without_actors_are_skipped_and_their_rewards_count():
    simulator, results = play(
        ("a", {"b": 1}, GO_ON, {}),
        ("", {"a": 2}, {"a": True, **GO_ON}, {}),
        ("", {"b": 4}, GO_ON, {}),
        ("b", {"b": 8}, GO_ON, {}),
        ("", {}, END, {}),
        first="",
    )
    assert simulator.acted == ["", "a", "", "", "b"]
    assert [result.rewards[0].tolist() for result in results] == [[2, 13, 0], [0, 0, 0]]


def test_environment_in_which_nobody_acts_again_is_stopped(monkeypatch):
    monkeypatch.setattr(gymnasium_envs, "MAX_IDLE_STEPS", 50)
    with pytest.raises(ConfigurationError, match=r"no agent got an observation in 50 steps.*'__all__'"):
        play(("", {}, GO_ON, {}))


def test_turns_are_discounted_per_own_move_and_rewards_while_waiting_count():
    steps = [("b", {}, {}, {}), ("c", {"a": 1}, {}, {}), ("a", {"a": 2}, {}, {}), ("", {"b": -4}, END, {})]
    _, results = play(*steps, first="a")
    credit = RewardCredit(ThirdPartyVectorEnvironment(partial(Scripted, {})), gamma=0.5)
    _, outcomes = credit.assign({}, Outcomes.of(results), results[-1].present)
    assert outcomes.discounts is None
    assert outcomes.rewards[outcomes.active].tolist() == [3, -4, 0, 0]
    assert outcomes.terminated[outcomes.active].tolist() == [False, True, True, True]


def test_baseline_sees_the_environment_and_its_common_infos():
    env = ThirdPartyVectorEnvironment(partial(Scripted, {"steps": [("a", {"a": 0}, {}, {})], "first": "a"}))
    env.reset()
    env.step(np.zeros((1, 3), int))
    seen = env.call_baseline("rule", lambda env, _, infos: (env.unwrapped.acted, infos))
    assert seen == (["a"], {"__common__": {"time": 1}})


@pytest.mark.parametrize(
    ("step", "message"),
    [
        (("az", {"a": 0}, {}, {}), "'z', which is not in possible_agents"),
        (("a", {"A": 1}, {}, {}), "rewards have the key 'A', which is not in possible_agents"),
        (("a", {"a": np.nan}, {}, {}), "reward of 'a' must be one finite"),
        (("a", [1, 2], {}, {}), "rewards must be a dict keyed by agent"),
        (("a", {"a": 0}, {}), r"Scripted.step\(\) must return .* got 4 values"),
    ],
)
def test_invalid_results_are_reported(step, message):
    with pytest.raises(ConfigurationError, match=message):
        play(step, first="a")


@pytest.mark.parametrize("wrapper", [PettingZooEnv, ParallelPettingZooEnv])
def test_rllibs_wrappers_of_pettingzoo_play_whole_episodes(wrapper):
    make = simple_spread_v4.env if wrapper is PettingZooEnv else simple_spread_v4.parallel_env
    env = ThirdPartyVectorEnvironment(lambda: wrapper(make(max_cycles=2)), autoreset=False)
    env.reset()
    actions = 0
    while env.present.any():
        result = env.step(np.zeros((1, 3), int))
        actions += result.active.sum()
    assert (actions, result.truncated[0]) == (6, True)


# Gymnasium


@pytest.mark.parametrize("wrap", [lambda env: env, gymnasium.wrappers.PassiveEnvChecker])
def test_gymnasium_dicts_have_a_team_reward_masks_and_complete_actions(wrap):
    simulator = Keyed()
    env = ThirdPartyVectorEnvironment(lambda: wrap(simulator), autoreset=False)
    env.reset()
    assert env.action_masks.tolist() == [[[False, True], [True, True]]]
    first, second = (env.step(np.ones((1, 2), int)) for _ in range(2))
    assert simulator.actions == [{"left": 1, "right": 1}, {"left": 0, "right": 1}]
    assert (first.rewards.tolist(), second.rewards.tolist()) == ([[3, 3]], [[0, 6]])
    assert second.truncated.all()
