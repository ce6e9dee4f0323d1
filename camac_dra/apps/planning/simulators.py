"""Two simulators with a common interface: one for pausable work, and one for jobs that cannot be split."""

import math
from dataclasses import dataclass, field, replace
from functools import cached_property

import numpy as np

from camac_dra.apps.planning.capacity import Need, ServiceLevel, required_capacity
from camac_dra.apps.planning.queues import QueueOutcome, Rule, Work, share_in_time, simulate_queues
from camac_dra.apps.planning.rules import FIXED_QUOTAS, POOL, SHARING_RULES
from camac_dra.apps.planning.whole_jobs import Jobs, replay, required_job_capacity, round_up_until_sufficient
from camac_dra.tables.cells.timestamps import HOUR

WAIT_TOLERANCE = 0.1  # allowed increase in a team's mean wait, in hours (in steps if a step exceeds an hour)
JOBS_POOL = "whole_jobs"
JOBS_FIXED = "whole_jobs_fixed_quotas"


@dataclass(frozen=True)
class PausableWork:
    """Simulates work that can be split and paused, step by step, under each rule in `SHARING_RULES`."""

    work: Work
    step_seconds: float | None  # None: unknown
    _rules: dict[str, Rule] = field(default_factory=dict, init=False, repr=False, compare=False)

    pool = POOL
    fixed = FIXED_QUOTAS

    @property
    def today(self) -> float:
        """Sum of the quotas."""
        return self.work.today

    @cached_property
    def peak(self) -> float:
        """Highest demand in a step."""
        return self.work.peak

    @property
    def extra_wait(self) -> float:
        """The largest acceptable increase in a team's mean wait, in steps, compared with today's quotas."""
        return WAIT_TOLERANCE * max(1.0, HOUR / (self.step_seconds or HOUR))

    @cached_property
    def current_outcome(self) -> QueueOutcome:
        """The simulation result with the current quotas."""
        return self.outcome(self.fixed, np.array([self.today]))

    def rule(self, name: str) -> Rule:
        """Return the named rule, cached so that bids are learned only once."""
        if name not in self._rules:
            self._rules[name] = SHARING_RULES[name].rule(self.work)
        return self._rules[name]

    def outcome(self, rule: str, capacities: np.ndarray) -> QueueOutcome:
        """Return the outcome of a rule at each capacity."""
        return simulate_queues(self.work, self.rule(rule), capacities)

    def in_time(self, rule: str, capacities: np.ndarray) -> np.ndarray:
        """Return the share of all work that is on time at each capacity."""
        return share_in_time(self.work, self.rule(rule), capacities)

    def need(self, rule: str, standard: ServiceLevel) -> Need:
        """Return the capacity that a rule requires."""
        return required_capacity(self.work, self.rule(rule), standard)

    def rounded(self, units: float | None) -> float:
        """Round a capacity up; the result is an integer if all quotas are integers."""
        return round_up_capacity(units, whole=_are_integers(self.work.quotas))

    def recommended(self, need: Need, standard: ServiceLevel) -> float:
        """Return the recommended pool capacity: ``need.enough``, rounded up."""
        return self.rounded(need.enough)

    def with_patience(self, seconds: float) -> PausableWork | None:
        """Return a simulator in which all work has a deadline of ``seconds``.

        Returns None if the table cannot represent that deadline: the step length is unknown, the deadline is
        positive but shorter than two steps, or the deadline is longer than the table.
        """
        if self.step_seconds is None:
            return None
        steps = max(1, int(seconds / self.step_seconds))
        if (steps == 1 and seconds > 0.0) or steps > len(self.work.amounts):
            return None
        if (self.work.patience == steps).all():
            return self
        return replace(self, work=replace(self.work, patience=np.full(len(self.work.patience), steps)))


@dataclass(frozen=True)
class WholeJobs:
    """Simulates jobs that cannot be paused, using first-come, first-served order with EASY backfill."""

    jobs: Jobs
    quotas_guessed: bool  # whether the quotas are guessed, which leaves no current waits to compare with

    pool = JOBS_POOL
    fixed = JOBS_FIXED

    @property
    def today(self) -> float:
        """Sum of the quotas."""
        return float(self.jobs.quotas.sum())

    @property
    def peak(self) -> float:
        """Peak concurrent usage if no job waits."""
        return self.jobs.peak

    @cached_property
    def whole(self) -> bool:
        """Whether all job sizes are integers."""
        return _are_integers(self.jobs.size)

    @property
    def extra_wait(self) -> float:
        """The acceptable rise in a team's mean wait over today's, in steps; infinite for guessed quotas."""
        if self.quotas_guessed:
            return math.inf
        return WAIT_TOLERANCE * HOUR / self.jobs.step if math.isfinite(self.jobs.week) else WAIT_TOLERANCE

    @cached_property
    def current_outcome(self) -> QueueOutcome:
        """The simulation result with the current quotas."""
        return self.outcome(self.fixed, np.array([self.today]))

    def outcome(self, rule: str, capacities: np.ndarray) -> QueueOutcome:
        """Return the outcome of a rule at each capacity."""
        return replay(self.jobs, capacities, fixed=rule == self.fixed)

    def in_time(self, rule: str, capacities: np.ndarray) -> np.ndarray:
        """Return the share of all work that is on time at each capacity."""
        return self.outcome(rule, capacities).total_in_time

    def need(self, rule: str, standard: ServiceLevel) -> Need:
        """Return the capacity that a rule requires."""
        return required_job_capacity(self.jobs, standard, fixed=rule == self.fixed)

    def rounded(self, units: float | None) -> float:
        """Round a capacity up; the result is an integer if all job sizes are integers."""
        return round_up_capacity(units, self.whole)

    def recommended(self, need: Need, standard: ServiceLevel) -> float:
        """Return the recommended pool capacity, rounded up and verified by simulating the jobs with it."""
        return round_up_until_sufficient(self.jobs, standard, need.enough or self.peak, self.rounded)

    def with_patience(self, seconds: float) -> WholeJobs | None:
        """Return a simulator in which all jobs have a deadline of ``seconds``.

        Returns None if the log is shorter than that deadline, or if the log's times have no known unit.
        """
        if math.isinf(self.jobs.week) or seconds > self.jobs.length:
            return None
        if (self.jobs.deadline == seconds).all():
            return self
        return replace(self, jobs=replace(self.jobs, deadline=np.full(len(self.jobs.deadline), seconds)))

    def larger_than(self, units: float) -> int:
        """Return the number of jobs that are too large ever to start in a pool of the given capacity."""
        return int((self.jobs.size > units).sum())

    @property
    def larger_than_quota(self) -> int:
        """Number of jobs that exceed their team's quota, and so could never start under fixed quotas."""
        return int((self.jobs.size > self.jobs.quotas[self.jobs.team]).sum())


Simulator = PausableWork | WholeJobs


def service_level(simulator: Simulator, in_time: float) -> ServiceLevel:
    """Require ``in_time`` per cent on time, and each team's wait within ``extra_wait`` of its quota's."""
    return ServiceLevel(in_time / 100.0, simulator.current_outcome.mean_waits[0] + simulator.extra_wait)


def round_up_capacity(units: float | None, whole: bool) -> float:
    """Round a capacity up to two or three significant digits, and to an integer if ``whole``."""
    if not units or math.isinf(units):
        return math.inf if units is None else units
    step = max(10.0 ** math.floor(math.log10(units / 50.0)), float(whole))
    return float(f"{math.ceil(units / step - 1e-9) * step:.6g}")


def _are_integers(amounts: np.ndarray) -> bool:
    return bool((amounts == np.rint(amounts)).all())
