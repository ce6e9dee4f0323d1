"""The job shop's auctions, in which all idle machines are on offer at once.

The clock runs from one step of auctions to the next. Every step ends an operation or a machine's stop,
which bounds the number of steps. The floor gains the entry ``bidding`` (B, N): whether an order may bid for
its next machine. It is all False once the shop is done.

Axes: B environments, N orders, M machines.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.scenarios.job_shop.events import (
    IDLE,
    Floor,
    advance,
    next_options,
    open_floor,
    start_operation,
)
from camac_dra.environment.scenarios.job_shop.outlook import ROUNDING, ShopView
from camac_dra.utils.compilation import compiled, inlined
from camac_dra.utils.shop import Shop

_AUCTION = np.dtype([("earliest_end", np.float64), ("num_waiting", np.int64), ("num_bidders", np.int64)])


def open_shops(
    shops: Sequence[Shop], real_times: Sequence[np.ndarray], sigma: float, num_orders: int, num_machines: int
) -> World:
    """Return the `open_floor` of B ``shops`` at their first auctions, in which even a lone order bids."""
    world = open_floor(shops, real_times, sigma, num_orders, num_machines)
    mean = world["mean"][:, None, None]
    world |= {
        "bidding": np.zeros(world["length"].shape, bool),
        "relative_times": world["times"] / mean,
        "relative_work": world["work"] / mean,
    }
    _find_first_bidders(Floor.of(world), world["bidding"], np.empty(num_machines, _AUCTION))
    return world


def view_of(world: World) -> ShopView:
    """Return the agents' view of the shops."""
    clock = world["clock"][:, None]
    mean = world["mean"][:, None]
    return ShopView(
        route=world["route"],
        time=world["relative_times"],
        work=world["relative_work"],
        begun=world["begun"],
        length=world["length"],
        arrival=np.maximum(world["ready"] - clock, 0.0) / mean,
        busy=np.maximum(world["free"] - clock, 0.0) / mean,
    )


def run_in_place(world: World, winners: np.ndarray, min_bidders: int) -> None:
    """Give the ``winners`` (B, N) their machines, and advance ``world`` to the next auction, or to the end.

    With ``min_bidders`` 2, an order without a rival starts at once; with 1, it has to bid. The winners must
    be bidders, at most one per machine. Even without any, the shop advances.
    """
    auctions = np.empty(world["free"].shape[1], _AUCTION)
    _run_shops(Floor.of(world), world["bidding"], winners, auctions, min_bidders)


@compiled
def _find_first_bidders(floor: Floor, bidding: np.ndarray, auctions: Any) -> None:
    for env in range(len(floor.clock)):
        while not _mark_bidders(floor, env, bidding[env], auctions):
            if not advance(floor, env):
                break


@compiled
def _run_shops(
    floor: Floor, bidding: np.ndarray, winners: np.ndarray, auctions: Any, min_bidders: int
) -> None:
    for env in range(len(floor.clock)):
        _assign_machines(floor, env, bidding[env], winners[env])
        while advance(floor, env):
            if _open_auctions(floor, env, bidding[env], auctions, min_bidders):
                break


@inlined
def _assign_machines(floor: Floor, env: int, bidding: np.ndarray, winners: np.ndarray) -> None:
    """Start the winners, or let their machines wait for them. If nothing runs, the first bidder starts."""
    is_stalled = True
    for order in range(len(winners)):
        if winners[order] and floor.running[env, order]:
            floor.holder[env, floor.machine[env, order]] = order
        elif winners[order]:
            _start(floor, env, order)
        is_stalled &= not floor.running[env, order]
    for order in range(len(winners)):
        if is_stalled and bidding[order]:
            _start(floor, env, order)
            break


@inlined
def _start(floor: Floor, env: int, order: int) -> None:
    start_operation(floor, env, order, next_options(floor, env, order).start)


@inlined
def _open_auctions(floor: Floor, env: int, bidding: np.ndarray, auctions: Any, min_bidders: int) -> bool:
    """Start the orders that need no auction, and return whether any bidders are left."""
    while _mark_bidders(floor, env, bidding, auctions):
        has_started = False
        for order, machine in enumerate(floor.machine[env]):
            if bidding[order] and auctions[machine].num_bidders < min_bidders:
                _start(floor, env, order)
                has_started = True
        if not has_started:  # else those orders may now bid for their following machines
            return True
    return False


@inlined
def _mark_bidders(floor: Floor, env: int, bidding: np.ndarray, auctions: Any) -> bool:
    """Set ``bidding`` and the ``auctions`` (M,), and return whether there is a bidder.

    The bidders for an idle machine with a queue are the orders that arrive before any could have left it.
    """
    running, ready = floor.running[env], floor.ready[env]
    for auction in auctions:
        auction.earliest_end = np.inf
        auction.num_waiting = auction.num_bidders = 0
    for order, machine in enumerate(floor.machine[env]):
        is_unfinished = floor.begun[env, order] < floor.length[env, order]
        bidding[order] = is_unfinished and floor.holder[env, machine] == IDLE
        if bidding[order]:
            end = max(ready[order], floor.clock[env]) + floor.time[env, order]
            auctions[machine].earliest_end = min(auctions[machine].earliest_end, end)
            auctions[machine].num_waiting += not running[order]
    found = False
    for order, machine in enumerate(floor.machine[env]):
        if bidding[order]:
            auction = auctions[machine]
            deadline = max(auction.earliest_end - ROUNDING * floor.mean[env], floor.clock[env])
            bidding[order] = auction.num_waiting > 0 and ready[order] <= deadline
            auction.num_bidders += bidding[order]
            found |= bidding[order]
    return found
