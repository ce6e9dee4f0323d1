"""Auctions, reservations and uncertain times on the `shop_floor`.

The clock runs from one auction to the next. Every step ends at least one operation, so a shop needs at most
one step per operation. The floor's ``times`` are the planned ones, and its ``ready`` and ``free`` are
expectations. `_Floor` lists its further entries.

Axes: B environments, N orders, L operations per order, M machines.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.scenarios import shop_floor
from camac_dra.environment.scenarios.job_shop.outlook import ROUNDING
from camac_dra.utils.compilation import compiled, inlined
from camac_dra.utils.shop import Shop

IDLE = -1
_SIMULTANEOUS = 1e-9  # in mean operation times; closer ends differ only by rounding
_AUCTION = np.dtype([("earliest_end", np.float64), ("num_waiting", np.int64), ("num_bidders", np.int64)])
_begin_operation = inlined(shop_floor.begin_operations)


class _Floor(NamedTuple):
    """A floor's entries, for compiled code. Those without a comment are the `shop_floor`'s."""

    times: np.ndarray
    route: np.ndarray
    work: np.ndarray
    begun: np.ndarray
    machine: np.ndarray
    time: np.ndarray
    left: np.ndarray
    after: np.ndarray
    ready: np.ndarray
    free: np.ndarray
    load: np.ndarray
    clock: np.ndarray
    length: np.ndarray  # (B, N) the number of operations
    mean: np.ndarray  # (B,) the mean planned time of an operation
    starts: np.ndarray  # (B, N, L + 1) the start times of the operations that have begun
    running: np.ndarray  # (B, N) whether an order is being processed
    bidding: np.ndarray  # (B, N) whether it may bid for its next machine; all False once the shop is done
    holder: np.ndarray  # (B, M) the order that a machine processes or waits for, or `IDLE`
    real_times: np.ndarray  # (B, N, L + 1) the truth, which no policy may read
    real_ready: np.ndarray  # (B, N) likewise


_CHANGING = (*shop_floor.CHANGED_BY_START, "clock", "starts", "running", "bidding", "holder", "real_ready")


def open_floor(
    shops: Sequence[Shop], real_times: Sequence[np.ndarray], num_orders: int, num_machines: int
) -> World:
    """Return the initial floor of B ``shops``, padded to a common size. Every order bids."""
    positions = [shop.position for shop in shops]
    size = (len(shops), num_orders, 1 + max(position.max() for position in positions))
    times, real = np.zeros((2, *size))
    route = np.zeros(size, np.int64)
    for index, shop in enumerate(shops):
        cells = index, shop.order, positions[index]
        times[cells] = shop.time
        real[cells] = real_times[index]
        route[cells] = shop.machine
    floor = shop_floor.initial_floor(times, route, num_machines)
    length = np.array([np.bincount(shop.order, minlength=num_orders) for shop in shops])
    return floor | {
        "length": length,
        "mean": np.array([shop.time.mean() for shop in shops]),
        "starts": np.zeros(floor["times"].shape),
        "running": np.zeros(size[:2], bool),
        "bidding": length > 0,
        "holder": np.full(floor["free"].shape, IDLE),
        "real_times": shop_floor.pad_operations(real),
        "real_ready": np.zeros(size[:2]),
    }


def run_to_next_auction(floor: World, winners: np.ndarray, sigma: float, min_bidders: int) -> World:
    """Give the ``winners`` (B, N) their machines, and return the floor at the next auction, or at the end.

    With ``min_bidders`` 2, an order without a rival starts at once; with 1, it has to bid. The winners must
    be bidders, at most one per machine. Even without any, the shop advances.
    """
    floor = floor | {name: floor[name].copy() for name in _CHANGING}
    auctions = np.empty(floor["free"].shape[1], _AUCTION)
    _run_shops(_Floor(*(floor[name] for name in _Floor._fields)), winners, auctions, sigma, min_bidders)
    return floor


@compiled
def _run_shops(floor: _Floor, winners: np.ndarray, auctions: Any, sigma: float, min_bidders: int) -> None:
    for env in range(len(floor.clock)):
        _assign_machines(floor, env, winners[env])
        while _end_next_operations(floor, env):
            _update_expectations(floor, env, sigma)
            if _open_auctions(floor, env, auctions, min_bidders):
                break


@inlined
def _assign_machines(floor: _Floor, env: int, winners: np.ndarray) -> None:
    """Start the winners, or let their machines wait for them. If nothing runs, the first bidder starts."""
    is_stalled = True
    for order in range(len(winners)):
        if winners[order] and floor.running[env, order]:
            floor.holder[env, floor.machine[env, order]] = order
        elif winners[order]:
            _start(floor, env, order)
        is_stalled &= not floor.running[env, order]
    for order in range(len(winners)):
        if is_stalled and floor.bidding[env, order]:
            _start(floor, env, order)
            break


@inlined
def _start(floor: _Floor, env: int, order: int) -> None:
    operation = env, order, floor.begun[env, order]
    floor.starts[operation] = floor.clock[env]
    floor.real_ready[env, order] = floor.clock[env] + floor.real_times[operation]
    floor.running[env, order] = True
    floor.holder[env, floor.machine[env, order]] = order
    _begin_operation(floor, env, order)


@inlined
def _end_next_operations(floor: _Floor, env: int) -> bool:
    """End one shop's earliest operations, and release their machines. Return False if none was running."""
    running, ends, holder = floor.running[env], floor.real_ready[env], floor.holder[env]
    earliest = np.inf
    for order in holder:
        if order != IDLE:
            earliest = min(earliest, ends[order])
    for machine, order in enumerate(holder):
        if order != IDLE and ends[order] <= earliest + _SIMULTANEOUS * floor.mean[env]:
            running[order] = False
            holder[machine] = IDLE
            floor.ready[env, order] = ends[order]
            floor.clock[env] = max(floor.clock[env], ends[order])
    return earliest < np.inf


