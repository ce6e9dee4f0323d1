"""Tabu search for the makespan of a job shop, with a budget in moves so that results repeat.

A move swaps the first or last two operations of a block: a run of a critical path on one machine. This is the
neighbourhood of Nowicki and Smutnicki (1996). It cannot reach every schedule, so a few moves are random swaps
anywhere on the path.
"""

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from camac_dra.environment.scenarios.job_shop.disjunctive_graph import (
    NODE,
    Graph,
    Operations,
    build_graph,
    can_swap,
    estimate_swap,
    last_to_end,
    swap,
)
from camac_dra.utils.compilation import compiled, dense, inlined
from camac_dra.utils.time_limit import check_time_left

DEFAULT_MOVES = 300_000
MIN_TENURE, MAX_TENURE = 8, 14  # moves for which a swap may not be undone
RANDOM_MOVE_RATE = 0.005
MOVES_PER_ROUND = 20_000  # a round without improvement is followed by a restart from the best schedule
RELATIVE_TOLERANCE = 1e-10  # above the rounding error of a path of 100,000 operations
WORK_PER_CHUNK = 4_000_000  # operations visited between two checks of the time limit


class _Search(NamedTuple):
    """The state of a search, apart from its current schedule."""

    best_sequence: np.ndarray  # (J,)
    path: np.ndarray  # (J,) work space for a critical path
    tabu: np.ndarray  # (MAX_TENURE, 3) ring buffer of forbidden swaps: first, second, last forbidden move
    target: float  # a makespan up to this one is optimal
    tolerance: float  # times that differ by no more than this are equal


def tabu_search(shop: Operations, sequence: np.ndarray | None, moves: int, seed: int = 0) -> np.ndarray:
    """Return the best sequence (J,) found, whose last operation ends no later than that of the initial one.

    A sequence lists the operations in topological order, and each starts as soon as its order and its machine
    are free. The result depends only on the arguments, and not on the unit of time.

    Args:
        shop: the operations, and the release times of their orders and machines.
        sequence: (J,) a feasible initial sequence, or None to dispatch by most work remaining.
        moves: the budget. The search stops earlier if it reaches a lower bound.
        seed: the seed of all random choices.

    Raises:
        OutOfTimeError: the enclosing `time_limit` expired.
    """
    size = len(shop.time)
    if size <= 1:
        return np.arange(size)
    shop = Operations(dense(shop.order, np.int64), dense(shop.machine, np.int64), *map(dense, shop[2:]))
    bound = _lower_bound(shop)
    tolerance = RELATIVE_TOLERANCE * abs(bound)
    if sequence is None:
        sequence = _most_work_remaining(shop, tolerance)
    search = _Search(
        best_sequence=np.array(sequence, np.int64),
        path=np.zeros(size, NODE),
        tabu=np.zeros((MAX_TENURE, 3), np.int64),
        target=bound + tolerance,
        tolerance=tolerance,
    )
    _run_rounds(shop, search, moves, np.random.default_rng(seed))
    return search.best_sequence


