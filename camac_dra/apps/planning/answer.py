"""The planning result for one resource: required capacity, waiting times and savings from pooling."""

import math
from collections.abc import Hashable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np

from camac_dra.apps.planning.capacity import Need
from camac_dra.apps.planning.demand.inference.units import Measure
from camac_dra.apps.planning.inputs import YEAR, Case
from camac_dra.apps.planning.learning import TRAINING_FRACTION
from camac_dra.apps.planning.progress import StageProgress
from camac_dra.apps.planning.queues import TINY, QueueOutcome, Work, simulate_queues
from camac_dra.apps.planning.rules import SHARING_RULES
from camac_dra.apps.planning.simulators import PausableWork, Simulator, WholeJobs, service_level
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.utils.errors import ConfigurationError

_DEFAULT_GROWTH = 10.0  # default demand growth, in per cent
_REDUCED_FRACTION = 0.99  # fraction of the required capacity
_COST_GRID_POINTS = 100  # capacities evaluated in the search for the cheapest
# Deadlines, in seconds, to simulate if the user did not pass --patience.
_TYPICAL_DEADLINES = {"if it cannot wait": 0.0, "if it can wait an hour": HOUR, "if it can wait a day": DAY}


@dataclass(frozen=True)
class Question:
    """The service level, costs and growth rate that a plan is computed for."""

    in_time: float = 99.0  # per cent of the work
    cost: float | None = None  # per unit-hour of a reusable resource, or per unit of a consumable one
    growth: float | None = None  # per cent a year
    late_cost: float | None = None  # of late work, in the same unit

    def __post_init__(self) -> None:
        """Validate the ranges of the fields."""
        if not 1.0 < self.in_time <= 100.0:
            raise ConfigurationError(
                f"--in_time: must be a percentage above 1 and at most 100, got {self.in_time:g}"
            )
        for name, cost in (("--cost", self.cost), ("--late_cost", self.late_cost)):
            if cost is not None and not 0.0 <= cost < math.inf:
                raise ConfigurationError(f"{name}: must be 0 or more, got {cost}")
        if self.late_cost is not None and self.cost is None:
            raise ConfigurationError("--late_cost: requires --cost")
        if self.growth is not None and not -100.0 < self.growth < math.inf:
            raise ConfigurationError(f"--growth: must be above -100, got {self.growth}")


@dataclass(frozen=True)
class CheapestCapacity:
    """The pool capacity that minimizes the combined cost of capacity and late work."""

    units: float
    late: float  # share of the work
    saved: float  # annual savings compared with today


