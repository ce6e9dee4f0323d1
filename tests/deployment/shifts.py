"""A simulator and its baselines, which a process can import without loading torch and Ray."""

import numpy as np
from gymnasium import spaces
from pettingzoo import ParallelEnv


class Shifts(ParallelEnv):
    """Four agents earn their action times a random number. ``c`` leaves and returns, and ``d`` joins late.

    Discrete actions start at 1, and one of them is masked. The noise comes from NumPy's global generator.
    """

    possible_agents = ("a", "b", "c", "d")

    def __init__(self, continuous=False, gain=1.0):
        self.continuous = continuous
        self.gain = gain

    def observation_space(self, agent):
        return spaces.Box(-1, 1, (3,))

    def action_space(self, agent):
        return spaces.Box(0.5, 2.0, (2,)) if self.continuous else spaces.Discrete(4, start=1)

    def reset(self, seed=None, options=None):
        self.time = 0
        return self._observe()

    def step(self, actions):
        assert set(actions) == set(self.agents)
        for agent, action in actions.items():
            assert self.action_space(agent).contains(action)
            assert self.continuous or self.masks[agent][action - 1]
        rewards = {
            agent: self.gain * float(np.sum(actions[agent]) * self.seen[agent][0]) for agent in actions
        }
        self.time += 1
        observations, infos = self._observe()
        return observations, rewards, {}, {}, infos

    def _observe(self):
        self.agents = ["a", "b", *"c" * (self.time % 6 < 4), *"d" * (self.time >= 2)]
        self.seen = {agent: np.random.uniform(-1, 1, 3).astype(np.float32) for agent in self.agents}  # noqa: NPY002
        self.masks = {agent: np.arange(4) != self.time % 4 for agent in self.agents}
        infos = {agent: {"gain": self.gain} for agent in self.agents}
        for agent in () if self.continuous else self.agents:
            infos[agent]["action_mask"] = self.masks[agent]
        return self.seen, infos


def counting(env, observations):
    """A baseline with state. It chooses the action after the masked one only if it has seen every step."""
    env.calls = 1 + getattr(env, "calls", 0)
    return dict.fromkeys(observations, 1 + env.calls % 4)


def raising(env, observations):
    raise KeyError("sensor")


def masked(env, observations):
    return dict.fromkeys(observations, 1 + env.time % 4)


def outside(env, observations):
    return dict.fromkeys(observations, 9)


def forgetful(env, observations):
    return {}


def no_dict(env, observations):
    return [1, 2]
