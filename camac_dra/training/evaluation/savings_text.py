"""Formats savings as text: an 80-column terminal table and a written conclusion.

The HTML report reuses this text.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from rich.table import Table

from camac_dra.training.evaluation.savings import LEARNING, OPTIMUM, TRAINED, Saving, Savings
from camac_dra.utils import shell
from camac_dra.utils.reporting.progress import make_result_table

_TIE_TOLERANCE = 0.005  # share of the optimum's saving within which two policies tie
_BOOKING_NOTE = (
    "Of optimum: a policy's saving as a share of the optimum's saving. Both savings are relative to running "
    "everything at once, and include late penalties. "
    "Late work is charged the highest price before its deadline, and work still waiting at the end the mean."
)
_DEPLOY = "python -m camac_dra.run deploy"
_MIN_EXTRA_LATENESS = 0.001  # share of all work; less extra lateness is not reported


def savings_table(savings: Savings, run: str, seed: int, remarks: Sequence[str]) -> Table:
    """Return the terminal table of savings, with the conclusion and the ``remarks`` below the table."""
    headings, rows = cells(savings)
    advice = cautions(savings, run)
    commands = []
    if advice and _DEPLOY in advice[-1]:
        finding, _, options = advice.pop().partition(f" {_DEPLOY} ")
        commands = ["", finding, f"  {_DEPLOY}" + shell.line_break("    ") + options]
    caption = "\n".join([conclusion(savings), *advice, "", *footnotes(savings), *remarks])
    title = f"{span(savings)}, seed {seed}"
    return make_result_table(
        headings, rows, full_name(savings.subject), title=title, caption=caption, commands=commands
    )


def footnotes(savings: Savings) -> list[str]:
    """Return the definitions of the table's columns."""
    ledger = savings.at_once.ledger
    notes = [_BOOKING_NOTE]
    if not ledger.unit.name:
        notes.append(
            "Cost: the sum of price times usage. Usage is measured in unit-hours, or in unit-steps if the "
            "data have no dates."
        )
    if ledger.price.shape[-1] > 1:
        notes.append(
            "The agents and the optimum minimise a different cost, which weights each resource by capacity."
        )
    return notes


def cells(savings: Savings) -> tuple[list[str], list[list[str]]]:
    """Return the column headings and one row of cells per policy."""
    unit = savings.at_once.ledger.unit
    largest = max(abs(row.cost) for row in savings.rows.values())
    decimals = max(0, 3 - math.floor(math.log10(largest))) if largest > 0.0 else 0
    rows = [
        [
            full_name(row),
            percent(row.share),
            f"{row.cost:,.{decimals}f}",
            percent(row.less),
            percent(row.ledger.on_time, 2),
        ]
        for row in savings.rows.values()
    ]
    return ["policy", "of optimum", unit.name or unit.subject, "saved", "on time"], rows


def full_name(row: Saving) -> str:
    """Return a policy's display name in the form ``label (name)``.

    The label is meant for readers, while the name identifies the policy in commands and JSON. If the two are
    equal, only the name is returned.
    """
    return row.name if row.label == row.name else f"{row.label} ({row.name})"


def percent(share: float, decimals: int = 1) -> str:
    """Format a fraction as a percentage. Negative zero is shown as zero, and NaN is shown as a dash."""
    return "–" if math.isnan(share) else f"{round(100 * share, decimals) + 0.0:.{decimals}f} %"


def span(savings: Savings) -> str:
    """Return a phrase that says how much held-out data was evaluated, such as ``12 held-out weeks``."""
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
    if episodes == 1:
        return f"{count:,} held-out {unit}"
    return f"{episodes} held-out episodes of {count:,} {unit} (means)"


def noun(row: Saving) -> str:
    """Return a phrase that refers to a policy within a sentence, such as ``the frozen agents``."""
    agents = {TRAINED: "the frozen agents", LEARNING: "the agents that keep learning"}
    if row.name in agents:
        return agents[row.name]
    return row.name if row.label == row.name else f"the rule {row.name}"


