"""The priorities of the order book's dispatching rules.

Every rule also routes: an order declines a machine if it would end earlier on another. Orders that decline
rank below the reserve, so they start only if the machine may not stay idle.

Axes: B environments.
"""

import math
from enum import IntEnum
from typing import Any, NamedTuple

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.scenarios.job_shop.events import Floor
from camac_dra.environment.scenarios.job_shop.order_book.auctions import (
    NO_WINNER,
    award,
    open_auction,
    round_of,
)
from camac_dra.environment.scenarios.job_shop.order_book.survey import RESERVE, TINY, Book
from camac_dra.utils.compilation import compiled, inlined, subroutine
from camac_dra.utils.shop import NO_FAMILY

_NOT_WAITED_FOR, _DECLINES, _STAYS_IDLE, _ACCEPTS = range(4)  # ranks, which count before any priority


class Formula(IntEnum):
    """The kinds of priority."""

    EDD = 0
    ATCS = 1
    EXPERT = 2
    MWKR = 3


class Rule(NamedTuple):
    """A formula with its constants. Those that it does not use are 0."""

    formula: Formula
    queue_odds: float  # in routing: the weight of another machine's queue, as odds
    detour: float  # in routing: the penalty on time lost against the quickest machine
    setup: float = 0.0  # the penalty on a set-up
    horizon: float = 0.0  # the slack, in the bidders' mean durations, over which priority falls by e
    own_horizon: float = 0.0  # the same in the order's remaining work, as in the rule COVERT
    waits: float = 0.0  # the expected waiting per unit of later work
    arrival: float = 0.0  # the penalty on keeping the machine waiting; if 0, it never waits
    waste: float = 0.0  # the penalty on time lost against the quickest machine
    duration: float = 0.0  # the penalty on the operation's duration
    next_queue: float = 0.0  # the penalty on the queue at the following machine
    tail: float = 0.0  # the penalty on later work
    shared_setup: float = 0.0  # the penalty on a set-up, divided among the bidders of its family
    sharing: float = 0.0  # the exponent on their number


def rule_bids(world: World, rule: Rule, num_agents: int) -> np.ndarray:
    """Return bids (B, num_agents): 1 for the rule's choice in the current round, and otherwise 0."""
    bids = np.zeros((len(world["clock"]), num_agents))
    _mark_choices(Floor.of(world), Book.of(world), rule, bids)
    return bids


def play_rule(world: World, rule: Rule) -> None:
    """Play all shops to their end, in place. The result is that of an environment, without its overhead."""
    _play_shops(Floor.of(world), Book.of(world), rule, is_planned=False)


@compiled
def _mark_choices(floor: Floor, book: Book, rule: Rule, bids: np.ndarray) -> None:
    for env, auction in enumerate(book.auction):
        if auction.num_bids:
            bids[env, _choose(floor, book, env, rule, round_of(auction, bids.shape[1])) - auction.first] = 1.0


@compiled
def _play_shops(floor: Floor, book: Book, rule: Rule, is_planned: bool) -> None:
    """``is_planned`` is an argument, because a literal would compile `open_auction` a second time."""
    for env, auction in enumerate(book.auction):
        while auction.num_bids:
            award(floor, book, env, _choose(floor, book, env, rule, range(auction.num_bids)))
            open_auction(floor, book, env, is_planned)


@subroutine
def _choose(floor: Floor, book: Book, env: int, rule: Rule, candidates: range) -> int:
    """Return the best bid among the ``candidates``. Ties go to the earliest due date."""
    rivals, unit = book.bids[env, : book.auction[env].num_orders], book.auction[env].unit
    mean_duration, mean_setup = 0.0, TINY * unit
    for bid in rivals:
        mean_duration += bid.duration / len(rivals)
        mean_setup += floor.options[env, bid.option].setup / len(rivals)
    winner, best = NO_WINNER, (-1, 0.0)
    for index in candidates:
        bid = book.bids[env, index]
        if bid.order == RESERVE:
            standing = _STAYS_IDLE, 0.0
        elif floor.running[env, bid.order] and not rule.arrival:
            standing = _NOT_WAITED_FOR, 0.0
        else:
            rank = _DECLINES if _routing_loss(rule, bid) > TINY * unit else _ACCEPTS
            standing = rank, _priority(rule, bid, rivals, mean_duration, mean_setup)
        if standing > best:
            winner, best = index, standing
    return winner


@inlined
def _waste(bid: Any) -> float:
    return max(bid.duration - bid.shortest, 0.0)


@inlined
def _routing_loss(rule: Rule, bid: Any) -> float:
    """Return how much worse this machine is than the order's best alternative."""
    regret = (bid.regret + rule.queue_odds * bid.queued_regret) / (1.0 + rule.queue_odds)
    return regret + rule.detour * _waste(bid)


@inlined
def _priority(rule: Rule, bid: Any, rivals: Any, mean_duration: float, mean_setup: float) -> float:
    if rule.formula == Formula.EDD:
        return -bid.allowance - rule.setup * bid.setup
    delay = rule.setup * bid.setup + rule.arrival * bid.arrival
    if rule.formula == Formula.MWKR:
        return bid.tail + (1.0 - rule.duration) * bid.duration - rule.waste * _waste(bid) - delay
    horizon = rule.horizon * mean_duration + rule.own_horizon * (bid.duration + bid.tail)
    earliness = max(bid.slack - rule.waits * bid.tail, 0.0) / horizon
    if rule.formula == Formula.ATCS:
        return math.log(bid.weight / bid.duration) - earliness - delay / mean_setup
    effort = bid.duration + rule.waste * _waste(bid) + rule.next_queue * bid.next_queue + rule.tail * bid.tail
    if bid.setup:
        effort += rule.shared_setup * bid.setup / _family_size(bid, rivals) ** rule.sharing
    return math.log(bid.weight / effort) - earliness - delay / mean_duration


@inlined
def _family_size(bid: Any, rivals: Any) -> int:
    size = 0
    for rival in rivals:
        size += rival.family == bid.family != NO_FAMILY
    return max(size, 1)
