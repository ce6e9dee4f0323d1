"""Reward functions and credit assignment.

Several objectives may be weighed against each other. All are measured in units of value and averaged over
resources, so they have a similar scale:

- **service**: ``weight * served - holding * weight * waiting - loss * weight * lost``
- **cost**: ``-price * granted``
- **fairness**: this step's increase in the score `fair_service`. That score is the total demand served so far
  times Jain's index of the agents' served / demanded ratios. The increase is split equally among the present
  agents. Each agent's part is split across resources in proportion to the amounts served.

The reward is a weighted sum of these three objectives, and the setting ``reward_function`` selects the
weights: (1, 1, 0) for `efficiency`, (0, 0, 1) for `fairness`, and (0.7, 0.7, 0.3) for `hybrid`.

Axes, always in this order: B environments, N agents, R resources, O objectives.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np

from camac_dra.config.config_loader import import_callable
from camac_dra.config.schema.environment import (
    OBJECTIVES,
    SAMPLED,
    Credit,
    EnvironmentConfig,
    ObjectiveWeights,
)
from camac_dra.config.validation import checked
from camac_dra.environment.allocation.constraints import Constraints, pool_capacities
from camac_dra.environment.rewards.credit import others_gain, sample_others_gain
from camac_dra.environment.rewards.metrics import Totals, fair_service
from camac_dra.environment.rewards.objective import Objective
from camac_dra.environment.state import Outcome, StepOutcome
from camac_dra.environment.step import Step
from camac_dra.utils.errors import ConfigurationError

RewardFn = Callable[[str, np.ndarray, np.ndarray], Any]


def load_reward_fn(reward_fn: str | RewardFn | None) -> RewardFn | None:
    """Return the user's reward function, imported if it is a dotted path, or raise `ConfigurationError`."""
    if not isinstance(reward_fn, str):
        return reward_fn
    return import_callable(reward_fn, "environment.reward_fn")


def user_rewards(
    reward_fn: RewardFn, agent_ids: list[str], grants: np.ndarray, capacity: np.ndarray
) -> np.ndarray:
    """Return the rewards (B, N) that the user's reward function gives for ``grants`` (B, N, R).

    ``capacity`` (R,) is the nominal capacity of each resource. The function is called once per agent and
    environment; `call_reward_fn` describes its arguments.
    """
    agents = np.tile(np.arange(len(agent_ids)), len(grants))  # (B * N,)
    rows = grants.reshape(len(agents), -1)
    return call_reward_fn(reward_fn, agent_ids, capacity, agents, rows).reshape(grants.shape[:2])


def call_reward_fn(
    reward_fn: RewardFn, agent_ids: list[str], capacity: np.ndarray, agents: np.ndarray, grants: np.ndarray
) -> np.ndarray:
    """Call the user's reward function for each of Q agents, and return the rewards (Q,).

    ``agents`` (Q,) holds the agents' indices, and ``grants`` (Q, R) holds their grants.

    The function is called as ``reward_fn(agent_id, allocation, resources)``. ``allocation`` (R,) is the
    agent's grant, divided by the capacity per agent. For example, if 4 agents share a capacity of 100, a
    grant of 50 is passed as 2.0. ``resources`` (R,) is the capacity per agent on the same scale, so it is all
    ones. If the function returns an array, the array's mean is the reward.

    Raises:
        ConfigurationError: the function raised, or did not return a finite number or an array of numbers.
    """
    rewards = np.empty(len(agents))  # (Q,)
    equal_share = np.ones_like(capacity)  # (R,)
    shares = grants * len(agent_ids) / capacity  # (Q, R)
    for row, (agent, allocation) in enumerate(zip(agents.tolist(), shares, strict=True)):
        agent_id = agent_ids[agent]
        # Pass copies, because the function may modify its arguments.
        try:
            returned = reward_fn(agent_id, allocation.copy(), equal_share.copy())
        except Exception as error:  # user code may raise anything
            name = getattr(reward_fn, "__qualname__", type(reward_fn).__qualname__)
            raise ConfigurationError(
                f"environment.reward_fn: {name}(agent_id, allocation, resources) raised "
                f"{type(error).__name__}: {error}. The call had agent_id={agent_id!r} and "
                f"allocation={allocation.tolist()}"
            ) from error
        rewards[row] = _mean(returned)
        if not math.isfinite(rewards[row]):
            raise ConfigurationError(
                "environment.reward_fn: must return a finite number or an array of finite numbers, got "
                f"{returned!r}. The call had agent_id={agent_id!r} and allocation={allocation.tolist()}"
            )
    return rewards


