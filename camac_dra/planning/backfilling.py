"""First come, first served with EASY backfilling in one pool (Lifka 1995).

A job holds all its units from its start to its end. If the oldest waiting job, the head, does not fit, it
gets a reservation: the first time at which it would fit if all running jobs ran to their limits. Younger jobs
may start before it, oldest first, if they reach their limits by then or use only units that it leaves spare.

Neither the waiting nor the running jobs are scanned at each event, since both may number 100,000:

- Jobs of one size and limit, a *shape*, start in order of submission. The *queue* is a k-d tree of shapes,
  in which each node knows the oldest job, the smallest size and the shortest limit that wait below it.
- The *profile* lists the units that come back at each time if running jobs reach their limits. Its two
  heaps meet at the reservation, so a new reservation moves only the entries between it and the last one.

Times count in whole microseconds and sizes in whole *grains*, so that rounding errors cannot accumulate.

Axes: J jobs, S shapes.
"""

from __future__ import annotations

import math
from functools import cached_property

import numpy as np

from camac_dra.planning.compilation import compiled

_MICROSECONDS = 1e6  # in a second
_GRAIN_BITS = 52  # a pool has about 2 ** 52 grains
_TOLERANCE = 1e-12  # share of a pool: ten jobs of 0.1 fit into 1.0, although 0.1 is rounded up in binary
_NONE = 2**62  # the job and the size of a node below which no job waits

_QUEUE_NODE = np.dtype([("oldest", np.int64), ("size", np.int64), ("limit", np.float64)])
_HEAP_ENTRY = np.dtype([("key", np.float64), ("value", np.int64)])

# The profile is built anew after this many changes: that clears out ended jobs, and saves all updates while
# no job waits.
_CHANGES_PER_JOB = 4
_MIN_CHANGES = 32


class Scheduler:
    """Schedules the same jobs in pools of any capacity.

    All arguments are (J,), in order of submission. Times are in seconds, and no runtime exceeds its limit.
    """

    def __init__(self, submit: np.ndarray, runtime: np.ndarray, limit: np.ndarray, size: np.ndarray) -> None:
        self._submit = np.rint(_MICROSECONDS * submit)
        self._runtime = np.maximum(np.rint(_MICROSECONDS * runtime), 1.0)
        self._limit = np.maximum(np.rint(_MICROSECONDS * limit), 1.0)
        self._size = np.asarray(size, float)

    @cached_property
    def peak(self) -> float:
        """Most units that are held at once if no job waits."""
        ends = self._submit + self._runtime
        order = np.argsort(np.concatenate([ends, self._submit]), kind="stable")  # at equal times, ends first
        held = np.cumsum(np.concatenate([-self._size, self._size])[order])
        if not len(held):
            return 0.0
        busiest = self._submit[order[held.argmax()] - len(ends)]
        total = math.fsum(self._size[(self._submit <= busiest) & (busiest < ends)])
        return float(f"{total:.15g}")  # 0.1 + 0.2 is 0.3

    def waits(self, capacity: float) -> np.ndarray:
        """Return each job's wait in seconds (J,); infinite for a job that is larger than the pool."""
        if capacity >= self.peak:
            return np.zeros(len(self._size))
        if not capacity > 0.0:
            return np.full(len(self._size), np.inf)
        grain = 2.0 ** (math.frexp(capacity)[1] - _GRAIN_BITS)
        pool = int(capacity * (1.0 + _TOLERANCE) / grain)
        size = np.clip(self._size / grain, 1.0, pool + 1.0).astype(np.int64)
        leaf, successor = self._shapes
        queue = np.empty(2 ** int(leaf[0]).bit_length(), _QUEUE_NODE)
        queue[:] = (_NONE, _NONE, np.inf)
        heaps = np.empty((3, (1 + _CHANGES_PER_JOB) * len(size) + _MIN_CHANGES + 2), _HEAP_ENTRY)
        heaps[:, 0] = (0.0, 0)
        start = np.full(len(size), np.inf)
        path = np.empty(64, np.int64)
        _schedule(
            self._submit, self._runtime, self._limit, size, leaf, successor, pool, queue, *heaps, path, start
        )
        return (start - self._submit) / _MICROSECONDS

    @cached_property
    def _shapes(self) -> tuple[np.ndarray, np.ndarray]:
        """Each job's leaf in the queue (J,), and the next job of its shape (J,)."""
        order = np.lexsort((self._limit, self._size))
        size = self._size[order]
        limit = self._limit[order]
        is_first = np.append(True, (size[1:] != size[:-1]) | (limit[1:] != limit[:-1]))
        successor = np.full(len(order), _NONE)
        successor[order[:-1]] = np.where(is_first[1:], _NONE, order[1:])
        leaf = np.empty(len(order), np.int64)
        leaf[order] = _leaves(size[is_first], limit[is_first])[np.cumsum(is_first) - 1]
        return leaf, successor


