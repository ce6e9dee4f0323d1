"""State of a job shop: each order's next machine, machine availability and the clock.

Axes, always in this order: B parallel environments, N orders, L operations per order, M machines, F failures.

A floor is a dict of arrays, the state format of `Dynamics`:

- ``times``, ``route``, ``work`` (B, N, L + 1): each operation's duration, its machine, and the total duration
  of it and all later operations; 0 after the last operation;
- ``begun`` (B, N): the number of operations started;
- ``time``, ``machine``, ``left`` (B, N): the next operation's entries in the three tables above;
- ``after`` (B, N): the machine of the operation after the next;
- ``ready`` (B, N): when the order leaves its machine; ``free`` (B, M): when a machine can start an operation;
- ``load`` (B, M): the total duration of the operations that a machine has yet to start;
- ``clock``, ``before`` (B,): the time of this step and of the previous one;
- ``failures``, ``repairs`` (B, M, F), if machines fail: failure times (infinite once past) and repair times.
"""

from __future__ import annotations

import numpy as np
import pandas as pd

from camac_dra.environment.dynamics import World
from camac_dra.tables.strict_csv import Trace
from camac_dra.utils.errors import ConfigurationError, check_one_of
from camac_dra.utils.schema.environment import EnvironmentConfig

COLUMNS = ("instance", "order", "machine", "time")
OPTIMAL = "optimal_start"  # optional column


def read_orders(path: str, names: list[str] | None, problem: EnvironmentConfig) -> dict[str, np.ndarray]:
    """Return ``times`` and ``route``, (I, N, L) each, of the named instances, or of all if ``names`` is None.

    If the file has an optimal schedule, its start times are included as ``starts``.

    Raises:
        TraceError: the file is malformed, or names a machine that is not a resource.
        ConfigurationError: an instance is missing, or has more orders than there are agents.
    """
    trace = Trace(path, COLUMNS, [OPTIMAL])
    machines = problem.resource_ids
    instance, order, machine = map(trace.text, COLUMNS[:3])
    known = list(instance.unique())
    for name in names or ():
        check_one_of(
            f"environment.dynamics.options.instances: those of {path}", name, known, ConfigurationError
        )
    place = pd.Index(names or known).get_indexer(instance)  # (J,)
    chosen = place >= 0
    trace.refuse(chosen & ~machine.isin(machines), "machine", "must be a resource", machines)
    values = {"times": trace.numbers("time"), "route": pd.Index(machines).get_indexer(machine)}
    trace.refuse(values["times"] == 0.0, "time", "must be above 0")
    if OPTIMAL in trace.columns:
        values["starts"] = trace.numbers(OPTIMAL)
    # Orders of an instance, and operations of an order, are numbered by first appearance.
    whose, _ = pd.factorize(instance.codes.astype(np.int64) * len(order.categories) + order.codes)
    _, first = np.unique(whose, return_index=True)
    number = pd.Series(place[first]).groupby(place[first]).cumcount().to_numpy()[whose]
    step = pd.Series(whose).groupby(whose).cumcount().to_numpy()
    if (crowded := chosen & (number >= problem.num_agents)).any():
        full = place[crowded.argmax()]
        raise ConfigurationError(
            f"environment.num_agents: must be at least {number[place == full].max() + 1}, the orders of "
            f"{(names or known)[full]} in {path}, got {problem.num_agents}"
        )
    tables = {}
    for name, column in values.items():
        tables[name] = np.zeros(
            (len(names or known), problem.num_agents, step[chosen].max() + 1), column.dtype
        )
        tables[name][place[chosen], number[chosen], step[chosen]] = column[chosen]
    return tables


def opened(times: np.ndarray, route: np.ndarray, num_machines: int) -> World:
    """Return the initial floor for ``times`` and ``route`` (B, N, L)."""
    copies, orders, _ = times.shape
    load = np.zeros((copies, num_machines))
    np.add.at(load, (np.arange(copies)[:, None, None], route), times)
    work = np.cumsum(times[..., ::-1], axis=2)[..., ::-1]
    floor = {name: ending(table) for name, table in (("times", times), ("route", route), ("work", work))}
    floor |= {"begun": np.zeros((copies, orders), int), "ready": np.zeros((copies, orders))}
    floor |= {"load": load, "free": np.zeros(load.shape)}
    floor |= {"clock": np.zeros(copies), "before": np.full(copies, -1.0)}
    return floor | _next_operations(floor)


