"""The result of a deployment, formatted as text, JSON or an HTML report."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

import numpy as np

from camac_dra.deployment.runtime.telemetry import Summary, format_lines, summary_lines
from camac_dra.reporting.page import (
    MAX_REPORT_RESOURCES,
    Curves,
    Finding,
    Line,
    Page,
    PageSection,
    PageTable,
    make_agent_table,
)
from camac_dra.training.evaluation.allocation.schedules import gantt_chart
from camac_dra.training.evaluation.cut_off import CutOff, describe_unplayed
from camac_dra.utils.errors import CamacError
from camac_dra.utils.shop import Schedule

_TIE_TOLERANCE = 0.005  # fraction of the reward below which a difference counts as a tie
_ALLOCATION_LINES = ("Reward", "Fairness", "Conflicts", "Agreement", "Episodes")  # a makespan replaces them
_UNFINISHED = "unfinished, so there is no schedule"

Findings = tuple[str, str, list[tuple[str, str]], list[PageSection]]
"""A report's headline, its lead, its key figures with their labels, and its sections."""


@dataclass(frozen=True)
class LearningResult:
    """The numbers of attempted and accepted online learning updates, summed over the agents."""

    updates: int
    accepted: int
    checkpoint: str | None  # folder of the saved agents

    def text(self) -> str:
        """Return a sentence with the numbers of attempted and accepted updates."""
        if not self.updates:
            return "no updates yet; the first update needs a full day of decisions, and work that can wait"
        counts = f"{self.updates:,} updates, of which the update check accepted {self.accepted:,}"
        if self.accepted:
            return counts
        return (
            f"{counts}. An update is accepted only if it lowers the cost on past prices. This check needs "
            "two days of known prices, or more if deadlines are long. Updates are also rejected while the "
            "resource pool is nearly full"
        )


