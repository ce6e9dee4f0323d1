"""Plays the order book's auctions that take place in a shop's present state.

Axes: O options, M machines, K bidders, X features.
"""

from collections.abc import Callable, Set
from dataclasses import dataclass, field, replace
from itertools import compress

import numpy as np
import pandas as pd

from camac_dra.apps.shop.running_shop.state import Operation, ShopState
from camac_dra.environment.dynamics import World
from camac_dra.environment.scenarios.job_shop.events import Floor
from camac_dra.environment.scenarios.job_shop.order_book.auctions import open_book, settle_rounds
from camac_dra.environment.scenarios.job_shop.order_book.baselines import Expert, MostWorkRemaining
from camac_dra.environment.scenarios.job_shop.order_book.features import describe_round
from camac_dra.environment.scenarios.job_shop.order_book.priorities import Formula, Rule, rule_bids
from camac_dra.environment.scenarios.job_shop.order_book.survey import RESERVE, Book
from camac_dra.utils.shop import Shop

_TOLERANCE = 1e-6  # in mean operation times
_OVERDUE_FACTOR = 10.0  # on the longest operation
_BY_OPTION = ("order", "machine", "time", "step", "setup", "family", "running")


@dataclass(frozen=True)
class Auction:
    """An idle machine and its K bidders. Its methods work only until the winner is chosen."""

    machine: object  # as the shop names it
    bidders: list[Operation | None]  # by due date, then by arrival; None is the machine's bid to stay idle
    _world: World = field(repr=False)

    def features(self) -> np.ndarray:
        """Return the bidders' observations (K, X) in float32, as the agents and their ONNX file take them."""
        return describe_round(self._world, len(self.bidders))[0]

    def choice_of(self, rule: Rule | None = None) -> int:
        """Return the index of a rule's winner. The default is ``expert``, and ``mwkr`` without due dates."""
        rule = rule or Expert.rule
        if not self._world["has_due_dates"][0]:
            rule = rule if rule.formula == Formula.MWKR else MostWorkRemaining.rule
        return int(rule_bids(self._world, rule, len(self.bidders)).argmax())


class Dispatcher:
    """Turns each state of one shop into the operations to start now.

    As in the simulator, a machine that chose to stay idle is offered again only once its queue grows. That
    memory covers only the open orders, and is dropped whenever the shop leaves the expected course. Without
    it, every idle machine is on offer, so a new dispatcher can take over at any time.
    """

    def __init__(self) -> None:
        self._arrivals: dict[str, int] = {}  # the released orders' ranks
        self._declined: set[Operation] = set()  # the queues of the machines that stayed idle
        self._unstarted: set[Operation] = set()  # after the last starts
        self._running: dict[Operation, float] = {}  # after the last starts, with the most time left
        self._last: ShopState | None = None

    def decide(self, state: ShopState, choose: Callable[[Auction], int]) -> list[Operation]:
        """Return the starts, all of waiting operations on idle machines, with no order or machine twice.

        ``choose`` returns the index of an auction's winner. An order without a rival starts without one.
        """
        if state.shop is None or not state.is_working_time:
            self._declined = set()
            return []
        shop, operations = state.shop, state.operations
        running = np.zeros(len(shop.time), bool) if shop.running is None else shop.running  # (O,)
        is_released = np.ones(len(shop.orders), bool) if shop.release is None else shop.release <= 0.0
        is_waiting = state.is_waiting  # (O,)
        if not self._is_on_course(state, shop, running):
            self._declined = set()
        is_offered = is_waiting & np.array([each not in self._declined for each in operations])
        self._note_arrivals(list(compress(shop.orders, is_released)))
        started = self._play(state, shop, shop.machine[is_offered], choose) & is_waiting
        self._remember(state, shop, running | started, is_waiting)
        return list(compress(operations, started))

    def _is_on_course(self, state: ShopState, shop: Shop, running: np.ndarray) -> bool:
        """Return whether the idle machines' reasons to wait still hold."""
        is_stopped = shop.available is not None and shop.available.any()
        if self._last is None or is_stopped or not running.any() or not shop.time[running].all():
            return False
        in_progress = dict(zip(compress(state.operations, running), shop.time[running], strict=True))
        unstarted = set(state.operations).difference(in_progress)
        elapsed, tolerance = state.time_since(self._last), _TOLERANCE * shop.time.mean()
        is_punctual = all(
            elapsed + left <= self._running.get(operation, -np.inf) + tolerance
            for operation, left in in_progress.items()
        )
        before, after = _priorities(self._last, 0.0).align(_priorities(state, elapsed), "inner")
        is_followed = unstarted.isdisjoint(self._running) and self._unstarted <= unstarted
        return is_followed and is_punctual and np.allclose(before, after, rtol=0.0, atol=tolerance)

    def _note_arrivals(self, released: list[str]) -> None:
        by_arrival = sorted(released, key=lambda name: self._arrivals.get(name, len(self._arrivals)))
        self._arrivals = {name: rank for rank, name in enumerate(by_arrival)}

    def _play(
        self, state: ShopState, shop: Shop, offered: np.ndarray, choose: Callable[[Auction], int]
    ) -> np.ndarray:
        """Auction the ``offered`` machines, and return a mask (O,) of the options that begin at time 0."""
        shop = _with_overdue_estimates(shop)
        # Real times only place the later events, none of which may fall on time 0.
        world = open_book([shop], [shop.time + (shop.time.max() or 1.0)], 0.0)
        floor, book = Floor.of(world), Book.of(world)
        auction = book.auction[0]
        if floor.clock[0] == 0.0:
            waiting = floor.open[0, : floor.num_open[0]]
            waiting[:] = sorted(waiting, key=lambda order: self._arrivals.get(shop.orders[order], 0))
            floor.changed[0] = np.isin(np.arange(len(shop.machines)), offered)
            _settle(floor, book, None)  # the book opened with every machine on offer
        while floor.clock[0] == 0.0 and auction["num_bids"]:
            bids = book.bids[0, : auction["num_bids"]]
            bidders = [None if bid["order"] == RESERVE else state.operations[bid["option"]] for bid in bids]
            machine = state.operations[bids[0]["option"]].machine
            _settle(floor, book, choose(Auction(machine, bidders, world)))
        return floor.chosen[0] & (floor.starts[0, shop.order, shop.position] == 0.0)

    def _remember(self, state: ShopState, shop: Shop, running: np.ndarray, is_waiting: np.ndarray) -> None:
        """Store the course that the shop is expected to take, given the options (O,) that will be running."""
        is_unstarted = ~np.isin(shop.operation, shop.operation[running])
        is_declined = is_waiting & is_unstarted & ~np.isin(shop.machine, shop.machine[running])
        if shop.available is not None:
            is_declined &= shop.available[shop.machine] <= 0.0
        self._declined = set(compress(state.operations, is_declined))
        self._unstarted = set(compress(state.operations, is_unstarted))
        self._running = dict(zip(compress(state.operations, running), _durations(shop)[running], strict=True))
        self._last = state


