"""A job shop schedule as a disjunctive graph, in which neighbours on a machine can be swapped cheaply."""

from typing import NamedTuple

import numpy as np

from camac_dra.utils.compilation import compiled, inlined

NODE = np.uint32  # unsigned, which spares Numba a test for negative indices in every look-up


class Operations(NamedTuple):
    """The J operations to schedule, sorted by order and then by position in the route."""

    order: np.ndarray  # (J,)
    machine: np.ndarray  # (J,) an order may revisit a machine
    time: np.ndarray  # (J,) processing times, which may be 0
    order_ready: np.ndarray  # (N,) release times
    machine_ready: np.ndarray  # (M,) release times


class Graph(NamedTuple):
    """An acyclic graph of V = J + N + M nodes: the operations, then a sentinel for each order and machine.

    A sentinel is linked before its first operation and after its last. It ends at the release time.
    """

    time: np.ndarray  # (J,)
    sequence: np.ndarray  # (J,) the operations in topological order
    position: np.ndarray  # (V,) index in `sequence`
    order_previous: np.ndarray  # (V,)
    order_next: np.ndarray  # (V,)
    machine_previous: np.ndarray  # (V,)
    machine_next: np.ndarray  # (V,)
    final: np.ndarray  # the last operation of each order that has one
    end: np.ndarray  # (V,) earliest end
    tail: np.ndarray  # (V,) longest path from an operation's start to the end of the schedule
    delayed: np.ndarray  # (J,) work space of `swap`
    is_delayed: np.ndarray  # (V,) work space of `swap`


def build_graph(shop: Operations, sequence: np.ndarray) -> Graph:
    """Return the graph in which every machine takes its operations in the order of ``sequence`` (J,)."""
    J, N = len(shop.time), len(shop.order_ready)
    V = J + N + len(shop.machine_ready)
    order_previous, order_next = _link(sequence, J + shop.order, V)
    machine_previous, machine_next = _link(sequence, J + N + shop.machine, V)
    graph = Graph(
        time=shop.time,
        sequence=sequence.astype(NODE),
        position=np.zeros(V, np.int64),
        order_previous=order_previous,
        order_next=order_next,
        machine_previous=machine_previous,
        machine_next=machine_next,
        final=np.flatnonzero(order_next[:J] >= J).astype(NODE),
        end=np.concatenate([np.zeros(J), shop.order_ready, shop.machine_ready]),
        tail=np.zeros(V),
        delayed=np.zeros(J, NODE),
        is_delayed=np.zeros(V, bool),
    )
    _update_paths(graph, 0, J - 1)
    return graph


def _link(sequence: np.ndarray, sentinel: np.ndarray, nodes: int) -> tuple[np.ndarray, np.ndarray]:
    """Return each node's predecessor and successor, in one circular list per sentinel."""
    previous, following = np.arange(nodes, dtype=NODE), np.arange(nodes, dtype=NODE)
    _append_all(sequence, sentinel, previous, following)
    return previous, following


@compiled
def _append_all(
    sequence: np.ndarray, sentinel: np.ndarray, previous: np.ndarray, following: np.ndarray
) -> None:
    for operation in sequence:
        last = previous[sentinel[operation]]
        previous[operation], following[operation] = last, sentinel[operation]
        following[last] = previous[sentinel[operation]] = operation


@inlined
def _update_paths(graph: Graph, low: int, high: int) -> None:
    """Update positions, ends and tails after a change to the sequence from ``low`` to ``high``, inclusive."""
    end, tail = graph.end, graph.tail
    for index in range(low, high + 1):
        graph.position[graph.sequence[index]] = index
    for index in range(low, len(graph.sequence)):
        node = graph.sequence[NODE(index)]
        end[node] = graph.time[node] + max(end[graph.order_previous[node]], end[graph.machine_previous[node]])
    for index in range(high, -1, -1):
        node = graph.sequence[NODE(index)]
        tail[node] = graph.time[node] + max(tail[graph.order_next[node]], tail[graph.machine_next[node]])


@inlined
def last_to_end(graph: Graph, tolerance: float) -> int:
    """Return an operation that ends at the makespan."""
    last = graph.final[0]
    for operation in graph.final:
        if graph.end[operation] > graph.end[last] + tolerance:
            last = operation
    return last


@inlined
def can_swap(graph: Graph, first: int, second: int, tolerance: float) -> bool:
    """Return whether two neighbours on a critical path can be swapped without the risk of a cycle."""
    successor, predecessor = graph.order_next[first], graph.order_previous[second]
    if successor == second:
        return False
    # Operations with a time of 0 may form a second path between the two, from successor to predecessor.
    return (
        graph.end[successor] > graph.end[predecessor] + tolerance
        or max(successor, predecessor) >= len(graph.time)
        or graph.position[successor] > graph.position[predecessor]
    )


@inlined
def estimate_swap(graph: Graph, first: int, second: int) -> float:
    """Return the longest path through either operation after their swap: a lower bound on the makespan."""
    end, tail = graph.end, graph.tail
    second_start = max(end[graph.order_previous[second]], end[graph.machine_previous[first]])
    first_tail = graph.time[first] + max(tail[graph.order_next[first]], tail[graph.machine_next[second]])
    second_tail = graph.time[second] + max(tail[graph.order_next[second]], first_tail)
    return max(second_start + second_tail, end[graph.order_previous[first]] + first_tail)


@inlined
def swap(graph: Graph, first: int, second: int) -> None:
    """Swap two neighbours on a machine, for which `can_swap` must hold."""
    before, after = graph.machine_previous[first], graph.machine_next[second]
    graph.machine_next[before], graph.machine_previous[second] = second, before
    graph.machine_next[second], graph.machine_previous[first] = first, second
    graph.machine_next[first], graph.machine_previous[after] = after, first
    low, high = graph.position[first], graph.position[second]
    _repair_sequence(graph, low, high)
    _update_paths(graph, low, high)


@inlined
def _repair_sequence(graph: Graph, low: int, high: int) -> None:
    """Move the operation at ``low``, and its descendants up to ``high``, behind the operation at ``high``."""
    is_delayed, count = graph.is_delayed, 0
    for index in range(low, high + 1):
        node = graph.sequence[index]
        if index == low or is_delayed[graph.order_previous[node]] or is_delayed[graph.machine_previous[node]]:
            is_delayed[node] = True
            graph.delayed[count] = node
            count += 1
        else:
            graph.sequence[index - count] = node
    for index in range(count):
        node = graph.delayed[index]
        graph.sequence[high + 1 - count + index] = node
        is_delayed[node] = False