@inlined
def _update_expectations(floor: _Floor, env: int, sigma: float) -> None:
    clock = floor.clock[env]
    for machine, order in enumerate(floor.holder[env]):
        if order == IDLE:
            floor.free[env, machine] = clock
        else:
            operation = env, order, floor.begun[env, order] - 1
            start = floor.starts[operation]
            end = start + expected_time(floor.times[operation], clock - start, sigma)
            floor.free[env, machine] = floor.ready[env, order] = end


@inlined
def _open_auctions(floor: _Floor, env: int, auctions: Any, min_bidders: int) -> bool:
    """Start the orders that need no auction, and return whether any bidders are left."""
    while _mark_bidders(floor, env, auctions):
        has_started = False
        for order, machine in enumerate(floor.machine[env]):
            if floor.bidding[env, order] and auctions[machine].num_bidders < min_bidders:
                _start(floor, env, order)
                has_started = True
        if not has_started:  # else those orders may now bid for their following machines
            return True
    return False


@inlined
def _mark_bidders(floor: _Floor, env: int, auctions: Any) -> bool:
    """Set ``bidding`` and the ``auctions`` (M,), and return whether there is a bidder.

    The bidders for an idle machine with a queue are the orders that arrive before any could have left it.
    """
    bidding, running, ready = floor.bidding[env], floor.running[env], floor.ready[env]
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


def draw_real_times(planned: np.ndarray, sigma: float, rng: np.random.Generator) -> np.ndarray:
    """Multiply each time by a log-normal factor with mean 1."""
    return planned * rng.lognormal(-(sigma**2) / 2.0, sigma, planned.shape)


@inlined
def expected_time(planned: float, elapsed: float, sigma: float) -> float:
    """Return the mean of `draw_real_times`, given that the operation has run for ``elapsed`` already."""
    if sigma == 0.0 or elapsed == 0.0:
        return planned
    deviations = math.log(elapsed / planned) / sigma
    return planned * _normal_tail(deviations - sigma / 2.0) / _normal_tail(deviations + sigma / 2.0)


@inlined
def _normal_tail(deviations: float) -> float:
    return math.erfc(deviations / math.sqrt(2.0)) / 2.0
