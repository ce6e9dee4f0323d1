"""Proportional fairness: the grants that maximise the sum of weight * log(grant), per resource.

See Kelly, Maulloo and Tan, Rate control for communication networks (1998).

If the groups are nested or disjoint, such as racks in a pool, the result equals weighted max-min fairness.
If groups partly overlap, a primal-dual interior-point method first identifies the binding capacity limits
(Boyd and Vandenberghe, Convex Optimization, 2004, section 11.7). Newton's method then finds the dual prices
of those limits. Many environments and resources are solved in one batch.
"""

from __future__ import annotations  # or a dataclass would load scipy.sparse

from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import numpy as np
import scipy
from numpy.typing import NDArray

from camac_dra.environment.allocation.filling import proportional, weighted_max_min
from camac_dra.environment.allocation.groups import FloatArray, Groups

_GAPS = (1e-6, 1e-9, 1e-12)
"""Mean complementarity gaps, relative to the largest weight, at which to try the exact solution."""
_TOLERANCE = 1e-13  # tolerance of the optimality conditions, relative to a capacity and the total weight
_MIN_WEIGHT = 1e-6  # floor on a weight relative to the largest; lighter agents get almost nothing anyway
_MAX_STEPS = 100  # about 10 are usually needed
_NEWTON_STEPS = 8  # about 2 are usually needed
_TO_THE_BOUNDARY = 0.99  # share of the way to the nearest bound that a step may go
_RIDGE = 1e-14  # relative; without it, groups of the same members make a system singular
_TINY = 1e-290
_DENSE_CELLS = 100_000  # up to which a dense product beats a sparse one
_BATCH_CELLS = 4_000_000  # limits the memory of one batch of problems


