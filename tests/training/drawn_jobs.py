"""Environments whose agents join, wait, leave and return by a random plan, and their plain value targets."""

from dataclasses import dataclass, field
from typing import ClassVar

import numpy as np
from gymnasium import spaces
from pettingzoo import ParallelEnv
from ray.rllib.env.multi_agent_env import MultiAgentEnv

AGENTS = ["job_0", "job_1", "job_2", "job_3"]
OBSERVATIONS = spaces.Box(0, 1e6, (3,))  # the plan's number, the time and the agent
ACTIONS = spaces.Discrete(2)
SHORT = 8  # actions of a trajectory that is held whole
PLANS: list[Plan] = []


def value(observations):
    """Return the critic's estimates for observations (..., 3), which differ between any two."""
    return (observations[..., 0] * 7 + observations[..., 1] * 3 + observations[..., 2] * 5) % 23 / 4 - 2


@dataclass
class Life:
    """One stay of an agent, from its first action to the step ``end``."""

    agent: int
    times: list[int]  # of its actions
    end: int
    terminated: bool  # or else truncated
    rewards: dict[int, float] = field(default_factory=dict)  # by step


class Plan:
    """An episode. One agent stays throughout, and acts whenever no other does."""

    def __init__(self, seed, start, returns, late_rewards):
        rng = np.random.default_rng(seed)
        self.number, self.start, self.time = len(PLANS), start, 0
        PLANS.append(self)
        self.length = int(rng.choice([2, 3, 5, 9, 17, 30]))
        self.terminated = bool(rng.integers(2))
        self.lives = []
        keeper, *others = rng.permutation(len(AGENTS)).tolist()
        for agent in others:
            first = int(rng.integers(self.length))
            while first < self.length:
                self.add_life(rng, agent, first, min(first + int(rng.geometric(0.12)), self.length) - 1)
                first = self.lives[-1].end + int(rng.integers(2, 8)) if returns else self.length
        idle = set(range(self.length)).difference(*(life.times for life in self.lives))
        self.add_life(rng, keeper, 0, self.length - 1, idle)
        for life in self.lives:
            later = [each.times[0] for each in self.lives if each.agent == life.agent]
            stop = min([time for time in later if time > life.end], default=self.length)
            for time in range(life.times[0], stop if late_rewards else life.end + 1):
                life.rewards[time] = float(rng.integers(-3, 4))

    def add_life(self, rng, agent, first, end, forced=()):
        share = rng.choice([0.15, 0.6, 1.0])
        times = [t for t in range(first, end + 1) if t == first or t in forced or rng.random() < share]
        terminated = self.terminated if end == self.length - 1 else bool(rng.integers(2))
        self.lives.append(Life(agent, times, end, terminated))

    def observation(self, time, agent):
        return np.float32([self.number, time, agent])

    def acting(self):
        return [AGENTS[life.agent] for life in self.lives if self.time in life.times]

    def observe(self, agents):
        return {name: self.observation(self.time, AGENTS.index(name)) for name in agents}

    def step(self, actions):
        assert sorted(actions) == sorted(self.acting())
        rewards = {AGENTS[x.agent]: x.rewards[self.time] for x in self.lives if self.time in x.rewards}
        ending = {AGENTS[life.agent]: life.terminated for life in self.lives if life.end == self.time}
        self.time += 1
        truncations = {name: not terminated for name, terminated in ending.items()}
        staying = dict.fromkeys(self.acting(), False)
        return self.observe(staying | ending), rewards, staying | ending, staying | truncations, {}


class Planned:
    possible_agents = AGENTS
    clock = 0  # steps in all episodes

    def begin(self, seed, returns=True, late_rewards=False):
        self.plan = Plan(seed, self.clock, returns, late_rewards)
        return self.plan.observe(self.plan.acting()), {}


class Jobs(Planned, MultiAgentEnv):
    def __init__(self, config):
        self.options = dict(config)
        self.agents = self.possible_agents = list(AGENTS)
        self.observation_spaces = dict.fromkeys(AGENTS, OBSERVATIONS)
        self.action_spaces = dict.fromkeys(AGENTS, ACTIONS)
        super().__init__()

    def reset(self, *, seed=None, options=None):
        super().reset(seed=seed)
        return self.begin(self.np_random.integers(2**31), **self.options)

    def step(self, actions):
        self.clock += 1
        observations, rewards, terminations, truncations, infos = self.plan.step(actions)
        if self.plan.time == self.plan.length:  # with a flag for each agent, RLlib would not bootstrap
            terminations, truncations = (
                {"__all__": self.plan.terminated},
                {"__all__": not self.plan.terminated},
            )
        return (
            observations,
            rewards,
            {"__all__": False} | terminations,
            {"__all__": False} | truncations,
            infos,
        )


class ParallelJobs(Planned, ParallelEnv):
    metadata: ClassVar = {}

    def __init__(self, config):
        self.options = config

    def observation_space(self, agent):
        return OBSERVATIONS

    def action_space(self, agent):
        return ACTIONS

    def reset(self, seed=None, options=None):
        result = self.begin(seed, **self.options)
        self.agents = self.plan.acting()
        return result

    def step(self, actions):
        self.clock += 1
        result = self.plan.step(actions)
        self.agents = self.plan.acting()
        return result


def cuts(plan, life, fragment_length, short):
    """Return the indices of the actions that are learned from before the agent's next one."""
    result = set()
    for boundary in range(life.times[0] + 1, life.end + 1):
        if (plan.start + boundary) % fragment_length == 0:
            count = sum(time < boundary for time in life.times)
            if boundary in life.times:
                result.add(count - 1)
            elif count > short:  # only the open action is held
                result.add(count - 2)
    return result


def reference_targets(plan, life, fragment_length, gamma, by_step, gae_lambda=1.0, n_step=None, short=SHORT):
    """Return the λ-return or the n-step return of each action, by (plan, time, agent).

    ``by_step`` discounts by the environment's steps, and otherwise by the agent's actions.
    """
    stops = cuts(plan, life, fragment_length, short)

    def target(index, steps_left):
        time = life.times[index]
        is_last = index == len(life.times) - 1
        following = life.end + 1 if is_last else life.times[index + 1]
        paid = [(t, amount) for t, amount in life.rewards.items() if time <= t and (is_last or t < following)]
        reward = sum(amount * gamma ** (by_step * (t - time)) for t, amount in paid)
        if is_last and life.terminated:
            return reward
        discount = gamma ** (following - time) if by_step and following < plan.length else gamma
        future = value(plan.observation(following, life.agent))
        if not is_last and index not in stops and steps_left != 1:
            future += gae_lambda * (target(index + 1, steps_left and steps_left - 1) - future)
        return reward + discount * future

    return {(plan.number, time, life.agent): target(i, n_step) for i, time in enumerate(life.times)}
