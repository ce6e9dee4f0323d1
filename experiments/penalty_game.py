"""The penalty game of Claus and Boutilier 1998, repeated 25 times as in Papoudakis et al. 2021."""

from typing import Any

import gymnasium
import numpy as np
from gymnasium import spaces

ROUNDS = 25


class PenaltyGame(gymnasium.Env[Any, Any]):
    """Two agents earn 10 if one takes the first action and the other the last, and ``k`` if both take either.

    They observe a constant, so a shared policy can split these roles only by agent id.
    """

    observation_space = spaces.Tuple([spaces.Box(0.0, 1.0, (1,))] * 2)
    action_space = spaces.Tuple([spaces.Discrete(3)] * 2)

    def __init__(self, k: float = 0.0) -> None:
        self._payoffs = np.array([[k, 0.0, 10.0], [0.0, 2.0, 0.0], [10.0, 0.0, k]])
        self._observations = np.zeros((2, 1), np.float32)
        self._round = 0

    def reset(self, *, seed: int | None = None, options: Any = None) -> tuple[Any, dict[str, Any]]:
        """Start with the first round."""
        self._round = 0
        return self._observations, {}

    def step(self, action: Any) -> tuple[Any, float, bool, bool, dict[str, Any]]:
        """Play one round, and return the team's payoff."""
        self._round += 1
        return self._observations, float(self._payoffs[action]), False, self._round == ROUNDS, {}
