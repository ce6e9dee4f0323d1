"""The assumptions that are listed at the end of a plan's report."""

from collections.abc import Iterator

from camac_dra.apps.planning.answer import Question
from camac_dra.apps.planning.inputs import Case, Source
from camac_dra.tables.inference.units import Measure


def assumptions(case: Case, source: Source, question: Question) -> list[str]:
    """Return the assumptions behind the plan, as sentences."""
    if all(case.is_money(resource) for resource in case.work):
        return list(_budget_assumptions(case, source))
    sentences = [_deadline_assumption(case, source)]
    if case.quotas_guessed:
        sentences.append(
            "Each team's current quota is assumed to be its peak demand, unless you pass --quotas."
        )
    else:
        sentences.append("Today's waits are simulated, with each team confined to its quota.")
    if case.sessions and source.patience is not None:
        sentences.append(
            "The energy of a session, such as an EV charge, can be delayed by up to --patience, even past "
            "the end of the session."
        )
    sentences += _cost_assumptions(case, question)
    if case.jobs:
        return [*sentences, *_job_assumptions(case, source)]
    if source.worth is None and len(case.teams) > 1:
        sentences.append(
            "All work has the same value, unless you pass --worth. Trained agents would therefore serve "
            "urgent work first, as this plan does. Training can pay off if the resource's price varies over "
            "time: pass the prices with init --price."
        )
    return [*sentences, "Units are interchangeable, and work can be paused for more urgent work."]


def _budget_assumptions(case: Case, source: Source) -> Iterator[str]:
    if source.patience is None:
        yield "Spending cannot be deferred: it occurs in the time step that the table shows."
    else:
        yield f"How long spending can be deferred: {source.patience}."
    if case.quotas_guessed:
        yield "Each team's current budget is assumed to be its peak spending, unless you pass --quotas."


def _deadline_assumption(case: Case, source: Source) -> str:
    if source.patience is not None:
        return f"How long {'a job can wait to start' if case.jobs else 'work can wait'}: {source.patience}."
    if case.jobs:
        return (
            "Unless you pass --patience, jobs must start immediately, and pausable work must be done in the "
            "step in which it arrives."
        )
    return "Work must be done in the step in which it arrives, unless you pass --patience."


def _cost_assumptions(case: Case, question: Question) -> Iterator[str]:
    if question.cost is None:
        return
    units = [case.units[resource] for resource in case.work]
    if consumables := [unit.name for unit in units if unit.measure is Measure.USED_UP]:
        yield f"Each unit of {', '.join(consumables)} costs {question.cost:g}, whether or not it is consumed."
    if len(consumables) < len(units):
        yield f"A unit costs {question.cost:g} an hour, even while it is idle."
    if question.late_cost is not None:
        unit_of_work = "unit" if len(consumables) == len(units) else "unit-hour"
        yield f"A {unit_of_work} of late work costs {question.late_cost:g}."


def _job_assumptions(case: Case, source: Source) -> Iterator[str]:
    yield (
        "Units are interchangeable, and a job keeps its units until it ends. Jobs start in order of arrival, "
        "but a job may start early if it does not delay the first job in the queue (EASY backfilling)."
    )
    if not case.has_limits:
        yield "The table has no time limits, so the scheduler is assumed to know each job's runtime."
    if source.worth is not None:
        yield "--worth only applies to the results for pausable work."
    if len(case.jobs) > 1:
        yield "Each resource is replayed separately. Jobs that need several resources may wait longer."
