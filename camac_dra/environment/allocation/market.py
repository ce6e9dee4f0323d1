"""A uniform-price market: agents bid a quantity at each of a few prices, and all pay the clearing price.

A group's total demand falls as the price rises. The clearing price is the price at which total demand equals
the group's capacity. Each member receives the quantity that it bid at that price. An agent in several groups
pays the sum of those groups' prices.

Agents bid only at a fixed grid of prices, but the clearing price can lie between two of them. Each agent's
quantity is then interpolated linearly between its two bids, so the quantities add up to the capacity exactly.

Axes: B environments, N agents, K capacity groups, P prices, R resources; ``...`` stands for any leading axes.
"""

from dataclasses import dataclass
from functools import lru_cache

import numpy as np

from camac_dra.environment.allocation.groups import SMALLEST, FloatArray, Groups

PRICES: FloatArray = np.array([0.0, *np.geomspace(0.025, 40.0, 22)])
"""(P,) the grid of premiums per `Constraints.unit` above the tariff, relative to the agents' mean weight.
Demand is zero above the last one."""

_MAX_SWEEPS = 20  # of coordinate descent on the prices of overlapping groups
_FEW_BIDS = 10_000  # with more, a loop over the prices beats NumPy's accumulation along that short axis
_PRICE_TOLERANCE = 1e-3  # convergence tolerance on prices, in mean weights


def clearing_level(total: FloatArray, capacity: FloatArray) -> FloatArray:
    """Return the price (..., R) at which demand fits the capacity, as a fractional index into the P prices.

    For example, 2.5 is halfway between the prices with indices 2 and 3. Demand is interpolated linearly
    between prices.

    Args:
        total: (..., P, R) total demand at each price, non-increasing.
        capacity: (..., R), infinite where there is no limit.

    Returns:
        An index from 0 (all demand is met) to P (none is met).
    """
    first = (total > capacity[..., None, :]).sum(axis=-2)  # (..., R) the first price at which demand fits
    if not first.any():
        return np.zeros(first.shape)
    above, below = _demand_around(total, np.maximum(first - 1, 0))
    part = (above - np.where(first > 0, capacity, 0.0)) / np.maximum(above - below, SMALLEST)
    return np.where(first > 0, first - 1 + np.clip(part, 0.0, 1.0), 0.0)


def demand_at(demand: FloatArray, level: FloatArray) -> FloatArray:
    """Return the demand (..., R) at a `clearing_level`, interpolated from that at each price (..., P, R)."""
    if demand.shape[-2] == 1 or not level.any():
        return demand[..., 0, :] * (1.0 - level)
    low = np.minimum(level.astype(np.intp), demand.shape[-2] - 1)  # (..., R)
    whole, less = _demand_around(demand, low)
    return whole + (level - low) * (less - whole)


def _demand_around(demand: FloatArray, index: np.ndarray) -> tuple[FloatArray, FloatArray]:
    """Return the demand (..., R) at the grid price ``index`` (..., R), and at the next price or else 0."""
    last = demand.shape[-2] - 1
    *curves, resources = np.indices((*demand.shape[:-2], demand.shape[-1]), sparse=True)
    following = demand[*curves, np.minimum(index + 1, last), resources]
    return demand[*curves, index, resources], np.where(index < last, following, 0.0)


