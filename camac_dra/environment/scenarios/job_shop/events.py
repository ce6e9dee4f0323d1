"""Reservations and uncertain times on the `shop_floor`. The clock runs from one auction to the next.

Every step ends at least one operation, so a shop needs at most one step per operation. The floor's ``times``
are the planned ones, and its ``ready`` and ``free`` are expectations. It has these further entries:

- ``length`` (B, N): the number of operations;
- ``mean`` (B,): the mean planned time of an operation;
- ``starts`` (B, N, L + 1): the start times of the operations that have begun;
- ``running`` (B, N): whether an order is being processed;
- ``holder`` (B, M): the order that a machine processes or waits for, or `IDLE`;
- ``on_offer`` (B, M): whether a machine is idle although an order waits for it;
- ``real_times`` (B, N, L + 1) and ``real_ready`` (B, N): the truth, which no policy may read.

Axes: B environments, N orders, L operations per order, M machines.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.scenarios import shop_floor
from camac_dra.environment.scenarios.shop_floor import entries
from camac_dra.utils.compilation import compiled, inlined
from camac_dra.utils.shop import Shop

IDLE = -1
_SIMULTANEOUS = 1e-9  # in mean operation times; closer ends differ only by rounding


def open_floor(
    shops: Sequence[Shop], real_times: Sequence[np.ndarray], num_orders: int, num_machines: int
) -> World:
    """Return the initial floor of B ``shops``, padded to a common size."""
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
        "on_offer": shop_floor.at_next_machine(floor, length > 0).sum(axis=1) > 0.0,
        "mean": np.array([shop.time.mean() for shop in shops]),
        "starts": np.zeros(floor["times"].shape),
        "running": np.zeros(size[:2], bool),
        "holder": np.full(floor["free"].shape, IDLE),
        "real_times": shop_floor.pad_operations(real),
        "real_ready": np.zeros(size[:2]),
    }


def is_waiting(floor: World) -> np.ndarray:
    """Return the mask (B, N) of the orders that stand in a machine's queue."""
    return (floor["begun"] < floor["length"]) & ~floor["running"]


def assign_machines(floor: World, winners: np.ndarray) -> World:
    """Give the ``winners`` (B, N) their next machines. A machine waits for a winner that is on its way.

    If a shop would stand still, its first waiting order starts, so any bids give a complete schedule.
    """
    waiting = is_waiting(floor)
    stalled = waiting & ~(floor["running"] | winners).any(axis=1, keepdims=True)
    if stalled.any():
        winners = winners | (stalled & (stalled.cumsum(axis=1) == 1))
    holder = floor["holder"].copy()
    env_index, order = np.nonzero(winners)
    holder[env_index, floor["machine"][env_index, order]] = order

    begins = winners & waiting
    env_index, order = np.nonzero(begins)
    operation = env_index, order, floor["begun"][env_index, order]
    starts = floor["starts"].copy()
    starts[operation] = floor["clock"][env_index]
    real_ready = floor["real_ready"].copy()
    real_ready[env_index, order] = starts[operation] + floor["real_times"][operation]
    return shop_floor.begin_operations(floor, begins) | {
        "holder": holder,
        "starts": starts,
        "running": floor["running"] | begins,
        "real_ready": real_ready,
    }


def run_to_next_auction(floor: World, sigma: float) -> World:
    """End at least one operation, and go on until an order waits at an idle machine or the shop is done."""
    floor = floor | {name: floor[name].copy() for name in ("clock", "running", "holder")}
    floor["on_offer"] = np.zeros(floor["holder"].shape, bool)
    _run_shops(_Progress(*(floor[name] for name in _Progress._fields)))
    clock, running, holder = floor["clock"], floor["running"], floor["holder"]
    ready = np.where(running, floor["ready"], floor["real_ready"])
    if sigma:
        env_index, order = np.nonzero(running)
        operation = env_index, order, floor["begun"][running] - 1
        start = floor["starts"][operation]
        ready[running] = start + expected_time(floor["times"][operation], clock[env_index] - start, sigma)
    return floor | {"ready": ready, "free": np.where(holder == IDLE, clock[:, None], entries(ready, holder))}


class _Progress(NamedTuple):
    """The entries of a floor that the passing of time reads or changes."""

    clock: np.ndarray
    mean: np.ndarray
    running: np.ndarray
    real_ready: np.ndarray
    begun: np.ndarray
    length: np.ndarray
    machine: np.ndarray
    holder: np.ndarray
    on_offer: np.ndarray


@compiled
def _run_shops(floor: _Progress) -> None:
    for env in range(len(floor.clock)):
        while _end_next_operations(floor, env) and not _offer_machines(floor, env):
            pass


@inlined
def _end_next_operations(floor: _Progress, env: int) -> bool:
    """End one shop's earliest operations, and release their machines. Return False if none was running."""
    running, ends, holder = floor.running[env], floor.real_ready[env], floor.holder[env]
    earliest = np.inf
    for order in range(len(running)):
        if running[order]:
            earliest = min(earliest, ends[order])
    for order in range(len(running)):
        if running[order] and ends[order] <= earliest + _SIMULTANEOUS * floor.mean[env]:
            running[order] = False
            floor.clock[env] = max(floor.clock[env], ends[order])
    for machine in range(len(holder)):
        if holder[machine] != IDLE and not running[holder[machine]]:
            holder[machine] = IDLE
    return earliest < np.inf


@inlined
def _offer_machines(floor: _Progress, env: int) -> bool:
    """Mark one shop's idle machines for which an order waits, and return whether there are any."""
    found = False
    for order, machine in enumerate(floor.machine[env]):
        waits = not floor.running[env, order] and floor.begun[env, order] < floor.length[env, order]
        if waits and floor.holder[env, machine] == IDLE:
            floor.on_offer[env, machine] = found = True
    return found


def draw_real_times(planned: np.ndarray, sigma: float, rng: np.random.Generator) -> np.ndarray:
    """Multiply each time by a log-normal factor with mean 1."""
    return planned * rng.lognormal(-(sigma**2) / 2.0, sigma, planned.shape)


def expected_time(planned: np.ndarray, elapsed: np.ndarray, sigma: float) -> np.ndarray:
    """Return the mean of `draw_real_times`, given that the operations have run for ``elapsed`` already."""
    from scipy.special import log_ndtr  # slow to load

    with np.errstate(divide="ignore"):
        deviations = np.log(planned / elapsed) / sigma
    return planned * np.exp(log_ndtr(deviations + sigma / 2.0) - log_ndtr(deviations - sigma / 2.0))
