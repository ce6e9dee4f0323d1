"""HTML report sections on cost savings, for problems that have a price trace.

The sections are built from each policy's `Ledger`, which records its cost in every step.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

import numpy as np
import pandas as pd

from camac_dra.models.heuristics import PRICE_HEURISTICS
from camac_dra.models.heuristics.trace_planner import TracePlanner
from camac_dra.training.evaluation.savings import LEARNING, OPTIMUM, TRAINED, Saving, Savings
from camac_dra.training.evaluation.savings_text import (
    cells,
    conclusion,
    cost_change,
    footnotes,
    full_name,
    is_agents,
    noun,
    percent,
    standing,
)
from camac_dra.utils.reporting.page import (
    Curves,
    Line,
    PageSection,
    PageTable,
    format_compact,
    make_dot_entry,
)
from camac_dra.utils.reporting.reports import escape_csv_cell
from camac_dra.utils.schema import EnvironmentConfig

_DAYS_SHOWN = 4
_STEPS_SHOWN = 96  # for data without timestamps
_MAX_MARKS = 6  # on the x-axis
_SAME_PRICE = 0.005  # mean prices within this relative difference count as equal


def headline(savings: Savings) -> list[str]:
    """Return the headline sentences that compare the evaluated policy with the best baseline.

    If the baseline does better than the policy, the sentence about the baseline comes first.
    """
    row = savings.subject
    best_rule = savings.best_baseline
    if savings.nothing_to_save:
        return ["There is nothing to save here.", "Running everything at once is optimal."]
    subject = {LEARNING: "Learning agents", TRAINED: "Trained agents"}.get(row.name, row.name)
    result = f"{subject}: {cost_change(row)}."
    if best_rule is None:
        return [result]
    rank = standing(savings, row)
    if rank > 0:
        complete = PRICE_HEURISTICS.keys() <= savings.rows.keys()
        return [result, f"No {'rule or planner' if complete else 'rule tried here'} does as well."]
    other = "Running at once" if best_rule is savings.at_once else f"The rule {best_rule.name}"
    other = "A central planner" if best_rule.name == TracePlanner.name else other
    return [result, f"{other} does as well."] if rank == 0 else [f"{other} does better.", result]


def lead(savings: Savings) -> str:
    """Return the opening paragraph of the savings report.

    The paragraph states how the evaluated policy performed. It also explains that savings are measured
    against running all work immediately.
    """
    return f"{conclusion(savings)} The baseline is to run everything at once."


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


def sections(savings: Savings, problem: EnvironmentConfig, remarks: Sequence[str]) -> list[PageSection]:
    """Return the sections of the savings report.

    They show the price and resource usage over a few days, the savings in each period (such as a week),
    and a ranking of the policies.
    """
    return [
        _price_and_use_section(savings, problem),
        *_period_sections(savings),
        _ranking_section(savings, remarks),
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
    """Return a report section that plots the price and usage of the costliest resource.

    The plot covers a stretch of time from the middle of the first episode.
    """
    row = savings.subject
    baseline = savings.at_once
    resource = int((baseline.ledger.price * baseline.ledger.use).sum(axis=0).argmax())
    price = baseline.ledger.price[:, resource]
    day = baseline.ledger.steps_per_day
    daily = day is not None and 2.0 <= day <= len(price)
    unit, label = (round(day or 1), "day") if daily else (1, "step")
    length = min(_DAYS_SHOWN * unit if daily else _STEPS_SHOWN, len(price))
    first = (len(price) - length) // 2 // unit * unit
    steps = np.arange(first, first + length)
    uses = [policy.ledger.use[:, resource] for policy in (row, baseline)]
    paid, baseline_paid = (float(price @ use / max(use.sum(), 1e-12)) for use in uses)
    quantity = baseline.ledger.unit.subject
    signal = "price" if quantity == "cost" else f"{quantity} intensity"
    measured_in = f" {baseline.ledger.unit.price_unit}".rstrip()
    heading = f"Work runs at the same mean {signal}"
    if abs(paid - baseline_paid) > _SAME_PRICE * abs(baseline_paid):
        heading = f"Work moves to times of {'low' if paid < baseline_paid else 'high'} {signal}"
    text = (
        f"With {noun(row)}, work runs at a mean {signal} of {format_compact(paid, 3)}{measured_in}, "
        f"compared with {format_compact(baseline_paid, 3)} if all work runs at once. "
        "The chart shows the middle of the held-out period."
    )
    curves = Curves(
        "price_and_use",
        f"Use of {problem.resource_ids[resource]} (left axis) and {signal} (right axis).",
        [Line(policy.label, use[steps], steps) for policy, use in zip((row, baseline), uses, strict=True)],
        marks=[(step, f"{label} {step // unit + daily}", "") for step in _evenly_spaced(steps[::unit], 4)],
        backdrop=Line(f"{signal}, in{measured_in}" if measured_in else signal, price[steps], steps),
    )
    return PageSection(heading, [text], curves)


def _period_sections(savings: Savings) -> Iterator[PageSection]:
    """Yield a report section that plots the savings period by period, for example week by week.

    The chart has one line for the evaluated policy and one for the best heuristic. If the evaluated agents
    keep learning during the evaluation, a third line shows the same agents with learning turned off.
    """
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
    values = [policy.share_by_period for policy in shown]
    if np.isnan(values).any():
        caption = (
            f"Reduction in {row.ledger.unit.subject} compared with running at once, {period} by {period}."
        )
        values = [policy.less_by_period for policy in shown]
    heading = f"The saving, {period} by {period}"
    text = [f"Work carried into the next {period} is charged at the mean price, so values can exceed 100 %."]
    if best_rule is not None:
        ahead = int((values[0] > values[1] + 1e-6).sum())
        subject = "The agents are" if is_agents(row) else f"{row.name} is"
        heading = f"{subject} ahead in {ahead} of {count} {period}s"
        text.insert(0, f"The comparison is with {best_rule.name}, the best rule or planner overall.")
    numbers = np.arange(count) + 1
    lines = [
        Line(_legend(policy, best_rule), 100 * y, numbers) for policy, y in zip(shown, values, strict=True)
    ]
    marks = [(n, f"{period} {n}" if n == 1 else str(n), "") for n in _evenly_spaced(numbers, _MAX_MARKS)]
    yield PageSection(heading, text, Curves("savings", caption, lines, y_format="{:,.6g} %", marks=marks))


def _ranking_section(savings: Savings, remarks: Sequence[str]) -> PageSection:
    """Return the section with the table of all policies."""
    headings, rows = cells(savings)
    subject = savings.subject
    policies = savings.rows.values()
    others = [row for row in policies if row.name not in (subject.name, OPTIMUM)]
    better = sum(row.gain > subject.gain + savings.tolerance for row in others)
    heading = f"{better} of {len(others)} alternatives {'does' if better == 1 else 'do'} better"
    if not better:
        beaten = OPTIMUM in savings.rows and savings.rows[OPTIMUM].gain > subject.gain + savings.tolerance
        heading = "Only perfect foresight does better" if beaten else "No alternative does better"
    table = PageTable(
        "Results on the same held-out period",
        headings,
        rows,
        full_name(subject),
        {full_name(row): row.description or "keep the checkpoint's weights" for row in policies},
        []
        if savings.nothing_to_save
        else [make_dot_entry(row.gain, (0.0,), is_main_series=row is subject) for row in policies],
    )
    return PageSection(heading, [*footnotes(savings), *remarks], table=table)


def _legend(row: Saving, best_rule: Saving | None) -> str:
    return f"best rule or planner: {row.label}" if row is best_rule else row.label


def _evenly_spaced(values: np.ndarray, limit: int) -> list[int]:
    """Return at most ``limit`` evenly spaced values, starting with the first."""
    return values[:: math.ceil(len(values) / limit)].tolist()
