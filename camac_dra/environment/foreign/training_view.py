"""The view of a third-party environment that learners get: ids, neighbours, team rewards, small pictures.

Axes: B parallel environments, N agents.
"""

from __future__ import annotations

import math
from typing import Any

import numpy as np
from gymnasium import spaces

from camac_dra.environment.foreign.base import ThirdPartyEnvironment
from camac_dra.environment.foreign.neighbours import Neighbours, graph_rows
from camac_dra.environment.foreign.pictures import Picture
from camac_dra.environment.vector_api import StepResult

MASKED = "masked/"  # in the metrics of a training episode, precedes the id of each of the `masked_agents`


class TrainingView:
    """Wraps a third-party environment for training. Evaluation uses the environment itself.

    With ids or a picture, observations are flat, and with neighbours they are `graph_rows` of flat ones. They
    are float32, unless they hold a picture of bytes. Other attributes are those of the wrapped environment.

    Attributes:
        env: the wrapped environment.
        num_ids: the length of the one-hot agent id at the end of each observation; N or 0.
        team_reward: whether every agent, even an absent one, receives the sum of all rewards.
        picture: the layout of the picture that a convolutional network will read, if any.
        neighbours: the agents whose observations each agent receives too, if any.
    """

    def __init__(
        self,
        env: ThirdPartyEnvironment,
        *,
        agent_ids: bool,
        team_reward: bool,
        picture: Picture | None,
        neighbours: Neighbours | None = None,
    ) -> None:
        self.env = env
        self.num_ids = len(env.agent_ids) if agent_ids else 0
        self.picture = picture
        self.team_reward = team_reward
        self.neighbours = neighbours
        self._flat = agent_ids or picture is not None or neighbours is not None
        space = env.single_observation_space
        self._dtype = np.uint8 if picture is not None and space.dtype == np.uint8 else np.float32
        low = space.low.astype(self._dtype)
        high = space.high.astype(self._dtype)
        if self._flat:
            low, high = flat_inputs(np.array([[low, high]]), picture, 0)[0]
            low = np.pad(low, (0, self.num_ids))
            high = np.pad(high, (0, self.num_ids), constant_values=1)
        if neighbours is not None:
            self.shows_rows = True
            rows = (1 + len(neighbours[0]), 1)
            low = np.tile(np.pad(low.clip(max=0), (0, 1)), rows)  # empty rows are zero
            high = np.tile(np.pad(high.clip(min=0), (0, 1), constant_values=1), rows)
        self.single_observation_space = spaces.Box(low, high, dtype=self._dtype)

    def __getattr__(self, name: str) -> Any:
        if name == "env":  # not set yet while the view is being unpickled
            raise AttributeError(name)
        return getattr(self.env, name)

    @property
    def observations(self) -> np.ndarray:
        """The current observations (B, N, ...), as the networks receive them."""
        return self._convert(self.env.observations, self.env.present)

    def reset(self, seed: int | None = None) -> np.ndarray:
        """Reset all environments and return `observations`."""
        return self._convert(self.env.reset(seed), self.env.present)

    def step(self, actions: np.ndarray) -> StepResult:
        """Step all environments. The episode metrics keep the environment's own rewards."""
        result = self.env.step(actions)
        result.observations = self._convert(result.observations, result.present)
        if result.final_observations is not None:
            remaining = (result.active & ~result.terminated)[result.done]  # had the episodes gone on
            result.final_observations = self._convert(result.final_observations, remaining)
            masked = {f"{MASKED}{agent}": 1.0 for agent in self.env.masked_agents}
            result.episodes[-1].update(masked)
        if self.team_reward:
            result.rewards = result.rewards.sum(1, keepdims=True).repeat(len(self.env.agent_ids), axis=1)
        return result

    def _convert(self, observations: np.ndarray, present: np.ndarray) -> np.ndarray:
        observations = observations.astype(self._dtype, copy=False)
        if self._flat:
            observations = flat_inputs(observations, self.picture, self.num_ids)
        return observations if self.neighbours is None else graph_rows(observations, self.neighbours, present)


def flat_inputs(
    observations: np.ndarray, picture: Picture | None, num_ids: int, agents: np.ndarray | None = None
) -> np.ndarray:
    """Flatten observations (B, n, ...) to (B, n, F + num_ids), ending each with its agent's one-hot id.

    A ``picture`` is scaled down first. ``agents`` (n,) holds the agents' indices. By default, the
    observations are those of all agents in order.
    """
    if picture is not None:
        observations = picture.scale_down(observations)
    batch_shape = observations.shape[:2]
    size = math.prod(observations.shape[2:])
    flat = observations.reshape(*batch_shape, size)
    if not num_ids:
        return flat
    result = np.zeros((*batch_shape, size + num_ids), observations.dtype)
    result[..., :size] = flat
    positions = np.arange(batch_shape[1])
    result[:, positions, size + (positions if agents is None else agents)] = 1
    return result