def _leaves(size: np.ndarray, limit: np.ndarray) -> np.ndarray:
    """Return each shape's node (S,) in a tree that splits by size and by limit in turn.

    The root is node 1, and the children of node n are 2 n and 2 n + 1.
    """
    depth = (len(size) - 1).bit_length()
    positions = np.arange(len(size))
    order = positions
    for level in range(depth):
        key = limit if level % 2 else size
        order = order[np.lexsort((key[order], positions >> (depth - level)))]
    return 2**depth + np.argsort(order)


@compiled
def _schedule(  # noqa: C901
    submit: np.ndarray,
    runtime: np.ndarray,
    limit: np.ndarray,
    size: np.ndarray,
    leaf: np.ndarray,
    successor: np.ndarray,
    pool: int,
    queue: np.ndarray,
    running: np.ndarray,
    before: np.ndarray,
    after: np.ndarray,
    path: np.ndarray,
    start: np.ndarray,
) -> None:
    """Fill in ``start`` (J,). Each turn of the loop ends, admits or starts one job, or advances the clock.

    ``running`` is a heap of jobs by their true ends; ``before`` and ``after`` are the profile.
    """
    now = 0.0
    free = pool
    arrived = 0
    reservation = -np.inf
    released = 0  # grains that come back by the reservation
    changes_left = -1  # negative: the profile is out of date
    while True:
        head = queue[1]["oldest"]
        next_end = running[1]["key"] if running[0]["value"] else np.inf
        next_submit = submit[arrived] if arrived < len(submit) else np.inf
        job = _NONE
        if next_end <= now:
            job = running[1]["value"]
            _pop(running)
        elif head != _NONE and size[head] <= free:
            job = head
        elif next_submit <= now:
            if head == _NONE and size[arrived] <= free:
                job = arrived
            elif size[arrived] <= pool and queue[leaf[arrived]]["oldest"] == _NONE:
                _set_leaf(queue, leaf[arrived], arrived, size[arrived], limit[arrived])
            arrived += 1
        else:
            if queue[1]["size"] <= free:
                if changes_left < 0:
                    _reset_profile(before, after, running, start, limit, size)
                    released = 0
                    changes_left = _CHANGES_PER_JOB * running[0]["value"] + _MIN_CHANGES
                released = _reserve(before, after, released, size[head] - free)
                reservation = -before[1]["key"]
                job = _backfill(
                    queue, path, size, limit, free, free + released - size[head], reservation - now
                )
            if job == _NONE:
                if head == _NONE and arrived == len(submit):
                    return
                now = min(next_end, next_submit)
        if job == _NONE:
            continue

        taken = -size[job]
        if start[job] == np.inf:
            taken = size[job]
            start[job] = now
            _push(running, now + runtime[job], job)
            if head != _NONE:
                following = successor[job] if successor[job] < arrived else _NONE
                _set_leaf(queue, leaf[job], following, size[job], limit[job])
        free -= taken
        changes_left -= 1
        if changes_left >= 0:
            # An entry cannot be removed from a heap, so a job that ends adds one that cancels its first.
            latest_end = start[job] + limit[job]
            if latest_end <= reservation:
                released += taken
                _push(before, -latest_end, taken)
            else:
                _push(after, latest_end, taken)


