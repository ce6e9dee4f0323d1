"""Small environments with the APIs of Gymnasium and of PettingZoo's turn-based games."""

from typing import ClassVar

import gymnasium
import numpy as np
from gymnasium import spaces
from pettingzoo import AECEnv, ParallelEnv

HERE = __name__


class Counters(gymnasium.Env):
    """Agent i observes the time plus 10 i, and earns its action. `changes` replace results of step 2."""

    observation_space = spaces.Tuple([spaces.Box(0, 99, (1,))] * 2)
    action_space = spaces.Tuple([spaces.Discrete(3)] * 2)

    def __init__(self, **changes):
        self.changes = changes

    def observe(self):
        return tuple(np.array([self.time + 10 * i], np.float32) for i in range(2))

    def reset(self, seed=None, options=None):
        self.time = 0
        return self.observe(), {}

    def step(self, action):
        self.time += 1
        result = {
            "observations": self.observe(),
            "rewards": list(action),
            "terminated": self.time == 3,
            "truncated": False,
            "info": {},
        }
        return tuple({**result, **(self.changes if self.time == 2 else {})}.values())


class Nim(AECEnv):
    """Players take one or two of the stones in turn, and taking the last one wins."""

    metadata: ClassVar = {"name": "nim"}
    render_mode = None
    possible_agents = ("first", "second")

    def __init__(self, stones=4):
        self.start = stones

    def observation_space(self, agent):
        return spaces.Discrete(self.start + 1)

    def action_space(self, agent):
        return spaces.Discrete(2)

    def observe(self, agent):
        return self.stones

    def reset(self, seed=None, options=None):
        self.stones = self.start
        self.agents = list(self.possible_agents)
        self.agent_selection = "first"
        self.rewards = dict.fromkeys(self.agents, 0.0)
        self.terminations = dict.fromkeys(self.agents, False)
        self.truncations = dict.fromkeys(self.agents, False)
        self.infos = {agent: {} for agent in self.agents}

    def step(self, action):
        mover = self.agent_selection
        self.stones = max(0, self.stones - 1 - action)
        self.agent_selection = "second" if mover == "first" else "first"
        if not self.stones:
            self.rewards = {mover: 1.0, self.agent_selection: -1.0}
            self.terminations = dict.fromkeys(self.agents, True)


def take_two(env, observations):
    return dict.fromkeys(observations, 1)


class Parallel(ParallelEnv):
    metadata: ClassVar = {"name": "parallel"}
    render_mode = None
    possible_agents = ("agent_0", "agent_1")

    def action_space(self, agent):
        return spaces.Discrete(2)

    def reset(self, seed=None, options=None):
        self.rng = np.random.default_rng(seed)
        self.agents = list(self.possible_agents)
        self.time = 0
        self.begin()
        return {agent: self.observe(agent) for agent in self.agents}, {}

    def step(self, actions):
        agents = self.agents
        self.time += 1
        rewards, leaving = self.play(actions)
        self.agents = [agent for agent in agents if agent not in leaving]
        observations = {agent: self.observe(agent) for agent in agents}
        return observations, rewards, {a: a in leaving for a in agents}, dict.fromkeys(agents, False), {}


class Lamps(Parallel):
    """Each agent earns 1 for telling whether the top or the bottom half of a picture is lit."""

    def __init__(self, shape=(20, 24, 3), continuous=False, render_mode=None):
        self.shape = tuple(shape)
        self.continuous = continuous
        self.render_mode = render_mode

    def observation_space(self, agent):
        return spaces.Box(0, 255, self.shape, np.uint8)

    def action_space(self, agent):
        return spaces.Box(-1, 1, (1,)) if self.continuous else spaces.Discrete(2)

    def begin(self):
        self.lit = self.rng.integers(2)

    def observe(self, agent):
        picture = np.zeros(self.shape, np.uint8)
        np.array_split(picture, 2)[self.lit][...] = 255 - 40 * self.time
        return picture

    def play(self, actions):
        rewards = {agent: float((np.sum(action) > 0) == self.lit) for agent, action in actions.items()}
        self.begin()
        return rewards, self.agents if self.time == 4 else []

    def render(self):
        return self.observe(None) if self.render_mode == "rgb_array" else None


class TwoStep(Parallel):
    """The game of Rashid et al. 2018, section 5, whose optimum of 8 a sum of values cannot represent.

    The first agent chooses between a safe 7 and a game in which both must take action 1.
    """

    def observation_space(self, agent):
        return spaces.Discrete(3)

    def begin(self):
        self.phase = 0

    def observe(self, agent):
        return self.phase

    def state(self):
        assert self.agents, "there is no state after the end"
        return np.eye(3)[self.phase]

    def play(self, actions):
        if self.phase == 0:
            self.phase = 1 + actions["agent_0"]
            return dict.fromkeys(actions, 0.0), []
        payoff = 7.0 if self.phase == 1 else [[0.0, 1.0], [1.0, 8.0]][actions["agent_0"]][actions["agent_1"]]
        return dict.fromkeys(actions, payoff / 2), self.agents


class Favour(Parallel):
    """In step 1, agent 0 can pay 1 to give agent 1 a reward of 3, and leaves. Step 2 pays 1."""

    def observation_space(self, agent):
        return spaces.Discrete(3)

    def begin(self):
        pass

    def observe(self, agent):
        return self.time

    def play(self, actions):
        if self.time == 1:
            return {"agent_0": -1.0 * actions["agent_0"], "agent_1": 3.0 * actions["agent_0"]}, ["agent_0"]
        return {"agent_1": 1.0}, ["agent_1"]


class Keyed(gymnasium.Env):
    """Dicts keyed by agent, and one reward and truncation flag. "left" terminates in step 1 of 2."""

    observation_space = action_space = spaces.Dict(left=spaces.Discrete(2), right=spaces.Discrete(2))

    def __init__(self, config=None):
        self.config = config

    def reset(self, *, seed=None, options=None):
        self.actions = []
        return {"left": 0, "right": 0}, {"action_mask": {"left": np.int8([0, 1])}}

    def step(self, action):
        self.actions.append(action)
        return {"left": 1, "right": 1}, 6.0, {"left": True, "right": False}, len(self.actions) == 2, {}


def make_keyed(config):
    return Keyed(config)
