"""Follows a shop from state to state, to find its hold-ups and to dispatch around them.

Orders, steps and machines go by their `Operation.names`.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Collection
from dataclasses import replace
from itertools import compress

import numpy as np

from camac_dra.apps.shop.running_shop.dispatcher import endless_wait, restricted
from camac_dra.apps.shop.running_shop.odd_rows import PartialState
from camac_dra.apps.shop.running_shop.state import Operation, ShopState
from camac_dra.config.schema.base import shown

_ALLOWANCE = 1.5  # times the time first reported, until an operation or a stop is late
_MAX_TIME_LEFT = 100.0  # times the longest operation that has waited; more is taken for a placeholder
# All of these count decisions.
MAX_MISSES = 4  # of one start, before it is set aside
UNCHANGED_PER_MISS = 5  # an unchanged state may be an old one, so it is weaker evidence
FIRST_PAUSE, MAX_PAUSE = 5, 40  # until a start is tried again; the pause doubles
MAX_STANDSTILL = 10  # of the shop, or of a machine that should be free by now
MAX_UNCHANGED = 15  # a clock in whole minutes stands for 12 at the default interval


class Watch:
    """Names the hold-ups of one shop. It has no I/O, and its memory covers only the open orders.

    Attributes:
        faults: the hold-ups in the latest state, by subject. A subject stays the same while its fault lasts.
    """

    def __init__(self) -> None:
        self.faults: dict[str, str] = {}
        self._state = ShopState(math.nan)
        self._clock = 0.0  # working time since the first state
        self._unchanged = self._idle = 0  # decisions in a row
        self._advised: set[Operation] = set()  # in the last decision
        self._unconfirmed: set[Operation] | None = set()  # all advised starts, until one of them is made
        self._unconfirmed_states = 0
        self._longest = 0.0  # of the operations that have waited
        self._misses: Counter[Operation] = Counter()  # in decisions on an unchanged state
        self._last_pause: dict[Operation, int] = {}
        self._pause_left: Counter[Operation] = Counter()
        self._ends: dict[Operation, float] = {}  # of the operations that run or were advised
        # By machine and task: when it should have ended, and the decisions since.
        self._deadlines: dict[tuple[str, str], tuple[float, int]] = {}
        self._queues: dict[str, list[str]] = {}  # the orders that wait for a machine that is out of use

    @property
    def ignores_advice(self) -> bool:
        """Whether the shop has had time to make an advised start, and has never made one."""
        return self._unconfirmed is not None and self._unconfirmed_states >= MAX_MISSES

    def review(self, partial: PartialState) -> ShopState:
        """Take the next state, and return the part of it that can be dispatched."""
        self.faults = {subject: f"is set aside: {reason}" for subject, reason in partial.reasons.items()}
        state = self._without_huge_times(partial.state)
        self._confirm_starts(partial)
        self._follow_clock(state)
        self._state = state
        hidden = self._find_hidden(partial)
        stops = _stops(state)
        blocked = partial.machines | self._find_overdue(stops) | {operation.machine for operation in hidden}
        waiting = dict.fromkeys(compress(state.names, state.is_waiting))
        self._follow_starts(waiting, {*blocked, *stops, *(operation.machine for operation in state.running)})
        self._note_queues(waiting, blocked, stops)
        self._follow_idleness(is_ready=bool(waiting) and state.is_working_time)
        orders = {operation.order for operation in hidden}
        paused = {
            operation for operation in waiting if self._pause_left[operation] or operation.order in orders
        }
        return restricted(state, paused, blocked)

    def expect(self, starts: Collection[Operation]) -> None:
        """Take the starts that reached the shop, whether it accepted or rejected them."""
        self._advised = {start.names() for start in starts}
        self._ends |= {start: self._clock + self._state.times[start] for start in self._advised}
        if self._unconfirmed is not None:
            self._unconfirmed |= self._advised

    def holdups(self) -> list[str]:
        """Name all that is set aside or at a standstill, the starts not made, and the orders that wait."""
        missed = [
            f"{describe(start)} has not started" for start in self._misses if start not in self._last_pause
        ]
        queues = [
            f"machine {shown(machine)} is out of use, and is wanted by {', '.join(map(shown, orders))}"
            for machine, orders in self._queues.items()
        ]
        return [*(f"{subject} {fault}" for subject, fault in self.faults.items()), *missed, *queues]

    def _without_huge_times(self, state: ShopState) -> ShopState:
        """Treat a running operation with an implausible time left as overdue, and name its machine."""
        if (shop := state.shop) is None:
            return state
        running = np.zeros(len(shop.time), bool) if shop.running is None else shop.running
        self._longest = shop.time[~running].max(initial=self._longest)
        is_huge = running & (shop.time > _MAX_TIME_LEFT * (self._longest or math.inf))
        for each in compress(state.names, is_huge):
            self.faults[f"machine {shown(each.machine)}"] = "reports an implausible time left"
        return replace(state, shop=replace(shop, time=shop.time * ~is_huge)) if is_huge.any() else state

    def _confirm_starts(self, partial: PartialState) -> None:
        """Look for an advised start that is running, or has left the state."""
        if not self._unconfirmed:
            return
        self._unconfirmed_states += 1
        unstarted = partial.state.times.keys() - partial.state.running
        if any(start.order not in partial.orders for start in self._unconfirmed - unstarted):
            self._unconfirmed = None

    def _follow_clock(self, state: ShopState) -> None:
        last = self._state
        elapsed = state.time_since(last)
        if elapsed < 0.0:
            self.faults["the shop's clock"] = f"went back from {last.now} to {state.now}"
        if not math.isnan(elapsed):
            self._clock += elapsed
        is_same = (state.now, state.times, state.running) == (last.now, last.times, last.running)
        self._unchanged = self._unchanged + 1 if is_same else 0
        if self._unchanged >= MAX_UNCHANGED:
            self.faults["the shop's state"] = f"has stopped changing, and its clock stands at {state.now}"

    def _follow_idleness(self, *, is_ready: bool) -> None:
        """Name a shop whose clock lets none of its orders start, as a wrong time zone or epoch would."""
        state = self._state
        self._idle = self._idle + 1 if state.num_orders and not (is_ready or state.running) else 0
        if self._idle >= MAX_STANDSTILL:
            cause = "no open order is released yet" if state.is_working_time else "it is outside --hours"
            self.faults["the shop"] = f"is idle at {state.now}, since {cause}"

    def _find_hidden(self, partial: PartialState) -> set[Operation]:
        """Return the operations that have vanished before their end, and so may be in an unreadable row."""
        state = self._state
        hidden = {
            operation: end
            for operation, end in self._ends.items()
            if partial.running & {"", operation.order} and end > self._clock and operation not in state.times
        }
        for operation in hidden:
            if operation.order not in partial.orders or operation.machine not in partial.machines:
                self.faults[describe(operation)] = "may still be running, so both are set aside"
        self._ends = hidden | {operation: self._clock + state.times[operation] for operation in state.running}
        return set(hidden)

    def _find_overdue(self, stops: dict[str, float]) -> set[str]:
        """Return the machines that are busy or stopped for far longer than was first reported."""
        state = self._state
        tasks = {(machine, "its stop"): left for machine, left in stops.items()}
        for each in state.running:
            if each.machine not in stops:
                tasks[each.machine, f"step {each.step} of order {shown(each.order)}"] = state.times[each]
        deadlines, overdue = {}, set()
        for (machine, task), left in tasks.items():
            end, late = self._deadlines.get((machine, task), (self._clock + _ALLOWANCE * left, 0))
            late = late + 1 if self._clock >= end else 0
            deadlines[machine, task] = end, late
            if late >= MAX_STANDSTILL:
                overdue.add(machine)
                self.faults.setdefault(f"machine {shown(machine)}", f"is overdue: {task} should have ended")
        self._deadlines = deadlines
        return overdue

    def _note_queues(
        self, waiting: Collection[Operation], blocked: set[str], stops: dict[str, float]
    ) -> None:
        self._queues = defaultdict(list)
        for operation in waiting:
            if operation.machine in blocked or operation.machine in stops:
                self._queues[operation.machine].append(operation.order)
        for machine in self._queues:
            if self._state.shop is not None and stops.get(machine, 0.0) > endless_wait(self._state.shop):
                self.faults.setdefault(f"machine {shown(machine)}", "has a long stop, and orders wait for it")

    def _follow_starts(self, waiting: Collection[Operation], unavailable: set[str]) -> None:
        """Count the advised starts that are still possible, and pause those that were missed too often."""
        possible = {operation for operation in waiting if operation.machine not in unavailable}
        missed = sorted(self._advised & possible)
        self._advised = set()
        self._misses = Counter({start: count for start, count in self._misses.items() if start in possible})
        self._last_pause = {start: pause for start, pause in self._last_pause.items() if start in waiting}
        # While a machine tries one start, the others' pauses stand still. So every order gets its turn.
        trying = {start.machine for start in missed}
        self._pause_left -= Counter(start for start in self._pause_left if start.machine not in trying)
        for start in missed:
            self._misses[start] += 1 if self._unchanged else UNCHANGED_PER_MISS
            if self._misses[start] >= MAX_MISSES * UNCHANGED_PER_MISS:
                del self._misses[start]
                last = self._last_pause.get(start)
                pause = FIRST_PAUSE if last is None else min(2 * last, MAX_PAUSE)
                self._pause_left[start] = self._last_pause[start] = pause
        for start in self._last_pause:
            self.faults[describe(start)] = "is set aside and retried later, since the shop does not start it"


def describe(operation: Operation) -> str:
    """Name an operation for a message."""
    order, step, machine = operation.names()
    return f"step {step} of order {shown(order)} on machine {shown(machine)}"


def _stops(state: ShopState) -> dict[str, float]:
    """Return the time until each stopped machine is back."""
    if (shop := state.shop) is None or shop.available is None:
        return {}
    return {name: left for name, left in zip(shop.machines, shop.available.tolist(), strict=True) if left}
