"""The sentences of a plan's report, and the conditions under which each sentence is included."""

import math

import numpy as np

from camac_dra.apps.planning.answer import Question, ResourcePlan
from camac_dra.apps.planning.demand.inference.units import POWER, Measure
from camac_dra.apps.planning.inputs import Case
from camac_dra.apps.planning.phrases import (
    format_amount,
    format_capacity,
    format_money,
    format_number,
    format_rate,
    format_wait,
    unit_name,
)
from camac_dra.apps.planning.queues import TINY
from camac_dra.apps.planning.rules import POOL, SHARING_RULES
from camac_dra.apps.planning.simulators import JOBS_FIXED, JOBS_POOL, WholeJobs
from camac_dra.tables.cells.timestamps import HOUR

_MIN_TREND = 0.05  # relative change from the first weeks to the last above which a trend is reported
_CAPPED_SHARE = 0.02  # share of steps exactly at quota above which demand looks capped, if no team exceeds it
_MIN_VALUE_GAP = 0.001  # difference in on-time value above which the effect of the service order is reported
_NEGLIGIBLE = 1e-12  # share of the work that is a rounding error
_POOLED_RULES = (POOL, "worth_first", "learned")  # identical if all work has the same value
_PAUSABLE_CAVEAT = (
    "Jobs that cannot be paused need more than this; a job log, with a row for each job, gives the exact "
    "figure."
)
TITLES = {
    **{name: factory.title for name, factory in SHARING_RULES.items()},
    JOBS_FIXED: "whole jobs, a fixed share for each team",
    JOBS_POOL: "whole jobs, one pool",
}


def headline(case: Case, result: ResourcePlan, question: Question) -> tuple[list[str], str]:
    """Return the one or two lines of the report's headline, and the text that continues the last."""
    spending = case.is_money(result.resource)
    lines, clause = _budget_headline(case, result) if spending else _capacity_headline(case, result)
    when = "With" if question.growth is None else "In a year, with"
    direction = "less" if result.growth_percent < 0.0 else "more"
    change = f"{abs(result.growth_percent):g} % {direction} {'spending' if spending else 'work'}"
    return lines, f"{clause}. {when} {change}, you need {format_number(result.enough_after_growth)}."


def _budget_headline(case: Case, result: ResourcePlan) -> tuple[list[str], str]:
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


def _capacity_headline(case: Case, result: ResourcePlan) -> tuple[list[str], str]:
    have = format_number(result.today)
    enough = f"{format_number(result.enough)}{format_rate(case, result.resource, result.enough)}"
    verb = "is" if result.enough == 1.0 else "are"
    clause = _sharing_clause(case, result)
    if case.quotas_guessed:
        if len(case.teams) > 1:
            clause += f". Sizing each team for its own peak would take {have}"
        return [f"{format_amount(case, result.resource, result.enough)} {verb} enough"], clause
    you_have = f"You have {format_amount(case, result.resource, result.today)}."
    if result.enough >= result.today:
        if result.today < result.work.mean_demand:
            mean = format_number(result.work.mean_demand)
            clause += f". Average demand is {mean}, so with {have} the queue keeps growing"
        need = "You need them all" if result.enough == result.today else f"You need {enough}"
        return [you_have, need], clause
    if result.today > result.peak and not result.current_outcome.waits.any():
        all_units = f"{have} {unit_name(case, result.resource)}"
        never_used = format_number(result.today - result.peak)
        you_have = f"You have more than enough: {never_used} of {all_units} are never used."
    if result.saved is None:
        clause += ". No team waits noticeably longer"
    else:
        clause += f". That saves {format_money(result.saved)} a year, and no team waits noticeably longer"
    return [you_have, f"{enough} {verb} enough"], clause


def _sharing_clause(case: Case, result: ResourcePlan) -> str:
    """Return a clause on how capacity must be shared, such as "in one pool, where urgent work goes first"."""
    single_team = len(case.teams) == 1
    if case.jobs:
        scheduling = "if jobs run without interruption, in order of arrival and with backfilling"
        return scheduling if single_team else f"in one pool, {scheduling}"
    if result.needs["first_come"] == result.needs[POOL]:  # the order does not matter
        return "for this work" if single_team else "in one pool"
    return "if urgent work goes first" if single_team else "in one pool, where urgent work goes first"


def caveats(case: Case, result: ResourcePlan) -> list[str]:
    """Return the caveats that must accompany the headline."""
    unit = case.units[result.resource]
    if isinstance(result.simulator, WholeJobs):
        return _oversized_job_notes(result.simulator, result.enough)
    if unit.level == POWER and (case.step_seconds or math.inf) > HOUR:
        return [
            "Peak power can be higher than this per-step average. To find the peak, use more frequent "
            "readings, or sessions with start and end times."
        ]
    if case.is_money(result.resource) or POWER in (unit.level, unit.name):
        return []
    return [_PAUSABLE_CAVEAT, *_unknown_unit_warning(case, result)]


