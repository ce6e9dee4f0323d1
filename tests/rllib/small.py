"""Small RLlib configurations, a custom allocation mechanism and a custom network."""

from functools import partial
from typing import Any

import numpy as np
from ray.rllib.algorithms.algorithm_config import AlgorithmConfig
from ray.rllib.algorithms.appo import APPOConfig
from ray.rllib.algorithms.dqn import DQNConfig
from ray.rllib.algorithms.impala import IMPALAConfig
from ray.rllib.algorithms.ppo import PPOConfig
from ray.rllib.algorithms.sac import SACConfig
from torch import nn

from camac_dra.environment.allocation import get_mechanism
from camac_dra.models import BaseModel
from camac_dra.rllib import (
    APPOArrays,
    ConflictResolution,
    IMPALAArrays,
    ObservationScaling,
    PPOArrays,
    RLlibEnvironment,
    network_spec,
    policies,
)

KINDS: dict[str, type[AlgorithmConfig]] = {
    "PPO": PPOConfig,
    "APPO": APPOConfig,
    "IMPALA": IMPALAConfig,
    "DQN": DQNConfig,
    "SAC": SACConfig,
    "PPOArrays": PPOArrays,
    "APPOArrays": APPOArrays,
    "IMPALAArrays": IMPALAArrays,
}
PROBLEM = {"num_agents": 4, "max_episode_length": 5, "constraints": {"num_groups": 2}, "observation_size": 8}
ENTITY_NETWORKS = ("attention", "gnn", "communication")


def smallest_first(requests: np.ndarray, capacity: np.ndarray, groups: Any) -> np.ndarray:
    """Serve the smallest requests first."""
    return get_mechanism("first_come")(requests, capacity, groups, order=requests.sum(axis=2))


class Wide(BaseModel):
    def __init__(self, input_size: int, output_size: int) -> None:
        super().__init__(input_size, output_size)
        self.layers = nn.Sequential(nn.Linear(input_size, 16), nn.ReLU(), nn.Linear(16, output_size))

    def forward(self, state: Any) -> Any:
        return self.layers(state)


def problem_for(name: str, **model: Any) -> dict[str, Any]:
    """Return environment settings that are compatible with the algorithm and network."""
    problem: dict[str, Any] = dict(PROBLEM)
    if model.get("type") in ENTITY_NETWORKS:
        problem["observation_type"] = "graph"
    if name == "SAC":
        problem["action_type"] = "continuous"
    return problem


def small(name: str, sharing: str = "shared", strategy: Any = "max_min", **model: Any) -> AlgorithmConfig:
    """Return a configuration that trains quickly in the current process."""
    problem = problem_for(name, **model)
    config = KINDS[name]()
    config.environment(RLlibEnvironment, env_config=problem, disable_env_checking=True)
    config.multi_agent(**policies(problem, sharing))
    config.rl_module(rl_module_spec=network_spec(hidden_sizes=[8], max_seq_len=5, **model))
    config.callbacks([partial(ConflictResolution, strategy), ObservationScaling])
    config.env_runners(num_env_runners=0, num_envs_per_env_runner=4, rollout_fragment_length=5)
    config.learners(num_learners=0)
    config.reporting(min_time_s_per_iteration=0, min_sample_timesteps_per_iteration=20)
    if name.startswith("PPO"):
        rows = 80 if name == "PPOArrays" else 20  # PPOArrays counts agent steps, PPO env steps
        config.training(train_batch_size_per_learner=rows, minibatch_size=20, num_epochs=1)
        config.env_runners(rollout_fragment_length="auto")
    elif name in ("DQN", "SAC"):
        replay = {"type": "MultiAgentEpisodeReplayBuffer", "capacity": 1000}
        config.training(replay_buffer_config=replay, train_batch_size_per_learner=8)
        config.training(num_steps_sampled_before_learning_starts=10)
        config.env_runners(rollout_fragment_length=1)
    else:
        config.training(train_batch_size_per_learner=20)
    return config
