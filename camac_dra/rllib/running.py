"""The episodes that an array env runner is playing: their policies and their statistics.

Axes: B environments, N agents.
"""

import time
import uuid
from collections.abc import Callable, Collection, Hashable, Sequence
from typing import Any

import numpy as np
from ray.rllib.utils import force_list

from camac_dra.environment.vector_api import StepResult
from camac_dra.rllib.episodes import LacksEpisodeData
from camac_dra.utils.errors import CapabilityError, ConfigurationError


class EpisodeSummary(LacksEpisodeData, dict[str, float]):
    """The ``episode`` that ``policy_mapping_fn`` and ``on_episode_end`` receive.

    It has the part of ``MultiAgentEpisode`` that needs no observations, actions or infos, and always covers
    the whole episode. As a dict, it holds the environment's metrics once the episode is done.

    Attributes:
        returns, steps: by agent, for the agents that took part.
    """

    def __init__(self, *metrics: Any) -> None:
        super().__init__(*metrics)
        self.id_ = uuid.uuid4().hex
        self.custom_data: dict[Any, Any] = {}
        self.is_done = self.is_terminated = self.is_truncated = False
        self.returns: dict[Hashable, float] = {}
        self.steps: dict[Hashable, int] = {}
        self._modules: dict[Hashable, str] = {}
        self._mapping: Any = None
        self._rewards: dict[Hashable, list[float]] = {}
        self._length = 0
        self._started = self._ended = time.perf_counter()

    def map_agents(self, agents: Sequence[Hashable], mapping: Callable[..., str]) -> list[str]:
        """Choose each agent's module (N,) for this episode, or raise `ConfigurationError`."""
        self._mapping = mapping
        try:
            return [self.module_for(agent) for agent in agents]
        except Exception as error:  # a user's function can raise anything
            raise ConfigurationError(
                f"policy_mapping_fn: failed at the start of an episode with {type(error).__name__}: {error}"
            ) from error
        finally:
            self._mapping = None  # it may not pickle

    def add_rewards(self, agents: Sequence[Hashable], rewards: np.ndarray, active: np.ndarray) -> None:
        """Record a step's ``rewards`` (N,), each for its agent's latest action."""
        for agent, reward, acted in zip(agents, rewards.tolist(), active.tolist(), strict=True):
            if acted:
                self._rewards.setdefault(agent, []).append(reward)
            elif agent in self._rewards:
                self._rewards[agent][-1] += reward

    def finish(self, length: int, truncated: bool, metrics: dict[str, float]) -> None:
        """Mark the episode as done."""
        self.update(metrics)
        self.is_done, self.is_terminated, self.is_truncated = True, not truncated, truncated
        self._length = length
        self._ended = time.perf_counter()
        for agent, rewards in self._rewards.items():  # those from before an agent's first action
            rewards[0] += self.returns[agent] - sum(rewards)

    def module_for(self, agent_id: Hashable) -> str:
        """Return the ID of the agent's module."""
        if agent_id not in self._modules and self._mapping is not None:
            self._modules[agent_id] = self._mapping(agent_id, self)
        return self._modules[agent_id]

    @property
    def agent_ids(self) -> set[Hashable]:
        """The agents that took part."""
        return set(self.returns)

    def __hash__(self) -> int:  # type: ignore[override]
        return hash(self.id_)

    def __len__(self) -> int:
        return self._length

    def env_steps(self) -> int:
        """Return the number of environment steps, which is also the episode's ``len``."""
        return self._length

    def agent_steps(self) -> int:
        """Return the number of actions of all agents."""
        return sum(self.steps.values())

    def get_return(self) -> float:
        """Return the sum of all agents' rewards."""
        return sum(self.returns.values())

    def get_duration_s(self) -> float:
        """Return the episode's wall-clock time."""
        return self._ended - self._started

    def get_rewards(
        self, indices: Any = None, agent_ids: Any = None, *, env_steps: bool = True
    ) -> dict[Hashable, Any]:
        """Return each agent's rewards, one per action, or those at ``indices``: an int, a slice or a list.

        Raises:
            CapabilityError: ``indices`` count ``env_steps``, but an agent has not acted in all of them.
        """
        agents = self._rewards if agent_ids is None else force_list(agent_ids)
        rewards = {agent: self._rewards[agent] for agent in agents if agent in self._rewards}
        if indices is not None and env_steps and any(len(own) != self._length for own in rewards.values()):
            raise CapabilityError(
                "episode.get_rewards: with arrays, indices need env_steps=False, which counts each agent's "
                "own actions, unless the agents act in every step"
            )
        selected = slice(None) if indices is None else indices
        return {agent: np.array(own)[selected].tolist() for agent, own in rewards.items()}


