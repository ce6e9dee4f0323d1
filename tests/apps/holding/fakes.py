"""A scheduler in memory, and prices for which jobs wait."""

import math
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd

from camac_dra.apps.holding.outlook import Outlook
from camac_dra.apps.holding.policy import Decisions, decide
from camac_dra.apps.holding.prices import HourlyPrices
from camac_dra.apps.holding.schedulers.scheduler import Job, JobState, Listing
from camac_dra.environment.dynamics.publication import Publication
from camac_dra.utils.errors import PlantError

HOUR = 3600.0
START = 20_000 * 24 * HOUR


def published(values: np.ndarray, start: float = START) -> HourlyPrices:
    return HourlyPrices(start, values, Publication(values[:, None], pd.RangeIndex(len(values)), "always"))


FALLING = published(np.where(np.arange(200) < 3, 400.0, 100.0))


def write_falling_prices(path: Path) -> Path:
    """Write prices that fall three hours from now."""
    hour = time.time() // HOUR * HOUR
    rows = [f"{datetime.fromtimestamp(hour + n * HOUR, UTC)},{400 if n < 3 else 100}" for n in range(-4, 99)]
    path.write_text("\n".join(["time,price", *rows]))
    return path


def held_job(key: str, submit: float = START, **changes: Any) -> Job:
    return replace(Job(key, key, "maps", JobState.HELD, 2.0, HOUR, submit, submit + 12 * HOUR), **changes)


def decide_here(held: Mapping[str, np.ndarray], outlook: Outlook) -> dict[str, Decisions]:
    return {team: decide(jobs, outlook) for team, jobs in held.items()}


class FakeScheduler:
    """Like Slurm, it forgets a job's deadline at the release."""

    unit = "CPUs"

    def __init__(self, *jobs: Job) -> None:
        self.jobs = {job.id: job for job in jobs}
        self.capacity = math.inf
        self.is_down = False
        self.refused: set[str] = set()
        self.reads = self.writes = 0

    def change(self, key: str, state: JobState, **changes: Any) -> None:
        self.jobs[key] = replace(self.jobs[key], state=state, deadline=math.inf, **changes)

    def read(self) -> Listing:
        self.reads += 1
        if self.is_down:
            raise PlantError("the scheduler is down")
        return Listing(list(self.jobs.values()), self.capacity)

    def release(self, jobs: Sequence[Job]) -> dict[str, str]:
        self.writes += 1
        for key in {job.id for job in jobs} - self.refused:
            self.change(key, JobState.QUEUED)
        return {job.id: "denied" for job in jobs if job.id in self.refused}

    def close(self) -> None:
        pass