def _unknown_unit_warning(case: Case, result: ResourcePlan) -> list[str]:
    """Return a warning if the resource's unit is unknown and the reported savings assume hourly billing."""
    unknown = case.units[result.resource].measure is Measure.UNKNOWN
    if not unknown or result.saved is None or case.step_seconds == HOUR:
        return []
    return [
        "Costs assume that units are paid for by the hour, like machines. If the resource is consumable, "
        "like energy, pass --amount sum:COLUMN."
    ]


def _oversized_job_notes(simulator: WholeJobs, enough: float) -> list[str]:
    """Return sentences that count the jobs too large for the pool or for their team's quota."""
    jobs = f"{len(simulator.jobs.size):,} jobs"
    largest = format_number(float(simulator.jobs.size.max()))
    sentences = [f"None of the {jobs} is larger than this pool; the largest needs {largest}."]
    if count := simulator.larger_than(enough):
        are = "is" if count == 1 else "are"
        sentences = [
            f"{count:,} of the {jobs} {are} larger than this pool and would never start; the largest needs "
            f"{largest}."
        ]
    if count := simulator.larger_than_quota:
        sentences.append(
            "1 job is larger than its team's quota and never starts under fixed shares."
            if count == 1
            else f"{count:,} jobs are larger than their team's quota and never start under fixed shares."
        )
    return sentences


def cautions(case: Case, result: ResourcePlan, question: Question) -> list[str]:
    """Return the explanations and warnings that follow the headline."""
    if case.is_money(result.resource):
        return [*_budget_cautions(case, result, question), *_trend_warning(case, result, "Spending")]
    sentences = [
        *caveats(case, result),
        _define_enough(case, result, question),
        *_explain_binding_target(case, result, question),
    ]
    if case.quotas_guessed and len(case.teams) > 1:
        sentences.append("To see how much sharing saves, pass each team's current quota with --quotas.")
    if len(set(result.enough_by_deadline.values())) > 1:
        capacities = [f"{format_number(units)} {when}" for when, units in result.enough_by_deadline.items()]
        sentences.append(
            f"The result depends on how long the work can wait. You need {', '.join(capacities)}."
        )
    if result.cheapest is not None:
        cheapest = format_number(result.cheapest.units)
        savings = format_money(result.cheapest.saved)
        sentences.append(
            f"Including the cost of late work, the cheapest capacity is about {cheapest}. That saves "
            f"{savings} a year, and {100.0 * result.cheapest.late:.1f} % of the work is late."
        )
    sentences += [
        *_trend_warning(case, result, "Demand"),
        *_service_order_note(case, result),
        *_capped_demand_warning(case, result),
    ]
    if len(case.teams) == 1:
        sentences.append("There is only one team, so sharing does not apply.")
    return sentences


def _budget_cautions(case: Case, result: ResourcePlan, question: Question) -> list[str]:
    """Return the report's caveats on the budget, which say how much of the spending it must cover."""
    spending = "each week's spending" if case.step_seconds else "the spending"
    mean = format_number(result.work.mean_demand)
    return [
        f"A budget is enough if it covers at least {question.in_time:g} % of {spending}. Unspent money does "
        f"not carry over. Spending averages {mean} and peaks at {format_number(result.peak)}."
    ]


def _trend_warning(case: Case, result: ResourcePlan, subject: str) -> list[str]:
    """Return a warning if demand is rising or falling, or if the table covers too short a period."""
    weeks = "week" if result.compared_weeks == 1 else f"{result.compared_weeks} weeks"
    change = f"by {100.0 * abs(result.trend):.0f} % from the first {weeks} to the last"
    if result.trend > _MIN_TREND:
        return [f"{subject} grew {change}. If that continues, you will need more."]
    if result.trend < -_MIN_TREND:
        return [f"{subject} fell {change}. If that continues, you will need less."]
    if result.work.week[-1] == 0 and case.step_seconds is not None:
        return ["The data cover a week and a half at most, so they may miss busier periods."]
    return []


def _service_order_note(case: Case, result: ResourcePlan) -> list[str]:
    """Return a sentence on each service order's share of value on time in a shortage, if they differ."""
    value_shares = {
        SHARING_RULES[name].title.rpartition(", ")[2]: result.value_share_if_scarce[name]
        for name in _POOLED_RULES
    }
    gap = max(value_shares.values()) - min(value_shares.values())
    if result.scarce_capacity <= 0.0 or gap <= _MIN_VALUE_GAP:
        return []
    shares = ", ".join(f"{100.0 * share:.1f} % with {title}" for title, share in value_shares.items())
    if_pausable = " and jobs could be paused" if case.jobs else ""
    return [
        f"If you had only {format_number(result.scarce_capacity)}{if_pausable}, the service order would "
        f"matter. Weighted by value, the share of recent work done on time would be {shares}."
    ]


