"""Turns fragments into n-step transitions (Sutton 1988), of single agents or of the whole team.

Axes: T steps, B environments, N agents of which m belong to one policy, D finished episodes.
"""

from dataclasses import dataclass

import numpy as np

from camac_dra.models.replay_buffer import Transitions
from camac_dra.training.algorithms.learner import Fragment


@dataclass(frozen=True)
class _Links:
    """The start and end of each transition, as indices into flattened columns, and the return in between."""

    starts: np.ndarray  # (rows,)
    ends: np.ndarray  # (rows,); the D * m final entries follow the (T + 1) * B * m regular ones
    rewards: np.ndarray  # (rows,) or (rows, C) float32, discounted sums
    discounts: np.ndarray  # (rows,) float32

    def at_start(self, column: np.ndarray) -> np.ndarray:
        """Select from a column (T or T + 1, B, m, ...) the entry at the start of each transition."""
        return column.reshape(-1, *column.shape[3:]).take(self.starts, axis=0)

    def at_end(self, column: np.ndarray, finals: np.ndarray) -> np.ndarray:
        """Select from a column (T + 1, B, m, ...) and its final entries (D, m, ...) each transition's end."""
        shape = column.shape[3:]
        entries = np.concatenate([column.reshape(-1, *shape), finals.reshape(-1, *shape)])
        return entries.take(self.ends, axis=0)


def n_step_transitions(fragment: Fragment, agents: slice | np.ndarray, n: int, gamma: float) -> Transitions:
    """Return an ``n``-step transition for each step in which one of ``agents`` acted.

    If the agent is truncated, or the episode or fragment ends, within ``n`` steps, the transition stops at
    that point and bootstraps from its last observation. Steps in which the agent is inactive are skipped.
    `Fragment.discounts` takes precedence over ``gamma``.
    """
    rewards, terminated, active = (
        column[:, :, agents] for column in (fragment.rewards, fragment.terminated, fragment.active)
    )
    discounts = gamma if fragment.discounts is None else fragment.discounts[:, :, agents]
    truncated = None if fragment.truncated is None else fragment.truncated[:, :, agents]
    links = _link(rewards, terminated, active, fragment.done, n, discounts, truncated)
    observations = fragment.observations[:, :, agents]  # (T + 1, B, m, *shape)
    masks = None
    if fragment.masks is not None:
        masks = links.at_end(fragment.masks[:, :, agents], _final_masks(fragment)[:, agents])
    return Transitions(
        states=links.at_start(observations),
        actions=links.at_start(fragment.actions[:, :, agents]),
        rewards=links.rewards,
        next_states=links.at_end(observations, fragment.final_observations[:, agents]),
        discounts=links.discounts,
        next_masks=masks,
    )


def team_transitions(fragment: Fragment, n: int, gamma: float, team_reward: bool) -> Transitions:
    """Return an ``n``-step transition of the whole team for each step in which any agent acted.

    Observations, actions and masks have an agent axis. The reward is the sum over the agents or, if each of
    them already has the ``team_reward``, that one. The team's episode terminates with its last agent.
    """
    assert fragment.present is not None
    active = np.concatenate([fragment.active, fragment.present[None]])  # (T + 1, B, N)
    remaining = fragment.active & ~fragment.terminated  # (T, B, N)
    acting = fragment.active.sum(2, keepdims=True) > 0  # (T, B, 1)
    rewards = fragment.rewards[:, :, 0] if team_reward else fragment.rewards.sum(2)
    terminated = fragment.done & ~remaining.any(2)
    links = _link(rewards[..., None], terminated[..., None], acting, fragment.done, n, gamma)

    def at_start(column: np.ndarray) -> np.ndarray:
        return links.at_start(column[:, :, None])

    def at_end(column: np.ndarray, finals: np.ndarray | None) -> np.ndarray:
        return links.at_end(column[:, :, None], column[0, :0] if finals is None else finals)

    states = fragment.global_states
    return Transitions(
        states=at_start(fragment.observations),
        actions=at_start(fragment.actions),
        rewards=links.rewards,
        next_states=at_end(fragment.observations, fragment.final_observations),
        discounts=links.discounts,
        next_masks=None if fragment.masks is None else at_end(fragment.masks, _final_masks(fragment)),
        active=at_start(active),
        next_active=at_end(active, remaining[fragment.done]),
        global_states=None if states is None else at_start(states),
        next_global_states=None if states is None else at_end(states, fragment.final_global_states),
    )


def _final_masks(fragment: Fragment) -> np.ndarray:
    """Return the masks (D, N, O) of the final observations; all actions are valid if there are none."""
    assert fragment.masks is not None
    if fragment.final_masks is not None:
        return fragment.final_masks
    return np.ones((len(fragment.final_observations), *fragment.masks.shape[2:]), bool)


def _link(
    rewards: np.ndarray,
    terminated: np.ndarray,
    active: np.ndarray,
    done: np.ndarray,
    n: int,
    gamma: float | np.ndarray,
    truncated: np.ndarray | None = None,
) -> _Links:
    """Follow each active row of the columns (T, B, m) for up to ``n`` steps."""
    next_index, successors = _successors(terminated, truncated, active, done)
    rows = np.flatnonzero(active)
    step_rewards = rewards.reshape(-1, *rewards.shape[3:])  # (rows,) or (rows, C)
    last = rows
    returns = step_rewards[rows].astype(np.float64)
    step_discounts = np.broadcast_to(gamma, active.shape).reshape(-1)
    discounts = step_discounts[rows]
    for _ in range(n - 1):
        follows = successors[last] >= 0
        last = np.where(follows, successors[last], last)
        returns += (np.where(follows, discounts, 0.0) * step_rewards[last].T).T
        discounts = np.where(follows, discounts * step_discounts[last], discounts)
    discounts = np.where(terminated.reshape(-1)[last], 0.0, discounts)
    return _Links(rows, next_index[last], returns.astype(np.float32), discounts.astype(np.float32))


def _successors(
    terminated: np.ndarray, truncated: np.ndarray | None, active: np.ndarray, done: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Link each of the (T * B * m,) agent steps, or rows, to its next observation and its next row.

    The first array indexes the fragment's flattened observations, followed by the final ones of finished
    episodes. The second is -1 if the agent leaves, or the episode or fragment ends, before it acts again.
    """
    steps, num_envs, num_agents = active.shape
    indices = np.arange((steps + 1) * num_envs * num_agents).reshape(steps + 1, num_envs, num_agents)
    finals = indices.size + np.arange(int(done.sum()) * num_agents).reshape(-1, num_agents)  # (D, m)
    first = np.cumsum([0, *done.sum(1)])  # (T + 1,) episodes that ended before each step
    next_observations = np.empty(active.shape, int)
    successors = np.empty(active.shape, int)
    next_observation = indices[-1].copy()
    next_row = np.full((num_envs, num_agents), -1)
    for t in range(steps - 1, -1, -1):
        ended = done[t]
        next_observation[ended] = finals[first[t] : first[t + 1]]
        next_row[ended] = -1
        if truncated is not None:
            next_observation[truncated[t]] = indices[t + 1][truncated[t]]
            next_row[truncated[t]] = -1
        next_observations[t] = next_observation
        successors[t] = np.where(terminated[t], -1, next_row)
        next_observation = np.where(active[t], indices[t], next_observation)
        next_row = np.where(active[t], indices[t], next_row)
    return next_observations.reshape(-1), successors.reshape(-1)
