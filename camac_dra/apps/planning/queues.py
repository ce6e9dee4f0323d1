"""Simulation of queues with deadlines, at many capacities at once.

Each agent's work is served oldest first, so the work left in a queue is always the work that arrived last.
The ages of the queued work can therefore be computed from the backlog and the arrival history, and are not
stored. Work that misses its deadline leaves the queue. Such overdue work is served only from idle capacity,
so it never displaces work that can still be on time.

Axes: T steps, N agents, K teams, C classes of agents, W weeks, B capacities.
"""

import os
import sys
from collections.abc import Callable
from concurrent.futures import CancelledError, ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import cached_property, partial
from threading import Event

import numpy as np

from camac_dra.apps.planning.queue_loop import QUEUE, Arrivals, CompiledRule, Cursor, simulate_steps
from camac_dra.environment.allocation.deadlines import Order

TINY = 1e-12
_THREADS = min(os.cpu_count() or 1, 4)  # each one reserves address space, which may be limited
_MIN_THREADED_SIZE = 100_000  # steps times agents above which threading pays off


@dataclass(frozen=True)
class WorkClasses:
    """Agents grouped by the deadline and value of their work, which alone decide the order of service."""

    patience: np.ndarray  # (C,)
    worth: np.ndarray  # (C,)
    of_agent: np.ndarray  # (N,)


