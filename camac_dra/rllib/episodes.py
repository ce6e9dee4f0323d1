"""The array-based sample format that env runners send to learners.

Axes: T steps, B environments, N agents, D finished episodes.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from gymnasium import spaces
from ray.rllib.env.multi_agent_episode import MultiAgentEpisode

from camac_dra.utils.errors import ConfigurationError

ACTIVE = "active"  # column: whether an agent took part in a step
MASK = "action_mask"  # column, or entry of a Dict observation: which actions are valid
LOWER_BIDS = "lower_bids"  # column in auctions: the number of following rows that belong to the same conflict


class ArrayEpisodes(MultiAgentEpisode):
    """A batch of T steps from B environments, stored as arrays in place of RLlib's episodes.

    RLlib divides episodes among its learners by slicing them at step indices. This class adjusts those
    indices, so that all T steps of one environment stay in the same slice.

    Attributes:
        columns: (T, B, N, ...) arrays by name; observations are (T + 1, B, N, ...).
        done: (T, B) True where an episode ended.
        finals: (D, N, ...) final observations of those episodes, ordered by (step, environment).
        modules: (N,) the module that controls each agent.
    """

    def __init__(
        self, columns: dict[str, np.ndarray], done: np.ndarray, finals: np.ndarray, modules: Sequence[str]
    ) -> None:
        """Store the sampled arrays."""
        self.columns = columns
        self.done = done
        self.finals = finals
        self.modules = tuple(modules)
        rows = columns[ACTIVE].sum((0, 1))  # (N,)
        self.agent_episodes = {
            agent: RowCount(module, int(rows[agent])) for agent, module in enumerate(self.modules)
        }

    def __len__(self) -> int:
        """Return the number of environment steps, T * B."""
        return int(self.done.size)

    def env_steps(self) -> int:
        """Return the number of environment steps, T * B."""
        return len(self)

    def agent_steps(self) -> int:
        """Return the number of steps in which an agent was active, summed over all agents."""
        return sum(map(len, self.agent_episodes.values()))

    def slice(self, slice_: slice, **kwargs: Any) -> ArrayEpisodes:
        """Return the samples of the environments that ``slice_`` selects.

        The bounds of ``slice_`` are step indices, as if the environments' steps were concatenated. Each bound
        is rounded down to a multiple of T, the number of steps per environment. For example, with T = 10,
        ``10:35`` selects the second and third environments.

        A bound between 1 and T - 1 is rounded up instead, so ``0:5`` selects the first environment. An empty
        result would make RLlib loop forever, since it slices until each learner has enough steps.
        """
        steps = len(self.done) or 1
        first, last = (bound and max(1, bound // steps) for bound in (slice_.start, slice_.stop))
        envs = slice(first, last)
        selected = np.isin(np.nonzero(self.done)[1], np.arange(self.done.shape[1])[envs])  # (D,)
        columns = {name: column[:, envs] for name, column in self.columns.items()}
        return ArrayEpisodes(columns, self.done[:, envs], self.finals[selected], self.modules)

    def __getitem__(self, item: Any) -> ArrayEpisodes:
        """Delegate to `slice`."""
        return self.slice(item)

    def _del_agent(self, agent_id: Any) -> None:
        """Do nothing when RLlib 2.61 tries to delete an inactive agent from the episode.

        Deletion is unnecessary, because the steps of inactive agents are excluded from the loss.
        """


def get_agent_modules(config: Any, agents: Sequence[Hashable]) -> list[str]:
    """Return the ID of the RLModule that ``config.policy_mapping_fn`` assigns to each agent.

    Raises:
        ConfigurationError: the function fails when it is called without an episode.
    """
    try:
        return [config.policy_mapping_fn(agent, None) for agent in agents]
    except (AttributeError, TypeError) as error:
        raise ConfigurationError(
            f"policy_mapping_fn: failed when called with episode=None ({error}). ArrayEnvRunner and "
            "save_policies call this function without an episode. Select the policy from the agent ID only"
        ) from error


def agents_by_module(modules: Sequence[str]) -> list[tuple[str, Any]]:
    """Return (module, agent indices) pairs, given the module of each agent (N,).

    If all agents share one module, the indices are a slice, so that indexing with them copies no data.
    """
    names = dict.fromkeys(modules)
    agent_modules = np.array(modules)
    return [
        (name, slice(None) if len(names) == 1 else np.flatnonzero(agent_modules == name)) for name in names
    ]


def without_mask(observation: Any) -> Any:
    """Remove the action mask from a Dict observation or observation space; return other inputs unchanged."""
    if not isinstance(observation, Mapping | spaces.Dict):
        return observation
    (features,) = (part for name, part in observation.items() if name != MASK)
    return features


@dataclass(frozen=True)
class RowCount:
    """A stand-in for a single-agent episode. RLlib reads only the module id and the length from it."""

    module_id: str
    length: int

    def __len__(self) -> int:
        return self.length
