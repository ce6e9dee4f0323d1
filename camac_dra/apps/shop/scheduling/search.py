"""Improves a whole schedule with the scenarios' local searches.

A *sequence* lists the options that run, in a topological order that begins with the running ones.

Axes: N orders, M machines, J operations, P operations that have yet to start.
"""

import math
from typing import NamedTuple

import numpy as np

from camac_dra.environment.scenarios.job_shop.disjunctive_graph import Operations
from camac_dra.environment.scenarios.job_shop.events import options_table
from camac_dra.environment.scenarios.job_shop.order_book.annealing import (
    ENTRY,
    TIE_BREAKERS,
    Margins,
    Situation,
    anneal,
    first_temperature,
)
from camac_dra.environment.scenarios.job_shop.tabu_search import shift_left, tabu_search
from camac_dra.utils.shop import NO_FAMILY, Schedule, Shop

_MOVES_PER_OPERATION = 2_000
_MAX_VISITS = 4e8  # a move visits every operation, so a large shop gets fewer
# The tie-breakers guide the annealing, but may cost some of the objective. Its last moves win that back.
_FINAL_SHARE = 0.1
_FINAL_HEAT = 0.05
_FINAL_MARGINS = Margins(flow_time=1e-7, machine_time=0.0, stretch=1.0)


class _State(NamedTuple):
    ready: np.ndarray  # (N,)
    free: np.ndarray  # (M,)
    family: np.ndarray  # (M,)


def cost(schedule: Schedule) -> tuple[float, float]:
    """Return the weighted tardiness, or else the makespan, and then the sum of the orders' ends."""
    objective = schedule.makespan if schedule.shop.due is None else schedule.weighted_tardiness
    return objective, float(schedule.completion.sum())


def retimed(schedule: Schedule) -> Schedule:
    """Return the feasible schedule with the same sequences, in which every operation starts when it can."""
    return _schedule(schedule.shop, _sequence(schedule))


def _is_plain(shop: Shop) -> bool:
    """Return whether a shop is a plain job shop, apart from its releases and its present state."""
    has_setups = shop.setup is not None and shop.setup.any()
    return shop.due is None and len(shop.first_option) == len(shop.time) and not has_setups


def improved(start: Schedule, effort: float, seed: int = 0) -> Schedule:
    """Return a schedule whose `cost` is at most that of ``start``. The work is proportional to ``effort``."""
    shop, sequence = start.shop, _sequence(start)
    running, waiting = np.split(sequence, [0 if shop.running is None else shop.running.sum()])
    if not len(waiting):
        return start
    moves = math.ceil(effort * min(_MOVES_PER_OPERATION * len(waiting), _MAX_VISITS / len(waiting)))
    search = _tabu_search if _is_plain(shop) else _anneal
    waiting = search(shop, waiting, _simulate(shop, running)[1], moves, seed)
    return min(start, _schedule(shop, np.append(running, waiting)), key=cost)


def _sequence(schedule: Schedule) -> np.ndarray:
    option, running = schedule.option, schedule.shop.running
    is_waiting = np.ones(len(option), bool) if running is None else ~running[option]
    return option[np.lexsort((schedule.spans[:, 1], schedule.spans[:, 0], is_waiting))]


def _schedule(shop: Shop, sequence: np.ndarray) -> Schedule:
    by_operation = sequence.argsort()
    return Schedule(shop, _simulate(shop, sequence)[0][by_operation], sequence[by_operation])


def _simulate(shop: Shop, sequence: np.ndarray) -> tuple[np.ndarray, _State]:
    """Return the start and end (len(sequence), 2) of each option, and the state after the last."""
    num_machines = len(shop.machines)
    ready = np.zeros(len(shop.orders)) if shop.release is None else shop.release.astype(float)
    free = np.zeros(num_machines) if shop.available is None else shop.available.astype(float)
    current = np.full(num_machines, NO_FAMILY)
    if shop.machine_family is not None:
        current[:] = shop.machine_family
    options = options_table(shop)[["machine", "family", "time", "setup"]][sequence].tolist()
    spans = np.empty((len(sequence), 2))
    for span, order, (machine, family, time, setup) in zip(spans, shop.order[sequence], options, strict=True):
        span[0] = max(ready[order], free[machine])
        is_set_up = family == current[machine] != NO_FAMILY
        span[1] = ready[order] = free[machine] = span[0] + (0.0 if is_set_up else setup) + time
        current[machine] = family
    return spans, _State(ready, free, current)


def _tabu_search(shop: Shop, sequence: np.ndarray, state: _State, moves: int, seed: int) -> np.ndarray:
    options = np.sort(sequence)  # (P,) by order, and then by route
    time = shop.time[options]
    operations = Operations(shop.order[options], shop.machine[options], time, state.ready, state.free)
    best = tabu_search(operations, options.searchsorted(sequence), moves, seed)
    _, start = shift_left(operations, best)
    return options[np.lexsort((start + time, start))]


def _anneal(shop: Shop, sequence: np.ndarray, state: _State, moves: int, seed: int) -> np.ndarray:
    operation = shop.operation[sequence]
    plan = np.zeros(len(sequence), ENTRY)
    plan["order"] = shop.order[sequence]
    plan["option"] = sequence
    plan["first_option"] = shop.first_option[operation]
    plan["num_options"] = np.bincount(shop.operation)[operation]
    situation = Situation(
        options=options_table(shop),
        due=np.full(len(shop.orders), np.inf) if shop.due is None else shop.due.astype(float),
        weight=_relative_weights(shop),
        has_due_dates=shop.due is not None,
        running_until=0.0,  # all orders are in ``ready``
        **state._asdict(),
    )
    mean_time = situation.options["load"].sum() / len(shop.first_option)
    temperature = mean_time * first_temperature(situation, moves / len(plan))
    rng, final_moves = np.random.default_rng(seed), int(_FINAL_SHARE * moves)
    anneal(plan, situation, TIE_BREAKERS, moves - final_moves, temperature, rng)
    anneal(plan, situation, _FINAL_MARGINS, final_moves, _FINAL_HEAT * temperature, rng)
    return plan["option"].astype(np.int64)


def _relative_weights(shop: Shop) -> np.ndarray:
    """Return the weights (N,) over their median. A mean would let one heavy order hide all others."""
    if shop.weight is None or not shop.weight.any():
        return np.ones(len(shop.orders))
    return shop.weight / np.median(shop.weight[shop.weight > 0.0])
