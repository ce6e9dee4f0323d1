"""A simulator whose agents read a share in different units."""

import numpy as np
from gymnasium.spaces import Box, Discrete
from pettingzoo import ParallelEnv

STEPS = 5
UNIX_TIME = 1.7e9 + 0.5


class Gauges(ParallelEnv):
    """Each agent earns 1 for saying whether its reading is in the upper half of its range.

    ``ranges`` maps each agent to its lowest reading and the width of its range.
    """

    metadata = {}  # noqa: RUF012

    def __init__(self, ranges, bounded=True, dtype="float32"):
        self.possible_agents = list(ranges)
        self.ranges = ranges
        self.bounded = bounded
        self.dtype = np.dtype(dtype)

    def observation_space(self, agent):
        low, width = self.ranges[agent]
        bounds = (low, low + width) if self.bounded else (-np.inf, np.inf)
        return Box(*(np.array([bound], self.dtype) for bound in bounds), dtype=self.dtype)

    def action_space(self, agent):
        return Discrete(2)

    def reading(self, agent, share):
        low, width = self.ranges[agent]
        return np.array([low + share * width])

    def reset(self, seed=None, options=None):
        self.rng = np.random.default_rng(seed)
        self.time = 0
        self.agents = list(self.possible_agents)
        return self._observations()

    def step(self, actions):
        rewards = {agent: float(action == (self.shares[agent] > 0.5)) for agent, action in actions.items()}
        self.time += 1
        observations, infos = self._observations()
        ended = dict.fromkeys(actions, self.time == STEPS)
        return observations, rewards, dict.fromkeys(actions, False), ended, infos

    def _observations(self):
        self.shares = {agent: self.rng.random() for agent in self.agents}
        observations = {agent: self.reading(agent, share) for agent, share in self.shares.items()}
        infos = {
            agent: {"neighbors": [other for other in self.agents if other != agent]} for agent in self.agents
        }
        return observations, infos