@compiled
def _set_leaf(queue: np.ndarray, node: int, job: int, size: int, limit: float) -> None:
    """Make ``job`` the oldest waiting job of a shape, and update the nodes above its leaf."""
    if job == _NONE:
        size = _NONE
        limit = np.inf
    while node:
        entry = queue[node]
        if entry["oldest"] == job and entry["size"] == size and entry["limit"] == limit:
            break
        entry["oldest"] = job
        entry["size"] = size
        entry["limit"] = limit
        sibling = queue[node ^ 1]
        job = min(job, sibling["oldest"])
        size = min(size, sibling["size"])
        limit = min(limit, sibling["limit"])
        node //= 2


@compiled
def _backfill(
    queue: np.ndarray,
    path: np.ndarray,
    size: np.ndarray,
    limit: np.ndarray,
    free: int,
    spare: int,
    window: float,
) -> int:
    """Return the oldest job that fits, and either ends within ``window`` or needs only ``spare`` grains."""
    found = _NONE
    path[0] = 1  # a stack of the nodes that are still to be searched
    depth = 1
    while depth:
        depth -= 1
        node = path[depth]
        entry = queue[node]
        job = entry["oldest"]
        if job >= found or entry["size"] > free or (entry["size"] > spare and entry["limit"] > window):
            continue
        if size[job] <= free and (size[job] <= spare or limit[job] <= window):
            found = job
            continue
        older = 2 * node + (queue[2 * node]["oldest"] != job)
        path[depth] = older ^ 1
        path[depth + 1] = older
        depth += 2
    return found


@compiled
def _reset_profile(
    before: np.ndarray,
    after: np.ndarray,
    running: np.ndarray,
    start: np.ndarray,
    limit: np.ndarray,
    size: np.ndarray,
) -> None:
    """Put all running jobs after the reservation."""
    before[0]["value"] = 0
    after[0]["value"] = 0
    for index in range(1, running[0]["value"] + 1):
        job = running[index]["value"]
        _push(after, start[job] + limit[job], size[job])


@compiled
def _reserve(before: np.ndarray, after: np.ndarray, released: int, missing: int) -> int:
    """Move the reservation to the first time by which ``missing`` grains come back; return how many do.

    The keys of ``before`` are negated times, so the reservation is on its top.
    """
    while released < missing:
        time = after[1]["key"]
        grains = _pop_equal(after)
        released += grains
        if grains:
            _push(before, -time, grains)
    while True:
        time = -before[1]["key"]
        grains = _pop_equal(before)
        if released - grains < missing:
            _push(before, -time, grains)
            return released
        released -= grains
        if grains:
            _push(after, time, grains)


@compiled
def _push(heap: np.ndarray, key: float, value: int) -> None:
    """Add an entry to a min-heap. Entry 0 holds the heap's length as its value, and entry 1 is the top."""
    index = heap[0]["value"] + 1
    heap[0]["value"] = index
    while index > 1 and heap[index // 2]["key"] > key:
        heap[index] = heap[index // 2]
        index //= 2
    heap[index]["key"] = key
    heap[index]["value"] = value


@compiled
def _pop(heap: np.ndarray) -> None:
    """Remove the top of a heap."""
    last = heap[0]["value"]
    heap[0]["value"] = last - 1
    index = 1
    while 2 * index < last:
        child = 2 * index + (heap[2 * index + 1]["key"] < heap[2 * index]["key"])
        if heap[child]["key"] >= heap[last]["key"]:
            break
        heap[index] = heap[child]
        index = child
    heap[index] = heap[last]


@compiled
def _pop_equal(heap: np.ndarray) -> int:
    """Remove all entries that have the top's key, and return the sum of their values."""
    key = heap[1]["key"]
    total = 0
    while heap[0]["value"] and heap[1]["key"] == key:
        total += heap[1]["value"]
        _pop(heap)
    return total