def is_agents(row: Saving) -> bool:
    """Return whether a row of the savings table describes trained agents (frozen or still learning)."""
    return row.name in (TRAINED, LEARNING)


def standing(savings: Savings, row: Saving) -> int:
    """Compare the policy in ``row`` with the heuristic or planner that saves the most.

    Return 1 if the policy saves more, -1 if it saves less, and 0 if the difference is negligible.
    """
    best_rule = savings.best_baseline or row
    scale = savings.rows.get(OPTIMUM, best_rule).gain
    lead = row.gain - best_rule.gain
    return 0 if abs(lead) <= max(_TIE_TOLERANCE * abs(scale), savings.tolerance) else 1 if lead > 0.0 else -1


def cost_change(row: Saving) -> str:
    """Return a phrase that compares a policy's cost with the cost of running all work immediately.

    An example is ``14.0 % less CO2``. If no percentage can be computed, the phrase gives the cost itself.
    """
    quantity = row.ledger.unit.subject
    if math.isnan(row.less):
        return f"{row.cost:.4g} in {quantity}"
    return f"{percent(abs(row.less))} {'less' if row.less > -5e-4 else 'more'} {quantity}"


def conclusion(savings: Savings) -> str:
    """Return the sentences that compare the evaluated policy with the best rule or planner."""
    row = savings.subject
    best_rule = savings.best_baseline
    subject = noun(row).replace("the ", "The ", 1)
    ending = "" if is_agents(row) else "s"
    on_time = f"{percent(row.ledger.on_time, 2)} of the work on time"
    result = f"{subject} achieve{ending} {cost_change(row)}, with {on_time}."
    if savings.nothing_to_save:
        return f"There is nothing to save: perfect foresight does no better than running at once. {result}"
    if best_rule is None:
        return result
    best = f"the best {'' if is_agents(row) else 'other '}rule or planner, {best_rule.name}"
    rank = standing(savings, row)
    if math.isnan(row.share):
        relation = ("as good as", "better than", "worse than")[rank]
        return f"{result} Including late penalties, that is {relation} {best} ({cost_change(best_rule)})."
    points = f"{100 * abs(row.share - best_rule.share):.1f} points"
    relation = ("as much as", f"{points} more than", f"{points} less than")[rank]
    reached = f"That is {percent(row.share)} of the optimum's saving, {relation} {best}"
    frozen = ""
    if row.name == LEARNING and TRAINED in savings.rows:
        frozen = f" Frozen agents reach {percent(savings.rows[TRAINED].share)}."
        if abs(savings.rows[TRAINED].gain - row.gain) <= 10.0 * savings.tolerance:
            frozen = " Learning made no difference in this period: frozen agents do equally well."
    return f"{result} {reached} ({percent(best_rule.share)}).{frozen}"


def cautions(savings: Savings, run: str) -> list[str]:
    """Return warnings that help the reader interpret the savings of the evaluated policy.

    For example, one warning says that more work misses its deadline than when all work runs immediately.
    If a heuristic does at least as well as the trained agents, the last warning includes the command that
    deploys that heuristic.
    """
    row = savings.subject
    best_rule = savings.best_baseline
    messages = []
    if savings.at_once.ledger.on_time - row.ledger.on_time >= _MIN_EXTRA_LATENESS:
        baseline_on_time = percent(savings.at_once.ledger.on_time, 2)
        messages.append(f"More work is late than when everything runs at once ({baseline_on_time} on time).")
    if savings.nothing_to_save:
        messages.append("Waiting pays only if the price varies and work can wait (environment.patience).")
    if not is_agents(row) or best_rule is None:
        return messages
    frozen = savings.rows.get(TRAINED, row)
    if frozen.gain > row.gain + savings.tolerance:
        messages.append("The frozen agents do better than those that keep learning.")
    rank = max(standing(savings, row), standing(savings, frozen))
    if rank <= 0:
        command = shell.join(["--checkpoint", run, "--policy", best_rule.name])
        relation = "better" if rank else "as good"
        messages.append(f"{best_rule.name} is {relation} here. To run it: {_DEPLOY} {command}")
    return messages
