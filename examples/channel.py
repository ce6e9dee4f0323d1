"""Your own simulator: an RLlib ``MultiAgentEnv`` that uses nothing of camac_dra.

    python -m camac_dra.run --config examples/channel.yaml

Six stations in a ring share a radio channel, and a packet gets through only if both neighbours are silent.
The two functions at the end are the baselines to beat.

Expect a table after about a minute, in which packets wait about 40 % less under the trained agents than
under `take_turns`. docs/environments.md goes on to deploy and export the agents.
"""

from typing import Any

import numpy as np
from gymnasium.spaces import Box, Discrete
from ray.rllib.env.multi_agent_env import MultiAgentEnv

Observations = dict[str, np.ndarray]


class Channel(MultiAgentEnv):
    """A station observes its queue and whether it is its turn, and then waits or sends."""

    def __init__(self, config: dict[str, Any] | None = None) -> None:
        super().__init__()
        self.days = (config or {}).get("days", [0, 300])  # each day has its own traffic
        self.agents = self.possible_agents = [f"station_{i}" for i in range(6)]
        self.observation_spaces = dict.fromkeys(self.agents, Box(0, 50, (2,)))
        self.action_spaces: dict[str, Discrete] = dict.fromkeys(self.agents, Discrete(2))

    def reset(self, *, seed: int | None = None, options: Any = None) -> tuple[Observations, dict]:
        """Start a random day with empty queues."""
        super().reset(seed=seed)
        day = self.np_random.integers(*self.days)
        self.rates = np.random.default_rng(day).uniform(0, 0.5, 6)
        self.queues, self.slot, self.waited, self.packets = np.zeros(6), 0, 0.0, 0
        return self._observe(), {}

    def step(self, actions: dict[str, int]) -> tuple[Observations, dict, dict, dict, dict]:
        """Play one slot. A station pays for its own queue and those of its neighbours."""
        sends = np.array([actions[agent] == 1 for agent in self.agents]) & (self.queues > 0)
        self.queues -= sends & ~np.roll(sends, 1) & ~np.roll(sends, -1)
        nearby = self.queues + np.roll(self.queues, 1) + np.roll(self.queues, -1)
        self.waited += self.queues.sum()
        arrivals = self.np_random.random(6) < self.rates
        self.queues += arrivals
        self.packets += arrivals.sum()
        self.slot += 1
        rewards = dict(zip(self.agents, -nearby / 10, strict=True))
        infos = {"__common__": {"delay": self.waited / max(self.packets, 1)}}
        return self._observe(), rewards, {"__all__": False}, {"__all__": self.slot == 50}, infos

    def _observe(self) -> Observations:
        turns = (self.slot + np.arange(6)) % 2
        return dict(zip(self.agents, np.array([self.queues, turns], np.float32).T, strict=True))


def take_turns(env: Any, observations: Observations) -> dict[str, int]:
    """Let odd and even stations alternate."""
    return {agent: int(turn) for agent, (_, turn) in observations.items()}


def longest_queue(env: Any, observations: Observations) -> dict[str, int]:
    """Let a station send if its queue is longer than both neighbours'. Turns break ties."""
    rank = np.array([queue + turn / 2 for queue, turn in observations.values()])
    sends = (rank > np.roll(rank, 1)) & (rank > np.roll(rank, -1))
    return dict(zip(observations, sends.astype(int), strict=True))
