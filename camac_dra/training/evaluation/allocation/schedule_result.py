"""The result of a comparison on job shops, with its table and its part of the report."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, ClassVar

from rich.table import Table

from camac_dra.config.schema import Config
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.environment.score_metric import GAP
from camac_dra.reporting.page import Finding, Page, PageSection, PageTable, make_dot_entry
from camac_dra.reporting.page.gantt import Gantt
from camac_dra.reporting.progress import make_result_table
from camac_dra.training.evaluation.allocation.allocation_result import (
    Comparison,
    describe_ranking,
    is_trained,
    remarks,
)
from camac_dra.training.evaluation.allocation.savings import AGENTS
from camac_dra.training.evaluation.allocation.schedules import gantt_chart
from camac_dra.training.evaluation.episodes import Row
from camac_dra.training.evaluation.result import SINGLE_RUN_NOTE
from camac_dra.training.evaluation.verdict import NEGLIGIBLE_SHARE, NO_MESSAGES, Verdict, verdict_texts
from camac_dra.utils.errors import counted
from camac_dra.utils.shop import Schedule

_REFERENCES = {  # a column's heading and a phrase, by ``gap_reference``
    "best_known": ("gap to best known", "the best known makespan"),
    "lower_bound": ("gap to lower bound", "a lower bound on the makespan"),
    "mixed": ("gap to best known or bound", "the best known makespan, or a lower bound where none is known"),
}


@dataclass(frozen=True, kw_only=True)
class ScheduleComparison(Comparison):
    """The schedules of several policies for the same shops, each of which is played once."""

    deploys_rival = False
    glossary: ClassVar[str] = "The makespan is the time at which the last order is done."

    schedules: Mapping[str, Sequence[Schedule]]  # by policy
    num_available: int  # shops in the file, of which the first ``num_episodes`` were played
    sigma: float  # the uncertainty of the times
    is_history: bool = False  # whether the shops are variations of a history's later half
    data_notes: Sequence[str] = ()  # on how the user's orders were read

    @property
    def gap_reference(self) -> str:
        """The makespans from which gaps are measured: ``best_known``, ``lower_bound`` or ``mixed``."""
        known = [schedule.shop.best_known is not None for schedule in self.schedules[self.subject.name]]
        return "best_known" if all(known) else "mixed" if any(known) else "lower_bound"

    @property
    def simple_rule(self) -> Row | None:
        """The dispatching rule with the best score; without a rule, the best planner."""
        return self._best_baseline(central=False) or self._best_baseline(central=True)

    @cached_property
    def planner_verdict(self) -> Verdict | None:
        """The verdict against the best central planner, unless that is the rival of `verdict` too."""
        planner = self._best_baseline(central=True)
        if planner is None or planner is self.simple_rule:
            return None
        return self._qualified(self._against(planner))

    @property
    def verdicts(self) -> list[Verdict]:
        """The verdicts against the best rule and the best planner."""
        return [verdict for verdict in (self.verdict, self.planner_verdict) if verdict is not None]

    @property
    def _gap_decides(self) -> bool:
        return self.subject.score_metric.key == GAP.key

    def _best_baseline(self, *, central: bool) -> Row | None:
        _, *others = self.rows.values()
        rows = [row for row in others if row.name not in AGENTS and (row.decides == "centrally") == central]
        return max(rows, key=lambda row: (row.score, row.name != "random"), default=None)

    def _against(self, rival: Row) -> Verdict:
        if not self._gap_decides:
            return replace(super()._against(rival), sample="shop")
        leads = self._leads(rival)
        return Verdict.of(self.subject.name, rival.name, leads, "shop", optimum=1.0)

    def evaluation(self) -> dict[str, Any]:
        """Add the gap and the deciding metric to the ``evaluation`` section of ``metrics.json``."""
        return super().evaluation() | {
            "gap": self.subject.measures["gap"],
            "gap_reference": self.gap_reference,
            self.subject.score_metric.key: self.subject.result,
        }

    def to_dict(self) -> dict[str, Any]:
        """Add the planner's verdict and every shop's makespans."""
        shops = [
            {
                "name": schedule.shop.name,
                "best_known": schedule.shop.best_known,
                "lower_bound": schedule.shop.lower_bound,
                "makespans": {policy: each[index].makespan for policy, each in self.schedules.items()},
            }
            for index, schedule in enumerate(self.schedules[self.subject.name])
        ]
        return super().to_dict() | {
            "gap_reference": self.gap_reference,
            "planner_verdict": self.planner_verdict and self.planner_verdict.to_dict(),
            "instances": shops,
            "data_notes": list(self.data_notes),
        }

    def cells(self) -> tuple[list[str], list[list[str]]]:
        """Return the headings and the rows, from the worst to the best."""
        rows = sorted(self.rows.values(), key=lambda row: row.score)
        columns = {"policy": [row.name for row in rows], "kind": [_kind(row) for row in rows]}
        columns |= self._result_columns(rows)
        if "flow_time" in self.subject.figures:
            columns["mean flow time"] = [format_time(row.measures["flow_time"]) for row in rows]
        return list(columns), [list(cells) for cells in zip(*columns.values(), strict=True)]

    def _result_columns(self, rows: Sequence[Row]) -> dict[str, list[str]]:
        mean = "mean " * (self.num_episodes > 1)
        results = [_format_result(row) for row in rows]
        makespans = {f"{mean}makespan": [format_time(row.measures["makespan"]) for row in rows]}
        if self._gap_decides:
            return {**makespans, _REFERENCES[self.gap_reference][0]: results}
        return {mean + self.subject.score_metric.label: results, **makespans}

    def caption(self) -> str:
        """Return the verdicts and their caveats."""
        return "\n".join([self._answer(), *verdict_texts(self.verdicts), *self._caveats()])

    def table(self) -> Table:
        """Return the comparison as a terminal table."""
        return make_result_table(
            *self.cells(), self.subject.name, title=self._title(), caption=self.caption()
        )

    def chart(self) -> Gantt:
        """Return the first shop's Gantt chart, for the evaluated policy and its rivals."""
        names = [self.subject.name, *(verdict.baseline for verdict in self.verdicts)]
        return gantt_chart({name: self.schedules[name][0] for name in names})

    def report(self, config: Config, policy: RequestPolicy, title: str) -> Page:
        """Rank the policies, and draw the first shop's schedules."""
        rows = [self.subject, *(self.rows[verdict.baseline] for verdict in self.verdicts)]
        first = self.schedules[self.subject.name][0]
        heading = f"The first shop, {first.shop.name}, {first.headline()}"
        finding = Finding(
            f"{title}: {self._title()}",
            [self._answer()],
            " ".join(verdict_texts(self.verdicts)),
            [*self._caveats(), *[SINGLE_RUN_NOTE] * is_trained(self.subject)],
            [(_format_result(row), f"{row.name} ({_kind(row)})") for row in rows],
            [self._ranking(), PageSection(heading, gantt=self.chart())],
        )
        return Page([finding], self.data_notes)

    def _ranking(self) -> PageSection:
        headings, cells = self.cells()
        rows = [self.rows[name] for name, *_ in cells]
        descriptions = {row.name: row.description or "the learned policy" for row in rows}
        table = PageTable(
            "Results by policy",
            headings,
            cells,
            self.subject.name,
            descriptions | {"random": "random bids"},
            [make_dot_entry(row.result, is_main_series=row is self.subject) for row in rows],
        )
        metric = self.subject.score_metric
        meaning = f"{self.glossary} {describe_ranking(metric)}"
        best = ", ".join(row.name for row in rows if row.score == rows[-1].score)
        extreme = "smallest" if metric.mode == "min" else "largest"
        heading = f"The {extreme} {metric.label} is {_format_result(rows[-1])}, by {best}"
        return PageSection(heading, [meaning], table=table)

    def _title(self) -> str:
        shops = counted(self.num_available, "shop")
        if self.num_episodes < self.num_available:
            shops = f"The first {self.num_episodes} of {shops} (training.evaluation_episodes)"
        if self.is_history:
            shops = f"{counted(self.num_episodes, 'sample')} of the history's later half"
        return shops + ", not seen in training" * (is_trained(self.subject) and bool(self.audit.held_out))

    def _answer(self) -> str:
        subject = "The trained agents end" if is_trained(self.subject) else f"{self.subject.name} ends"
        if not self._gap_decides:
            metric = "mean " * (self.num_episodes > 1) + self.subject.score_metric.label
            return f"{subject} with a {metric} of {_format_result(self.subject)}."
        gap = self.subject.measures["gap"]
        side = "below" if round(gap, 4) < 0.0 else "above"
        reference = _REFERENCES[self.gap_reference][1] + " for the planned times" * bool(self.sigma)
        answer = f"{subject} {100.0 * abs(gap):.1f} % {side} {reference}."
        if NO_MESSAGES in self.rows:
            answer += (
                f" With all their messages dropped, the gap is {_format_result(self.rows[NO_MESSAGES])}."
            )
        return answer

    def _caveats(self) -> Iterator[str]:
        yield from self.data_caveats()
        if self.is_history:
            yield "The intervals cover only this one history, and not other periods."
        uses_bound = self._gap_decides and self.gap_reference != "best_known"
        if uses_bound and min(row.measures["gap"] for row in self.rows.values()) > NEGLIGIBLE_SHARE:
            yield "Even an optimal schedule may end well above the lower bound."
        if self.sigma:
            yield f"Times are random (sigma {self.sigma:g}, seed {self.seed}); --seed draws others."
        yield from remarks(self)


def _kind(row: Row) -> str:
    return "agents" if row.name in AGENTS else "central search" if row.decides == "centrally" else "rule"


def _format_result(row: Row) -> str:
    return f"{100.0 * row.result:z.1f} %" if row.score_metric.key == GAP.key else format_time(row.result)


def format_time(time: float) -> str:
    """Format a time or a tardiness with at least four significant digits."""
    return f"{time:,.0f}" if 1e3 <= time < 1e12 else f"{time:.5g}"
