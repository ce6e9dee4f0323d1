"""The array-based sample format that env runners send to learners.

Axes: T steps, B environments, N agents, n agents of a module, M modules, D finished episodes.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
from gymnasium import spaces
from ray.rllib.env.multi_agent_episode import MultiAgentEpisode

from camac_dra.utils.errors import CapabilityError

ACTIVE = "active"  # column: whether an agent took part in a step
MASK = "action_mask"  # column, or entry of a Dict observation: which actions are valid
JOINT = "joint"  # column of a train batch: the scaled features of all agents, for a centralised critic
TEAM = "team"  # column: `Fragment.team_observations`, if a centralised critic needs them
DISCOUNTS = "agent_discounts"  # column: `Fragment.discounts`, unless all are gamma
TRUNCATED = "agent_truncated"  # column: `Fragment.truncated`, if any agent was
LOWER_BIDS = "lower_bids"  # column in auctions: the number of following rows that belong to the same conflict
WEIGHTS = "row_weights"  # column in auctions: the inverse of a row's relative chance to be learned from


class EpisodeDataError(CapabilityError, AttributeError):
    """A user's code asks for a part of RLlib's episodes that arrays do not keep."""


class LacksEpisodeData:
    """Mixin for stand-ins of RLlib's episodes, which refuses their missing attributes by name."""

    def __getattr__(self, name: str) -> Any:
        raise EpisodeDataError(
            f"episode.{name}: is not available with arrays, which have no episode objects. Use a standard "
            "RLlib configuration such as PPOConfig"
        )


class ArrayEpisodes(LacksEpisodeData, MultiAgentEpisode):
    """A batch of T steps from B environments, stored as arrays in place of RLlib's episodes.

    RLlib divides episodes among its learners by slicing them at step indices. This class adjusts those
    indices, so that all T steps of one environment stay in the same slice.

    Attributes:
        columns: (T, B, N, ...) arrays by name; observations are (T + 1, B, N, ...).
        done: (T, B) True where an episode ended.
        finals: (D, N, ...) final observations of those episodes, ordered by (step, environment).
        modules: (M,) module IDs.
        assignment: (T, B, N) each agent's index into ``modules``, which is constant within an episode.
        held_steps: the number of first steps that hold only rows of earlier samples; see `RewardCredit`.
    """

    def __init__(
        self,
        columns: dict[str, np.ndarray],
        done: np.ndarray,
        finals: np.ndarray,
        modules: Sequence[str],
        assignment: np.ndarray,
        held_steps: int = 0,
    ) -> None:
        """Store the sampled arrays."""
        self.columns = columns
        self.done = done
        self.finals = finals
        self.modules = tuple(modules)
        self.assignment = assignment
        self.held_steps = held_steps
        active = columns[ACTIVE]
        shared = len(modules) == 1
        rows = [np.count_nonzero(active)] if shared else np.bincount(assignment[active], None, len(modules))
        self.agent_episodes = {
            module: RowCount(module, int(count)) for module, count in zip(modules, rows, strict=True)
        }

    def agents_of(self, module: str) -> tuple[Any, np.ndarray]:
        """Return the agents that a module ever controls, and where (T, B, n) they acted for it.

        If these are all agents, the indices are a slice, so that indexing with them copies no data. A module
        without agents gets the first, which never acts for it.
        """
        active = self.columns[ACTIVE]
        if self.modules == (module,):
            return slice(None), active
        if module not in self.modules or not self._controls[self.modules.index(module)].any():
            return slice(1), np.zeros_like(active[:, :, :1])
        index = self.modules.index(module)
        agents = slice(None) if self._controls[index].all() else np.flatnonzero(self._controls[index])
        return agents, active[:, :, agents] & (self.assignment[:, :, agents] == index)

    @cached_property
    def _controls(self) -> np.ndarray:
        """(M, N) whether a module controls an agent in any step."""
        controls = np.zeros((len(self.modules), self.assignment.shape[2]), bool)
        controls[self.assignment, np.arange(controls.shape[1])] = True
        return controls

    def __len__(self) -> int:
        """Return the number of environment steps that were played."""
        return int(self.done[self.held_steps :].size)

    def env_steps(self) -> int:
        """Return the number of environment steps that were played."""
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
        steps = len(self.done) - self.held_steps or 1
        first, last = (bound and max(1, bound // steps) for bound in (slice_.start, slice_.stop))
        envs = slice(first, last)
        selected = np.isin(np.nonzero(self.done)[1], np.arange(self.done.shape[1])[envs])  # (D,)
        columns = {name: column[:, envs] for name, column in self.columns.items()}
        done, assignment = self.done[:, envs], self.assignment[:, envs]
        return ArrayEpisodes(columns, done, self.finals[selected], self.modules, assignment, self.held_steps)

    def _del_agent(self, agent_id: Any) -> None:
        """Do nothing: an inactive agent need not be deleted, because the loss excludes its steps."""


def without_mask(observation: Any) -> Any:
    """Remove the action mask from a Dict observation or observation space; return other inputs unchanged."""
    if not isinstance(observation, Mapping | spaces.Dict):
        return observation
    (features,) = (part for name, part in observation.items() if name != MASK)
    return features


@dataclass(frozen=True)
class RowCount(LacksEpisodeData):
    """A stand-in for a single-agent episode. RLlib reads only the module id and the length from it."""

    module_id: str
    length: int

    def __len__(self) -> int:
        return self.length
