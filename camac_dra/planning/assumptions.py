"""The assumptions that a plan lists."""

from __future__ import annotations

from collections.abc import Iterator

from camac_dra.planning.answer import Question
from camac_dra.planning.budget import is_money
from camac_dra.planning.inputs import Case, Source
from camac_dra.tables.inference.units import Measure


def assumptions(case: Case, source: Source, question: Question) -> list[str]:
    """Return the assumptions behind the answers, as sentences."""
    if all(is_money(case, resource) for resource in case.work):
        return list(_of_budgets(case, source))
    found = [_of_patience(case, source)]
    if case.guessed:
        found.append("Each team's current quota is taken to be its peak demand, unless you give --quotas.")
    else:
        found.append("Today's waits are simulated, with each team confined to its quota.")
    if case.sessions and source.patience is not None:
        found.append("A session's energy can be delivered that much later, even after the session's end.")
    found += _of_costs(case, question)
    if case.jobs:
        return [*found, *_of_jobs(case, source)]
    if source.worth is None and len(case.teams) > 1:
        found.append(
            "All work is worth the same (see --worth), so agents that learn would put urgent "
            "work first too. Learning can pay if a price changes over time: see init --price."
        )
    return [*found, "Any work can use any unit, and can be paused for more urgent work."]


def _of_budgets(case: Case, source: Source) -> Iterator[str]:
    if source.patience is None:
        yield "Money is spent in the step in which the table shows it."
    else:
        yield f"How long spending can be deferred: {source.patience}."
    if case.guessed:
        yield "Each team's current budget is taken to be its peak, unless you give --quotas."


def _of_patience(case: Case, source: Source) -> str:
    if source.patience is not None:
        return f"How long {'a job can wait to start' if case.jobs else 'work can wait'}: {source.patience}."
    if case.jobs:
        return "A job must start at once, and pausable work within its step, unless you give --patience."
    return "Work must be done in the step in which it arrives, unless you give --patience."


def _of_costs(case: Case, question: Question) -> Iterator[str]:
    if question.cost is None:
        return
    units = [case.units[resource] for resource in case.work]
    if used_up := [unit.name for unit in units if unit.measure is Measure.USED_UP]:
        yield f"Each unit that can be used up costs {question.cost:g}, used or not: {', '.join(used_up)}."
    if len(used_up) < len(units):
        yield f"A unit costs {question.cost:g} an hour, used or not."
    if question.late_cost is not None:
        yield (
            f"A {'unit' if len(used_up) == len(units) else 'unit-hour'} of late work costs "
            f"{question.late_cost:g}."
        )


def _of_jobs(case: Case, source: Source) -> Iterator[str]:
    yield (
        "A job holds all its units until it ends, and can use any. Jobs start in order of "
        "arrival; a later one "
        "may go ahead if it does not delay the first in the queue (EASY backfilling)."
    )
    if not case.has_limits:
        yield "The table has no time limits, so the scheduler is taken to know each runtime."
    if source.worth is not None:
        yield "--worth only applies to the figures for pausable work."
    if len(case.jobs) > 1:
        yield "Each resource is replayed on its own. A job that has to wait for several at once waits longer."
