"""Report text for plans whose resource is money. Such a plan recommends a budget instead of a capacity."""

from __future__ import annotations

from camac_dra.planning.answer import ResourcePlan, Question
from camac_dra.planning.inputs import Case
from camac_dra.planning.phrases import amount, number
from camac_dra.tables.inference.units import Measure


def is_money(case: Case, resource: str) -> bool:
    """Whether a resource is money."""
    return case.units[resource].measure is Measure.MONEY


def budget_headline(case: Case, found: ResourcePlan) -> tuple[list[str], str]:
    """Return the budget headline (one or two lines) and the clause that completes its sentence."""
    single_team = len(case.teams) == 1
    clause = "to cover this spending" if single_team else "if all teams share it"
    if not case.guessed:
        have = f"Your budgets add up to {amount(case, found.resource, found.today)}."
        need = "You need {}" if found.enough > found.today else "{} is enough"
        return [have, need.format(number(found.enough))], clause
    if not single_team:
        clause += f". Separate budgets that cover each team's peak would total {number(found.today)}"
    return [f"A budget of {amount(case, found.resource, found.enough)} is enough"], clause


def budget_cautions(case: Case, found: ResourcePlan, question: Question) -> list[str]:
    """Return the sentence that defines a sufficient budget."""
    spending = "each week's spending" if case.step_seconds else "the spending"
    return [
        f"A budget is enough if it covers at least {question.in_time:g} % of {spending}. Unspent money does "
        f"not carry over. Spending averages {number(found.work.wanted)} and peaks at {number(found.peak)}."
    ]
