"""Mechanisms that serve agents in rank order; each rank gets the capacity left over by earlier ranks.

Agents of equal rank share the remaining capacity in proportion to their requests.
"""

from itertools import pairwise
from typing import Any

import numpy as np

from camac_dra.environment.allocation.groups import SMALLEST, FloatArray, Groups
from camac_dra.utils.compilation import compiled, dense
from camac_dra.utils.errors import AllocationError

# A group counts as full when less than this share of its capacity is left, to allow for rounding.
_FULL = 1e-12

# Up to this many agents in one group, N * N comparisons are quicker than sorting.
_MAX_DENSE_AGENTS = 64


def priority(
    requests: FloatArray, capacity: FloatArray, groups: Groups, *, weights: FloatArray | None = None, **_: Any
) -> FloatArray:
    """Serve agents by descending weight; agents of equal weight share in proportion to their requests."""
    ranks = np.zeros(requests.shape[:2]) if weights is None else -weights  # (B, N)
    return _serve(requests, capacity, groups, ranks)


def first_come(
    requests: FloatArray, capacity: FloatArray, groups: Groups, *, order: FloatArray | None = None, **_: Any
) -> FloatArray:
    """Serve agents by ascending arrival rank ``order``, which defaults to the agent index.

    Agents of equal rank share the remaining capacity in proportion to their requests.
    """
    ranks = np.broadcast_to(np.arange(requests.shape[1], dtype=np.float64), requests.shape[:2])  # (B, N)
    return _serve(requests, capacity, groups, ranks if order is None else order)


def whole(
    requests: FloatArray, capacity: FloatArray, groups: Groups, *, order: FloatArray | None = None, **_: Any
) -> FloatArray:
    """Grant each agent's entire request or nothing, for indivisible resources such as machines or docks.

    The lowest arrival rank goes first, and ties go to the lower index. Without `order`, agents are served by
    index. An agent whose request does not fit the remaining capacity is skipped.
    """
    envs, agents = requesters(requests)
    if order is not None:
        line = np.lexsort((_expanded(order, requests.shape[:2])[envs, agents], envs))
        agents = agents[line]
    return _serve_whole(requests, capacity, groups, envs, agents)


def requesters(requests: FloatArray) -> tuple[np.ndarray, np.ndarray]:
    """Return the environment and the agent, (Q,) each, of every request (B, N, R) that is not all zero."""
    totals = requests.reshape(-1, requests.shape[2]).dot(np.ones(requests.shape[2]))  # @ is slow if R is 1
    return np.divmod(np.flatnonzero(totals > 0.0), requests.shape[1])


def _expanded(values: FloatArray, shape: tuple[int, ...]) -> FloatArray:
    """Return ``values`` as a dense array of a ``shape`` to which they broadcast."""
    return dense(values if values.shape == shape else np.broadcast_to(values, shape))


def _serve_whole(
    requests: FloatArray, capacity: FloatArray, groups: Groups, envs: np.ndarray, agents: np.ndarray
) -> FloatArray:
    """Grant the Q listed requests in turn, each if it still fits."""
    left = _expanded(capacity * (1.0 + _FULL), (len(requests), groups.num_groups, requests.shape[2]))
    members = _expanded(groups.members, (groups.num_groups, requests.shape[1]))
    grants = np.zeros(requests.shape)
    _grant_in_turn(grants, dense(requests), left, members, envs, agents)
    return grants


@compiled
def _grant_in_turn(
    grants: FloatArray,
    requests: FloatArray,
    left: FloatArray,
    members: FloatArray,
    envs: np.ndarray,
    agents: np.ndarray,
) -> None:
    """Fill ``grants`` (B, N, R), and subtract them from the capacity ``left`` (B, K, R)."""
    _, num_groups, num_resources = left.shape
    for turn, env in enumerate(envs):
        agent = agents[turn]
        fits = True
        for group in range(num_groups):
            for resource in range(num_resources):
                fits &= members[group, agent] * requests[env, agent, resource] <= left[env, group, resource]
        if fits:
            for resource in range(num_resources):
                grants[env, agent, resource] = requests[env, agent, resource]
                for group in range(num_groups):
                    left[env, group, resource] -= members[group, agent] * requests[env, agent, resource]


