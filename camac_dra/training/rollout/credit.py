"""Assigns the rewards of a third-party environment to the actions that preceded them.

Axes: T steps, B environments, N agents.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from camac_dra.environment.foreign import ThirdPartyEnvironment
from camac_dra.environment.foreign.training_view import TrainingView

_NO_STEP = -1


@dataclass
class _Accounts:
    """Each agent's rewards since its latest action. The arrays start with the axes (B, N)."""

    rewards: np.ndarray  # weighted by the discounts at which they were paid
    discounts: np.ndarray  # the weight of the next reward
    terminated: np.ndarray  # bool
    held: np.ndarray  # bool, whether the action is from an earlier fragment
    rows: dict[str, np.ndarray] = field(default_factory=dict)  # of the held actions, by column
    agents_leave: bool = False  # whether a truncated episode has ever lacked one of its agents


class RewardCredit:
    """Credits each reward to its recipient's latest action, also while the agent waits or after it has left.

    An action's outcome is open until the agent is about to act again, or the episode ends. If a fragment ends
    before that, the action is held back. It is released in the first step of the fragment in which its
    outcome is settled; that row is free, because the agent is absent then.

    An agent's own rewards from before its first action go to that action. Team rewards count from its first
    action to the end of the episode.
    """

    def __init__(self, env: ThirdPartyEnvironment | TrainingView, gamma: float) -> None:
        self._shape = (env.num_envs, len(env.agent_ids))
        self._gamma = gamma
        self._turn_based = env.turn_based
        self._team_reward = isinstance(env, TrainingView) and env.team_reward
        # A team needs one clock, or its members would gain by leaving. A round counts as one step.
        self._by_step = self._team_reward or not env.discounts_own_moves
        self._step_discount = gamma ** (1 / len(env.agent_ids)) if env.turn_based else gamma
        self._initial_discount = 0.0 if self._team_reward else 1.0
        self.reset()

    @classmethod
    def of(cls, env: Any, gamma: float) -> RewardCredit | None:
        """Return the credit for a third-party environment, and None for others, which pay only actors."""
        return cls(env, gamma) if isinstance(env, ThirdPartyEnvironment | TrainingView) else None

    def reset(self) -> None:
        """Forget the running episodes."""
        self._accounts = _Accounts(
            rewards=np.zeros(self._shape),
            discounts=np.full(self._shape, self._initial_discount),
            terminated=np.zeros(self._shape, bool),
            held=np.zeros(self._shape, bool),
        )

    def assign(
        self,
        columns: Mapping[str, np.ndarray],
        rewards: np.ndarray,
        terminated: np.ndarray,
        active: np.ndarray,
        done: np.ndarray,
        present: np.ndarray,
    ) -> np.ndarray | None:
        """Rewrite the next fragment in place, so that each active row holds an action and its whole outcome.

        Args:
            columns: the (T, B, N, ...) arrays that describe an action. If one has T + 1 steps, its last step
                gets the entry of a held action, from which the agent's previous action then bootstraps.
            rewards: (T, B, N) as they were paid.
            terminated: (T, B, N) bool.
            active: (T, B, N) bool, the agents that acted.
            done: (T, B) bool, whether the episode ended.
            present: (B, N) bool, the agents that act after the last step.

        Returns:
            The discount (T, B, N) from each action to the agent's next one, or None if all are gamma.
        """
        if self._is_settled() and all(map(_is_unanimous, (active, terminated, present))):
            return None
        accounts = self._accounts
        paid, ends, acted = rewards.copy(), terminated.copy(), active.copy()
        for column in (rewards, terminated, active):
            column[...] = 0
        discounts = np.full(active.shape, self._gamma)
        latest = np.where(accounts.held, 0, _NO_STEP)  # (B, N) the step of each open action

        def settle(agents: np.ndarray, terminal: np.ndarray) -> None:
            agents = agents & (latest != _NO_STEP)
            rows = (latest[agents], *np.nonzero(agents))
            active[rows] = True
            rewards[rows] = accounts.rewards[agents]
            terminated[rows] = terminal[agents]
            discounts[rows] = accounts.discounts[agents]
            accounts.rewards[agents] = 0.0
            latest[agents] = _NO_STEP

        terminal_if_returning = np.zeros(self._shape, bool) if self._team_reward else accounts.terminated
        for t, acting in enumerate(acted):
            settle(acting, terminal_if_returning)
            latest[acting] = t
            accounts.discounts[acting] = 1.0
            accounts.terminated[acting] = False
            accounts.rewards += accounts.discounts * paid[t]
            accounts.terminated |= ends[t]
            if self._by_step:
                accounts.discounts[latest != _NO_STEP] *= self._step_discount
            if done[t].any():
                if not self._turn_based:  # an absent agent's final observation is from when it left
                    accounts.discounts[done[t]] = self._gamma
                ending = done[t][:, None] & (latest != _NO_STEP)
                settle(ending, self._terminal(ending, acting))
                accounts.rewards[done[t]] = 0.0
                accounts.discounts[done[t]] = self._initial_discount
        settle(present, terminal_if_returning)
        self._exchange_rows(columns, latest, released=accounts.held & active[0], acted=acted)
        return discounts if self._by_step and (discounts != self._gamma).any() else None

    def _is_settled(self) -> bool:
        accounts = self._accounts
        return not (accounts.agents_leave or accounts.held.any() or accounts.rewards.any())

    def _terminal(self, ending: np.ndarray, acting: np.ndarray) -> np.ndarray:
        """Return which of the agents (B, N) whose episode is ``ending`` do not bootstrap.

        An agent that has left has no observation from which to estimate the team's future rewards. If only
        the others bootstrapped, leaving would look like a loss, so once that case has occurred, none does.
        """
        accounts = self._accounts
        if not self._team_reward:
            return accounts.terminated
        gone = accounts.terminated if self._turn_based else accounts.terminated | ~acting
        truncated = (ending & ~gone).any(axis=1, keepdims=True)  # (B, 1)
        accounts.agents_leave |= bool((truncated & ending & gone).any())
        return ending & (~truncated | accounts.agents_leave)

    def _exchange_rows(
        self, columns: Mapping[str, np.ndarray], latest: np.ndarray, released: np.ndarray, acted: np.ndarray
    ) -> None:
        """Put the ``released`` (B, N) actions into the first step, and store those that are still open."""
        accounts = self._accounts
        accounts.held = latest != _NO_STEP
        new = accounts.held & acted.any(axis=0)
        rows = (latest[new], *np.nonzero(new))
        for name, column in columns.items():
            stored = accounts.rows.setdefault(name, np.zeros_like(column[0]))
            column[0][released] = stored[released]
            stored[new] = column[rows]
            if len(column) > len(acted):
                column[-1][new] = stored[new]
        if not accounts.held.any():
            accounts.rows = {}

    def get_state(self) -> dict[str, Any]:
        """Return the open actions and their rewards, as plain values and arrays that are not copies."""
        return dict(vars(self._accounts))

    def set_state(self, state: dict[str, Any]) -> None:
        """Restore a state from `get_state`, and take ownership of its arrays."""
        self._accounts = _Accounts(**state)


def team_column(observations: np.ndarray, active: np.ndarray, present: np.ndarray) -> np.ndarray | None:
    """Return all ``observations`` (T + 1, B, N, ...) once for each agent, as (T + 1, B, N, N, ...).

    As a column of `RewardCredit.assign`, it keeps a held action together with what the team observed then.
    The result is None if no agent was absent, so that no action moves.
    """
    if active.all() and present.all():
        return None
    return observations[:, :, None].repeat(active.shape[2], axis=2)


def _is_unanimous(flags: np.ndarray) -> bool:
    """Return whether ``flags`` (..., N) are the same for all agents."""
    return bool((flags == flags[..., :1]).all())
