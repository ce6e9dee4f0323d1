"""The simulators of stored runs. A change to one of them changes what those runs score."""

import numpy as np
from gymnasium.spaces import Box, Discrete
from pettingzoo import ParallelEnv

STEPS = 6


class _Guessing(ParallelEnv):
    """Each agent is paid for saying whether a random share is above one half."""

    metadata = {}  # noqa: RUF012

    def action_space(self, agent):
        return Discrete(2)

    def reset(self, seed=None, options=None):
        self.rng = np.random.default_rng(seed)
        self.time = 0
        self.agents = list(self.possible_agents)
        return self._observations(), {}

    def step(self, actions):
        rewards = {agent: float(action == (self.shares[agent] > 0.5)) for agent, action in actions.items()}
        self.time += 1
        is_over = self.time == STEPS
        if is_over:
            self.agents = []
        ended = dict.fromkeys(actions, is_over)
        return self._observations(), rewards, dict.fromkeys(actions, False), ended, {}

    def _observations(self):
        self.shares = {agent: self.rng.random() for agent in self.possible_agents}
        return {agent: self.observe(agent) for agent in self.possible_agents}


class Crew(_Guessing):
    """Three equal agents, with a global state."""

    possible_agents = ["worker_0", "worker_1", "worker_2"]  # noqa: RUF012
    state_space = Box(0.0, 1.0, (4,))

    def observation_space(self, agent):
        return Box(0.0, 1.0, (2,))

    def observe(self, agent):
        return np.float32([self.shares[agent], self.time / STEPS])

    def state(self):
        return np.float32([*self.shares.values(), self.time / STEPS])


class Gauges(_Guessing):
    """Two agents with different units, which also observe a Unix time."""

    possible_agents = ["tank_0", "meter_0"]  # noqa: RUF012
    tops = {"tank_0": 1.0, "meter_0": 20.0}  # noqa: RUF012

    def observation_space(self, agent):
        return Box(np.zeros(2), np.array([self.tops[agent], np.inf]), dtype=np.float64)

    def observe(self, agent):
        return np.array([self.shares[agent] * self.tops[agent], 1.7e9 + 100.0 * self.time])
