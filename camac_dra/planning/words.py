"""The sentences of a plan's report, and the conditions for including each. Axes: T steps, K teams."""

from __future__ import annotations

import math

import numpy as np

from camac_dra.planning.answer import ResourcePlan, Question
from camac_dra.planning.budget import budget_cautions, budget_headline, is_money
from camac_dra.planning.inputs import Case
from camac_dra.planning.phrases import amount, format_capacity, format_wait, level, format_money, number, unit_name
from camac_dra.planning.queues import TINY
from camac_dra.planning.rules import POOL, WAYS
from camac_dra.planning.simulators import JOBS_FIXED, JOBS_POOL, WholeJobs
from camac_dra.tables.cells.timestamps import HOUR
from camac_dra.tables.inference.units import POWER, Measure

_GREW = 0.05  # relative change from the first weeks to the last above which a trend is reported
_METERED = 0.02  # share of steps exactly at quota above which demand looks capped, if no team exceeds it
_MATTERS = 0.001  # difference in on-time value above which the effect of the service order is reported
_NONE = 1e-12  # share of the work that is a rounding error
_ORDERS = (POOL, "worth_first", "learned")  # pooled rules; identical if all work has the same value
_PAUSABLE = (
    "Jobs that cannot be paused need more than this; a job log, with a row for each job, gives the exact "
    "figure."
)
TITLES = {
    **{name: way.title for name, way in WAYS.items()},
    JOBS_FIXED: "whole jobs, a fixed share for each team",
    JOBS_POOL: "whole jobs, one pool",
}


def headline(case: Case, found: ResourcePlan, question: Question) -> tuple[list[str], str]:
    """Return the headline (one or two lines) and the clause that completes its sentence."""
    spending = is_money(case, found.resource)
    lines, clause = budget_headline(case, found) if spending else _capacity_headline(case, found)
    when = "With" if question.growth is None else "In a year, with"
    direction = "less" if found.more < 0.0 else "more"
    change = f"{abs(found.more):g} % {direction} {'spending' if spending else 'work'}"
    return lines, f"{clause}. {when} {change}, you need {number(found.enough_after_growth)}."


def _capacity_headline(case: Case, found: ResourcePlan) -> tuple[list[str], str]:
    have = number(found.today)
    enough = f"{number(found.enough)}{level(case, found.resource, found.enough)}"
    verb = "is" if found.enough == 1.0 else "are"
    clause = _condition(case, found)
    if case.guessed:
        if len(case.teams) > 1:
            clause += f". Sizing each team for its own peak would take {have}"
        return [f"{amount(case, found.resource, found.enough)} {verb} enough"], clause
    you_have = f"You have {amount(case, found.resource, found.today)}."
    if found.enough >= found.today:
        if found.today < found.work.wanted:
            clause += (
                f". Average demand is {number(found.work.wanted)}, so with {have} the queue keeps growing"
            )
        need = "You need them all" if found.enough == found.today else f"You need {enough}"
        return [you_have, need], clause
    if found.never_used > 0.0 and not found.now.waits.any():
        all_units = f"{have} {unit_name(case, found.resource)}"
        you_have = f"You have more than enough: {number(found.never_used)} of {all_units} are never used."
    if found.saved is None:
        clause += ". No team waits noticeably longer"
    else:
        clause += f". That saves {format_money(found.saved)} a year, and no team waits noticeably longer"
    return [you_have, f"{enough} {verb} enough"], clause


def _condition(case: Case, found: ResourcePlan) -> str:
    """Return the clause that names the sharing rule behind the recommended capacity."""
    single_team = len(case.teams) == 1
    if case.jobs:
        scheduling = "if jobs run without interruption, in order of arrival and with backfilling"
        return scheduling if single_team else f"in one pool, {scheduling}"
    if found.needs["first_come"] == found.needs[POOL]:  # the order does not matter
        return "for this work" if single_team else "in one pool"
    return "if urgent work goes first" if single_team else "in one pool, where urgent work goes first"


def caveats(case: Case, found: ResourcePlan) -> list[str]:
    """Return the caveats that must accompany the headline."""
    unit = case.units[found.resource]
    if isinstance(found.simulator, WholeJobs):
        return _about_large_jobs(found.simulator, found.enough)
    if unit.level == POWER and (case.step_seconds or math.inf) > HOUR:
        return [
            "Peak power can be higher than this per-step average. To find the peak, use more frequent "
            "readings, or sessions with start and end times."
        ]
    if is_money(case, found.resource) or POWER in (unit.level, unit.name):
        return []
    return [_PAUSABLE, *_about_unknown_unit(case, found)]


