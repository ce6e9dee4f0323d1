"""Random order books with a wide range of layouts, loads and due dates.

A *station* is a group of machines that do the same kind of work. So that shops have comparable tardiness,
the busiest machine always has `SPAN` units of work, and the mean weight is 1.

Axes: N orders, J operations, O options, S stations, M machines.
"""

import math
from dataclasses import replace

import numpy as np

from camac_dra.environment.scenarios.job_shop.events import expected_loads
from camac_dra.environment.scenarios.job_shop.instances import machine_names
from camac_dra.utils.shop import Shop

SPAN = 100.0
_MAX_STATIONS = 12
_MIN_ORDERS = 8
_OPERATIONS_PER_ORDER = 3  # shops with shorter routes get fewer operations, which keeps their queues short


def random_order_book(name: str, size: int, rng: np.random.Generator, *, due_dates: bool) -> Shop:
    """Draw a shop of about ``size`` operations.

    One without ``due_dates`` mostly resembles the textbook's flexible job shop, and one with them a factory.
    """
    factory_odds = 0.7 if due_dates else 0.2  # of each trait that factories have and textbooks lack
    has_flow, has_stations, has_lots, has_setups = rng.random(4) < factory_odds
    num_stations = int(rng.integers(1 if due_dates else 4, _MAX_STATIONS + 1))
    order, station = _routes(size, num_stations, has_flow, rng)
    widths, is_able = (_parallel_machines if has_stations else _stand_ins)(station, num_stations, rng)
    operation, machine = np.nonzero(is_able)

    pace = widths * rng.lognormal(0.0, _pick(rng, 0.0, 0.3, factory_odds), num_stations)  # (S,)
    time = (pace[station] * _sizes(order, has_lots, rng))[operation]
    time *= rng.lognormal(0.0, _pick(rng, 0.0, 0.0, 0.2, 0.5), len(time))
    needs_setup = has_setups & (rng.random(num_stations) < rng.uniform(0.3, 1.2))
    setup = (pace * needs_setup * _log_uniform(rng, 0.1, 2.0))[station[operation]]
    popularity = rng.dirichlet(np.ones(int(_log_uniform(rng, 3, 30))))
    family = rng.choice(len(popularity), order[-1] + 1, p=popularity)
    shop = Shop(
        name,
        orders=tuple(f"order_{index}" for index in range(order[-1] + 1)),
        machines=machine_names(widths.sum()),
        order=order[operation],
        machine=machine,
        time=time,
        step=operation - np.searchsorted(order, order[operation]),
        steps=tuple(map(str, range(1, num_stations + 1))),
        setup=setup,
        family=family[order[operation]],
    )
    _, load = expected_loads(shop)
    scale = SPAN / np.bincount(machine, load).max()
    shop = replace(shop, time=scale * time, setup=scale * setup)
    return _with_dates(shop, scale * np.bincount(shop.order, load), rng) if due_dates else shop


def _routes(
    size: int, num_stations: int, has_flow: bool, rng: np.random.Generator
) -> tuple[np.ndarray, np.ndarray]:
    """Return each operation's order and station, (J,) each. With a flow, all routes have one direction."""
    longest = int(rng.integers(math.ceil(num_stations / 2), num_stations + 1))
    shortest = longest if rng.random() < 0.4 else math.ceil(longest / 3)
    num_orders = max(round(size / max((shortest + longest) / 2, _OPERATIONS_PER_ORDER)), _MIN_ORDERS)
    lengths = rng.integers(shortest, longest + 1, num_orders)
    order = np.repeat(np.arange(num_orders), lengths)
    station = rng.random((num_orders, num_stations)).argsort(axis=1)[
        np.arange(num_stations) < lengths[:, None]
    ]
    return order, station[np.lexsort((station, order))] if has_flow else station


