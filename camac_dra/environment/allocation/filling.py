"""Rules for sharing capacity, computed in closed form or by progressive filling.

Progressive filling raises every agent's grant along with a common water level. An agent's grant is frozen
when its request is met or one of its groups is full. This implementation works in rounds: each round freezes
all agents whose final level is already known, instead of one agent at a time.

See Bertsekas and Gallager, Data Networks (1992), section 6.5.2. For bundles of resources, see Ghodsi et al.,
Dominant Resource Fairness (NSDI 2011).
"""

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from camac_dra.environment.allocation.groups import SMALLEST, FloatArray, Groups

# Above this many agents, it pays to drop the frozen ones from the arrays.
_SHRINK_ABOVE = 256
_MANY_CELLS = 512


def proportional(requests: FloatArray, capacity: FloatArray, groups: Groups, **_: Any) -> FloatArray:
    """Scale the requests down in proportion so that they fit the capacity of every group.

    Each group has the scale factor min(1, capacity / total requests). An agent in several groups gets the
    smallest of their factors.
    """
    load = groups.load(requests)  # (B, K, R)
    scale = groups.min_over_groups(np.minimum(capacity / np.maximum(load, SMALLEST), 1.0))  # (B, N or 1, R)
    if not groups.covered:
        scale = np.minimum(scale, 1.0)
    return requests * scale


def equal(requests: FloatArray, capacity: FloatArray, groups: Groups, **_: Any) -> FloatArray:
    """Grant each request up to the agent's equal share of its groups' capacity.

    Unused shares are not redistributed. Group members without access to a resource get no share of it.
    """
    return np.minimum(requests, groups.equal_share(capacity))


def max_min(requests: FloatArray, capacity: FloatArray, groups: Groups, **_: Any) -> FloatArray:
    """Return the max-min fair grants of each resource.

    No grant can be increased without reducing an equal or smaller grant. The result is exact up to rounding
    errors. A single group is solved by sorting, in O(N log N). Several groups are solved in rounds that cost
    O(P) each, where P is the number of (group, member) pairs.
    """
    if groups.single:
        return np.minimum(requests, _single_group_level(requests, capacity))
    reached = _fill(requests, np.ones_like(requests), requests, capacity, groups)  # (B, N, R)
    return np.minimum(requests, reached)


def weighted_max_min(
    requests: FloatArray, capacity: FloatArray, groups: Groups, *, weights: FloatArray | None = None, **_: Any
) -> FloatArray:
    """Return grants for which grant / weight is max-min fair, separately for each resource.

    Without ``weights``, the result is the same as that of `max_min`.
    """
    if weights is None:
        return max_min(requests, capacity, groups)
    rate = weights[:, :, None]  # (B, N, 1)
    if groups.single:
        return np.minimum(requests, rate * _single_group_weighted_level(requests, capacity, rate))
    rate = np.broadcast_to(rate, requests.shape)  # (B, N, R)
    return np.minimum(requests, rate * _fill(requests / rate, rate, requests, capacity, groups))


def drf(requests: FloatArray, capacity: FloatArray, groups: Groups, **_: Any) -> FloatArray:
    """Return grants under dominant resource fairness, which makes the agents' dominant shares max-min fair.

    Each agent is granted the same fraction of its request for every resource. An agent's dominant share is
    the largest fraction that it uses of any capacity, over all resources and all of its groups. The agent's
    grant stops growing when any capacity that it uses is exhausted. All agents have equal weight. An agent
    that needs a resource with zero capacity gets nothing at all.
    """
    least = groups.min_over_groups(capacity)  # (B, N or 1, R), the tightest capacity each agent draws on
    bounded = (requests > 0.0) & (least < np.inf)  # (B, N, R)
    starved = over_resources(np.logical_or, bounded & (least == 0.0))  # (B, N, 1)
    # (B, N, R)
    share = np.divide(requests, least, out=np.zeros_like(requests), where=bounded & (least > 0.0))
    top = over_resources(np.maximum, share)  # (B, N, 1), the dominant share of the whole bundle
    growing = bounded & ~starved  # (B, N, R)
    rate = np.divide(requests, top, out=np.zeros_like(requests), where=growing)  # (B, N, R)
    level = _fill(top, rate, np.where(growing, requests, 0.0), capacity, groups, bundled=True)  # (B, N, 1)
    fraction = np.divide(level, top, out=np.ones_like(top), where=level < top)  # (B, N, 1)
    return np.where(starved, 0.0, requests * fraction)


