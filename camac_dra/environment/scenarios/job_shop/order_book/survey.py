"""The facts behind one auction, which agents and rules share. They cover only the open orders.

Times are planned ones, counted from now. An order's *urgency* is its weight, discounted by its slack. In a
shop without due dates, a lower bound on the open orders' makespan serves as every order's due date.

Axes: B environments, N orders, M machines.
"""

from typing import Any, NamedTuple

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.scenarios.job_shop.events import Floor, next_options, options_of, setup_after
from camac_dra.utils.compilation import inlined

RESERVE = -1  # in place of an order: the machine's own bid for staying idle
TINY = 1e-6  # in mean operation times; stands in for a duration of 0, and absorbs rounding errors
_MAX_ALLOWANCE = 1e6  # in mean operation times; stands in for a missing due date
_MIN_WEIGHT = 0.01  # of the mean weight


def _record(integers: tuple[str, ...], floats: tuple[str, ...]) -> np.dtype:
    return np.dtype([(name, np.int64) for name in integers] + [(name, np.float64) for name in floats])


AUCTION = _record(
    (
        "machine",
        "num_orders",  # that bid
        "num_bids",  # one more with a reserve; 0 once the shop is done
        "first",  # the first bid of the current round
        "num_started",  # operations, since the episode began
    ),
    (
        "unit",  # the mean time of the open operations
        "mean_weight",
        "urgency",  # the mean of the open orders
        "top_load",  # the latest time at which a machine would have done its load
        "bound",  # on the time until the open orders are done
    ),
)
BID = _record(
    ("order", "option", "family"),
    (
        "arrival",  # of the order at the machine
        "setup",  # 0 if it is saved
        "duration",  # with that set-up
        "tail",  # the order's work after this operation
        "weight",  # relative to the mean
        "allowance",  # the time until the due date
        "slack",
        "urgency",
        "regret",  # its end here, minus its earliest end on another machine
        "queued_regret",  # the same, if it joins the end of the queue there
        "shortest",  # duration on another machine; infinite without a choice
        "least_load",  # of another machine
        "next_queue",  # the least work ahead of it at the following operation's machines
    ),
)
WORKLOAD = _record(
    (),
    (
        "load",  # the expected work that a machine has yet to start
        "count",  # the expected number of those operations
        "urgency",  # their sum
        "queue",  # the part of the load that is waiting, and half of what is on its way
    ),
)


class Book(NamedTuple):
    """The entries that an order book adds to its floor."""

    has_due_dates: np.ndarray  # (B,)
    due: np.ndarray  # (B, N) infinite if there is none
    weight: np.ndarray  # (B, N)
    forecast: np.ndarray  # (B, N) the time until an open order is done; see `_forecast`
    auction: Any  # (B,) of `AUCTION`
    bids: Any  # (B, N + 1) of `BID`; the orders, and then any `RESERVE`
    workloads: Any  # (B, M) of `WORKLOAD`

    @classmethod
    def of(cls, world: World) -> Book:
        """Return the book that shares its arrays with ``world``."""
        return cls._make(map(world.__getitem__, cls._fields))


@inlined
def busy_time(floor: Floor, env: int, machine: int) -> float:
    """Return the expected time until a machine is free."""
    return floor.free[env, machine] - floor.clock[env]


@inlined
def duration_of(floor: Floor, env: int, option: Any) -> float:
    """Return an option's time with the set-up that it needs as its machine's next operation."""
    return option.time + setup_after(option, floor.family[env, option.machine])


@inlined
def survey(floor: Floor, book: Book, env: int) -> None:
    """Complete an auction whose bidders are listed, in time linear in the open orders' options."""
    _measure_means(floor, book, env)
    _sum_workloads(floor, book, env)
    for bid in book.bids[env, : book.auction[env].num_orders]:
        _assess_urgency(floor, book, env, bid)
        _assess_alternatives(floor, book, env, bid)
        bid.next_queue = _next_queue(floor, book, env, bid.order)


@inlined
def _measure_means(floor: Floor, book: Book, env: int) -> None:
    work = weight = operations = 0.0
    for order in floor.open[env, : floor.num_open[env]]:
        work += floor.left[env, order]
        weight += book.weight[env, order]
        operations += floor.length[env, order] - floor.begun[env, order]
    book.auction[env].unit = work / operations if work else 1.0
    book.auction[env].mean_weight = weight / floor.num_open[env] if weight else 1.0