def _about_unknown_unit(case: Case, found: ResourcePlan) -> list[str]:
    """Return a warning if costs are computed per hour although the resource might be a consumable."""
    unknown = case.units[found.resource].measure is Measure.UNKNOWN
    if not unknown or found.saved is None or case.step_seconds == HOUR:
        return []
    return [
        "Costs assume that units are paid for by the hour, like machines. If the resource is consumable, "
        "like energy, pass --amount sum:COLUMN."
    ]


def _about_large_jobs(simulator: WholeJobs, enough: float) -> list[str]:
    """Return sentences that count the jobs too large for the pool or for their team's quota."""
    jobs = f"{len(simulator.jobs.size):,} jobs"
    largest = number(float(simulator.jobs.size.max()))
    said = [f"None of the {jobs} is larger than this pool; the largest needs {largest}."]
    if count := simulator.larger_than(enough):
        are = "is" if count == 1 else "are"
        said = [
            f"{count:,} of the {jobs} {are} larger than this pool and would never start; the largest needs "
            f"{largest}."
        ]
    if count := simulator.larger_than_quota:
        said.append(
            "1 job is larger than its team's quota and never starts under fixed shares."
            if count == 1
            else f"{count:,} jobs are larger than their team's quota and never start under fixed shares."
        )
    return said


def cautions(case: Case, found: ResourcePlan, question: Question) -> list[str]:
    """Return the explanations and warnings that follow the headline."""
    if is_money(case, found.resource):
        return [*budget_cautions(case, found, question), *_about_period(case, found, "Spending")]
    said = [
        *caveats(case, found),
        _enough_means(case, found, question),
        *_why_not_fewer(case, found, question),
    ]
    if case.guessed and len(case.teams) > 1:
        said.append("To see how much sharing saves, pass each team's current quota with --quotas.")
    if len(set(found.enough_by_deadline.values())) > 1:
        tried = [f"{number(units)} {when}" for when, units in found.enough_by_deadline.items()]
        said.append(f"The result depends on how long the work can wait. You need {', '.join(tried)}.")
    if found.cheapest is not None:
        least = found.cheapest
        said.append(
            f"Including the cost of late work, the cheapest capacity is about {number(least.units)}. "
            f"That saves {format_money(least.saved)} a year, and {100.0 * least.late:.1f} % of the work is late."
        )
    said += [
        *_about_period(case, found, "Demand"),
        *_about_worth(case, found),
        *_about_metering(case, found),
    ]
    if len(case.teams) == 1:
        said.append("There is only one team, so sharing does not apply.")
    return said


def _about_period(case: Case, found: ResourcePlan, subject: str) -> list[str]:
    """Return a warning if demand has a trend, or if the table is short."""
    weeks = "week" if found.compared_weeks == 1 else f"{found.compared_weeks} weeks"
    change = f"by {100.0 * abs(found.trend):.0f} % from the first {weeks} to the last"
    if found.trend > _GREW:
        return [f"{subject} grew {change}. If that continues, you will need more."]
    if found.trend < -_GREW:
        return [f"{subject} fell {change}. If that continues, you will need less."]
    if found.work.week[-1] == 0 and case.step_seconds is not None:
        return ["The data cover a week and a half at most, so they may miss busier periods."]
    return []


def _about_worth(case: Case, found: ResourcePlan) -> list[str]:
    """Return a note that compares the service orders, if they differ noticeably when capacity is scarce."""
    ways = {WAYS[name].title.rpartition(", ")[2]: found.value_share_if_scarce[name] for name in _ORDERS}
    if found.short <= 0.0 or max(ways.values()) - min(ways.values()) <= _MATTERS:
        return []
    shares = ", ".join(f"{100.0 * share:.1f} % with {title}" for title, share in ways.items())
    if_pausable = " and jobs could be paused" if case.jobs else ""
    return [
        f"If you had only {number(found.short)}{if_pausable}, the service order would matter. Weighted by "
        f"value, the share of recent work done on time would be {shares}."
    ]


