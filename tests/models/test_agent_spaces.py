"""A loaded policy takes and returns values of each agent's own spaces."""

import json
from dataclasses import replace
from typing import ClassVar

import numpy as np
import pytest
import torch
from gymnasium import spaces
from pettingzoo import ParallelEnv

from camac_dra.config.config_loader import build_config
from camac_dra.environment.third_party import ThirdPartyVectorEnvironment
from camac_dra.environment.third_party.values import flatten_observation
from camac_dra.models.acting import JointPolicy
from camac_dra.models.factory import make_actor
from camac_dra.models.spaces import describe_observation_space, describe_space, space_of
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithm import build_algorithm
from camac_dra.training.algorithms.ppo import PPO
from camac_dra.utils.errors import ActionError, ModelError
from camac_dra.utils.files import json_bytes
from tests.training.test_networks_of_all_kinds import assert_learning_sees_what_sampling_saw

UNIT = spaces.Box(0.0, 1.0, (2,))
OBSERVATIONS = [
    UNIT,
    spaces.Box(0, 255, (2, 3), np.uint8),
    spaces.Box(-np.inf, np.inf, (), np.float64),
    spaces.Discrete(1),
    spaces.Discrete(4, start=-2),
    spaces.MultiDiscrete([[2, 3], [4, 2]], start=[[1, 0], [0, -1]]),
    spaces.MultiBinary([2, 2]),
    spaces.Text(3, charset="zxy"),
    spaces.Text(2),
    spaces.Tuple([spaces.Discrete(3), UNIT]),
    spaces.Tuple([spaces.Discrete(2), spaces.Discrete(2)]),  # flattened, it starts like an unflattened value
    spaces.OneOf([spaces.Discrete(2), UNIT]),
    spaces.Dict([("load", UNIT), ("age", spaces.Discrete(3))]),  # not in alphabetical order
    spaces.Dict({7: spaces.Dict({"b": UNIT, "a": spaces.MultiBinary(2)}), 3: UNIT}),
]
ACTIONS = [
    [spaces.Discrete(2), spaces.Discrete(5), spaces.Discrete(3, start=-1)],
    [spaces.MultiDiscrete([2, 4]), spaces.MultiDiscrete([[3, 2], [2, 2]], np.int8, start=[[1, 1], [0, -1]])],
    [spaces.Box(0.1, 0.3, (1,), np.float64), spaces.Box(-5, 5, (2, 2), np.int64), spaces.Box(2.0, 3.0, ())],
    [spaces.Box(0.1, 0.7, (2, 2))],
]


class RandomObservationEnv(ParallelEnv):
    """Emits random observations, and records them and the actions it receives."""

    metadata: ClassVar = {"name": "sampler_v0"}

    def __init__(self, observations, actions):
        self.possible_agents = list(range(len(observations)))  # names need not be strings
        self._observations = observations
        self._actions = actions

    def observation_space(self, agent):
        return self._observations[agent]

    def action_space(self, agent):
        return self._actions[agent]

    def reset(self, seed=None, options=None):
        self.agents = list(self.possible_agents)
        for agent in self.agents:
            self._observations[agent].seed(seed + agent)
        return self._observe(), {}

    def step(self, actions):
        self.received = actions
        never = dict.fromkeys(self.agents, False)
        return self._observe(), dict.fromkeys(self.agents, 0.0), never, never, {}

    def _observe(self):
        self.last_observations = {agent: self._observations[agent].sample() for agent in self.agents}
        return self.last_observations


