"""Bids that agents learn by looking back: what is it worth to wait, with so many steps to spare?

A unit of work bids what it is worth less what it gains if it waits. The highest bids go first, and all pay
the lowest one that is served. So it is known afterwards what became of work that waited: it was done as soon
as its bid reached the price, and gained its worth less that price, or it was overdue and gained nothing. The
next bids go by the mean of that. Agents know their own queue, and one number that all hear: the load.

X loads, V different worths, P steps that work can have to spare, T steps, B capacities, C classes.
"""

from __future__ import annotations

import math
from dataclasses import replace

import numpy as np

from camac_dra.environment.allocation.deadlines import Order
from camac_dra.planning.compilation import compiled
from camac_dra.planning.queues import Rule, Work, play

_LOADS = np.array([0.09, 0.125, 0.21, 0.33, 0.5, 0.67, 0.83])  # waiting / capacity, in longest patiences
_CAPACITIES = np.geomspace(0.6, 1.7, 12)  # times what is wanted on average, all played at once
_TURNS = 8
_MAX_GAINS = 1e8  # T x V x P up to which every step is looked back on; the time grows with that product
_COARSE_PATIENCE = 48  # steps, where there are more
PAST = 2.0 / 3.0  # of the table, from which agents learn; nothing of the rest


def learned(work: Work) -> Rule:
    """Return the rule of the bids that agents learn from the first two thirds of the table.

    With a long table and a long patience, they learn on coarser steps and keep each bid for such a step.
    """
    longest = int(work.patience.max())
    size = len(work.amounts) * len(np.unique(work.worth)) * longest
    hold = 1 if size <= _MAX_GAINS else math.ceil(longest / _COARSE_PATIENCE)
    past = replace(work, amounts=work.amounts[: max(1, round(PAST * len(work.amounts)))])
    gains = _learned_gains(past if hold == 1 else _coarser(past, hold))
    return Rule(_order(work, np.repeat(gains, hold, axis=2)), hold=hold)


def _coarser(work: Work, steps: int) -> Work:
    """Return the same work in steps that are ``steps`` times as long."""
    amounts = np.add.reduceat(work.amounts, np.arange(0, len(work.amounts), steps), axis=0) / steps
    patience = np.ceil(work.patience / steps).astype(int)
    return replace(work, amounts=amounts, patience=patience, steps_in_week=len(amounts))


def _learned_gains(past: Work) -> np.ndarray:
    """Return the gain of a unit that waits for a step, (X, V, P)."""
    worths = np.unique(past.worth)  # (V,)
    longest = int(past.patience.max())
    capacities = past.wanted * _CAPACITIES
    # At first, as if nearly all were done later.
    gains = np.tile(worths[:, None] * 0.9 ** (1.0 / np.arange(1, longest + 1)), (len(_LOADS) + 1, 1, 1))
    gains[..., 0] = 0.0
    for turn in range(_TURNS):
        order = _order(past, gains)
        seen: list[tuple[np.ndarray, np.ndarray]] = []
        play(past, Rule(order), capacities, seen)
        load, place = (np.array(one) for one in zip(*seen[: len(past.amounts)], strict=True))  # (T, B) each
        prices = np.maximum(-order.keys[load, place], 0.0)
        known, found = _looked_back(worths, gains, load, prices)
        gains[known] += (found[known] - gains[known]) / (1.0 + 0.3 * turn)
    return gains


def _order(work: Work, gains: np.ndarray) -> Order:
    """Return the order in which the highest bid goes first."""
    worths, which = np.unique(work.classes.worth, return_inverse=True)  # (V,), (C,)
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
    steps, capacities = load.shape
    total = np.zeros_like(gains)
    for index, worth in enumerate(worths):
        by_deadline = np.hstack([np.zeros((capacities, steps)), gains[load[-1], index]])
        sums = np.zeros((len(gains), gains.shape[2]))
        _add_gains(float(worth), worth - gains[:, index], load, prices, by_deadline, sums)
        total[:, index] = sums
    times = np.bincount(load.ravel(), minlength=len(gains))
    mean = total / np.maximum(times, 1.0)[:, None, None]
    return times > 0, np.maximum.accumulate(mean, axis=2)


@compiled
def _add_gains(
    worth: float,
    bids: np.ndarray,
    load: np.ndarray,
    prices: np.ndarray,
    by_deadline: np.ndarray,
    sums: np.ndarray,
) -> None:
    """Go back through the steps, and add the gains of waiting units of one worth to ``sums`` (X, P).

    ``by_deadline`` (B, T + P) holds the gain of a unit that still waits after the present step.
    """
    for step in range(len(load) - 1, -1, -1):
        for capacity in range(load.shape[1]):
            now = load[step, capacity]
            price = prices[step, capacity]
            gains = by_deadline[capacity, step:]
            for slack in range(bids.shape[1]):
                sums[now, slack] += gains[slack]
                gains[slack] = worth - price if bids[now, slack] > price else gains[slack]