def proportional_fair(
    requests: FloatArray, capacity: FloatArray, groups: Groups, *, weights: FloatArray | None = None, **_: Any
) -> FloatArray:
    """Return the grants that maximise the sum of weight * log(grant), separately for each resource.

    Members of a group with zero capacity get nothing. The error is about 1e-12 relative to the requests.

    If groups partly overlap, keep the number of groups K under a thousand. The solver then takes about ten
    iterations, and each iteration solves a dense K * K system per environment and resource.
    """
    overlaps = _overlaps(groups)
    if overlaps is None:  # dual prices: 1 / level of a full group, minus that of its enclosing group
        return weighted_max_min(requests, capacity, groups, weights=weights)
    num_envs, num_agents, num_resources = requests.shape
    agent_weights = np.ones((num_envs, num_agents)) if weights is None else weights  # (B, N)
    grants = np.minimum(requests, groups.min_over_groups(capacity))  # (B, N, R), no group could give more
    limits = np.broadcast_to(capacity, (num_envs, groups.num_groups, num_resources))  # (B, K, R)
    # Only these groups can bind. Agents outside them get their full request.
    binding = groups.load(grants) > limits  # (B, K, R)
    live = (groups.highest(binding.astype(np.float64)) > 0.0) & (grants > 0.0)  # (B, N, R)
    problems = np.argwhere(live.any(axis=1))  # (P, 2), environment and resource
    batch_size = max(1, _BATCH_CELLS // max(groups.num_groups**2, num_agents))
    for start in range(0, len(problems), batch_size):
        env_index, resource = problems[start : start + batch_size].T  # (P,), (P,)
        active = live[env_index, :, resource]  # (P, N)
        heaviest = np.where(active, agent_weights[env_index], 0.0).max(axis=1, keepdims=True)  # (P, 1)
        programme = _Programme(
            groups,
            overlaps,
            requests=np.where(active, grants[env_index, :, resource], 0.0),
            per_capacity=1.0 / np.where(binding, limits, np.inf)[env_index, :, resource],
            weights=np.where(active, np.maximum(agent_weights[env_index] / heaviest, _MIN_WEIGHT), 0.0),
            live=active,
        )
        grants[env_index, :, resource] *= np.where(active, programme.solve(), 1.0)
    return proportional(grants, capacity, groups)


@dataclass(frozen=True, eq=False, slots=True)
class _Programme:
    """A batch of P proportional fairness problems.

    Each problem maximises the sum of weight * log(share), subject to share <= 1 and load <= 1. A share is the
    fraction of an agent's request that is granted. A load is the fraction of a group's capacity that is used.
    """

    groups: Groups
    overlaps: scipy.sparse.csr_array | FloatArray  # (K * K, N)
    requests: FloatArray  # (P, N), 0 for agents that take no part
    per_capacity: FloatArray  # (P, K), 1 / capacity; 0 where a group does not bind
    weights: FloatArray  # (P, N), the largest is 1; 0 for agents that take no part
    live: NDArray[np.bool_]  # (P, N)

    def load(self, shares: FloatArray) -> FloatArray:
        """Return the used fraction (P, K) of each group's capacity, given the granted ``shares`` (P, N)."""
        return self.groups.load((self.requests * shares)[:, :, None])[:, :, 0] * self.per_capacity

    def cost(self, prices: FloatArray) -> FloatArray:
        """Return the cost (P, N) of each agent's whole request, at the dual ``prices`` (P, K)."""
        return self.requests * self.groups.sum_over_groups((prices * self.per_capacity)[:, :, None])[:, :, 0]

    def system(self, sensitivity: FloatArray) -> FloatArray:
        """Return the negated Jacobian (P, K, K) of the groups' loads with respect to their dual prices.

        A higher price raises the cost of an agent's request, which lowers the fraction of the request that is
        granted. `sensitivity` (P, N) is the decrease in that fraction per unit of cost.
        """
        shared = (self.overlaps @ (sensitivity * self.requests**2).T).T  # (P, K * K)
        per_capacity = self.per_capacity  # (P, K)
        matrix = shared.reshape(len(sensitivity), *[self.groups.num_groups] * 2)  # (P, K, K)
        return matrix * per_capacity[:, :, None] * per_capacity[:, None, :]

    def solve(self) -> FloatArray:
        """Return the optimal granted fractions (P, N), which are meaningless where ``live`` is false."""
        point = self.start()
        shares = point.share  # (P, N)
        exact = np.zeros(len(self.live), dtype=np.bool_)  # (P,)
        for gap in _GAPS:
            self.approach(point, gap, exact)
            polished, converged = self.polish(point)
            shares = np.where(exact[:, None], shares, np.where(converged[:, None], polished, point.share))
            exact |= converged
            if exact.all():
                break
        return shares

    def start(self) -> _Point:
        """Return the starting point, where each agent gets half of its grant under proportional sharing."""
        fit = 1.0 / np.maximum(self.load(np.ones_like(self.requests)), 1.0)  # (P, K)
        point = _Point(len(self.live), self.groups)
        point.share[:] = 0.5 * self.groups.min_or_default(fit[:, :, None], 1.0)[:, :, 0]
        point.rest[:] = 1.0 - point.share
        point.premium[:] = np.where(self.live, self.weights, 1.0)
        point.room[:] = 1.0 - self.load(point.share)
        point.price[:] = self.weights.sum(axis=1, keepdims=True) / self.groups.num_groups / point.room
        return point

    def approach(self, point: _Point, gap: float, done: NDArray[np.bool_]) -> None:
        """Move ``point`` towards the optimum in place, using the primal-dual interior-point method.

        The method takes Newton steps along the central path. It stops once the mean complementarity gap and
        the residuals are at most `gap`, or after `_MAX_STEPS` steps.
        """
        share = point.share
        rest = point.rest
        premium = point.premium
        room = point.room
        price = point.price
        move = _Point(len(self.live), self.groups)
        live = self.live
        for _ in range(_MAX_STEPS):
            cost = self.cost(price)  # (P, N)
            residual = 1.0 - self.load(share) - room  # (P, K)
            marginal_utility = self.weights / share  # (P, N)
            slope = np.where(live, cost + premium - marginal_utility, 0.0)
            products = np.where(live, premium * rest, 0.0).sum(axis=1) + (price * room).sum(axis=1)
            mean = products / (live.sum(axis=1) + self.groups.num_groups)  # (P,)
            error = np.maximum(np.abs(slope * share).max(axis=1), np.abs(residual).max(axis=1))
            unconverged = ~done & (np.maximum(error, mean) > gap)  # (P,)
            if not unconverged.any():
                return
            target = (np.clip(0.01 * error / mean, 0.1, 1.0) * mean)[:, None]  # (P, 1)
            sensitivity = np.where(live, 1.0 / (marginal_utility / share + premium / rest), 0.0)  # (P, N)
            pull = sensitivity * (marginal_utility - cost - target / rest)
            rhs = target / price - 1.0 + self.load(share + pull)  # (P, K)
            move.price[:] = self.solve_linear(self.system(sensitivity), room / price, rhs)
            move.share[:] = pull - sensitivity * self.cost(move.price)
            move.rest[:] = -move.share
            move.premium[:] = np.where(live, (target + premium * move.share) / rest - premium, 0.0)
            move.room[:] = residual - self.load(move.share)
            reach = (point.all / np.maximum(-move.all, _TINY)).min(axis=1)  # (P,)
            length = np.where(unconverged, np.minimum(_TO_THE_BOUNDARY * reach, 1.0), 0.0)
            point.all += length[:, None] * move.all

    def polish(self, point: _Point) -> tuple[FloatArray, NDArray[np.bool_]]:
        """Refine the approximate solution ``point`` that the interior-point method has found.

        Newton's method is applied to the dual prices of the groups whose capacity is fully used. Return the
        granted fraction (P, N) of each request, and a mask (P,) of the problems that converged.
        """
        scale = self.weights.sum(axis=1, keepdims=True)  # (P, 1)
        price = np.where(point.price > point.room * scale, point.price, 0.0)  # (P, K)
        for _ in range(_NEWTON_STEPS):
            cost = self.cost(price)  # (P, N)
            share = np.minimum(self.weights / np.maximum(cost, _TINY), 1.0)
            excess = self.load(share) - 1.0  # (P, K)
            exact = np.abs(np.minimum(price / scale, -excess)).max(axis=1) < _TOLERANCE  # (P,)
            if exact.all():
                break
            tight = price >= -excess * scale  # (P, K)
            system = self.system(np.where(share < 1.0, share / np.maximum(cost, _TINY), 0.0))
            system = np.where(tight[:, :, None], system, np.eye(self.groups.num_groups))
            change = self.solve_linear(system, 0.0, np.where(tight, excess, -price))
            price = np.clip(price + change, 0.0, scale)  # no group earns more than all agents pay
        return share, exact

    @staticmethod
    def solve_linear(system: FloatArray, diagonal: FloatArray | float, rhs: FloatArray) -> NDArray[Any]:
        """Solve (system + diagonal) @ x = rhs for x (P, K)."""
        entries = np.einsum("pkk->pk", system)
        entries += diagonal + _RIDGE * entries + _TINY
        return np.linalg.solve(system, rhs[:, :, None])[:, :, 0]


class _Point:
    """An iterate or search direction of the interior-point method: shares, slacks and multipliers."""

    def __init__(self, problems: int, groups: Groups) -> None:
        sizes = [groups.num_agents] * 3 + [groups.num_groups] * 2
        self.all = np.empty((problems, sum(sizes)))
        parts = np.split(self.all, np.cumsum(sizes[:-1]), axis=1)
        self.share, self.rest, self.premium = parts[:3]  # (P, N), 1 - share, the multiplier of share <= 1
        self.room, self.price = parts[3:]  # (P, K), 1 - load, the multiplier of load <= 1


@lru_cache(maxsize=8)
def _overlaps(groups: Groups) -> Any:
    """Return a 0/1 matrix (K * K, N) whose row k * K + l marks the agents in both group k and group l.

    Return None if every pair of groups is disjoint or nested.
    """
    pairs = np.ones(len(groups.pair_agents)), groups.pair_agents, groups.starts
    members = scipy.sparse.csr_array(pairs, shape=(groups.num_groups, groups.num_agents))
    common = (members @ members.T).tocoo()  # (K, K)
    sizes = np.diff(groups.starts)  # (K,)
    if (common.data == np.minimum(sizes[common.row], sizes[common.col])).all():
        return None
    rows = scipy.sparse.vstack([members.multiply(members[[group]]) for group in range(groups.num_groups)])
    return rows.toarray() if np.prod(rows.shape) <= _DENSE_CELLS else rows.tocsr()