def _single_group_level(requests: FloatArray, capacity: FloatArray) -> FloatArray:
    """Return the water level (B, 1, R): the cap on every grant at which one group's capacity is just used up.

    Each agent is granted min(request, level). Let S_j be the sum of the j smallest requests. If these j
    requests are met in full and the other N - j agents each get the level, the total is
    S_j + (N - j) * level. The actual total is the minimum of this expression over j. Setting it equal to the
    capacity gives the level as the maximum over j of (capacity - S_j) / (N - j).
    """
    ordered = np.array(requests.transpose(0, 2, 1), order="C")  # (B, R, N), contiguous
    ordered.sort(axis=2)
    return _water_level(capacity, ordered, np.arange(requests.shape[1], 0.0, -1.0))


def _single_group_weighted_level(
    requests: FloatArray, capacity: FloatArray, weights: FloatArray
) -> FloatArray:
    """Return the water level (B, 1, R), the cap on grant / weight, that just uses up one group's capacity."""
    amounts = np.array(requests.transpose(0, 2, 1), order="C")  # (B, R, N), contiguous
    tiled_weights = np.broadcast_to(weights.transpose(0, 2, 1), amounts.shape)  # (B, R, N)
    by_level = np.argsort(amounts / tiled_weights, axis=2)  # (B, R, N)
    sorted_weights = np.take_along_axis(tiled_weights, by_level, axis=2)  # (B, R, N)
    # (B, R, N), total weight of each agent and all later ones
    remaining = np.cumsum(sorted_weights[:, :, ::-1], axis=2)[:, :, ::-1]
    return _water_level(capacity, np.take_along_axis(amounts, by_level, axis=2), remaining)


def _water_level(capacity: FloatArray, ordered: FloatArray, remaining: FloatArray) -> FloatArray:
    """Return the water level (the cap on grant / weight) at which the grants just use up the capacity.

    `ordered` (B, R, N) holds the requests, sorted by request / weight. For each agent in that order,
    `remaining` is the total weight of that agent and all later ones. Each agent gives a candidate level,
    (capacity - earlier requests) / `remaining`, and the largest wins.
    """
    room = np.zeros_like(ordered)  # (B, R, N)
    np.cumsum(ordered[:, :, :-1], axis=2, out=room[:, :, 1:])
    np.subtract(capacity.transpose(0, 2, 1), room, out=room)
    room /= remaining
    return room.max(axis=2)[:, None]


def over_resources(ufunc: np.ufunc, values: NDArray[Any]) -> NDArray[Any]:
    """Reduce the resource axis with `ufunc`, from (B, N, R) to (B, N, 1).

    Large arrays are combined column by column, which is ten times as fast as NumPy's reduction over a short
    last axis.
    """
    if values.size < _MANY_CELLS:
        return ufunc.reduce(values, axis=2, keepdims=True)
    result = values[:, :, 0].copy()  # (B, N)
    for resource in range(1, values.shape[2]):
        ufunc(result, values[:, :, resource], out=result)
    return result[:, :, None]


def _fill(
    top: FloatArray,
    rate: FloatArray,
    requests: FloatArray,
    capacity: FloatArray,
    groups: Groups,
    bundled: bool = False,
) -> FloatArray:
    """Raise all grants with a common water level (progressive filling); return the level where each stops.

    The level is infinite for an agent whose request is met in full.

    Args:
        top: the water level at which each request is met in full. Its shape is (B, N, R), or (B, N, 1) if
            `bundled` is true.
        rate: (B, N, R) how much each grant grows when the level rises by 1; 0 for a grant that stays at 0.
        requests: (B, N, R) the requested amounts, which the grants reach at the level `top`.
        bundled: whether an agent has one level for all resources. That level stops rising as soon as one of
            the agent's resources runs out.
    """
    levels = np.full(top.shape, np.inf)  # (B, N, R or 1)
    agents = np.arange(groups.num_agents)  # (N,), those still in `state`
    drawn = rate > 0.0  # (B, N, R)
    rising = np.array(over_resources(np.logical_or, drawn) if bundled else drawn)  # (B, N, R or 1)
    used = np.zeros(requests.shape)
    state = _Filling(top, rate, requests, capacity, groups, bundled, drawn, rising, used)
    growing = last = np.count_nonzero(rising)
    while growing:
        held, level = state.advance()  # (B, N, R or 1)
        env_index, agent, resource = cells = np.nonzero(held)
        levels[env_index, agents[agent], resource] = np.broadcast_to(level, held.shape)[cells]
        growing = np.count_nonzero(state.growing)
        if 2 * growing < last and len(agents) > _SHRINK_ABOVE:
            last = growing
            kept = np.flatnonzero(state.growing.any(axis=(0, 2)))
            if len(kept) and len(kept) < 0.75 * len(agents):
                state = state.among(kept)
                agents = agents[kept]
    return levels