def shift_left(shop: Operations, sequence: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Move each operation to the first idle gap that fits; return its position on its machine and its start.

    The result is an active schedule, in which no operation starts later than under ``sequence``.
    """
    order, machine, time, order_ready, machine_ready = shop
    tolerance = RELATIVE_TOLERANCE * time.max(initial=0.0)
    start, end = np.zeros((2, len(time)))
    order_ready = order_ready.astype(float)
    queues = dict.fromkeys(machine, np.empty(0, np.int64))  # each machine's operations so far
    for operation in sequence:
        queue, ready = queues[machine[operation]], order_ready[order[operation]]
        gaps = np.append(machine_ready[machine[operation]], end[queue])  # their beginnings; the last is open
        earliest = np.maximum(ready, gaps)
        fits = earliest[:-1] + time[operation] <= start[queue] + tolerance
        fits &= earliest[:-1] + tolerance < end[queue]  # overtaking within one instant could deadlock
        gap = np.append(fits, True).argmax()
        start[operation] = earliest[gap]
        end[operation] = order_ready[order[operation]] = earliest[gap] + time[operation]
        queues[machine[operation]] = np.insert(queue, gap, operation)
    position = np.empty(len(time), np.int64)
    for queue in queues.values():
        position[queue] = np.arange(len(queue))
    return position, start


def _chunks(start: int, stop: int, work_per_step: int) -> Iterator[tuple[int, int]]:
    """Split a range of steps into short ranges, and check the time limit before each."""
    size = max(WORK_PER_CHUNK // work_per_step, 1)
    for first in range(start, stop, size):
        check_time_left()
        yield first, min(first + size, stop)


def _work_remaining(shop: Operations) -> np.ndarray:
    """Return the time (J,) of each operation plus the rest of its route."""
    total = np.cumsum(shop.time)
    final = np.cumsum(np.bincount(shop.order)) - 1
    return total[final[shop.order]] - total + shop.time


def _lower_bound(shop: Operations) -> float:
    """Return the longest order or the largest sum of a machine's head, load and tail, whichever is larger."""
    remaining = _work_remaining(shop)
    order_end = shop.order_ready[shop.order] + np.bincount(shop.order, shop.time)[shop.order]
    head = np.maximum(order_end - remaining, shop.machine_ready[shop.machine])
    load = np.bincount(shop.machine, shop.time)
    least_head, least_tail = np.full((2, len(load)), np.inf)
    np.minimum.at(least_head, shop.machine, head)
    np.minimum.at(least_tail, shop.machine, remaining - shop.time)
    return float(max((head + remaining).max(), (least_head + load + least_tail)[shop.machine].max()))


def _most_work_remaining(shop: Operations, tolerance: float) -> np.ndarray:
    """Return the sequence (J,) of the non-delay schedule that prefers the order with the most work left."""
    shop = shop._replace(order_ready=shop.order_ready.copy(), machine_ready=shop.machine_ready.copy())
    pending = np.flatnonzero(np.diff(shop.order, prepend=-1))
    remaining = _work_remaining(shop)
    sequence = np.empty(len(shop.time), np.int64)
    for start, stop in _chunks(0, len(sequence), len(pending)):
        _dispatch(shop, pending, remaining, tolerance, sequence[start:stop])
    return sequence


@compiled
def _dispatch(
    shop: Operations, pending: np.ndarray, priority: np.ndarray, tolerance: float, sequence: np.ndarray
) -> None:
    """Fill ``sequence``, advancing the release times and each order's ``pending`` operation (-1 if none)."""
    for step in range(len(sequence)):
        winner, earliest, highest = 0, np.inf, 0.0
        for index, operation in enumerate(pending):
            if operation < 0:
                continue
            start = max(shop.order_ready[shop.order[operation]], shop.machine_ready[shop.machine[operation]])
            wins_tie = start <= earliest + tolerance and priority[operation] > highest + tolerance
            if start < earliest - tolerance or wins_tie:
                winner, earliest, highest = index, start, priority[operation]
        operation = sequence[step] = pending[winner]
        order, machine = shop.order[operation], shop.machine[operation]
        shop.order_ready[order] = shop.machine_ready[machine] = earliest + shop.time[operation]
        continues = operation + 1 < len(shop.order) and shop.order[operation + 1] == order
        pending[winner] = operation + 1 if continues else -1


def _run_rounds(shop: Operations, search: _Search, moves: int, rng: np.random.Generator) -> None:
    """Improve ``search.best_sequence`` until the moves are spent or the target is reached."""
    graph = build_graph(shop, search.best_sequence)
    best = graph.end[graph.final].max()
    for first in range(0, moves, MOVES_PER_ROUND):
        previous_best = best
        for start, stop in _chunks(first, min(first + MOVES_PER_ROUND, moves), len(shop.time)):
            best = _run_moves(graph, search, best, start, stop, rng)
            if best <= search.target:
                return
        if best == previous_best:
            graph = build_graph(shop, search.best_sequence)


@compiled
def _run_moves(
    graph: Graph, search: _Search, best: float, start: int, stop: int, rng: np.random.Generator
) -> float:
    """Make the moves numbered from ``start`` up to ``stop``, and return the new ``best`` makespan."""
    last = last_to_end(graph, search.tolerance)
    for move in range(start, stop):
        if best <= search.target:
            break
        path = search.path[_trace_path(graph, search, last, rng) :]
        index = _best_swap(graph, search, path, best, move)
        if index < 0 or rng.random() < RANDOM_MOVE_RATE:
            index = _random_swap(graph, search, path, rng)
        if index < 0:
            continue
        swap(graph, path[index], path[index + 1])
        _forbid(search.tabu, path[index + 1], path[index], move, rng)
        last = last_to_end(graph, search.tolerance)
        if graph.end[last] < best - search.tolerance:
            best = graph.end[last]
            for position, operation in enumerate(graph.sequence):  # a slice assignment compiles slowly
                search.best_sequence[position] = operation
    return best


@inlined
def _trace_path(graph: Graph, search: _Search, node: int, rng: np.random.Generator) -> int:
    """Write a random longest path to ``node`` into the end of ``search.path``, and return its first index."""
    index = len(search.path)
    while node < len(graph.time):
        index -= 1
        search.path[index] = node
        in_order, on_machine = graph.order_previous[node], graph.machine_previous[node]
        wait = graph.end[on_machine] - graph.end[in_order]
        follows_machine = rng.random() < 0.5 if abs(wait) <= search.tolerance else wait > 0.0
        node = on_machine if follows_machine else in_order
    return index


@inlined
def _best_swap(graph: Graph, search: _Search, path: np.ndarray, best: float, move: int) -> int:
    """Return the index in ``path`` of the best swap that is not tabu or may beat ``best``, or -1 if none."""
    chosen, least = -1, np.inf
    for index in range(len(path) - 1):
        first, second = path[index], path[index + 1]
        if _borders_block(graph, path, index, search.tolerance) and can_swap(
            graph, first, second, search.tolerance
        ):
            estimate = estimate_swap(graph, first, second)
            if estimate >= least - search.tolerance:
                continue
            if estimate < best - search.tolerance or not _is_tabu(search.tabu, first, second, move):
                chosen, least = index, estimate
    return chosen


@inlined
def _borders_block(graph: Graph, path: np.ndarray, index: int, tolerance: float) -> bool:
    """Return whether the pair at ``index`` follows or precedes an arc of an order, such as its release."""
    first, second = path[index], path[index + 1]
    if index + 2 < len(path) and path[index + 2] == graph.order_next[second]:
        return True
    if index > 0:
        return path[index - 1] == graph.order_previous[first]
    return graph.end[graph.order_previous[first]] > graph.end[graph.machine_previous[first]] + tolerance


@inlined
def _random_swap(graph: Graph, search: _Search, path: np.ndarray, rng: np.random.Generator) -> int:
    """Return the index in ``path`` of a feasible swap, drawn by reservoir sampling, or -1 if none."""
    chosen, count = -1, 0
    for index in range(len(path) - 1):
        if can_swap(graph, path[index], path[index + 1], search.tolerance):
            count += 1
            if rng.random() * count < 1.0:
                chosen = index
    return chosen


@inlined
def _forbid(tabu: np.ndarray, first: int, second: int, move: int, rng: np.random.Generator) -> None:
    tenure = MIN_TENURE + int(rng.random() * (MAX_TENURE - MIN_TENURE + 1))
    row = move % len(tabu)
    tabu[row, 0], tabu[row, 1], tabu[row, 2] = first, second, move + tenure


@inlined
def _is_tabu(tabu: np.ndarray, first: int, second: int, move: int) -> bool:
    for row in range(len(tabu)):
        if tabu[row, 0] == first and tabu[row, 1] == second and move <= tabu[row, 2]:
            return True
    return False
