"""The clock of the `shop_floor`: releases, a choice of machines, set-ups and uncertain times.

Both the job shop and the order book run on this floor; they differ in how they auction its machines. Its
``times`` are the planned ones, and its ``ready`` and ``free`` are expectations. `Floor` lists its further
entries. If an operation has several options, ``times`` holds their mean, weighted by `_OPTION`'s share, and
``route`` the first one's machine.

Axes: B environments, N orders, L operations per order, M machines, O options.
"""

import math
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.scenarios import shop_floor
from camac_dra.utils.compilation import compiled, inlined
from camac_dra.utils.shop import NO_FAMILY, Schedule, Shop

IDLE = -1
UNAVAILABLE = -2
_SIMULTANEOUS = 1e-9  # in mean operation times; closer events differ only by rounding
_SHARE_EXPONENT = 3  # an option that takes twice as long is expected to run an eighth as often
_OPTION = np.dtype(
    [
        ("machine", np.uint32),
        ("family", np.int32),
        ("time", np.float64),
        ("setup", np.float64),
        ("share", np.float64),  # an estimate of the probability that this option runs
        ("load", np.float64),  # that share of its time and of half its set-up
    ]
)
_begin_operation = inlined(shop_floor.begin_operations)


class Floor(NamedTuple):
    """A floor's entries, for compiled code. Those without a comment are the `shop_floor`'s.

    A policy may read neither the ``real_`` entries nor those of an order that has not been released.
    """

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
    sigma: np.ndarray  # (B,) the uncertainty of the times
    options: Any  # (B, O) of `_OPTION`
    first_option: np.ndarray  # (B, N, L + 1) an operation's options end where the next one's begin
    release: np.ndarray  # (B, N) infinite for padding
    arrivals: np.ndarray  # (B, N) the orders by release
    num_released: np.ndarray  # (B,)
    open: np.ndarray  # (B, N) begins with the released orders that have an operation to start
    num_open: np.ndarray  # (B,)
    running: np.ndarray  # (B, N) whether an order is being processed
    current: np.ndarray  # (B, N) the option that it started last
    holder: np.ndarray  # (B, M) the order that a machine processes or waits for, `IDLE` or `UNAVAILABLE`
    available: np.ndarray  # (B, M) the time until which a machine does no work
    family: np.ndarray  # (B, M) that of a machine's last operation
    changed: np.ndarray  # (B, M) set when a machine becomes free, or an order joins its queue
    starts: np.ndarray  # (B, N, L + 1) the start times of the operations that have begun
    chosen: np.ndarray  # (B, O) whether an option has begun
    paid_setup: np.ndarray  # (B, O) whether it began with its set-up
    real_times: np.ndarray  # (B, O)
    real_ready: np.ndarray  # (B, N)

    @classmethod
    def of(cls, world: World) -> Floor:
        """Return the floor that shares its arrays with ``world``."""
        return cls._make(map(world.__getitem__, cls._fields))


_CHANGING = (
    *shop_floor.CHANGED_BY_START,
    *("clock", "num_released", "open", "num_open", "running", "current", "holder", "family", "changed"),
    *("starts", "chosen", "paid_setup", "real_ready"),
)


def copied(world: World, *names: str) -> World:
    """Return ``world`` with copies of the entries that events change, and of those in ``names``."""
    return world | {name: world[name].copy() for name in (*_CHANGING, *names)}


def open_floor(
    shops: Sequence[Shop], real_times: Sequence[np.ndarray], sigma: float, num_orders: int, num_machines: int
) -> World:
    """Return the floor of B ``shops`` at their first events, padded to a common size.

    The operations that are `Shop.running` have started.
    """
    world = _routes(shops, num_orders, num_machines)
    by_order, by_machine, by_option = (world[name].shape for name in ("ready", "free", "options"))
    releases = [np.zeros(len(shop.orders)) if shop.release is None else shop.release for shop in shops]
    release = padded(releases, num_orders, np.inf)
    available = padded([shop.available for shop in shops], num_machines, 0.0)
    world |= {
        "mean": np.array([shop.time.mean() or 1.0 for shop in shops]),
        "sigma": np.full(len(shops), sigma, float),
        "release": release,
        "arrivals": release.argsort(axis=1, kind="stable"),
        "num_released": np.zeros(len(shops), np.int64),
        "open": np.zeros(by_order, np.int64),
        "num_open": np.zeros(len(shops), np.int64),
        "running": np.zeros(by_order, bool),
        "current": np.zeros(by_order, np.int64),
        "holder": np.where(available > 0.0, UNAVAILABLE, IDLE),
        "available": available,
        "family": padded([shop.machine_family for shop in shops], num_machines, NO_FAMILY).astype(np.int64),
        "changed": np.zeros(by_machine, bool),
        "starts": np.zeros(world["times"].shape),
        "chosen": np.zeros(by_option, bool),
        "paid_setup": np.zeros(by_option, bool),
        "real_times": padded(real_times, by_option[1], 0.0),
        "real_ready": np.zeros(by_order),
    }
    running = padded([shop.running for shop in shops], by_option[1], 0.0)
    _open_shops(Floor.of(world), running > 0.0)
    return world