@dataclass(frozen=True, eq=False, slots=True)
class Clearing:
    """Finds the market-clearing prices of a set of capacity groups.

    Each group has its own price, and an agent pays the sum of the prices of its groups. Agents that belong to
    exactly the same groups therefore pay the same price. Such a set of agents is called a "class". The prices
    depend only on each class's total demand, so agents need not exchange their individual bids.

    Build an instance with `of`, then reuse it.
    """

    classes: Groups  # C classes of agents with the same groups; agents in no group are in no class
    groups: Groups | None  # the K capacity groups over the classes; None if classes and groups coincide

    @classmethod
    @lru_cache(maxsize=16)
    def of(cls, groups: Groups) -> Clearing:
        """Build the `Clearing` for these capacity groups; the result is cached."""
        if groups.disjoint:
            return cls(groups, None)
        members, which = np.unique(groups.members.T, axis=0, return_inverse=True)  # (C, K), (N,)
        inside = which.ravel() == np.arange(len(members))[:, None]  # (C, N)
        return cls(Groups.from_membership(inside, groups.access), Groups.from_membership(members.T))

    def among(self, agents: np.ndarray) -> Clearing:
        """Return a `Clearing` for a subset of the agents, in which each agent keeps its capacity groups."""
        return Clearing(self.classes.among(agents), self.groups)

    def total(self, demand: FloatArray) -> FloatArray:
        """Sum demand (B, N, P, R) to (B, C, P, R), by class of agents that are in the same groups."""
        return _curve_by_group(self.classes, demand)

    def taken(
        self, demand: FloatArray, total: FloatArray, capacity: FloatArray, prices: FloatArray = PRICES
    ) -> tuple[FloatArray, FloatArray]:
        """Clear the market; return the agents' quantities (B, N, R) and clearing prices (B, N or 1, R).

        The quantities fit every capacity. Each clearing price is a fractional index into ``prices``.

        Args:
            demand: (B, N, P, R) each agent's demand at each price, non-increasing.
            total: (B, C, P, R) the total demand of each class (agents that belong to the same groups). It
                may include agents that are not in ``demand``.
            capacity: (B or 1, K, R).
            prices: (P,) ascending from 0. With a single price, all requests are scaled down in proportion.
        """
        if self.groups is None:
            level = self.classes.min_or_default(clearing_level(total, capacity), 0.0)
            return demand_at(demand, level), level
        available = np.broadcast_to(capacity, (len(total), *capacity.shape[1:]))  # (B, K, R)
        if len(prices) == 1:
            return self._fit(demand, total, available, self.groups)
        class_level = _class_price_levels(total, available, prices, self.groups)
        level = self.classes.min_or_default(class_level, 1.0)
        # Those prices are approximate. Any excess comes off the lowest bids that they accept.
        accepted = _demand_from(demand, level)
        return self._fit(accepted, _demand_from(total, class_level), available, self.groups)[0], level

    def _fit(
        self, demand: FloatArray, total: FloatArray, available: FloatArray, groups: Groups
    ) -> tuple[FloatArray, FloatArray]:
        """Return quantities and levels as in `taken`; an agent pays the highest of its groups' prices."""
        level = groups.highest(clearing_level(_curve_by_group(groups, total), available))
        load = groups.load(demand_at(total, level))  # (B, K, R)
        fits = np.minimum(available / np.maximum(load, SMALLEST), 1.0)  # removes any excess left by rounding
        level, fits = (
            self.classes.min_or_default(part, 1.0) for part in (level, groups.min_or_default(fits, 1.0))
        )
        return demand_at(demand, level) * fits, level


def _curve_by_group(groups: Groups, demand: FloatArray) -> FloatArray:
    """Sum the members' demand curves (B, N, P, R) into one for each group (B, K, P, R)."""
    num_envs, _, prices, resources = demand.shape
    flat = groups.load(demand.reshape(num_envs, groups.num_agents, -1))
    return flat.reshape(num_envs, groups.num_groups, prices, resources)


def _demand_from(demand: FloatArray, level: FloatArray) -> FloatArray:
    """Shift demand curves (B, N, P, R) so that they begin at the price index ``level`` (B, N, R)."""
    prices = demand.shape[2]
    levels = np.minimum(level[:, :, None] + np.arange(prices)[:, None], prices)
    return demand_at(demand[:, :, None], levels)


def _class_price_levels(
    total: FloatArray, available: FloatArray, prices: FloatArray, groups: Groups
) -> FloatArray:
    """Return the clearing price (B, C, R) for each class of agents, as a fractional index into ``prices``.

    Each group in turn clears at the others' prices: coordinate descent on the dual of the allocation problem.
    """
    members = groups.members  # (K, C)
    price = np.zeros(available.shape)  # (B, K, R)
    levels = np.arange(len(prices) + 1.0)
    scale = np.append(prices, 2.0 * prices[-1])  # demand is zero at the extra price
    for _ in range(_MAX_SWEEPS):
        before = price.copy()
        for group, inside in enumerate(members > 0.0):
            others = members.T[inside] @ price - price[:, group, None]  # (B, c, R)
            at = np.interp(prices[:, None] + others[:, :, None], scale, levels)  # (B, c, P, R)
            # (B, P, R) at each price of this group
            group_demand = demand_at(total[:, inside, None], at).sum(axis=1)
            price[:, group] = np.interp(clearing_level(group_demand, available[:, group]), levels, scale)
        if np.abs(price - before).max() < _PRICE_TOLERANCE:
            break
    return np.interp(members.T @ price, scale, levels)


