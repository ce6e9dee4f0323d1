"""Any number of agents with four other neighbours in every step, at a cost that grows with their number."""

from collections.abc import Sequence
from typing import Any

import numpy as np
from gymnasium import spaces
from pettingzoo import ParallelEnv

from camac_dra.coordination.conflict_resolver import Conflict, ConflictResolver


class Crowd(ParallelEnv):
    """An agent earns 1 for naming the sign of its first neighbour's first feature."""

    def __init__(self, size: int) -> None:
        self.possible_agents = [f"agent_{number}" for number in range(size)]
        self.spaces: tuple[Any, Any] = spaces.Box(-1.0, 1.0, (8,)), spaces.Discrete(2)

    def observation_space(self, agent: str) -> spaces.Space[Any]:
        """Return the space of eight random features."""
        return self.spaces[0]

    def action_space(self, agent: str) -> spaces.Space[Any]:
        """Return the space of the two signs."""
        return self.spaces[1]

    def reset(self, seed: int | None = None, options: Any = None) -> tuple[dict[str, Any], dict[str, Any]]:
        """Start an episode, which never ends by itself."""
        self.rng = np.random.default_rng(seed)
        self.agents = list(self.possible_agents)
        return self._observe()

    def step(self, actions: dict[str, int]) -> tuple[dict[str, Any], ...]:
        """Pay the agents, and draw new features and neighbours."""
        pairs = zip(self.agents, self.signs, strict=True)
        rewards = {name: float(actions[name] == sign) for name, sign in pairs}
        observations, infos = self._observe()
        return observations, rewards, dict.fromkeys(rewards, False), dict.fromkeys(rewards, False), infos

    def _observe(self) -> tuple[dict[str, Any], dict[str, Any]]:
        names = self.agents
        features = self.rng.uniform(-1.0, 1.0, (len(names), 8)).astype(np.float32)
        heard = (np.arange(len(names))[:, None] + self.rng.integers(1, len(names), (len(names), 4))) % len(
            names
        )
        self.signs = (features[heard[:, 0], 0] > 0.0).tolist()
        lists = zip(names, heard.tolist(), strict=True)
        infos = {name: {"neighbors": [names[other] for other in row]} for name, row in lists}
        return dict(zip(names, features, strict=True)), infos


def claims(env: Crowd, agent: str, action: int) -> dict[int, float]:
    """Return the two places on a ring that action 1 claims. Each is shared with another agent."""
    place = int(agent.removeprefix("agent_"))
    return {place: 1.0, (place + 1) % len(env.agents): 1.0} if action else {}


class FirstListed(ConflictResolver):
    """A resolver in Python."""

    def resolve(self, conflicts: Sequence[Conflict]) -> dict[str, float]:
        """Give the whole resource to the first claim."""
        return {conflicts[0][0]: self.capacity_for(conflicts)}
