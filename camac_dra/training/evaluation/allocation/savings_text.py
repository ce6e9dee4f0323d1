"""Formats savings as text: an 80-column terminal table and a written conclusion.

The HTML report reuses this text.
"""

import math
from datetime import datetime

from camac_dra.models.heuristics.trace_planner import TracePlanner
from camac_dra.models.run_status import STARTING_WEIGHTS
from camac_dra.training.evaluation.allocation.savings import AGENTS, LEARNING, TRAINED, Saving, Savings
from camac_dra.training.evaluation.verdict import UNTRAINED, Verdict

_BOOKING_NOTE = (
    "Of optimum: a policy's saving as a share of the optimum's saving. Both savings are relative to running "
    "everything at once, and include late penalties. "
    "Late work is charged at the highest {price} before its deadline, and work still waiting at the end at "
    "the mean."
)
_WHAT_AGENTS_ADD = (
    "Unlike the central planner, the agents let each team keep its own queue and forecast, and decisions go "
    "on when a process dies."
)
_HOW_AGENTS_LEARN = (
    "The agents learn to forecast by supervised regression. Before training, they use starting weights "
    "fitted to generated series."
)
_MIN_EXTRA_LATENESS = 0.001  # share of all work; less extra lateness is not reported


def footnotes(savings: Savings) -> list[str]:
    """Return the definitions of the table's columns."""
    ledger = savings.at_once.ledger
    notes = [_BOOKING_NOTE.format(price=price_name(savings))]
    if not ledger.unit.name:
        notes.append(
            f"The {ledger.unit.subject} is the sum of {price_label(savings)} times usage. "
            "Usage is measured in unit-hours, or in unit-steps if the data have no dates. "
            "If the price is for energy and usage counts machines, multiply by the power that one draws "
            "(in MW for a price per MWh). Fixed fees are not included."
        )
    if not _has_percentages(savings):
        notes.append("Savings are amounts, not percentages, because some totals are zero or negative.")
    if UNTRAINED in savings.rows:
        notes.append(_HOW_AGENTS_LEARN)
    if ledger.price.shape[-1] > 1:
        notes.append(
            "The agents and the optimum minimise a different cost, which weights each resource by capacity."
        )
    return notes


def cells(savings: Savings) -> tuple[list[str], list[list[str]]]:
    """Return the column headings and one row of cells per policy."""
    unit = savings.at_once.ledger.unit
    largest = max(abs(row.cost) for row in savings.rows.values())
    rows = [
        [
            full_name(row),
            percent(row.share),
            _amount(row.cost, largest),
            percent(row.less) if _has_percentages(savings) else _amount(row.saved, largest),
            percent(row.ledger.on_time, 2),
        ]
        for row in savings.rows.values()
    ]
    return ["policy", "of optimum", unit.name or unit.subject, "saved", "on time"], rows


def _has_percentages(savings: Savings) -> bool:
    return not any(math.isnan(row.less) for row in savings.rows.values())


def _amount(value: float, largest: float) -> str:
    """Format an amount with the decimals that give ``largest`` four significant digits."""
    decimals = max(0, 3 - math.floor(math.log10(largest))) if largest > 0.0 else 0
    return f"{value:z,.{decimals}f}"


def price_name(savings: Savings) -> str:
    """Return what the price trace measures: ``price``, or an intensity such as ``CO2 intensity``."""
    quantity = savings.at_once.ledger.unit.subject
    return "price" if quantity == "cost" else f"{quantity} intensity"


def price_label(savings: Savings) -> str:
    """Return `price_name` with its unit, if that is known."""
    unit = savings.at_once.ledger.unit.price_unit
    return f"{price_name(savings)} in {unit}" if unit else price_name(savings)


def format_date(time: str, *, year: bool = True) -> str:
    """Format the day of an ISO time, as in ``1 Jun 2021``."""
    day = datetime.fromisoformat(time)
    return f"{day.day} {day:%b %Y}" if year else f"{day.day} {day:%b}"


def full_name(row: Saving) -> str:
    """Return a policy's ``label (name)``, or the name if they are equal. Commands and JSON use the name."""
    return row.name if row.label == row.name else f"{row.label} ({row.name})"


def percent(share: float, decimals: int = 1) -> str:
    """Format a fraction as a percentage. Negative zero is shown as zero, and NaN is shown as a dash."""
    return "–" if math.isnan(share) else f"{round(100 * share, decimals) + 0.0:.{decimals}f} %"


