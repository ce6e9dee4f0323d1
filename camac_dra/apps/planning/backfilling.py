"""First-come, first-served scheduling with EASY backfilling in one pool of capacity (Lifka 1995).

Each job has a time limit and a size. The size is the capacity that the job occupies while it runs.

The oldest waiting job is called the head. If the head does not fit into the free capacity, a start time is
reserved for it. This *reservation* is the earliest time at which the head would fit if all running jobs ran
until their time limits.

Younger jobs may start before the head, oldest first, if they cannot delay it. Such a job must either reach
its time limit by the reservation, or use only capacity that the head will not need.

There may be 100,000 waiting or running jobs, so two data structures avoid scanning the jobs at each event:

- The *queue* is a k-d tree of the waiting jobs' *shapes*, which are pairs of size and time limit. Jobs of the
  same shape start in order of submission. Each node stores the oldest job, the smallest size and the shortest
  time limit among the waiting jobs in its subtree.
- The *profile* lists how much capacity is released at each future time if the running jobs run until their
  time limits. It is stored in two heaps: one for the times up to the reservation, and one for later times.
  When the reservation changes, only the entries between its old and new times move to the other heap.

Times are whole microseconds, and sizes are whole multiples of a small unit called a *grain*. Rounding errors
therefore cannot accumulate.

Axes: J jobs, S shapes.
"""

import math
from functools import cached_property
from typing import cast

import numpy as np

from camac_dra.utils.compilation import compiled

_MICROSECONDS = 1e6  # in a second
_GRAIN_BITS = 52  # a pool has about 2 ** 52 grains
_TOLERANCE = 1e-12  # share of a pool: ten jobs of 0.1 fit into 1.0, although 0.1 is rounded up in binary

# Sentinel job and size of an empty subtree. A Python literal would make Numba compile twice.
_NONE = cast(int, np.int64(2**62))

_JOB = np.dtype(
    [
        ("index", np.int64),  # in the caller's list
        ("submit", np.float64),
        ("runtime", np.float64),
        ("limit", np.float64),
        ("start", np.float64),
        ("size", np.int64),
        ("leaf", np.int64),  # the node of its shape in the queue
        ("successor", np.int64),  # the next waiting job of its shape
    ]
)
_STATE = np.dtype(
    [
        ("now", np.float64),
        ("arrived", np.int64),  # jobs
        ("pool", np.int64),
        ("free", np.int64),
        ("reservation", np.float64),
        ("released", np.int64),  # grains released by the time of the reservation
        ("changes_left", np.int64),  # 0: the profile is out of date
    ]
)
_QUEUE_NODE = np.dtype(
    [("oldest", np.int64), ("newest", np.int64), ("size", np.int64), ("limit", np.float64)]
)
_START = np.dtype([("index", np.int64), ("wait", np.float64)])
_HEAP_ENTRY = np.dtype([("key", np.float64), ("value", np.int64)])

# The profile is rebuilt after this many changes, which drops finished jobs and avoids all updates while
# no job waits.
_CHANGES_PER_JOB = 4
_MIN_CHANGES = 32


class EasyScheduler:
    """Simulates EASY backfilling for a fixed list of jobs, at any given pool capacity.

    Each constructor argument has one entry per job (J,), in order of submission. Times are in seconds. A
    job's runtime must not exceed its time limit.
    """

    def __init__(self, submit: np.ndarray, runtime: np.ndarray, limit: np.ndarray, size: np.ndarray) -> None:
        self._submit = np.rint(_MICROSECONDS * submit)
        self._runtime = np.maximum(np.rint(_MICROSECONDS * runtime), 1.0)
        self._limit = np.maximum(np.rint(_MICROSECONDS * limit), 1.0)
        self._size = np.asarray(size, float)

    @cached_property
    def peak(self) -> float:
        """Peak concurrent usage if no job waits."""
        ends = self._submit + self._runtime
        order = np.argsort(np.concatenate([ends, self._submit]), kind="stable")  # at equal times, ends first
        usage = np.cumsum(np.concatenate([-self._size, self._size])[order])
        if not len(usage):
            return 0.0
        busiest = self._submit[order[usage.argmax()] - len(ends)]
        total = math.fsum(self._size[(self._submit <= busiest) & (busiest < ends)])
        return float(f"{total:.15g}")  # 0.1 + 0.2 is 0.3

    def waits(self, capacity: float) -> np.ndarray:
        """Return each job's wait in seconds (J,); infinite for a job that is larger than the pool."""
        if capacity >= self.peak:
            return np.zeros(len(self._size))
        waits = np.full(len(self._size), np.inf)
        if capacity > 0.0:
            started, seconds = self.pool(capacity).run(np.arange(len(waits)), self._submit / _MICROSECONDS)
            waits[started] = seconds
        return waits

    def pool(self, capacity: float) -> EasyPool:
        """Return an empty pool with a positive, finite capacity, to which the jobs can be submitted."""
        return EasyPool(self._records, self._size, capacity)

    @cached_property
    def _records(self) -> np.ndarray:
        """One record per job (J,), without the size, whose unit depends on the pool."""
        order = np.lexsort((self._limit, self._size))
        size = self._size[order]
        limit = self._limit[order]
        is_first = np.append(True, (size[1:] != size[:-1]) | (limit[1:] != limit[:-1]))
        jobs = np.zeros(len(order), _JOB)
        jobs["index"] = np.arange(len(jobs))
        jobs["runtime"] = self._runtime
        jobs["limit"] = self._limit
        jobs["start"] = np.inf
        jobs["leaf"][order] = _leaf_indices(size[is_first], limit[is_first])[np.cumsum(is_first) - 1]
        jobs["successor"] = _NONE
        return jobs


