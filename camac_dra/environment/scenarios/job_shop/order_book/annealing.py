"""Simulated annealing over the open operations of an order book.

A *plan* lists the operations, each with one of its options, and every operation starts as early as that
sequence allows. Times are planned ones, counted from now.

Axes: N open orders, M machines, O options, P open operations.
"""

import math
from typing import Any, NamedTuple

import numpy as np

from camac_dra.environment.scenarios.job_shop.events import setup_after
from camac_dra.utils.compilation import compiled, inlined

ENTRY = np.dtype(
    [
        ("order", np.uint32),  # an index into the `Situation`
        ("option", np.uint32),
        ("first_option", np.uint32),  # of its operation
        ("num_options", np.uint32),
        ("start", np.float64),
    ]
)
_COOLING = 0.03  # the last temperature, as a share of the first
_TARDINESS_TEMPERATURE = 0.6  # in mean operation times
_MAKESPAN_TEMPERATURE = 0.08
_FULL_HEAT_MOVES = 50  # per operation of the plan; fewer could not undo the disorder of the full temperature
_REASSIGN = 0.6  # the probabilities of a move's parts
_EXPEDITE = 0.1
_TRADE = 0.3
_JOIN_FAMILY = 0.2
_TAKE_FAMILY = 0.3
_KEEP_SEQUENCES = 0.7
_MAX_JUMP = 50  # operations of one machine


class Situation(NamedTuple):
    """The state from which a plan starts."""

    options: Any  # (O,) the floor's
    ready: np.ndarray  # (N,)
    due: np.ndarray  # (N,)
    weight: np.ndarray  # (N,) typically 1
    free: np.ndarray  # (M,)
    family: np.ndarray  # (M,)
    has_due_dates: bool
    running_until: float  # the latest end of the operations that have begun


class Margins(NamedTuple):
    """Additions to the objective, which leave room for unknown orders and delays."""

    flow_time: float  # the cost of each order's time in the shop
    machine_time: float  # the cost of each machine's time until it is done
    stretch: float  # the factor on an order's remaining time, when it is compared with its due date


TIE_BREAKERS = Margins(flow_time=0.01, machine_time=0.02, stretch=1.0)  # if nothing unforeseen can happen


class _Scratch(NamedTuple):
    ready: np.ndarray  # (N,)
    free: np.ndarray  # (M,)
    family: np.ndarray  # (M,)
    moves_order: np.ndarray  # (N,) whether a jump takes an order's further operations along
    moves_machine: np.ndarray  # (M,) the same for a machine's
    entries: Any  # (P,)


def first_temperature(situation: Situation, moves_per_operation: float) -> float:
    """Return the temperature at which a search with this budget should begin, in mean operation times."""
    full = _TARDINESS_TEMPERATURE if situation.has_due_dates else _MAKESPAN_TEMPERATURE
    return full * min(moves_per_operation / _FULL_HEAT_MOVES, 1.0)


@compiled
def anneal(
    best: Any,
    situation: Situation,
    margins: Margins,
    moves: int,
    temperature: float,
    rng: np.random.Generator,
) -> float:
    """Improve the plan ``best`` (P,) in place, and return its cost. ``temperature`` is the first one."""
    ready, free = situation.ready.copy(), situation.free.copy()
    marks = np.zeros(len(ready), np.bool_), np.zeros(len(free), np.bool_)
    scratch = _Scratch(ready, free, situation.family.copy(), marks[0], marks[1], best.copy())
    lowest = current = _cost(best, situation, margins, scratch)
    _sort_by_start(best, scratch.entries)
    plan, trial = best.copy(), best.copy()
    cooling = _COOLING ** (1.0 / max(moves, 1))
    for _ in range(moves):
        temperature *= cooling
        _copy(plan, trial)
        if not _move(trial, situation.options, scratch, rng):
            continue
        cost = _cost(trial, situation, margins, scratch)
        if cost <= current - temperature * math.log1p(-rng.random()):
            _sort_by_start(trial, scratch.entries)
            plan, trial, current = trial, plan, cost
            if cost < lowest:
                lowest = cost
                _copy(plan, best)
    return lowest


@inlined
def _cost(plan: Any, situation: Situation, margins: Margins, scratch: _Scratch) -> float:
    """Set the plan's start times, and return its objective with the ``margins``."""
    ready, free, family = scratch.ready, scratch.free, scratch.family
    _copy(situation.ready, ready)
    _copy(situation.free, free)
    _copy(situation.family, family)
    for entry in plan:
        option = situation.options[entry.option]
        entry.start = max(ready[entry.order], free[option.machine])
        duration = setup_after(option, family[option.machine]) + option.time
        ready[entry.order] = free[option.machine] = entry.start + duration
        family[option.machine] = option.family
    tardiness = extra = 0.0
    makespan = situation.running_until
    for order, end in enumerate(ready):
        tardiness += situation.weight[order] * max(margins.stretch * end - situation.due[order], 0.0)
        makespan = max(makespan, end)
        extra += margins.flow_time * end
    for end in free:
        extra += margins.machine_time * end
    return extra + (tardiness if situation.has_due_dates else makespan)


