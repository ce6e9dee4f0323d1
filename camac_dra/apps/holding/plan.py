"""A capacity plan that begins with the saving from holding, as console text, JSON and a page."""

from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass
from textwrap import fill
from typing import Any

import numpy as np

from camac_dra.apps.holding.effect import Effect
from camac_dra.apps.holding.estimate import Estimate
from camac_dra.apps.planning.inputs import Case
from camac_dra.apps.planning.phrases import align_columns, format_amount, format_hours
from camac_dra.apps.planning.report import WIDTH, CapacityPlan
from camac_dra.reporting.page import MAIN_SERIES, Curves, Finding, Line, PageSection, PageTable
from camac_dra.tables.cells.timestamps import HOUR

_ASSUMPTIONS = (
    "Every busy unit draws the same power, and idle units draw nothing.",
    "Every job may be held for its patience, and users submit the same jobs at the same times.",
    "A decision to hold uses time limits and the runtimes of jobs that have ended, never the job's own.",
    "The current hour's mean price counts as known. Later prices are forecast, unless they are published.",
)
_SHADOW = "Next, watch the decisions with current prices. Marked jobs then wait in full, so mark only a few:"
_LIVE = "Then go live. A job opts in with, for example, sbatch --begin=now+12hours --comment=can-wait:"

_NEGLIGIBLE = 0.0005  # a saving that rounds to 0.0 %
_FAIR_TRADE = 0.2  # points of saving per point of work that is made late
_DOMINANT = 0.5  # share of the work
_IDLE_POWER = 0.25  # of a busy unit's, as an example
_LABEL_WIDTH = 0.2  # of the chart, on a phone


@dataclass(frozen=True)
class HoldingPlan(CapacityPlan):
    """The plan for a job log with prices."""

    estimates: Mapping[str, Estimate]  # by resource, for those with a price
    deploy_command: str

    def text(self, *, reading: bool = True) -> str:
        """Return the console report: the savings, and then the capacity plan."""
        lines = []
        for finding in self._savings():
            paragraphs = [" ".join([*finding.title, finding.lead]), *finding.cautions]
            lines += [*(fill(paragraph, WIDTH) for paragraph in paragraphs), ""]
            for table in (section.table for section in finding.sections if section.table):
                lines += [*align_columns([table.headings, *table.rows]), ""]
        return "\n".join([*lines, super().text(reading=reading)])

    def to_dict(self) -> dict[str, Any]:
        """Return all results, with ``holding`` in each resource. It is None for one without a price."""
        results = super().to_dict()
        for name, resource in results["resources"].items():
            resource["holding"] = self._json_results(self.estimates[name]) if name in self.estimates else None
        return results

    def _json_results(self, estimate: Estimate) -> dict[str, Any]:
        count, work = estimate.too_large()
        return {
            **_json_effect(estimate.wait_cost, estimate.effect),
            "capacity": estimate.capacity,
            "capacity_is": "today" if estimate.is_today else "enough",
            "larger_than_capacity": {"jobs": count, "work": work},
            "by_wait_cost": [_json_effect(cost, effect) for cost, effect in estimate.effects.items()],
            "by_runtime": [asdict(group) for group in estimate.by_runtime()],
        }

    def _savings(self) -> Iterator[Finding]:
        for index, (resource, estimate) in enumerate(self.estimates.items()):
            yield _holding_finding(self.case, resource, estimate, f"holding_{index}")

    def _findings(self) -> list[Finding]:
        return [*self._savings(), *super()._findings()]

    def _assumed(self) -> list[str]:
        return [*_ASSUMPTIONS, *super()._assumed()]

    def _next_steps(self) -> dict[str, list[str]]:
        return {_SHADOW: [f"{self.deploy_command} --shadow"], _LIVE: [self.deploy_command]}


def _json_effect(wait_cost: float, effect: Effect) -> dict[str, Any]:
    return {
        "wait_cost": wait_cost,
        "saving": effect.saving,
        "added_wait_seconds": effect.added_wait,
        "on_time_before": effect.on_time_before,
        "on_time_after": effect.on_time_after,
    }


def _holding_finding(case: Case, resource: str, estimate: Estimate, picture: str) -> Finding:
    """Return the report content for one resource; ``picture`` is the chart's file name."""
    effect = estimate.effect
    pool = format_amount(case, resource, estimate.capacity)
    subject = f"{len(estimate.fits):,} jobs, {case.period}"
    cautions = list(_cautions(estimate))
    if effect.saving is None:
        lead = (
            "Without holding, the replayed jobs cost about zero or less, so there is no percentage to give."
        )
        return Finding(subject, [f"The saving from holding jobs on {pool} is undefined."], lead, cautions)
    title = f"Holding jobs would {_outcome(effect.saving)} on {pool}."
    lead = (
        "This counts the jobs' energy cost or emissions. "
        f"Added wait per job, on average: {format_hours(effect.added_wait / HOUR)}. "
        f"With holding, {_percent(effect.on_time_after)} of the work starts within its patience; without, "
        f"{_percent(effect.on_time_before)}."
    )
    sections = [_trade_off(estimate, picture)]
    if effect.saving >= _NEGLIGIBLE:
        cautions.append(_idle_power(effect.saving, estimate.load))
        sections.append(_sources(estimate))
    return Finding(subject, [title], lead, cautions, sections=sections)


