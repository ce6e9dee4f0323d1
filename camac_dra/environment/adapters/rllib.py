"""The environment as an RLlib ``MultiAgentEnv`` (new API stack), so that stock RLlib and Tune can use it."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping
from typing import Any, ClassVar

import numpy as np
from ray.rllib.env.env_context import EnvContext
from ray.rllib.env.multi_agent_env import MultiAgentEnv
from ray.rllib.utils.typing import MultiAgentDict

from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.agreement import Agreement
from camac_dra.environment.vector_api import VectorMultiAgentEnvironment
from camac_dra.environment.vector_environment import VectorEnvironment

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

    `graph` and `field` observations are matrices. RLlib has no default network for those, so they need a
    custom RLModule.

    Attributes:
        agents, possible_agents: the ids of all agents, including those that are currently absent.
        observation_spaces, action_spaces: spaces by agent.
        core: the underlying `VectorEnvironment`, with one environment.
        gave_way: (N,) fraction of each agent's requests in the last episode that was not granted.
        vectorized: builds a batched version of this environment that uses arrays instead of dicts. Env
            runners that support such environments can use it in place of this wrapper.
    """

    gave_way: np.ndarray
    shows_rows = True  # see `ThirdPartyEnvironment`
    vectorized: ClassVar[Callable[..., VectorMultiAgentEnvironment]] = VectorEnvironment

    def __init__(self, config: Mapping[str, Any], agreement: Agreement | None = None) -> None:
        """Build the environment from RLlib's `env_config`.

        The mapping may be either a full configuration or only its `environment` section.

        Raises:
            ConfigurationError: a setting is invalid.
        """
        self._env = Environment(dict(config), agreement)
        self._env.core.rewarder.credit = self._env.core.config.credit or "marginal"  # training default
        self.core = self._env.core
        self.agents = list(self._env.agent_ids)
        self.possible_agents = list(self.agents)
        self.observation_spaces = dict.fromkeys(self.agents, self._env.observation_space)
        self.action_spaces = dict.fromkeys(self.agents, self._env.action_space)
        # RLlib's pre-sampling check gives every environment the same seed, so each needs its own stream.
        self._seed_rng = None
        if isinstance(config, EnvContext):
            entropy = [self.core.config.seed, config.worker_index or 0, next(_env_counter)]
            self._seed_rng = np.random.default_rng(entropy)
        super().__init__()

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
        rewards = zip(self.agents, result.rewards[0].tolist(), strict=True)
        rewarded = dict(itertools.compress(rewards, result.active[0]))
        observations = self._env.observations(everybody=over)
        infos = self._env.infos(result)
        if result.gave_way is not None:
            self.gave_way = result.gave_way[0]
        observed_infos = {agent: infos[agent] for agent in observations}
        return observations, rewarded, {"__all__": False}, {"__all__": over}, observed_infos

    def close(self) -> None:
        """End the episode."""
        self._env.close()


def make_env_context(config: Mapping[str, Any], **placement: int) -> EnvContext:
    """Return the argument of a ``MultiAgentEnv``: its ``env_config`` with its worker's and its own index."""
    return EnvContext(config, **placement)