@dataclass(frozen=True, repr=False)
class Deployed:
    """The result of a deployment."""

    summary: Summary
    signal_number: int | None  # the signal that stopped it early, if any
    problems: dict[str, int]  # counts of the errors from agents and the plant
    failure: CamacError | None = None  # of the plant, the agents or the shutdown
    figures: Sequence[Mapping[str, float]] = ()  # metrics of the last decisions, by TensorBoard tag
    simulated: bool = True  # whether there was no real plant
    learned: LearningResult | None = None  # None: the agents were frozen
    grants: Sequence[np.ndarray] = ()  # (N, R) in each step of a trial on held-out data
    schedule: Schedule | None = None  # of the last job shop that was finished
    makes_schedules: bool = False  # whether the problem is a shop, finished or not
    data_notes: Sequence[str] = ()  # on how the user's orders were read
    cut_off: CutOff | None = None  # in a third-party environment

    def __repr__(self) -> str:
        """Return the main figures in one line, since a notebook prints a cell's result."""
        summary = self.summary
        return (
            f"{type(self).__name__}(decisions={summary.decisions}, reward={summary.reward:.6g}, "
            f"episodes={len(summary.episodes)}, finished={self.finished})"
        )

    @property
    def finished(self) -> bool:
        """Whether the deployment ran to completion, without an error or an interrupting signal."""
        return self.failure is None and self.signal_number is None

    def to_dict(self) -> dict[str, Any]:
        """Return the result as plain values, for JSON."""
        learned = {} if self.learned is None else {"learning": asdict(self.learned)}
        return {"problems": self.problems, **asdict(self.summary), **learned}

    def text(self) -> str:
        """Return the summary as text for the terminal."""
        problems = [f"Problem:     {problem}" for problem in self.problem_lines()]
        return "\n".join([format_lines(self._lines()), *problems, *self._cut_off_lines()])

    def _cut_off_lines(self) -> list[str]:
        """Return the sentence on episodes that ``max_episode_length`` has ended, if there are any."""
        text = self.cut_off.text() if self.cut_off else describe_unplayed(self.summary.episodes)
        return [text] if text else []

    def _lines(self) -> dict[str, str]:
        lines = summary_lines(self.summary)
        if self.learned is not None:
            lines["Learning"] = self.learned.text()
        if self.schedule is None and not self.makes_schedules:
            return lines
        outcome = {"shop": _UNFINISHED} if self.schedule is None else self.schedule.outcome()
        runtime = {label: text for label, text in lines.items() if label not in _ALLOCATION_LINES}
        return {label.capitalize(): text for label, text in outcome.items()} | runtime

    def problem_lines(self) -> list[str]:
        """Return each error from the agents or the plant, with its count."""
        return [f"{problem} ({times} times)" for problem, times in self.problems.items()]

    def metrics_table(self) -> PageTable:
        """Return the summary as a table for a report."""
        lines = self._lines()
        lines.pop("Estimate", None)  # a report leads with it
        return PageTable("Totals over all decisions", ("metric", "value"), [*lines.items()])

    def section(self) -> PageSection:
        """Return the deployment's section of a training run's report."""
        paragraphs = self.problem_lines()
        if self.learned is not None:
            saved = f"They are saved in {self.learned.checkpoint}"
            paragraphs.insert(0, f"{saved}; pass it as --checkpoint to evaluate or deploy.")
        heading = f"The agents made {self.summary.decisions:,} decisions as Ray actors"
        return PageSection(heading, paragraphs, table=self.metrics_table())

    def page(self, title: str, again: str, configuration: str) -> Page:
        """Return the deployment's HTML report.

        ``again`` is the command line that started the deployment. The report shows it so that the user can
        repeat the run.
        """
        answer, lead, facts, sections = self._findings()
        subject = f"{title}: {'no plant was connected' if self.simulated else 'connected to a plant'}"
        facts.insert(0, (f"{1e3 * self.summary.latency_p99:.0f} ms", "decision latency (99th percentile)"))
        sections.append(PageSection("All metrics", table=self.metrics_table()))
        finding = Finding(subject, [answer], lead, self._cautions(), facts, sections)
        return Page([finding], self.data_notes, {"Command used for this run:": [again]}, configuration)

    def _findings(self) -> Findings:
        summary = self.summary
        lines = self._lines()
        answer = f"The agents made {summary.decisions:,} decisions."
        lead = "No real system was changed." if self.simulated else "The grants were applied to the plant."
        if estimate := lines.get("Estimate"):
            gain = summary.shadow_gain * summary.decisions / max(abs(summary.reward), 1e-12)
            verdict = "as well" if abs(gain) < _TIE_TOLERANCE else "better" if gain > 0.0 else "worse"
            answer = f"The agents would have done {verdict}."
            reference = (
                "a fair share for every agent, since no plant was connected"
                if self.simulated
                else "the plant"
            )
            lead = f"{estimate[0].upper()}{estimate[1:]}. The agents are compared with {reference}."
        facts = []
        if self.schedule is None and self.makes_schedules:
            answer, sections = f"The shop is {_UNFINISHED}.", []
        elif self.schedule is None:
            conflicts = f"{100 * summary.conflict_rate:.0f} %"
            facts.append((conflicts, "of decisions had requests above the capacity"))
            sections = self._resource_sections()
        else:
            answer = f"The shop {self.schedule.shop.name} {self.schedule.headline()}."
            sections = [PageSection("The schedule", gantt=gantt_chart({"deployed": self.schedule}))]
        facts.append((f"{summary.over_capacity}", "decisions left the plant above its capacity"))
        return answer, lead, facts, sections

    def _cautions(self) -> list[str]:
        """Return the failure, the problems and the fallbacks."""
        cautions = self.problem_lines() + self._cut_off_lines()
        if self.failure is not None:
            cautions.insert(0, f"The deployment failed: {self.failure}")
        if self.summary.fallbacks:
            cautions.append(
                f"Some agents gave no usable answer, and fell back: {self._lines()['Fallbacks']}."
            )
        return cautions

    def _resource_sections(self) -> list[PageSection]:
        """Return the sections of the scarcest resources."""
        summary = self.summary
        backlog = {name: sum(by_agent.values()) for name, by_agent in summary.waiting.items()}
        scarcest = sorted(backlog, key=lambda name: -backlog[name] / max(summary.applied[name], 1e-12))
        return [
            self._resource_section(name, index) for index, name in enumerate(scarcest[:MAX_REPORT_RESOURCES])
        ]

    def _resource_section(self, name: str, index: int) -> PageSection:
        """Return the report section for one resource, which shows each agent's grants and backlog."""
        summary = self.summary
        labels = ("Allocation of", "granted ●", "waiting ○")
        compared = summary.waiting
        curve_tags = {"the agents": f"granted/{name}"}
        if summary.shadow:
            labels = ("Proposed allocation of", "proposed ●", "actual ○")
            compared = summary.applied_to
            curve_tags["actual allocation"] = f"applied/{name}"
        elif summary.requested_by is not None:  # no queue belongs to this resource
            labels = ("Allocation of", "granted ●", "requested ○")
            compared = summary.requested_by
        heading, granted_label, other_label = labels
        columns = {
            other_label: [*compared[name].values()],
            granted_label: [*summary.granted_to[name].values()],
        }
        lines = [
            Line(label, [row.get(tag, 0.0) for row in self.figures]) for label, tag in curve_tags.items()
        ]
        return PageSection(
            f"{heading} {name}",
            curves=Curves(f"granted_{index}", f"Units of {name} granted in each decision.", lines),
            table=make_agent_table(
                f"Units of {name} per decision", [*compared[name]], columns, (other_label, granted_label)
            ),
        )
