"""Simulators and baselines that log their processes, and that misbehave only in a worker."""

import os
import random
import signal
import time
from pathlib import Path

import numpy as np
from gymnasium import spaces

from tests.environment.other_apis import Nim, Parallel

LENGTH = 6
NOISE = np.random.default_rng(5)
CALLS = []


class Watched(Parallel):
    """Episodes of uneven length that use every kind of generator. Each step appends its process to ``log``.

    The first process to remove the file ``trigger`` suffers ``fault``, unless it is the process ``spared``.
    """

    def __init__(self, log, continuous=False, pause=0.0, fault=None, trigger=None, spared=None):
        self.log, self.continuous, self.pause = log, continuous, pause
        self.fault, self.trigger, self.spared = fault, trigger, spared

    def observation_space(self, agent):
        return spaces.Box(0, 3, (3,))

    def action_space(self, agent):
        return spaces.Box(-1, 1, (2,)) if self.continuous else spaces.Discrete(3)

    def begin(self):
        self.length = self.rng.integers(2, LENGTH + 1)

    def observe(self, agent):
        noise = self.time and random.random()  # a worker seeds it only after its first reset
        return (self.rng.random(3) + noise + NOISE.random()).astype(np.float32)

    def play(self, actions):
        time.sleep(self.pause)
        with open(self.log, "a") as file:
            print(os.getpid(), file=file)
        if self.fault == "raise":
            raise KeyError("no such road")
        if self.fault is not None and os.getpid() != self.spared:
            self.strike()
        rewards = {agent: float(np.sum(action)) * self.rng.random() for agent, action in actions.items()}
        return rewards, self.agents if self.time == self.length else []

    def strike(self):
        try:
            if self.trigger is not None:
                Path(self.trigger).unlink()
        except FileNotFoundError:
            return
        if self.fault == "refuse":
            raise RuntimeError("no licence on this node")
        os.kill(os.getpid(), {"die": signal.SIGKILL, "freeze": signal.SIGSTOP}[self.fault])

    def step(self, actions):
        *results, _ = super().step(actions)
        return *results, {"delay": sum(results[1].values())}


class WatchedNim(Nim):
    def __init__(self, log):
        super().__init__(7)
        self.log = log

    def step(self, action):
        with open(self.log, "a") as file:
            print(os.getpid(), file=file)
        super().step(action)


def gambler(env, observations):
    return {agent: env.action_space(agent).sample() * 0 + random.randrange(2) for agent in env.agents}


def counter(env, observations):
    CALLS.append(None)
    return dict.fromkeys(env.agents, len(CALLS) % 3)