def after_beginning(floor: World, begins: np.ndarray) -> World:
    """Start the next operation of the orders in the mask ``begins`` (B, N), and advance to the next event."""
    copy, order = np.nonzero(begins)
    machine = floor["machine"][copy, order]
    time = floor["time"][copy, order]
    ready = floor["ready"].copy()
    free = floor["free"].copy()
    load = floor["load"].copy()
    ready[copy, order] = free[copy, machine] = floor["clock"][copy] + time
    load[copy, machine] -= time
    floor = {**floor, "begun": floor["begun"] + begins, "ready": ready, "free": free, "load": load}
    floor |= _next_operations(floor)
    floor |= {"clock": _next_moment(floor), "before": floor["clock"]}
    return _after_failures(floor) if "failures" in floor else floor


def least_rest(floor: World) -> np.ndarray:
    """Return a lower bound (B,) on the time needed to finish all operations that have not started."""
    clock = floor["clock"][:, None]
    left = floor["left"]
    load = floor["load"]
    orders = (np.maximum(floor["ready"] - clock, 0.0) + left) * (left > 0.0)  # (B, N)
    machines = (np.maximum(floor["free"] - clock, 0.0) + load) * (load > 0.0)  # (B, M)
    return np.maximum(orders.max(axis=1), machines.max(axis=1))


def ending(table: np.ndarray) -> np.ndarray:
    """Pad a table of operations (B, N, L) with a zero after the last operation."""
    return np.pad(table, [(0, 0), (0, 0), (0, 1)])


def entries(table: np.ndarray, place: np.ndarray) -> np.ndarray:
    """Gather each order's entry (B, N) at ``place`` from a table (B, N, L + 1) or shared table (B, M)."""
    first = np.arange(0, table.size, table.shape[-1]).reshape(len(table), -1)
    return table.ravel().take(first + place)  # several times as fast as take_along_axis


def _next_operations(floor: World) -> World:
    begun = floor["begun"]
    last = floor["route"].shape[2] - 1
    return {
        "machine": entries(floor["route"], begun),
        "time": entries(floor["times"], begun),
        "left": entries(floor["work"], begun),
        "after": entries(floor["route"], np.minimum(begun + 1, last)),
    }


def _next_moment(floor: World) -> np.ndarray:
    """Return the time (B,) of the next event: a machine becomes free for a waiting order, or fails.

    If no operation is left, this is the end of the schedule. If an order could have started but was skipped,
    the next order to leave its machine is also an event; if none is running, the clock advances by one unit.
    """
    clock = floor["clock"][:, None]
    left = floor["left"] > 0.0
    ready = floor["ready"]
    begin = np.maximum(ready, entries(floor["free"], floor["machine"]))  # (B, N)
    passed = (left & (begin <= clock)).any(axis=1)
    moment = np.where(left & (begin > clock), begin, np.inf).min(axis=1)
    leaves = np.where(ready > clock, ready, np.inf).min(axis=1)
    moment = np.where(passed, np.minimum(moment, leaves), moment)
    stuck = np.where(passed, floor["clock"] + 1.0, ready.max(axis=1))
    moment = np.where(np.isfinite(moment), moment, stuck)
    return np.minimum(moment, floor["failures"].min(axis=(1, 2))) if "failures" in floor else moment


def _after_failures(floor: World) -> World:
    """Return the floor with newly failed machines under repair and their operations interrupted."""
    clock = floor["clock"][:, None]
    now = floor["failures"] <= clock[..., None]  # (B, M, F)
    pause = (floor["repairs"] * now).sum(axis=2)  # (B, M)
    on = entries(floor["route"], np.maximum(floor["begun"] - 1, 0))  # (B, N) the machine that an order is on
    interrupted = entries(pause, on) * (floor["ready"] > clock)
    free = np.where(pause > 0.0, np.maximum(floor["free"], clock) + pause, floor["free"])
    failures = np.where(now, np.inf, floor["failures"])
    return {**floor, "ready": floor["ready"] + interrupted, "free": free, "failures": failures}