def demand_curves(shares: FloatArray, max_request: FloatArray, pending: FloatArray) -> FloatArray:
    """Convert bids to demand curves (B, N, P, R), which give the capacity that an agent wants at each price.

    ``shares`` holds the bids. A bid is the fraction of its ``pending`` demand (B, N, R) that an agent wants
    served at a given price. The curves are clipped to ``max_request`` (B, N, R).

    Bids refer to the price per unit of served demand, whereas the curves refer to the price per unit of
    capacity. These differ if serving one unit takes k > 1 units of capacity. The curve at price p then uses
    the agent's bid for price k * p.
    """
    if shares.shape[2] > 1 and max_request is not pending and (max_request > pending).any():
        needed = capacity_per_served_unit(max_request, pending)
        levels = np.interp(PRICES[:, None] * needed[:, :, None], PRICES, np.arange(len(PRICES)))
        shares = demand_at(shares[:, :, None], levels)
    return non_increasing(
        np.minimum(shares * np.maximum(max_request, pending)[:, :, None], max_request[:, :, None])
    )


def capacity_per_served_unit(max_request: FloatArray, pending: FloatArray) -> FloatArray:
    """Return the units of capacity (..., R) needed to serve one unit of demand. The result is at least 1."""
    if max_request is pending:
        return np.ones(max_request.shape)
    return np.maximum(max_request / np.maximum(pending, SMALLEST), 1.0)


def non_increasing(demand: FloatArray) -> FloatArray:
    """Clip demand (B, N, P, R) so that it never increases with the price."""
    if demand.size <= _FEW_BIDS:
        return np.minimum.accumulate(demand, axis=2)
    lowest = np.moveaxis(demand, 2, 0).copy()
    for price in range(1, len(lowest)):
        np.minimum(lowest[price - 1], lowest[price], out=lowest[price])
    return np.ascontiguousarray(np.moveaxis(lowest, 0, 2))


def clear_market(
    demand: FloatArray, capacity: FloatArray, groups: Groups, prices: FloatArray = PRICES
) -> tuple[FloatArray, FloatArray]:
    """Clear the market; return the quantities (B, N, R) and the premium per unit (B, N or 1, R).

    The quantities fit every capacity. The premium is the clearing price, which agents pay on top of the
    resource's base price. It is expressed as a multiple of the mean agent weight.

    Args:
        demand: (B, N, P, R) each agent's demand at each of ``prices``, non-increasing.
        capacity: (B or 1, K, R).
        prices: (P,) ascending from 0. With a single price, all requests are scaled down in proportion.
    """
    clearing = Clearing.of(groups)
    taken, level = clearing.taken(demand, clearing.total(demand), capacity, prices)
    return taken, price_at(level)


def price_at(level: FloatArray) -> FloatArray:
    """Return the premium, a surcharge on a resource's base price, at the position ``level`` in `PRICES`.

    A fractional position is interpolated linearly. The premium is expressed as a multiple of the mean agent
    weight.
    """
    return np.interp(level, np.arange(len(PRICES)), PRICES)


def interpolate_at_length(values: FloatArray, length: FloatArray) -> FloatArray:
    """Linearly interpolate a table of ``values`` at the fractional queue lengths ``length`` (..., M).

    ``values`` (..., L) has one entry for each queue length 0, 1, 2, and so on. Lengths beyond the end of the
    table get the last entry.
    """
    low = np.clip(length.astype(np.intp), 0, values.shape[-1] - 2)
    part = np.minimum(length - low, 1.0)
    flat = values.ravel()  # one flat index is faster than np.take_along_axis
    index = low + np.arange(0, flat.size, values.shape[-1]).reshape(*values.shape[:-1], 1)
    return flat.take(index) * (1.0 - part) + flat.take(index + 1) * part
