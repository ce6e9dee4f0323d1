"""Checks on sampled experience, for faults of an environment that would spoil a run without an error.

Axes: T steps, B environments, N agents.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from camac_dra.config.schema import Config

EARLY_SHARE = 0.1  # of a run's episodes, after which constant signals are reported
MIN_EARLY_EPISODES = 2
MAX_EARLY_EPISODES = 100
MAX_NAMED_AGENTS = 3
OUTLIER_FACTOR = 100.0  # minimum ratio of an outlier to the largest ordinary reward
CLIP_FACTOR = 10.0  # ratio of a clipped outlier to that reward, so that it still ranks first
MAX_CLIPPED_FRAGMENTS = 2


class ExperienceMonitor:
    """The checks of one env runner. Its ``clipper`` is part of the state needed to resume exactly."""

    def __init__(
        self, config: Config, agent_ids: Sequence[str], worker_index: int, reads_rewards: bool = True
    ) -> None:
        """``worker_index`` is 0 in the learner's process, and 1 or more in workers."""
        self.clipper = RewardClipper()
        self._constancy = ConstancyMonitor(config, agent_ids, reads_rewards)
        self._agent_ids = agent_ids
        self._worker_index = worker_index
        self._clips = reads_rewards and config.training.clip_reward_outliers

    def check(
        self,
        iteration: int,
        observations: np.ndarray,
        rewards: np.ndarray,
        active: np.ndarray,
        done: np.ndarray,
    ) -> tuple[str, ...]:
        """Clip a fragment's outlying rewards in place, if enabled, and return the warnings that are due.

        Args:
            iteration: the number of the iteration that the fragment is for, from 1.
            observations: (T + 1, B, N, ...).
            rewards: (T, B, N, ...).
            active: (T, B, N) bool, the rows in which an agent acted.
            done: (T, B) bool, the steps that ended an episode.
        """
        worker = f" of worker {self._worker_index}" if self._worker_index else ""
        warnings = []
        if self._clips:
            warnings += self.clipper.clip(rewards, self._agent_ids, f"Iteration {iteration}{worker}")
        if self._worker_index <= 1:  # other workers would repeat its findings
            warnings += self._constancy.inspect(observations[:-1], rewards, active, done)
        return tuple(warnings)


class ConstancyMonitor:
    """Reports the agents whose observations or rewards do not change in the first episodes of a run.

    A constant reward counts as changing if the returns differ, as with one point per step of survival.
    """

    def __init__(self, config: Config, agent_ids: Sequence[str], reads_rewards: bool) -> None:
        self._reads_rewards = reads_rewards
        training = config.training
        early = int(EARLY_SHARE * training.num_episodes / max(1, training.num_samplers))
        self._episodes_due = min(MAX_EARLY_EPISODES, max(MIN_EARLY_EPISODES, early))
        self._episodes = 0
        self._agent_ids = agent_ids
        self._observations = _Constants()
        self._rewards = _Constants()
        self._returns = _Constants()
        self._earned: np.ndarray | float = 0.0  # (B, N) in the running episodes

    def inspect(
        self, observations: np.ndarray, rewards: np.ndarray, active: np.ndarray, done: np.ndarray
    ) -> list[str]:
        """Record T steps, and return the warnings once, when they are due. Later calls cost nothing."""
        if self._episodes >= self._episodes_due:
            return []
        self._observations.add(observations, active)
        self._rewards.add(rewards, active)
        if self._rewards.agents():
            self._add_returns(rewards.reshape(*active.shape, -1).sum(3), done)
        self._episodes += int(done.sum())
        return self._warnings() if self._episodes >= self._episodes_due else []

    def _add_returns(self, rewards: np.ndarray, done: np.ndarray) -> None:
        for step_rewards, ended in zip(rewards, done, strict=True):
            earned = self._earned + step_rewards
            if ended.any():
                self._returns.add(earned, np.broadcast_to(ended[:, None], earned.shape))
            self._earned = earned * ~ended[:, None]

    def _warnings(self) -> list[str]:
        warnings = []
        if blind := self._observations.agents():
            warnings.append(
                f"The observations of {self._names(blind)} never changed in {self._episodes} episodes, so "
                "there is nothing to react to. Unless the game has no state, check what the environment "
                "returns. Pictures may need render_mode: rgb_array in environment.factory_options"
            )
        if self._reads_rewards and (unrewarded := self._rewards.agents() & self._returns.agents()):
            warnings.append(
                f"The rewards of {self._names(unrewarded)} never changed in {self._episodes} episodes, so "
                "there is nothing to learn from yet. Unless rewards are that rare, check their computation"
            )
        return warnings

    def _names(self, agents: set[int]) -> str:
        named = ", ".join(repr(self._agent_ids[agent]) for agent in sorted(agents)[:MAX_NAMED_AGENTS])
        others = len(agents) - MAX_NAMED_AGENTS
        return f"{named} and {others} more" if others > 0 else named


