"""Simulators that need a process of their own, crash, hang or count their constructions."""

import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import numpy as np
from gymnasium import spaces

LENGTH = 4
PATIENCE = 60.0  # seconds


class Servers:
    """Two servers earn 1 when they switch on exactly under a high load.

    Each construction appends its process id to the file ``log``. ``fault`` strikes in every call of the
    method ``at`` while the file ``trigger`` exists.
    """

    possible_agents = ("server_0", "server_1")

    def __init__(self, log=None, fault=None, at="step", trigger=None):
        self.fault, self.at, self.trigger = fault, at, trigger
        self.log = log
        self.record(os.getpid())
        self.strike("create")

    def record(self, pid):
        if self.log is not None:
            with open(self.log, "a") as file:
                print(pid, file=file)

    def start_helper(self):
        self.record(subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"]).pid)

    def strike(self, method):
        if self.fault is None or method != self.at or (self.trigger and not Path(self.trigger).exists()):
            return
        self.start_helper()
        if self.fault == "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        if self.fault == "fork":
            if os.fork():
                os.kill(os.getpid(), signal.SIGKILL)
            self.record(os.getpid())
        if self.fault == "exit":
            os._exit(3)
        time.sleep(600)

    def observation_space(self, agent):
        return spaces.Box(0.0, 1.0, (1,), np.float32)

    def action_space(self, agent):
        return spaces.Discrete(2)

    def each(self, value):
        return dict.fromkeys(self.possible_agents, value)

    def draw(self, seed):
        return np.random.default_rng(seed).random((LENGTH + 1, 1), np.float32)

    def reset(self, seed=None, options=None):
        self.strike("reset")
        self.agents, self.time, self.loads = list(self.possible_agents), 0, self.draw(seed)
        return self.each(self.loads[0]), self.each({})

    def step(self, actions):
        self.strike("step")
        rewards = {
            name: float(action == (self.loads[self.time, 0] > 0.5)) for name, action in actions.items()
        }
        self.time += 1
        self.agents = self.agents if self.time < LENGTH else []
        infos = self.each({"time": self.time, "engine": threading.Lock()})
        return self.each(self.loads[self.time]), rewards, self.each(False), self.each(not self.agents), infos

    def state(self):
        return self.loads[self.time]

    def close(self):
        self.strike("close")


class OneEngine(Servers):
    """The latest reset takes over the process's only engine."""

    owner = None

    def reset(self, seed=None, options=None):
        OneEngine.owner = self
        return super().reset(seed)

    def step(self, actions):
        if OneEngine.owner is not self:
            raise RuntimeError("no network is loaded")
        return super().step(actions)


class OneConnection(Servers):
    """A second construction fails while the first instance is open."""

    is_open = False

    def __init__(self):
        if OneConnection.is_open:
            raise RuntimeError("the connection is already active")
        OneConnection.is_open = True
        super().__init__()

    def close(self):
        OneConnection.is_open = False


class Rendezvous(Servers):
    """A step or reset ends only once two instances have begun it."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.calls = Path(folder), 0

    def strike(self, method):
        if method not in ("reset", "step"):
            return
        self.calls += 1
        (self.folder / f"{self.calls}-{os.getpid()}").touch()
        deadline = time.monotonic() + PATIENCE
        while len(list(self.folder.glob(f"{self.calls}-*"))) < 2:
            assert time.monotonic() < deadline
            time.sleep(0.01)


class Curriculum(Servers):
    """Changes its loads for good after an episode without a mistake, which random play rarely has."""

    level = 0

    def draw(self, seed):
        self.earned = 0.0
        return super().draw(seed + self.level)

    def step(self, actions):
        result = super().step(actions)
        self.earned += sum(result[1].values())
        self.level += self.earned == 2 * LENGTH
        return result


class Wearing(Servers):
    """Starts every episode alike, but pays less with each one that the instance has played."""

    wear = 0.0

    def step(self, actions):
        observations, rewards, *rest = super().step(actions)
        self.wear += 1.0
        return observations, {name: reward - self.wear for name, reward in rewards.items()}, *rest


class Overheating(Servers):
    """Starts every episode alike, but pays less for good after an episode without a mistake."""

    heat = 0.0

    def draw(self, seed):
        self.earned = 0.0
        return super().draw(seed)

    def step(self, actions):
        observations, rewards, *rest = super().step(actions)
        paid = {name: reward - self.heat for name, reward in rewards.items()}
        self.earned += sum(rewards.values())
        self.heat += self.earned == 2 * LENGTH
        return observations, paid, *rest


class Counting(Servers):
    """Reports its steps since the construction."""

    count = 0

    def step(self, actions):
        self.count += 1
        return *super().step(actions)[:4], {"count": self.count}


class WithoutViewer(Servers):
    def close(self):
        raise AttributeError("no attribute 'viewer'")


def oracle(env, observations):
    """Reads the simulator itself."""
    return env.each(int(env.loads[env.time, 0] > 0.5))


def meddler(env, observations):
    """Leaves the simulator paying nothing, as a switch to its own controller might."""
    env.step = lambda actions: Servers.step(env, dict.fromkeys(actions, 2))
    return dict.fromkeys(observations, 0)


def load_is_high(env, observations):
    return {name: int(load[0] > 0.5) for name, load in observations.items()}
