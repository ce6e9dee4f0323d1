"""The observation of an order that bids for a machine in an order book.

All features are ratios on a roughly logarithmic scale, so one policy serves shops of any size and unit. Their
factors and offsets bring them to about -2 to 2. `survey` defines urgency.

Axes: B environments, Q bids of a round, X features.
"""

import math
from typing import Any, NamedTuple

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.scenarios.job_shop.events import Floor, options_of
from camac_dra.environment.scenarios.job_shop.order_book.auctions import round_of
from camac_dra.environment.scenarios.job_shop.order_book.survey import RESERVE, TINY, Book, busy_time
from camac_dra.utils.compilation import compiled, inlined
from camac_dra.utils.shop import NO_FAMILY

FEATURES = {
    "duration": "the order's set-up and run time here, against this machine's mean",
    "setup": "the set-up's share of that; negative if the order saves it",
    "arrival": "the time for which the machine would have to wait for the order",
    "weight": "its weight, against the mean of the open orders",
    "slack": "the time until its due date, minus its remaining work",
    "slack_ratio": "that slack per remaining work",
    "queued_slack": "that slack, minus the queues on its route",
    "forecast_slack": "its slack if all machines first serve the orders that are due earlier",
    "turn_slack": "that slack, minus the work of the bidders with less slack",
    "rate": "its urgency per machine hour, against the best bidder's",
    "family_rate": "the gain in that rate if the bidders of its family share one set-up",
    "operations_left": "the number of its remaining operations",
    "tail": "its work after this operation",
    "next_wait": "its expected wait for the operation after this one",
    "priced_tail": "its later work, weighted by the urgency that waits for those machines",
    "feeds_loaded": "how soon it brings work to heavily loaded machines with short queues",
    "regret": "its end here, minus its earliest end on another machine",
    "waste": "its duration here, against the shortest on another machine",
    "relative_load": "this machine's load, against that of its least loaded alternative",
    "load": "this machine's load, against the highest",
    "queue": "the work that waits for this machine",
    "price": "the urgency that waits for this machine, now or later",
    "shop_urgency": "the mean urgency of the open orders",
    "makespan": "whether the shop has no due dates",
    "reserve": "whether this is the machine's bid for staying idle, which has only the last six features",
}
_ROW = np.dtype([(name, np.float32) for name in FEATURES])
_MAX_RATIO = 200.0  # larger ones are all alike
_MIN_REGRET = -3.0  # also that of an order without a choice
_MIN_PACE = 1e-3  # in mean operation times
_BATCH_RATE = 0.33  # an order would share a set-up with relatives that have this share of its rate


class _Scales(NamedTuple):
    """The yardsticks of one auction."""

    unit: float  # the mean time of the open operations
    pace: float  # the same on this machine
    time: float  # halfway between the two
    best_rate: float


class _Rivalry(NamedTuple):
    """The sums (Q,) over each bid's rivals, and the thresholds (Q,) that decide which of them count."""

    max_slack: np.ndarray
    ahead: np.ndarray  # the work of those with less slack
    family: np.ndarray  # `NO_FAMILY` if the bid has no set-up to share
    min_rate: np.ndarray
    batch_urgency: np.ndarray  # of the bid and its relatives with a higher rate
    batch_time: np.ndarray


def describe_round(world: World, num_agents: int) -> np.ndarray:
    """Return the features (B, num_agents, X) of the current round's bids, and zeros for spare agents."""
    features = np.zeros((len(world["clock"]), num_agents, len(FEATURES)), np.float32)
    _describe_rounds(Floor.of(world), Book.of(world), features.view(_ROW))
    return features


@compiled
def _describe_rounds(floor: Floor, book: Book, rows: Any) -> None:
    table = np.empty((6, rows.shape[1]))
    rivalry = _Rivalry(table[0], table[1], table[2], table[3], table[4], table[5])
    for env in range(len(rows)):
        if book.auction[env].num_bids:
            _describe_round(floor, book, env, rows, rivalry)


@inlined
def _describe_round(floor: Floor, book: Book, env: int, rows: Any, rivalry: _Rivalry) -> None:
    scales = _scales(book, env)
    seated = round_of(book.auction[env], rows.shape[1])
    _sum_rivals(rivalry, floor, book, env, seated)
    for agent, index in enumerate(seated):
        row, bid = rows[env, agent, 0], book.bids[env, index]
        _describe_machine(row, book, env, scales)
        if bid.order == RESERVE:
            row.reserve = 2.0
        else:
            _describe_order(row, floor, env, bid, scales)
            _describe_rivalry(row, rivalry, agent, bid, scales)
            _describe_route(row, floor, book, env, bid, scales)
            _describe_choice(row, book, env, bid, scales)


@inlined
def _scales(book: Book, env: int) -> _Scales:
    unit, here = book.auction[env].unit, _workload(book, env)
    pace = max(here.load / max(here.count, TINY), _MIN_PACE * unit)
    best_rate = 0.0
    for bid in book.bids[env, : book.auction[env].num_orders]:
        best_rate = max(best_rate, _rate(bid))
    return _Scales(unit, pace, (unit + pace) / 2.0, best_rate)


@inlined
def _workload(book: Book, env: int) -> Any:
    return book.workloads[env, book.auction[env].machine]


@inlined
def _rate(bid: Any) -> float:
    return bid.urgency / (bid.arrival + bid.duration)


@inlined
def _log(ratio: float) -> float:
    return math.log(np.float32(min(ratio, _MAX_RATIO)))


