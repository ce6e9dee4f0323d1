"""Simulators that differ between processes, for a real reason or for a harmless one."""

import os
import random

import numpy as np
from gymnasium import spaces

from tests.environment.other_apis import Parallel

LENGTH = 40
VARIABLE = "CAMAC_DRA_TEST_FEE"
FEE = 3.0
NOISE = np.random.default_rng(5)


class Depot(Parallel):
    """Pays a fee at the end, if ``charged``: that of the variable, or else that of this module."""

    def __init__(self, charged=True):
        self.fee = float(os.environ.get(VARIABLE, FEE)) * charged

    def observation_space(self, agent):
        return spaces.Box(0, 3, (1,))

    def begin(self):
        pass

    def observe(self, agent):
        return self.rng.random(1, np.float32)

    def play(self, actions):
        is_over = self.time == LENGTH
        return dict.fromkeys(actions, self.fee * is_over), self.agents * is_over


class Noisy(Depot):
    """Uses the global generators, and one of its module."""

    def play(self, actions):
        noise = random.random() + np.random.random() + NOISE.random()  # noqa: NPY002
        return {agent: noise * action for agent, action in actions.items()}, super().play(actions)[1]


class Chaotic(Depot):
    """The variable changes its state by a rounding error, which then grows."""

    def begin(self):
        self.level = 0.3 + 1e-9 * self.fee

    def play(self, actions):
        self.level *= 4 * (1 - self.level)
        return dict.fromkeys(actions, self.level), super().play(actions)[1]


class Epidemic(Depot):
    """A share that starts at one in a million, and grows at a rate that the variable changes."""

    def begin(self):
        self.share = 1e-6

    def play(self, actions):
        self.share *= 1 + 0.1 * self.fee
        return dict.fromkeys(actions, self.share), super().play(actions)[1]


class Unseeded(Depot):
    def observe(self, agent):
        return np.array([random.SystemRandom().random()], np.float32)


class Hashed(Depot):
    """Repeats within a process only, like a simulator that iterates over a set of names."""

    def observe(self, agent):
        return np.array([hash(agent) % 1000 / 1000], np.float32)


class Single(Depot):
    """Closing any instance shuts down the engine of the whole process."""

    is_running = False

    def __init__(self):
        super().__init__()
        Single.is_running = True

    def play(self, actions):
        if not Single.is_running:
            raise RuntimeError("the engine is off")
        return super().play(actions)

    def close(self):
        Single.is_running = False


def fee_reward(agent_id, allocation, resources):
    return FEE


class Demanding(Depot):
    """Cannot do without the variable."""

    def __init__(self):
        self.fee = float(os.environ[VARIABLE])


class Reporting(Depot):
    """Only its infos show the fee, beside a timing."""

    def step(self, actions):
        observations, rewards, *ends, _ = super().step(actions)
        infos = {"__common__": {"fee": self.fee, "seconds": random.SystemRandom().random()}}
        return observations, dict.fromkeys(rewards, 0.0), *ends, infos
