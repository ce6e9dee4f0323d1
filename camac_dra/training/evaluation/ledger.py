"""Per-step cost accounting for episodes whose prices come from a recorded time series (a price trace).

Work that is postponed enters a backlog. At that moment, the policy is charged a provisional cost, as if the
work had run at the episode's mean price. This charge is refunded when the work leaves the backlog. A policy
therefore cannot appear cheaper just by pushing work past the end of an episode, or past the end of a day or
week for which costs are reported.

Late work is charged the highest price at which it could have run, on top of its penalty, so dropping work
never costs less than running it. Since every unit of work is charged exactly once, adding a constant to all
prices changes no difference between two policies.

Axes: T steps, E episodes, N agents, R resources.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, timedelta

import numpy as np

from camac_dra.environment.allocation.deadlines import late_prices
from camac_dra.environment.dynamics.queues import CostUnit, Queues
from camac_dra.environment.dynamics_api import Dynamics
from camac_dra.environment.oracle import Episodes
from camac_dra.environment.rewards.objective import Objective

_ROUNDING = 1e-6  # relative error of the objective


@dataclass(frozen=True)
class Ledger:
    """A step-by-step record of one policy's costs during an evaluation.

    It also records how much work was served in each step, and how much missed its deadline. All amounts are
    summed over the agents.
    """

    objective: np.ndarray  # (T, E) the efficiency objective, with the backlog and late work charged
    cost: np.ndarray  # (T, E) in ``unit``, with the backlog and late work charged
    served: np.ndarray  # (T, E) in units of value
    late: np.ndarray  # (T, E) in units of value
    use: np.ndarray  # (T, R) grants in the first episode
    price: np.ndarray  # (T, R) in the first episode
    unit: CostUnit
    steps_per_day: float | None
    assumptions: tuple[str, ...]
    deadline: int  # the longest, in steps; 1 without deadlines
    times: tuple[str, ...]  # (T,) local ISO times of the first episode's steps; empty without dates

    @property
    def on_time(self) -> float:
        """The fraction of work on time, ``served / (served + late)``. Waiting work is not counted."""
        finished = float(self.served.sum() + self.late.sum())
        return 1.0 - float(self.late.sum()) / finished if finished > 0.0 else 1.0

    @property
    def score(self) -> float:
        """The objective per episode."""
        return float(self.objective.mean(axis=1).sum())

    @property
    def tolerance(self) -> float:
        """The difference from `score` that may be rounding error."""
        return _ROUNDING * float(np.abs(self.objective).mean(axis=1).sum())


def strongest(ledgers: Mapping[str, Ledger]) -> str:
    """Return the name of the policy with the highest score. Ties go to the first."""
    best = max(ledgers.values(), key=lambda ledger: ledger.score)
    return next(name for name, ledger in ledgers.items() if ledger.score >= best.score - best.tolerance)


class Bookkeeper:
    """Builds a `Ledger` step by step during an evaluation."""

    def __init__(self, dynamics: Dynamics, weights: np.ndarray) -> None:
        """Start with no recorded steps. ``weights`` (E, N) are the agents' weights in the objective."""
        assert isinstance(dynamics, Queues)  # only queues have a price trace
        self._dynamics = dynamics
        self._unit_value = Objective.of(weights, dynamics.constraints, dynamics.problem).served  # (E, N, R)
        self._steps: list[tuple[np.ndarray, ...]] = []

    def add(self, price: np.ndarray, step: Mapping[str, np.ndarray]) -> None:
        """Record one step, given its ``price`` (E or 1, 1, R) and the arrays of `StepResult.info`."""
        amounts = (step[name].sum(axis=1) for name in ("grants", "served", "lost", "backlog"))
        backlog_value = (self._unit_value * step["backlog"]).sum(axis=(1, 2))
        self._steps.append((price[:, 0], step["values"].sum(axis=1), backlog_value, *amounts))

    def ledger(self) -> Ledger:
        """Return the ledger of the steps recorded so far."""
        columns = map(np.stack, zip(*self._steps, strict=True))
        price, values, backlog_value, grants, served, lost, backlog = columns
        dynamics = self._dynamics
        mean_price = price.mean(axis=0)
        per_unit = 1.0 / dynamics.constraints.unit  # (R,)
        deadline = 1 if dynamics.patience is None else int(dynamics.patience.max())
        postponed = np.diff(backlog, axis=0, prepend=0.0)
        charges = mean_price * postponed + late_prices(price, dynamics.patience) * lost  # (T, E, R)
        postponed_value = np.diff(backlog_value, axis=0, prepend=0.0)
        return Ledger(
            objective=values + postponed_value - charges @ per_unit / len(per_unit),
            cost=dynamics.cost_unit.factor * (price * grants + charges).sum(axis=2),
            served=served @ per_unit,
            late=lost @ per_unit,
            use=grants[:, 0],
            price=price[:, 0],
            unit=dynamics.cost_unit,
            steps_per_day=dynamics.steps_per_day,
            assumptions=dynamics.assumptions,
            deadline=deadline,
            times=_local_times(dynamics, len(price)),
        )


def optimum_ledger(episodes: Episodes) -> Ledger:
    """Return the per-step costs and work totals of the optimal plan for ``episodes``.

    The plan is computed with perfect foresight. However high a price is, it drops no work to avoid it.

    Raises:
        OutOfTimeError: the active time limit is exceeded.
        OracleError: the plan cannot be computed.
    """
    dynamics = episodes.dynamics
    weights = episodes.weights
    world = episodes.world
    assert isinstance(dynamics, Queues)  # only queues have a price trace
    prices = np.stack([draw.price for draw in episodes.draws])  # (T, E, R)
    # The surcharge keeps the plan from dropping cheap work to make room for work that would run in a spike.
    late_price = late_prices(prices, dynamics.patience) + np.ptp(prices, axis=0)
    plan = dynamics.plan(weights, episodes.draws, prices.mean(axis=0), late_price)
    objective = Objective.of(weights, dynamics.constraints, dynamics.problem)
    bookkeeper = Bookkeeper(dynamics, weights)
    for draw, planned in zip(episodes.draws, plan.grants, strict=True):
        price = draw.price[:, None]
        grants = np.minimum(planned, dynamics.offer(world, draw).most)
        world, outcome = dynamics.settle(world, draw, grants)
        amounts = {"served": outcome.served, "lost": outcome.lost, "backlog": outcome.waiting}
        bookkeeper.add(
            price, {"grants": grants, "values": objective.values(price, grants, outcome), **amounts}
        )
    return bookkeeper.ledger()


def _local_times(dynamics: Queues, steps: int) -> tuple[str, ...]:
    """Return the local time of each step of the first episode, following clock changes."""
    start = dynamics.start_time()
    if start is None or dynamics.step_seconds is None:
        return ()
    offsets = (timedelta(seconds=step * dynamics.step_seconds) for step in range(steps))
    if start.tzinfo is None:
        return tuple((start + offset).isoformat() for offset in offsets)
    return tuple((start.astimezone(UTC) + offset).astimezone(start.tzinfo).isoformat() for offset in offsets)
