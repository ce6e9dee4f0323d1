"""A simulator whose steps sleep, so that many instances run at full speed on few cores."""

import os
import time
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
from gymnasium import spaces
from pettingzoo import ParallelEnv

AGENTS = 4
FEATURES = 8
CHOICES = 3
EPISODE_STEPS = 100


class SleepingSimulator(ParallelEnv):
    """An agent earns 1 for choosing the largest of its first three features, so the best return is 100."""

    metadata: ClassVar[dict[str, Any]] = {"name": "sleeping"}

    def __init__(self, log: str, step_seconds: float, spread: float) -> None:
        """Create the simulator.

        Args:
            log: a file that gets one line per step: the process id, the start time and the seconds slept.
            step_seconds: the mean duration of a step.
            spread: the standard deviation of that duration's logarithm, between episodes.
        """
        self.possible_agents = [f"agent_{index}" for index in range(AGENTS)]
        self._log = Path(log)
        self._mean_seconds = step_seconds
        self._spread = spread

    def observation_space(self, agent: str) -> spaces.Box:
        """Return the space of the features."""
        return spaces.Box(0.0, 1.0, (FEATURES,), np.float32)

    def action_space(self, agent: str) -> spaces.Discrete:
        """Return the space of the choices."""
        return spaces.Discrete(CHOICES)

    def reset(self, seed: int | None = None, options: Any = None) -> tuple[Any, Any]:
        """Begin an episode, and draw its speed."""
        self.agents = list(self.possible_agents)
        self._steps = 0
        self._generator = np.random.default_rng(seed)
        self._seconds = self._mean_seconds * self._generator.lognormal(-(self._spread**2) / 2, self._spread)
        return self._draw_observations(), self._infos()

    def step(self, actions: dict[str, int]) -> tuple[Any, Any, Any, Any, Any]:
        """Sleep, and reward the right choices."""
        with self._log.open("a") as log:
            log.write(f"{os.getpid()} {time.time()} {self._seconds}\n")
        time.sleep(self._seconds)
        best = self._features[:, :CHOICES].argmax(axis=1)
        rewards = {agent: float(actions[agent] == best[index]) for index, agent in enumerate(self.agents)}
        self._steps += 1
        terminated = dict.fromkeys(self.agents, False)
        truncated = dict.fromkeys(self.agents, self._steps == EPISODE_STEPS)
        if self._steps == EPISODE_STEPS:
            self.agents = []
        return self._draw_observations(), rewards, terminated, truncated, self._infos()

    def _draw_observations(self) -> dict[str, np.ndarray]:
        self._features = self._generator.random((AGENTS, FEATURES), np.float32)
        return dict(zip(self.possible_agents, self._features, strict=True))

    def _infos(self) -> dict[str, dict[str, Any]]:
        return {agent: {} for agent in self.possible_agents}