def highest_bid(
    requests: FloatArray,
    capacity: FloatArray,
    groups: Groups,
    *,
    order: FloatArray | None = None,
    most: FloatArray | None = None,
    **_: Any,
) -> FloatArray:
    """Run an all-or-nothing auction, in which agents are served in descending order of their bids.

    The bids and the winners' grants depend on whether the maximum requests `most` (B, N, R) are given:

    - With `most`, an agent's bid is its request divided by its maximum request. A winner is granted its
      maximum request, even if it requested less.
    - Without `most`, an agent's bid is the size of its request. A winner is granted its request.

    Ties go to the lowest arrival rank in `order`, and then to the lowest agent index.
    """
    scale = _expanded(requests.max(axis=1, keepdims=True) if most is None else most, requests.shape)
    shares = np.zeros(requests.shape[:2])
    _find_largest_shares(shares, dense(requests), scale)
    bids = shares.round(9)  # rounding keeps equal levels tied
    envs, agents = (shares if most is None else bids).nonzero()
    ties = () if order is None else (_expanded(order, bids.shape)[envs, agents],)
    line = np.lexsort((*ties, -bids[envs, agents], envs))
    return _serve_whole(requests if most is None else scale, capacity, groups, envs[line], agents[line])


@compiled
def _find_largest_shares(shares: FloatArray, requests: FloatArray, scale: FloatArray) -> None:
    """Raise ``shares`` (B, N) to each agent's largest ratio of a request to its ``scale`` (B, N, R)."""
    num_envs, num_agents, num_resources = requests.shape
    for env in range(num_envs):
        for agent in range(num_agents):
            for resource in range(num_resources):
                cell = env, agent, resource
                if requests[cell] > 0.0 and scale[cell] > 0.0:
                    shares[env, agent] = max(shares[env, agent], requests[cell] / scale[cell])


def load_compiled_loops() -> None:
    """Load the machine code of `whole` and `highest_bid`, which would delay their first call by seconds."""
    one = np.ones((1, 1, 1))
    highest_bid(one, one, Groups.from_membership([[True]]))


def in_whole_units(
    grants: FloatArray, requests: FloatArray, capacity: FloatArray, groups: Groups
) -> FloatArray:
    """Round grants (B, N, R) to whole units by the largest remainder method.

    Grants are rounded down, and the remaining capacity (B or 1, K, R) goes to the agents with the largest
    remainders, one unit each. No agent gets more than its request, rounded up.
    """
    base: FloatArray = np.floor(grants + _FULL)
    extra: FloatArray = np.where(np.ceil(requests - _FULL) > base, 1.0, 0.0)  # (B, N, R)
    left = np.maximum(capacity - groups.load(base), 0.0)  # (B, K, R)
    for resource in range(grants.shape[2]):
        column = slice(resource, resource + 1)
        remainder = grants[..., resource] - base[..., resource]  # (B, N)
        base[..., column] += whole(extra[..., column], left[..., column], groups, order=-remainder)
    return base


def weighted_random(
    requests: FloatArray,
    capacity: FloatArray,
    groups: Groups,
    *,
    weights: FloatArray | None = None,
    rng: np.random.Generator | None = None,
    **_: Any,
) -> FloatArray:
    """Serve agents in a random order, drawing the next one with a probability proportional to its weight.

    All resources of an environment use the same order; see `lottery`.
    """
    if not isinstance(rng, np.random.Generator):
        raise AllocationError(
            f"rng must be a numpy.random.Generator for the weighted_random strategy, got {rng!r}. "
            "Pass rng=np.random.default_rng(seed)"
        )
    return _serve(requests, capacity, groups, lottery(rng, requests.shape[:2], weights))


def lottery(rng: np.random.Generator, shape: tuple[int, ...], weights: FloatArray | None) -> FloatArray:
    """Draw a random service order by weighted sampling without replacement; return its sort keys (B, N).

    Each key is an exponential variate divided by the agent's weight, and the lowest key is served first
    (Efraimidis and Spirakis, Weighted random sampling with a reservoir, 2006).
    """
    tickets = rng.exponential(size=shape)
    return tickets if weights is None else tickets / weights


def _serve(requests: FloatArray, capacity: FloatArray, groups: Groups, ranks: FloatArray) -> FloatArray:
    """Return the grants (B, N, R) that result from serving the agents by ascending `ranks` (B, N).

    If groups overlap, the grants are found by iteration. The reason is that an agent may be limited by one of
    its groups, and so leave more capacity for later agents in another group.

    Overestimating the usage of earlier agents gives a lower bound on the grants. Underestimating it gives an
    upper bound. The loop uses each bound as the usage estimate for the other, until the two bounds agree.

    Each iteration determines the final grants of at least one more rank. It usually determines those of all
    ranks that are limited by the same full group.
    """
    if groups.single and groups.num_agents <= _MAX_DENSE_AGENTS:
        return _serve_few(requests, capacity, ranks)
    line = _ServiceQueue(requests, capacity, groups, ranks)
    low = line.grants(requests)
    if groups.disjoint:
        return low
    while True:
        high = line.grants(low)
        if np.array_equal(low, high):
            return low
        low = line.grants(high)


