"""Reservations and uncertain times on the `shop_floor`. The clock stops whenever an operation ends.

Every step ends at least one operation, so a shop needs at most one step per operation. The floor's ``times``
are the planned ones, and its ``ready`` and ``free`` are expectations. It has these further entries:

- ``length`` (B, N): the number of operations;
- ``mean`` (B,): the mean planned time of an operation;
- ``starts`` (B, N, L + 1): the start times of the operations that have begun;
- ``running`` (B, N): whether an order is being processed;
- ``holder`` (B, M): the order that a machine processes or waits for, or `IDLE`;
- ``real_times`` (B, N, L + 1) and ``real_ready`` (B, N): the truth, which no policy may read.

Axes: B environments, N orders, L operations per order, M machines.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.scenarios import shop_floor
from camac_dra.environment.scenarios.shop_floor import entries
from camac_dra.tables.shop import Shop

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
    return floor | {
        "length": np.array([np.bincount(shop.order, minlength=num_orders) for shop in shops]),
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
    stalled = np.flatnonzero(waiting.any(axis=1) & ~(floor["running"] | winners).any(axis=1))
    winners = winners.copy()
    winners[stalled, waiting[stalled].argmax(axis=1)] = True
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


def run_to_next_end(floor: World, sigma: float) -> World:
    """Advance to the next end of an operation, and release the machines that its order held."""
    ends = np.where(floor["running"], floor["real_ready"], np.inf)
    ended = floor["running"] & (ends <= (ends.min(axis=1) + _SIMULTANEOUS * floor["mean"])[:, None])
    running = floor["running"] & ~ended
    clock = np.where(running, 0.0, floor["real_ready"]).max(axis=1)
    ready = np.where(running, floor["ready"], floor["real_ready"])
    if sigma:
        env_index, order = np.nonzero(running)
        operation = env_index, order, floor["begun"][running] - 1
        start = floor["starts"][operation]
        ready[running] = start + expected_time(floor["times"][operation], clock[env_index] - start, sigma)
    is_held = (floor["holder"] != IDLE) & entries(running, floor["holder"])
    return floor | {
        "clock": clock,
        "before": floor["clock"],
        "running": running,
        "ready": ready,
        "holder": np.where(is_held, floor["holder"], IDLE),
        "free": np.where(is_held, entries(ready, floor["holder"]), clock[:, None]),
    }


def draw_real_times(planned: np.ndarray, sigma: float, rng: np.random.Generator) -> np.ndarray:
    """Multiply each time by a log-normal factor with mean 1."""
    return planned * rng.lognormal(-(sigma**2) / 2.0, sigma, planned.shape)


def expected_time(planned: np.ndarray, elapsed: np.ndarray, sigma: float) -> np.ndarray:
    """Return the mean of `draw_real_times`, given that the operations have run for ``elapsed`` already."""
    from scipy.special import log_ndtr  # slow to load

    with np.errstate(divide="ignore"):
        deviations = np.log(planned / elapsed) / sigma
    return planned * np.exp(log_ndtr(deviations + sigma / 2.0) - log_ndtr(deviations - sigma / 2.0))
