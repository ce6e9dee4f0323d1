"""Environments with composite action spaces. Each rejects an action that is outside its space or masked."""

from typing import Any

import numpy as np
from gymnasium import spaces
from ray.rllib.env.multi_agent_env import MultiAgentEnv
from ray.rllib.utils.spaces.simplex import Simplex

LENGTH = 5
POOLS = 3
SHARE_ERROR = 0.5  # the distance from the right share at which the reward reaches 0

EVERYTHING = spaces.Dict(  # not in the order of its keys
    split=Simplex((2, 3)),
    pool=spaces.Discrete(3, start=-1),
    more=spaces.Tuple(
        (
            spaces.MultiBinary(2),
            spaces.Box(10.0, np.inf, (1,)),
            spaces.Dict(levels=spaces.MultiDiscrete([2, 4]), count=spaces.Box(0, np.inf, (), np.int64)),
        )
    ),
    grid=spaces.Box(-3.0, 5.0, (2, 2), np.float64),
)
SPACES: dict[str, list[spaces.Space]] = {
    "everything": [EVERYTHING] * 2,
    "different": [EVERYTHING, spaces.Discrete(4), spaces.Box(-np.inf, 1.0, (2,))],
    "unmasked": [spaces.Tuple([spaces.Discrete(2), Simplex((3,))])] * 2,
    "simplex": [Simplex((3,))] * 2,
    "half_bounded": [spaces.Box(np.float32([10, 0]), np.float32([np.inf, 200]))] * 2,
}


class AnySpaces(MultiAgentEnv):
    """Agents with the action spaces ``SPACES[config["spaces"]]``; each earns 1 per step."""

    def __init__(self, config: Any) -> None:
        super().__init__()
        own = SPACES[config["spaces"]]
        self.agents = self.possible_agents = [f"agent_{index}" for index in range(len(own))]
        self.observation_spaces = dict.fromkeys(self.agents, spaces.Box(0, 1, (2,)))
        self.action_spaces = dict(zip(self.agents, own, strict=True))

    def reset(self, *, seed: int | None = None, options: Any = None) -> tuple[dict, dict]:
        super().reset(seed=seed)
        self.time = 0
        return self._observe(), self._infos()

    def step(self, actions: dict[str, Any]) -> tuple[dict, dict, dict, dict, dict]:
        for agent, action in actions.items():
            assert self.action_spaces[agent].contains(action), action
            assert not isinstance(action, dict) or action["pool"] != -1, action
        self.time += 1
        ended = {"__all__": self.time == LENGTH}
        return self._observe(), dict.fromkeys(actions, 1.0), ended, {"__all__": False}, self._infos()

    def _observe(self) -> dict:
        return {agent: self.np_random.random(2, np.float32) for agent in self.agents}

    def _infos(self) -> dict:
        masked = (agent for agent, space in self.action_spaces.items() if space is EVERYTHING)
        return {agent: {"action_mask": {"pool": np.int8([0, 1, 1])}} for agent in masked}


class Placement(MultiAgentEnv):
    """Two servers each see a job's pool and size, and choose a pool and a share.

    A server earns 1 for the right pool and share, less for another share, and 0 for another pool. The best
    return is therefore 10. One of the wrong pools is masked.
    """

    def __init__(self, config: Any = None) -> None:
        super().__init__()
        self.agents = self.possible_agents = ["server_0", "server_1"]
        seen = spaces.Dict(job=spaces.Box(0, 1, (POOLS + 1,)), action_mask=spaces.Box(0, 1, (POOLS,)))
        self.observation_spaces = dict.fromkeys(self.agents, seen)
        action = spaces.Dict(share=spaces.Box(2, 4, (1,)), pool=spaces.Discrete(POOLS))
        self.action_spaces = dict.fromkeys(self.agents, action)

    def reset(self, *, seed: int | None = None, options: Any = None) -> tuple[dict, dict]:
        super().reset(seed=seed)
        self.time = 0
        return self._next_jobs(), {}

    def step(self, actions: dict[str, Any]) -> tuple[dict, dict, dict, dict, dict]:
        rewards = {}
        for agent, action in actions.items():
            pool, size = self.jobs[agent]
            assert self.action_spaces[agent].contains(action), action
            assert action["pool"] != (pool + 1) % POOLS, action
            error = abs((action["share"][0] - 2.0) / 2.0 - size)
            rewards[agent] = float(action["pool"] == pool) * max(0.0, 1.0 - float(error) / SHARE_ERROR)
        self.time += 1
        return self._next_jobs(), rewards, {"__all__": self.time == LENGTH}, {"__all__": False}, {}

    def _next_jobs(self) -> dict:
        self.jobs = {a: (int(self.np_random.integers(POOLS)), self.np_random.random()) for a in self.agents}
        one_hot = np.eye(POOLS, dtype=np.float32)
        return {
            agent: {"job": np.float32([*one_hot[pool], size]), "action_mask": 1 - one_hot[(pool + 1) % POOLS]}
            for agent, (pool, size) in self.jobs.items()
        }


def perfect_placement(env: Any, observations: dict[str, Any]) -> dict[str, Any]:
    """The best policy for `Placement`, as a baseline."""
    return {
        agent: {"pool": seen["job"][:POOLS].argmax(), "share": [2.0 + 2.0 * seen["job"][POOLS]]}
        for agent, seen in observations.items()
    }