@inlined
def _move(plan: Any, options: Any, scratch: _Scratch, rng: np.random.Generator) -> bool:
    """Give a random operation another machine or position. Return False if the plan is unchanged."""
    source = _draw(rng, len(plan))
    entry = plan[source]
    old_machine = options[entry.option].machine
    if entry.num_options > 1 and rng.random() < _REASSIGN:
        entry.option = entry.first_option + _draw(rng, entry.num_options)
    if rng.random() < _EXPEDITE:
        _expedite(plan, options, entry.order, plan[_draw(rng, len(plan))].start)
        _sort_by_start(plan, scratch.entries)
        return True
    is_reassigned = options[entry.option].machine != old_machine
    target = _draw_target(plan, options, source, is_reassigned, rng)
    if target == source:
        return is_reassigned
    if is_reassigned and rng.random() < _TRADE:
        _assign_if_able(plan[target], options, old_machine)
    _jump(plan, options, source, target, scratch, rng)
    return True


@inlined
def _expedite(plan: Any, options: Any, order: int, start: float) -> None:
    """Give an order the start times of running without a wait, from just before ``start``."""
    start = np.nextafter(start, -np.inf)
    for entry in plan:
        if entry.order == order:
            entry.start = start
            start += options[entry.option].setup + options[entry.option].time


@inlined
def _draw_target(plan: Any, options: Any, source: int, may_stay: bool, rng: np.random.Generator) -> int:
    """Return the position of another operation on the same machine; near ones are likelier."""
    own = options[plan[source].option]
    jumps = max(int(1.0 / (rng.random() + 1.0 / _MAX_JUMP)), 1) + _draw(rng, 2) - may_stay
    joins_family = own.setup > 0.0 and rng.random() < _JOIN_FAMILY
    target = source
    for index in range(source + 1, len(plan), 1) if rng.random() < 0.5 else range(source - 1, -1, -1):
        if not jumps:
            break
        other = options[plan[index].option]
        if other.machine == own.machine and (other.family == own.family or not joins_family):
            target = index
            jumps -= 1
    return target


@inlined
def _assign_if_able(entry: Any, options: Any, machine: int) -> None:
    for index in range(entry.first_option, entry.first_option + entry.num_options):
        if options[index].machine == machine:
            entry.option = index


@inlined
def _jump(
    plan: Any, options: Any, source: int, target: int, scratch: _Scratch, rng: np.random.Generator
) -> None:
    """Move an operation past ``target``, with those of its order in between, so that routes stay intact.

    It may also take its family along, and whatever keeps the other machines' sequences.
    """
    own = options[plan[source].option]
    takes_family = own.setup > 0.0 and rng.random() < _TAKE_FAMILY
    keeps_sequences = rng.random() < _KEEP_SEQUENCES
    scratch.moves_order[:] = False
    scratch.moves_machine[:] = False
    scratch.moves_order[plan[source].order] = True
    direction = 1 if target > source else -1
    num_moved, vacancy = 0, source
    for index in range(source, target + direction, direction):
        entry = plan[index]
        option = options[entry.option]
        is_relative = takes_family and option.machine == own.machine and option.family == own.family
        if is_relative or scratch.moves_order[entry.order] or scratch.moves_machine[option.machine]:
            scratch.moves_order[entry.order] = True
            scratch.moves_machine[option.machine] = keeps_sequences and option.machine != own.machine
            scratch.entries[num_moved] = entry
            num_moved += 1
        else:
            plan[vacancy] = entry
            vacancy += direction
    for index in range(num_moved):
        plan[vacancy + direction * index] = scratch.entries[index]


@inlined
def _sort_by_start(plan: Any, spare: Any) -> None:
    """Sort by insertion, which is stable, and fast on a plan that is nearly sorted."""
    for index in range(1, len(plan)):
        if plan[index - 1].start > plan[index].start:
            spare[0] = plan[index]
            while index and plan[index - 1].start > spare[0].start:
                plan[index] = plan[index - 1]
                index -= 1
            plan[index] = spare[0]


@inlined
def _copy(source: Any, target: Any) -> None:
    for index in range(len(source)):
        target[index] = source[index]


@inlined
def _draw(rng: np.random.Generator, count: int) -> int:
    """Return an integer below ``count``, without the array that ``rng.integers`` allocates."""
    return int(rng.random() * count)
