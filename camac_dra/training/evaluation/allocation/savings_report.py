"""HTML report sections on cost savings, for problems that have a price trace.

The sections are built from each policy's `Ledger`, which records its cost in every step.
"""

import math
from collections.abc import Iterator, Sequence
from datetime import datetime

import numpy as np
import pandas as pd

from camac_dra.config.schema import EnvironmentConfig
from camac_dra.models.heuristics.trace_planner import TracePlanner
from camac_dra.reporting.page import Curves, Line, PageSection, PageTable, format_compact, make_dot_entry
from camac_dra.reporting.reports import escape_csv_cell
from camac_dra.training.evaluation.allocation.savings import LEARNING, TRAINED, Saving, Savings
from camac_dra.training.evaluation.allocation.savings_text import (
    cells,
    cost_change,
    footnotes,
    format_date,
    full_name,
    is_agents,
    noun,
    percent,
    price_label,
    price_name,
)
from camac_dra.training.evaluation.verdict import UNTRAINED, UNTRAINED_HEADLINE, Verdict, ranking_heading

_DESCRIPTIONS = {UNTRAINED: "keep the starting weights", TRAINED: "keep the checkpoint's weights"}
_DAYS_SHOWN = 4
_STEPS_SHOWN = 96  # for data without timestamps
_MAX_MARKS = 6  # on the x-axis
_SAME_PRICE = 0.005  # mean prices within this many standard deviations count as equal


def headline(savings: Savings, verdict: Verdict | None) -> list[str]:
    """Return headline sentences on the policy and the best baseline, which comes first if it is better."""
    row = savings.subject
    if savings.nothing_to_save:
        return ["There is nothing to save here.", "Running everything at once is optimal."]
    subject = {LEARNING: "Learning agents", TRAINED: "Trained agents"}.get(row.name, row.name)
    result = f"{subject}: {cost_change(row)}."
    if verdict is None:
        return [result]
    if verdict.beaten and verdict.outcome != "undecided":
        return [result, UNTRAINED_HEADLINE]
    if verdict.outcome == "win":
        return [result, f"No {'rule or planner' if verdict.beats_all else 'rule tried here'} does as well."]
    rivals = {savings.at_once.name: "running at once", TracePlanner.name: "a central planner"}
    rival = rivals.get(verdict.baseline, f"the rule {verdict.baseline}")
    if verdict.outcome != "loss":
        return [result, verdict.no_winner_headline(rival)]
    return [f"{rival.capitalize()} does better.", result]


def facts(savings: Savings) -> Iterator[tuple[str, str]]:
    """Yield the evaluated policy's key metrics as (value, description) pairs."""
    row = savings.subject
    unit = savings.subject.ledger.unit
    if not math.isnan(row.share):
        yield percent(row.share), "of the saving that perfect foresight achieves"
    baseline = f"{format_compact(savings.at_once.cost)} {unit.name}".strip()
    yield (
        f"{format_compact(row.cost)} {unit.name}".strip(),
        f"in total, compared with {baseline} if all work runs at once",
    )
    yield percent(row.ledger.on_time, 2), "of the work is on time"


def sections(
    savings: Savings, verdict: Verdict | None, problem: EnvironmentConfig, remarks: Sequence[str]
) -> list[PageSection]:
    """Return the savings report's sections: price and usage, savings by period, and the policies' ranking."""
    return [
        _price_and_use_section(savings, problem),
        *_period_sections(savings),
        _ranking_section(savings, verdict, remarks),
    ]


def tables(savings: Savings, problem: EnvironmentConfig) -> dict[str, str]:
    """Return the data behind the charts as CSV text, by file name."""
    periods = {}
    steps = {}
    resources = [*map(escape_csv_cell, problem.resource_ids)]
    for name, row in savings.rows.items():
        metrics = {"share": row.share_by_period, "cost": row.cost_by_period, "less": row.less_by_period}
        periods[name] = pd.DataFrame(metrics, np.arange(len(row.cost_by_period)) + 1)
    for row in (savings.at_once, savings.subject):
        index = pd.MultiIndex.from_product([range(len(row.ledger.use)), resources])
        columns = {"price": row.ledger.price.ravel(), "use": row.ledger.use.ravel()}
        steps[row.name] = pd.DataFrame(columns, index)
    return {
        "savings.csv": pd.concat(periods, names=["policy", savings.period]).to_csv(float_format="%.6g"),
        "use.csv": pd.concat(steps, names=["policy", "step", "resource"]).to_csv(float_format="%.6g"),
    }


