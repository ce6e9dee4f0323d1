"""The jobs and prices that a deployment has seen. Schedulers and price services soon forget both."""

import io
import json
import math
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd

from camac_dra.apps.holding.jobs import JOB
from camac_dra.apps.holding.prices import HourlyPrices
from camac_dra.apps.holding.schedulers.scheduler import RELEASABLE, Job, JobState, Listing
from camac_dra.config.schema.traces import ALWAYS
from camac_dra.environment.dynamics.publication import Publication
from camac_dra.migrations.stored_state import complete_holding_history
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.files import atomic_write_bytes

MAX_FINISHED = 100_000
MAX_AGE = 366 * DAY  # of prices and finished jobs


class Record(NamedTuple):
    """The fields of `JOB`, and the time at which the deployment chose to release the job."""

    team: int
    size: float
    limit: float
    submit: float
    deadline: float
    release: float
    start: float
    end: float
    decided: float  # in shadow mode, the real release comes later


RECORD = np.dtype([*JOB.descr, ("decided", np.float64)])


def as_jobs(records: list[Record] | np.ndarray) -> np.ndarray:
    """Convert records to an array of `JOB`."""
    return np.asarray(records, RECORD)[list(JOB.names or ())].astype(JOB)


@dataclass
class History:
    """Follows each job from listing to listing. Its size is bounded by the listing and the limits above."""

    since: float = math.inf  # Unix time of the first listing
    time: float = -math.inf  # of the last listing
    capacity: float = math.inf
    listed: dict[str, Record] = field(default_factory=dict)  # by job id
    finished: np.ndarray = field(default_factory=lambda: np.empty(0, RECORD))
    prices: dict[float, float] = field(default_factory=dict)  # by the start of the hour
    unit: str | None = None  # of all sizes; None if the history is new, or an earlier version saved it
    overdue: dict[str, int] = field(default_factory=dict)  # tasks that wait past their deadline, by job id
    abandoned: int = 0  # overdue tasks that then left the queue without being seen to run

    def add_listing(self, listing: Listing, now: float) -> list[Record]:
        """Update the jobs, and return those that have ended. One that vanished ran until it was last seen."""
        listed = {job.id: record for job in listing.jobs if (record := self._record(job, now))}
        vanished = {key: old._replace(end=self.time) for key, old in self.listed.items() if key not in listed}
        counted = {key for key, old in self.listed.items() if old.end < math.inf}
        ended = [
            record
            for key, record in (vanished | listed).items()
            if key not in counted and record.size and record.start < record.end < math.inf
        ]
        recent = self.finished[self.finished["end"] > now - MAX_AGE]
        self.finished = np.append(recent, np.array(ended, RECORD))[-MAX_FINISHED:]
        self._count_overdue(listing, listed, now)
        self.listed = listed
        self.capacity = listing.capacity
        self.since = min(self.since, now)
        self.time = now
        return ended

    def add_release(self, job: Job, now: float, *, shadow: bool) -> None:
        """Note the release of a listed job."""
        self.listed[job.id] = self.listed[job.id]._replace(decided=now, release=math.inf if shadow else now)

    def add_prices(self, prices: HourlyPrices, now: float) -> HourlyPrices:
        """Remember the prices up to ``now``, and return ``prices`` completed with the remembered ones."""
        hours = prices.start + HOUR * np.arange(len(prices.values))
        is_known = ~np.isnan(prices.values)
        known = self.prices | dict(zip(hours[is_known], prices.values[is_known], strict=True))
        self.prices = {hour: price for hour, price in known.items() if now - MAX_AGE < hour <= now}
        completed = hourly_prices({hours[0]: math.nan, hours[-1]: math.nan} | known)
        if prices.publication is None:
            return completed
        published = prices.publication.after(np.array([-1]), len(hours))[0]
        num_earlier = int((prices.start - completed.start) // HOUR)
        padded = np.pad(published, ((num_earlier, 0), (0, 0)), constant_values=np.nan)
        return replace(completed, publication=Publication(padded, pd.RangeIndex(len(padded)), ALWAYS))

    def save(self, path: Path, owner: str) -> None:
        """Write the history atomically. ``owner`` identifies the deployments that may continue it."""
        names = {"owner": owner, "unit": self.unit, "ids": list(self.listed)}
        counts = {"overdue": self.overdue, "abandoned": self.abandoned}
        buffer = io.BytesIO()
        np.savez(
            buffer,
            names=json.dumps(names | counts).encode(),
            scalars=[self.since, self.time, self.capacity],
            listed=np.array(list(self.listed.values()), RECORD),
            finished=self.finished,
            prices=list(self.prices.items()),
        )
        atomic_write_bytes(path, buffer.getvalue())

    @classmethod
    def load(cls, path: Path, owner: str) -> History:
        """Read a saved history, if any. Raise `ConfigurationError` if it is damaged or has another owner."""
        if not path.exists():
            return cls()
        try:
            with path.open("rb") as file, np.lib.npyio.NpzFile(file) as arrays:
                names = complete_holding_history(json.loads(arrays["names"].item()))
                since, time, capacity = arrays["scalars"].tolist()
                listed = dict(zip(names["ids"], map(Record._make, arrays["listed"].tolist()), strict=True))
                history = cls(since, time, capacity, listed, arrays["finished"], dict(arrays["prices"]))
                history.unit = names["unit"]
                history.overdue, history.abandoned = names["overdue"], names["abandoned"]
        except Exception as error:  # noqa: BLE001 - a damaged archive can raise anything
            raise ConfigurationError(
                f"--log: {path}: cannot be read ({error}). Delete it to start afresh"
            ) from None
        if names["owner"] != owner:
            raise ConfigurationError(
                f"--log: {path.parent}: was written with another --plant, --shadow or unit. Use a new folder"
            )
        return history

    def _count_overdue(self, listing: Listing, listed: Mapping[str, Record], now: float) -> None:
        """Count the marked jobs that missed their deadline without starting, which `finished` cannot show."""
        self.abandoned += sum(
            tasks
            for key, tasks in self.overdue.items()
            if key not in listed or listed[key].end <= listed[key].start < math.inf
        )
        waiting = {key: record for key, record in listed.items() if record.size and record.start == math.inf}
        self.overdue = {
            job.id: job.tasks
            for job in listing.jobs
            if (record := waiting.get(job.id)) and record.submit < record.deadline < now
        }

    def _record(self, job: Job, now: float) -> Record | None:
        """Return a listed job's record, with the times from its previous record or its array's."""
        old = self.listed.get(job.id) or self.listed.get(job.array or job.id)
        if job.state is JobState.PAUSED:  # a job has no record until it is first held or queued
            if old and old.release == math.inf and now < old.deadline:  # this wait is not due to the hold
                return old._replace(submit=now)
            return old
        if old is None or (old.end < math.inf and job.state is not JobState.FINISHED):  # new or requeued
            # Until the last listing it waited for something else, such as a dependency, if it existed.
            submit = deadline = max(job.submit, self.time)
            release = decided = math.inf
        else:
            submit, deadline, release, decided = old.submit, old.deadline, old.release, old.decided
        if job.deadline < math.inf:
            deadline = job.deadline
        if job.state is JobState.BLOCKED:  # it could not have started yet
            submit = now
        start = max(job.start, submit)
        release = math.inf if job.state in RELEASABLE else max(min(release, deadline, start, now), submit)
        team = zlib.crc32(ascii(job.team).encode())  # a table of names would grow without bound
        return Record(team, job.size, job.limit, submit, deadline, release, start, job.end, decided)


def hourly_prices(by_hour: Mapping[float, float]) -> HourlyPrices:
    """Convert prices by the start of their hour to a series, with NaN in the gaps."""
    hours = np.arange(min(by_hour, default=0.0), max(by_hour, default=0.0) + 1.0, HOUR)
    return HourlyPrices(float(hours[0]), np.array([by_hour.get(hour, math.nan) for hour in hours]))
