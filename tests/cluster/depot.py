"""A user's folder: a ``MultiAgentEnv`` with modules and data files, whose reward shows their versions."""

import yaml

STEPS = 5
REWARD_LOG = "rewards.log"  # in the home folder of each node that has stepped a simulator
SIMULATOR = f"""
from pathlib import Path

import numpy as np
from gymnasium.spaces import Box, Discrete
from ray.rllib.env.multi_agent_env import MultiAgentEnv


class Depot(MultiAgentEnv):
    def __init__(self, config):
        from tariff.bonus import BONUS

        super().__init__()
        self.agents = self.possible_agents = [f"truck_{{i}}" for i in range(config["agents"])]
        self.observation_spaces = dict.fromkeys(self.agents, Box(0, 1, (1,)))
        self.action_spaces = dict.fromkeys(self.agents, Discrete(2))
        files = [config["fee"], Path(__file__).parent / "data" / "fee.txt", "data/fee.txt"]
        self.reward = BONUS + sum(float(Path(file).read_text()) for file in files) / len(files)

    def reset(self, *, seed=None, options=None):
        super().reset(seed=seed)
        self.steps = 0
        return self.observe(), {{}}

    def step(self, actions):
        self.steps += 1
        with open(Path.home() / "{REWARD_LOG}", "a") as log:
            print(self.reward, file=log)
        rewards = dict.fromkeys(self.agents, self.reward)
        return self.observe(), rewards, {{"__all__": False}}, {{"__all__": self.steps == {STEPS}}}, {{}}

    def observe(self):
        return {{agent: self.np_random.random(1, np.float32) for agent in self.agents}}
"""


def write_depot(folder, *, agents, bonus, fee):
    """Write the folder. Every agent earns ``bonus + fee`` per step; the YAML has the number of agents."""
    environment = {
        "factory": "depot.Depot",
        "factory_options": {"config": {"agents": agents, "fee": "./data/fee.txt"}},
        "max_episode_length": STEPS,
        "competitive": False,
    }
    training = {"num_episodes": 8, "total_envs": 2, "fragment_length": 2 * STEPS, "evaluation_episodes": 2}
    files = {
        "depot.py": SIMULATOR,
        "tariff/bonus.py": f"BONUS = {bonus}\n",
        "data/fee.txt": str(fee),
        "depot.yaml": yaml.safe_dump({"environment": environment, "training": training}),
    }
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
