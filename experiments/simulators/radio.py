"""Eight radio links that share two channels. Only neighbours in the simulator's graph interfere.

A link sees its own queue, whether its source is bursting, and its rate on each channel. Action 0 is silence,
and 1 or 2 a channel. Neighbours that send on the same channel both lose the slot.
"""

from typing import Any, ClassVar

import numpy as np
from gymnasium import spaces
from pettingzoo import ParallelEnv

CHANNELS, MAX_QUEUE, SLOTS = 2, 12.0, 40
LAYOUT_SEED = 3

Observations = dict[str, np.ndarray]


class Radio(ParallelEnv):
    """Each link interferes with its three nearest links, and is paid for their packets too."""

    metadata: ClassVar[dict[str, Any]] = {"name": "radio"}

    def __init__(self, links: int = 8) -> None:
        self.possible_agents = [f"link_{number}" for number in range(links)]
        positions = np.random.default_rng(LAYOUT_SEED).random((links, 2))
        distances = np.linalg.norm(positions[:, None] - positions, axis=2)
        self.near = np.zeros((links, links), bool)
        np.put_along_axis(self.near, distances.argsort(1)[:, 1:4], True, 1)
        self.near |= self.near.T
        self.neighbours = [np.array(self.possible_agents)[row].tolist() for row in self.near]
        self.spaces: tuple[Any, Any] = (
            spaces.Box(0.0, MAX_QUEUE, (2 + CHANNELS,)),
            spaces.Discrete(1 + CHANNELS),
        )

    def observation_space(self, agent: str) -> spaces.Space[Any]:
        """Return the space of the queue, the burst flag and the rates."""
        return self.spaces[0]

    def action_space(self, agent: str) -> spaces.Space[Any]:
        """Return the space of silence and the channels."""
        return self.spaces[1]

    def reset(self, seed: int | None = None, options: Any = None) -> tuple[Observations, dict[str, Any]]:
        """Start with short queues."""
        self.rng = np.random.default_rng(seed)
        self.agents, self.slot = list(self.possible_agents), 0
        self.burst = self.rng.random(len(self.near)) < 0.4
        self.queue = self.rng.integers(0, 3, len(self.near)).astype(float)
        return self._observe(), self._infos(*np.zeros((2, len(self.near))))

    def step(self, actions: dict[str, int]) -> tuple[dict[str, Any], ...]:
        """Play one slot."""
        names = self.possible_agents
        channel = np.array([actions[name] for name in names]) * (self.queue > 0)
        clash = ((channel[:, None] == channel) & self.near).any(1) & (channel > 0)
        sent = np.minimum(self.queue, self.rate[np.arange(len(names)), channel - 1]) * (channel > 0) * ~clash
        self.burst ^= self.rng.random(len(names)) < np.where(self.burst, 0.15, 0.1)
        self.queue = np.minimum(
            self.queue - sent + self.rng.poisson(np.where(self.burst, 1.9, 0.1)), MAX_QUEUE
        )
        self.slot += 1
        self.agents = [] if self.slot == SLOTS else names
        rewards = dict(zip(names, ((sent + self.near @ sent) / 10).tolist(), strict=True))
        ends = dict.fromkeys(names, False), dict.fromkeys(names, not self.agents)
        return self._observe(), rewards, *ends, self._infos(sent, clash.astype(float))

    def _observe(self) -> Observations:
        self.rate = self.rng.integers(1, 5, (len(self.near), CHANNELS)).astype(float)
        rows = np.column_stack([self.queue, self.burst, self.rate]).astype(np.float32)
        return dict(zip(self.possible_agents, rows, strict=True))

    def _infos(self, sent: np.ndarray, clash: np.ndarray) -> dict[str, Any]:
        keys = "neighbors", "sent", "clash", "queue"
        rows = zip(self.possible_agents, self.neighbours, sent, clash, self.queue, strict=True)
        return {name: dict(zip(keys, values, strict=True)) for name, *values in rows}


def local_max(env: Radio, observations: Observations) -> dict[str, int]:
    """The talking rule: each link announces its best channel and its gain, and the highest nearby sends."""
    rows = np.array(list(observations.values()))
    best = rows[:, 2:].argmax(1)
    gain = np.minimum(rows[:, 0], rows[:, 2:].max(1))
    rank = gain + rows[:, 0] / 100 + np.arange(len(rows)) / 1e4
    is_beaten = (env.near & (best[:, None] == best) & (rank > rank[:, None])).any(1)
    return dict(zip(observations, ((best + 1) * (~is_beaten & (gain > 0))).tolist(), strict=True))