def _price_and_use_section(savings: Savings, problem: EnvironmentConfig) -> PageSection:
    """Return a plot of the costliest resource's price and usage in the middle of the first episode."""
    row = savings.subject
    baseline = savings.at_once
    resource = int(np.abs(baseline.ledger.price * baseline.ledger.use).sum(axis=0).argmax())
    price = baseline.ledger.price[:, resource]
    day = baseline.ledger.steps_per_day
    daily = day is not None and 2.0 <= day <= len(price)
    unit, label = (round(day or 1), "day") if daily else (1, "step")
    length = min(_DAYS_SHOWN * unit if daily else _STEPS_SHOWN, len(price))
    first = (len(price) - length) // 2 // unit * unit
    steps = np.arange(first, first + length)
    uses = [policy.ledger.use[:, resource] for policy in (row, baseline)]
    paid, baseline_paid = (float(price @ use / max(use.sum(), 1e-12)) for use in uses)
    signal = price_name(savings)
    measured_in = f" {baseline.ledger.unit.price_unit}".rstrip()
    heading = f"Work runs at the same mean {signal}"
    if np.ptp(price) > 0.0 and abs(paid - baseline_paid) > _SAME_PRICE * price.std():
        heading = f"Work moves to times of {'low' if paid < baseline_paid else 'high'} {signal}"
    text = (
        f"With {noun(row)}, work runs at a mean {signal} of {format_compact(paid, 3)}{measured_in}, "
        f"compared with {format_compact(baseline_paid, 3)} if all work runs at once. "
        "The chart shows the middle of the test period."
    )
    marks = [(step, f"{label} {step // unit + daily}", "") for step in _evenly_spaced(steps[::unit], 4)]
    if daily and (times := baseline.ledger.times):
        marks = [(step, _format_time(times[step]), "") for step, _, _ in marks]
    curves = Curves(
        "price_and_use",
        f"Use of {problem.resource_ids[resource]} (left axis) and {signal} (right axis).",
        [Line(policy.label, use[steps], steps) for policy, use in zip((row, baseline), uses, strict=True)],
        marks=marks,
        backdrop=Line(price_label(savings), price[steps], steps),
    )
    return PageSection(heading, [text], curves)


def _period_sections(savings: Savings) -> Iterator[PageSection]:
    """Yield a section that plots the savings by period, beside the best heuristic and any frozen agents."""
    row = savings.subject
    best_rule = savings.best_baseline
    period = savings.period
    count = len(row.cost_by_period)
    if count < 2 or savings.nothing_to_save:
        return
    shown = [row, *([best_rule] if best_rule else [])]
    if row.name == LEARNING and TRAINED in savings.rows:
        shown.append(savings.rows[TRAINED])
    caption = f"Share of the optimum's saving over running at once, {period} by {period}."
    values = [100 * policy.share_by_period for policy in shown]
    y_format = "{:,.6g} %"
    carried = f"Work carried into the next {period} is charged at the mean {price_name(savings)}"
    text = [f"{carried}, so values can exceed 100 %."]
    if np.isnan(values).any():
        unit = row.ledger.unit
        caption = (
            f"Reduction in {unit.name or unit.subject} compared with running at once, {period} by {period}."
        )
        values = [savings.at_once.cost_by_period - policy.cost_by_period for policy in shown]
        y_format = "{:,.6g}"
        text = [f"{carried}."]
    if len(row.ledger.cost) % savings.period_steps:
        text.append(f"The last {period} is incomplete.")
    heading = f"The saving, {period} by {period}"
    if best_rule is not None:
        ahead = int((values[0] > values[1] + 1e-6 * np.abs(values).max()).sum())
        subject = "The agents are" if is_agents(row) else f"{row.name} is"
        heading = f"{subject} ahead in {ahead} of {count} {period}s"
        text.insert(0, f"The comparison is with {best_rule.name}, the best baseline over all {period}s.")
    numbers = np.arange(count) + 1
    lines = [Line(_legend(policy, best_rule), y, numbers) for policy, y in zip(shown, values, strict=True)]
    marks = [(n, f"{period} {n}" if n == 1 else str(n), "") for n in _evenly_spaced(numbers, _MAX_MARKS)]
    starts = row.ledger.times[:: savings.period_steps]
    if starts and period != "period" and row.ledger.cost.shape[1] == 1:  # episodes may differ in their dates
        marks = [(n, format_date(starts[n - 1], year=False), "") for n, _, _ in marks]
    yield PageSection(heading, text, Curves("savings", caption, lines, y_format=y_format, marks=marks))


def _ranking_section(savings: Savings, verdict: Verdict | None, remarks: Sequence[str]) -> PageSection:
    """Return the section with the table of all policies."""
    headings, rows = cells(savings)
    subject = savings.subject
    policies = savings.rows.values()
    table = PageTable(
        "Results on the same test period",
        headings,
        rows,
        full_name(subject),
        {full_name(row): _DESCRIPTIONS.get(row.name, row.description) for row in policies},
        []
        if savings.nothing_to_save
        else [make_dot_entry(row.gain, (0.0,), is_main_series=row is subject) for row in policies],
    )
    return PageSection(ranking_heading(verdict), [*footnotes(savings), *remarks], table=table)


def _format_time(time: str) -> str:
    """Format an ISO time for an axis, as in ``1 Jun 13:00``, or ``1 Jun`` at midnight."""
    return f"{format_date(time, year=False)} {datetime.fromisoformat(time):%H:%M}".removesuffix(" 00:00")


def _legend(row: Saving, best_rule: Saving | None) -> str:
    return f"best rule or planner: {row.label}" if row is best_rule else row.label


def _evenly_spaced(values: np.ndarray, limit: int) -> list[int]:
    """Return at most ``limit`` evenly spaced values, starting with the first."""
    return values[:: math.ceil(len(values) / limit)].tolist()