class RunningEpisodes:
    """The current episode of each of B environments.

    Attributes:
        modules: the IDs of the modules that have had an agent.
        assignment: (B, N) each agent's index into ``modules``. It is replaced, never changed in place.
        rows: by module in use, its indices into the B * N agents; a slice if it has all, to avoid copies.
    """

    def __init__(self, num_envs: int, agents: Sequence[Hashable], keeps_rewards: bool) -> None:
        """Prepare for `begin`. `EpisodeSummary.get_rewards` is empty unless ``keeps_rewards`` is set."""
        self._agents = agents
        self._keeps_rewards = keeps_rewards
        self._episodes: dict[int, EpisodeSummary] = {}
        self._returns = np.zeros((num_envs, len(agents)))
        self._steps = np.zeros(self._returns.shape, int)
        self._lengths = np.zeros(num_envs, int)
        self.modules: list[str] = []
        self.assignment = np.zeros(self._returns.shape, np.int32)
        self.rows: dict[str, Any] = {}

    def begin(self, envs: Sequence[int], mapping: Callable[..., str], known: Collection[str]) -> None:
        """Start new episodes in ``envs``, whose agents ``mapping`` assigns to ``known`` modules.

        Raises:
            ConfigurationError: the mapping fails, or names another module.
        """
        assignment = self.assignment.copy()
        for env in envs:
            episode = self._episodes[env] = EpisodeSummary()
            names = episode.map_agents(self._agents, mapping)
            indices = {name: self._index(name, known) for name in dict.fromkeys(names)}
            assignment[env] = [indices[name] for name in names]
        self._returns[envs] = self._steps[envs] = self._lengths[envs] = 0
        if self.rows and np.array_equal(assignment, self.assignment):
            return
        self.assignment = assignment
        used = np.unique(assignment)
        self.rows = {
            self.modules[index]: slice(None) if len(used) == 1 else np.flatnonzero(assignment == index)
            for index in used
        }

    def _index(self, module: str, known: Collection[str]) -> int:
        if module not in known:
            raise ConfigurationError(
                f"policy_mapping_fn: must return one of the policies {sorted(known)}, got {module!r}"
            )
        if module not in self.modules:
            self.modules.append(str(module))
        return self.modules.index(module)

    def add_step(self, result: StepResult) -> dict[int, EpisodeSummary]:
        """Record a step, and return the episodes that it ended, by environment."""
        self._returns += result.rewards
        self._steps += result.active
        self._lengths += 1
        if self._keeps_rewards:
            for env, episode in self._episodes.items():
                episode.add_rewards(self._agents, result.rewards[env], result.active[env])
        ended = np.flatnonzero(result.done).tolist()
        for env, metrics in zip(ended, result.episodes, strict=True):
            episode = self._episodes[env]
            totals = zip(self._agents, self._returns[env].tolist(), self._steps[env].tolist(), strict=True)
            for agent, amount, steps in totals:
                if steps or amount:
                    episode.returns[agent], episode.steps[agent] = amount, steps
            episode.finish(int(self._lengths[env]), bool(result.truncated[env]), metrics)
        return {env: self._episodes[env] for env in ended}