def _parallel_machines(
    station: np.ndarray, num_stations: int, rng: np.random.Generator
) -> tuple[np.ndarray, np.ndarray]:
    """Return the stations' numbers of machines (S,), and the machines (J, M) that can do each operation."""
    is_wide = rng.random(num_stations) < rng.uniform(-0.2, 1.0)
    widths = np.where(is_wide, rng.integers(2, 6, num_stations), 1)
    is_able = np.repeat(np.arange(num_stations), widths) == station[:, None]
    is_able &= rng.random(is_able.shape) < rng.uniform(0.3, 1.5)
    guaranteed = (widths.cumsum() - widths)[station] + rng.integers(widths[station])
    is_able[np.arange(len(station)), guaranteed] = True
    return widths, is_able


def _stand_ins(
    station: np.ndarray, num_stations: int, rng: np.random.Generator
) -> tuple[np.ndarray, np.ndarray]:
    """Like `_parallel_machines`, for single machines that may stand in for each other."""
    is_able = rng.random((len(station), num_stations)) < _log_uniform(rng, 0.02, 0.6)
    is_able[np.arange(len(station)), station] = True
    return np.ones(num_stations, np.int64), is_able


def _sizes(order: np.ndarray, has_lots: bool, rng: np.random.Generator) -> np.ndarray:
    """Return the operations' sizes (J,), with mean 1. A large lot makes all of an order's operations long."""
    if has_lots:
        lots = rng.lognormal(0.0, rng.uniform(0.0, 1.0), order[-1] + 1)
        sizes = lots[order] * rng.lognormal(0.0, rng.uniform(0.2, 0.9), len(order))
    else:
        sizes = rng.uniform(0.03, 2.0, len(order))
    return sizes / sizes.mean()


def _with_dates(shop: Shop, work: np.ndarray, rng: np.random.Generator) -> Shop:
    """Add releases, weights, and due dates that allow for each order's ``work`` (N,)."""
    count = len(shop.orders)
    is_static = rng.random() < 0.25
    backlog = 1.0 if is_static else rng.uniform(0.05, 0.3)  # the share of orders that are there at the start
    utilisation = rng.uniform(0.75, 1.15)
    release = np.sort(rng.uniform(-backlog, 1.0 - backlog, count)).clip(0.0) * SPAN / utilisation

    own_share = _pick(rng, 0.3, 0.7, 1.0)
    allowance = own_share * work + (1.0 - own_share) * work.mean()
    allowance *= rng.lognormal(0.0, _pick(rng, 0.0, 0.3, 0.6), count)
    allowance *= _log_uniform(rng, 1.0, 2.0) if is_static else _log_uniform(rng, 1.2, 3.5)
    if is_static or rng.random() < 0.5:  # they also allow for the backlog
        allowance += rng.random(count) * rng.uniform(0.3, 1.0) * backlog * SPAN

    kinds = np.ones(count), rng.choice([1.0, 2.0, 2.0, 2.0, 4.0], count), rng.uniform(1.0, 10.0, count)
    weight = kinds[rng.integers(len(kinds))]
    release, due = _as_planned(release, release + allowance, rng)
    return replace(shop, release=None if is_static else release, due=due, weight=weight / weight.mean())


def _as_planned(
    release: np.ndarray, due: np.ndarray, rng: np.random.Generator
) -> tuple[np.ndarray, np.ndarray]:
    """Let some shops know their orders well ahead but promise more, and some plan in whole days or weeks."""
    if release.any() and rng.random() < 0.3:
        pressure, notice = rng.uniform(0.6, 0.9), rng.uniform(0.1, 0.4) * SPAN
        release, due = (pressure * release - notice).clip(0.0), pressure * due
    if rng.random() < 0.3:
        period = rng.uniform(0.05, 0.25) * SPAN
        release, due = period * np.floor(release / period), period * np.maximum(np.round(due / period), 1.0)
    return release, due


def _pick(rng: np.random.Generator, *values: float) -> float:
    return values[rng.integers(len(values))]


def _log_uniform(rng: np.random.Generator, low: float, high: float) -> float:
    return math.exp(rng.uniform(math.log(low), math.log(high)))
