"""What agents are rewarded for, and to whom it is credited.

Several objectives may be weighed against each other. All are counted in units of value and averaged over
resources, so that they are of about the same size:

- **service**: ``weight * served - holding * weight * waiting - loss * weight * lost``
- **cost**: ``-price * granted``
- **fairness**: how much `fair_service` grew, which is all that was served so far times Jain's index of the
  agents' service ratios; in equal parts to all who are present. By resource, it belongs to what was served.

Their weighted sum is ``reward_function`` `efficiency` with the weights (1, 1, 0), `fairness` with (0, 0, 1),
and `hybrid` with (0.7, 0.7, 0.3).

Axes, always in this order: B parallel copies, N agents, R resources, O objectives.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints, pool_of
from camac_dra.environment.rewards.credit import others_gain, others_gain_by_asking
from camac_dra.environment.rewards.metrics import Totals, fair_service
from camac_dra.environment.rewards.objective import Objective
from camac_dra.environment.state import Outcome, Played
from camac_dra.environment.step import Step
from camac_dra.utils.config.config_loader import import_callable
from camac_dra.utils.config.validation import checked
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema.environment import (
    OBJECTIVES,
    SAMPLED,
    Credit,
    EnvironmentConfig,
    ObjectiveWeights,
)

RewardFn = Callable[[str, np.ndarray, np.ndarray], Any]


def load_reward_fn(reward_fn: str | RewardFn | None) -> RewardFn | None:
    """Return the user's reward function, imported where it is given as a dotted path.

    Raises:
        ConfigurationError: the path does not lead to a callable.
    """
    if not isinstance(reward_fn, str):
        return reward_fn
    return import_callable(reward_fn, "environment.reward_fn")


def user_rewards(
    reward_fn: RewardFn, agent_ids: list[str], grants: np.ndarray, capacity: np.ndarray
) -> np.ndarray:
    """Return the user's reward (B, N) for grants (B, N, R) out of the pool's nominal capacities (R,).

    The function is called once per agent and copy, see `rewards_of`.
    """
    agents = np.tile(np.arange(len(agent_ids)), len(grants))  # (B * N,)
    rows = grants.reshape(len(agents), -1)
    return rewards_of(reward_fn, agent_ids, capacity, agents, rows).reshape(grants.shape[:2])


def rewards_of(
    reward_fn: RewardFn, agent_ids: list[str], capacity: np.ndarray, agents: np.ndarray, grants: np.ndarray
) -> np.ndarray:
    """Return the user's reward (Q,) for each of some ``agents`` (Q,), given by place, with ``grants`` (Q, R).

    The function is called as ``reward_fn(agent_id, allocation, resources)``. ``allocation`` (R,) is what the
    agent was granted, and ``resources`` (R,) its fair part, a capacity over the number of agents. Both are in
    shares of that part: ``resources`` is 1 of each. An array that the function returns is averaged.

    Raises:
        ConfigurationError: it raised, or returned something that is not a finite number or an array of them.
    """
    rewards = np.empty(len(agents))  # (Q,)
    fair_part = np.ones_like(capacity)  # (R,)
    shares = grants * len(agent_ids) / capacity  # (Q, R)
    for row, (agent, allocation) in enumerate(zip(agents.tolist(), shares, strict=True)):
        agent_id = agent_ids[agent]
        # Copies, so that whatever the function does to its arguments stays with it.
        try:
            returned = reward_fn(agent_id, allocation.copy(), fair_part.copy())
        except Exception as error:  # whatever somebody else's code raises
            name = getattr(reward_fn, "__qualname__", type(reward_fn).__qualname__)
            raise ConfigurationError(
                f"environment.reward_fn: {name}(agent_id, allocation, resources) must return a number,"
                f" but raised {type(error).__name__}: {error}; it was asked for {agent_id!r} with the"
                f" allocation {allocation.tolist()}"
            ) from error
        rewards[row] = _mean(returned)
        if not math.isfinite(rewards[row]):
            raise ConfigurationError(
                f"environment.reward_fn: must return a finite number or an array of them,"
                f" got {returned!r} for {agent_id!r} with the allocation {allocation.tolist()}"
            )
    return rewards


def _mean(returned: Any) -> float:
    """Return the mean of a number or an array; NaN for what is neither or empty."""
    try:
        numbers = np.asarray(returned, np.float64)
    except (TypeError, ValueError, RuntimeError):  # the last of a tensor with a gradient
        return math.nan
    return float(numbers.mean()) if numbers.size else math.nan


def _shares(served: np.ndarray) -> np.ndarray:
    """Return what part each resource has (B, N, R) of what an agent was ``served``, equal ones of nothing."""
    total = served.sum(axis=2, keepdims=True)
    return np.divide(served, total, out=np.full_like(served, 1.0 / served.shape[2]), where=total > 0.0)


def share_among_team(rewards: np.ndarray, present: np.ndarray | None) -> np.ndarray:
    """Return the mean over the present agents, the same for everybody, of ``rewards`` (B, N) or (B, N, R)."""
    if present is None:
        mean = rewards.mean(axis=1, keepdims=True)  # (B, 1) or (B, 1, R)
    else:
        here = present if rewards.ndim == 2 else present[..., None]
        count = np.maximum(here.sum(axis=1, keepdims=True), 1)  # (B, 1) or (B, 1, 1)
        mean = (rewards * here).sum(axis=1, keepdims=True) / count
    return np.repeat(mean, rewards.shape[1], axis=1)


class Preferences:
    """The weights of the objectives in B copies: fixed by the configuration, or drawn per episode.

    A policy that sees the drawn weights learns to act for all of them at once (Abels et al. 2019; Yang, Sun
    and Narasimhan 2019), and then does what it is told by whatever weights it is shown.

    Attributes:
        now: (B, O) the weights of the running episodes, None where the efficiency alone is rewarded. Drawn
            weights add up to 1; those of the configuration are as they were given.
        shown: whether agents see the weights: where they differ from episode to episode.
    """

    def __init__(self, config: EnvironmentConfig, num_envs: int) -> None:
        """Prepare for ``num_envs`` copies."""
        self._num_envs = num_envs
        self.fixed: np.ndarray | None = None  # (O,) what every copy gets instead of drawn weights
        self._concentration = config.objective_concentration
        self.shown = config.objective_weights == SAMPLED
        weights = _configured(config)
        self.now: np.ndarray | None = None if weights is None else np.tile(weights, (num_envs, 1))

    @property
    def num_features(self) -> int:
        """How many features of an observation they take."""
        return len(OBJECTIVES) if self.shown else 0

    def fix(self, weights: Mapping[str, float] | Sequence[float] | None) -> None:
        """See `VectorEnvironment.set_preference`."""
        if not self.shown:
            raise ConfigurationError(
                "preference: acts only with environment.objective_weights 'sampled', where agents see it: "
                "train with that, or set environment.objective_weights"
            )
        if weights is None:
            self.fixed = None
            return
        values = np.array(checked_weights(weights, "preference"))  # (O,)
        self.fixed = values / values.sum()

    def begin(self, rng: np.random.Generator) -> None:
        """Draw the weights of new episodes where they are drawn."""
        if not self.shown:
            return
        if self.fixed is not None:
            self.now = np.tile(self.fixed, (self._num_envs, 1))
            return
        self.now = rng.dirichlet([self._concentration] * len(OBJECTIVES), size=self._num_envs)


def _configured(config: EnvironmentConfig) -> np.ndarray | None:
    """Return the weights (O,) that a configuration fixes, None where it fixes none."""
    if isinstance(config.objective_weights, ObjectiveWeights):
        return np.array([getattr(config.objective_weights, name) for name in OBJECTIVES])
    fairness = {"fairness": 1.0, "hybrid": 0.3}.get(config.reward_function)
    return None if fairness is None else np.array([1.0 - fairness, 1.0 - fairness, fairness])


def checked_weights(weights: Mapping[str, float] | Sequence[float], name: str = "weights") -> list[float]:
    """Return weights, by name or in the order of `OBJECTIVES`, as a list in that order; left out is 0.

    Raises:
        ConfigurationError: an objective is unknown, a weight is negative or not finite, or all are zero.
    """
    if not isinstance(weights, Mapping):
        if len(weights) != len(OBJECTIVES):
            raise ConfigurationError(f"{name}: must be {len(OBJECTIVES)} numbers, got {len(weights)}")
        weights = dict(zip(OBJECTIVES, weights, strict=True))
    found = checked(ObjectiveWeights, weights, name)
    return [getattr(found, objective) for objective in OBJECTIVES]


class Rewarder:
    """Makes rewards of what agents earned: each for itself, shared by the team, or by what each changed for
    all.

    Attributes:
        credit: which of these; at first as configured, which is marginal where nothing is said.

    With several objectives each is credited by itself. Fairness is a property of the whole episode, and one
    step without a request says little of it: to lag behind and catch up would be rewarded again and again.
    Its difference reward (Wolpert and Tumer 2001) leaves the agent out instead: by how much more
    `fair_service` grew than that of the others alone.
    """

    def __init__(self, config: EnvironmentConfig, constraints: Constraints, preferences: Preferences) -> None:
        """Reward as ``config`` says, several objectives by the weights in force in ``preferences``.

        Raises:
            ConfigurationError: the path of the user's reward function does not lead to a callable.
        """
        self._reward_fn = load_reward_fn(config.reward_fn)
        self._agent_ids = config.agent_ids
        self._pool = pool_of(config)
        self._unit = constraints.unit
        self.credit: Credit = config.credit or "marginal"
        self._preferences = preferences

    def rewards(
        self, step: Step, played: Played, objective: Objective, earned: np.ndarray, totals: Totals
    ) -> tuple[np.ndarray, np.ndarray | None, dict[str, np.ndarray]]:
        """Return rewards (B, N), zero for absent agents, the same by resource (B, N, R), and arrays for the
        step's ``info``.

        ``earned`` (B, N) is what the step is worth by ``objective``, or (B, N, R) by resource: only then are
        there rewards by resource. ``totals`` hold the step already.
        """
        present = step.state.offer.present
        info: dict[str, np.ndarray] = {}
        if self._reward_fn is not None:
            grants = played.resolution.grants
            earned = user_rewards(self._reward_fn, self._agent_ids, grants, self._pool)
            totals.earned += (earned if present is None else earned * present).sum(axis=1)
        if self._reward_fn is None and self._preferences.now is not None:
            credited, info = self._weighted(step, played, objective, totals, earned.ndim == 3)
        else:
            credited = self._credited(step, played, objective, earned)
        if present is not None:
            credited *= present if credited.ndim == 2 else present[..., None]
        return (credited, None, info) if credited.ndim == 2 else (credited.sum(axis=2), credited, info)

    def _credited(self, step: Step, played: Played, objective: Objective, earned: np.ndarray) -> np.ndarray:
        """Return what was ``earned`` by one objective (B, N) or (B, N, R) as it is credited."""
        if self.credit == "marginal" and self._reward_fn is not None:
            ask = partial(rewards_of, self._reward_fn, self._agent_ids, self._pool)
            return earned - others_gain_by_asking(step, played, earned, ask)
        if self.credit == "marginal":
            return earned - others_gain(step, played, objective, earned)
        if self.credit == "team":
            return share_among_team(earned, step.state.offer.present)
        # The totals keep what was earned, and whoever gets the rewards may scale them in place.
        return earned.copy()

    def _weighted(
        self, step: Step, played: Played, objective: Objective, totals: Totals, by_resource: bool
    ) -> tuple[np.ndarray, dict[str, np.ndarray]]:
        """Return rewards (B, N) or (B, N, R), and the arrays by objective that `VectorEnvironment.step`
        describes.
        """
        seen = (step.state.price, played.resolution.grants, played.outcome)
        parts = (objective.service(), objective.cost())
        earned = [part.by_resource(*seen) if by_resource else part.values(*seen) for part in parts]
        credited = [self._credited(step, played, *both) for both in zip(parts, earned, strict=True)]
        # (B,), (B, N)
        change, change_without = self._growth(played.outcome, totals, objective.defers)
        present = step.state.offer.present
        here = np.ones(change_without.shape) if present is None else present.astype(np.float64)  # (B, N)
        fairness = change[:, None] * here / np.maximum(here.sum(axis=1, keepdims=True), 1.0)
        due = (change[:, None] - change_without) * here if self.credit == "marginal" else fairness
        if by_resource:
            moved = played.outcome.lost if objective.defers else played.outcome.served
            shares = _shares(moved / self._unit)  # (B, N, R)
            fairness = fairness[..., None] * shares
            due = due[..., None] * shares
        objectives = np.stack([*earned, fairness], axis=2)  # (B, N, O) or (B, N, O, R)
        rewards = np.stack([*credited, due], axis=2)  # as these
        now = self._preferences.now
        assert now is not None
        weighted = np.einsum("bno...,bo->bn...", rewards, now)
        if by_resource:
            objectives = objectives.sum(axis=3)
            rewards = rewards.sum(axis=3)
        rewards *= here[..., None]
        return weighted, {"objectives": objectives, "objective_rewards": rewards, "preferences": now}

    def _growth(self, outcome: Outcome, totals: Totals, defers: bool) -> tuple[np.ndarray, np.ndarray]:
        """Return by how much this step raised `fair_service` (B,), and without one agent at a time (B, N).

        Where what waits counts as served already, the step only lowers it, by what it lost.
        """
        served = totals.served
        demanded = totals.demanded
        if defers:
            served = served + outcome.waiting
            before = (served + outcome.lost, demanded)
        else:
            before = (served - outcome.served, demanded - outcome.demanded)
        now, now_without = fair_service(served, demanded, self._unit)
        then, then_without = fair_service(*before, self._unit)
        return now - then, now_without - then_without