def padded(rows: Sequence[np.ndarray | None], width: int, fill: float) -> np.ndarray:
    """Stack B ``rows`` of different lengths into a table (B, width) of floats. None is an empty row."""
    table = np.full((len(rows), width), fill, float)
    for line, row in zip(table, rows, strict=True):
        if row is not None:
            line[: len(row)] = row
    return table


def _routes(shops: Sequence[Shop], num_orders: int, num_machines: int) -> World:
    """Return the initial `shop_floor`, with the operations' options."""
    positions = [shop.position for shop in shops]
    size = (len(shops), num_orders, 1 + max(position.max() for position in positions))
    times = np.zeros(size)
    route, counts = np.zeros((2, *size), np.int64)
    options = np.zeros((len(shops), max(len(shop.time) for shop in shops)), _OPTION)
    for index, shop in enumerate(shops):
        own, first = options_table(shop), shop.first_option
        options[index, : len(own)] = own
        cells = index, shop.order[first], positions[index][first]
        times[cells] = np.add.reduceat(own["load"], first)
        route[cells] = shop.machine[first]
        counts[cells] = np.bincount(shop.operation)
    counts = shop_floor.pad_operations(counts)
    return shop_floor.initial_floor(times, route, num_machines) | {
        "length": np.count_nonzero(counts, axis=2),
        "options": options,
        "first_option": counts.reshape(len(shops), -1).cumsum(axis=1).reshape(counts.shape) - counts,
    }


def options_table(shop: Shop) -> np.ndarray:
    """Return a shop's options (O,) as records for compiled code."""
    options = np.zeros(len(shop.time), _OPTION)
    options["machine"] = shop.machine
    options["family"] = NO_FAMILY if shop.family is None else shop.family
    options["time"] = shop.time
    options["setup"] = 0.0 if shop.setup is None else shop.setup
    options["share"], options["load"] = expected_loads(shop)
    return options


def expected_loads(shop: Shop) -> tuple[np.ndarray, np.ndarray]:
    """Return `_OPTION`'s ``share`` and ``load``, (O,) each."""
    operation = shop.operation
    duration = shop.time if shop.setup is None else shop.time + shop.setup / 2.0
    shortest = np.minimum.reduceat(duration, shop.first_option)[operation]
    odds = np.divide(shortest, duration, out=np.ones(len(duration)), where=duration > 0.0) ** _SHARE_EXPONENT
    share = odds / np.bincount(operation, odds)[operation]
    return share, share * duration


def schedule_of(world: World, env: int, shop: Shop) -> Schedule:
    """Return the real starts and ends in a finished environment, which has played ``shop``."""
    chosen = np.flatnonzero(world["chosen"][env])
    start = world["starts"][env, shop.order[chosen], shop.position[chosen]]
    setup = world["options"]["setup"][env, chosen] * world["paid_setup"][env, chosen]
    return Schedule(shop, np.column_stack([start, start + setup + world["real_times"][env, chosen]]), chosen)


@inlined
def options_of(floor: Floor, env: int, order: int, step: int) -> range:
    """Return the options of the operation at a position on an order's route."""
    return range(floor.first_option[env, order, step], floor.first_option[env, order, step + 1])


@inlined
def next_options(floor: Floor, env: int, order: int) -> range:
    """Return the options of an open order's next operation."""
    return options_of(floor, env, order, floor.begun[env, order])


@inlined
def setup_after(option: Any, family: int) -> float:
    """Return an option's set-up time on a machine whose last operation had this ``family``."""
    return 0.0 if option.family == family != NO_FAMILY else option.setup


@inlined
def start_operation(floor: Floor, env: int, order: int, index: int) -> None:
    """Start a waiting order's next operation by the option ``index``, whose machine must be idle."""
    option = floor.options[env, index]
    setup = setup_after(option, floor.family[env, option.machine])
    _reroute(floor, env, order, option.machine, setup + option.time)
    floor.starts[env, order, floor.begun[env, order]] = floor.clock[env]
    floor.chosen[env, index] = True
    floor.paid_setup[env, index] = setup > 0.0
    floor.real_ready[env, order] = floor.clock[env] + setup + floor.real_times[env, index]
    floor.running[env, order] = True
    floor.current[env, order] = index
    floor.holder[env, option.machine] = order
    floor.family[env, option.machine] = option.family
    _begin_operation(floor, env, order)
    if floor.begun[env, order] == floor.length[env, order]:
        _close_order(floor, env, order)


