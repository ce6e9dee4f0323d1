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

_made_here = itertools.count()  # environments made by RLlib in this process


class RLlibEnvironment(MultiAgentEnv):
    """A MultiAgentEnv with the rules of `VectorEnvironment` and nothing else.

    Observations are those of the agents that act next, so absent agents are left out until they come back; at
    the end of an episode everybody gets a last one. Only ``__all__`` is ever truncated: RLlib takes an
    episode in which all agents are truncated one by one for a terminated one, and would not bootstrap; and it
    lets nobody come back who terminated. Observed agents have the infos of `Environment.step`. The last
    episode's measures are in `episode_measures`, which callbacks reach through their `env`.

    Graph observations, and a field's rows for each action, are matrices, for which RLlib has no default
    network: give it an RLModule for them.

    Attributes:
        agents, possible_agents: all agents, always.
        observation_spaces, action_spaces: by agent.
        core: the vectorised environment with one copy.
        gave_way: (N,) share of what each agent asked for in the last episode that it was not granted.
        vectorized: makes many copies that are stepped as arrays, for env runners that can do so.
    """

    gave_way: np.ndarray
    vectorized: ClassVar[Callable[..., VectorMultiAgentEnvironment]] = VectorEnvironment

    def __init__(self, config: Mapping[str, Any], agreement: Agreement | None = None) -> None:
        """Build the environment from RLlib's `env_config`: a whole configuration or its `environment`
        section.

        Raises:
            ConfigurationError: a setting is wrong.
        """
        self._env = Environment(dict(config), agreement)
        self._env.core.rewarder.credit = self._env.core.config.credit or "marginal"  # to learn from
        self.core = self._env.core
        self.agents = list(self._env.agent_ids)
        self.possible_agents = list(self.agents)
        self.observation_spaces = dict.fromkeys(self.agents, self._env.observation_space)
        self.action_spaces = dict.fromkeys(self.agents, self._env.action_space)
        # RLlib checks all copies with one and the same seed before it samples from them.
        self._own_seeds = None
        if isinstance(config, EnvContext):
            own = [self.core.config.seed, config.worker_index or 0, next(_made_here)]
            self._own_seeds = np.random.default_rng(own)
        super().__init__()

    @property
    def episode_measures(self) -> dict[str, float]:
        """Measures of the last episode that ended (`measures.episode_measures`); empty before that."""
        return self._env.episode_measures

    def reset(  # type: ignore[override]  # RLlib's own signature contradicts gymnasium's
        self, *, seed: int | None = None, options: dict | None = None
    ) -> tuple[MultiAgentDict, MultiAgentDict]:
        """Start an episode; a `seed` fixes it and those after it. No `options` are known; all are ignored.

        Without a seed, made by RLlib and not just past the end of an episode, it takes one of its own.

        Raises:
            ConfigurationError: the seed is negative or no whole number; then nothing has changed.
        """
        goes_on = not self._env.running and self.episode_measures
        if seed is None and self._own_seeds is not None and not goes_on:
            seed = int(self._own_seeds.integers(2**31))
        return self._env.reset(seed), {}

    def step(  # type: ignore[override]  # RLlib's own signature contradicts gymnasium's
        self, action_dict: dict[Any, Any]
    ) -> tuple[MultiAgentDict, MultiAgentDict, MultiAgentDict, MultiAgentDict, MultiAgentDict]:
        """Advance by one step with an action for every agent in the last observations.

        Raises:
            ActionError: as `Environment.step` does.
        """
        result = self._env.advance(action_dict)
        over = not self._env.running
        rewards = zip(self.agents, result.rewards[0].tolist(), strict=True)
        rewarded = dict(itertools.compress(rewards, result.active[0]))
        observations = self._env.observations(everybody=over)
        infos = self._env.infos(result)
        if result.gave_way is not None:
            self.gave_way = result.gave_way[0]
        seen = {agent: infos[agent] for agent in observations}
        return observations, rewarded, {"__all__": False}, {"__all__": over}, seen

    def close(self) -> None:
        """End the episode."""
        self._env.close()
