"""Runs ``deploy --plant slurm:`` with a scheduler in memory and a virtual clock, without Ray."""

from __future__ import annotations

import json
import tempfile
from contextlib import nullcontext
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest import mock

from camac_dra import run
from camac_dra.apps.holding import schedulers
from camac_dra.apps.holding.deployment import deploy
from camac_dra.apps.holding.schedulers.scheduler import JobState, Listing
from tests.apps.holding.fakes import HOUR, START, FakeScheduler, decide_here, held_job

POLLS = 10  # a day, one each hour from midnight


class Cluster(FakeScheduler):
    """Receives a one-hour job in each of its first four hours. Every listing advances the clock an hour."""

    def __init__(self, day: int) -> None:
        super().__init__()
        self.day = day
        self.now = START + 24 * HOUR * day

    def read(self) -> Listing:
        for key, job in self.jobs.items():
            if job.state is JobState.QUEUED:
                self.change(key, JobState.FINISHED, start=self.now - HOUR, end=self.now)
        if self.reads < 4:
            key = f"{self.day}-{self.reads}"
            self.jobs[key] = held_job(key, self.now, size=2.0 + self.reads, team=f"team_{self.reads % 2}")
        self.now += HOUR
        return super().read()


def deploy_for_a_day(log: Path, day: int) -> dict[str, Any]:
    """Return the report. The price file covers only this day, so earlier prices must come from ``log``."""
    cluster = Cluster(day)
    clock = mock.Mock(time=lambda: cluster.now, monotonic=lambda: cluster.now)
    agents = mock.Mock(return_value=mock.Mock(decide=decide_here))
    with (
        tempfile.TemporaryDirectory() as folder,
        mock.patch.object(schedulers, "SCHEDULERS", {"slurm": lambda target, shadow: cluster}),
        mock.patch.multiple(deploy, time=clock, Agents=agents, ray_session=lambda *_: nullcontext()),
    ):
        prices, report = Path(folder, "prices.csv"), Path(folder, "report.json")
        rows = [
            f"{datetime.fromtimestamp(cluster.now + hour * HOUR, UTC)},{100 + 40 * abs(hour - 5 - day)}"
            for hour in range(24)
        ]
        prices.write_text("\n".join(["time,price", *rows]))
        given = ["deploy", "--plant", "slurm:", "--price", str(prices), "--log", str(log)]
        assert run.main([*given, "--steps", str(POLLS), "--json", str(report)]) == 0
        return json.loads(report.read_text())
