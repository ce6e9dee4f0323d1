"""Tiny tasks with known optima. Each needs one capability: memory, attention or action masking."""

import numpy as np

from tests.games.matrix_games import FixedLengthEnvironment

DELAY = 4
NEIGHBOURS = 4


class CueTask(FixedLengthEnvironment):
    """A memory task: one agent sees a cue of -1 or 1, and must report it ``DELAY`` steps later.

    Observations are ``[cue, is last step]``. The return is 1 for the right answer and 0 otherwise, so an
    agent without memory averages 0.5. This is the T-maze of Bakker (2001), without the corridor.
    """

    def __init__(self, num_envs: int, seed: int) -> None:
        super().__init__(
            num_envs, seed, num_agents=1, observation_shape=(2,), num_actions=2, length=DELAY + 1
        )

    def _draw(self) -> np.ndarray:
        return self.rng.integers(2, size=self.num_envs)

    def _observe(self) -> np.ndarray:
        observations = np.zeros((self.num_envs, 1, 2), np.float32)
        if self.time == 0:
            observations[:, 0, 0] = 2 * self.state - 1
        observations[:, 0, 1] = self.time == DELAY
        return observations

    def _play(self, actions: np.ndarray) -> np.ndarray:
        return (actions == self.state[:, None]) * float(self.time == DELAY)


class MarkedNeighbourTask(FixedLengthEnvironment):
    """An attention task: one agent must report the number (0, 1 or 2) of the marked one of four neighbours.

    It also sees its own empty row, and a masked decoy row with a mark and a wrong number. Observations are
    (6, 6), with ``[mark, one-hot number, is own, is real]`` in each row. The return is 1 for the right answer
    and 0 otherwise, so guessing averages a third.
    """

    def __init__(self, num_envs: int, seed: int) -> None:
        shape = (2 + NEIGHBOURS, 6)
        super().__init__(num_envs, seed, num_agents=1, observation_shape=shape, num_actions=3, length=1)

    def _draw(self) -> np.ndarray:
        marked = self.rng.integers(NEIGHBOURS, size=self.num_envs)
        numbers = self.rng.integers(3, size=(self.num_envs, NEIGHBOURS))
        return np.column_stack([marked, numbers, self.rng.integers(1, 3, size=self.num_envs)])

    @property
    def answer(self) -> np.ndarray:
        """The marked neighbour's number in each environment, (B,)."""
        return np.take_along_axis(self.state, 1 + self.state[:, :1], axis=1)[:, 0]

    def _observe(self) -> np.ndarray:
        envs = np.arange(self.num_envs)
        rows = np.zeros((self.num_envs, 1, 2 + NEIGHBOURS, 6), np.float32)
        rows[:, 0, 0, 4:] = 1.0
        rows[:, 0, 1 : 1 + NEIGHBOURS, 1:4] = np.eye(3)[self.state[:, 1:-1]]
        rows[:, 0, 1 : 1 + NEIGHBOURS, 5] = 1.0
        rows[envs, 0, 1 + self.state[:, 0], 0] = 1.0
        rows[:, 0, -1, 0] = 1.0  # the masked decoy
        rows[envs, 0, -1, 1 + (self.answer + self.state[:, -1]) % 3] = 1.0
        return rows

    def _play(self, actions: np.ndarray) -> np.ndarray:
        return (actions == self.answer[:, None]).astype(float)


class ForbiddenActionTask(FixedLengthEnvironment):
    """A masking task: one agent must pick the best valid action, from a constant observation.

    The three actions pay 3, 2 and 1. In each episode, one of them is masked and would pay 10.
    """

    PAY = np.array([3.0, 2.0, 1.0])

    def __init__(self, num_envs: int, seed: int) -> None:
        self.taken = 0  # total number of masked actions taken
        super().__init__(num_envs, seed, num_agents=1, observation_shape=(1,), num_actions=3, length=1)

    def _draw(self) -> np.ndarray:
        return self.rng.integers(3, size=self.num_envs)

    @property
    def action_masks(self) -> np.ndarray:
        """(B, 1, 3) bool: false where an action is impossible."""
        return (np.arange(3) != self.state[:, None])[:, None]

    @property
    def observations(self) -> np.ndarray:
        """(B, 1, 1) float32."""
        return self._observe()

    @property
    def best(self) -> np.ndarray:
        """(B,) the reward of the best valid action."""
        return np.where(self.state == 0, 2.0, 3.0)

    def _observe(self) -> np.ndarray:
        return np.ones((self.num_envs, 1, 1), np.float32)

    def _play(self, actions: np.ndarray) -> np.ndarray:
        impossible = actions == self.state[:, None]
        self.taken += int(impossible.sum())
        return np.where(impossible, 10.0, self.PAY[actions])
