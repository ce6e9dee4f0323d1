"""Bids that agents learn by looking back: what is it worth to wait, with so many steps to spare?

A unit of work bids what it is worth less what it gains if it waits. The highest bids go first, and all pay
the lowest one that is served. So it is known afterwards what became of work that waited: it was done as soon
as its bid reached the price, and gained its worth less that price, or it was overdue and gained nothing. The
next bids go by the mean of that. Agents know their own queue, and one number that all hear: the load.

X loads, V different worths, P steps that work can have to spare, T steps, B capacities, C classes.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from camac_dra.environment.patience import Order
from camac_dra.planning.compilation import compiled
from camac_dra.planning.queues import Rule, Work, play

_LOADS = np.array([0.09, 0.125, 0.21, 0.33, 0.5, 0.67, 0.83])  # waiting / capacity, in longest patiences
_CAPACITIES = np.geomspace(0.6, 1.7, 12)  # times what is wanted on average, all played at once
_TURNS = 8
PAST = 2.0 / 3.0  # of the table, from which agents learn; nothing of the rest


def learned(work: Work) -> Order:
    """Return the order of the bids that agents learn from the first two thirds of the table."""
    past = replace(work, amounts=work.amounts[: max(1, round(PAST * len(work.amounts)))])
    worths, which = np.unique(work.classes.worth, return_inverse=True)  # (V,), (C,)
    longest, capacities = int(work.patience.max()), past.wanted * _CAPACITIES
    # (X, V, P) what a unit gains that waits in this step; at first, as if nearly all were done later.
    gains = np.tile(worths[:, None] * 0.9 ** (1.0 / np.arange(1, longest + 1)), (len(_LOADS) + 1, 1, 1))
    gains[..., 0] = 0.0
    for turn in range(_TURNS):
        order, seen = _order(work, worths, which, gains), list[tuple[np.ndarray, np.ndarray]]()
        play(past, Rule(order), capacities, seen)
        load, place = np.moveaxis(np.array(seen[: len(past.amounts)]), 1, 0)  # (T, B) each
        prices = np.maximum(-order.keys[load, place], 0.0)
        known, found = _looked_back(worths, gains, load, prices)
        gains[known] += (found[known] - gains[known]) / (1.0 + 0.3 * turn)
    return _order(work, worths, which, gains)


def _order(work: Work, worths: np.ndarray, which: np.ndarray, gains: np.ndarray) -> Order:
    """Return the order in which the highest bid goes first."""
    bids = np.minimum.accumulate(worths[:, None] - gains, axis=2)
    return Order.of(work.classes.patience, list(-bids[:, which]), _LOADS * work.patience.max())


def _looked_back(
    worths: np.ndarray, gains: np.ndarray, load: np.ndarray, prices: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return which loads occurred (X,), and what units gained on average that waited then (X, V, P).

    Args:
        worths: (V,).
        gains: (X, V, P) by which all bid.
        load: (T, B) in each step.
        prices: (T, B) in each step.
    """
    total = np.zeros_like(gains)
    _add_gains(
        worths, gains, np.ascontiguousarray(load), np.ascontiguousarray(prices), gains[load[-1]], total
    )
    times = np.bincount(load.ravel(), minlength=len(gains))
    mean = total / np.maximum(times, 1.0)[:, None, None]
    return times > 0, np.maximum.accumulate(mean, axis=2)


@compiled
def _add_gains(
    worths: np.ndarray,
    gains: np.ndarray,
    load: np.ndarray,
    prices: np.ndarray,
    later: np.ndarray,
    total: np.ndarray,
) -> None:
    """Go back through the steps, and add the gains of waiting units to ``total`` (X, V, P).

    ``later`` (B, V, P) holds the gain of a unit that has 0, 1, ... steps to spare in the next step.
    """
    for step in range(len(load) - 1, -1, -1):
        for capacity in range(load.shape[1]):
            now = load[step, capacity]
            price = prices[step, capacity]
            for value in range(len(worths)):
                worth = worths[value]
                waited = 0.0
                for slack in range(gains.shape[2]):
                    total[now, value, slack] += waited
                    gain = worth - price if worth - gains[now, value, slack] > price else waited
                    waited = later[capacity, value, slack]
                    later[capacity, value, slack] = gain