class _Constants:
    """Tracks the agents that have had only one value."""

    def __init__(self) -> None:
        self._values: dict[int, np.ndarray] = {}
        self._changed: set[int] = set()

    def add(self, values: np.ndarray, valid: np.ndarray) -> None:
        """Record the ``values`` (..., N, *shape) where ``valid`` (..., N) is set."""
        values = values.reshape(-1, *values.shape[valid.ndim - 1 :])
        valid = valid.reshape(-1, valid.shape[-1])
        for agent in set(np.flatnonzero(valid.any(0)).tolist()) - self._changed:
            rows = np.flatnonzero(valid[:, agent])
            first = self._values.setdefault(agent, values[rows[0], agent].copy())
            # The last row alone usually shows a change.
            if any((values[some, agent] != first).any() for some in (rows[-1], rows)):
                self._changed.add(agent)

    def agents(self) -> set[int]:
        """Return their indices."""
        return self._values.keys() - self._changed


@dataclass
class RewardClipper:
    """Clips isolated huge rewards, which would dominate the critic and its normaliser for the whole run.

    Outliers exceed all other rewards so far by `OUTLIER_FACTOR`. Once they have occurred in more than
    `MAX_CLIPPED_FRAGMENTS` fragments, they count as part of the task, and pass unchanged.

    Attributes:
        largest: the magnitude of the largest ordinary reward so far.
        clipped: the number of fragments that have been clipped at this scale.
        unconfirmed: the description of the run's first non-zero reward, until later ones show its scale.
    """

    largest: float = 0.0
    clipped: int = 0
    unconfirmed: str = ""

    def clip(self, rewards: np.ndarray, agent_ids: Sequence[str], fragment_name: str) -> list[str]:
        """Clip a fragment's ``rewards`` (T, B, N, ...) in place, and return any warning.

        Rewards that are not finite are left to the learner, which rejects them.
        """
        sizes = np.abs(rewards)
        peak = float(sizes.max())
        if not 0.0 < peak < math.inf:
            return []
        first, self.unconfirmed = self.unconfirmed, ""
        if first and self.largest > OUTLIER_FACTOR * peak:
            self.largest = peak
            return [
                f"{first}, an outlier among the later rewards of at most {peak:.3g}. It came first, so it "
                "was not clipped, and may have spoiled the critic. If it was an error, fix it and train again"
            ]
        if peak <= OUTLIER_FACTOR * self.largest:
            self.largest = max(self.largest, peak)
            return []
        step, env, agent, *component = map(int, np.unravel_index(sizes.argmax(), sizes.shape))
        is_shared = len(agent_ids) > 1 and (sizes[step, env] == peak).all()
        recipient = "every agent" if is_shared else repr(agent_ids[agent])
        event = (
            f"{fragment_name}, step {step + 1} of environment {env + 1}: {recipient} got a reward of "
            f"{rewards[step, env, agent, *component]:.3g}"
        )
        return self._clip_outliers(rewards, sizes.reshape(*sizes.shape[:2], -1).max(2), event)

    def _clip_outliers(self, rewards: np.ndarray, peaks: np.ndarray, event: str) -> list[str]:
        """Handle a fragment whose ``peaks`` (T, B) exceed the known scale; ``event`` is the highest."""
        peak = float(peaks.max())
        ordinary = self._largest_ordinary(peaks)
        if ordinary == peak:
            is_first = not self.largest and np.count_nonzero(peaks) <= max(peaks.shape)
            self.largest, self.unconfirmed = peak, event if is_first else ""
            return []
        if self.clipped == MAX_CLIPPED_FRAGMENTS:
            self.largest, self.clipped = peak, 0
            return [
                f"{event}. Such rewards recur, so they are no longer clipped. If they are errors, they will "
                "spoil the run"
            ]
        self.largest = ordinary
        self.clipped += 1
        bound = CLIP_FACTOR * ordinary
        np.clip(rewards, -bound, bound, out=rewards)
        return [
            f"{event}, an outlier among rewards of at most {ordinary:.3g}. Training uses at most {bound:.3g} "
            "until such rewards prove to recur. If they are real, set training.clip_reward_outliers to false"
        ]

    def _largest_ordinary(self, peaks: np.ndarray) -> float:
        """Return the largest of the ``peaks`` (T, B) and of the earlier rewards that is no outlier.

        Without earlier rewards, outliers are at most as many as one environment's steps, or one step of each.
        """
        ranked = np.sort(np.append(peaks, 0.0).clip(min=self.largest))[::-1]
        if not self.largest:
            ranked = ranked[ranked > 0.0][: max(peaks.shape) + 1]
        gaps = np.flatnonzero(ranked[:-1] > OUTLIER_FACTOR * ranked[1:])
        return float(ranked[gaps[-1] + 1 if len(gaps) else 0])
