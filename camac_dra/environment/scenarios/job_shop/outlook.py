"""A summary of one shop's remaining work, from which every order's features are read.

Times are planned ones, counted from now, in units of the shop's mean operation time. An operation's *head* is
its start if its order never waits again, and its *tail* is the order's work after it.

Axes: N orders, L operations per order, M machines, S time slots, V critical visits.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np

from camac_dra.utils.compilation import inlined

NEAR = 2.0  # the horizons over which future work is discounted
FAR = 6.0
SLACK_SCALE = 3.0  # the slack over which criticality falls by a factor of e
CRITICAL_SLACK = 7.0  # an order with less slack is critical
MAX_VISITS = 24  # per machine; bounds the cost of a feature in large shops
NUM_SLOTS = 16
ROUNDING = 1e-6  # keeps comparisons of times the same in any unit


def _floats(*names: str) -> np.dtype:
    return np.dtype([(name, np.float64) for name in names])


_SUMMARY = _floats(
    "longest",  # the latest finish of an order
    "bound",  # a lower bound on the time until the shop is done
    "slot_bound",  # the largest bound of a slot
    "slots_per_time",
)
_ORDER = _floats(
    "finish",  # if it never waits after reaching its next machine
    "criticality",  # 1 for the order with the latest finish, falling with the slack
)
_MACHINE = _floats(
    "load",  # all work that it has yet to start
    "queue",  # the part of the load that is waiting
    "inbound",  # the part that is waiting or on its way
    "near_work",  # the load, discounted by heads
    "far_work",
    "head",  # the earliest of its operations
    "tail",  # the shortest
    "bound",  # head + load + tail
    "criticality",  # 1 for the machine with the largest bound, falling with the slack
    "bottleneck",  # a sharper criticality that sums to 1 over the machines
)
_SLOT = _floats(
    "traffic",  # the work with a head in this slot, weighted by its orders' criticality
    "work",  # the work with a tail in this slot
    "jam",  # the wait of that work, in a schedule that is built backwards from the end
    "bound",  # the largest head + load + tail among the sets of operations that include that work
)
_VISIT = _floats("head", "time", "tail")


class ShopView(NamedTuple):
    """All information about one shop that its agents may use."""

    route: np.ndarray  # (N, L + 1) each operation's machine
    time: np.ndarray  # (N, L + 1) its duration
    work: np.ndarray  # (N, L + 1) its duration plus its tail
    begun: np.ndarray  # (N,) the number of started operations
    length: np.ndarray  # (N,) the number of operations
    arrival: np.ndarray  # (N,) the time until an order reaches its next machine
    busy: np.ndarray  # (M,) the time until a machine is free


class Outlook(NamedTuple):
    """Record arrays that `fill_outlook` overwrites for one shop after another."""

    summary: Any  # (1,)
    orders: Any  # (N,)
    machines: Any  # (M,)
    slots: Any  # (M, S + 2); the last two stay empty
    visits: Any  # (M, V) the operations of critical orders
    num_visits: np.ndarray  # (M,)


def empty_outlook(num_orders: int, num_machines: int) -> Outlook:
    """Allocate an outlook for shops of up to this size."""
    return Outlook(
        np.zeros(1, _SUMMARY),
        np.zeros(num_orders, _ORDER),
        np.zeros(num_machines, _MACHINE),
        np.zeros((num_machines, NUM_SLOTS + 2), _SLOT),
        np.zeros((num_machines, MAX_VISITS), _VISIT),
        np.zeros(num_machines, np.int64),
    )


@inlined
def decay(x: float) -> float:
    """Approximate exp(-x) for x >= 0, at a fraction of its cost."""
    return 1.0 / (1.0 + x * (1.0 + x * (0.5 + x * (0.16 + 0.06 * x))))


@inlined
def slot_at(outlook: Outlook, time: float) -> int:
    """Return the index of the slot of a head or a tail."""
    return int(time * outlook.summary[0].slots_per_time + ROUNDING)


@inlined
def fill_outlook(outlook: Outlook, shop: ShopView, auctioned: int) -> None:
    """Summarise ``shop`` for the auction of one machine, in time linear in its remaining operations."""
    _clear(outlook)
    _rate_orders(outlook, shop)
    for order in range(len(shop.begun)):
        if shop.begun[order] < shop.length[order]:
            _add_route(outlook, shop, order, auctioned)
    _rate_machines(outlook, shop)
    for machine in range(len(shop.busy)):
        _rate_slots(outlook, machine)


@inlined
def _clear(outlook: Outlook) -> None:
    for index in range(len(outlook.machines)):
        machine = outlook.machines[index]
        machine.load = machine.queue = machine.inbound = machine.near_work = machine.far_work = 0.0
        machine.head = machine.tail = np.inf
        outlook.num_visits[index] = 0
        for slot in range(NUM_SLOTS):
            outlook.slots[index, slot].traffic = outlook.slots[index, slot].work = 0.0


@inlined
def _rate_orders(outlook: Outlook, shop: ShopView) -> None:
    longest = ROUNDING
    for order in range(len(shop.begun)):
        step = shop.begun[order]
        finish = shop.arrival[order]
        if step < shop.length[order]:
            finish = max(finish, shop.busy[shop.route[order, step]]) + shop.work[order, step]
        outlook.orders[order].finish = finish
        longest = max(longest, finish)
    for record in outlook.orders:
        record.criticality = decay((longest - record.finish) / SLACK_SCALE)
    summary = outlook.summary[0]
    summary.longest = summary.slot_bound = longest
    summary.slots_per_time = min(1.0, (NUM_SLOTS - 1) / longest)


@inlined
def _add_route(outlook: Outlook, shop: ShopView, order: int, auctioned: int) -> None:
    """Add an order's remaining operations to their machines. Rivals in the auction make no visits."""
    first = shop.begun[order]
    finish = outlook.orders[order].finish
    criticality = outlook.orders[order].criticality
    target = shop.route[order, first]
    outlook.machines[target].inbound += shop.time[order, first]
    if shop.arrival[order] == 0.0:
        outlook.machines[target].queue += shop.time[order, first]
    is_critical = target != auctioned and outlook.summary[0].longest - finish < CRITICAL_SLACK - ROUNDING
    for step in range(first, shop.length[order]):
        index = shop.route[order, step]
        time = shop.time[order, step]
        head = finish - shop.work[order, step]
        tail = shop.work[order, step + 1]
        machine = outlook.machines[index]
        machine.load += time
        machine.near_work += time * decay(head / NEAR)
        machine.far_work += time * decay(head / FAR)
        machine.head = min(machine.head, head)
        machine.tail = min(machine.tail, tail)
        outlook.slots[index, slot_at(outlook, head + time / 2.0)].traffic += time * criticality
        outlook.slots[index, slot_at(outlook, tail)].work += time
        if is_critical and outlook.num_visits[index] < MAX_VISITS:
            visit = outlook.visits[index, outlook.num_visits[index]]
            visit.head, visit.time, visit.tail = head, time, tail
            outlook.num_visits[index] += 1


