"""Assigns the rewards of a third-party or customised environment to the actions that preceded them.

A trajectory is an agent's actions from its arrival to its termination, its truncation or the episode's end.

Axes: T steps, B environments, N agents, R held rows, H steps added in front for held actions.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from typing import Any

import numpy as np

from camac_dra.environment.adapters.sequential import SequentialEnvironment
from camac_dra.environment.third_party import ThirdPartyEnvironment
from camac_dra.environment.third_party.training_view import TrainingView
from camac_dra.environment.vector_api import StepResult
from camac_dra.migrations.stored_state import complete_credit_state
from camac_dra.utils.logger import warn_once

SHORT_TRAJECTORY = 8  # actions; holding longer ones whole would make most samples of a waiting agent stale
PROBATION_STEPS = 10  # after the first departure, in which an environment may show that it pays leavers
_NO_STEP = -1

PayingEnvironment = ThirdPartyEnvironment | TrainingView | SequentialEnvironment  # may pay absent agents
Columns = dict[str, np.ndarray]  # (T, B, N, ...) or (T + 1, B, N, ...) by name

# The columns (T + 1, B, N) that hold the outcomes during `RewardCredit.assign`, and in the held rows
_REWARDS = "outcome/rewards"
_DISCOUNTS = "outcome/discounts"
_TERMINATED = "outcome/terminated"
_ACTIVE = "outcome/active"
_FINAL = "outcome/final"  # whether the row holds a truncated agent's final observation


@dataclass
class Outcomes:
    """The results of a fragment's steps. The attributes are those of a `Fragment`."""

    rewards: np.ndarray  # (T, B, N, ...) float32
    terminated: np.ndarray  # (T, B, N) bool
    active: np.ndarray  # (T, B, N) bool
    done: np.ndarray  # (T, B) bool
    truncated: np.ndarray | None = None  # (T, B, N) bool
    discounts: np.ndarray | None = None  # (T, B, N)
    held_steps: int = 0

    @classmethod
    def of(cls, results: Sequence[StepResult]) -> Outcomes:
        """Return the outcomes in the steps in which they occurred."""
        truncations = [result.truncated_agents for result in results]
        active = np.stack([result.active for result in results])
        truncated = None
        if any(flags is not None for flags in truncations):
            truncated = np.stack([np.zeros_like(active[0]) if f is None else f for f in truncations])
        return cls(
            rewards=np.stack([result.rewards for result in results], dtype=np.float32),
            terminated=np.stack([result.terminated for result in results]),
            active=active,
            done=np.stack([result.done for result in results]),
            truncated=truncated,
        )


@dataclass
class _Accounts:
    """Each agent's state in its running episode. The arrays have the shape (B, N)."""

    early_rewards: np.ndarray  # from before its first action
    weights: np.ndarray  # of its next reward
    terminated: np.ndarray  # bool, since its latest action
    left: np.ndarray  # bool, terminated or truncated since its latest action
    num_actions: np.ndarray  # in its trajectory


@dataclass
class HeldRows:
    """Rows of agents that are absent when a fragment ends, without the gaps between those rows.

    Attributes:
        rows: (R, ...) by column.
        indices: (3, R) each row's distance from its agent's last row, its environment and its agent.
    """

    rows: Columns = field(default_factory=dict)
    indices: np.ndarray = field(default_factory=lambda: np.zeros((3, 0), int))

    @classmethod
    def of(cls, columns: Mapping[str, np.ndarray], selected: np.ndarray) -> HeldRows:
        """Copy the ``selected`` (T + 1, B, N) rows. A column of T steps repeats its last one."""
        steps, envs, agents = np.nonzero(selected)
        if not len(steps):
            return cls()
        distances = selected[::-1].cumsum(0)[::-1][selected] - 1
        rows = {
            name: column[steps.clip(max=len(column) - 1), envs, agents] for name, column in columns.items()
        }
        return cls(rows, np.stack([distances, envs, agents]))

    @property
    def num_steps(self) -> int:
        """The number of steps by which `prepend` lengthens the columns."""
        return int(self.indices[0].max(initial=0))

    def prepend(self, columns: Mapping[str, np.ndarray]) -> Columns:
        """Return the next fragment's columns with the stored rows in front. The arguments may be overwritten.

        Each agent's last stored row takes the fragment's first step, which is free because the agent is
        absent then. Rows in front that belong to no stored row repeat that step.
        """
        distances, envs, agents = self.indices
        count = self.num_steps
        merged = {}
        for name, column in columns.items():
            merged[name] = np.concatenate([column[:1].repeat(count, axis=0), column]) if count else column
            if name in self.rows:
                merged[name][count - distances, envs, agents] = self.rows[name]
        return merged


