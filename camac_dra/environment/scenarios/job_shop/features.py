"""The observation of an order that bids for a machine.

All features are ratios, or times in units of the shop's mean operation time, so one policy serves shops of
any size and unit. `outlook` defines heads, tails, paced times and criticality.

Axes: B environments, N orders, M machines, X features.
"""

import math
from typing import Any, NamedTuple

import numpy as np

from camac_dra.environment.scenarios.job_shop.outlook import (
    FAR,
    NEAR,
    Outlook,
    ShopView,
    decay,
    empty_outlook,
    fill_outlook,
    interpolate,
    slots_of,
)
from camac_dra.utils.compilation import compiled, inlined

FEATURES = {
    "arrival": "the time for which the machine would have to wait for the order",
    "critical_idling": "that time, weighted by the machine's criticality",
    "finish_lag": "how much later the order would leave the machine than the quickest bidder",
    "rival_delay": "the delay that its win causes to the other bidders, weighted by their criticality",
    "operations_left": "the number of its remaining operations, on a logarithmic scale",
    "remaining_share": "its remaining time, as a share of the shop's lower bound",
    "slack": "how much earlier it could finish than the longest order",
    "next_wait": "its expected wait at the machine after this one",
    "feeds_loaded": "how soon it brings work to heavily loaded machines with short queues",
    "overrun": "how far past the lower bound the order would end, or the work behind it at a later machine",
    "pressure": "its work at later machines, weighted steeply by their overruns, on a logarithmic scale",
    "near_pressure": "the same, weighted more gently, and mostly for its next few machines",
    "paced_overrun": "the overrun if the other orders advance at an even pace, to end at the lower bound",
    "paced_pressure": "the near pressure at that pace",
    "paced_wait": "its waits at the next few machines at that pace, on a logarithmic scale",
    "final_jam": "the congestion at the machines near the end of its route",
    "worst_clash": "how much a loss worsens its worst clashes with critical orders at later machines",
    "total_clash": "how much a loss adds to the waits in all of those clashes",
}
_ROW = np.dtype([(name, np.float32) for name in FEATURES])
_MAX_SLACK = 12.0  # larger slacks, waits and jams are all alike
_MAX_WAIT = 4.0
_MAX_JAM = 5.0
_MIN_OVERRUN = -10.0
_MAX_OVERRUN = 4.0
_OVERRUN_SCALE = 3.0  # the overrun over which pressure grows by a factor of e
_HEAD_STRETCH = 1.3  # orders wait on their way, so they arrive later than their heads say
_LOG_OFFSET = 0.3  # added to a sum before its logarithm is taken
_CLASH_MARGIN = 2.0  # a clash counts if it brings an order's finish this close to the longest order's


class _Contest(NamedTuple):
    """The bidders for one machine, in aggregate."""

    size: int
    earliest_end: float  # of a bidder's operation
    second_end: float
    criticality: float  # summed over the bidders
    critical_arrival: float  # the sum of criticality times arrival


def describe_bidders(shops: ShopView, bidding: np.ndarray) -> np.ndarray:
    """Return the features (B, N, X) of the orders that are ``bidding`` (B, N), and zeros without a rival.

    Every array of ``shops`` has a leading axis B.
    """
    features = np.zeros((*bidding.shape, len(FEATURES)), np.float32)
    outlook = empty_outlook(bidding.shape[1], shops.busy.shape[1])
    _describe_auctions(shops, bidding.copy(), outlook, features.view(_ROW))
    return features


@compiled
def _describe_auctions(shops: ShopView, pending: np.ndarray, outlook: Outlook, rows: np.ndarray) -> None:
    buffer = np.empty(rows.shape[1], np.int64)
    for env in range(len(pending)):
        shop = _shop_at(shops, env)
        for order in range(len(buffer)):
            if pending[env, order]:
                bidders = buffer[: _take_bidders(shop, _machine(shop, order), pending[env], buffer)]
                if len(bidders) > 1:
                    _describe_auction(rows[env], shop, outlook, bidders)


