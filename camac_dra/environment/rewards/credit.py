"""Marginal credit: the effect of an agent's request on the value of all agents.

Agent i receives the difference reward ``D_i = v_i - sum over j != i of (v'_j - v_j)`` (Wolpert and Tumer
2001). Here ``v_j`` is agent j's actual value, and ``v'_j`` is its value if agent i had requested nothing. To
find ``v'_j``, contention and allocation are recomputed with the same random events. The term ``v_i`` still
includes agent i's own costs for waiting and lost demand.

Axes, always in this order: B environments, N agents, R resources, K capacity groups.
"""

from __future__ import annotations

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
        change = (
            evaluate(price, counterfactual.resolution.grants, counterfactual.outcome).reshape(
                -1, *values.shape
            )
            - values
        )
        change[np.arange(len(without)), :, without] = 0.0
        out[:, without] = change.sum(axis=2).swapaxes(0, 1)
    return out


def sample_others_gain(
    step: Step, step_outcome: StepOutcome, rewards: np.ndarray, query: RewardQuery
) -> np.ndarray:
    """Estimate `others_gain` (B, N) when the reward function must be called once per agent.

    Each agent's request is removed in turn, and the reward function is called for the other agents whose
    grants change. If more than `_NUM_SAMPLED` agents are affected, only every k-th of them is evaluated, and
    its gain is multiplied by k. Sampling pays off because the calls are slow and the affected agents gain
    similar amounts. The sample rotates from step to step, so the mean over steps is unbiased.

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
        others = step.simulate(trial, len(without)).resolution.grants.reshape(
            -1, *grants.shape
        )  # (C, B, N, R)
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
    """Yield batches of C agent indices, each batch with C stacked copies of the requests (C * B, N, R).

    In the c-th copy, the request of the batch's c-th agent is zero.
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
    """Return `others_gain` in closed form, for proportional sharing, disjoint groups and linear dynamics.

    If agent i requests nothing, every other member of its group is granted a larger fraction of its request.
    A member's value is piecewise linear in that fraction, with a kink where the member stops losing demand.
    A departing agent loses all unserved demand, so its kink is at a fraction of 1 and is never exceeded.

    The computation takes O(N log N) time per environment and resource. ``useful`` (B, N, R) is the demand
    that the requests would serve if granted in full.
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
    """Return, for each agent, how much its group's granted fraction would rise without the agent's request.

    The granted fraction is the part of each request that is granted. The result is (B, N, R).
    """
    contention_model = step.contention_model
    groups = step.contention_model.groups
    without = requests * groups.min_or_default(
        contention_model.inverse(step.state.offer.capacity), 0.0
    )  # (B, N, R)
    np.subtract(groups.min_or_default(resolution.load, 0.0), without, out=without)
    increase = contention_model.granted_share_at(without)
    increase -= groups.min_or_default(resolution.share, 1.0)
    return increase


def _saved_by_pairs(saved: np.ndarray, kink: np.ndarray, increase: np.ndarray) -> np.ndarray:
    """Return, for each agent i, the cost of lost demand (B, N) that is saved if i requests nothing.

    The result is ``sum over agents j and resources r of saved_jr * min(increase_ir, kink_jr)``, computed over
    all pairs of agents. ``increase`` is the rise in the granted fraction of each request, and ``kink`` is the
    rise at which an agent stops losing demand. ``saved`` is the saving per unit of rise. All three arguments
    are (B, N, R).
    """
    num_envs, agents, _ = saved.shape
    others = np.ascontiguousarray(kink.transpose(0, 2, 1))  # (B, R, N)
    grown = np.minimum(increase[..., None], others[:, None])  # (B, N, R, N)
    rates = saved.transpose(0, 2, 1).reshape(num_envs, -1, 1)  # (B, R N, 1)
    return (grown.reshape(num_envs, agents, -1) @ rates)[..., 0]


def _saved_by_sorting(
    saved: np.ndarray, kink: np.ndarray, increase: np.ndarray, groups: Groups
) -> np.ndarray:
    """Return, for each agent i, the cost of lost demand (B, N, R) that its group saves if i requests nothing.

    The result is ``sum over group members j of saved_j * min(increase_i, kink_j)``. ``increase`` is the rise
    in the granted fraction of each request, and ``kink`` is the rise at which an agent stops losing demand.
    ``saved`` is the saving per unit of rise. All three arrays are (B, N, R).

    Only agents that lose demand contribute. Their kinks are sorted once, and each sum is then found by binary
    search.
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
