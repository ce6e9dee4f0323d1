"""Small environments with RLlib's API."""

import json
from pathlib import Path
from typing import Any

import numpy as np
from gymnasium import spaces
from ray.rllib.env.multi_agent_env import MultiAgentEnv

TWO = spaces.Discrete(2)


class Scripted(MultiAgentEnv):
    """Observes the agents in ``first``, then returns the ``steps``; the last of them repeats for ever.

    A step is (observed agents, rewards, terminations, truncations). An observation is the number of steps.
    """

    def __init__(self, env_config: Any) -> None:
        super().__init__()
        self.config = env_config
        self.possible_agents = ["a", "b", "c"]
        self.observation_space = spaces.Box(0.0, np.inf, (1,))
        self.action_space = TWO

    def observe(self, agents: str) -> dict[str, np.ndarray]:
        return {agent: np.float32([len(self.acted)]) for agent in agents}

    def reset(self, *, seed: int | None = None, options: Any = None) -> Any:
        self.acted: list[str] = []
        return self.observe(self.config.get("first", "abc")), {}

    def step(self, action_dict: Any) -> Any:
        steps = self.config["steps"]
        agents, *outcome = steps[min(len(self.acted), len(steps) - 1)]
        self.acted.append("".join(action_dict))
        return self.observe(agents), *outcome, {"__common__": {"time": len(self.acted)}}


class Matching(MultiAgentEnv):
    """Agents 0 and 1 earn 1 for repeating their signal, in each of four steps. The masked action 2 earns 9.

    With ``log`` in its configuration, an instance that is stepped writes its context to that folder.
    """

    def __init__(self, config: Any) -> None:
        super().__init__()
        self.config = config
        self.agents = self.possible_agents = [0, 1]
        parts = {"observations": spaces.Box(0.0, 1.0, (2,)), "action_mask": spaces.Box(0.0, 1.0, (3,))}
        self.observation_spaces = dict.fromkeys(self.possible_agents, spaces.Dict(parts))
        self.action_spaces = dict.fromkeys(self.possible_agents, spaces.Discrete(3))

    def observe(self) -> dict[int, Any]:
        self.signals = self.np_random.integers(2, size=2)
        return {
            agent: {"observations": np.eye(2, dtype=np.float32)[signal], "action_mask": np.float32([1, 1, 0])}
            for agent, signal in enumerate(self.signals)
        }

    def reset(self, *, seed: int | None = None, options: Any = None) -> Any:
        super().reset(seed=seed)
        self.time = 0
        return self.observe(), {}

    def step(self, action_dict: Any) -> Any:
        if "log" in self.config:
            place = [self.config.worker_index, self.config.vector_index, self.config.num_workers]
            Path(self.config["log"], json.dumps(place)).touch()
        self.time += 1
        rewards = {
            i: 9.0 if action == 2 else float(action == self.signals[i]) for i, action in action_dict.items()
        }
        return self.observe(), rewards, {"__all__": False}, {"__all__": self.time == 4}, {}


def make_scripted(cfg: Any) -> Scripted:
    return Scripted(cfg)


def make_indirectly(settings: Any = None) -> Any:
    """Nothing but the result shows that this is RLlib's kind of creator."""
    return make_scripted(settings)


def make_by_worker(settings: Any) -> Any:
    assert settings.worker_index >= 0
    return make_scripted(settings)
