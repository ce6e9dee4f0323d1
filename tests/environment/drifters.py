"""Simulators whose agents come and go, and have other neighbours in every step."""

import gymnasium
import numpy as np
from gymnasium import spaces
from pettingzoo import ParallelEnv

DRIFTERS = f"{__name__}.Drifters"


class Drifters(ParallelEnv):
    """An agent observes a sign, its number and the time. It earns 1 for naming its first neighbour's sign.

    Each lists ``degree`` others at random, also absent ones. ``listed`` replaces the last agent's list.
    """

    def __init__(self, count=5, degree=2, away=0.0, listed=None, in_infos=True, length=None):
        self.length = length
        self.possible_agents = [f"d{index}" for index in range(count)]
        self.degree, self.away, self.listed, self.in_infos = degree, away, listed, in_infos

    def observation_space(self, agent):
        return spaces.Box(-1, 100, (3,))

    def action_space(self, agent):
        return spaces.Discrete(2)

    def reset(self, seed=None, options=None):
        self.rng, self.time = np.random.default_rng(seed), 0
        return self.observe()

    def step(self, actions):
        rewards = {name: float(actions[name] == self.bits.get(self.heard[name][0])) for name in self.agents}
        self.time += 1
        observations, infos = self.observe()
        terminated = {name: name not in self.agents for name in {*rewards, *self.agents}}
        return observations, rewards, terminated, dict.fromkeys(terminated, self.time == self.length), infos

    def observe(self):
        names, rng = self.possible_agents, self.rng
        self.agents = [name for name in names if name == names[0] or rng.random() >= self.away]
        self.bits = {name: int(rng.integers(2)) for name in self.agents}
        self.heard = {
            name: [names[(index + 1 + offset) % len(names)] for offset in rng.permutation(len(names) - 1)]
            for index, name in enumerate(names)
        }
        infos = {name: {"neighbors": self.heard[name][: self.degree]} for name in self.agents}
        if self.listed is not None:
            infos[names[-1]]["neighbors"] = self.listed
        observations = {
            name: np.float32([2 * bit - 1, names.index(name), self.time]) for name, bit in self.bits.items()
        }
        return observations, infos if self.in_infos else {}


def first_heard(env, agent):
    return iter(getattr(env, "par_env", env).heard[agent][:1])  # also in RLlib's wrapper


def broken(env, agent):
    return env.missing


class Cells(gymnasium.Env):
    """Cells with Dict spaces, whose keys Gymnasium sorts as text. Each observes its place in ``names``."""

    def __init__(self, names=tuple(f"cell_{index}" for index in range(12)), lists_agents=False):
        self.names = list(names)
        if lists_agents:
            self.possible_agents = self.names
        self.observation_space = spaces.Dict({name: spaces.Box(0, 20, (1,)) for name in names})
        self.action_space = spaces.Dict({name: spaces.Discrete(3) for name in names})

    def observe(self):
        return {name: np.float32([index + self.np_random.random()]) for index, name in enumerate(self.names)}

    def reset(self, *, seed=None, options=None):
        super().reset(seed=seed)
        return self.observe(), {}

    def step(self, actions):
        rewards = {name: float(actions[name] == index % 3) for index, name in enumerate(self.names)}
        return self.observe(), rewards, False, False, {}


class Chain(gymnasium.Env):
    """Three agents with Tuple spaces, whose one info has the ``listed`` neighbours."""

    observation_space = spaces.Tuple([spaces.Box(0, 3, (1,))] * 3)
    action_space = spaces.Tuple([spaces.Discrete(2)] * 3)

    def __init__(self, listed):
        self.listed = listed

    def reset(self, *, seed=None, options=None):
        return tuple(np.float32([[0], [1], [2]])), {"neighbors": self.listed}