@inlined
def _describe_auction(rows: np.ndarray, shop: ShopView, outlook: Outlook, bidders: np.ndarray) -> None:
    fill_outlook(outlook, shop, _machine(shop, bidders[0]))
    contest = _contest(shop, outlook, bidders)
    for order in bidders:
        row = rows[order, 0]
        _describe_bid(row, shop, outlook, order, contest)
        _describe_order(row, shop, outlook, order)
        _describe_pressure(row, shop, outlook, order)
        _describe_congestion(row, shop, outlook, order)
        _describe_clashes(row, shop, outlook, order, contest)


@compiled
def _shop_at(shops: ShopView, env: int) -> ShopView:
    route, time, work, begun, length, arrival, busy = shops
    return ShopView(route[env], time[env], work[env], begun[env], length[env], arrival[env], busy[env])


@inlined
def _machine(shop: ShopView, order: int) -> int:
    """Return the machine of an order's next operation."""
    return shop.route[order, shop.begun[order]]


@inlined
def _end(shop: ShopView, order: int) -> float:
    """Return the end of an order's next operation, if it wins."""
    return shop.arrival[order] + shop.time[order, shop.begun[order]]


@inlined
def _lead(shop: ShopView, order: int, step: int) -> float:
    """Return an order's work between its next operation and a later ``step`` of its route."""
    return shop.work[order, shop.begun[order] + 1] - shop.work[order, step]


@inlined
def _take_bidders(shop: ShopView, machine: int, pending: np.ndarray, bidders: np.ndarray) -> int:
    """Move one machine's bidders from the mask ``pending`` to the list ``bidders``; return their number."""
    count = 0
    for order in range(len(pending)):
        if pending[order] and _machine(shop, order) == machine:
            pending[order] = False
            bidders[count] = order
            count += 1
    return count


@inlined
def _contest(shop: ShopView, outlook: Outlook, bidders: np.ndarray) -> _Contest:
    earliest = second = np.inf
    criticality = critical_arrival = 0.0
    for order in bidders:
        second = min(second, max(earliest, _end(shop, order)))
        earliest = min(earliest, _end(shop, order))
        criticality += outlook.orders[order].criticality
        critical_arrival += outlook.orders[order].criticality * shop.arrival[order]
    return _Contest(len(bidders), earliest, second, criticality, critical_arrival)


@inlined
def _describe_bid(row: Any, shop: ShopView, outlook: Outlook, order: int, contest: _Contest) -> None:
    """Set the features on the immediate cost of the order's win."""
    step = shop.begun[order]
    end = _end(shop, order)
    row.arrival = shop.arrival[order]
    row.critical_idling = shop.arrival[order] * outlook.machines[shop.route[order, step]].criticality
    row.finish_lag = end - contest.earliest_end
    own_delay = outlook.orders[order].criticality * shop.time[order, step]
    row.rival_delay = (end * contest.criticality - contest.critical_arrival - own_delay) / contest.size


@inlined
def _describe_order(row: Any, shop: ShopView, outlook: Outlook, order: int) -> None:
    """Set the features on the order's own remaining work."""
    summary = outlook.summary[0]
    finish = outlook.orders[order].finish
    row.operations_left = math.log(shop.length[order] - shop.begun[order])
    row.remaining_share = finish / summary.bound
    row.slack = min(summary.longest - finish, _MAX_SLACK)


