"""Queues of work that can wait so long and no longer, played at many capacities at once.

Each agent's work is done oldest first. So its queue always holds what came last, and how much of it is how
old follows from how much waits and from what came in the last steps: nothing is kept by age. Overdue work
leaves the queue. It is done with units that would stand idle, and takes none from work that can still be in
time.

Axes: T steps, N agents, K teams, C classes of agents, W weeks, B capacities.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from concurrent.futures import CancelledError, ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import cached_property, partial
from threading import Event
from typing import TypeVar

import numpy as np

from camac_dra.environment.allocation.deadlines import Order
from camac_dra.planning.queue_loop import QUEUE, Arrivals, Cursor, Policy, play_steps

TINY = 1e-12
_THREADS = min(os.cpu_count() or 1, 4)  # each one reserves address space, which may be limited
_THREADED = 100_000  # steps times agents from which threads pay

Result = TypeVar("Result")


@dataclass(frozen=True)
class Classes:
    """Agents grouped by patience and worth, which is all that an order knows of them."""

    patience: np.ndarray  # (C,)
    worth: np.ndarray  # (C,)
    of_agent: np.ndarray  # (N,)


@dataclass(frozen=True)
class Work:
    """What agents ask for of one resource, how long that can wait, and what their teams have today."""

    amounts: np.ndarray  # (T, N) units for one step
    patience: np.ndarray  # (N,) steps within which work must be done, that in which it comes included
    worth: np.ndarray  # (N,) of a unit that is done on time
    team: np.ndarray  # (N,) number of each agent's team
    quotas: np.ndarray  # (K,) units
    steps_in_week: int = 168

    @cached_property
    def week(self) -> np.ndarray:
        """Number of each step's week (T,); less than half a week at the end belongs to the one before."""
        steps = np.arange(len(self.amounts))
        last = max(0, round(len(steps) / self.steps_in_week) - 1)
        return np.minimum(steps // self.steps_in_week, last)

    @cached_property
    def classes(self) -> Classes:
        """The classes of the agents."""
        pairs, of_agent = np.unique(np.stack([self.patience, self.worth]), axis=1, return_inverse=True)
        return Classes(pairs[0].astype(int), pairs[1], of_agent.ravel())

    @cached_property
    def totals(self) -> np.ndarray:
        """Units that all agents together ask for, (T,)."""
        return np.asarray(self.amounts.sum(axis=1))

    @property
    def today(self) -> float:
        """Units that all teams have together."""
        return float(self.quotas.sum())

    @property
    def wanted(self) -> float:
        """Units that are wanted on average."""
        return float(self.totals.mean())

    @property
    def busiest_week(self) -> float:
        """Units that are wanted on average in the week in which most are."""
        by_week = np.bincount(self.week, self.totals) / np.bincount(self.week)
        return float(by_week.max())

    @property
    def peak(self) -> float:
        """Units that are wanted when most are."""
        return float(self.totals.max())

    @cached_property
    def _arrivals(self) -> Arrivals:
        steps = np.flatnonzero(self.totals)
        amounts = np.require(
            self.amounts if len(steps) == len(self.totals) else self.amounts[steps], float, ["C", "W"]
        )
        cumulative = np.zeros((len(steps) + 1, len(self.team)))
        np.cumsum(amounts, axis=0, out=cumulative[1:])
        longest = int(self.patience.max())
        horizon = len(self.totals) + longest - 1
        rows_until = np.searchsorted(steps, np.arange(horizon - 1, -longest - 1, -1), "right")
        return Arrivals(
            np.append(steps, horizon),
            amounts,
            self.totals[steps].astype(float),
            cumulative,
            np.append(0, self.week[steps]).astype(np.uint32),
            rows_until.astype(np.uint32),
            int(self.steps_in_week),
        )

    @cached_property
    def _demanded(self) -> np.ndarray:
        """Units that each team asks for in each week, (W, K)."""
        starts = np.searchsorted(self._arrivals.weeks[1:], np.arange(1, self.week[-1] + 1))
        weeks = np.split(self._arrivals.amounts, starts)
        return np.array([np.bincount(self.team, week.sum(axis=0), len(self.quotas)) for week in weeks])

    @cached_property
    def _total_worth(self) -> float:
        return float(self._arrivals.cumulative[-1] @ self.worth)

    @cached_property
    def _queues(self) -> np.ndarray:
        """Empty queues, sorted by team, (N,)."""
        agents = np.argsort(self.team, kind="stable")
        queues = np.zeros(len(agents), QUEUE)
        queues["agent"] = agents
        queues["team"] = self.team[agents]
        queues["column"] = self.classes.of_agent[agents]
        queues["slack"] = self.patience[agents] - 1
        return queues

    @cached_property
    def _by_class(self) -> Work:
        """The same work as that of one team, with one agent for each class."""
        classes = self.classes
        return replace(
            self,
            amounts=self.amounts @ np.equal.outer(classes.of_agent, np.arange(len(classes.worth))),
            patience=classes.patience,
            worth=classes.worth,
            team=np.zeros(len(classes.worth), int),
            quotas=np.array([self.today]),
        )


@dataclass(frozen=True)
class Rule:
    """A way of sharing: an order in which work is done, and whose units do it."""

    order: Order  # of the work's classes
    fixed: bool = False  # each team has its own units, and nobody else uses them
    lent: bool = False  # each team has its own units first; what it leaves idle is for all
    hold: int = 1  # steps for which an order that is not static is kept while no work arrives, ends or is due

    @property
    def static(self) -> bool:
        """Whether waiting work keeps its order, as time passes and at any load. Learned bids do not.

        More units then leave no work waiting longer.
        """
        return len(self.order.loads) == 0

    @property
    def ignores_teams(self) -> bool:
        """Whether all agents of a class have the same share of their work served, step by step."""
        return self.static and not (self.fixed or self.lent)

    @property
    def identity(self) -> tuple[bool, bool, bytes]:
        """What two rules have in common that always do the same."""
        return self.fixed, self.lent, self.order.newest.tobytes()

    @cached_property
    def _policy(self) -> Policy:
        newest = np.ascontiguousarray(self.order.newest, np.uint32)
        return Policy(
            newest, self.order.loads, self.fixed, self.lent, sys.maxsize if self.static else self.hold
        )


@dataclass(frozen=True)
class Outcome:
    """What became of all work at each capacity, by the week in which it came."""

    demanded: np.ndarray  # (W, K) units
    overdue: np.ndarray  # (B, W, K) units that were not done on time
    waits: np.ndarray  # (B, W, K) steps that units waited within that week, all added up
    undone: np.ndarray  # (B, K) of the overdue units, those that were still not done at the end
    hopeless: np.ndarray  # (B, K) whether a team had no units and could get none
    worth: np.ndarray  # (B,) of all units that were done on time

    @property
    def in_time(self) -> np.ndarray:
        """Share of each week's work that was done on time, (B, W)."""
        return 1.0 - self.overdue.sum(axis=2) / np.maximum(self.demanded.sum(axis=1), TINY)

    @property
    def total_in_time(self) -> np.ndarray:
        """Share of all work that was done on time, (B,)."""
        return 1.0 - self.overdue.sum(axis=(1, 2)) / max(self.demanded.sum(), TINY)

    @property
    def mean_waits(self) -> np.ndarray:
        """Steps that a unit waited on average, by week and team, (B, W, K)."""
        return self.waits / np.maximum(self.demanded, TINY)

    @property
    def total_waits(self) -> np.ndarray:
        """Steps that a unit waited on average, by team, (B, K)."""
        return self.waits.sum(axis=1) / np.maximum(self.demanded.sum(axis=0), TINY)

    def shares(self) -> dict[str, np.ndarray]:
        """Return what became of all work as shares of it (B,), which add up to 1.

        ``served`` was done on time and ``late`` afterwards; ``waiting`` is overdue and was not done yet when
        all was over; ``lost`` is the same of teams that had no units and could get none.
        """
        overdue = self.overdue.sum(axis=1)  # (B, K)
        parts = {
            "served": self.demanded.sum(axis=0) - overdue,
            "late": overdue - self.undone,
            "waiting": np.where(self.hopeless, 0.0, self.undone),
            "lost": np.where(self.hopeless, self.undone, 0.0),
        }
        return {name: part.sum(axis=1) / max(self.demanded.sum(), TINY) for name, part in parts.items()}


def play(
    work: Work, rule: Rule, capacities: np.ndarray, seen: list[tuple[np.ndarray, np.ndarray]] | None = None
) -> Outcome:
    """Play all steps at each capacity (B,), and play on until all work is done or overdue.

    ``seen`` gets the number of each step's load (B,), and the first place in the order whose work was not all
    done then (B,).
    """
    played = _map(partial(_play_at, work, rule, record=seen is not None), work, capacities)
    if seen is not None:
        loads, places = np.array([margins for _, margins in played]).T  # (steps, B) each
        seen.extend(zip(loads, places, strict=True))
    by_capacity = {
        name: np.concatenate([getattr(outcome, name) for outcome, _ in played])
        for name in ("overdue", "waits", "undone", "hopeless", "worth")
    }
    return Outcome(work._demanded, **by_capacity)


def share_in_time(work: Work, rule: Rule, capacities: np.ndarray) -> np.ndarray:
    """Return ``play(work, rule, capacities).total_in_time`` (B,), in less time and memory.

    Where the rule ignores teams, all agents of a class are played as one.
    """
    if rule.ignores_teams:
        work = work._by_class

    def share(capacity: float, stop: Event) -> float:
        outcome, _ = _play_at(work, rule, capacity, stop)
        return float(outcome.total_in_time[0])

    return np.array(_map(share, work, capacities))


def _map(function: Callable[[float, Event], Result], work: Work, capacities: np.ndarray) -> list[Result]:
    """Return the function's result at each capacity, from several threads if the work is large.

    The function's event is set after an error or Ctrl-C, so that the threads end soon.
    """
    stop = Event()
    if len(capacities) <= 2 or work.amounts.size < _THREADED:
        return [function(units, stop) for units in capacities]
    first = function(capacities[0], stop)  # compiles and fills the caches, once
    with ThreadPoolExecutor(_THREADS) as threads:
        try:
            return [first, *threads.map(lambda units: function(units, stop), capacities[1:])]
        finally:
            stop.set()


def _play_at(
    work: Work, rule: Rule, capacity: float, stop: Event, record: bool = False
) -> tuple[Outcome, np.ndarray]:
    """Return the outcome at one capacity and, if recorded, each step's load and marginal place (steps, 2)."""
    quotas = work.quotas * (capacity / max(work.today, TINY))  # (K,)
    queues = work._queues.copy()
    queues["quota"] = quotas[queues["team"]]
    active = np.zeros(len(queues), np.uint32)
    overdue, waits = np.zeros((2, *work._demanded.shape))
    margins = _margins_if_all_fits(work, rule.order, capacity) if record else np.zeros((0, 2), int)
    policy = rule._policy._replace(max_span=1) if record else rule._policy
    cursor = Cursor(0, 0, 0, 0)
    while cursor.step < work._arrivals.steps[-1]:
        if stop.is_set():
            raise CancelledError
        cursor = play_steps(
            work._arrivals, policy, float(capacity), queues, active, overdue, waits, margins, cursor
        )
    outcome = Outcome(
        work._demanded,
        overdue[None],
        waits[None],
        undone=np.bincount(queues["team"], queues["undone"], len(quotas))[None],
        hopeless=np.broadcast_to((quotas if rule.fixed else capacity) <= 0.0, (1, len(quotas))),
        worth=np.array([work._total_worth - (queues["missed"] * work.worth[queues["agent"]]).sum()]),
    )
    return outcome, margins


def _margins_if_all_fits(work: Work, order: Order, capacity: float) -> np.ndarray:
    """Return the load and marginal place (steps, 2) that hold for the steps which the loop skips."""
    margins = np.zeros((work._arrivals.steps[-1], 2), int)
    margins[: len(work.totals), 0] = np.searchsorted(order.loads, work.totals / max(capacity, TINY))
    margins[:, 1] = order.newest.shape[1] - 1
    return margins