def restricted(state: ShopState, options: Set[Operation], machines: Set[str]) -> ShopState:
    """Return a state in which some waiting options and some machines, given by name, cannot be chosen.

    An order is left out if its next step has no other option. The machines stop for too long to wait for.
    """
    if (shop := state.shop) is None or not (options or machines):
        return state
    kept = np.array([each not in options for each in state.names])  # (O,)
    has_option = np.isin(np.arange(len(shop.orders)), shop.order[kept & (shop.position == 0)])
    if not has_option.any():
        return ShopState(state.now)
    if machines:
        available = np.zeros(len(shop.machines)) if shop.available is None else shop.available
        is_stopped = [machine in machines for machine in shop.machines]
        shop = replace(shop, available=np.where(is_stopped, endless_wait(shop), available))
    fields = {name: getattr(shop, name) for name in _BY_OPTION}
    operations = list(compress(state.operations, kept & has_option[shop.order]))
    shop = replace(shop, **{name: column[kept] for name, column in fields.items() if column is not None})
    return replace(state, shop=shop.subset(shop.name, has_option), operations=operations)


def _durations(shop: Shop) -> np.ndarray:
    """Return the time (O,) of each option with its set-up."""
    return shop.time if shop.setup is None else shop.time + shop.setup


def _priorities(state: ShopState, clock: float) -> pd.DataFrame:
    """Return the weight and the due date by order, on a clock that now shows ``clock``."""
    assert state.shop is not None
    shop = state.shop
    due = np.inf if shop.due is None else shop.due + clock
    return pd.DataFrame(
        {"due": due, "weight": 1.0 if shop.weight is None else shop.weight}, list(shop.orders)
    )


def _with_overdue_estimates(shop: Shop) -> Shop:
    """Let a running operation with no time left last so long that no order or machine waits for it."""
    if shop.running is None:
        return shop
    return replace(shop, time=np.where(shop.running & (shop.time == 0.0), endless_wait(shop), shop.time))


def endless_wait(shop: Shop) -> float:
    """Return a time for which no order or machine would wait."""
    return _OVERDUE_FACTOR * (_durations(shop).max() or 1.0)


def _settle(floor: Floor, book: Book, winner: int | None) -> None:
    grants = np.arange(book.auction[0]["num_bids"])[None] == winner
    settle_rounds(floor, book, grants, False)
