"""The log folder of a deployment: its releases, curves, history and report."""

import logging
import math
from collections.abc import Callable
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from pathlib import Path

from camac_dra.apps.holding.deployment.controller import Poll, Release
from camac_dra.apps.holding.deployment.history import History
from camac_dra.apps.holding.deployment.report import Report
from camac_dra.deployment.runtime.ledger import log_rows
from camac_dra.deployment.runtime.plant_thread import count_problem
from camac_dra.reporting.progress import EventWriter
from camac_dra.reporting.reports import escape_csv_cell
from camac_dra.training.persistence.run_directory import lock_directory
from camac_dra.utils.errors import escape_unprintable
from camac_dra.utils.files import writable_directory

RELEASES, HISTORY, REPORT = "releases.csv", "history.npz", "report.html"
COLUMNS = ("time", "action", "job", "name", "team", "reason", "tasks", "size", "waited", "price", "advantage")
SAVE_SECONDS = 600.0
_MAX_WARNINGS = 10  # per poll

_log = logging.getLogger(__name__)


class Journal:
    """Records polls in a folder, which it locks until `close`. A failed write raises `OutputError`."""

    def __init__(self, folder: Path, owner: str, report: Report, say: Callable[[str], None]) -> None:
        """Continue the folder's history; see `History.load`."""
        self._folder = writable_directory(folder)
        self._owner = owner
        self._report = report
        self._say = say
        self._action = "would release" if report.shadow else "released"
        self._last = Poll(-math.inf)
        self._saved = -math.inf
        with ExitStack() as stack:
            stack.enter_context(lock_directory(folder))
            self.history = History.load(folder / HISTORY, owner)
            log_rows(self._folder / RELEASES, COLUMNS, [])
            self._events = stack.enter_context(closing(EventWriter(folder)))
            self.close = stack.pop_all().close

    def add(self, poll: Poll) -> None:
        """Log a poll's releases and new problems, and `save` every `SAVE_SECONDS`."""
        for problem in poll.problems[:_MAX_WARNINGS]:
            count_problem(self._report.problems, escape_unprintable(problem))
            if problem not in self._last.problems:
                _log.warning("%s", escape_unprintable(problem))
        self._report.releases.update(release.reason for release in poll.releases)
        time = datetime.fromtimestamp(poll.time, UTC).isoformat(timespec="seconds")
        if poll.releases or (math.isfinite(poll.held) and poll.held != self._last.held):
            self._say(f"{time}: {self._action} {len(poll.releases):,}, holding {poll.held:,}")
        self._last = poll
        rows = [[time, self._action, *_cells(release, poll)] for release in poll.releases]
        log_rows(self._folder / RELEASES, COLUMNS, rows)
        self._plot(price=poll.price, held=poll.held, released=len(poll.releases))
        if abs(poll.time - self._saved) >= SAVE_SECONDS:
            self.save()

    def save(self) -> None:
        """Write the history, and update the report."""
        self._saved = self._last.time
        self.history.save(self._folder / HISTORY, self._owner)
        self._report.update(self.history)
        self._report.page().write(self._folder / REPORT)
        if (effect := self._report.effect) and effect.saving is not None:
            self._plot(saving=effect.saving, added_wait_seconds=effect.added_wait)

    def _plot(self, **values: float) -> None:
        seconds = int(max(self._last.time - self.history.since, 0.0))  # a restart continues the curves
        known = {f"holding/{name}": value for name, value in values.items() if math.isfinite(value)}
        self._events.add_scalars(known, seconds)


def _cells(release: Release, poll: Poll) -> list[str]:
    job = release.job
    texts = [
        escape_csv_cell(escape_unprintable(text)) for text in (job.id, job.name, job.team, release.reason)
    ]
    numbers = (job.tasks, job.size, poll.time - job.submit, poll.price, release.advantage)
    return texts + [f"{number:.7g}" if math.isfinite(number) else "" for number in numbers]