def _outcome(saving: float) -> str:
    if abs(saving) < _NEGLIGIBLE:
        return "save nothing"
    return f"save {_percent(saving)}" if saving > 0.0 else f"cost {_percent(-saving)} more"


def _cautions(estimate: Estimate) -> Iterator[str]:
    effect = estimate.effect
    if (effect.saving or 0.0) < _FAIR_TRADE * (effect.on_time_before - effect.on_time_after):
        yield "The saving is small for the work that it makes late. Raise --wait_cost, or do not hold jobs."
    yield "Every job opts in, and all share one pool."
    if estimate.is_today:
        yield "This is today's capacity."
    else:
        yield "This is the recommended capacity. Pass --capacity for today's: a fuller cluster saves less."
    count, work = estimate.too_large()
    if count:
        yield f"Jobs larger than the pool ({count:,}, with {_percent(work)} of the work) are left out."
    if (long_work := estimate.by_runtime()[-1].work) > _DOMINANT:
        yield (
            f"Jobs of more than a day do {_percent(long_work)} of the work. They run through high and low "
            "prices whenever they start, so there is little to gain from them."
        )


def _idle_power(saving: float, load: float) -> str:
    movable = (1.0 - _IDLE_POWER) * load
    return (
        f"The pool is {100.0 * load:.0f} % busy. If idle units draw {100.0 * _IDLE_POWER:g} % of full power "
        f"instead of none, the whole pool saves about {_percent(saving * movable / (movable + _IDLE_POWER))}."
    )


def _trade_off(estimate: Estimate, picture: str) -> PageSection:
    """Return the section that sets the saving against the wait, for each cost of waiting."""
    chosen = f"{estimate.wait_cost:g} (chosen)"
    rows = [["no holding", _percent(0.0), format_hours(0.0), _percent(estimate.effect.on_time_before)]]
    points = [(0.0, 0.0)]
    for cost, effect in estimate.effects.items():
        name = chosen if cost == estimate.wait_cost else f"{cost:g}"
        wait = effect.added_wait / HOUR
        saving = effect.saving or 0.0
        rows.append([name, _percent(saving), format_hours(wait), _percent(effect.on_time_after)])
        points.append((wait, saving))
    waits, savings = np.transpose(sorted(points))
    curves = Curves(
        picture,
        "Saving by the mean added wait of a job. The vertical line marks the chosen setting.",
        [Line("saving", 100.0 * savings, waits)],
        y_format="{:g} %",
        marks=_marks(waits, estimate.effect.added_wait / HOUR),
    )
    headings = ("--wait_cost", "saving", "added wait", "starts on time")
    return PageSection(
        f"The largest saving among these settings is {_percent(savings.max())}",
        [
            "A job is held only while the expected saving outweighs the wait. Each row sets a different "
            "cost for holding one job for an hour, as a percentage of the mean job's cost."
        ],
        curves if waits.any() else None,
        PageTable("Results by the cost of waiting", headings, rows, chosen),
    )


def _marks(waits: np.ndarray, chosen: float) -> list[tuple[float, str, str]]:
    """Label the chosen wait, and those ends of the axis that leave it room. ``waits`` are rising hours."""
    ends = [wait for wait in waits[[0, -1]] if abs(wait - chosen) > _LABEL_WIDTH * np.ptp(waits)]
    return [(chosen, format_hours(chosen), MAIN_SERIES), *((wait, format_hours(wait), "") for wait in ends)]


def _sources(estimate: Estimate) -> PageSection:
    """Return the section that shows which jobs give the saving."""
    groups = [group for group in estimate.by_runtime() if group.jobs]
    best = max(groups, key=lambda group: group.saving)
    table = PageTable(
        "Work and saving (●) by runtime",
        ("runtime", "jobs", "work", "saving"),
        [[one.runtime, f"{one.jobs:,}", _percent(one.work), _percent(one.saving)] for one in groups],
        best.runtime,
        dots=[{"zero": 0.0, MAIN_SERIES: group.saving} for group in groups],
    )
    explanation = "A job's work is its size times its runtime. The rows add up to the whole saving."
    return PageSection(f"Jobs that run for {best.runtime} save the most", [explanation], table=table)


def _percent(fraction: float) -> str:
    return f"{100.0 * fraction:z.1f} %"