def policy_and_environment(observations, actions, **manifest):
    """Return a random policy (its mapping round-tripped through a manifest) and its environment."""
    env = ThirdPartyVectorEnvironment(lambda: RandomObservationEnv(observations, actions))
    team = PolicyMapping.from_description(
        json.loads(json_bytes({**PolicyMapping.of(env).to_description(), **manifest}))
    )
    actor = make_actor(
        build_config({"model": {"hidden_sizes": [16]}}), team, torch.Generator().manual_seed(0)
    )
    with torch.no_grad():
        actor.output.weight.mul_(50.0)
    env.reset(0)
    return JointPolicy([actor], team), env


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_act_chooses_the_action_that_the_policy_takes_during_evaluation(seed):
    rng = np.random.default_rng(seed)
    kind = ACTIONS[seed % len(ACTIONS)]
    observations = [OBSERVATIONS[index] for index in rng.integers(len(OBSERVATIONS), size=3)]
    if seed < len(OBSERVATIONS):
        observations = [OBSERVATIONS[seed]] * 3
    actions = [kind[index] for index in rng.integers(len(kind), size=3)]
    policy, env = policy_and_environment(observations, actions)
    inner = env.envs[0]
    for _ in range(5):
        from_raw = {
            agent: policy.act(observation, agent) for agent, observation in inner.last_observations.items()
        }
        from_flat = {
            agent: policy.act(env.observations[0, agent].ravel(), str(agent)) for agent in inner.agents
        }
        env.step(policy.actions_in(env))
        for agent, action in inner.received.items():
            assert actions[agent].contains(from_raw[agent])
            np.testing.assert_allclose(from_raw[agent], action, atol=1e-4)
            np.testing.assert_allclose(from_flat[agent], action, atol=1e-4)


@pytest.mark.parametrize("space", [space for kind in ACTIONS for space in kind], ids=str)
def test_action_space_round_trips_through_json(space):
    assert space_of(json.loads(json_bytes(describe_space(space)))) == space


@pytest.mark.parametrize(
    ("space", "expected"), [(spaces.Text(3), [10, 1, 62]), (spaces.Text(3, charset="A01"), [0, 2, 3])]
)
def test_text_observations_use_a_fixed_character_order(space, expected):
    assert flatten_observation("agent", space, "A1").tolist() == expected


class IntermittentAgentEnv(RandomObservationEnv):
    """Agent 1 is present only in the steps listed in ``PRESENT_STEPS``."""

    PRESENT_STEPS = (2, 3, 6, 7, 8)

    def reset(self, seed=None, options=None):
        super().reset(seed)
        self.time = 0
        self.agents = [0]
        return self._observe(), {}

    def step(self, actions):
        _, rewards, _, never, infos = super().step(actions)
        self.time += 1
        ends = {agent: agent == 1 and self.time not in self.PRESENT_STEPS for agent in self.agents}
        self.agents = [0, 1] if self.time in self.PRESENT_STEPS else [0]
        return self._observe(), rewards, ends, never, infos


def make_intermittent_env(num_envs=1, seed=0):
    return ThirdPartyVectorEnvironment(
        lambda: IntermittentAgentEnv([UNIT] * 2, [UNIT] * 2), num_envs, seed, max_steps=10
    )


RECURRENT = {
    "model": {"hidden_sizes": [8], "recurrent_size": 4},
    "training": {"num_envs": 2, "fragment_length": 15},
}


def test_act_chooses_the_same_actions_as_evaluation_after_a_recurrent_agent_rejoins():
    env = make_intermittent_env()
    team = PolicyMapping.of(env)
    actor = make_actor(build_config(RECURRENT), team)
    with torch.no_grad():
        actor.output.weight.mul_(50.0)
    evaluated = JointPolicy([actor], team)
    manual = JointPolicy([actor], team)
    env.reset(0)
    inner = env.envs[0]
    for time in range(9):
        if time == 6:
            manual.reset(1)
        actions = {
            agent: manual.act(observation, agent) for agent, observation in inner.last_observations.items()
        }
        env.step(evaluated.actions_in(env))
        for agent, action in actions.items():
            np.testing.assert_allclose(action, inner.received[agent], atol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pauses", "resets"),
    [(True, [False] * 5 + [True]), (False, [True, True, False, False, True, True])],
    ids=["new run", "resumed run of an earlier release"],
)
def test_learner_uses_the_same_hidden_state_as_the_sampler(pauses, resets):
    team = replace(PolicyMapping.of(make_intermittent_env()), pauses_absent_agents=pauses)
    config = build_config(RECURRENT)
    algorithm = build_algorithm(config, make_intermittent_env, learner=PPO(config, team))
    fragment = algorithm.env_runner.sample()
    assert fragment.hidden_resets[:6, 0, 1].tolist() == resets
    assert_learning_sees_what_sampling_saw(algorithm, fragment)