@inlined
def _signed_log(ratio: float) -> float:
    return math.copysign(_log(1.0 + abs(ratio)), ratio)


@inlined
def _describe_machine(row: Any, book: Book, env: int, scales: _Scales) -> None:
    auction, here = book.auction[env], _workload(book, env)
    row.load = 3.0 * here.load / auction.top_load - 2.0
    row.queue = _signed_log(here.queue / scales.pace) - 1.5
    row.price = _log(here.urgency + 0.1) - 1.0
    row.shop_urgency = 4.0 * auction.urgency - 3.0
    row.makespan = 0.0 if book.has_due_dates[env] else 2.0


@inlined
def _describe_order(row: Any, floor: Floor, env: int, bid: Any, scales: _Scales) -> None:
    saved_setup = floor.options[env, bid.option].setup - bid.setup
    row.duration = _log(bid.duration / scales.pace + 0.02)
    row.setup = 3.0 * (bid.setup - saved_setup) / (bid.duration + saved_setup)
    row.arrival = _signed_log(10.0 * bid.arrival / scales.pace)
    row.weight = 2.0 * _log(bid.weight)
    row.slack = _signed_log(bid.slack / scales.time) / 1.5
    row.slack_ratio = _signed_log(2.0 * bid.slack / (bid.arrival + bid.duration + bid.tail))
    row.operations_left = 1.5 * _log(floor.length[env, bid.order] - floor.begun[env, bid.order]) - 1.0
    row.tail = _signed_log(bid.tail / scales.time) - 1.0


@inlined
def _sum_rivals(rivalry: _Rivalry, floor: Floor, book: Book, env: int, seated: range) -> None:
    """Fill in the ``rivalry`` of the orders among the ``seated`` bids.

    This compares all pairs of bids, so the inner loops run over plain arrays, in SIMD instructions. Sorted
    prefix sums would round differently, and could change a plan.
    """
    max_slack, ahead, family, min_rate, batch_urgency, batch_time = rivalry
    rivals = book.bids[env, : book.auction[env].num_orders]
    bids = rivals[seated.start : seated.stop]
    for agent, bid in enumerate(bids):
        max_slack[agent] = bid.slack - TINY * book.auction[env].unit
        ahead[agent] = 0.0
        family[agent] = bid.family if floor.options[env, bid.option].setup > 0.0 else NO_FAMILY
        min_rate[agent] = _BATCH_RATE * _rate(bid)
        batch_urgency[agent], batch_time[agent] = bid.urgency, bid.arrival + bid.duration
    for index, rival in enumerate(rivals):
        option = floor.options[env, rival.option]
        slack, work = rival.slack, rival.duration * option.share
        for agent in range(len(bids)):
            ahead[agent] += work if slack < max_slack[agent] else 0.0
        if rival.family == NO_FAMILY:
            continue
        own_family, rate, urgency, time = rival.family, _rate(rival), rival.urgency, option.time
        for agent in range(len(bids)):
            joins = (family[agent] == own_family) & (rate > min_rate[agent]) & (seated.start + agent != index)
            batch_urgency[agent] += urgency if joins else 0.0
            batch_time[agent] += time if joins else 0.0


@inlined
def _describe_rivalry(row: Any, rivalry: _Rivalry, agent: int, bid: Any, scales: _Scales) -> None:
    """Set the features that compare the order with the other bidders."""
    rate = _rate(bid)
    row.turn_slack = _signed_log((bid.slack - rivalry.ahead[agent]) / scales.time) / 1.5
    row.rate = _log(rate / scales.best_rate + 0.005) + 1.0
    row.family_rate = 2.0 * _log(rivalry.batch_urgency[agent] / rivalry.batch_time[agent] / rate)


@inlined
def _describe_route(row: Any, floor: Floor, book: Book, env: int, bid: Any, scales: _Scales) -> None:
    """Set the features on the other work at the order's later machines."""
    later = range(floor.begun[env, bid.order] + 1, floor.length[env, bid.order])
    head = bid.arrival + bid.duration
    if len(later):
        row.next_wait = _signed_log(2.0 * (bid.next_queue - head) / scales.time)
    queues = price = feed = 0.0
    for step in later:
        for index in options_of(floor, env, bid.order, step):
            option = floor.options[env, index]
            there, busy = book.workloads[env, option.machine], busy_time(floor, env, option.machine)
            heaviness = (busy + there.load) / book.auction[env].top_load
            queues += option.share * (there.queue + max(busy - head, 0.0))
            price += option.load * there.urgency * heaviness
            feed += option.load * heaviness**4 / (scales.unit + head + there.queue + busy)
        head += floor.times[env, bid.order, step]
    row.queued_slack = _signed_log((bid.slack - queues) / scales.time) / 1.5
    row.forecast_slack = _signed_log((bid.allowance - book.forecast[env, bid.order]) / scales.time) / 1.5
    row.priced_tail = _signed_log(price / ((_workload(book, env).urgency + 0.1) * scales.pace))
    row.feeds_loaded = _signed_log(8.0 * feed)


@inlined
def _describe_choice(row: Any, book: Book, env: int, bid: Any, scales: _Scales) -> None:
    """Set the features that compare this machine with the order's alternatives."""
    row.regret = max(_signed_log(4.0 * bid.regret / scales.pace), _MIN_REGRET) + 1.0
    if bid.shortest < np.inf:
        loads = (_workload(book, env).load + scales.unit) / (bid.least_load + scales.unit)
        row.waste = _signed_log(5.0 * _log(bid.duration / bid.shortest))
        row.relative_load = _signed_log(4.0 * _log(loads))
