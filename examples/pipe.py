r"""Your own simulator: a PettingZoo environment, trained without a configuration file.

    python -m camac_dra.run --environment.factory examples.pipe.Pipe --environment.max_episode_length 50 \
        --environment.baselines '[examples.pipe.two_fullest]'

Expect a table after about a minute, in which the trained pumps move half as much water again as random ones,
and about as much as the rule `two_fullest`.
"""

from typing import Any

import numpy as np
from gymnasium import spaces
from pettingzoo import ParallelEnv

Observations = dict[str, np.ndarray]


class Pipe(ParallelEnv):
    """Four pumps share a pipe, which blocks if more than two run at once."""

    def __init__(self) -> None:
        self.metadata = {"name": "pipe"}
        self.possible_agents = [f"pump_{number}" for number in range(4)]

    def observation_space(self, agent: str) -> spaces.Box:
        """A pump observes its tank's level, and the share of fuller tanks."""
        return spaces.Box(0.0, 1.0, (2,), np.float32)

    def action_space(self, agent: str) -> spaces.Discrete:
        """A pump waits or runs."""
        return spaces.Discrete(2)

    def reset(self, seed: int | None = None, options: Any = None) -> tuple[Observations, dict]:
        """Fill the tanks to random levels."""
        self.agents, self.time = list(self.possible_agents), 0
        self.rng = np.random.default_rng(seed)
        self.tanks = self.rng.random(4)
        return self._observe(), {agent: {} for agent in self.agents}

    def step(self, actions: dict[str, int]) -> tuple[Observations, dict, dict, dict, dict]:
        """Reward each pump with the water that it moves."""
        agents, self.time = self.agents, self.time + 1
        pumps = np.array([actions[agent] for agent in agents])
        water = self.tanks * pumps * (pumps.sum() <= 2)
        self.tanks = np.minimum(self.tanks - water + 0.5 * self.rng.random(4), 1.0)
        is_over = self.time == 50
        self.agents = [] if is_over else agents
        rewards = dict(zip(agents, water.tolist(), strict=True))
        terminations, truncations = dict.fromkeys(agents, False), dict.fromkeys(agents, is_over)
        return self._observe(), rewards, terminations, truncations, {agent: {} for agent in agents}

    def _observe(self) -> Observations:
        rows = [[tank, (self.tanks > tank).mean()] for tank in self.tanks]
        return dict(zip(self.possible_agents, np.array(rows, np.float32), strict=True))


def two_fullest(env: Pipe, observations: Observations) -> dict[str, int]:
    """Run the pumps of the two fullest tanks: the rule to compare with."""
    return {agent: int(fuller < 0.5) for agent, (_, fuller) in observations.items()}
