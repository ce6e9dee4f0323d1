"""The order book's auctions, in which one idle machine at a time is on offer.

The bidders are the orders that wait for the machine, and those that arrive before any could have left it. If
one of the latter wins, the machine stays idle until its queue changes. If every waiting order has a better
machine elsewhere, the machine bids too, for staying idle. Through this *reserve*, one bid also chooses the
machine.

If there are more bids than agents, the auction takes several rounds, and each winner enters the next one.

Axes: B environments, N orders, M machines.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.scenarios.job_shop import events
from camac_dra.environment.scenarios.job_shop.events import (
    IDLE,
    Floor,
    advance,
    mark_queues,
    next_options,
    setup_after,
    start_operation,
)
from camac_dra.environment.scenarios.job_shop.order_book.survey import (
    AUCTION,
    BID,
    RESERVE,
    TINY,
    WORKLOAD,
    Book,
    duration_of,
    survey,
)
from camac_dra.utils.compilation import compiled, inlined, subroutine
from camac_dra.utils.shop import Shop

NO_WINNER = -1
# The relative difference up to which an idle machine is as good, and a busy one no better.
_EQUALLY_QUICK = 0.01


def open_book(shops: Sequence[Shop], real_times: Sequence[np.ndarray], sigma: float) -> World:
    """Return the floor and the `Book` of B ``shops``, at their first auctions."""
    num_orders = max(len(shop.orders) for shop in shops)
    num_machines = max(len(shop.machines) for shop in shops)
    world = events.open_floor(shops, real_times, sigma, num_orders, num_machines)
    weights = [None if shop.due is None else shop.weight for shop in shops]
    world |= {
        "has_due_dates": np.array([shop.due is not None for shop in shops]),
        "due": events.padded([shop.due for shop in shops], num_orders, np.inf),
        "weight": events.padded(weights, num_orders, 1.0),
        "forecast": np.zeros((len(shops), num_orders)),
        "auction": np.zeros(len(shops), AUCTION),
        "bids": np.zeros((len(shops), num_orders + 1), BID),
        "workloads": np.zeros((len(shops), num_machines), WORKLOAD),
    }
    _open_auctions(Floor.of(world), Book.of(world), is_planned=True)  # so that every episode has a step
    return world


def copied(world: World) -> World:
    """Return a copy of ``world`` that can be played on without changing the original."""
    return events.copied(world, "forecast", "auction", "bids", "workloads")


@compiled
def _open_auctions(floor: Floor, book: Book, is_planned: bool) -> None:
    for env in range(len(floor.clock)):
        open_auction(floor, book, env, is_planned)


@compiled
def settle_rounds(floor: Floor, book: Book, grants: np.ndarray, is_planned: bool) -> None:
    """Apply the agents' ``grants`` (B, agents), and go on to each shop's next round; see `open_auction`."""
    for env, auction in enumerate(book.auction):
        if not auction.num_bids:
            continue
        seated = round_of(auction, grants.shape[1])
        winner = NO_WINNER
        for agent, index in enumerate(seated):
            winner = index if grants[env, agent] else winner
        if seated.stop < auction.num_bids:
            _promote(book.bids[env], winner, seated.stop - 1)
            auction.first = seated.stop - 1
        else:
            award(floor, book, env, winner)
            open_auction(floor, book, env, is_planned)


@inlined
def round_of(auction: Any, num_agents: int) -> range:
    """Return the bids that the agents make in the current round."""
    return range(auction.first, min(auction.first + num_agents, auction.num_bids))


@compiled
def _promote(bids: Any, winner: int, target: int) -> None:
    if winner != NO_WINNER:
        displaced = bids[target : target + 1].copy()
        bids[target] = bids[winner]
        bids[winner] = displaced[0]


@subroutine
def award(floor: Floor, book: Book, env: int, winner: int) -> None:
    """Start the order of the ``winner``, an index into the bids, if it is waiting. Else the machine idles."""
    order = RESERVE if winner == NO_WINNER else book.bids[env, winner].order
    if order == RESERVE or floor.running[env, order]:
        return
    _start(floor, book, env, order, book.bids[env, winner].option)
    for bid in book.bids[env, : book.auction[env].num_orders]:
        if not floor.running[env, bid.order]:  # a loser may have declined another machine for this one
            mark_queues(floor, env, bid.order)


@subroutine
def _start(floor: Floor, book: Book, env: int, order: int, option: int) -> None:
    start_operation(floor, env, order, option)
    book.auction[env].num_started += 1


@subroutine
def open_auction(floor: Floor, book: Book, env: int, is_planned: bool) -> None:
    """Run one shop to its next auction, or to its end.

    A lone bidder starts at once, unless the shop ``is_planned``: every idle machine with a queue is then on
    offer after every event. If no event is left although orders are, the one that is due first starts.
    """
    while not _offer_machine(floor, book, env, is_planned):
        if advance(floor, env):
            if is_planned:
                floor.changed[env] = True
        elif floor.num_open[env]:
            first = floor.open[env, 0]
            _start(floor, book, env, first, next_options(floor, env, first).start)
        else:
            book.auction[env].num_bids = book.auction[env].num_orders = book.auction[env].first = 0
            return
    survey(floor, book, env)


@inlined
def _offer_machine(floor: Floor, book: Book, env: int, is_planned: bool) -> bool:
    """List the bidders for the first machine that needs an auction, and return whether there is one."""
    _sort_by_due_date(floor.open[env, : floor.num_open[env]], book.due[env])
    for machine in range(floor.holder.shape[1]):
        if floor.changed[env, machine] and floor.holder[env, machine] == IDLE:
            floor.changed[env, machine] = False
            _list_bidders(floor, book, env, machine)
            if book.auction[env].num_bids > (0 if is_planned else 1):
                return True
            if book.auction[env].num_bids:
                _start(floor, book, env, book.bids[env, 0].order, book.bids[env, 0].option)
    return False


@inlined
def _sort_by_due_date(orders: np.ndarray, due: np.ndarray) -> None:
    """Sort by insertion, which is stable and moves only the new arrivals."""
    for index in range(1, len(orders)):
        while index and due[orders[index - 1]] > due[orders[index]]:
            orders[index - 1], orders[index] = orders[index], orders[index - 1]
            index -= 1


@inlined
def _list_bidders(floor: Floor, book: Book, env: int, machine: int) -> None:
    auction, bids = book.auction[env], book.bids[env]
    candidates = bids[: _list_candidates(floor, env, machine, bids)]
    earliest_end = np.inf
    has_queue, may_idle = False, True
    for bid in candidates:
        earliest_end = min(earliest_end, bid.arrival + bid.duration)
        if not floor.running[env, bid.order]:
            has_queue = True
            may_idle = may_idle and _has_better_machine(floor, env, bid)
    count = 0
    for bid in candidates:
        if has_queue and bid.arrival <= (1.0 - TINY) * earliest_end:
            bids[count] = bid
            count += 1
    bids[count].order = RESERVE
    auction.machine, auction.first = machine, 0
    auction.num_orders = count
    auction.num_bids = count + (has_queue and may_idle)


@inlined
def _list_candidates(floor: Floor, env: int, machine: int, bids: Any) -> int:
    """Begin a bid for each order whose next operation can run on ``machine``, and return their number."""
    count = 0
    for order in floor.open[env, : floor.num_open[env]]:
        for index in next_options(floor, env, order):
            option = floor.options[env, index]
            if option.machine == machine:
                bid = bids[count]
                bid.order, bid.option, bid.family = order, index, option.family
                bid.arrival = max(floor.ready[env, order] - floor.clock[env], 0.0)
                bid.setup = setup_after(option, floor.family[env, machine])
                bid.duration = bid.setup + option.time
                count += 1
                break
    return count


@inlined
def _has_better_machine(floor: Floor, env: int, bid: Any) -> bool:
    """Return whether a quicker machine is busy, or one that is as quick is about to be on offer."""
    for index in next_options(floor, env, bid.order):
        option = floor.options[env, index]
        is_busy = floor.holder[env, option.machine] != IDLE
        if is_busy or floor.changed[env, option.machine]:
            margin = _EQUALLY_QUICK if is_busy else -_EQUALLY_QUICK
            if (1.0 + margin) * duration_of(floor, env, option) < bid.duration:
                return True
    return False