def _capped_demand_warning(case: Case, result: ResourcePlan) -> list[str]:
    """Return a warning if the table seems to record usage capped by the quotas, rather than true demand."""
    if case.quotas_guessed:
        return []
    work = result.work
    full = np.zeros(len(work.quotas))  # share of the steps
    for team, quota in enumerate(work.quotas):
        team_demand = work.amounts[:, work.team == team].sum(axis=1)  # (T,)
        if (team_demand > 1.001 * quota).any():
            return []
        full[team] = (team_demand >= 0.999 * max(quota, TINY)).mean()
    if full.max() <= _CAPPED_SHARE:
        return []
    return [
        f"{case.teams[int(full.argmax())]} is often exactly at its quota, and no team ever exceeds its "
        "quota. The table seems to show usage rather than demand. Usage data omit work that had to wait, so "
        "you may need more capacity."
    ]


def _define_enough(case: Case, result: ResourcePlan, question: Question) -> str:
    """Return the report's definition of "enough", and the delays if that capacity is below peak demand."""
    work = "the work" if case.step_seconds is None else "each week's work"
    verb = "starts" if case.jobs else "is"
    means = f"Enough means that {question.in_time:g} % of {work} {verb} on time"
    if len(case.teams) > 1 and math.isfinite(result.simulator.extra_wait):
        than = "it would with a quota equal to its peak" if case.quotas_guessed else "today"
        means += (
            f", and no team waits over {format_wait(result.simulator.extra_wait, case)} longer than {than}"
        )
    if result.enough >= result.peak:
        return f"{means}."
    late = 1.0 - float(result.pooled_outcome.total_in_time[0])
    effect = f"{100.0 * late:.2g} % of all work is late" if late > _NEGLIGIBLE else "some work waits"
    peak = format_number(result.peak)
    return f"{means}. Peak demand is {peak}; with {format_number(result.enough)}, {effect}."


def _explain_binding_target(case: Case, result: ResourcePlan, question: Question) -> list[str]:
    """Return a sentence on the target that slightly less capacity would miss, if there is one."""
    if not result.reduced_capacity:
        return []
    opening = f"With {format_number(result.reduced_capacity)}"
    in_time = 100.0 * result.reduced_outcome.in_time[0]  # (W,)
    if in_time.min() < question.in_time:
        share = math.floor(10.0 * in_time.min()) / 10.0
        in_week = _in_week(case, int(in_time.argmin()))
        return [f"{opening}, only {share:g} % of the work would be on time{in_week}."]
    waits = result.reduced_outcome.mean_waits[0]  # (W, K)
    today = result.current_outcome.mean_waits[0]
    week, team = map(int, np.unravel_index((waits - today).argmax(), today.shape))
    if waits[week, team] - today[week, team] <= result.simulator.extra_wait:
        return []  # the binding constraint is the busiest week's mean demand
    reduced_wait, current_wait = (format_wait(float(values[week, team]), case) for values in (waits, today))
    name = case.teams[team]
    in_week = _in_week(case, week)
    return [f"{opening}, {name} would wait {reduced_wait} on average{in_week} (today: {current_wait})."]


def _in_week(case: Case, week: int) -> str:
    return "" if case.step_seconds is None else f" in week {week + 1}"


def table_headings(case: Case, result: ResourcePlan, question: Question) -> list[str]:
    """Return the headings of the two capacity columns in the table that compares the sharing rules."""
    stricter = "on time" if case.step_seconds is None else "in each week"
    if math.isfinite(result.simulator.extra_wait):
        stricter += ", and no team waits longer"
    return [f"{question.in_time:g} % on time overall", stricter]


def table_rows(result: ResourcePlan) -> list[list[str]]:
    """Return a table row for each sharing rule: whole jobs first, then by descending required capacity.

    If all work has the same value, the two value-based rules are omitted: they equal least slack first.
    """
    left_out = () if np.ptp(result.work.worth) > 0.0 else _POOLED_RULES[1:]
    needs = [(name, need) for name, need in result.needs.items() if name not in left_out]
    needs.sort(key=lambda need: (need[0] in SHARING_RULES, -(need[1].needed or np.inf)))
    # Beside whole jobs, pausable work has no second column: its standard differs, so it is not comparable.
    return [
        [f"if pausable: {TITLES[name]}", format_capacity(need.needed), ""]
        if name in SHARING_RULES and isinstance(result.simulator, WholeJobs)
        else [TITLES[name], format_capacity(need.needed), format_capacity(need.enough)]
        for name, need in needs
    ]