def _about_metering(case: Case, found: ResourcePlan) -> list[str]:
    """Return a warning if the table seems to record usage capped by the quotas, rather than true demand."""
    if case.guessed:
        return []
    work = found.work
    full = np.zeros(len(work.quotas))  # share of the steps
    for team, quota in enumerate(work.quotas):
        wanted = work.amounts[:, work.team == team].sum(axis=1)  # (T,)
        if (wanted > 1.001 * quota).any():
            return []
        full[team] = (wanted >= 0.999 * max(quota, TINY)).mean()
    if full.max() <= _METERED:
        return []
    return [
        f"{case.teams[int(full.argmax())]} is often exactly at its quota, and no team ever exceeds its "
        "quota. The table seems to show usage rather than demand. Work that had to wait is then missing, so "
        "you may need more."
    ]


def _enough_means(case: Case, found: ResourcePlan, question: Question) -> str:
    """Return the definition of "enough", and the effect of a capacity below peak demand."""
    work = "the work" if case.step_seconds is None else "each week's work"
    verb = "starts" if case.jobs else "is"
    means = f"Enough means that {question.in_time:g} % of {work} {verb} on time"
    if len(case.teams) > 1 and math.isfinite(found.simulator.extra_wait):
        than = "it would with a quota equal to its peak" if case.guessed else "today"
        means += f", and no team waits over {format_wait(found.simulator.extra_wait, case)} longer than {than}"
    if found.enough >= found.peak:
        return f"{means}."
    late = 1.0 - float(found.then.total_in_time[0])
    what = f"{100.0 * late:.2g} % of all work is late" if late > _NONE else "some work waits"
    return f"{means}. Peak demand is {number(found.peak)}; with {number(found.enough)}, {what}."


def _why_not_fewer(case: Case, found: ResourcePlan, question: Question) -> list[str]:
    """Return a sentence that explains which target a slightly smaller capacity would miss."""
    if not found.reduced_capacity:
        return []
    fewer = f"With {number(found.reduced_capacity)}"
    in_time = 100.0 * found.fewer.in_time[0]  # (W,)
    if in_time.min() < question.in_time:
        share = math.floor(10.0 * in_time.min()) / 10.0
        return [
            f"{fewer}, only {share:g} % of the work would be on time{_in_week(case, int(in_time.argmin()))}."
        ]
    waits = found.fewer.mean_waits[0]  # (W, K)
    today = found.now.mean_waits[0]
    week, team = map(int, np.unravel_index((waits - today).argmax(), today.shape))
    if waits[week, team] - today[week, team] <= found.simulator.extra_wait:
        return []  # the binding constraint is the busiest week's mean demand
    then, now = (format_wait(float(one[week, team]), case) for one in (waits, today))
    return [f"{fewer}, {case.teams[team]} would wait {then} on average{_in_week(case, week)} (today: {now})."]


def _in_week(case: Case, week: int) -> str:
    return "" if case.step_seconds is None else f" in week {week + 1}"


def table_headings(case: Case, found: ResourcePlan, question: Question) -> list[str]:
    """Return the headings of the two capacity columns in the table that compares the sharing rules."""
    stricter = "on time" if case.step_seconds is None else "in each week"
    if math.isfinite(found.simulator.extra_wait):
        stricter += ", and no team waits longer"
    return [f"{question.in_time:g} % on time overall", stricter]


def table_rows(found: ResourcePlan) -> list[list[str]]:
    """Return a table row per sharing rule: whole-job rules first, then by descending required capacity.

    If all work has the same value, the two value-based rules equal least slack first and are omitted.
    """
    left_out = () if _differs(found) else _ORDERS[1:]
    needs = [(name, need) for name, need in found.needs.items() if name not in left_out]
    needs.sort(key=lambda need: (need[0] in WAYS, -(need[1].needed or np.inf)))
    if not isinstance(found.simulator, WholeJobs):
        return [[TITLES[name], format_capacity(need.needed), format_capacity(need.enough)] for name, need in needs]
    # Omit the second column for pausable work: it uses a different standard and is not comparable.
    return [
        [f"if pausable: {TITLES[name]}", format_capacity(need.needed), ""]
        if name in WAYS
        else [TITLES[name], format_capacity(need.needed), format_capacity(need.enough)]
        for name, need in needs
    ]


def _differs(found: ResourcePlan) -> bool:
    """Return whether the agents' work differs in value."""
    return bool(np.ptp(found.work.worth) > 0.0)