def span(savings: Savings, adjective: str = "held-out") -> str:
    """Return a phrase that says how much data was evaluated, with its dates if it has any."""
    ledger = savings.at_once.ledger
    steps, episodes = ledger.cost.shape
    count = steps
    unit = "step"
    if savings.period != "period" and steps % savings.period_steps == 0:
        count = steps // savings.period_steps
        unit = savings.period
    elif ledger.steps_per_day and steps % ledger.steps_per_day == 0:
        count = round(steps / ledger.steps_per_day)
        unit = "day"
    unit += "s" * (count != 1)
    length = f"{count:,} {adjective} {unit}"
    if episodes > 1:
        length = f"{episodes} {adjective} episodes of {count:,} {unit} (means)"
    if not ledger.times:
        return length
    dates = f"from {format_date(ledger.times[0])} to {format_date(ledger.times[-1])}"
    return f"{length} {dates}" if episodes == 1 else f"{length}, the first {dates}"


def noun(row: Saving) -> str:
    """Return a phrase that refers to a policy within a sentence, such as ``the frozen agents``."""
    agents = {
        TRAINED: "the frozen agents",
        LEARNING: "the agents that keep learning",
        STARTING_WEIGHTS: "the starting weights",
    }
    if row.name in agents:
        return agents[row.name]
    return row.name if row.label == row.name else f"the rule {row.name}"


def is_agents(row: Saving) -> bool:
    """Return whether a row of the savings table describes agents rather than a baseline."""
    return row.name in AGENTS


def cost_change(row: Saving) -> str:
    """Compare a policy's cost with that of running all work at once, as in ``14.0 % less CO2``."""
    quantity = row.ledger.unit.subject
    if math.isnan(row.less):
        amount = _amount(abs(row.saved), max(abs(row.saved), abs(row.cost)))
        change = "a saving" if row.saved >= 0.0 else "an increase"
        return f"{change} of {amount} {row.ledger.unit.name or f'in {quantity}'}"
    return f"{percent(abs(row.less))} {'less' if row.less > -5e-4 else 'more'} {quantity}"


def conclusion(savings: Savings, verdict: Verdict | None) -> list[str]:
    """Return the paragraphs that give the evaluated policy's result, the verdict, and what learning adds."""
    row = savings.subject
    subject = noun(row).replace("the ", "The ", 1)
    ending = "" if is_agents(row) else "s"
    on_time = f"{percent(row.ledger.on_time, 2)} of the work on time"
    result = f"{subject} achieve{ending} {cost_change(row)}, with {on_time}."
    if savings.nothing_to_save:
        result = f"There is nothing to save: perfect foresight does no better than running at once. {result}"
    if verdict is None:
        return [result]
    if not math.isnan(row.share):
        result += (
            f" That is {percent(row.share)} of the optimum's saving, against "
            f"{percent(savings.rows[verdict.baseline].share)} for the best baseline, {verdict.baseline}."
        )
    paragraphs = [result, verdict.text()]
    if is_agents(row) and verdict.outcome == "tie" and verdict.rival == TracePlanner.name:
        paragraphs.append(_WHAT_AGENTS_ADD)
    return [*paragraphs, *_contributions(savings)]


def _contributions(savings: Savings) -> list[str]:
    """Return a sentence on what training and learning in place each add, if that was measured."""
    shares = {name: row.share for name, row in savings.rows.items() if not math.isnan(row.share)}
    changes = []
    for stage, before, after in (("training", UNTRAINED, TRAINED), ("learning in place", TRAINED, LEARNING)):
        if before in shares and after in shares:
            points = round(100 * (shares[after] - shares[before]), 1)
            changes.append(f"{stage} {'loses' if points < 0.0 else 'adds'} {abs(points):.1f} points")
    if not changes:
        return []
    label, first = ("Untrained", UNTRAINED) if UNTRAINED in shares else ("Frozen", TRAINED)
    return [f"{label} agents reach {percent(shares[first])}; {', and '.join(changes)}."]


def cautions(savings: Savings) -> list[str]:
    """Return warnings that help the reader interpret the savings of the evaluated policy."""
    messages = []
    if savings.at_once.ledger.on_time - savings.subject.ledger.on_time >= _MIN_EXTRA_LATENESS:
        baseline_on_time = percent(savings.at_once.ledger.on_time, 2)
        messages.append(f"More work is late than when everything runs at once ({baseline_on_time} on time).")
    if savings.nothing_to_save:
        messages.append(
            f"Waiting pays only if the {price_name(savings)} varies and work can wait (environment.patience)."
        )
    return messages
