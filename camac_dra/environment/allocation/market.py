"""The market: agents say how much they would take at each of a few prices, and all pay the price that just
fills the capacity.

The sum of what the members of a group would take falls with the price; where it meets the capacity, everybody
takes what it said. Between two prices all amounts are interpolated alike, so that what is taken adds up to
the capacity exactly. An agent in several groups pays the sum of their prices.

Axes: ... any, B parallel copies, N agents, K capacity groups, P prices, R resources.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache

import numpy as np

from camac_dra.environment.allocation.groups import SMALLEST, FloatArray, Groups

PRICES: FloatArray = np.array([0.0, *np.geomspace(0.025, 40.0, 22)])
"""(P,) what a `Constraints.unit` may cost over its tariff, in mean weights of the agents. Nobody takes
anything above the last one."""

_MOST_TURNS = 20  # in which groups that share agents find their prices
_SETTLED = 1e-3  # mean weights by which prices may still change


def clearing_level(total: FloatArray, capacity: FloatArray) -> FloatArray:
    """Return the price at which a capacity is just filled, as a place among the prices (..., R).

    Args:
        total: (..., P, R) demand of all members at each price, falling.
        capacity: (..., R), infinite where it does not bind.

    Returns:
        from 0, where everybody gets everything, to P, where nobody gets anything; in between where demand
        changes linearly from one price to the next.
    """
    first = (total > capacity[..., None, :]).sum(axis=-2)  # (..., R) the first price at which all fits
    if not first.any():
        return np.zeros(first.shape)
    above = _at(total, np.maximum(first - 1, 0))
    below = _at(total, first)
    part = (above - np.where(first > 0, capacity, 0.0)) / np.maximum(above - below, SMALLEST)
    return np.where(first > 0, first - 1 + np.clip(part, 0.0, 1.0), 0.0)


def taken_at(demand: FloatArray, level: FloatArray) -> FloatArray:
    """Return what is taken (..., R) of a demand (..., P, R) at a level (..., R) from `clearing_level`."""
    if demand.shape[-2] == 1:
        return demand[..., 0, :] * (1.0 - level)
    low = np.minimum(level.astype(np.intp), demand.shape[-2] - 1)  # (..., R)
    whole = _at(demand, low)
    less = _at(demand, low + 1)
    return whole + (level - low) * (less - whole)


def _at(demand: FloatArray, index: np.ndarray) -> FloatArray:
    """Return the demand (..., R) at the price of that index (..., R); nobody wants anything beyond the
    last.
    """
    last = demand.shape[-2] - 1
    shape = np.broadcast_shapes(demand.shape[:-2], index.shape[:-1])
    demand = np.broadcast_to(demand, (*shape, *demand.shape[-2:]))
    index = np.broadcast_to(index, (*shape, index.shape[-1]))
    found = np.take_along_axis(demand, np.minimum(index, last)[..., None, :], axis=-2)[..., 0, :]
    return np.where(index > last, 0.0, found)


@dataclass(frozen=True, eq=False, slots=True)
class Clearing:
    """Finds the prices at which capacities are just filled.

    Agents that draw on the same capacities pay the same, the sum of their groups' prices. So the demand of
    all of them together is what others have to know. Make one with `of`, then use it in every step.
    """

    classes: Groups  # C of agents that draw on the same; who draws on nothing is in none
    groups: Groups | None  # the K capacity groups of these classes; None where each has one class, in order

    @classmethod
    @lru_cache(maxsize=16)
    def of(cls, groups: Groups) -> Clearing:
        """Prepare for the agents of these capacity groups, once."""
        if groups.disjoint:
            return cls(groups, None)
        members, which = np.unique(groups.members.T, axis=0, return_inverse=True)  # (C, K), (N,)
        inside = which.ravel() == np.arange(len(members))[:, None]  # (C, N)
        return cls(Groups.from_membership(inside, groups.access), Groups.from_membership(members.T))

    def among(self, agents: np.ndarray) -> Clearing:
        """Return the same with only these agents in its classes."""
        return Clearing(self.classes.among(agents), self.groups)

    def total(self, demand: FloatArray) -> FloatArray:
        """Return the demand of each class (B, C, P, R) from that of its agents (B, N, P, R)."""
        copies, _, prices, resources = demand.shape
        flat = self.classes.load(demand.reshape(copies, self.classes.num_agents, -1))
        return flat.reshape(copies, self.classes.num_groups, prices, resources)

    def taken(
        self, demand: FloatArray, total: FloatArray, capacity: FloatArray, prices: FloatArray = PRICES
    ) -> tuple[FloatArray, FloatArray]:
        """Return what each agent takes (B, N, R), which fits every capacity, and at which level (B, N or 1,
        R).

        Args:
            demand: (B, N, P, R) what each would take at each price, falling.
            total: (B, C, P, R) of each class; others than these agents may count into it.
            capacity: (B or 1, K, R).
            prices: (P,) from 0 up; of a single one, all give way in proportion.
        """
        room = np.broadcast_to(capacity, (len(total), *capacity.shape[1:]))  # (B, K, R)
        if self.groups is None:
            level = self.classes.least_or(clearing_level(total, room), 0.0)
            return taken_at(demand, level), level
        if len(prices) == 1:
            alone = clearing_level(self.groups.load(total[:, :, 0])[:, :, None], room)  # (B, K, R)
            level = self.groups.highest(alone)
        else:
            level = _level_of_sums(total, room, prices, self.groups)
        load = self.groups.load(taken_at(total, level))  # (B, K, R)
        fits = np.minimum(room / np.maximum(load, SMALLEST), 1.0)  # what rounding leaves too much
        level, fits = (self.classes.least_or(part, 1.0) for part in (level, self.groups.least_or(fits, 1.0)))
        return taken_at(demand, level) * fits, level


def _level_of_sums(total: FloatArray, room: FloatArray, prices: FloatArray, groups: Groups) -> FloatArray:
    """Return the level of each class (B, C, R) that pays the sum of its groups' prices.

    Each group in turn finds the price that fills its capacity while the others' stay: coordinate descent on
    the dual of sharing what there is.
    """
    members = groups.members  # (K, C)
    price = np.zeros(room.shape)  # (B, K, R)
    places, scale = (
        np.arange(len(prices) + 1.0),
        np.append(prices, 2.0 * prices[-1]),
    )  # nobody takes at the last
    for _ in range(_MOST_TURNS):
        before = price.copy()
        for group, inside in enumerate(members > 0.0):
            others = members.T[inside] @ price - price[:, group, None]  # (B, c, R)
            at = np.interp(prices[:, None] + others[:, :, None], scale, places)  # (B, c, P, R)
            wanted = taken_at(total[:, inside, None], at).sum(axis=1)  # (B, P, R) at each price of this group
            price[:, group] = np.interp(clearing_level(wanted, room[:, group]), places, scale)
        if np.abs(price - before).max() < _SETTLED:
            break
    return np.interp(members.T @ price, scale, places)


def demand_of(shares: FloatArray, most: FloatArray, pending: FloatArray) -> FloatArray:
    """Return demand (B, N, P, R) given in ``shares`` of what is ``pending`` (B, N, R), where no agent may ask
    for more than ``most`` (B, N, R).

    Where serving a unit takes more than one of the capacity, so much more is its price.
    """
    needed = per_served(most, pending)
    if shares.shape[2] > 1 and (needed > 1.0).any():
        places = np.interp(PRICES[:, None] * needed[:, :, None], PRICES, np.arange(len(PRICES)))
        shares = taken_at(shares[:, :, None], places)
    return falling(np.minimum(shares * np.maximum(most, pending)[:, :, None], most[:, :, None]))


def per_served(most: FloatArray, pending: FloatArray) -> FloatArray:
    """Return how many units of the capacity (..., R) it takes to serve one, at least 1."""
    return (
        np.maximum(most / np.maximum(pending, SMALLEST), 1.0) if most is not pending else np.ones(most.shape)
    )


def falling(demand: FloatArray) -> FloatArray:
    """Return demand (B, N, P, R) in which nobody takes more at a higher price than at a lower one."""
    return np.minimum.accumulate(demand, axis=2)


def cleared(
    demand: FloatArray, capacity: FloatArray, groups: Groups, prices: FloatArray = PRICES
) -> tuple[FloatArray, FloatArray]:
    """Return what each agent takes (B, N, R), which fits every capacity, and what it pays for a unit over its
    tariff (B, N or 1, R), in mean weights.

    Args:
        demand: (B, N, P, R) what each would take at each of ``prices``, falling.
        capacity: (B or 1, K, R).
        groups: who shares what.
        prices: (P,) from 0 up; of a single one, all give way in proportion.
    """
    clearing = Clearing.of(groups)
    taken, level = clearing.taken(demand, clearing.total(demand), capacity, prices)
    return taken, price_at(level)


def price_at(level: FloatArray) -> FloatArray:
    """Return the price over the tariff, in mean weights, at a level from `clearing_level`."""
    return np.interp(level, np.arange(len(PRICES)), PRICES)


def at_length(values: FloatArray, length: FloatArray) -> FloatArray:
    """Return what is known of queues of 0, 1, 2, ... units (..., L) at any lengths (..., M), linearly between
    them; above the last one it stays.
    """
    low = np.clip(length.astype(np.intp), 0, values.shape[-1] - 2)
    part = np.minimum(length - low, 1.0)
    return np.take_along_axis(values, low, -1) * (1.0 - part) + np.take_along_axis(values, low + 1, -1) * part
