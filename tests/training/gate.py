"""A third-party environment whose jobs join and leave, and whose policy decides how many appear."""

import os
from pathlib import Path
from typing import Any

import numpy as np
from gymnasium import spaces
from ray.rllib.env.multi_agent_env import MultiAgentEnv

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config

JOBS = 4
STEPS = JOBS + 1


class Gate(MultiAgentEnv):
    """The gate earns 3 for the first job that it admits, and 1 for each other. A job earns 0.5 and leaves.

    Options: ``end`` is ``terminated``, ``truncated`` or ``never``. With ``ports``, an open instance holds a
    file there that is named after its indices. With ``days``, they also choose its data.
    """

    def __init__(self, config: Any) -> None:
        super().__init__()
        self.config = config
        self.agents = self.possible_agents = ["gate", *(f"job_{index}" for index in range(JOBS))]
        self.observation_spaces = dict.fromkeys(self.agents, spaces.Box(-1, 1, (2,)))
        self.action_spaces = dict.fromkeys(self.agents, spaces.Discrete(2))
        self.port = None
        if "ports" in config:
            self.port = Path(config["ports"], f"{config.worker_index}_{config.vector_index}")
            with open(f"{config['ports']}.log", "a") as log:  # also shows errors that a check swallows
                log.write(f"{self.port.name} {'taken' if self.port.exists() else 'free'} {os.getpid()}\n")
            self.port.touch(exist_ok=False)

    def reset(self, *, seed: int | None = None, options: Any = None) -> Any:
        super().reset(seed=seed)
        self.time = 0
        days = self.config.get("days")
        self.load = self.config.vector_index % days / days if days else self.np_random.random()
        return {"gate": np.float32([0.0, self.load])}, {}

    def step(self, actions: Any) -> Any:
        jobs = [agent for agent in actions if agent != "gate"]
        admitted = [f"job_{self.time}"] if actions["gate"] and self.time < JOBS else []
        rewards = {"gate": len(admitted) * (1.0 if self.time else 3.0), **dict.fromkeys(jobs, 0.5)}
        rewards["gate"] += self.load * ("days" in self.config and not self.time)
        self.time += 1
        end = self.config.get("end", "terminated") if self.time == STEPS else None
        observation = np.float32([min(self.time / STEPS, 1.0), self.load])
        terminations = {**dict.fromkeys(jobs, True), "__all__": end == "terminated"}
        observations = dict.fromkeys([*actions, *admitted], observation)
        return observations, rewards, terminations, {"__all__": end == "truncated"}, {}

    def close(self) -> None:
        if self.port is not None:
            self.port.unlink()


def first_only(env: Any, observations: Any) -> dict[str, int]:
    """Earn 3.5 with two agents."""
    return {agent: int(observation[0] == 0.0) for agent, observation in observations.items()}


def admit_all(env: Any, observations: Any) -> dict[str, int]:
    """Earn 8 with five agents."""
    return dict.fromkeys(observations, 1)


def gate_config(folder: Path, options: dict[str, Any] | None = None, **settings: Any) -> Config:
    """Return a run of two iterations. ``settings`` have two underscores in place of a dot."""
    environment = {
        "factory": f"{__name__}.Gate",
        "factory_options": {"config": options or {}},
        "baselines": [f"{__name__}.first_only", f"{__name__}.admit_all"],
        "max_episode_length": STEPS,
    }
    training = {
        "num_episodes": 4,
        "total_envs": 2,
        "fragment_length": STEPS,
        "evaluation_episodes": 4,
        "evaluation_interval": 1,
        "output_dir": str(folder),
        "name": "run",
    }
    sections = {"environment": environment, "model": {"hidden_sizes": [4]}, "training": training}
    return build_config(sections, {name.replace("__", "."): value for name, value in settings.items()})