class EasyPool:
    """A running simulation, in which the caller decides when each job joins the queue."""

    def __init__(self, records: np.ndarray, size: np.ndarray, capacity: float) -> None:
        grain = 2.0 ** (math.frexp(capacity)[1] - _GRAIN_BITS)
        grains = int(capacity * (1.0 + _TOLERANCE) / grain)
        self._records = records
        self._sizes = np.clip(size / grain, 1.0, grains + 1.0)
        self._jobs = np.empty_like(records)  # in order of submission
        self._started = np.empty(len(records), _START)
        self._count = 0
        self._state = np.zeros(1, _STATE)[0]
        self._state["now"] = -np.inf
        self._state["pool"] = self._state["free"] = grains
        empty = np.array((_NONE, _NONE, _NONE, np.inf), _QUEUE_NODE)
        self._queue = np.full(2 ** int(records["leaf"][0]).bit_length(), empty)
        heaps = np.empty((3, (1 + _CHANGES_PER_JOB) * len(records) + _MIN_CHANGES + 2), _HEAP_ENTRY)
        heaps[:, 0] = (0.0, 0)
        self._heaps = tuple(heaps)

    def run(
        self, jobs: np.ndarray, times: np.ndarray, until: float = math.inf
    ) -> tuple[np.ndarray, np.ndarray]:
        """Submit jobs, by index, at rising ``times``, and simulate all events before ``until``.

        Returns the jobs that started meanwhile, and their seconds in the queue.
        """
        first = self._count
        self._count += len(jobs)
        submitted = self._records.take(jobs, out=self._jobs[first : self._count], mode="clip")
        submitted["submit"] = np.rint(_MICROSECONDS * times)
        submitted["size"] = self._sizes[jobs]
        known = self._jobs[: self._count]
        count = _schedule(_MICROSECONDS * until, known, self._started, self._state, self._queue, *self._heaps)
        started = self._started[:count]
        return started["index"].copy(), started["wait"] / _MICROSECONDS

    def waiting(self, depth: int) -> np.ndarray:
        """Return the waiting jobs among the ``depth`` submissions that begin with the head of the queue."""
        front = self._jobs[self._queue["oldest"][1] : self._count][:depth]
        return front["index"][front["start"] == np.inf]


def _leaf_indices(size: np.ndarray, limit: np.ndarray) -> np.ndarray:
    """Build the k-d tree of (size, limit) pairs, and return the leaf index of each pair, (S,).

    The tree splits by size and by limit in turn. The root is node 1, and node n has children 2 n and 2 n + 1.
    """
    depth = (len(size) - 1).bit_length()
    positions = np.arange(len(size))
    order = positions
    for level in range(depth):
        key = limit if level % 2 else size
        order = order[np.lexsort((key[order], positions >> (depth - level)))]
    return 2**depth + np.argsort(order)


@compiled
def _schedule(
    until: float,
    jobs: np.ndarray,
    started: np.ndarray,
    state: np.void,
    queue: np.ndarray,
    running: np.ndarray,
    before: np.ndarray,
    after: np.ndarray,
) -> int:
    """Advance the scheduler to the time ``until``, list the jobs that start in ``started``, and count them.

    ``running`` is a heap of the running jobs by actual end time. See `_reserve` for ``before`` and ``after``.
    """
    now = state["now"]
    arrived = state["arrived"]
    count = 0
    while now < until:
        head = queue[1]["oldest"]
        next_end = running[1]["key"] if running[0]["value"] else np.inf
        next_submit = jobs[arrived]["submit"] if arrived < len(jobs) else np.inf
        index = _NONE  # of the job that starts
        if next_end <= now:
            job = jobs[running[1]["value"]]
            _pop(running)
            _allocate(state, before, after, job["start"] + job["limit"], -job["size"])
        elif head != _NONE and jobs[head]["size"] <= state["free"]:
            index = head
        elif next_submit <= now:
            job = jobs[arrived]
            if head == _NONE and job["size"] <= state["free"]:
                index = arrived
            elif job["size"] <= state["pool"]:
                leaf = queue[job["leaf"]]
                if leaf["oldest"] == _NONE:
                    _set_oldest(queue, job, arrived)
                else:
                    jobs[leaf["newest"]]["successor"] = arrived
                leaf["newest"] = arrived
            arrived += 1
        else:
            if queue[1]["size"] <= state["free"]:
                spare = _reserve(jobs, state, running, before, after, jobs[head]["size"])
                index = _backfill(jobs, queue, state["free"], spare, state["reservation"] - now)
            now = min(next_end, next_submit, until) if index == _NONE else now
        if index != _NONE:
            job = jobs[index]
            job["start"] = now
            started[count]["index"] = job["index"]
            started[count]["wait"] = now - job["submit"]
            count += 1
            _set_oldest(queue, job, job["successor"])
            _push(running, now + job["runtime"], index)
            _allocate(state, before, after, now + job["limit"], job["size"])
    state["now"] = now
    state["arrived"] = arrived
    return count