def _mean(returned: Any) -> float:
    """Return the mean of a number or an array, or NaN if it is empty or not numeric."""
    try:
        numbers = np.asarray(returned, np.float64)
    except TypeError, ValueError, RuntimeError:  # RuntimeError: a tensor that requires gradients
        return math.nan
    return float(numbers.mean()) if numbers.size else math.nan


def _resource_shares(served: np.ndarray) -> np.ndarray:
    """Return each resource's share (B, N, R) of an agent's served demand; equal shares if that is zero."""
    total = served.sum(axis=2, keepdims=True)
    return np.divide(served, total, out=np.full_like(served, 1.0 / served.shape[2]), where=total > 0.0)


def share_among_team(rewards: np.ndarray, present: np.ndarray | None) -> np.ndarray:
    """Give every agent the mean of the present agents' ``rewards`` (B, N) or (B, N, R)."""
    if present is None:
        mean = rewards.mean(axis=1, keepdims=True)  # (B, 1) or (B, 1, R)
    else:
        mask = present if rewards.ndim == 2 else present[..., None]
        count = np.maximum(mask.sum(axis=1, keepdims=True), 1)  # (B, 1) or (B, 1, 1)
        mean = (rewards * mask).sum(axis=1, keepdims=True) / count
    return np.repeat(mean, rewards.shape[1], axis=1)


class Preferences:
    """The weights of the objectives (service, cost and fairness) in each of B environments.

    The weights are either fixed by the configuration or sampled per episode. A policy that observes sampled
    weights learns to act well under any weights (Abels et al. 2019; Yang, Sun and Narasimhan 2019). After
    training, a user can steer the policy by choosing the weights it observes.

    Attributes:
        now: (B, O) the weights in the running episodes. Sampled weights add up to 1, whereas configured
            weights are not normalised. None if the reward is plain efficiency: service plus cost, unweighted.
        shown: whether the observations include the weights. This is true exactly if the weights are sampled.
    """

    def __init__(self, config: EnvironmentConfig, num_envs: int) -> None:
        """Set up the weights for ``num_envs`` environments."""
        self._num_envs = num_envs
        self.fixed: np.ndarray | None = None  # (O,) overrides sampling in all environments
        self._concentration = config.objective_concentration
        self.shown = config.objective_weights == SAMPLED
        weights = _configured_weights(config)
        self.now: np.ndarray | None = None if weights is None else np.tile(weights, (num_envs, 1))

    @property
    def num_features(self) -> int:
        """The number of objective weights in each observation; 0 if the weights are not observed."""
        return len(OBJECTIVES) if self.shown else 0

    def fix(self, weights: Mapping[str, float] | Sequence[float] | None) -> None:
        """Use ``weights`` instead of sampled objective weights, starting at the next reset.

        Passing None resumes sampling. `VectorEnvironment.set_preference` describes the accepted values.
        """
        if not self.shown:
            raise ConfigurationError(
                "preference: requires environment.objective_weights='sampled'. Otherwise, agents do not "
                "observe the objective weights and cannot adapt to a preference. Train with 'sampled', or "
                "set environment.objective_weights to the weights you want instead of passing a preference"
            )
        if weights is None:
            self.fixed = None
            return
        values = np.array(check_objective_weights(weights, "preference"))  # (O,)
        self.fixed = values / values.sum()

    def begin(self, rng: np.random.Generator) -> None:
        """Choose new episodes' objective weights, if ``environment.objective_weights`` is ``sampled``."""
        if not self.shown:
            return
        if self.fixed is not None:
            self.now = np.tile(self.fixed, (self._num_envs, 1))
            return
        self.now = rng.dirichlet([self._concentration] * len(OBJECTIVES), size=self._num_envs)