def test_image_space_description_omits_the_bounds():
    assert len(json_bytes(describe_observation_space(spaces.Box(0, 255, (457, 120, 3), np.uint8)))) < 100


@pytest.mark.parametrize("mode", ["most_likely", "sampled"])
def test_observation_mask_and_explicit_mask_are_combined(mode):
    masked = spaces.Dict({"observation": UNIT, "action_mask": spaces.MultiBinary(3)})
    policy, _ = policy_and_environment([masked], [spaces.Discrete(3, start=10)])
    policy.action_mode = mode
    for allowed in range(3):
        assert policy.act({"observation": [0.5, 0.5], "action_mask": np.eye(3)[allowed]}) == 10 + allowed
    observation = {"observation": [0.5, 0.5], "action_mask": [1, 1, 0]}
    assert policy.act(observation, action_mask=[0, 1, 1]) == 11
    with pytest.raises(ActionError, match="at least one action"):
        policy.act(observation, action_mask=[0, 0, 1])


def test_action_mask_is_interpreted_in_the_action_space_of_the_acting_agent():
    policy, _ = policy_and_environment([UNIT] * 2, [spaces.MultiDiscrete([2]), spaces.MultiDiscrete([3, 3])])
    for allowed in range(2):
        assert policy.act([0.5, 0.5], 0, action_mask=(np.eye(2)[allowed],)).tolist() == [allowed]
    unmasked = policy.act([0.5, 0.5], 0)
    assert policy.act([0.5, 0.5], 0, action_mask=(np.zeros(2),)) == unmasked  # as in training


@pytest.mark.parametrize(
    ("observation", "agent", "message"),
    [
        ({"load": [0.5, 0.5]}, 0, "age"),
        ({"load": [0.5, np.nan], "age": 1}, 0, "finite"),
        ({"load": [0.5], "age": 1}, 0, "shape"),
        ([0.5], 1, "shape"),
        ("text", 1, "observation"),
        ([0.0, 0.0, 0.0, np.inf, 0.0], 1, "finite"),
        ({"load": [0.5, 0.5], "age": 1}, None, "pass agent_id"),
    ],
)
def test_observation_outside_the_space_is_rejected(observation, agent, message):
    policy, _ = policy_and_environment([OBSERVATIONS[-2], UNIT], [spaces.Discrete(2)] * 2)
    with pytest.raises(ModelError, match=message):
        policy.act(observation, agent)


def test_act_uses_the_common_action_space_when_the_agents_own_space_is_unknown():
    own_actions = [spaces.Discrete(2, start=10), spaces.Discrete(5)]
    policy, _ = policy_and_environment([UNIT] * 2, own_actions)
    old, _ = policy_and_environment([UNIT] * 2, own_actions, own_spaces=None)
    common = policy.act([0.2, 0.9], 1)
    assert old.act([0.2, 0.9], 0) == common
    with pytest.raises(ModelError, match="different action spaces, so act needs agent_id"):
        policy.act([0.2, 0.9])


def test_action_spaces_of_agents_are_compared_before_padding():
    teams = [
        PolicyMapping.of(
            ThirdPartyVectorEnvironment(
                lambda own=own: RandomObservationEnv([UNIT] * 2, [own, spaces.Discrete(5)])
            )
        )
        for own in (spaces.Discrete(2), spaces.Discrete(3))
    ]
    assert teams[0].differences(teams[0]) == {}
    assert teams[0].differences(teams[1]) == {"spaces": "action space of '0': Discrete(2), here Discrete(3)"}
