"""State of a job shop: each order's next machine, machine availability and the clock.

Axes, always in this order: B parallel environments, N orders, L operations per order, M machines, F failures.

The shop's state, called a floor, is a dict of arrays like the state of any `Dynamics`. Its entries are:

- ``times``, ``route``, ``work`` (B, N, L + 1): each operation's duration, its machine, and the order's
  remaining work including that operation. All three are 0 after the last operation;
- ``begun`` (B, N): the number of operations started;
- ``time``, ``machine``, ``left`` (B, N): the ``times``, ``route`` and ``work`` of the next operation;
- ``after`` (B, N): the machine of the operation after the next;
- ``ready`` (B, N): when the order leaves its machine; ``free`` (B, M): when a machine can start an operation;
- ``load`` (B, M): the total duration of the operations that a machine has yet to start;
- ``clock``, ``before`` (B,): the time of this step and of the previous one;
- ``failures``, ``repairs`` (B, M, F), only if machines can fail: the time of each failure and the duration
  of its repair. A failure's time is set to infinity once the failure has happened.
"""

from types import SimpleNamespace
from typing import Any

import numpy as np
import pandas as pd

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.dynamics import World
from camac_dra.tables.orders import read_shops, refuse_operations, select_shops
from camac_dra.utils.errors import ConfigurationError, TraceError

# The entries that `begin_operations` overwrites
CHANGED_BY_START = ("begun", "machine", "time", "left", "after", "ready", "free", "load")


def read_orders(
    path: str, names: list[str] | None, problem: EnvironmentConfig, *, legacy: bool = False
) -> dict[str, np.ndarray]:
    """Read job shop instances, and return their ``times`` and ``route`` arrays, (I, N, L) each.

    ``names`` selects the I instances to read; None selects all instances in the file. For ``legacy``, see
    `ReadOptions`.

    If the file has an optimal schedule, its start times are included as ``starts``.

    Raises:
        TraceError: the file is malformed, or names a machine that is not a resource.
        ConfigurationError: an instance is missing, or has more orders than there are agents.
    """
    shops = read_shops(path, limited=False, legacy=legacy)
    chosen = select_shops(shops, names, path)
    try:
        for shop in shops:
            refuse_operations(path, shop, shop.time == 0.0, "time", "must be above 0")
    except TraceError as error:
        raise TraceError(f"{error} To allow times of 0, use --config job_shop") from None
    machines = problem.resource_ids
    shape = (len(chosen), problem.num_agents, max(shop.position.max() for shop in chosen) + 1)
    tables = {"times": np.zeros(shape), "route": np.zeros(shape, int)}
    if chosen[0].optimal_start is not None:
        tables["starts"] = np.zeros(shape)
    for index, shop in enumerate(chosen):
        route = pd.Index(machines).get_indexer(pd.Index(shop.machines))[shop.machine]
        refuse_operations(path, shop, route < 0, "machine", "must be a resource", machines)
        if (num_orders := len(shop.orders)) > problem.num_agents:
            raise ConfigurationError(
                f"environment.num_agents: must be at least {num_orders}, got {problem.num_agents}. Each "
                f"order needs its own agent, and instance {shop.name!r} in {path} has {num_orders} orders"
            )
        columns = {"times": shop.time, "route": route, "starts": shop.optimal_start}
        for name, table in tables.items():
            table[index, shop.order, shop.position] = columns[name]
    return tables


def initial_floor(times: np.ndarray, route: np.ndarray, num_machines: int) -> World:
    """Return the initial shop state for the operations' ``times`` and ``route`` (B, N, L)."""
    num_envs, orders, _ = times.shape
    load = np.zeros((num_envs, num_machines))
    np.add.at(load, (np.arange(num_envs)[:, None, None], route), times)
    work = np.cumsum(times[..., ::-1], axis=2)[..., ::-1]
    floor = {
        name: pad_operations(table) for name, table in (("times", times), ("route", route), ("work", work))
    }
    floor |= {"begun": np.zeros((num_envs, orders), int), "ready": np.zeros((num_envs, orders))}
    floor |= {"load": load, "free": np.zeros(load.shape)}
    floor |= {"clock": np.zeros(num_envs), "before": np.full(num_envs, -1.0)}
    return floor | {
        "machine": route[..., 0].copy(),
        "time": times[..., 0].copy(),
        "left": work[..., 0].copy(),
        "after": floor["route"][..., 1].copy(),
    }