class RewardCredit:
    """Credits each reward to its recipient's latest action, also while the agent waits or after it has left.

    An action's outcome is open until the agent is about to act again or leaves, or the episode ends. If a
    fragment ends before that, the action is held back, and so is the rest of a short trajectory. They are
    released with the fragment in which the outcome is settled.

    If the environment pays agents that have left, all their unreleased actions are held until they return or
    the episode ends. RLlib and turn-based games forbid such payments, so there holding starts with the first
    one. Elsewhere the first leavers are held for `PROBATION_STEPS` too.

    An agent's own rewards from before its first action go to that action. Team rewards count from its first
    action to the end of the episode.
    """

    def __init__(self, env: PayingEnvironment, gamma: float) -> None:
        self._shape = (env.num_envs, len(env.agent_ids))
        self._gamma = gamma
        self._turn_based = env.turn_based
        self._has_whole_episodes = isinstance(env, SequentialEnvironment)  # in each fragment
        self._team_reward = isinstance(env, TrainingView) and env.team_reward
        # A team needs one clock, or its members would gain by leaving. A round counts as one step.
        self._by_step = self._team_reward or not env.discounts_own_moves
        self._step_discount = gamma ** (1 / len(env.agent_ids)) if env.turn_based else gamma
        self._initial_weight = 0.0 if self._team_reward else 1.0
        self._pays_leavers = self._team_reward
        self._probation = 0 if env.discounts_own_moves else PROBATION_STEPS
        self._agents_leave = False  # whether a truncated episode has ever lacked one of its agents
        self.reset()

    @classmethod
    def of(cls, env: Any, gamma: float) -> RewardCredit | None:
        """Return the credit for a `PayingEnvironment`, and None for others, which pay only actors."""
        return cls(env, gamma) if isinstance(env, PayingEnvironment) else None

    def reset(self) -> None:
        """Forget the running episodes."""
        self._held = HeldRows()
        self._accounts = _Accounts(
            early_rewards=np.zeros(self._shape),
            weights=np.full(self._shape, self._initial_weight),
            terminated=np.zeros(self._shape, bool),
            left=np.zeros(self._shape, bool),
            num_actions=np.zeros(self._shape, int),
        )

    def assign(
        self, decisions: Mapping[str, np.ndarray], paid: Outcomes, present: np.ndarray
    ) -> tuple[Columns, Outcomes]:
        """Return the next fragment, rearranged so that each active row holds an action and its whole outcome.

        Args:
            decisions: the (T, B, N, ...) arrays that describe an action; they may be overwritten. If one has
                T + 1 steps, its last step gets the first held row, from which the previous action bootstraps.
            paid: the outcomes in the steps in which they occurred.
            present: (B, N) bool, the agents that act after the last step.

        Returns:
            The decisions and the outcomes, with H more steps in front.
        """
        if self._has_whole_episodes and not paid.rewards[~paid.active].any():
            return dict(decisions), paid
        if self._is_simultaneous(paid, present):
            self._count_actions(paid)
            return dict(decisions), paid
        start = self._held.num_steps
        rows = self._held.prepend({**decisions, **self._empty_outcomes(len(paid.done))})
        first, latest = _first_and_last(rows[_ACTIVE])
        for step in range(len(paid.done)):
            self._begin_actions(rows, first, latest, start + step, paid.active[step])
            self._add_rewards(rows, latest, paid.rewards[step])
            self._add_departures(rows, latest, start + step, paid, step)
            if paid.done[step].any():
                self._end_episodes(rows, latest, paid.done[step], paid.active[step])
        self._hold(rows, self._first_held(first, latest, present))
        skipped = min([start, *np.flatnonzero(rows[_ACTIVE].any((1, 2)))[:1].tolist()])
        rows = {name: column[skipped:] for name, column in rows.items()}
        return {name: rows[name] for name in decisions}, self._outcomes(rows, paid, start - skipped)

    # Agents that all act in the same steps

    def _is_simultaneous(self, paid: Outcomes, present: np.ndarray) -> bool:
        """Return whether every reward already stands beside its action, and no action is held."""
        if self._agents_leave or self._held.rows or self._accounts.early_rewards.any():
            return False
        if paid.truncated is not None or paid.terminated[~paid.done].any() or self._accounts.left.any():
            return False
        return all((flags == flags[..., :1]).all() for flags in (paid.active, paid.terminated, present))

    def _count_actions(self, paid: Outcomes) -> None:
        is_over = np.logical_or.accumulate(paid.done[::-1])[::-1]  # (T, B) the steps of finished episodes
        self._accounts.num_actions[is_over[0]] = 0
        self._accounts.num_actions += (paid.active[:, :, 0] & ~is_over).sum(0)[:, None]

    # One step. ``first`` and ``latest`` (B, N) hold the rows at which each trajectory starts and ends so far.

    def _begin_actions(
        self, rows: Columns, first: np.ndarray, latest: np.ndarray, row: int, acting: np.ndarray
    ) -> None:
        accounts = self._accounts
        rows[_ACTIVE][row] |= acting
        first[acting & (accounts.left | (latest == _NO_STEP))] = row
        latest[acting] = row
        accounts.num_actions[acting & accounts.left] = 0
        accounts.num_actions += acting
        accounts.weights[acting] = 1.0
        accounts.terminated[acting] = accounts.left[acting] = False

    def _add_rewards(self, rows: Columns, latest: np.ndarray, rewards: np.ndarray) -> None:
        """Add a step's ``rewards`` (B, N) to the open actions, and discount the step."""
        accounts = self._accounts
        is_open = latest != _NO_STEP
        if self._probation and accounts.left.any():
            self._probation -= 1
        if (late := accounts.left & (rewards != 0.0)).any():
            self._start_holding_leavers(missed=late & ~is_open & (accounts.num_actions > 0))
        earned = accounts.early_rewards + accounts.weights * rewards
        rows[_REWARDS][_rows_of(latest, is_open)] += earned[is_open]
        accounts.early_rewards = np.where(is_open | accounts.left, 0.0, earned)
        if self._by_step:
            accounts.weights[is_open] *= self._step_discount
            running = is_open & ~self._has_final_observation()
            rows[_DISCOUNTS][_rows_of(latest, running)] = accounts.weights[running]

    def _has_final_observation(self) -> np.ndarray:
        """Return the agents (B, N) that bootstrap from the step in which they were truncated."""
        return self._accounts.left & ~self._accounts.terminated & (not self._team_reward)

    def _start_holding_leavers(self, missed: np.ndarray) -> None:
        self._pays_leavers = True
        if missed.any():
            warn_once(
                "environment.factory: an agent was paid after it had left and its actions had been learned "
                "from, so training misses the late rewards of the agents that have left so far. The actions "
                "of later ones wait for the end of their episode. To avoid both, pay agents when they leave"
            )

    def _add_departures(self, rows: Columns, latest: np.ndarray, row: int, paid: Outcomes, step: int) -> None:
        accounts = self._accounts
        terminated = paid.terminated[step]
        truncated = np.zeros_like(terminated) if paid.truncated is None else paid.truncated[step]
        if not self._team_reward:  # a team's rewards go on
            leaving = (latest != _NO_STEP) & ~accounts.left
            rows[_TERMINATED][_rows_of(latest, leaving & terminated)] = True
            rows[_FINAL][row + 1] = leaving & truncated
        accounts.terminated |= terminated
        accounts.left |= (terminated | truncated) & ~paid.done[step, :, None]

    def _end_episodes(self, rows: Columns, latest: np.ndarray, done: np.ndarray, acting: np.ndarray) -> None:
        accounts = self._accounts
        ending = done[:, None] & (latest != _NO_STEP)
        if self._team_reward:
            rows[_TERMINATED][_rows_of(latest, self._team_terminal(ending, acting))] = True
        if not self._turn_based:  # an absent agent's final observation is from when it was last seen
            rows[_DISCOUNTS][_rows_of(latest, ending & ~self._has_final_observation())] = self._gamma
        latest[done] = _NO_STEP
        for account in fields(accounts):
            getattr(accounts, account.name)[done] = 0
        accounts.weights[done] = self._initial_weight

    def _team_terminal(self, ending: np.ndarray, acting: np.ndarray) -> np.ndarray:
        """Return which of the agents (B, N) whose episode is ``ending`` do not bootstrap.

        An agent that has left has no observation from which to estimate the team's future rewards. If only
        the others bootstrapped, leaving would look like a loss, so once that case has occurred, none does.
        """
        terminated = self._accounts.terminated
        gone = terminated if self._turn_based else terminated | ~acting
        truncated = (ending & ~gone).any(axis=1, keepdims=True)  # (B, 1)
        self._agents_leave |= bool((truncated & ending & gone).any())
        return ending & (~truncated | self._agents_leave)

    # The end of a fragment

    def _first_held(self, first: np.ndarray, latest: np.ndarray, present: np.ndarray) -> np.ndarray:
        """Return the row (B, N) from which each agent's actions are held, or `_NO_STEP`."""
        accounts = self._accounts
        is_settled = present | (latest == _NO_STEP)
        if not (self._pays_leavers or self._probation):
            is_settled |= accounts.left
        is_whole = accounts.left | (accounts.num_actions <= SHORT_TRAJECTORY)
        return np.where(is_settled, _NO_STEP, np.where(is_whole, first, latest))

    def _hold(self, rows: Columns, first: np.ndarray) -> None:
        """Move each agent's rows from ``first`` (B, N) on out of the fragment."""
        holds = first != _NO_STEP
        steps = np.arange(len(rows[_FINAL]))[:, None, None]
        selected = holds & (steps >= first) & (rows[_ACTIVE] | rows[_FINAL])
        self._held = HeldRows.of(rows, selected)
        for name in (_REWARDS, _TERMINATED, _ACTIVE, _FINAL):
            rows[name][selected] = 0
        for column in rows.values():
            if len(column) == len(steps):
                column[-1][holds] = column[_rows_of(first, holds)]

    def _empty_outcomes(self, steps: int) -> Columns:
        shape = (steps + 1, *self._shape)
        return {
            _REWARDS: np.zeros(shape),
            _DISCOUNTS: np.full(shape, self._gamma),
            _TERMINATED: np.zeros(shape, bool),
            _ACTIVE: np.zeros(shape, bool),
            _FINAL: np.zeros(shape, bool),
        }

    def _outcomes(self, rows: Columns, paid: Outcomes, held_steps: int) -> Outcomes:
        is_uniform = not self._by_step or (rows[_DISCOUNTS] == self._gamma)[rows[_ACTIVE]].all()
        return Outcomes(
            rewards=rows[_REWARDS][:-1].astype(paid.rewards.dtype),
            terminated=rows[_TERMINATED][:-1],
            active=rows[_ACTIVE][:-1],
            done=np.pad(paid.done, ((held_steps, 0), (0, 0))),
            truncated=rows[_FINAL][1:] if rows[_FINAL].any() else None,
            discounts=None if is_uniform else rows[_DISCOUNTS][:-1],
            held_steps=held_steps,
        )

    # State

    def get_state(self) -> dict[str, Any]:
        """Return the held actions and the accounts, as plain values and arrays that are not copies."""
        return {
            "accounts": dict(vars(self._accounts)),
            "held_rows": dict(vars(self._held)),
            "pays_leavers": self._pays_leavers,
            "probation": self._probation,
            "agents_leave": self._agents_leave,
        }

    def set_state(self, state: dict[str, Any]) -> None:
        """Restore a state from `get_state` of any release, and take ownership of its arrays."""
        state = complete_credit_state(state, self._probation)
        self._accounts = _Accounts(**state["accounts"])
        self._held = HeldRows(**state["held_rows"])
        self._pays_leavers = self._team_reward or state["pays_leavers"]
        self._probation = state["probation"]
        self._agents_leave = state["agents_leave"]


def team_column(observations: np.ndarray, active: np.ndarray, present: np.ndarray) -> np.ndarray | None:
    """Return all ``observations`` (T + 1, B, N, ...) once for each agent, as (T + 1, B, N, N, ...).

    As a column of `RewardCredit.assign`, it keeps a held action together with what the team observed then.
    The result is None if no agent was absent, so that no action moves.
    """
    if active.all() and present.all():
        return None
    return observations[:, :, None].repeat(active.shape[2], axis=2)


def _first_and_last(active: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the first and the last step (B, N) in which each agent is ``active`` (T, B, N)."""
    acted = active.any(0)
    last = len(active) - 1 - active[::-1].argmax(0)
    return np.where(acted, active.argmax(0), _NO_STEP), np.where(acted, last, _NO_STEP)


def _rows_of(steps: np.ndarray, agents: np.ndarray) -> tuple[np.ndarray, ...]:
    """Return the index into a column (T, B, N, ...) of the ``steps`` (B, N) of the ``agents`` (B, N) bool."""
    return steps[agents], *np.nonzero(agents)
