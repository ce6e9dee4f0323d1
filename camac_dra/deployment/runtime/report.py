"""The result of a deployment: as text, as JSON and as a page."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

import numpy as np

from camac_dra.deployment.runtime.telemetry import Summary, summary_lines, format_summary
from camac_dra.utils.errors import CamacError
from camac_dra.utils.reporting.page import (
    MOST_RESOURCES,
    Curves,
    Finding,
    Line,
    Page,
    Section,
    Table,
    by_name,
)

_AS_GOOD = 0.005  # fraction of the reward below which a difference counts as a tie


@dataclass(frozen=True)
class LearningResult:
    """The result of online learning. Updates are counted per agent."""

    updates: int
    accepted: int
    checkpoint: str | None  # folder of the saved agents

    def text(self) -> str:
        """Return the counts in a sentence."""
        if not self.updates:
            return "no update yet: the first one needs a day of decisions"
        counts = f"{self.updates:,} updates, of which the guard accepted {self.accepted:,}"
        if self.accepted:
            return counts
        return (
            f"{counts}. New weights must prove cheaper on two days of known prices (more with a long "
            "patience), in a pool that is not nearly full"
        )


@dataclass(frozen=True)
class Deployed:
    """The result of a deployment."""

    summary: Summary
    signal_number: int | None  # the signal that stopped it early, if any
    problems: dict[str, int]  # counts of the errors from agents and the plant
    failure: CamacError | None = None  # error that stopped it early or broke the shutdown
    figures: Sequence[Mapping[str, float]] = ()  # metrics of the last decisions, by TensorBoard tag
    simulated: bool = True  # whether there was no real plant
    learned: LearningResult | None = None  # None: the agents were frozen
    grants: Sequence[np.ndarray] = ()  # (N, R) in each step of a trial on held-out data

    @property
    def finished(self) -> bool:
        """Whether all decisions were made, and the deployment ended cleanly."""
        return self.failure is None and self.signal_number is None

    def to_dict(self) -> dict[str, Any]:
        """Return the result as plain values, for JSON."""
        learned = {} if self.learned is None else {"learning": asdict(self.learned)}
        return {"problems": self.problems, **asdict(self.summary), **learned}

    def text(self) -> str:
        """Return the summary for the screen."""
        lines = [format_summary(self.summary)]
        if self.learned is not None:
            lines.append(f"Learning:    {self.learned.text()}")
        lines += [f"Problem:     {problem} ({times} times)" for problem, times in self.problems.items()]
        return "\n".join(lines)

    def page(self, title: str, again: str, configuration: str) -> Page:
        """Return the report page."""
        summary = self.summary
        lines = summary_lines(self.summary)
        if self.learned is not None:
            lines["Learning"] = self.learned.text()
        answer = f"The agents decided {summary.decisions:,} times."
        lead = "Nothing real was changed." if self.simulated else "The plant was given their grants."
        if estimate := lines.pop("Estimate", None):
            gain = summary.shadow_gain * summary.decisions / max(abs(summary.reward), 1e-12)
            how = "as well" if abs(gain) < _AS_GOOD else "better" if gain > 0.0 else "worse"
            answer = f"The agents would have done {how}."
            other = "a fair share for everybody, as no plant was connected" if self.simulated else "the plant"
            lead = f"{estimate[0].upper()}{estimate[1:]}. They are compared with {other}."
        cautions = [f"{problem} ({times} times)" for problem, times in self.problems.items()]
        if self.failure is not None:
            cautions.insert(0, f"It ended early: {self.failure}")
        if summary.fallbacks:
            cautions.append(f"Where agents did not answer in time, others did: {lines['Fallbacks']}.")
        facts = [
            (f"{1e3 * summary.latency_p99:.0f} ms", "or less is what 99 of 100 decisions took"),
            (f"{100 * summary.conflict_rate:.0f} %", "of the time more was asked for than there is"),
            (f"{summary.over_capacity}", "times more was given than there is"),
        ]
        waits = {name: sum(found.values()) for name, found in summary.waiting.items()}
        scarcest = sorted(waits, key=lambda name: -waits[name] / max(summary.applied[name], 1e-12))
        sections = [self._shared(name, place) for place, name in enumerate(scarcest[:MOST_RESOURCES])]
        table = Table("Over all decisions", ("what", "how much"), [*lines.items()])
        subject = f"{title}: {'no plant was connected' if self.simulated else 'on a plant'}"
        found = Finding(
            subject, [answer], lead, cautions, facts, [*sections, Section("All figures", table=table)]
        )
        return Page([found], (), {"The command of this run:": [again]}, configuration)

    def _shared(self, name: str, place: int) -> Section:
        """Return a resource's grants and backlog by agent; in shadow mode, proposed and actual grants."""
        summary = self.summary
        words = ("Who gets", "gets ●", "waits ○")
        compared = summary.waiting
        drawn = {"the agents": f"granted/{name}"}
        if summary.shadow:
            words = ("Who would get", "would get ●", "got ○")
            compared = summary.applied_to
            drawn["what happened"] = f"applied/{name}"
        heading, ours, other = words
        columns = {other: [*compared[name].values()], ours: [*summary.granted_to[name].values()]}
        lines = [Line(who, [row.get(tag, 0.0) for row in self.figures]) for who, tag in drawn.items()]
        return Section(
            f"{heading} {name}",
            curves=Curves(f"granted_{place}", f"Units of {name}, decision by decision.", lines),
            table=by_name(f"Units of {name} per decision", [*compared[name]], columns, (other, ours)),
        )
