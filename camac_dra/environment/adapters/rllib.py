"""The environment as an RLlib ``MultiAgentEnv`` (new API stack), so that stock RLlib and Tune can use it."""

import inspect
import itertools
from collections.abc import Mapping
from typing import Any

import numpy as np
from ray.rllib.env.env_context import EnvContext
from ray.rllib.env.env_runner import EnvRunner
from ray.rllib.env.multi_agent_env import MultiAgentEnv
from ray.rllib.utils.typing import MultiAgentDict

from camac_dra.config.schema import EnvironmentConfig
from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.agreement import Agreement
from camac_dra.environment.settings import environment_section
from camac_dra.environment.vector_api import VectorMultiAgentEnvironment
from camac_dra.environment.vector_environment import VectorEnvironment, shuffle_instances

_env_counter = itertools.count()  # counts the environments that RLlib creates in this process


class RLlibEnvironment(MultiAgentEnv):
    """A thin RLlib ``MultiAgentEnv`` wrapper around `VectorEnvironment`.

    Only the agents that act next get an observation, so absent agents are omitted until they return. At the
    end of an episode, all agents get a final observation. Each agent that gets an observation also gets its
    info dict from `Environment.step`. Callbacks can read the metrics of the last episode from
    `env.episode_measures`.

    The end of an episode is signalled only by setting ``truncateds["__all__"]``. No per-agent truncation
    flags are set, because RLlib would then treat the episode as terminated and would not bootstrap. An agent
    that leaves is not marked as terminated, because RLlib does not let a terminated agent return.

    In RLlib's evaluation runners, it plays the problem's held-out data: that of its ``evaluation`` section.

    `graph` and `field` observations are matrices. RLlib has no default network for those, so they need a
    custom RLModule.

    Attributes:
        agents, possible_agents: the ids of all agents, including those that are currently absent.
        observation_spaces, action_spaces: spaces by agent.
        core: the underlying `VectorEnvironment`, with one environment.
        gave_way: (N,) fraction of each agent's requests in the last episode that was not granted.
    """

    gave_way: np.ndarray
    requested: np.ndarray  # (N,) denominators of ``gave_way``
    shows_rows = True  # see `ThirdPartyEnvironment`

    def __init__(self, config: Mapping[str, Any], agreement: Agreement | None = None) -> None:
        """Build the environment from RLlib's `env_config`.

        The mapping may be either a full configuration or only its `environment` section.

        Raises:
            ConfigurationError: a setting is invalid.
        """
        runner = _creating_runner()
        self._env = Environment(_problem_for(runner, config), agreement)
        self._env.core.rewarder.credit = self._env.core.config.credit or "marginal"  # training default
        self.core = self._env.core
        if _draws_instances(runner, getattr(config, "worker_index", 0)):
            shuffle_instances(self.core)
        self.agents: list[Any] = list(self._env.agent_ids)
        self.possible_agents = list(self.agents)
        self.observation_spaces = dict.fromkeys(self.agents, self._env.observation_space)
        self.action_spaces = dict.fromkeys(self.agents, self._env.action_space)
        # RLlib's pre-sampling check gives every environment the same seed, so each needs its own stream.
        self._seed_rng = None
        if isinstance(config, EnvContext):
            entropy = [self.core.config.seed, config.worker_index or 0, next(_env_counter)]
            self._seed_rng = np.random.default_rng(entropy)
        super().__init__()

    @staticmethod
    def vectorized(config: Mapping[str, Any], *args: Any, **kwargs: Any) -> VectorMultiAgentEnvironment:
        """Return a batched version with arrays instead of dicts, given `VectorEnvironment`'s arguments."""
        return VectorEnvironment(_problem_for(_creating_runner(), config), *args, **kwargs)

    @property
    def episode_measures(self) -> dict[str, float]:
        """Metrics of the last finished episode (`compute_episode_metrics`); initially empty."""
        return self._env.episode_measures

    def reset(  # type: ignore[override]  # RLlib's own signature contradicts gymnasium's
        self, *, seed: int | None = None, options: dict | None = None
    ) -> tuple[MultiAgentDict, MultiAgentDict]:
        """Start an episode.

        Passing a `seed` makes this episode and all later episodes reproducible. `options` is ignored.

        Without a seed, the current random number stream normally continues. The exception is an environment
        that RLlib itself created: it generates a new seed for its first episode, and after an unfinished one.
        This keeps RLlib's environments distinct, although its startup check gives them all the same seed.

        Raises:
            ConfigurationError: the seed is not a non-negative integer. The state is left unchanged.
        """
        continues = not self._env.running and self.episode_measures
        if seed is None and self._seed_rng is not None and not continues:
            seed = int(self._seed_rng.integers(2**31))
        return self._env.reset(seed), {}

    def step(  # type: ignore[override]  # RLlib's own signature contradicts gymnasium's
        self, action_dict: dict[Any, Any]
    ) -> tuple[MultiAgentDict, MultiAgentDict, MultiAgentDict, MultiAgentDict, MultiAgentDict]:
        """Advance by one step, given an action for each agent that received an observation in the last call.

        Raises:
            ActionError: see `Environment.step`.
        """
        result = self._env.advance(action_dict)
        over = not self._env.running
        rewards = zip(self._env.agent_ids, result.rewards[0].tolist(), strict=True)
        rewarded = dict(itertools.compress(rewards, result.active[0]))
        observations = self._env.observations(everybody=over)
        infos = self._env.infos(result)
        if result.gave_way is not None and result.requested is not None:
            self.gave_way, self.requested = result.gave_way[0], result.requested[0]
        observed_infos = {agent: infos[agent] for agent in observations}
        return observations, rewarded, {"__all__": False}, {"__all__": over}, observed_infos

    def close(self) -> None:
        """End the episode."""
        self._env.close()


def _creating_runner() -> EnvRunner | None:
    """Return the env runner whose ``make_env`` has led to this call, if any.

    RLlib gives an evaluation runner's environment the same arguments as a training runner's.
    """
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_code.co_name == "make_env" and isinstance(runner := frame.f_locals.get("self"), EnvRunner):
            return runner
        frame = frame.f_back
    return None


def _problem_for(runner: EnvRunner | None, config: Mapping[str, Any]) -> EnvironmentConfig:
    # RLlib builds the environment from its checkpoints too, and those must open despite an unused setting.
    problem = environment_section(config, is_inherited=lambda _: True)
    return problem.held_out() if runner is not None and runner.config.in_evaluation else problem


def _draws_instances(runner: EnvRunner | None, worker_index: int | None) -> bool:
    """Return whether other environments play the same file, and would all begin at its first instance."""
    if runner is None:
        return bool(worker_index)
    config = runner.config
    is_training_worker = bool(worker_index) and not config.in_evaluation
    return is_training_worker or config.num_envs_per_env_runner > 1 or config.num_env_runners > 1


def make_env_context(config: Mapping[str, Any], **placement: int) -> EnvContext:
    """Return the argument of a ``MultiAgentEnv``: its ``env_config`` with its worker's and its own index."""
    return EnvContext(config, **placement)