@inlined
def _rate_machines(outlook: Outlook, shop: ShopView) -> None:
    largest = 0.0
    for index in range(len(shop.busy)):
        machine = outlook.machines[index]
        machine.head = max(machine.head, shop.busy[index])
        machine.bound = machine.head + machine.load + machine.tail if machine.load else shop.busy[index]
        largest = max(largest, machine.bound)
    total = ROUNDING
    for machine in outlook.machines:
        machine.criticality = decay((largest - machine.bound) / SLACK_SCALE)
        machine.bottleneck = decay(largest - machine.bound) if machine.load else 0.0
        total += machine.bottleneck
    for machine in outlook.machines:
        machine.bottleneck /= total
    outlook.summary[0].bound = max(outlook.summary[0].longest, largest)


@inlined
def _rate_slots(outlook: Outlook, index: int) -> None:
    summary = outlook.summary[0]
    width = 1.0 / summary.slots_per_time
    done = outlook.machines[index].head + outlook.machines[index].load  # the work of this and later slots
    backlog = bound = 0.0
    for position in range(NUM_SLOTS):
        slot = outlook.slots[index, position]
        slot.jam = backlog + slot.work / 2.0
        backlog = max(backlog + slot.work - width, 0.0)
        if slot.work:
            bound = max(bound, done + position * width)
        slot.bound = bound
        done -= slot.work
    summary.slot_bound = max(summary.slot_bound, bound)