@compiled
def _set_oldest(queue: np.ndarray, job: np.void, oldest: int) -> None:
    """Record the ``oldest`` waiting job in ``job``'s leaf of the k-d tree, and update its ancestors."""
    node = job["leaf"]
    size = _NONE if oldest == _NONE else job["size"]
    limit = np.inf if oldest == _NONE else job["limit"]
    while node:
        entry = queue[node]
        if entry["oldest"] == oldest and entry["size"] == size and entry["limit"] == limit:
            break
        entry["oldest"] = oldest
        entry["size"] = size
        entry["limit"] = limit
        sibling = queue[node ^ 1]
        oldest = min(oldest, sibling["oldest"])
        size = min(size, sibling["size"])
        limit = min(limit, sibling["limit"])
        node //= 2


@compiled
def _backfill(jobs: np.ndarray, queue: np.ndarray, free: int, spare: int, window: float) -> int:
    """Return the oldest job that can skip the queue without delaying the first job in the queue.

    ``free`` units are available now. The first job starts ``window`` from now, and leaves ``spare`` unused.
    """
    best = _NONE
    node = 1
    pending = 0  # a bit for each level down to the node: whether the sibling there is still to be searched
    while True:
        entry = queue[node]
        oldest = entry["oldest"]
        if oldest < best and entry["size"] <= free and (entry["size"] <= spare or entry["limit"] <= window):
            job = jobs[oldest]
            if job["size"] > free or (job["size"] > spare and job["limit"] > window):
                node = 2 * node + (queue[2 * node]["oldest"] != oldest)
                pending = 2 * pending + 1
                continue
            best = oldest
        if not pending:
            break
        while pending % 2 == 0:
            node //= 2
            pending //= 2
        node ^= 1
        pending -= 1
    return best


@compiled
def _allocate(state: np.void, before: np.ndarray, after: np.ndarray, until: float, grains: int) -> None:
    """Allocate ``grains`` units of capacity to a job that will release them by the time ``until``.

    When the job finishes, call this again with ``grains`` negated. Entries cannot be deleted from the middle
    of a heap, so the negative entry cancels the positive one.
    """
    state["free"] -= grains
    if not state["changes_left"]:
        return
    state["changes_left"] -= 1
    if until <= state["reservation"]:
        state["released"] += grains
        _push(before, -until, grains)
    else:
        _push(after, until, grains)


@compiled
def _reserve(
    jobs: np.ndarray, state: np.void, running: np.ndarray, before: np.ndarray, after: np.ndarray, size: int
) -> int:
    """Reserve the earliest start time for a job of ``size``, and return the capacity left over at that time.

    Two min-heaps hold the times at which running jobs will release capacity. ``before`` holds the times up
    to the reserved start, and ``after`` holds the later times. The keys of ``before`` are negated, so that
    the top of each heap is the time nearest to the reserved start.
    """
    if not state["changes_left"]:
        state["changes_left"] = _CHANGES_PER_JOB * running[0]["value"] + _MIN_CHANGES
        state["released"] = 0
        before[0]["value"] = 0
        after[0]["value"] = 0
        for position in range(1, running[0]["value"] + 1):
            job = jobs[running[position]["value"]]
            _push(after, job["start"] + job["limit"], job["size"])
    missing = size - state["free"]
    while state["released"] >= missing:
        state["released"] -= _move_top(before, after)
    while state["released"] < missing:
        state["released"] += _move_top(after, before)
    state["reservation"] = -before[1]["key"]
    return state["released"] - missing


@compiled
def _move_top(source: np.ndarray, target: np.ndarray) -> int:
    """Move the entries with the smallest key to ``target`` as one, and return their total value.

    The key is negated, because the two heaps sort in opposite directions. A zero total pushes nothing.
    """
    key = source[1]["key"]
    grains = 0
    while source[0]["value"] and source[1]["key"] == key:
        grains += source[1]["value"]
        _pop(source)
    if grains:
        _push(target, -key, grains)
    return grains


@compiled
def _push(heap: np.ndarray, key: float, value: int) -> None:
    """Add an entry to a min-heap, whose length is ``heap[0]["value"]`` and whose top is ``heap[1]``."""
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
