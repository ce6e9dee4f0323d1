"""The environment as a PettingZoo ``ParallelEnv``. Needs PettingZoo (the extra ``pettingzoo``)."""

from collections.abc import Mapping
from typing import Any, ClassVar

import numpy as np
from gymnasium import spaces

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.adapters.dicts import Environment, Observations
from camac_dra.environment.agreement import Agreement
from camac_dra.utils.errors import ConfigurationError

try:
    from pettingzoo import ParallelEnv
except ModuleNotFoundError as error:
    raise ImportError("parallel_env needs PettingZoo: pip install 'pettingzoo>=1.27,<1.29'") from error

Infos = dict[str, dict[str, Any]]


class ParallelEnvironment(ParallelEnv):
    """A thin PettingZoo wrapper around `VectorEnvironment`.

    In this environment an agent can leave and later return, but PettingZoo forbids reviving a terminated
    agent. The wrapper therefore never terminates an agent: all agents stay in `agents` until the episode is
    truncated. While an agent is away, the following holds:

    - Its info has `present` set to False.
    - If actions are discrete, its info has an `action_mask` that allows only action 0.
    - Its reward is 0.
    - Its action is ignored and may be omitted.
    """

    metadata: ClassVar[dict[str, Any]] = {
        "name": "camac_dra_v0",
        "render_modes": ["human"],
        "is_parallelizable": True,
    }
    shows_rows = True  # see `ThirdPartyVectorEnvironment`

    def __init__(
        self,
        config: EnvironmentConfig | Mapping[str, Any],
        render_mode: str | None = None,
        agreement: Agreement | None = None,
    ) -> None:
        """Build the environment; see `Environment` for the arguments.

        Raises:
            ConfigurationError: a setting or the render mode is invalid.
        """
        if render_mode is not None and render_mode not in self.metadata["render_modes"]:
            raise ConfigurationError(f"render_mode must be 'human' or None, got {render_mode!r}")
        self._env = Environment(config, agreement)
        self._env.core.rewarder.credit = self._env.core.config.credit or "marginal"  # training default
        self.render_mode = render_mode
        self.possible_agents = list(self._env.agent_ids)
        self.agents: list[str] = []

    def observation_space(self, agent: str) -> spaces.Box:
        """Return the space of every agent's observations."""
        return self._env.observation_space

    def action_space(self, agent: str) -> spaces.Space[Any]:
        """Return the space of every agent's actions."""
        return self._env.action_space

    def reset(self, seed: int | None = None, options: dict | None = None) -> tuple[Observations, Infos]:
        """Start an episode.

        Passing a `seed` makes this episode and all later episodes reproducible. `options` is ignored.

        Raises:
            ConfigurationError: the seed is not a non-negative integer. The state is left unchanged.
        """
        self._env.reset(seed)
        self.agents = list(self.possible_agents)
        return self._env.observations(everybody=True), self._build_infos()

    def step(
        self, actions: Mapping[str, Any]
    ) -> tuple[Observations, dict[str, float], dict[str, bool], dict[str, bool], Infos]:
        """Advance by one step. Agents never terminate; they are all truncated together.

        Raises:
            ActionError: see `Environment.step`.
        """
        result = self._env.advance(actions)
        names = self.agents
        rewards = dict(zip(names, result.rewards[0].tolist(), strict=True))
        if not self._env.running:
            self.agents = []
        self.render()
        ends = dict.fromkeys(names, False), dict.fromkeys(names, not self._env.running)
        return self._env.observations(everybody=True), rewards, *ends, self._build_infos()

    def render(self) -> None:
        """Print a summary of the last step if `render_mode` is ``"human"``."""
        if self.render_mode == "human":
            self._env.render()

    def close(self) -> None:
        """End the episode."""
        self._env.close()
        self.agents = []

    def _build_infos(self) -> Infos:
        """Return each agent's ``present`` flag and, if discrete, its ``action_mask`` for `Space.sample`."""
        core = self._env.core
        space = self._env.action_space
        present = core.present[0]  # (N,)
        infos: Infos = {
            agent: {"present": bool(is_present)}
            for agent, is_present in zip(self.possible_agents, present, strict=True)
        }
        if isinstance(space, spaces.Box):
            return infos
        masks = np.ones((len(infos), core.config.action_size), np.int8)
        if core.dynamics.num_choices is not None:
            masks[:] = core.observations[0, :, :, -1]  # the last column is the action mask
        masks[~present] = np.arange(masks.shape[1]) == 0
        for info, mask in zip(infos.values(), masks, strict=True):
            info["action_mask"] = mask if isinstance(space, spaces.Discrete) else (mask,) * core.num_resources
        return infos


parallel_env = ParallelEnvironment
"""Creates the PettingZoo environment from a full configuration or its `environment` section."""