def start_operations(floor: World, begins: np.ndarray) -> World:
    """Start the next operation of each selected order, and return the shop's state at the next event.

    ``begins`` (B, N) is true for the selected orders.
    """
    floor = floor | {name: floor[name].copy() for name in CHANGED_BY_START}
    begin_operations(SimpleNamespace(**floor), *np.nonzero(begins))
    floor |= {"clock": _next_event_time(floor), "before": floor["clock"]}
    return _after_failures(floor) if "failures" in floor else floor


def begin_operations(floor: Any, env: Any, order: Any) -> None:
    """Start the next operation of one order, or of arrays of orders, in place. The clock stands still.

    ``floor`` has its entries as attributes, so that compiled code can use this function too.
    """
    machine = floor.machine[env, order]
    time = floor.time[env, order]
    floor.ready[env, order] = floor.free[env, machine] = floor.clock[env] + time
    floor.load[env, machine] -= time
    floor.begun[env, order] += 1
    step = floor.begun[env, order]
    floor.machine[env, order] = floor.route[env, order, step]
    floor.time[env, order] = floor.times[env, order, step]
    floor.left[env, order] = floor.work[env, order, step]
    floor.after[env, order] = floor.route[env, order, np.minimum(step + 1, floor.route.shape[2] - 1)]


def at_next_machine(floor: World, mask: np.ndarray) -> np.ndarray:
    """Return a one-hot encoding (B, N, M) of the next machine of each order in ``mask`` (B, N)."""
    encoding = np.zeros((mask.size, floor["free"].shape[1]))
    orders = np.flatnonzero(mask)
    encoding[orders, floor["machine"].take(orders)] = 1.0
    return encoding.reshape(*mask.shape, -1)


def remaining_time_bound(floor: World) -> np.ndarray:
    """Return a lower bound (B,) on the time needed to finish all operations that have not started."""
    clock = floor["clock"][:, None]
    left = floor["left"]
    load = floor["load"]
    orders = (np.maximum(floor["ready"] - clock, 0.0) + left) * (left > 0.0)  # (B, N)
    machines = (np.maximum(floor["free"] - clock, 0.0) + load) * (load > 0.0)  # (B, M)
    return np.maximum(orders.max(axis=1), machines.max(axis=1))


def pad_operations(table: np.ndarray) -> np.ndarray:
    """Pad a table of operations (B, N, L) with a zero after the last operation."""
    return np.pad(table, [(0, 0), (0, 0), (0, 1)])


def entries(table: np.ndarray, index: np.ndarray) -> np.ndarray:
    """Look up one value (B, N) for each order in ``table``, at the position given by ``index`` (B, N).

    ``table`` has one of two shapes:

    - (B, N, L + 1), with a value per operation. The result is ``table[b, n, index[b, n]]``.
    - (B, M), with a value per machine. The result is ``table[b, index[b, n]]``.
    """
    first = np.arange(0, table.size, table.shape[-1]).reshape(len(table), -1)
    return table.ravel().take(first + index)  # several times as fast as take_along_axis


def _next_event_time(floor: World) -> np.ndarray:
    """Return the next time (B,) at which an order can start, a machine fails, or the last operation ends.

    An order that could have started now but was not chosen gets another chance when any running operation
    ends, or after one time unit if none is running.
    """
    clock = floor["clock"][:, None]
    left = floor["left"] > 0.0
    ready = floor["ready"]
    begin = np.maximum(ready, entries(floor["free"], floor["machine"]))  # (B, N)
    skipped = (left & (begin <= clock)).any(axis=1)
    event_time = np.where(left & (begin > clock), begin, np.inf).min(axis=1)
    leaves = np.where(ready > clock, ready, np.inf).min(axis=1)
    event_time = np.where(skipped, np.minimum(event_time, leaves), event_time)
    stuck = np.where(skipped, floor["clock"] + 1.0, ready.max(axis=1))
    event_time = np.where(np.isfinite(event_time), event_time, stuck)
    return np.minimum(event_time, floor["failures"].min(axis=(1, 2))) if "failures" in floor else event_time


def _after_failures(floor: World) -> World:
    """Return the shop after the failures that are due now. A repair delays the running operation."""
    clock = floor["clock"][:, None]
    now = floor["failures"] <= clock[..., None]  # (B, M, F)
    pause = (floor["repairs"] * now).sum(axis=2)  # (B, M)
    on = entries(floor["route"], np.maximum(floor["begun"] - 1, 0))  # (B, N) the machine that an order is on
    interrupted = entries(pause, on) * (floor["ready"] > clock)
    free = np.where(pause > 0.0, np.maximum(floor["free"], clock) + pause, floor["free"])
    failures = np.where(now, np.inf, floor["failures"])
    return {**floor, "ready": floor["ready"] + interrupted, "free": free, "failures": failures}