def _configured_weights(config: EnvironmentConfig) -> np.ndarray | None:
    """Return the fixed objective weights (O,) that the configuration specifies, or None if there are none."""
    if isinstance(config.objective_weights, ObjectiveWeights):
        return np.array([getattr(config.objective_weights, name) for name in OBJECTIVES])
    fairness = {"fairness": 1.0, "hybrid": 0.3}.get(config.reward_function)
    return None if fairness is None else np.array([1.0 - fairness, 1.0 - fairness, fairness])


def check_objective_weights(
    weights: Mapping[str, float] | Sequence[float], name: str = "weights"
) -> list[float]:
    """Validate objective weights and return them in the order of `OBJECTIVES`; missing names get 0.

    Raises:
        ConfigurationError: an objective is unknown, a weight is negative or not finite, or all are zero.
    """
    if not isinstance(weights, Mapping):
        if len(weights) != len(OBJECTIVES):
            raise ConfigurationError(
                f"{name}: must be {len(OBJECTIVES)} numbers, got {len(weights)}. Give one weight per "
                f"objective, in this order: {', '.join(OBJECTIVES)}"
            )
        weights = dict(zip(OBJECTIVES, weights, strict=True))
    validated = checked(ObjectiveWeights, weights, name)
    return [getattr(validated, objective) for objective in OBJECTIVES]


