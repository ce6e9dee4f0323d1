"""One poll of a scheduler: list the jobs, ask the agents, and release. It uses no clock and no file."""

import math
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field

import numpy as np

from camac_dra.apps.holding.deployment.history import MAX_FINISHED, History, as_jobs
from camac_dra.apps.holding.jobs import Snapshot
from camac_dra.apps.holding.outlook import Observer, Outlook
from camac_dra.apps.holding.policy import REASONS, Decisions
from camac_dra.apps.holding.prices import HourlyPrices
from camac_dra.apps.holding.schedulers.scheduler import RELEASABLE, Job, JobState, Scheduler
from camac_dra.coordination.live_price import NoPrice
from camac_dra.tables.cells.timestamps import HOUR
from camac_dra.utils.errors import PlantError

NO_ANSWER = "the team's agent did not answer"
STOPPED = "the deployment stopped"
NO_GPUS = "it requests no GPU; --unit cpu holds such jobs"
_INACTIVE = (JobState.PAUSED, JobState.FINISHED)

Decide = Callable[[Mapping[str, np.ndarray], Outlook], Mapping[str, Decisions]]
"""Plans held `JOB` records, by team. It leaves out the teams whose agents failed."""


@dataclass(frozen=True, slots=True)
class Release:
    """A job's release, and its reason."""

    job: Job
    reason: str
    advantage: float = math.nan  # as in `Decisions`; NaN if no agent decided


@dataclass
class Poll:
    """The outcome of one poll."""

    time: float
    price: float = math.nan
    held: float = math.nan  # jobs that remain held; NaN if they could not be listed
    releases: list[Release] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)


class Controller:
    """Keeps a job held only while there is a price and its agent asks to wait.

    A scheduler's failure is reported in the `Poll`, and the next poll tries again. In shadow mode, nothing
    is written, and each job's release is reported once.
    """

    def __init__(self, scheduler: Scheduler, history: History, *, shadow: bool = False) -> None:
        self._scheduler = scheduler
        self._history = history
        self._shadow = shadow
        self._observer = Observer()
        self._unobserved = as_jobs(history.finished)
        self._active: list[str] = []  # ids in the last listing
        self._outlook: Outlook | None = None

    def step(self, now: float, prices: HourlyPrices | NoPrice, decide: Decide) -> Poll:
        """Release the jobs that are due at the Unix time ``now``."""
        if isinstance(prices, NoPrice):
            self._outlook = None
            poll = self.release_all(now, prices.fault.value)
            poll.problems.append(prices.message)
            return poll
        completed = self._history.add_prices(prices, now)
        poll = self._poll(now, lambda held: self._due(held, now, completed, decide))
        poll.price = self._history.prices.get(now // HOUR * HOUR, math.nan)
        return poll

    def release_all(self, now: float, reason: str) -> Poll:
        """Release every held job."""
        return self._poll(now, lambda held: (Release(job, reason) for job in held))

    def _poll(self, now: float, choose: Callable[[list[Job]], Iterator[Release]]) -> Poll:
        try:
            held = self._read_held(now)
            due = list(choose(held))
            failures = self._scheduler.release([each.job for each in due]) if due and not self._shadow else {}
        except PlantError as error:
            return Poll(now, problems=[str(error)])
        releases = [each for each in due if each.job.id not in failures]
        for release in releases:
            self._history.add_release(release.job, now, shadow=self._shadow)
        problems = [f"job {key} was not released: {cause}" for key, cause in failures.items()]
        return Poll(now, held=len(held) - len(releases), releases=releases, problems=problems)

    def _read_held(self, now: float) -> list[Job]:
        listing = self._scheduler.read()
        ended = self._history.add_listing(listing, now)
        self._unobserved = np.append(self._unobserved, as_jobs(ended))[-MAX_FINISHED:]
        self._active = [job.id for job in listing.jobs if job.state not in _INACTIVE]
        held = [job for job in listing.jobs if job.state in RELEASABLE]
        if self._shadow:
            return [job for job in held if self._history.listed[job.id].decided == math.inf]
        return held

    def _due(self, held: list[Job], now: float, prices: HourlyPrices, decide: Decide) -> Iterator[Release]:
        teams = defaultdict(list)
        for job in held:
            if not job.size:
                yield Release(job, NO_GPUS)
            elif job.state is JobState.HELD:
                teams[job.team].append(job)
        records = {team: as_jobs([self._history.listed[job.id] for job in teams[team]]) for team in teams}
        answers = decide(records, self._hourly_outlook(now, prices))
        for team, jobs in teams.items():
            if (decisions := answers.get(team)) is None:
                yield from (Release(job, NO_ANSWER) for job in jobs)
                continue
            for index in np.flatnonzero(decisions.release <= now):
                yield Release(jobs[index], REASONS[decisions.reason[index]], decisions.advantage[index])

    def _hourly_outlook(self, now: float, prices: HourlyPrices) -> Outlook:
        """Renew the outlook each hour, and when the hour's price changes, as it does with a lagging feed."""
        hour = int((now - prices.start) // HOUR)
        if (
            self._outlook is None
            or self._outlook.time // HOUR != now // HOUR
            or self._outlook.forecast[0] != prices.values[hour]
        ):
            active = as_jobs([self._history.listed[key] for key in self._active])
            snapshot = Snapshot(now, np.append(active, self._unobserved))
            self._outlook = self._observer.observe(snapshot, prices.forecasts(hour, hour + 1)[0])
            self._unobserved = as_jobs([])
        return self._outlook
