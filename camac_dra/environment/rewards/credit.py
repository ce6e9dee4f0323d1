"""Marginal credit: each agent's reward is its own value, minus the loss that its request causes the others.

Agent i receives the difference reward ``D_i = v_i - sum over j != i of (v'_j - v_j)`` (Wolpert and Tumer
2001). Here ``v_j`` is the value that agent j actually earned in the step. ``v'_j`` is the value that it would
have earned if agent i had requested nothing. To find ``v'_j``, the grants are recomputed with the same random
events.

Agent i's own value ``v_i`` is counted in full, including its costs for waiting and lost demand.

Axes, always in this order: B environments, N agents, R resources, K capacity groups.
"""

from collections.abc import Callable, Iterator

import numpy as np

from camac_dra.environment.allocation.contention import Resolution
from camac_dra.environment.allocation.groups import SMALLEST, Groups
from camac_dra.environment.rewards.objective import Objective
from camac_dra.environment.state import StepOutcome, repeated
from camac_dra.environment.step import Step

# Up to this many agents in one group every pair is computed; above, kinks are sorted.
_DENSE_AGENTS = 32
# Size of one chunk of counterfactual steps, in cells of (B, N, R).
_CHUNK_CELLS = 1 << 20
# Approximate number of other agents whose rewards are sampled to estimate the effect of one request.
_NUM_SAMPLED = 4
_GRANT_TOLERANCE = 1e-9  # relative tolerance within which two grants count as equal

# Maps agent indices (Q,) and their grants (Q, R) to their rewards (Q,).
RewardQuery = Callable[[np.ndarray, np.ndarray], np.ndarray]


def others_gain(
    step: Step, step_outcome: StepOutcome, objective: Objective, values: np.ndarray
) -> np.ndarray:
    """Return, for each agent, how much the other agents would gain in total if that agent requested nothing.

    ``values`` holds the step's actual values under ``objective``, either per agent (B, N) or per agent and
    resource (B, N, R). The result has the same shape as ``values``.
    """
    requests = step_outcome.intended
    contention_model = step.contention_model
    state = step.state
    by_resource = values.ndim == 3
    simple = step.agree is None and requests.ndim == 3
    if (
        simple
        and contention_model.groups.disjoint
        and contention_model.mechanism == "proportional"
        and not contention_model.whole
    ):
        useful = step.dynamics.useful(state.draw, requests)
        if useful is not None:
            return _closed_form(step, step_outcome, useful, objective, by_resource)
    out = np.empty_like(values)
    for without, trial in _counterfactual_requests(requests):
        counterfactual = step.simulate(trial, len(without))
        stacked = repeated(objective, len(without), len(requests))
        price = repeated(state.price, len(without), len(requests))
        evaluate = stacked.by_resource if by_resource else stacked.values
        trial_values = evaluate(price, counterfactual.resolution.grants, counterfactual.outcome)
        change = trial_values.reshape(-1, *values.shape) - values
        change[np.arange(len(without)), :, without] = 0.0
        out[:, without] = change.sum(axis=2).swapaxes(0, 1)
    return out


