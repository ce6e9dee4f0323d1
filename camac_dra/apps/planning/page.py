"""Builds the section for one resource in a plan's HTML report, whose intended reader is a budget owner."""

from collections.abc import Iterator

import numpy as np

from camac_dra.apps.planning.answer import Question, ResourcePlan
from camac_dra.apps.planning.demand.inference.units import Measure
from camac_dra.apps.planning.inputs import Case
from camac_dra.apps.planning.phrases import format_money, format_number, format_wait, unit_name
from camac_dra.apps.planning.words import TITLES, cautions, headline, table_headings, table_rows
from camac_dra.reporting.page import (
    BASELINE_SERIES,
    MAIN_SERIES,
    OTHER_SERIES,
    Curves,
    Finding,
    Line,
    PageSection,
    PageTable,
)
from camac_dra.utils.errors import counted

_SMALL_SAVING_RATIO = 0.95  # fraction of the fixed-share capacity above which pooling saves little
_MAX_PLOTTED_MULTIPLE = 4.0  # multiple of the recommended capacity up to which the current one is plotted
_CURVE_POINTS = 60  # points per curve
_LARGE_WORKLOAD = 2_000_000  # steps times agents above which only a third of the points are simulated


def build_finding(case: Case, result: ResourcePlan, question: Question, resource_index: int = 0) -> Finding:
    """Return the report content for one resource; ``resource_index`` is used in the chart's file name."""
    lines, lead = headline(case, result, question)
    return Finding(
        f"{counted(len(case.teams), 'team')}, {case.period}",
        [*lines[:-1], f"{lines[-1]}."],
        lead[:1].upper() + lead[1:],
        cautions(case, result, question),
        list(_key_figures(case, result, question)),
        list(_sections(case, result, question, f"units_{resource_index}")),
    )


def _key_figures(case: Case, result: ResourcePlan, question: Question) -> Iterator[tuple[str, str]]:
    name = unit_name(case, result.resource)
    saved = result.today - result.enough
    growth = result.growth_percent
    if case.is_money(result.resource):
        yield format_number(result.enough), f"{name} is enough"
        yield format_number(result.enough_after_growth), f"is enough with {growth:g} % more spending"
        return
    if case.quotas_guessed or saved <= 0.0:
        yield format_number(result.enough), f"{name} are enough{' in one pool' * (len(case.teams) > 1)}"
    else:
        yield format_number(saved), f"fewer {name}, {100.0 * saved / result.today:.0f} % of what you have"
        if result.saved is not None:
            period = "" if case.units[result.resource].measure is Measure.USED_UP else " an hour"
            yield format_money(result.saved), f"saved a year, if a unit costs {question.cost:g}{period}"
    yield format_number(result.enough_after_growth), f"are enough with {growth:g} % more work"


def _sections(case: Case, result: ResourcePlan, question: Question, picture: str) -> Iterator[PageSection]:
    if case.is_money(result.resource):
        return
    name = unit_name(case, result.resource)
    single_team = len(case.teams) == 1
    pool = result.needs[result.simulator.pool].needed or np.inf
    today = result.needs[result.simulator.fixed].needed or np.inf
    order = "jobs start in order of arrival, with backfilling" if case.jobs else "urgent work goes first"
    heading = f"One pool needs fewer {name}"
    words = (
        f"In one pool, any team can use any unit, and {order}. With fixed shares, a team's idle "
        "units go unused."
    )
    if single_team:
        heading = f"How many {name} are needed"
        words = f"{order.capitalize()}."
    elif pool > _SMALL_SAVING_RATIO * today:
        heading = f"One pool needs almost as many {name}"
        words = "All teams peak at about the same times."
    headings = ("sharing rule", *table_headings(case, result, question))
    table = PageTable(f"{name} needed", headings, table_rows(result), TITLES[result.simulator.pool])
    yield PageSection(heading, [words], _curves(case, result, picture), table)
    if not (case.quotas_guessed or single_team):
        yield _wait_section(case, result)


def _curves(case: Case, result: ResourcePlan, picture: str) -> Curves:
    """Return the chart's curves, which show the share of work done on time as a function of capacity."""
    simulator = result.simulator
    smallest = min(need.needed or np.inf for need in result.needs.values())
    marks = [(result.enough, f"{format_number(result.enough)} enough", MAIN_SERIES)]
    # A mark further to the right would squeeze the curves against the left edge.
    if result.today <= _MAX_PLOTTED_MULTIPLE * result.enough:
        label = f"{format_number(result.today)} {'unshared' if case.quotas_guessed else 'today'}"
        marks.append((result.today, label, BASELINE_SERIES))
    else:
        marks.append((2.0 * result.enough, format_number(2.0 * result.enough), OTHER_SERIES))
    num_points = _CURVE_POINTS if result.work.amounts.size < _LARGE_WORKLOAD else _CURVE_POINTS // 3
    units = np.linspace(0.85 * smallest, 1.05 * max(capacity for capacity, *_ in marks), num_points)
    drawn = [simulator.pool]
    if len(case.teams) > 1:
        drawn += [simulator.fixed] if case.jobs else [simulator.fixed, "first_come"]
    at = int(np.searchsorted(units, result.enough))
    units = np.insert(units, at, result.enough)
    shares = {name: 100.0 * simulator.in_time(name, units) for name in drawn}
    pool, *fixed = (f"{share[at]:.{int(99.0 < share[at] < 99.95)}f} %" for share in shares.values())
    enough = format_number(result.enough)
    shares_text = f"{pool} in one pool, {fixed[0]} with fixed shares" if fixed else pool
    return Curves(
        picture,
        f"Work on time with {enough} {unit_name(case, result.resource)}: {shares_text}.",
        [Line(TITLES[name], share, units) for name, share in shares.items()],
        y_format="{:g} %",
        marks=marks,
    )


def _wait_section(case: Case, result: ResourcePlan) -> PageSection:
    """Return the section on each team's mean wait today and in a pool, largest improvement first."""
    steps = np.stack([result.current_outcome.total_waits[0], result.pooled_outcome.total_waits[0]])  # (2, K)
    waits = steps * (1.0 if case.step_seconds is None else case.step_seconds / 3_600.0)
    order = np.argsort(waits[1] - waits[0], kind="stable")
    longer = int((waits[1] - waits[0] > 1.0 / 60.0).sum())
    heading = f"{longer} of {len(order)} teams wait a little longer" if longer else "No team waits longer"
    return PageSection(
        heading if waits.any() else "No team waits",
        ["This is the average wait per unit of work, so large jobs count more than small ones."],
        table=PageTable(
            f"Average wait: ○ today, ● in one pool of {format_number(result.enough)}",
            ("Team", "today", "in one pool"),
            [[case.teams[team], *(format_wait(wait, case) for wait in steps[:, team])] for team in order],
            dots=[{BASELINE_SERIES: waits[0, team], MAIN_SERIES: waits[1, team]} for team in order],
        ),
    )
