"""The saving that holding would have given on a job log, for several costs of waiting.

Axes: J jobs, C classes of runtime.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import tzinfo

import numpy as np

from camac_dra.apps.holding.effect import Effect
from camac_dra.apps.holding.jobs import job_records
from camac_dra.apps.holding.policy import WAIT_COSTS
from camac_dra.apps.holding.prices import HourlyPrices
from camac_dra.apps.holding.replay import Holder, replay
from camac_dra.apps.planning.progress import Screen
from camac_dra.apps.planning.report import CapacityPlan
from camac_dra.apps.planning.whole_jobs import Jobs
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.tables.prices.time_zones import unix_times

_LONGEST_RUNTIMES = {
    "up to 1 h": HOUR,
    "1 to 4 h": 4 * HOUR,
    "4 to 12 h": 12 * HOUR,
    "12 to 24 h": DAY,
    "over 24 h": np.inf,
}


@dataclass(frozen=True)
class RuntimeClass:
    """The replayed jobs with similar runtimes."""

    runtime: str
    jobs: int
    work: float  # share of the replayed work
    saving: float  # fraction of the cost of all jobs; the classes add up to the whole saving


@dataclass(frozen=True)
class Estimate:
    """The effect of holding the jobs of one resource."""

    jobs: Jobs
    fits: np.ndarray  # (J,) whether a job fits into the pool; the others are not replayed
    capacity: float
    is_today: bool  # or else the capacity is the recommended one
    wait_cost: float  # the chosen one
    effects: Mapping[float, Effect]  # by cost of waiting, falling

    @property
    def effect(self) -> Effect:
        """The effect at the chosen cost of waiting."""
        return self.effects[self.wait_cost]

    @property
    def load(self) -> float:
        """The mean share of the pool that is busy, after the first tenth of the jobs, which may be sparse."""
        submit = self.jobs.submit
        first = submit[len(submit) // 10]
        last = max(submit[-1], first + DAY)
        seconds = (submit + self.jobs.runtime).clip(first, last) - submit.clip(first, last)
        return min(float((self.jobs.size * seconds)[self.fits].sum() / (self.capacity * (last - first))), 1.0)

    def too_large(self) -> tuple[int, float]:
        """Return the number of jobs that are larger than the pool, and their share of the work."""
        return int((~self.fits).sum()), float(np.average(~self.fits, weights=self.jobs.work))

    def by_runtime(self) -> list[RuntimeClass]:
        """Split the work and the saving by runtime. The last class has the jobs of more than a day."""
        index = np.searchsorted(list(_LONGEST_RUNTIMES.values()), self.jobs.runtime[self.fits])
        counts, work, saved = (  # (C,) each
            np.bincount(index, weights, len(_LONGEST_RUNTIMES))
            for weights in (None, self.jobs.work[self.fits], self.effect.saved)
        )
        shares = work / (work.sum() or 1.0)
        savings = (self.effect.saving or 0.0) * saved / (saved.sum() or 1.0)
        rows = zip(_LONGEST_RUNTIMES, counts.tolist(), shares.tolist(), savings.tolist(), strict=True)
        return [RuntimeClass(name, int(jobs), share, saving) for name, jobs, share, saving in rows]


def estimate_savings(
    plan: CapacityPlan,
    prices: Mapping[str, HourlyPrices],
    clock: tzinfo | None,
    wait_cost: float,
    today: float | None,
    screen: Screen,
) -> dict[str, Estimate]:
    """Replay each priced resource in one pool: of ``today`` units, of the quotas, or as recommended.

    ``clock`` is the zone of the log's times. Resources with the same prices share one forecast.
    """
    answers = [answer for answer in plan.answers if answer.resource in prices]
    records = {resource: _records(jobs, clock) for resource, jobs in plan.case.jobs.items()}
    start = min(jobs["submit"][0] for jobs in records.values())
    end = max(jobs["deadline"].max() for jobs in records.values())
    wait_costs = sorted({*WAIT_COSTS, wait_cost}, reverse=True)
    is_today = today is not None or not plan.case.quotas_guessed
    estimates = {}
    previous = None
    with screen.working(len(answers) * (1 + len(wait_costs))) as progress:
        for answer in answers:
            progress.begin("forecasting prices")
            hourly = prices[answer.resource]
            if hourly is not previous:
                previous = hourly
                first, last = (max(int((time - hourly.start) // HOUR), 0) for time in (start, end))
                forecasts = hourly.forecasts(first, min(last + 1, len(hourly.values)))
            jobs = plan.case.jobs[answer.resource]
            capacity = today or (answer.today if is_today else answer.enough)
            fits = jobs.size <= capacity
            before = replay(records[answer.resource][fits], jobs.runtime[fits], capacity)
            effects = {}
            for cost in wait_costs:
                progress.begin(f"holding jobs with --wait_cost {cost:g}")
                holder = Holder(hourly.start + first * HOUR, forecasts, cost)
                after = replay(before, jobs.runtime[fits], capacity, holder)
                effects[cost] = Effect.of(before, after, hourly)
            estimates[answer.resource] = Estimate(jobs, fits, capacity, is_today, wait_cost, effects)
    return estimates


def _records(jobs: Jobs, clock: tzinfo | None) -> np.ndarray:
    """Return the `JOB` records (J,) as of submission, without run times."""
    submit, _ = unix_times(jobs.origin + jobs.submit, clock)
    submit = np.maximum.accumulate(submit)  # a time in an hour that the clocks skip would break the order
    return job_records(
        team=jobs.team, size=jobs.size, limit=jobs.requested, submit=submit, deadline=submit + jobs.deadline
    )
