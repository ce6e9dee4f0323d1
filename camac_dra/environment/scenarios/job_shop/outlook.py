"""A summary of one shop's remaining work, from which every order's features are read.

Times are planned ones, counted from now, in units of the shop's mean operation time. An operation's *head* is
its start if its order never waits again, and its *tail* is the order's work after it. Its *paced time* is
its midpoint if its order spreads its waits evenly, and ends at the shop's lower bound.

Axes: N orders, L operations per order, M machines, S time slots, V critical visits.
"""

from typing import Any, NamedTuple

import numpy as np

from camac_dra.utils.compilation import inlined

NEAR = 2.0  # the horizons over which future work is discounted
FAR = 6.0
SLACK_SCALE = 3.0  # the slack over which criticality falls by a factor of e
CRITICAL_SLACK = 7.0  # an order with less slack is critical
MAX_VISITS = 24  # per machine; bounds the cost of a feature in large shops
MAX_SLOTS = 32
_PACED_SLOT = 1.5  # the width of a slot of paced times, where `MAX_SLOTS` allows; other slots have width 1
_PACE_MARGIN = 0.3  # added before and after an order, so that one without work has a pace too
ROUNDING = 1e-6  # keeps comparisons of times the same in any unit


def _floats(*names: str) -> np.dtype:
    return np.dtype([(name, np.float64) for name in names])


_SUMMARY = _floats(
    "longest",  # the latest finish of an order
    "bound",  # a lower bound on the time until the shop is done
    "slots_per_time",  # of heads and tails
    "paced_slots",  # the number of slots from now to the bound
)
_ORDER = _floats(
    "finish",  # if it never waits after reaching its next machine
    "criticality",  # 1 for the order with the latest finish, falling with the slack
)
_MACHINE = _floats(
    "load",  # all work that it has yet to start
    "queue",  # the part of the load that is waiting
    "inbound",  # the part that is waiting or on its way
    "head",  # the earliest of its operations
    "tail",  # the shortest
    "bound",  # head + load + tail
    "criticality",  # 1 for the machine with the largest bound, falling with the slack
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
    """Arrays that `fill_outlook` overwrites for one shop after another."""

    summary: Any  # (1,)
    orders: Any  # (N,)
    machines: Any  # (M,)
    by_head: np.ndarray  # (M, S + 2) the work with an earlier head than the slot's
    by_pace: np.ndarray  # (M, S + 2) the work with an earlier paced time
    jam: np.ndarray  # (M, S + 2) the wait of work with the slot's tail, if scheduled backwards from the end
    visits: Any  # (M, V) the operations of critical orders
    num_visits: np.ndarray  # (M,)


def empty_outlook(num_orders: int, num_machines: int) -> Outlook:
    """Allocate an outlook for shops of up to this size."""
    profile = num_machines, MAX_SLOTS + 2
    return Outlook(
        np.zeros(1, _SUMMARY),
        np.zeros(num_orders, _ORDER),
        np.zeros(num_machines, _MACHINE),
        np.zeros(profile),
        np.zeros(profile),
        np.zeros(profile),
        np.zeros((num_machines, MAX_VISITS), _VISIT),
        np.zeros(num_machines, np.int64),
    )


@inlined
def decay(x: float) -> float:
    """Approximate exp(-x) for x >= 0, at a fraction of its cost."""
    return 1.0 / (1.0 + x * (1.0 + x * (0.5 + x * (0.16 + 0.06 * x))))


@inlined
def slots_of(outlook: Outlook, shop: ShopView, order: int, step: int) -> tuple[float, float, float]:
    """Return an operation's fractional slots in the profiles ``by_head``, ``by_pace`` and ``jam``."""
    summary = outlook.summary[0]
    finish = outlook.orders[order].finish
    head = finish - shop.work[order, step]
    progress = (head + shop.time[order, step] / 2.0 + _PACE_MARGIN) / (finish + 2.0 * _PACE_MARGIN)
    tail = shop.work[order, step + 1]
    return head * summary.slots_per_time, progress * summary.paced_slots, tail * summary.slots_per_time


@inlined
def interpolate(profile: np.ndarray, machine: int, slot: float) -> float:
    """Return a machine's value in a ``profile`` (M, S + 2) at a fractional slot."""
    lower = int(slot)
    return profile[machine, lower] + (slot - lower) * (profile[machine, lower + 1] - profile[machine, lower])


@inlined
def fill_outlook(outlook: Outlook, shop: ShopView, auctioned: int) -> None:
    """Summarise ``shop`` for the auction of one machine, in time linear in its remaining operations."""
    _clear(outlook)
    _rate_orders(outlook, shop)
    for order in range(len(shop.begun)):
        if shop.begun[order] < shop.length[order]:
            _add_route(outlook, shop, order, auctioned)
    _rate_machines(outlook, shop)
    _fill_profiles(outlook, shop)


@inlined
def _clear(outlook: Outlook) -> None:
    for index in range(len(outlook.machines)):
        machine = outlook.machines[index]
        machine.load = machine.queue = machine.inbound = 0.0
        machine.head = machine.tail = np.inf
        outlook.num_visits[index] = 0
        for slot in range(MAX_SLOTS + 2):
            outlook.by_head[index, slot] = outlook.by_pace[index, slot] = outlook.jam[index, slot] = 0.0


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
    summary.longest = longest
    summary.slots_per_time = min(1.0, MAX_SLOTS / longest)


@inlined
def _add_route(outlook: Outlook, shop: ShopView, order: int, auctioned: int) -> None:
    """Add an order's remaining operations to their machines. Rivals in the auction make no visits."""
    first = shop.begun[order]
    finish = outlook.orders[order].finish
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
        machine.head = min(machine.head, head)
        machine.tail = min(machine.tail, tail)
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
    for machine in outlook.machines:
        machine.criticality = decay((largest - machine.bound) / SLACK_SCALE)
    summary = outlook.summary[0]
    summary.bound = max(summary.longest, largest)
    summary.paced_slots = min(summary.bound / _PACED_SLOT, MAX_SLOTS)


@inlined
def _fill_profiles(outlook: Outlook, shop: ShopView) -> None:
    for order in range(len(shop.begun)):
        for step in range(shop.begun[order], shop.length[order]):
            machine, time = shop.route[order, step], shop.time[order, step]
            head_slot, paced_slot, tail_slot = slots_of(outlook, shop, order, step)
            _add_work(outlook.by_head, machine, head_slot, time)
            _add_work(outlook.by_pace, machine, paced_slot, time)
            _add_work(outlook.jam, machine, tail_slot, time)
    summary = outlook.summary[0]
    last_slot = summary.longest * summary.slots_per_time
    _accumulate(outlook.by_head, last_slot, 0.0)
    _accumulate(outlook.by_pace, summary.paced_slots, 0.0)
    _accumulate(outlook.jam, last_slot, 1.0 / summary.slots_per_time)


@inlined
def _add_work(profile: np.ndarray, machine: int, slot: float, time: float) -> None:
    """Split an operation between the two nearest slots."""
    lower = int(slot)
    profile[machine, lower] += time * (lower + 1 - slot)
    profile[machine, lower + 1] += time * (slot - lower)


@inlined
def _accumulate(profile: np.ndarray, last_slot: float, service: float) -> None:
    """Replace each slot's work by the backlog at its middle, if ``service`` is worked off per slot."""
    for machine in range(len(profile)):
        backlog = 0.0
        for slot in range(int(last_slot) + 2):
            work = profile[machine, slot]
            profile[machine, slot] = backlog + work / 2.0
            backlog = max(backlog + work - service, 0.0)