@dataclass(frozen=True)
class Work:
    """The workload for one resource: each agent's demand, deadline and value, and each team's quota."""

    amounts: np.ndarray  # (T, N) units for one step
    patience: np.ndarray  # (N,) deadline in steps, including the step of arrival
    worth: np.ndarray  # (N,) value of a unit that is done on time
    team: np.ndarray  # (N,) index of each agent's team
    quotas: np.ndarray  # (K,) units
    steps_in_week: int = 168

    @cached_property
    def week(self) -> np.ndarray:
        """The week index of each step (T,). A final week less than half complete joins the previous one."""
        steps = np.arange(len(self.amounts))
        last = max(0, round(len(steps) / self.steps_in_week) - 1)
        return np.minimum(steps // self.steps_in_week, last)

    @cached_property
    def classes(self) -> WorkClasses:
        """The agents, grouped by deadline and value."""
        pairs, of_agent = np.unique(np.stack([self.patience, self.worth]), axis=1, return_inverse=True)
        return WorkClasses(pairs[0].astype(int), pairs[1], of_agent.ravel())

    @cached_property
    def totals(self) -> np.ndarray:
        """Total demand in each step, (T,)."""
        return np.asarray(self.amounts.sum(axis=1))

    @property
    def today(self) -> float:
        """Current capacity: the sum of the teams' quotas."""
        return float(self.quotas.sum())

    @property
    def mean_demand(self) -> float:
        """Mean demand per step."""
        return float(self.totals.mean())

    @property
    def busiest_week(self) -> float:
        """Mean demand per step in the busiest week."""
        by_week = np.bincount(self.week, self.totals) / np.bincount(self.week)
        return float(by_week.max())

    @property
    def peak(self) -> float:
        """Highest demand in any step."""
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
        """Total demand by week and team, (W, K)."""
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
        """The workload as a single team, with agents of the same deadline and value of work merged."""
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
    """A rule for sharing capacity: the priority order of waiting work, and the role of the teams' quotas."""

    order: Order  # of the work's classes
    fixed: bool = False  # each team uses only its own quota
    lent: bool = False  # each team uses its own quota first, and idle quota is shared
    hold: int = 1  # steps for which a non-static order is kept while no work arrives, ends or is due

    @property
    def static(self) -> bool:
        """Whether the rule's priorities stay the same at all times and under any load.

        This is false for a rule that uses learned bids. If it is true, adding capacity never makes any work
        wait longer.
        """
        return len(self.order.loads) == 0

    @property
    def ignores_teams(self) -> bool:
        """Whether the rule treats work the same regardless of the team that it belongs to.

        If so, agents with the same deadline and the same value of work can be simulated as a single agent.
        """
        return self.static and not (self.fixed or self.lent)

    @property
    def identity(self) -> tuple[bool, bool, bytes]:
        """A hashable key that is equal for rules that behave identically."""
        return self.fixed, self.lent, self.order.newest.tobytes()

    @cached_property
    def _policy(self) -> CompiledRule:
        newest = np.ascontiguousarray(self.order.newest, np.uint32)
        return CompiledRule(
            newest, self.order.loads, self.fixed, self.lent, sys.maxsize if self.static else self.hold
        )


@dataclass(frozen=True)
class QueueOutcome:
    """Simulation results at each capacity, grouped by the week in which the work arrived."""

    demanded: np.ndarray  # (W, K) units
    overdue: np.ndarray  # (B, W, K) units that were not done on time
    waits: np.ndarray  # (B, W, K) total waiting time within that week, in unit-steps
    undone: np.ndarray  # (B, K) overdue units still unserved at the end
    starved: np.ndarray  # (B, K) whether a team had no units and could get none
    worth: np.ndarray  # (B,) total value of the units done on time

    @property
    def in_time(self) -> np.ndarray:
        """Share of each week's work that was done on time, (B, W)."""
        return 1.0 - self.overdue.sum(axis=2) / np.maximum(self.demanded.sum(axis=1), TINY)

    @property
    def total_in_time(self) -> np.ndarray:
        """Share of all work that was done on time, over all weeks, (B,)."""
        return 1.0 - self.overdue.sum(axis=(1, 2)) / max(self.demanded.sum(), TINY)

    @property
    def mean_waits(self) -> np.ndarray:
        """Mean number of steps that a unit of work waits, by week and team, (B, W, K)."""
        return self.waits / np.maximum(self.demanded, TINY)

    @property
    def total_waits(self) -> np.ndarray:
        """Mean number of steps that a unit of each team's work waits, over all weeks, (B, K)."""
        return self.waits.sum(axis=1) / np.maximum(self.demanded.sum(axis=0), TINY)

    def shares(self) -> dict[str, np.ndarray]:
        """Return the share of all work (B,) in each of four final states; the shares sum to 1.

        - ``served``: done on time.
        - ``late``: done after its deadline.
        - ``waiting``: overdue and still unserved when the simulation ends.
        - ``lost``: never served, because its team had no capacity and could not borrow any.
        """
        overdue = self.overdue.sum(axis=1)  # (B, K)
        parts = {
            "served": self.demanded.sum(axis=0) - overdue,
            "late": overdue - self.undone,
            "waiting": np.where(self.starved, 0.0, self.undone),
            "lost": np.where(self.starved, self.undone, 0.0),
        }
        return {name: part.sum(axis=1) / max(self.demanded.sum(), TINY) for name, part in parts.items()}


def simulate_queues(
    work: Work, rule: Rule, capacities: np.ndarray, history: list[tuple[np.ndarray, np.ndarray]] | None = None
) -> QueueOutcome:
    """Simulate the workload at each capacity (B,), until all work is done or overdue.

    If ``history`` is given, a pair of arrays (B,) is appended to it for each step. The first holds the load
    level, which is the ratio of waiting work to capacity, discretised. The second holds the priority rank at
    which the capacity ran out.
    """
    results = _map_capacities(
        partial(_simulate_capacity, work, rule, record=history is not None), work, capacities
    )
    if history is not None:
        loads, positions = np.array([margins for _, margins in results]).T  # (steps, B) each
        history.extend(zip(loads, positions, strict=True))
    by_capacity = {
        name: np.concatenate([getattr(outcome, name) for outcome, _ in results])
        for name in ("overdue", "waits", "undone", "starved", "worth")
    }
    return QueueOutcome(work._demanded, **by_capacity)


def share_in_time(work: Work, rule: Rule, capacities: np.ndarray) -> np.ndarray:
    """Return the share of all work done on time at each capacity (B,); cheaper than `simulate_queues`.

    If the rule ignores teams, agents with equal deadline and value are simulated as one.
    """
    if rule.ignores_teams:
        work = work._by_class

    def share(capacity: float, stop: Event) -> float:
        outcome, _ = _simulate_capacity(work, rule, capacity, stop)
        return float(outcome.total_in_time[0])

    return np.array(_map_capacities(share, work, capacities))


def _map_capacities[Result](
    function: Callable[[float, Event], Result], work: Work, capacities: np.ndarray
) -> list[Result]:
    """Call ``function`` per capacity, in threads if large. Its event means stop, after an error or Ctrl-C."""
    stop = Event()
    if len(capacities) <= 2 or work.amounts.size < _MIN_THREADED_SIZE:
        return [function(units, stop) for units in capacities]
    first = function(capacities[0], stop)  # compiles and fills the caches, once
    with ThreadPoolExecutor(_THREADS) as threads:
        try:
            return [first, *threads.map(lambda units: function(units, stop), capacities[1:])]
        finally:
            stop.set()


def _simulate_capacity(
    work: Work, rule: Rule, capacity: float, stop: Event, record: bool = False
) -> tuple[QueueOutcome, np.ndarray]:
    """Simulate the workload at one capacity, and return the outcome and a history (steps, 2).

    The history has no rows unless ``record`` is true. Its first column is the load level, which is the ratio
    of waiting work to capacity, discretised. Its second is the priority rank at which the capacity ran out.
    """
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
        cursor = simulate_steps(
            work._arrivals, policy, float(capacity), queues, active, overdue, waits, margins, cursor
        )
    outcome = QueueOutcome(
        work._demanded,
        overdue[None],
        waits[None],
        undone=np.bincount(queues["team"], queues["undone"], len(quotas))[None],
        starved=np.broadcast_to((quotas if rule.fixed else capacity) <= 0.0, (1, len(quotas))),
        worth=np.array([work._total_worth - (queues["missed"] * work.worth[queues["agent"]]).sum()]),
    )
    return outcome, margins


def _margins_if_all_fits(work: Work, order: Order, capacity: float) -> np.ndarray:
    """Return the history (steps, 2) of `_simulate_capacity` if all work is served on arrival.

    The simulation skips steps in which no work has to wait, so those steps keep these defaults.
    """
    margins = np.zeros((work._arrivals.steps[-1], 2), int)
    margins[: len(work.totals), 0] = np.searchsorted(order.loads, work.totals / max(capacity, TINY))
    margins[:, 1] = order.newest.shape[1] - 1
    return margins
