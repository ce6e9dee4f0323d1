"""The environments, modules and setup of the differential test."""

import copy
from collections.abc import Hashable
from pathlib import Path
from typing import Any

import numpy as np
from gymnasium import spaces
from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.algorithms.algorithm_config import AlgorithmConfig
from ray.rllib.algorithms.ppo import PPOConfig
from ray.rllib.core.rl_module.multi_rl_module import MultiRLModule, MultiRLModuleSpec
from ray.rllib.core.rl_module.rl_module import RLModule, RLModuleSpec
from ray.rllib.env.multi_agent_env import MultiAgentEnv

from camac_dra.rllib import RLlibEnvironment, network_spec

LENGTH = 4  # steps per episode
STEPS = 16  # environment steps per iteration
OBSERVATIONS = spaces.Box(-np.inf, np.inf, (3,), np.float32)


class Game(MultiAgentEnv):
    """Agents 0 and 1 earn their action times ``stake``. Observations exceed 10.

    Options: ``turns`` (one agent acts per step), ``continuous``, ``noise``, ``stake``, ``uneven`` (episodes
    have 3 or 7 steps), ``fails`` (a function called in each step), ``absent`` (agents that never join).
    """

    def __init__(self, config: Any) -> None:
        super().__init__()
        self.config = config
        self.stake = config.get("stake", 1.0)
        self.possible_agents = [0, 1, *config.get("absent", ())]
        self.agents = [0, 1]
        actions = spaces.Box(2.0, 4.0, (1,)) if config.get("continuous") else spaces.Discrete(3)
        self.observation_spaces = dict.fromkeys(self.possible_agents, OBSERVATIONS)
        self.action_spaces = dict.fromkeys(self.possible_agents, actions)

    def observe(self, everybody: bool = False) -> dict[int, np.ndarray]:
        agents = [self.time % 2] if self.config.get("turns") and not everybody else self.agents
        noise = self.config.get("noise", 0.0) * self.np_random.normal()
        return {agent: np.float32([self.time + noise, agent, 20.0]) for agent in agents}

    def reset(self, *, seed: int | None = None, options: Any = None) -> Any:
        super().reset(seed=seed)
        self.time = 0
        self.length = int(self.np_random.choice([3, 7])) if self.config.get("uneven") else LENGTH
        return self.observe(), {}

    def step(self, action_dict: Any) -> Any:
        if "fails" in self.config:
            self.config["fails"]()
        self.time += 1
        over = self.time == self.length
        rewards = {agent: self.stake * float(np.sum(action)) for agent, action in action_dict.items()}
        if self.config.get("noise"):
            rewards = {agent: reward + self.np_random.normal() for agent, reward in rewards.items()}
        return self.observe(over), rewards, {"__all__": over}, {"__all__": False}, {}


class Constant(RLModule):
    """A heuristic that always takes ``model_config["action"]``."""

    def _forward(self, batch: Any, **kwargs: Any) -> Any:
        return {"actions": np.array([self.model_config["action"]] * len(batch["obs"]))}


def constant(action: Any) -> RLModuleSpec:
    return RLModuleSpec(Constant, model_config={"action": action})


ENCODER = RLModuleSpec(Constant, OBSERVATIONS, spaces.Discrete(3), model_config={"action": 2})


class SharedEncoder(MultiRLModule):
    """Passes all observations through the module ``encoder``, which here chooses the action."""

    def _forward_exploration(self, batch: Any, **kwargs: Any) -> Any:
        outputs = super()._forward_exploration(batch, **kwargs)
        return {
            name: outputs[name]
            | self["encoder"].forward_inference(rows)
            | {"action_logp": -rows["obs"][:, 2] / 20}
            for name, rows in batch.items()
        }


class Setup:
    """A small configuration in which two agents have the policies ``main`` and ``other``."""

    def __init__(self, kind: type[AlgorithmConfig], own_env: bool, folder: Path) -> None:
        self.folder = folder
        self.built: list[Algorithm] = []
        self.agents: list[Hashable] = [0, 1] if own_env else ["agent_0", "agent_1"]
        config = self.config = kind().debugging(seed=1, log_sys_usage=False)
        if own_env:
            config.environment(Game)
        else:
            config.environment(RLlibEnvironment, env_config={"num_agents": 2, "max_episode_length": LENGTH})
        config.environment(disable_env_checking=True)
        config.multi_agent(policies={"main", "other"}, policy_mapping_fn=self.against("other"))
        config.multi_agent(count_steps_by="env_steps")
        config.rl_module(rl_module_spec=network_spec(hidden_sizes=[4]))
        config.env_runners(num_env_runners=0, num_envs_per_env_runner=2).learners(num_learners=0)
        config.reporting(min_time_s_per_iteration=0)
        config.training(train_batch_size_per_learner=STEPS, num_epochs=1, lr=0.01)
        if isinstance(config, PPOConfig):
            config.training(minibatch_size=STEPS)
        else:
            config.env_runners(rollout_fragment_length=STEPS // 2)

    def against(self, opponent: str) -> Any:
        """Return the mapping in which the second agent has the policy ``opponent``."""
        second = self.agents[1]
        return lambda agent, episode, **_: opponent if agent == second else "main"

    def swapping(self, opponent: str) -> Any:
        """Return the mapping of RLlib's self-play example, in which the sides depend on the episode."""
        agents = self.agents
        return lambda agent, episode, **_: "main" if agent == agents[hash(episode.id_) % 2] else opponent

    def with_modules(self, kind: type = MultiRLModule, **specs: RLModuleSpec) -> AlgorithmConfig:
        """Give some policies their own specs, and train only ``main``."""
        specs = {"main": network_spec(hidden_sizes=[4])} | specs
        self.config.rl_module(rl_module_spec=MultiRLModuleSpec(kind, rl_module_specs=specs))
        return self.config.multi_agent(policies_to_train=["main"])

    def build(self) -> Algorithm:
        self.built.append(self.config.build_algo())
        return self.built[-1]

    def stop(self) -> None:
        while self.built:
            self.built.pop().stop()

    def restore(self, algorithm: Algorithm) -> Algorithm:
        """Return a new algorithm from the checkpoint of ``algorithm``."""
        self.built.append(Algorithm.from_checkpoint(algorithm.save_to_path(self.folder / "checkpoint")))
        return self.built[-1]

    def sample(self) -> dict[str, Any]:
        """Return the env runners' results of a first iteration."""
        return self.build().train()["env_runners"]


def snapshot(algorithm: Algorithm, name: str, **options: Any) -> None:
    """Add a copy of ``main``, as RLlib's self-play example does."""
    main = algorithm.get_module("main")
    algorithm.add_module(name, RLModuleSpec.from_module(main), **options)
    algorithm.set_state({"learner_group": {"learner": {"rl_module": {name: main.get_state()}}}})


def weights(algorithm: Algorithm) -> dict[str, Any]:
    return copy.deepcopy(algorithm.get_weights())


def differing(first: dict[str, Any], second: dict[str, Any]) -> set[str]:
    """Return the policies of ``first`` that have other weights in ``second``."""
    return {
        name
        for name, state in first.items()
        if any(not np.array_equal(value, second[name][key]) for key, value in state.items())
    }


def iterate(algorithm: Algorithm) -> tuple[set[str], set[str]]:
    """Train once, and return the policies that acted and those that changed."""
    before = weights(algorithm)
    steps = algorithm.train()["env_runners"]["num_module_steps_sampled"]
    return {name for name, count in steps.items() if count > 0}, differing(before, weights(algorithm))
