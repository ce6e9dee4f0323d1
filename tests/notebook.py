"""A user's definitions. `test_api.py` runs this text as the cell of a notebook, which has no source file."""

import numpy as np
from gymnasium import spaces
from pettingzoo import ParallelEnv

from camac_dra.coordination import Agent


class Lamps(ParallelEnv):
    """Each of three agents earns ``prize`` in a step if it names the lamp that it sees."""

    metadata = {"name": "lamps"}  # noqa: RUF012
    possible_agents = ["a", "b", "c"]  # noqa: RUF012

    def __init__(self, prize=1.0):
        self.prize = prize

    def observation_space(self, agent):
        return spaces.Box(0, 1, (2,), np.float32)

    def action_space(self, agent):
        return spaces.Discrete(2)

    def reset(self, seed=None, options=None):
        self.agents, self.rng, self.steps = list(self.possible_agents), np.random.default_rng(seed), 0
        return self._light(), {agent: {} for agent in self.agents}

    def step(self, actions):
        self.steps += 1
        rewards = {agent: self.prize * (actions[agent] == self.lamps[agent]) for agent in self.agents}
        ended = dict.fromkeys(self.agents, self.steps == 5)
        result = self._light(), rewards, ended, dict.fromkeys(ended, False), {agent: {} for agent in ended}
        self.agents = [] if self.steps == 5 else self.agents
        return result

    def _light(self):
        self.lamps = {agent: int(self.rng.integers(2)) for agent in self.agents}
        return {agent: np.eye(2, dtype=np.float32)[lamp] for agent, lamp in self.lamps.items()}


def perfect(env, observations):
    return {agent: int(observation.argmax()) for agent, observation in observations.items()}


def everyone(env, agent):
    return [other for other in env.agents if other != agent]


class Careful(Agent):
    """Corrects the trained policy, and does the opposite if it has no neighbour."""

    def act(self, observation):
        trained = super().act(observation)
        return trained if bool(observation[trained]) == bool(self.neighbors) else 1 - trained
