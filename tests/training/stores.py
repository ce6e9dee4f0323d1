"""A simulator whose number of agents and load are options."""

import numpy as np
from gymnasium import spaces
from pettingzoo import ParallelEnv

from camac_dra.config.config_loader import build_config

DAYS = 5


class Stores(ParallelEnv):
    """Each store should order the level that its demand and its own number call for."""

    def __init__(self, stores=(0, 1), load=20.0, features=1, levels=3, continuous=False, base=0.0):
        self.possible_agents = [f"store_{number}" for number in stores]
        self.load = load
        self.base = base  # added to the observed demand
        self._observations = spaces.Box(base, base + load, (features,))
        choices = spaces.MultiDiscrete(levels) if isinstance(levels, list) else spaces.Discrete(levels)
        self._actions = spaces.Box(0, 2, (1,)) if continuous else choices

    def observation_space(self, agent):
        return self._observations

    def action_space(self, agent):
        return self._actions

    def reset(self, seed=None, options=None):
        self.agents, self.rng, self.day = list(self.possible_agents), np.random.default_rng(seed), 0
        return self._observe(), {}

    @property
    def state_space(self):
        return spaces.Box(0, DAYS, (1,))

    def state(self):
        return np.float32([self.day])

    def _observe(self):
        shape = self._observations.shape
        self.demand = {name: self.rng.uniform(0, self.load, shape).astype("f") for name in self.agents}
        return {name: demand + self.base for name, demand in self.demand.items()}

    def step(self, actions):
        self.day += 1
        best = {name: (self.demand[name][0] > 10) + int(name[-1]) % 2 for name in actions}
        rewards = {name: -float(np.abs(action - best[name]).sum()) for name, action in actions.items()}
        over = dict.fromkeys(actions, self.day == DAYS)
        return self._observe(), rewards, over, dict.fromkeys(actions, False), {}


def stores(options=None, **settings):
    """Return a small run of `Stores`. Double underscores in the settings' names stand for dots."""
    values = {
        "environment.factory": f"{__name__}.Stores",
        "environment.factory_options": options or {},
        "environment.max_episode_length": DAYS,
        "environment.competitive": False,
        "model.hidden_sizes": [16],
        "model.learning_rate": 0.01,
        "training.num_episodes": 32,
        "training.total_envs": 8,
        "training.fragment_length": DAYS,
        "training.evaluation_episodes": 4,
        "training.report": False,
    }
    return build_config(None, values | {name.replace("__", "."): value for name, value in settings.items()})
