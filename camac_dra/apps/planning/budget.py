"""Report text for plans whose resource is money. Such a plan recommends a budget instead of a capacity."""

from camac_dra.apps.planning.answer import Question, ResourcePlan
from camac_dra.apps.planning.inputs import Case
from camac_dra.apps.planning.phrases import format_amount, format_number
from camac_dra.tables.inference.units import Measure


def is_money(case: Case, resource: str) -> bool:
    """Whether a resource is money."""
    return case.units[resource].measure is Measure.MONEY


def budget_headline(case: Case, result: ResourcePlan) -> tuple[list[str], str]:
    """Return the one or two lines of a budget plan's headline, and a clause that continues the last."""
    single_team = len(case.teams) == 1
    clause = "to cover this spending" if single_team else "if all teams share it"
    if not case.quotas_guessed:
        have = f"Your budgets add up to {format_amount(case, result.resource, result.today)}."
        need = "You need {}" if result.enough > result.today else "{} is enough"
        return [have, need.format(format_number(result.enough))], clause
    if not single_team:
        clause += f". Separate budgets that cover each team's peak would total {format_number(result.today)}"
    return [f"A budget of {format_amount(case, result.resource, result.enough)} is enough"], clause


def budget_cautions(case: Case, result: ResourcePlan, question: Question) -> list[str]:
    """Return the report's caveats on the budget, which say how much of the spending it must cover."""
    spending = "each week's spending" if case.step_seconds else "the spending"
    mean = format_number(result.work.mean_demand)
    return [
        f"A budget is enough if it covers at least {question.in_time:g} % of {spending}. Unspent money does "
        f"not carry over. Spending averages {mean} and peaks at {format_number(result.peak)}."
    ]