@inlined
def _reroute(floor: Floor, env: int, order: int, machine: int, time: float) -> None:
    """Give an order's next operation its final machine and planned time."""
    if machine != floor.machine[env, order] or time != floor.time[env, order]:
        floor.load[env, floor.machine[env, order]] -= floor.time[env, order]
        floor.load[env, machine] += time
        floor.machine[env, order] = machine
        floor.time[env, order] = time


@inlined
def _close_order(floor: Floor, env: int, order: int) -> None:
    count = 0
    for other in floor.open[env, : floor.num_open[env]]:
        floor.open[env, count] = other
        count += other != order
    floor.num_open[env] = count


@compiled
def _open_shops(floor: Floor, running: np.ndarray) -> None:
    """Advance to the first event, and resume each ``running`` (B, O) option once its machine is available."""
    for env in range(len(floor.clock)):
        advance(floor, env)
        now = floor.clock[env]
        for order, index in enumerate(floor.first_option[env, :, 0]):
            if floor.length[env, order] and running[env, index]:
                floor.clock[env] = max(now, floor.available[env, floor.options[env, index].machine])
                start_operation(floor, env, order, index)
        floor.clock[env] = now


@inlined
def advance(floor: Floor, env: int) -> bool:
    """Move one shop's clock to its next events, or return False if there are none.

    Events are releases, ends of operations and, while there is work to start, returns of machines.
    """
    earliest = _next_release(floor, env)
    has_work = floor.num_open[env] > 0 or earliest < np.inf
    for machine, order in enumerate(floor.holder[env]):
        if order == UNAVAILABLE:
            earliest = min(earliest, floor.available[env, machine] if has_work else np.inf)
        elif order != IDLE:
            earliest = min(earliest, floor.real_ready[env, order])
    if earliest == np.inf:
        return False
    until = earliest + _SIMULTANEOUS * floor.mean[env]
    _release_orders(floor, env, until)
    _free_machines(floor, env, until)
    _update_expectations(floor, env)
    return True


@inlined
def _next_release(floor: Floor, env: int) -> float:
    count = floor.num_released[env]
    return floor.release[env, floor.arrivals[env, count]] if count < floor.arrivals.shape[1] else np.inf


@inlined
def _release_orders(floor: Floor, env: int, until: float) -> None:
    while _next_release(floor, env) <= until:
        order = floor.arrivals[env, floor.num_released[env]]
        floor.num_released[env] += 1
        floor.open[env, floor.num_open[env]] = order
        floor.num_open[env] += 1
        _make_ready(floor, env, order, floor.release[env, order])


@inlined
def _free_machines(floor: Floor, env: int, until: float) -> None:
    for machine, order in enumerate(floor.holder[env]):
        if order == UNAVAILABLE and floor.available[env, machine] <= until:
            floor.clock[env] = max(floor.clock[env], floor.available[env, machine])
        elif order >= 0 and floor.real_ready[env, order] <= until:
            floor.running[env, order] = False
            _make_ready(floor, env, order, floor.real_ready[env, order])
        else:
            continue
        floor.holder[env, machine] = IDLE
        floor.changed[env, machine] = True


@inlined
def _make_ready(floor: Floor, env: int, order: int, time: float) -> None:
    floor.ready[env, order] = time
    floor.clock[env] = max(floor.clock[env], time)
    if floor.begun[env, order] < floor.length[env, order]:
        mark_queues(floor, env, order)


@inlined
def mark_queues(floor: Floor, env: int, order: int) -> None:
    """Mark the machines that can do an open order's next operation as ``changed``."""
    for index in next_options(floor, env, order):
        floor.changed[env, floor.options[env, index].machine] = True


@inlined
def _update_expectations(floor: Floor, env: int) -> None:
    clock = floor.clock[env]
    for machine, order in enumerate(floor.holder[env]):
        if order < 0:
            floor.free[env, machine] = max(clock, floor.available[env, machine])
        else:
            index = floor.current[env, order]
            option = floor.options[env, index]
            setup = option.setup * floor.paid_setup[env, index]
            start = floor.starts[env, order, floor.begun[env, order] - 1] + setup
            end = start + expected_time(option.time, max(clock - start, 0.0), floor.sigma[env])
            floor.free[env, machine] = floor.ready[env, order] = end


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
