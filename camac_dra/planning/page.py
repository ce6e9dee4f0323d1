"""One resource's section of a plan's HTML report, written for the budget owner."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from camac_dra.planning.answer import ResourcePlan, Question
from camac_dra.planning.budget import is_money
from camac_dra.planning.inputs import Case
from camac_dra.planning.phrases import format_wait, format_money, number, unit_name
from camac_dra.planning.words import TITLES, cautions, table_headings, headline, table_rows
from camac_dra.tables.inference.units import Measure
from camac_dra.utils.reporting.page import BEFORE, OTHER, OURS, Curves, Finding, Line, Section, Table

_HARDLY = 0.95  # fraction of the fixed-share capacity above which pooling saves little
_FAR = 4.0  # multiple of the recommended capacity up to which the current one is plotted
_TRIED = 60  # points per curve
_LARGE = 2_000_000  # steps times agents above which only a third of the points are simulated


def build_finding(case: Case, found: ResourcePlan, question: Question, number_of: int = 0) -> Finding:
    """Return the report content for one resource; ``number_of`` is the resource's index."""
    lines, lead = headline(case, found, question)
    return Finding(
        f"{len(case.teams)} team{'s' * (len(case.teams) > 1)}, {case.period}",
        [*lines[:-1], f"{lines[-1]}."],
        lead[:1].upper() + lead[1:],
        cautions(case, found, question),
        list(_facts(case, found, question)),
        []
        if is_money(case, found.resource)
        else list(_sections(case, found, question, f"units_{number_of}")),
    )


def _facts(case: Case, found: ResourcePlan, question: Question) -> Iterator[tuple[str, str]]:
    name = unit_name(case, found.resource)
    saved = found.today - found.enough
    if is_money(case, found.resource):
        yield number(found.enough), f"{name} is enough"
        yield number(found.enough_after_growth), f"is enough with {found.more:g} % more spending"
        return
    if case.guessed or saved <= 0.0:
        yield number(found.enough), f"{name} are enough{' in one pool' * (len(case.teams) > 1)}"
    else:
        yield number(saved), f"fewer {name}, {100.0 * saved / found.today:.0f} % of what you have"
        if found.saved is not None:
            period = "" if case.units[found.resource].measure is Measure.USED_UP else " an hour"
            yield format_money(found.saved), f"saved a year, if a unit costs {question.cost:g}{period}"
    yield number(found.enough_after_growth), f"are enough with {found.more:g} % more work"


def _sections(case: Case, found: ResourcePlan, question: Question, picture: str) -> Iterator[Section]:
    name = unit_name(case, found.resource)
    single_team = len(case.teams) == 1
    pool = found.needs[found.simulator.pool].needed or np.inf
    today = found.needs[found.simulator.fixed].needed or np.inf
    order = "jobs start in order of arrival, with backfilling" if case.jobs else "urgent work goes first"
    heading = f"One pool needs fewer {name}"
    words = (
        f"In one pool, any team can use any unit, and {order}. With fixed shares, a team's idle "
        "units go unused."
    )
    if single_team:
        heading = f"How many {name} are needed"
        words = f"{order.capitalize()}."
    elif pool > _HARDLY * today:
        heading = f"One pool needs almost as many {name}"
        words = "All teams peak at about the same times."
    headings = ("sharing rule", *table_headings(case, found, question))
    table = Table(f"{name} needed", headings, table_rows(found), TITLES[found.simulator.pool])
    yield Section(heading, [words], _curves(case, found, picture), table)
    if not (case.guessed or single_team):
        yield _waits(case, found)


def _curves(case: Case, found: ResourcePlan, picture: str) -> Curves:
    """Return curves of the on-time share against capacity."""
    simulator = found.simulator
    least = min(need.needed or np.inf for need in found.needs.values())
    marks = [(found.enough, f"{number(found.enough)} enough", OURS)]
    if found.today <= _FAR * found.enough:  # further out, it would squeeze the curves against the left edge
        marks.append(
            (found.today, f"{number(found.today)} {'unshared' if case.guessed else 'today'}", BEFORE)
        )
    else:
        marks.append((2.0 * found.enough, number(2.0 * found.enough), OTHER))
    tried = _TRIED if found.work.amounts.size < _LARGE else _TRIED // 3
    units = np.linspace(0.85 * least, 1.05 * max(place for place, *_ in marks), tried)
    drawn = [simulator.pool]
    if len(case.teams) > 1:
        drawn += [simulator.fixed] if case.jobs else [simulator.fixed, "first_come"]
    at = int(np.searchsorted(units, found.enough))
    units = np.insert(units, at, found.enough)
    shares = {name: 100.0 * simulator.in_time(name, units) for name in drawn}
    pool, *fixed = (f"{share[at]:.{int(99.0 < share[at] < 99.95)}f} %" for share in shares.values())
    enough = number(found.enough)
    shares_text = f"{pool} in one pool, {fixed[0]} with fixed shares" if fixed else pool
    return Curves(
        picture,
        f"Work on time with {enough} {unit_name(case, found.resource)}: {shares_text}.",
        [Line(TITLES[name], share, units) for name, share in shares.items()],
        down="{:g} %",
        marks=marks,
    )


def _waits(case: Case, found: ResourcePlan) -> Section:
    """Return a section with each team's mean wait, today and in one pool, largest improvement first."""
    steps = np.stack([found.now.total_waits[0], found.then.total_waits[0]])  # (2, K)
    waits = steps * (1.0 if case.step_seconds is None else case.step_seconds / 3_600.0)
    order = np.argsort(waits[1] - waits[0], kind="stable")
    longer = int((waits[1] - waits[0] > 1.0 / 60.0).sum())
    heading = f"{longer} of {len(order)} teams wait a little longer" if longer else "No team waits longer"
    return Section(
        heading if waits.any() else "No team waits",
        ["This is the average wait per unit of work, so large jobs count more than small ones."],
        table=Table(
            f"Average wait: ○ today, ● in one pool of {number(found.enough)}",
            ("Team", "today", "in one pool"),
            [[case.teams[team], *(format_wait(wait, case) for wait in steps[:, team])] for team in order],
            dots=[{BEFORE: waits[0, team], OURS: waits[1, team]} for team in order],
        ),
    )
