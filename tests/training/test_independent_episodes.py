"""Instances of an environment share nothing, and all rows of a comparison play the same episodes."""

import os
import random
import weakref
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import ClassVar

import numpy as np
import pytest
import torch
from gymnasium import spaces
from pettingzoo.utils.conversions import parallel_to_aec_wrapper

from camac_dra.environment.third_party import ThirdPartyFactory, ThirdPartyVectorEnvironment
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.evaluation.third_party.comparison import compare_third_party, run_baseline
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once
from tests.environment.other_apis import Lamps, Nim, Parallel
from tests.training.test_third_party_training import third_party

MODULE_GENERATOR = np.random.default_rng()
SHARED = {}


class Lottery(Parallel):
    """Pays random numbers for two steps, whatever the agents do. ``seeding`` says where they come from."""

    def __init__(self, seeding):
        self.seeding = seeding
        self.space = spaces.Discrete(1000)
        self.world = SimpleNamespace(
            fixed=np.random.default_rng(3),
            legacy=np.random.RandomState(3),
            python=random.Random(3),
            torch=torch.Generator(),
            unseeded=np.random.default_rng(),
        )
        self.layout = np.random.default_rng().random() + random.random() if seeding == "layout" else 0.0
        self.first = None
        self.history = 0.0
        self.resets = 0
        self.seed(3)
        if seeding == "global_in_constructor":
            np.random.seed(3)  # noqa: NPY002

    def seed(self, seed):
        self.by_method = random.Random(seed)
        self.map = seed

    def observation_space(self, agent):
        return spaces.Box(0, np.inf, (1,))

    def action_space(self, agent):
        return self.space

    def reset(self, seed=None, options=None):
        self.first = self.first or np.random.default_rng(seed)
        self.resets += 1
        SHARED["number"] = float(seed)
        self.careless = np.random.default_rng(), random.Random()
        return super().reset(seed)

    def begin(self):
        self.number = {
            "reset": self.rng.random,
            "constructor": lambda: self.world.fixed.random() + self.world.legacy.rand(),
            "python_in_constructor": self.world.python.random,
            "torch_in_constructor": lambda: torch.rand((), generator=self.world.torch).item(),
            "unseeded_in_constructor": self.world.unseeded.random,
            "layout": lambda: self.layout,
            "first_reset": self.first.random,
            "method": self.by_method.random,
            "unseeded_in_reset": lambda: sum(generator.random() for generator in self.careless),
            "random": random.random,
            "numpy": np.random.rand,
            "global_in_constructor": np.random.rand,
            "counter": lambda: float(self.resets),
            "torch": lambda: torch.rand(()).item(),
            "module": MODULE_GENERATOR.random,
            "space": lambda: float(self.space.sample() + 1000 * self.space.sample()),
            "history": lambda: self.rng.random() + self.history,
            "urandom": lambda: float(int.from_bytes(os.urandom(3))),
            "urandom_later": lambda: float(self.time and int.from_bytes(os.urandom(3))),
            "shared_state": lambda: SHARED["number"],
        }[self.seeding]()

    def observe(self, agent):
        return np.array([self.number], np.float32)

    def play(self, actions):
        self.begin()
        if self.time == 2:
            self.history += actions["agent_0"]
        return dict.fromkeys(actions, self.number), self.agents if self.time == 2 else []


def gambler(env, observations):
    """Draws from all global generators."""
    return dict.fromkeys(env.agents, random.randrange(2) + np.random.randint(2) + int(torch.randint(2, ())))  # noqa: NPY002


def lottery(seeding):
    return third_party(
        Path("unused"),
        f"{__name__}.Lottery",
        2,
        environment__factory_options={"seeding": seeding},
        environment__baselines=[f"{__name__}.gambler"],
    )


@pytest.fixture(scope="module")
def policy():
    return make_algorithm(lottery("reset")).joint_policy()


IN_CONSTRUCTOR = ["constructor", "python_in_constructor", "torch_in_constructor", "unseeded_in_constructor"]
ELSEWHERE = ["layout", "first_reset", "unseeded_in_reset", "random", "numpy", "torch", "module", "space"]
STATEFUL = ["history", "counter", "global_in_constructor"]


@pytest.mark.slow
@pytest.mark.parametrize("seeding", ["reset", "method", *STATEFUL, *IN_CONSTRUCTOR, *ELSEWHERE])
def test_all_rows_play_the_same_episodes_however_the_environment_seeds_itself(policy, seeding, monkeypatch):
    monkeypatch.setattr(
        "camac_dra.training.evaluation.third_party.rows.MAX_EVALUATION_ENVS", 2
    )  # several batches
    problem = lottery(seeding).environment
    before = random.getstate()
    trained, *others = compare_third_party(policy, problem, 4, 0).rows
    assert len(set(trained.reward)) == 4
    assert [row.reward.tolist() for row in others] == [trained.reward.tolist()] * 2
    assert random.getstate() == before
    assert np.random.default_rng().random() != np.random.default_rng().random()