@inlined
def _describe_pressure(row: Any, shop: ShopView, outlook: Outlook, order: int) -> None:
    """Set the features on the later machines that will end late if the order arrives late.

    A machine's overrun is the order's stretched head, plus the work with later heads and the machine's tail,
    minus the shop's lower bound. The paced overrun counts the work with later paced times instead.
    """
    row.overrun = row.paced_overrun = max(
        outlook.orders[order].finish - outlook.summary[0].bound, _MIN_OVERRUN
    )
    pressure = near_pressure = paced_pressure = _LOG_OFFSET
    for step in range(shop.begun[order] + 1, shop.length[order]):
        index, time = shop.route[order, step], shop.time[order, step]
        head = outlook.orders[order].finish - shop.work[order, step]
        head_slot, paced_slot, _ = slots_of(outlook, shop, order, step)
        spare = outlook.summary[0].bound - outlook.machines[index].load - outlook.machines[index].tail
        overrun = _HEAD_STRETCH * head - interpolate(outlook.by_head, index, head_slot) - spare
        paced_overrun = head + time / 2.0 - interpolate(outlook.by_pace, index, paced_slot) - spare
        row.overrun = max(row.overrun, overrun)
        row.paced_overrun = max(row.paced_overrun, paced_overrun)
        weight = _overrun_weight(overrun)
        pressure += time * weight**2
        near_pressure += time * weight * decay(head / FAR)
        paced_pressure += time * _overrun_weight(paced_overrun) * decay(head / FAR)
    row.pressure = math.log(pressure)
    row.near_pressure = math.log(near_pressure)
    row.paced_pressure = math.log(paced_pressure)


@inlined
def _overrun_weight(overrun: float) -> float:
    return math.exp(min(overrun, _MAX_OVERRUN) / _OVERRUN_SCALE)


@inlined
def _describe_congestion(row: Any, shop: ShopView, outlook: Outlook, order: int) -> None:
    """Set the features on the other work at the order's later machines."""
    following = shop.begun[order] + 1
    arrival = _end(shop, order)
    waits = _LOG_OFFSET
    for step in range(following, shop.length[order]):
        index, time = shop.route[order, step], shop.time[order, step]
        machine, busy = outlook.machines[index], shop.busy[index]
        head = outlook.orders[order].finish - shop.work[order, step]
        _, paced_slot, tail_slot = slots_of(outlook, shop, order, step)
        if step == following:
            row.next_wait = min(busy + machine.inbound - arrival, _MAX_WAIT)
        heaviness = (machine.load / outlook.summary[0].bound) ** 4
        row.feeds_loaded += heaviness * decay((head + busy + machine.queue) / NEAR)
        jam = interpolate(outlook.jam, index, tail_slot) - time / 2.0
        row.final_jam += min(jam, _MAX_JAM) * decay(shop.work[order, step + 1] / FAR)
        turn = busy + interpolate(outlook.by_pace, index, paced_slot) - time / 2.0
        waits += max(turn - arrival, 0.0) * decay(head / NEAR)
        arrival = max(arrival, turn) + time
    row.paced_wait = math.log(waits)


@inlined
def _describe_clashes(row: Any, shop: ShopView, outlook: Outlook, order: int, contest: _Contest) -> None:
    """Set the features that compare the order's clashes after a win and after the mildest loss."""
    is_quickest = _end(shop, order) == contest.earliest_end
    delay = (contest.second_end if is_quickest else contest.earliest_end) - shop.arrival[order]
    for step in range(shop.begun[order] + 1, shop.length[order]):
        excess_won, waits_won = _clashes(shop, outlook, order, step, 0.0)
        excess_lost, waits_lost = _clashes(shop, outlook, order, step, delay)
        lead = _lead(shop, order, step)
        row.worst_clash += (excess_lost**2 - excess_won**2) * decay(lead / FAR)
        row.total_clash += (waits_lost - waits_won) * decay(lead / NEAR)


@inlined
def _clashes(shop: ShopView, outlook: Outlook, order: int, step: int, delay: float) -> tuple[float, float]:
    """Pair a delayed operation with each critical visit to its machine, in the better of the two sequences.

    Returns the worst pair's excess over the longest order, and the sum of the pairs' waits.
    """
    index = shop.route[order, step]
    head = outlook.orders[order].finish - shop.work[order, step] + delay
    end = head + shop.time[order, step]
    worst = waits = 0.0
    for position in range(outlook.num_visits[index]):
        visit = outlook.visits[index, position]
        visit_end = visit.head + visit.time
        worst = max(worst, min(end + visit.time + visit.tail, visit_end + shop.work[order, step]))
        waits += max(min(end - visit.head, visit_end - head), 0.0)
    return max(worst - outlook.summary[0].longest + _CLASH_MARGIN, 0.0), waits