@dataclass(frozen=True)
class ResourcePlan:
    """The planning result for one resource."""

    resource: str
    work: Work  # in steps, even if the rows are jobs
    simulator: Simulator  # produces the headline and the outcomes below
    needs: Mapping[str, Need]  # by rule
    enough: float  # recommended pool capacity, rounded up
    growth_percent: float  # demand growth, in per cent
    enough_after_growth: float  # recommended capacity after that growth
    enough_by_deadline: Mapping[str, float]  # recommended capacity; empty if the user passed --patience
    scarce_capacity: float  # mean demand in the last third of the table
    value_share_if_scarce: Mapping[str, float]  # on-time share of that demand's value at `scarce_capacity`
    current_outcome: QueueOutcome  # with the current quotas
    pooled_outcome: QueueOutcome  # with one pool of the recommended capacity
    reduced_capacity: float  # slightly below the required capacity
    reduced_outcome: QueueOutcome  # with one pool of that size; shows which target it would miss first
    saved: float | None  # annual savings
    cheapest: CheapestCapacity | None  # None unless both unit cost and late cost are given

    @property
    def today(self) -> float:
        """Current capacity: the sum of the teams' quotas."""
        return self.simulator.today

    @property
    def peak(self) -> float:
        """Peak concurrent demand."""
        return self.simulator.peak

    @property
    def compared_weeks(self) -> int:
        """The number of weeks at each end of the table that `trend` compares.

        That is a quarter of the table, but at least one week, or 0 if it is shorter than two weeks.
        """
        weeks = len(self._totals) // self.work.steps_in_week
        return max(weeks // 4, int(weeks >= 2))

    @property
    def trend(self) -> float:
        """Relative change in demand between the first and the last `compared_weeks` weeks of the table."""
        steps = self.compared_weeks * self.work.steps_in_week
        return float(self._totals[-steps:].sum() / self._totals[:steps].sum() - 1.0) if steps else 0.0

    @cached_property
    def _totals(self) -> np.ndarray:
        """The total demand in each step, from the first with any. A job's work counts at its submission."""
        if isinstance(self.simulator, WholeJobs):
            jobs = self.simulator.jobs
            return np.bincount((jobs.submit // jobs.step).astype(int), jobs.work)
        return np.trim_zeros(self.work.amounts.sum(axis=1), "f")


def count_stages(case: Case, has_deadlines: bool) -> int:
    """Return the number of stages that the progress bar shows while all resources are planned."""
    return len(case.work) * (
        len(SHARING_RULES) + 2 * bool(case.jobs) + len(_TYPICAL_DEADLINES) * (not has_deadlines) + 1
    )


def plan_resource(
    case: Case, resource: str, question: Question, has_deadlines: bool, progress: StageProgress
) -> ResourcePlan:
    """Compute the required capacity, waiting times and savings for one resource.

    Unless the user gave ``--patience`` (``has_deadlines``), the plan also covers a few typical deadlines.

    Raises:
        ConfigurationError: a cost is given that does not apply to the resource.
    """
    periods_per_year = _billing_periods_per_year(case, resource, question)
    pausable = PausableWork(case.work[resource], case.step_seconds)
    simulator = WholeJobs(case.jobs[resource], case.quotas_guessed) if case.jobs else pausable
    needs, value_share_if_scarce = _compare_sharing_rules(pausable, question, progress)
    standard = service_level(simulator, question.in_time)
    for rule in (simulator.pool, simulator.fixed) if case.jobs else ():
        progress.begin("replaying whole jobs")
        needs[rule] = simulator.need(rule, standard)
    need = needs[simulator.pool]
    enough = simulator.recommended(need, standard)
    enough_by_deadline = {} if has_deadlines else _capacity_by_deadline(simulator, enough, question, progress)
    progress.begin("simulating the recommended pool")
    growth_percent = _DEFAULT_GROWTH if question.growth is None else question.growth
    saved = None if question.cost is None else (simulator.today - enough) * question.cost * periods_per_year
    reduced_capacity = _reduce_capacity(simulator, need)
    return ResourcePlan(
        resource,
        pausable.work,
        simulator,
        needs,
        enough,
        growth_percent,
        _capacity_after_growth(simulator, need, enough, growth_percent),
        enough_by_deadline,
        scarce_capacity=_held_out_work(pausable.work).mean_demand,
        value_share_if_scarce=value_share_if_scarce,
        current_outcome=simulator.current_outcome,
        pooled_outcome=simulator.outcome(simulator.pool, np.array([enough])),
        reduced_capacity=reduced_capacity,
        reduced_outcome=simulator.outcome(simulator.pool, np.array([reduced_capacity])),
        saved=saved,
        cheapest=_find_cheapest_capacity(simulator, pausable.work.mean_demand, question, periods_per_year),
    )


def _billing_periods_per_year(case: Case, resource: str, question: Question) -> float:
    """Return the number of billing periods in a year, for converting ``--cost`` to a yearly cost.

    A held resource is billed per hour. A consumed one is billed per step, or per the period in its unit.
    """
    unit = case.units[resource]
    if question.cost is None or unit.measure in (Measure.HELD, Measure.UNKNOWN):
        return YEAR / HOUR
    if unit.measure is Measure.MONEY:
        raise ConfigurationError(
            f"--cost: does not apply, because {unit.name!r} is already an amount of money. Omit --cost, or "
            "select a different demand column with --amount COLUMN"
        )
    if seconds := unit.period or case.step_seconds:
        return YEAR / seconds
    if not case.monthly:
        raise ConfigurationError(
            f"--cost: needs the length of a step to compute a yearly cost, because {unit.name!r} is consumed "
            "and billed per time step. Set the length with --step, such as --step 1h"
        )
    return 12.0


def _compare_sharing_rules(
    pausable: PausableWork, question: Question, progress: StageProgress
) -> tuple[dict[str, Need], dict[str, float]]:
    """Return each sharing rule's required capacity, and its share of value on time in a shortage.

    A shortage is the last third of the workload, at a capacity equal to its mean demand.
    """
    recent = _held_out_work(pausable.work)
    worth = max(float((recent.amounts @ recent.worth).sum()), TINY)
    by_identity = dict[Hashable, tuple[Need, float]]()
    needs = dict[str, Need]()
    value_share_if_scarce = dict[str, float]()
    for name, factory in SHARING_RULES.items():
        progress.begin(f"simulating {factory.title}")
        rule = pausable.rule(name)
        if rule.identity not in by_identity:
            need = pausable.need(name, service_level(pausable, question.in_time))
            done = simulate_queues(recent, rule, np.array([recent.mean_demand])).worth[0]
            by_identity[rule.identity] = need, float(done) / worth
        needs[name], value_share_if_scarce[name] = by_identity[rule.identity]
    return needs, value_share_if_scarce


def _held_out_work(work: Work) -> Work:
    """Return the last third of the workload, on which the learned bidding policy is not trained."""
    return replace(work, amounts=work.amounts[round(TRAINING_FRACTION * len(work.amounts)) :])


def _capacity_by_deadline(
    simulator: Simulator, enough: float, question: Question, progress: StageProgress
) -> dict[str, float]:
    """Return the recommended capacity for a few typical deadlines: no wait, one hour and one day."""
    capacities = {}
    for name, seconds in _TYPICAL_DEADLINES.items():
        progress.begin(f"simulating the work {name}")
        other = simulator.with_patience(seconds)
        if other is simulator:
            capacities[name] = enough
        elif other is not None:
            standard = service_level(other, question.in_time)
            capacities[name] = other.recommended(other.need(other.pool, standard), standard)
    return capacities


def _capacity_after_growth(simulator: Simulator, need: Need, enough: float, percent: float) -> float:
    """Return the capacity for demand that grows by ``percent``. Every job that fits ``enough`` still fits."""
    units = (need.enough or math.inf) * (1.0 + percent / 100.0)
    if isinstance(simulator, WholeJobs):
        sizes = simulator.jobs.size
        units = max(units, float(sizes.max(where=sizes <= enough, initial=0.0)))
    return simulator.rounded(units)


def _reduce_capacity(simulator: Simulator, need: Need) -> float:
    """Return slightly less than the required capacity, rounded down if all job sizes are integers."""
    units = _REDUCED_FRACTION * (need.enough or math.inf)
    return float(math.floor(units)) if isinstance(simulator, WholeJobs) and simulator.whole else units


def _find_cheapest_capacity(
    simulator: Simulator, mean_demand: float, question: Question, periods_per_year: float
) -> CheapestCapacity | None:
    """Return the capacity with the lowest total cost, or None if ``--cost`` or ``--late_cost`` is missing."""
    if question.cost is None or question.late_cost is None:
        return None
    units = np.linspace(0.5 * mean_demand, max(simulator.peak, simulator.today), _COST_GRID_POINTS)
    if isinstance(simulator, WholeJobs) and simulator.whole:
        units = np.unique(np.ceil(units))
    late = 1.0 - simulator.in_time(simulator.pool, units)  # (B,)
    costs = question.cost * units + question.late_cost * mean_demand * late
    late_today = float(1.0 - simulator.current_outcome.total_in_time[0])
    today = question.cost * simulator.today + question.late_cost * mean_demand * late_today
    best = int(costs.argmin())
    return CheapestCapacity(
        float(units[best]), float(late[best]), (today - float(costs[best])) * periods_per_year
    )