@inlined
def _sum_workloads(floor: Floor, book: Book, env: int) -> None:
    """Add up the open orders, which are sorted by due date, and forecast each from those before it."""
    auction, workloads = book.auction[env], book.workloads[env]
    for workload in workloads:
        workload.load = workload.count = workload.urgency = workload.queue = 0.0
    urgencies = longest = 0.0
    for order in floor.open[env, : floor.num_open[env]]:
        left = floor.left[env, order]
        end = max(floor.ready[env, order] - floor.clock[env], 0.0) + left
        slack = 0.0
        book.forecast[env, order] = end
        if book.has_due_dates[env]:
            book.forecast[env, order] = _forecast(floor, env, order, workloads)
            slack = _allowance(floor, book, env, order) - book.forecast[env, order]
        urgency = _weight(book, env, order) * _discount(slack, left, auction.unit)
        _add_route(floor, env, order, urgency, workloads)
        urgencies += urgency
        longest = max(longest, end)
    top_load = TINY * auction.unit
    for machine, workload in enumerate(workloads):
        top_load = max(top_load, busy_time(floor, env, machine) + workload.load)
    auction.urgency = urgencies / floor.num_open[env]
    auction.top_load = top_load
    auction.bound = max(longest, top_load)


@inlined
def _forecast(floor: Floor, env: int, order: int, workloads: Any) -> float:
    """Return the time until an order is done, if every machine first does its load in ``workloads``."""
    end = max(floor.ready[env, order] - floor.clock[env], 0.0)
    for step in range(floor.begun[env, order], floor.length[env, order]):
        turn = 0.0
        for index in options_of(floor, env, order, step):
            option = floor.options[env, index]
            turn += option.share * (busy_time(floor, env, option.machine) + workloads[option.machine].load)
        end = max(end, turn) + floor.times[env, order, step]
    return end


@inlined
def _add_route(floor: Floor, env: int, order: int, urgency: float, workloads: Any) -> None:
    imminent = next_options(floor, env, order)
    for option in floor.options[env, imminent.start : floor.first_option[env, order, -1]]:
        workload = workloads[option.machine]
        workload.load += option.load
        workload.count += option.share
        workload.urgency += option.share * urgency
    presence = 0.5 if floor.running[env, order] else 1.0
    for index in imminent:
        option = floor.options[env, index]
        workloads[option.machine].queue += presence * option.load


@inlined
def _allowance(floor: Floor, book: Book, env: int, order: int) -> float:
    return min(book.due[env, order] - floor.clock[env], _MAX_ALLOWANCE * book.auction[env].unit)


@inlined
def _weight(book: Book, env: int, order: int) -> float:
    return max(book.weight[env, order] / book.auction[env].mean_weight, _MIN_WEIGHT)


@inlined
def _discount(slack: float, work: float, unit: float) -> float:
    """Return 1 without slack, and one half if the slack equals the ``work`` plus two mean operations."""
    return 1.0 / (1.0 + (max(slack, 0.0) / (work + 2.0 * unit)) ** 2)


@inlined
def _assess_urgency(floor: Floor, book: Book, env: int, bid: Any) -> None:
    auction = book.auction[env]
    bid.duration = max(bid.duration, TINY * auction.unit)
    bid.tail = floor.work[env, bid.order, floor.begun[env, bid.order] + 1]
    bid.weight = _weight(book, env, bid.order)
    bid.allowance = _allowance(floor, book, env, bid.order) if book.has_due_dates[env] else auction.bound
    bid.slack = bid.allowance - bid.arrival - bid.duration - bid.tail
    bid.urgency = bid.weight * _discount(bid.slack, bid.duration + bid.tail, auction.unit)


@inlined
def _assess_alternatives(floor: Floor, book: Book, env: int, bid: Any) -> None:
    bid.regret = bid.queued_regret = -np.inf
    bid.shortest = bid.least_load = np.inf
    for index in next_options(floor, env, bid.order):
        if index != bid.option:
            option = floor.options[env, index]
            workload, busy = book.workloads[env, option.machine], busy_time(floor, env, option.machine)
            duration = max(duration_of(floor, env, option), TINY * book.auction[env].unit)
            regret = bid.arrival + bid.duration - max(busy, bid.arrival) - duration
            bid.regret = max(bid.regret, regret)
            bid.queued_regret = max(bid.queued_regret, regret - max(workload.queue - option.load, 0.0))
            bid.shortest = min(bid.shortest, duration)
            bid.least_load = min(bid.least_load, busy + workload.load)


@inlined
def _next_queue(floor: Floor, book: Book, env: int, order: int) -> float:
    following = floor.begun[env, order] + 1
    if following == floor.length[env, order]:
        return 0.0
    least = np.inf
    for index in options_of(floor, env, order, following):
        machine = floor.options[env, index].machine
        least = min(least, busy_time(floor, env, machine) + book.workloads[env, machine].queue)
    return least
