"""Presents Gymnasium environments and turn-based games through PettingZoo's parallel API."""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import Any

import gymnasium
import numpy as np
from gymnasium import spaces
from gymnasium.wrappers import PassiveEnvChecker

from camac_dra.environment.foreign.values import copy_data, describe_value
from camac_dra.utils.errors import ConfigurationError

ByAgent = dict[Hashable, Any]
Step = tuple[ByAgent, ByAgent, ByAgent, ByAgent, ByAgent]


def as_parallel(env: Any, max_steps: int | None = None) -> Any:
    """Return ``env`` with the interface of a ``ParallelEnv``. An unknown kind is returned unchanged.

    A turn-based game is truncated after ``max_steps`` moves.

    Raises:
        ConfigurationError: a Gymnasium environment does not have one space per agent.
    """
    if type(env).__name__ == "turn_based_aec_to_parallel_wrapper":
        return TurnBasedGame(env.aec_env, max_steps)
    if hasattr(env, "agent_iter") and hasattr(env, "last"):
        if not getattr(env, "metadata", {}).get("is_parallelizable"):
            return TurnBasedGame(env, max_steps)
        from pettingzoo.utils.conversions import aec_to_parallel  # an optional dependency

        return aec_to_parallel(env)
    if isinstance(env, gymnasium.Env) and not hasattr(env, "possible_agents"):
        return TupleEnvironment(env)
    return env


class TupleEnvironment:
    """A Gymnasium environment whose observations, actions and rewards have one entry per agent.

    The agents are named ``agent_0``, ``agent_1`` and so on. A single reward is the team's, and is split
    equally. A single termination flag applies to all agents, and so do the infos, except that an
    ``action_mask`` must have one entry per agent.
    """

    def __init__(self, env: Any) -> None:
        observations = _agent_spaces(env.observation_space)
        actions = _agent_spaces(env.action_space)
        if not actions or len(observations) != len(actions):
            raise ConfigurationError(
                "a Gymnasium environment must have a Tuple of observation spaces and a Tuple of action "
                f"spaces, with one entry per agent, got {env.observation_space} and {env.action_space}"
            )
        _disable_single_agent_checks(env)
        self.env = env
        self.unwrapped = env.unwrapped
        self.possible_agents: list[Hashable] = [f"agent_{index}" for index in range(len(actions))]
        self.agents: list[Hashable] = []
        self._observation_spaces = dict(zip(self.possible_agents, observations, strict=True))
        self._action_spaces = dict(zip(self.possible_agents, actions, strict=True))

    def observation_space(self, agent: Hashable) -> spaces.Space[Any]:
        """Return an agent's observation space."""
        return self._observation_spaces[agent]

    def action_space(self, agent: Hashable) -> spaces.Space[Any]:
        """Return an agent's action space."""
        return self._action_spaces[agent]

    def reset(self, seed: int | None = None) -> tuple[ByAgent, ByAgent]:
        """Start an episode, and return the observations and infos by agent."""
        observations, info = self.env.reset(seed=seed)
        self.agents = list(self.possible_agents)
        return self._by_agent("observations", observations), self._infos(info)

    def step(self, actions: ByAgent) -> Step:
        """Advance by one step. An agent without an action, such as a finished one, gets a placeholder."""
        joint_action = tuple(
            actions[agent] if agent in actions else _placeholder(space)
            for agent, space in self._action_spaces.items()
        )
        observations, rewards, terminated, truncated, info = self.env.step(joint_action)
        count = len(self.possible_agents)
        if _is_scalar(rewards):
            rewards = [rewards / count] * count
        terminations = self._by_agent("terminations", _repeated(terminated, count))
        truncations = self._by_agent("truncations", _repeated(truncated, count))
        self.agents = [agent for agent in self.agents if not (terminations[agent] or truncations[agent])]
        return (
            self._by_agent("observations", observations),
            self._by_agent("rewards", rewards),
            terminations,
            truncations,
            self._infos(info),
        )

    def state(self) -> Any:
        """Return the environment's global state, or raise ``NotImplementedError`` if it has none."""
        state = getattr(self.unwrapped, "state", None)
        if not callable(state):
            raise NotImplementedError
        return state()

    def render(self) -> Any:
        """Return the environment's rendering."""
        return self.env.render()

    def close(self) -> None:
        """Close the environment."""
        self.env.close()

    def _by_agent(self, label: str, values: Any) -> ByAgent:
        count = len(self.possible_agents)
        if _is_scalar(values) or isinstance(values, Mapping) or len(values) != count:
            raise ConfigurationError(
                f"the {label} must have one entry for each of {count} agents, got {describe_value(values)}"
            )
        return dict(zip(self.possible_agents, values, strict=True))

    def _infos(self, info: Any) -> ByAgent:
        if not isinstance(info, Mapping):
            return self._by_agent("infos", info) if info else {}
        if info.get("action_mask") is None:
            return dict.fromkeys(self.possible_agents, info)
        masks = self._by_agent("action masks", info["action_mask"])
        return {agent: {**info, "action_mask": mask} for agent, mask in masks.items()}