def _serve_few(requests: FloatArray, capacity: FloatArray, ranks: FloatArray) -> FloatArray:
    """Serve one group in rank order by comparing all pairs, which is faster than sorting for few agents."""
    own = ranks[:, :, None]  # (B, N, 1)
    others = ranks[:, None, :]  # (B, 1, N)
    taken = (others < own).astype(np.float64) @ requests  # (B, N, R)
    requested = (others == own).astype(np.float64) @ requests  # (B, N, R)
    left = np.where(taken >= capacity * (1.0 - _FULL), 0.0, capacity - taken)  # (B, N, R)
    return requests * np.minimum(left / np.maximum(requested, SMALLEST), 1.0)


class _ServiceQueue:
    """The members of every capacity group in the order of service, stored as one flat list.

    The list has one entry per (group, member) pair, so an agent in two groups has two entries. There are P
    such pairs in each of the B environments. The entries are sorted by environment, then by group, then by
    the member's rank. Lower ranks are served first.

    Attributes:
        agent: (B * P,) the row of each entry's agent in an array of amounts that is flattened to (B * N, R).
        ahead: (B * P,) the position of the last entry that is served before this one in the same group.
            Entries of equal rank are served together. The value is unused where `leads` is true.
        leads: (B * P,) whether the entry has the lowest rank in its group.
        by_agent: (B * P,) the positions of the entries, sorted by agent.
        served: a pair of arrays, with one element for each agent that belongs to a group. The first array
            holds the agent's row, as in `agent`. The second holds the index of its first entry in `by_agent`.
        limits: (B * P, R) the capacity of each entry's group.
        requested: (B * P, R) the total request of all entries with the same group and rank as this entry.
    """

    def __init__(self, requests: FloatArray, capacity: FloatArray, groups: Groups, ranks: FloatArray) -> None:
        """Sort each group's members by their service `ranks` (B, N), and store their `requests` (B, N, R)."""
        self.groups = groups
        self.requests = requests
        num_envs, num_agents, resources = requests.shape
        keys = ranks if groups.single else ranks.take(groups.pair_agents, axis=1)  # (B, P)
        if groups.single:
            order = np.argsort(keys, axis=1, kind="stable")  # (B, P)
        else:
            order = np.lexsort((keys, np.broadcast_to(groups.pair_groups, keys.shape)), axis=-1)  # (B, P)
        keys = np.take_along_axis(keys, order, axis=1)
        starts = np.zeros(keys.shape, dtype=bool)  # (B, P), first of its group
        starts[:, groups.starts[:-1][np.diff(groups.starts) > 0]] = True
        new = starts.copy()  # (B, P), first of its rank
        new[:, 1:] |= keys[:, 1:] != keys[:, :-1]
        begins = np.flatnonzero(new)  # where each rank begins
        rank = np.cumsum(new.ravel()) - 1  # (B * P,)
        first = begins[rank]  # (B * P,), position at which the entry's rank begins
        self.leads = starts.ravel()[first]
        self.ahead = np.maximum(first - 1, 0)
        self.agent = (groups.pair_agents[order] + np.arange(num_envs)[:, None] * num_agents).ravel()
        self.by_agent = np.argsort(self.agent, kind="stable")
        owners = self.agent[self.by_agent]  # (B * P,)
        changes = np.flatnonzero(np.diff(owners, prepend=-1))
        self.served = owners[changes], changes
        limits = np.broadcast_to(capacity, (num_envs, groups.num_groups, resources))
        self.limits = limits.take(groups.pair_groups, axis=1).reshape(-1, resources)
        requested = requests.reshape(-1, resources).take(self.agent, axis=0)  # (B * P, R)
        of_rank = np.add.reduceat(requested, begins, axis=0) if len(requested) else requested
        self.requested = np.maximum(of_rank.take(rank, axis=0), SMALLEST)

    def grants(self, amounts: FloatArray) -> FloatArray:
        """Return the grants (B, N, R) if the agents served earlier use the estimated `amounts` (B, N, R)."""
        num_envs, num_agents, resources = amounts.shape
        # (B, P, R)
        line = amounts.reshape(-1, resources).take(self.agent, axis=0).reshape(num_envs, -1, resources)
        for start, end in pairwise(self.groups.starts):
            np.cumsum(line[:, start:end], axis=1, out=line[:, start:end])
        taken = line.reshape(-1, resources).take(self.ahead, axis=0)  # (B * P, R)
        taken[self.leads] = 0.0
        left = np.where(taken >= self.limits * (1.0 - _FULL), 0.0, self.limits - taken)  # (B * P, R)
        scale = np.minimum(left / self.requested, 1.0)
        scales = np.ones((num_envs * num_agents, resources))  # (B * N, R)
        agents, begins = self.served
        if len(agents):
            scales[agents] = np.minimum.reduceat(scale.take(self.by_agent, axis=0), begins, axis=0)
        return self.requests * scales.reshape(self.requests.shape)