@dataclass(frozen=True, eq=False, slots=True)
class _Filling:
    """The state of progressive filling, an algorithm that raises all grants along with a common water level.

    An agent is "frozen" once its grant is final. A group's "fill level" is the water level at which the group
    would be full if the grants of all its unfrozen members kept growing.

    Freezing a member at or below the fill level never lowers the fill level. A group therefore cannot run out
    of capacity before the water reaches its current fill level. This lets each call to `advance` freeze two
    kinds of agents at once:

    - An agent whose request is met at or below the lowest fill level of its groups.
    - All unfrozen members of a group, if each of them reaches that group's fill level before any other limit.

    The group with the lowest fill level always has members of one of these kinds, so every call freezes at
    least one agent.
    """

    top: FloatArray  # (B, N, R), or (B, N, 1) where bundled
    rate: FloatArray  # (B, N, R)
    requests: FloatArray  # (B, N, R)
    capacity: FloatArray  # (B, K, R)
    groups: Groups
    bundled: bool
    drawn: NDArray[np.bool_]  # (B, N, R)
    growing: NDArray[np.bool_]  # (B, N, R), or (B, N, 1) where bundled
    used: FloatArray  # (B, N, R), the amounts of the frozen agents

    def advance(self) -> tuple[NDArray[np.bool_], FloatArray]:
        """Freeze the grants whose final water level is now known, and return the pair ``(mask, levels)``.

        The state is updated in place. ``mask`` (B, N, R or 1) marks the agents that this call froze because
        one of their groups became full. It does not mark agents whose request was met. For each marked agent,
        ``levels`` holds the water level at which its grant stopped growing.
        """
        groups = self.groups
        pull = groups.load(self.rate * self.growing)  # (B, K, R)
        room = np.maximum(self.capacity - groups.load(self.used), 0.0)  # (B, K, R)
        with np.errstate(over="ignore"):  # overflow to infinity correctly means "never full"
            full_at = np.divide(room, pull, out=np.full(pull.shape, np.inf), where=pull > 0.0)  # (B, K, R)
        stop = groups.min_over_groups(full_at)  # (B, N or 1, R)
        if self.bundled:
            stop = over_resources(np.minimum, np.where(self.drawn, stop, np.inf))  # (B, N, 1)
        met = self.growing & (self.top <= stop)  # (B, N, R or 1)
        pulling = self.growing & self.drawn if self.bundled else self.growing  # (B, N, R)
        first = np.where(pulling, np.where(met, -1.0, stop), np.inf)  # (B, N, R)
        closing = (groups.min_over_members(first) >= full_at) & (pull > 0.0)  # (B, K, R)
        held = groups.min_over_groups(np.where(closing, 0.0, 1.0)) == 0.0  # (B, N or 1, R)
        if self.bundled:
            held = over_resources(np.logical_or, held & self.drawn)  # (B, N, 1)
        held = held & self.growing  # (B, N, R or 1)
        np.copyto(self.used, self.requests, where=met)
        np.multiply(self.rate, stop, out=self.used, where=held)
        np.logical_and(self.growing, ~(met | held), out=self.growing)
        return held, stop

    def among(self, kept: NDArray[np.intp]) -> _Filling:
        """Return the state of the agents ``kept``, with the others' grants deducted from the capacity."""
        gone = self.used.copy()  # (B, N, R)
        gone[:, kept] = 0.0
        return _Filling(
            top=self.top[:, kept],
            rate=self.rate[:, kept],
            requests=self.requests[:, kept],
            capacity=self.capacity - self.groups.load(gone),
            groups=self.groups.among(kept),
            bundled=self.bundled,
            drawn=self.drawn[:, kept],
            growing=self.growing[:, kept],
            used=self.used[:, kept],
        )
