"""What RLlib's env runners and learners exchange where they work on arrays.

Axes: T steps, B copies, N agents, D episodes that ended.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from gymnasium import spaces
from ray.rllib.env.multi_agent_episode import MultiAgentEpisode

from camac_dra.utils.errors import ConfigurationError

ACTIVE = "active"  # column: whether an agent took part in a step
MASK = "action_mask"  # column, or entry of a Dict observation: which actions are possible


class ArrayEpisodes(MultiAgentEpisode):
    """T steps of B copies, in the place of RLlib's episodes.

    Between env runner and learner RLlib counts the steps of episodes, and shares them out among learners by
    slicing: here it gets whole copies.

    Attributes:
        columns: (T, B, N, ...) by name; observations are (T + 1, B, N, ...).
        done: (T, B) where episodes ended.
        finals: (D, N, ...) the last observations of these, by (t, copy).
        modules: (N,) the module that decides for each agent.
    """

    def __init__(
        self, columns: dict[str, np.ndarray], done: np.ndarray, finals: np.ndarray, modules: Sequence[str]
    ) -> None:
        """Hold what happened."""
        self.columns = columns
        self.done = done
        self.finals = finals
        self.modules = tuple(modules)
        rows = columns[ACTIVE].sum((0, 1))  # (N,)
        self.agent_episodes = {
            agent: _Rows(module, int(rows[agent])) for agent, module in enumerate(self.modules)
        }

    def __len__(self) -> int:
        """T * B."""
        return int(self.done.size)

    def env_steps(self) -> int:
        """T * B."""
        return len(self)

    def agent_steps(self) -> int:
        """Rows of all agents."""
        return sum(map(len, self.agent_episodes.values()))

    def slice(self, slice_: slice, **kwargs: Any) -> ArrayEpisodes:
        """Return whole copies, as if one came after the other: a cut moves back to the start of its copy.

        RLlib slices until every learner has its share, so a cut always leaves one copy before it.
        """
        steps = len(self.done) or 1
        first, last = (place and max(1, place // steps) for place in (slice_.start, slice_.stop))
        some = slice(first, last)
        theirs = np.isin(np.nonzero(self.done)[1], np.arange(self.done.shape[1])[some])  # (D,)
        columns = {name: column[:, some] for name, column in self.columns.items()}
        return ArrayEpisodes(columns, self.done[:, some], self.finals[theirs], self.modules)

    def __getitem__(self, item: Any) -> ArrayEpisodes:
        """Return what `slice` does."""
        return self.slice(item)

    def _del_agent(self, agent_id: Any) -> None:
        """Keep an agent without rows, which RLlib 2.61 would remove: its rows are masked out anyway."""


def modules_of(config: Any, agents: Sequence[str]) -> list[str]:
    """Return the module of each agent; raise `ConfigurationError` if that depends on the episode."""
    try:
        return [config.policy_mapping_fn(agent, None) for agent in agents]
    except (AttributeError, TypeError) as error:
        raise ConfigurationError(
            "policy_mapping_fn: must not use its episode, which is None with arrays and in save_policies: "
            f"{error}"
        ) from error


def members(modules: Sequence[str]) -> list[tuple[str, Any]]:
    """Return every module with the index of its agents, given the module of each agent (N,).

    A module of all agents gets a slice, which indexes without copying.
    """
    names = dict.fromkeys(modules)
    each = np.array(modules)
    return [(name, slice(None) if len(names) == 1 else np.flatnonzero(each == name)) for name in names]


def unmasked(seen: Any) -> Any:
    """Return an observation, or its space, without the action mask that stands beside it in a Dict."""
    if not isinstance(seen, Mapping | spaces.Dict):
        return seen
    (shown,) = (part for name, part in seen.items() if name != MASK)
    return shown


@dataclass(frozen=True)
class _Rows:
    """What RLlib asks an agent's episode for."""

    module_id: str
    number: int

    def __len__(self) -> int:
        return self.number