@pytest.mark.parametrize("seeding", ["urandom", "urandom_later", "shared_state"])
def test_episodes_that_cannot_be_repeated_are_reported(policy, caplog, seeding):
    warn_once.cache_clear()
    compare_third_party(policy, lottery("reset").environment, 2, 0)
    assert "different episodes" not in caplog.text
    compare_third_party(policy, lottery(seeding).environment, 2, 0)
    assert "different episodes" in caplog.text


@pytest.mark.parametrize("seeding", ["method", *IN_CONSTRUCTOR])
def test_training_environments_differ_from_each_other_and_can_be_restored(seeding):
    original, restored = (ThirdPartyVectorEnvironment(partial(Lottery, seeding), 3) for _ in range(2))
    assert len(np.unique(original.reset())) == 3
    for _ in range(3):
        original.step(np.zeros((3, 2), int))
    restored.set_state(original.get_state())
    np.testing.assert_array_equal(restored.observations, original.observations)


def test_map_that_the_user_has_seeded_stays():
    env = ThirdPartyVectorEnvironment(partial(Lottery, "method"), 2)
    env.reset()
    assert [game.map for game in env.envs] == [3, 3]


def consume(settings):
    settings["table"][0] += 1
    return Nim(settings["games"][0].pop("stones"))


def test_environment_cannot_change_the_options():
    options = {"settings": {"games": [{"stones": 7}], "table": np.zeros(1)}}
    env = ThirdPartyFactory(f"{__name__}.consume", options)(2, 0)
    assert [game.unwrapped.start for game in env.envs] == [7, 7]
    assert options == {"settings": {"games": [{"stones": 7}], "table": [0.0]}}


def test_factory_that_returns_one_object_is_rejected():
    game = Nim()
    with pytest.raises(ConfigurationError, match="same object"):
        ThirdPartyVectorEnvironment(lambda: game, 2)


@pytest.mark.filterwarnings("ignore:The `infos` dictionary")
def test_replaced_instances_are_closed_first_and_freed_at_once():
    events = []

    class Watched(Lamps):
        metadata: ClassVar = {"name": "watched", "is_parallelizable": True}

        def __init__(self):
            super().__init__()
            events.append("create")

        def close(self):
            events.append("close")

    env = ThirdPartyVectorEnvironment(
        lambda: parallel_to_aec_wrapper(Watched()), 2, autoreset=False, isolated=True
    )
    env.reset()
    replaced = weakref.ref(env.envs[0].unwrapped)
    env.reset()
    assert events == ["create", "close", "create", "create", "close", "close", "create", "create"]
    assert replaced() is None


class Thrifty(Parallel):
    """Returns the same arrays and dicts in every step."""

    def observation_space(self, agent):
        return spaces.Box(0, 9, (1,))

    def begin(self):
        self.array = np.zeros(1, np.float32)
        self.infos = {"agent_0": {"times": []}, "agent_1": {}}

    def observe(self, agent):
        return self.array

    def play(self, actions):
        self.array += 1
        self.infos["agent_0"]["times"].append(self.time)
        return dict.fromkeys(actions, self.array.item()), []

    def reset(self, seed=None, options=None):
        return super().reset(seed)[0], self.infos

    def step(self, actions):
        return *super().step(actions)[:4], self.infos


def test_baseline_can_keep_and_change_what_it_receives():
    kept = []

    def careless(env, observations, infos):
        observations["agent_1"] *= 0
        kept.append((observations["agent_0"], infos["agent_0"]["times"]))
        return dict.fromkeys(env.agents, 0)

    result = run_baseline("careless", careless, ThirdPartyFactory(f"{__name__}.Thrifty", {}, 3), 1, 0)
    assert result.returns.tolist() == [[6.0, 6.0]]
    assert [(array.item(), times) for array, times in kept] == [(0, []), (1, [1]), (2, [1, 2])]


@pytest.mark.parametrize("simultaneous", [False, True])
def test_game_may_write_every_observation_into_one_array(simultaneous):
    game = parallel_to_aec_wrapper(Thrifty())
    game.metadata = {"is_parallelizable": simultaneous}
    array = np.zeros(1, np.float32)

    def observe(agent):
        array[:] = game.possible_agents.index(agent)
        return array

    game.observe = observe
    env = ThirdPartyVectorEnvironment(lambda: game, max_steps=1)
    env.reset()
    assert env.step(np.zeros((1, 2), int)).final_observations.tolist() == [[[0.0], [1.0]]]