def _agent_spaces(space: Any) -> Sequence[spaces.Space[Any]]:
    return list(space) if isinstance(space, spaces.Tuple | tuple | list) else []


def _is_scalar(value: Any) -> bool:
    return not hasattr(value, "__len__") or getattr(value, "ndim", 1) == 0


def _repeated(flags: Any, count: int) -> Any:
    return [flags] * count if _is_scalar(flags) else flags


def _placeholder(space: Any) -> Any:
    if isinstance(space, spaces.Box):
        return np.clip(np.zeros(space.shape, space.dtype), space.low, space.high)
    return copy_data(space.start)


def _disable_single_agent_checks(env: Any) -> None:
    """Switch off the checks that ``gymnasium.make`` adds, which expect one reward and one flag."""
    while isinstance(env, gymnasium.Wrapper):
        if isinstance(env, PassiveEnvChecker):
            env.checked_reset = env.checked_step = env.checked_render = True
        env = env.env


class TurnBasedGame:
    """A PettingZoo ``AECEnv``, in which one step is one move.

    Only the player to move is listed in ``agents`` and gets an observation. Rewards and terminations cover
    the waiting players too.

    Attributes:
        aec_env: the game.
        agents: the player to move; empty once the game is over.
        waiting: the other players that are still in the game.
    """

    def __init__(self, aec_env: Any, max_steps: int | None = None) -> None:
        self.aec_env = aec_env
        self.unwrapped = getattr(aec_env, "unwrapped", aec_env)
        self.possible_agents = list(getattr(aec_env, "possible_agents", ()))
        self.observation_space = aec_env.observation_space
        self.action_space = aec_env.action_space
        self.agents: list[Hashable] = []
        self.waiting: list[Hashable] = []
        self._max_steps = max_steps
        self._steps = 0

    def reset(self, seed: int | None = None) -> tuple[ByAgent, ByAgent]:
        """Start a game, and return the first player's observation and info."""
        self.aec_env.reset(seed=seed)
        self._steps = 0
        return self._begin_turn(), self._infos()

    def step(self, actions: ByAgent) -> Step:
        """Make the move of the player in ``agents``."""
        game = self.aec_env
        game.step(actions[game.agent_selection])
        self._steps += 1
        rewards = dict(game.rewards)
        terminations = dict(game.terminations)
        cut_off = self._steps == self._max_steps
        truncations = {agent: game.truncations[agent] or cut_off for agent in game.agents}
        observations = {
            agent: copy_data(game.observe(agent))  # observe() may reuse one array
            for agent in game.agents
            if truncations[agent] and not terminations[agent]
        }
        if cut_off:
            self.agents = []
            self.waiting = []
        else:
            observations |= self._begin_turn()
        return observations, rewards, terminations, truncations, self._infos()

    def state(self) -> Any:
        """Return the game's global state, or raise ``NotImplementedError`` if it has none."""
        return self.aec_env.state()

    def render(self) -> Any:
        """Return the game's rendering."""
        return self.aec_env.render()

    def close(self) -> None:
        """Close the game."""
        self.aec_env.close()

    def _begin_turn(self) -> ByAgent:
        """Pass the turns of finished players, and return the observation of the next player to move."""
        game = self.aec_env
        playing = [a for a in game.agents if not (game.terminations[a] or game.truncations[a])]
        for _ in self.possible_agents:
            if playing and game.agent_selection not in playing:
                game.step(None)  # the API's way to remove a finished player
        self.agents = [game.agent_selection] if playing else []
        self.waiting = [agent for agent in playing if agent != game.agent_selection]
        return {agent: game.observe(agent) for agent in self.agents}

    def _infos(self) -> ByAgent:
        return {agent: {**self.aec_env.infos.get(agent, {}), "active_agent": agent} for agent in self.agents}