class Rewarder:
    """Computes the agents' rewards from the value they earn, using individual, team or marginal credit.

    If there are several objectives, credit is assigned separately for each objective.

    Marginal credit normally compares the actual step with a hypothetical one in which the agent requested
    nothing. This does not work for fairness, which is a property of the whole episode. An agent could let its
    service fall behind the others' and be rewarded for catching up, again and again.

    For fairness, the comparison therefore leaves the agent out of the whole episode. The agent's reward is
    the step's increase in the score `fair_service`, minus the increase in the same score computed without
    that agent. This is a difference reward (Wolpert and Tumer 2001).

    Attributes:
        credit: the credit assignment method. It is initialised from the configuration, by default to
            "marginal".
    """

    def __init__(self, config: EnvironmentConfig, constraints: Constraints, preferences: Preferences) -> None:
        """Set up the reward function and the credit assignment method that ``config`` specifies.

        ``preferences`` supplies the current weights of the objectives.

        Raises:
            ConfigurationError: the path of the user's reward function does not lead to a callable.
        """
        self._reward_fn = load_reward_fn(config.reward_fn)
        self._agent_ids = config.agent_ids
        self._pool = pool_capacities(config)
        self._unit = constraints.unit
        self.credit: Credit = config.credit or "marginal"
        self._preferences = preferences

    def rewards(
        self, step: Step, step_outcome: StepOutcome, objective: Objective, earned: np.ndarray, totals: Totals
    ) -> tuple[np.ndarray, np.ndarray | None, dict[str, np.ndarray]]:
        """Compute the agents' rewards for one step; absent agents get zero.

        ``earned`` is the value that each agent earned in this step under ``objective``, either in total
        (B, N) or per resource (B, N, R). The episode's running ``totals`` must already include this step.

        Returns:
            The rewards (B, N), the rewards per resource (B, N, R), and extra arrays for the step's ``info``.
            The rewards per resource are None if ``earned`` is (B, N).
        """
        present = step.state.offer.present
        info: dict[str, np.ndarray] = {}
        if self._reward_fn is not None:
            grants = step_outcome.resolution.grants
            earned = user_rewards(self._reward_fn, self._agent_ids, grants, self._pool)
            totals.earned += (earned if present is None else earned * present).sum(axis=1)
        if self._reward_fn is None and self._preferences.now is not None:
            credited, info = self._weighted_rewards(step, step_outcome, objective, totals, earned.ndim == 3)
        else:
            credited = self._assign_credit(step, step_outcome, objective, earned)
        if present is not None:
            credited *= present if credited.ndim == 2 else present[..., None]
        return (credited, None, info) if credited.ndim == 2 else (credited.sum(axis=2), credited, info)

    def _assign_credit(
        self, step: Step, step_outcome: StepOutcome, objective: Objective, earned: np.ndarray
    ) -> np.ndarray:
        """Turn the values ``earned``, (B, N) or (B, N, R), into individual, team or marginal rewards."""
        if self.credit == "marginal" and self._reward_fn is not None:
            query = partial(call_reward_fn, self._reward_fn, self._agent_ids, self._pool)
            return earned - sample_others_gain(step, step_outcome, earned, query)
        if self.credit == "marginal":
            return earned - others_gain(step, step_outcome, objective, earned)
        if self.credit == "team":
            return share_among_team(earned, step.state.offer.present)
        # Copy, because the totals keep ``earned`` and callers may scale the rewards in place.
        return earned.copy()

    def _weighted_rewards(
        self, step: Step, step_outcome: StepOutcome, objective: Objective, totals: Totals, by_resource: bool
    ) -> tuple[np.ndarray, dict[str, np.ndarray]]:
        """Compute the rewards for service, cost and fairness, and return their weighted sum.

        The sum is (B, N, R) if ``by_resource`` is true, and (B, N) otherwise. The second result is a dict for
        the step's ``info``. It holds each objective's values, rewards and weight.
        """
        inputs = (step.state.price, step_outcome.resolution.grants, step_outcome.outcome)
        parts = (objective.service(), objective.cost())
        earned = [part.by_resource(*inputs) if by_resource else part.values(*inputs) for part in parts]
        credited = [
            self._assign_credit(step, step_outcome, *both) for both in zip(parts, earned, strict=True)
        ]
        # (B,), (B, N)
        change, change_without = self._fair_service_increase(step_outcome.outcome, totals, objective.defers)
        present = step.state.offer.present
        mask = np.ones(change_without.shape) if present is None else present.astype(np.float64)  # (B, N)
        fairness = change[:, None] * mask / np.maximum(mask.sum(axis=1, keepdims=True), 1.0)
        due = (change[:, None] - change_without) * mask if self.credit == "marginal" else fairness
        if by_resource:
            moved = step_outcome.outcome.lost if objective.defers else step_outcome.outcome.served
            shares = _resource_shares(moved / self._unit)  # (B, N, R)
            fairness = fairness[..., None] * shares
            due = due[..., None] * shares
        objectives = np.stack([*earned, fairness], axis=2)  # (B, N, O) or (B, N, O, R)
        rewards = np.stack([*credited, due], axis=2)  # same shape
        now = self._preferences.now
        assert now is not None
        weighted = np.einsum("bno...,bo->bn...", rewards, now)
        if by_resource:
            objectives = objectives.sum(axis=3)
            rewards = rewards.sum(axis=3)
        rewards *= mask[..., None]
        return weighted, {"objectives": objectives, "objective_rewards": rewards, "preferences": now}

    def _fair_service_increase(
        self, outcome: Outcome, totals: Totals, defers: bool
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return this step's increase in `fair_service`, for all agents (B,) and without each one (B, N).

        If ``defers``, waiting demand counts as served, so that only lost demand changes the score.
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


def switched_shares(last_grants: np.ndarray, grants: np.ndarray, unit: np.ndarray) -> np.ndarray:
    """Return the grants (B, N, R) of resources that an agent did not have in the previous step.

    They are scaled like the objective: by ``unit`` (R,) and by the number of resources. An agent that had no
    grant at all does not switch.
    """
    is_switch = (last_grants == 0.0) & last_grants.any(axis=2, keepdims=True)
    return grants * is_switch / (unit * len(unit))
