"""The common interface of comparison results, for the allocation problem and third-party environments."""

from abc import ABC, abstractmethod
from typing import Any

from rich.table import Table

from camac_dra.config.schema import Config
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.reporting.page import Page
from camac_dra.reporting.progress import make_result_table
from camac_dra.training.evaluation.held_out import UNAUDITED, DataAudit
from camac_dra.training.evaluation.verdict import Verdict

SINGLE_RUN_NOTE = "This is a single training run; another may do slightly better or worse."


class ComparisonResult(ABC):
    """The results of several policies on the same held-out episodes, the evaluated policy first.

    Subclasses keep their own row types: the allocation problem has named metrics and a share of the optimum,
    while a third-party environment has only per-agent returns.
    """

    num_episodes: int
    seed: int
    audit: DataAudit = UNAUDITED

    @property
    @abstractmethod
    def verdict(self) -> Verdict | None:
        """The verdict on the evaluated policy, or None if it has no rival."""

    @property
    def verdicts(self) -> list[Verdict]:
        """The `verdict`, if any, followed by those against further rivals."""
        return [] if self.verdict is None else [self.verdict]

    @abstractmethod
    def evaluation(self) -> dict[str, Any]:
        """Return the ``evaluation`` section of ``metrics.json``."""

    @abstractmethod
    def to_dict(self) -> dict[str, Any]:
        """Return the comparison as JSON-serialisable values."""

    @abstractmethod
    def cells(self) -> tuple[list[str], list[list[str]]]:
        """Return the table's column headings and one row of cells per policy."""

    @abstractmethod
    def caption(self) -> str:
        """Return the text below the table."""

    @abstractmethod
    def report(self, config: Config, policy: RequestPolicy, title: str) -> Page:
        """Return a page with one finding on the evaluated ``policy``, in the run called ``title``.

        `build_comparison_page` adds the learning curve, the commands and the settings.
        """

    def _highlighted(self) -> str:
        """Return the first cell of the rows that the table emphasises: by default, the evaluated policy's."""
        _, rows = self.cells()
        return rows[0][0]

    def table(self) -> Table:
        """Return the comparison as a terminal table, with the `_highlighted` rows emphasised."""
        headings, rows = self.cells()
        episodes = "episode" if self.num_episodes == 1 else "episodes"
        title = f"{self.num_episodes} {self.audit.adjective} {episodes}, seed {self.seed}"
        commands = [] if self.verdict is None else self.verdict.terminal_lines()
        return make_result_table(
            headings, rows, self._highlighted(), title=title, caption=self.caption(), commands=commands
        )
