"""The saving of a deployment, as text, JSON and a page.

Axes: J finished jobs.
"""

from collections import Counter
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

import numpy as np

from camac_dra.apps.holding.deployment.history import History, as_jobs, hourly_prices
from camac_dra.apps.holding.effect import Effect
from camac_dra.apps.holding.replay import replay
from camac_dra.apps.planning.backfilling import EasyScheduler
from camac_dra.reporting.page import Finding, Page, PageSection, PageTable
from camac_dra.tables.cells.timestamps import HOUR

SHADOW_NOTE = "Shadow mode releases nothing, so marked jobs wait until their latest release time."
_ASSUMED = (
    "Every busy unit draws the same power, and idle units draw nothing.",
    "The delay from holding is the difference between two replays on one pool, with and without the holds.",
)


def measure(jobs: np.ndarray, history: History) -> Effect:
    """Compare finished `RECORD`s (J,), released as decided, with the same jobs released on submission.

    Each real start moves only by the difference between two replays. A delay that the replay cannot explain,
    such as a partition's limit, is therefore on both sides: without holds, the saving is exactly 0.
    """
    runtime = jobs["end"] - jobs["start"]
    capacity = _usable_capacity(jobs, history.capacity)
    unexplained = jobs["start"] - _replayed_starts(jobs, jobs["release"], capacity)

    def schedule(release: np.ndarray) -> np.ndarray:
        moved = as_jobs(jobs)
        moved["start"] = np.maximum(_replayed_starts(jobs, release, capacity) + unexplained, release)
        moved["end"] = moved["start"] + runtime
        return moved

    decided = jobs["decided"].clip(jobs["submit"], jobs["release"])
    return Effect.of(schedule(jobs["submit"]), schedule(decided), hourly_prices(history.prices))


def _usable_capacity(jobs: np.ndarray, listed: float) -> float:
    """Return the listed capacity or the peak usage, whichever reproduces the real starts better.

    Partitions, GPUs and limits keep jobs from units that look free. A replay with those would miss the queue.
    """
    runtime = jobs["end"] - jobs["start"]
    peak = EasyScheduler(jobs["start"], runtime, runtime, jobs["size"]).peak

    def error(capacity: float) -> float:
        return float(np.abs(jobs["start"] - _replayed_starts(jobs, jobs["release"], capacity)).sum())

    return min(jobs["size"].max(initial=listed), peak, key=error)


def _replayed_starts(jobs: np.ndarray, release: np.ndarray, capacity: float) -> np.ndarray:
    order = np.lexsort((jobs["submit"], release))
    queue = as_jobs(jobs[order])
    queue["submit"] = release[order]
    return replay(queue, queue["end"] - queue["start"], capacity)["start"][order.argsort()]


@dataclass
class Report:
    """The results so far. The counts cover this run, and the effect covers the log folder's history."""

    shadow: bool
    wait_cost: float
    unit: str  # of the saved amount
    steps: int = 0
    releases: Counter[str] = field(default_factory=Counter)  # by reason
    problems: Counter[str] = field(default_factory=Counter)
    effect: Effect | None = None  # None until a job has finished
    since: datetime | None = None  # the end of the first job that counts
    overdue: int = 0  # marked jobs that still wait past their deadline
    abandoned: int = 0  # those that then left the queue without running

    def update(self, history: History) -> None:
        """Measure the effect on the jobs that have finished since the history began."""
        self.overdue, self.abandoned = sum(history.overdue.values()), history.abandoned
        jobs = history.finished[history.finished["end"] > history.since]
        if len(jobs):
            self.effect = measure(jobs, history)
            self.since = datetime.fromtimestamp(int(jobs["end"].min()), UTC)

    def to_dict(self) -> dict[str, Any]:
        """Return the results as plain values, with None for those that need a finished job."""
        effect = self.effect
        return {
            "shadow": self.shadow,
            "wait_cost": self.wait_cost,
            "steps": self.steps,
            "releases": self.releases,
            "problems": self.problems,
            "finished_jobs": len(effect.saved) if effect else 0,
            "since": self.since and self.since.isoformat(),
            "saving": effect and effect.saving,
            "saved": effect and effect.saved.sum(),
            "saved_unit": self.unit,
            "added_wait_seconds": effect and effect.added_wait,
            "on_time_before": effect and effect.on_time_before,
            "on_time_after": effect and effect.on_time_after,
            "overdue_jobs": self.overdue,
            "abandoned_jobs": self.abandoned,
        }

    def text(self) -> str:
        """Return the results for the terminal."""
        lines = [self._headline(), *(f"  {value} {label}" for value, label in self._facts())]
        lines.append(self._releases_heading())
        lines += [f"  {count:,}: {reason}" for reason, count in self.releases.most_common()]
        return "\n".join([*lines, *self._cautions(), *(_ASSUMED if self.effect else ())])

    def page(self) -> Page:
        """Return the HTML report. It omits the command, since a price's URL may hold a key."""
        rows = [(reason, f"{count:,}") for reason, count in self.releases.most_common()]
        table = PageTable("Releases by reason", ("reason", "jobs"), rows) if rows else None
        section = PageSection(self._releases_heading(), table=table)
        finding = Finding("Holding jobs", [self._headline()], "", self._cautions(), self._facts(), [section])
        return Page([finding], _ASSUMED)

    def _headline(self) -> str:
        if self.effect is None:
            return "No job has finished yet."
        if self.effect.saving is None:
            return "The finished jobs cost about zero or less, so there is no percentage to give."
        subject = "Holding would have" if self.shadow else "Holding has"
        verb = "raised" if round(self.effect.saving, 3) < 0.0 else "lowered"
        return f"{subject} {verb} the cost or emissions by {100.0 * abs(self.effect.saving):.1f} %."

    def _facts(self) -> list[tuple[str, str]]:
        if (effect := self.effect) is None:
            return []
        return [
            (f"{len(effect.saved):,}", f"finished since {self.since:%Y-%m-%d %H:%M} UTC"),
            (f"{effect.saved.sum():z,.2f}", f"saved, in {self.unit}"),
            (f"{effect.added_wait / HOUR:.1f} h", "of added wait per marked job"),
            (
                f"{100.0 * effect.on_time_after:.0f} %",
                f"of the marked work started in time ({100.0 * effect.on_time_before:.0f} % without holding)",
            ),
        ]

    def _releases_heading(self) -> str:
        count = self.releases.total()
        verb = "would have released" if self.shadow else "released"
        return f"This run {verb} {count:,} {'job' if count == 1 else 'jobs'}."

    def _cautions(self) -> list[str]:
        cautions = [SHADOW_NOTE] if self.shadow else []
        if self.overdue or self.abandoned:
            cautions.append(
                "The figures cover only finished jobs. Other marked jobs missed their deadline: "
                f"{self.overdue:,} still waiting, and {self.abandoned:,} cancelled or never seen to run."
            )
        return cautions + [
            f"Problem in {count:,} of the polls: {text}" for text, count in self.problems.items()
        ]
