"""The result of a comparison on a price trace, which is judged and shown by the policies' savings."""

from dataclasses import dataclass, field, replace
from typing import Any

from rich.table import Table

from camac_dra.config.schema import Config
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.reporting.page import Finding, Page
from camac_dra.reporting.progress import make_result_table
from camac_dra.training.evaluation.allocation.allocation_result import (
    Comparison,
    describe_optimum,
    describe_problem,
    remarks,
)
from camac_dra.training.evaluation.allocation.savings import Savings
from camac_dra.training.evaluation.allocation.savings_text import (
    cautions,
    cells,
    conclusion,
    footnotes,
    full_name,
    is_agents,
    span,
)
from camac_dra.training.evaluation.result import SINGLE_RUN_NOTE
from camac_dra.training.evaluation.verdict import Verdict, deploy_advice

_NOTABLE_BACKLOG = 0.05  # share of all work


@dataclass(frozen=True, kw_only=True)
class ComparisonWithSavings(Comparison):
    """Results on a price trace, where another metric than the objective decides."""

    savings: Savings = field()  # without the inherited default

    def to_dict(self) -> dict[str, Any]:
        """Return the comparison as JSON-serialisable values."""
        return {**super().to_dict(), "savings": self.savings.to_dict()}


@dataclass(frozen=True, kw_only=True)
class PricedComparison(ComparisonWithSavings):
    """Results on a price trace. The verdict's rival is the rule or planner that saves the most."""

    @property
    def score_metric(self) -> None:
        """None, since the savings decide."""

    def _decide(self) -> Verdict | None:
        return replace(self.savings, instances=self.audit.instances).verdict()

    def table(self, *, brief: bool = False) -> Table:
        """Return the savings as a table for the terminal; if ``brief``, without the seed and footnotes."""
        savings, verdict = self.savings, self.verdict
        period = span(savings, self.audit.adjective)
        title = period if brief else f"{period}, seed {self.seed}"
        definitions = [] if brief else footnotes(savings)
        unknown = [] if self.reference.optimum is not None else [describe_optimum(self.reference)]
        notes = [*self.data_caveats(), *self._backlog_caution(), *definitions, *unknown, *remarks(self)]
        caption = "\n".join([*conclusion(savings, verdict), *cautions(savings), "", *notes]).rstrip()
        commands = [] if verdict is None else verdict.terminal_lines()
        return make_result_table(
            *cells(savings), full_name(savings.subject), title=title, caption=caption, commands=commands
        )

    def _backlog_caution(self) -> list[str]:
        """Return a warning if much of the work never ran, as when the patience is near the episode length."""
        share = self.rows[self.savings.subject.name].measures["waiting_share"]
        if share < _NOTABLE_BACKLOG:
            return []
        return [
            f"{100 * share:.0f} % of the work was still waiting at the end, and counts as neither on time "
            "nor late. Evaluate on a longer period, or set a shorter environment.patience."
        ]

    def report(self, config: Config, policy: RequestPolicy, title: str) -> Page:
        """Chart the savings, from the ledgers that the comparison already holds."""
        from camac_dra.training.evaluation.allocation import savings_report  # loads pandas

        problem = config.environment.held_out()
        savings = self.savings
        verdict = self.verdict
        unknown = self.reference.unknown_because
        notes = [*([f"The optimum is not known: {unknown}"] if unknown else []), *remarks(self)]
        finding = Finding(
            f"{title}: {describe_problem(problem)}, in {span(savings, self.audit.adjective)}",
            savings_report.headline(savings, verdict),
            " ".join([*conclusion(savings, verdict), "Savings are against running everything at once."]),
            [
                *self.data_caveats(),
                *cautions(savings),
                *self._backlog_caution(),
                *deploy_advice(verdict),
                *([SINGLE_RUN_NOTE] if is_agents(savings.subject) else []),
            ],
            [*savings_report.facts(savings)],
            savings_report.sections(savings, verdict, problem, notes),
        )
        tables = savings_report.tables(savings, problem)
        return Page([finding], savings.at_once.ledger.assumptions, tables=tables)
