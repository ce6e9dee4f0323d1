"""A simulator whose agents' actions claim chargers, with conflict resolvers for it."""

import numpy as np
from gymnasium import spaces
from pettingzoo import ParallelEnv

from camac_dra.coordination import Agent, ConflictResolver

CHARGERS, CLAIMS = f"{__name__}.Chargers", f"{__name__}.claims"


class Chargers(ParallelEnv):
    """Action 0 waits, and any other takes that charger. Cars that share one earn nothing, and are a clash."""

    def __init__(self, cars=3, chargers=2, masked=None, reverse=False, length=None):
        self.possible_agents = [f"car_{number}" for number in range(cars)]
        self.chargers, self.masked, self.reverse, self.length = chargers, masked, reverse, length
        self.applied = []

    def observation_space(self, agent):
        return spaces.Box(0, 1, (1,))

    def action_space(self, agent):
        return spaces.Discrete(1 + self.chargers)

    def reset(self, seed=None, options=None):
        self.rng, self.time = np.random.default_rng(seed), 0
        self.agents = self.possible_agents[:: -1 if self.reverse else 1]
        return self.observe()

    def step(self, actions):
        self.applied.append([int(actions[name]) for name in self.possible_agents])
        users = np.bincount(self.applied[-1], minlength=1 + self.chargers)
        rewards = {name: float(action > 0 and users[action] == 1) for name, action in actions.items()}
        observations, infos = self.observe()
        self.time += 1
        ends = dict.fromkeys(self.agents, False), dict.fromkeys(self.agents, self.time == self.length)
        return observations, rewards, *ends, infos | {"clashes": int((users[1:] > 1).sum())}

    def observe(self):
        mask = {} if self.masked is None else {"action_mask": np.arange(1 + self.chargers) != self.masked}
        rows = self.rng.random((len(self.agents), 1), np.float32)
        return dict(zip(self.agents, rows, strict=True)), {name: dict(mask) for name in self.agents}


def claims(env, agent, action):
    return {f"charger_{action}": 1.0} if action else {}


def crowd(env, observations):
    return dict.fromkeys(observations, 1)


class LastFirst(ConflictResolver):
    def resolve(self, conflicts):
        return {max(agent for agent, *_ in conflicts): self.capacity_for(conflicts)}


class Crowding(Agent):
    def act(self, observation):
        return 1