def sample_others_gain(
    step: Step, step_outcome: StepOutcome, rewards: np.ndarray, query: RewardQuery
) -> np.ndarray:
    """Estimate, for each agent, how much the others would gain (B, N) if that agent requested nothing.

    This replaces `others_gain` when the reward function must be called separately for each agent. Each
    agent's request is removed in turn. The reward function is then called for the other agents whose grants
    change as a result.

    These calls are slow, and the affected agents gain similar amounts, so at most `_NUM_SAMPLED` of them are
    evaluated. For example, if every third agent is evaluated, each gain is multiplied by 3. The choice of
    agents rotates from step to step, so the mean over steps is unbiased.

    Args:
        step: the step's inputs other than the requests.
        step_outcome: the outcome of the actual requests.
        rewards: (B, N) the rewards for that outcome.
        query: a function that returns the rewards of the given agents for hypothetical grants.
    """
    grants = step_outcome.resolution.grants
    out = np.zeros_like(rewards)
    if np.array_equal(grants, step_outcome.intended):  # all requests were granted in full
        return out
    env_index = np.arange(len(grants))[:, None]  # (B, 1)
    for without, trial in _counterfactual_requests(step_outcome.intended):
        resolution = step.simulate(trial, len(without)).resolution
        others = resolution.grants.reshape(-1, *grants.shape)  # (C, B, N, R)
        differ = (np.abs(others - grants) > _GRANT_TOLERANCE * grants).any(axis=3)  # (C, B, N)
        differ[np.arange(len(without)), :, without] = False
        num_affected = differ.sum(axis=2, keepdims=True)  # (C, B, 1)
        stride = np.maximum((num_affected + _NUM_SAMPLED - 1) // _NUM_SAMPLED, 1)  # rounded up
        turn = differ.cumsum(axis=2) + step.state.time + env_index + without[:, None, None]
        missing, env_indices, agents = np.nonzero(differ & (turn % stride == 0))  # (Q,) each
        gain = query(agents, others[missing, env_indices, agents]) - rewards[env_indices, agents]
        np.add.at(out, (env_indices, without[missing]), gain * stride[missing, env_indices, 0])
    return out


def _counterfactual_requests(requests: np.ndarray) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Yield copies of the requests, in each of which one agent requests nothing.

    The agents are processed C at a time. Each item is a pair: the indices (C,) of those agents, and C stacked
    copies of the requests (C * B, N, R). In copy c, the request of the c-th of those agents is zero.
    """
    agents = requests.shape[1]
    chunk = max(1, _CHUNK_CELLS // requests.size)
    for first in range(0, agents, chunk):
        without = np.arange(first, min(first + chunk, agents))
        trial = np.repeat(requests[None], len(without), axis=0)  # (C, B, N, R)
        trial[np.arange(len(without)), :, without] = 0.0
        yield without, trial.reshape(-1, *requests.shape[1:])


def _closed_form(
    step: Step, step_outcome: StepOutcome, useful: np.ndarray, objective: Objective, by_resource: bool
) -> np.ndarray:
    """Compute `others_gain` from a formula, without simulating the step again.

    The formula holds if capacity is shared in proportion to the requests, no agent is in several capacity
    groups, and service is proportional to the grant. ``useful`` (B, N, R) is the demand that the requests
    would serve if granted in full.

    If agent i requests nothing, every other member of its group is granted a larger fraction of its request.
    A member's value is piecewise linear in that fraction. The slope changes once the member is granted enough
    to stop losing demand. An agent that is leaving loses all of its unserved demand, so its slope stays the
    same all the way to a fraction of 1.

    The computation takes O(N log N) time per environment and resource.
    """
    resolution = step_outcome.resolution
    lost = step_outcome.outcome.lost
    requests = step_outcome.intended
    groups = step.contention_model.groups
    price = step.state.price
    if not np.count_nonzero(resolution.overload):
        return np.zeros(requests.shape if by_resource else requests.shape[:2])  # no overload
    increase = _share_increase(step, requests, resolution)  # (B, N, R)
    # Value per unit of share (B, N, R)
    slope = objective.served_over_waiting * useful
    slope -= price * objective.price * requests
    gain = groups.min_or_default(groups.load(slope), 0.0) - slope  # (B, N, R)
    gain *= increase
    if not (objective.losing_matters and np.count_nonzero(lost)):
        return gain if by_resource else objective.total(gain)
    saved = objective.lost_over_waiting * useful  # (B, N, R) value per unit of share while something is lost
    kink = lost / np.maximum(useful, SMALLEST)  # (B, N, R) increase in share at which losses stop
    gain -= saved * np.minimum(increase, kink)
    if groups.single and requests.shape[1] <= _DENSE_AGENTS and not by_resource:
        return objective.total(gain) + _saved_by_pairs(saved, kink, increase)
    gain += _saved_by_sorting(saved, kink, increase, groups)
    return gain if by_resource else objective.total(gain)


def _share_increase(step: Step, requests: np.ndarray, resolution: Resolution) -> np.ndarray:
    """Return the rise (B, N, R) in a group's common grant-to-request ratio if an agent requested nothing."""
    contention_model = step.contention_model
    groups = step.contention_model.groups
    inverse_capacity = contention_model.inverse(step.state.offer.capacity)
    without = requests * groups.min_or_default(inverse_capacity, 0.0)  # (B, N, R)
    np.subtract(groups.min_or_default(resolution.load, 0.0), without, out=without)
    increase = contention_model.granted_share_at(without)
    increase -= groups.min_or_default(resolution.share, 1.0)
    return increase


def _saved_by_pairs(saved: np.ndarray, kink: np.ndarray, increase: np.ndarray) -> np.ndarray:
    """Return `_saved_by_sorting` for a single group, summed over resources (B, N), from all agent pairs."""
    num_envs, agents, _ = saved.shape
    others = np.ascontiguousarray(kink.transpose(0, 2, 1))  # (B, R, N)
    grown = np.minimum(increase[..., None], others[:, None])  # (B, N, R, N)
    rates = saved.transpose(0, 2, 1).reshape(num_envs, -1, 1)  # (B, R N, 1)
    return (grown.reshape(num_envs, agents, -1) @ rates)[..., 0]


def _saved_by_sorting(
    saved: np.ndarray, kink: np.ndarray, increase: np.ndarray, groups: Groups
) -> np.ndarray:
    """Return, for each agent i, how much its group's cost of lost demand falls if i requests nothing.

    Without i's request, the fraction of every request that is granted in its group rises by ``increase[i]``.
    Group member j then saves ``saved[j] * min(increase[i], kink[j])``. Here ``saved[j]`` is its saving per
    unit of that rise, and ``kink[j]`` is the rise at which it stops losing demand. The result is the sum of
    these savings over j. All arrays are (B, N, R).

    Only agents that lose demand contribute. They are sorted by ``kink`` once, so that each sum can be found
    by binary search.
    """
    num_envs, agents, resources = saved.shape
    count = num_envs * groups.num_groups * resources  # rows, one per (copy, group, resource)
    group = np.full(agents, -1)  # (N,)
    group[groups.pair_agents] = groups.pair_groups
    loses = kink > 0.0 if groups.covered else (kink > 0.0) & (group >= 0)[:, None]  # (B, N, R)
    env_index, agent, resource = np.nonzero(loses)  # (J,) each
    # Every row starts with a zero-rate sentinel, which an increase of zero will find. Shapes: (count + J,).
    row = np.concatenate(
        [np.arange(count), (env_index * groups.num_groups + group[agent]) * resources + resource]
    )
    rate = np.concatenate([np.zeros(count), saved[loses]])
    until = np.concatenate([np.full(count, -0.5), np.minimum(kink[loses], 1.0)])  # shares grow by 1 at most
    # One key orders rows first and kinks within a row second; queries find their place in their own row.
    key = row * 2.0 + until
    order = np.argsort(key)
    row = row[order]
    rate = rate[order]
    until = until[order]
    sentinels = np.flatnonzero(order < count)  # (count,) where rows begin
    whole = np.cumsum(rate * until)
    growing = np.cumsum(rate)
    whole -= whole[sentinels][row]
    growing = growing[np.append(sentinels[1:], len(row)) - 1][row] - growing
    first = np.arange(0.0, 2.0 * count, 2.0).reshape(num_envs, groups.num_groups, resources)
    first = groups.min_or_default(first, 0.0)  # (B, N or 1, R) nothing grows for an agent in no group
    position = np.searchsorted(key[order], first + increase) - 1  # (B, N, R)
    return whole[position] + growing[position] * increase
