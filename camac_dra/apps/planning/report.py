"""Capacity plans and their output as console text, JSON and a shareable HTML page."""

import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, fields, replace
from itertools import chain, count
from pathlib import Path
from textwrap import fill
from typing import Any

from camac_dra.apps.planning.answer import Question, ResourcePlan, count_stages, plan_resource
from camac_dra.apps.planning.configuration import CORRECTIONS
from camac_dra.apps.planning.demand.inference.units import Measure
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.apps.planning.demand.step_length import AUTO
from camac_dra.apps.planning.inputs import EXAMPLES, Case, Source, build_case, load_demand, resolve_example
from camac_dra.apps.planning.page import build_finding
from camac_dra.apps.planning.phrases import align_columns, as_arguments, unit_name
from camac_dra.apps.planning.progress import Screen
from camac_dra.apps.planning.rules import POOL, SHARING_RULES
from camac_dra.apps.planning.simulators import WholeJobs
from camac_dra.apps.planning.words import cautions, caveats, headline, table_headings, table_rows
from camac_dra.config.command_line import module_command
from camac_dra.config.schema.yaml_format import inline_yaml
from camac_dra.reporting.page import Finding, Page
from camac_dra.tables.options import Columns
from camac_dra.utils.files import atomic_write_bytes, json_bytes
from camac_dra.utils.job_paths import runs_folder

WIDTH = 100  # console line width, in characters
_NEXT_STEP = (
    "Next, simulate one pool and equal shares on the last part of the table (no real system is changed):"
)


@dataclass(frozen=True)
class CapacityPlan:
    """The capacity plan for every resource in a demand table."""

    name: str
    source: Source
    question: Question
    case: Case
    answers: Sequence[ResourcePlan]

    @classmethod
    def of(cls, source: Source, question: Question, screen: Screen | None = None) -> CapacityPlan:
        """Compute the plan, showing progress on any ``screen``. `make_plan` describes the options."""
        screen = screen or Screen()
        return cls.of_demand(read_table(source, screen), source, question, screen)

    @classmethod
    def of_demand(cls, demand: Demand, source: Source, question: Question, screen: Screen) -> CapacityPlan:
        """Compute the plan for the result of `read_table`."""
        resolved = resolve_example(source)
        has_deadlines = resolved.patience is not None
        screen.show(demand.notes)
        case = build_case(demand, resolved)
        screen.show([*case.notes[len(demand.notes) :], *_override_hint(resolved), ""])
        with screen.working(count_stages(case, has_deadlines)) as progress:
            answers = [
                plan_resource(case, resource, question, has_deadlines, progress) for resource in case.work
            ]
        return cls(Path(source.file).stem, resolved, question, case, answers)

    def headline(self) -> str:
        """Return only the headline and its caveats, wrapped for the console."""
        lines = [
            line for result in self.answers for line in (self._headline(result), *caveats(self.case, result))
        ]
        return "\n".join(fill(line, WIDTH) for line in lines)

    def _headline(self, result: ResourcePlan) -> str:
        title, clause = headline(self.case, result, self.question)
        return " ".join([*title, clause])

    def text(self, *, reading: bool = True) -> str:
        """Return the console report: the summary, a table, the assumptions and the next steps.

        Args:
            reading: whether to include the notes on how the input table was interpreted. A `Screen` may
                have shown these notes already.
        """
        lines = []
        for result in self.answers:
            sentences = [self._headline(result), *cautions(self.case, result, self.question)]
            lines += [*(fill(sentence, WIDTH) for sentence in sentences), ""]
            if not self.case.is_money(result.resource):
                lines += [*self._table(result), ""]
        if reading:
            lines += [*self.case.notes, *_override_hint(self.source), ""]
        lines += [
            "Assumptions:",
            *(fill(f"- {line}", WIDTH, subsequent_indent="  ") for line in self._assumed()),
            "",
        ]
        for purpose, commands in self._next_steps().items():
            lines += [purpose, *commands]
        if self.source in EXAMPLES.values():
            plan_command = module_command("camac_dra.run", "plan", "demand.csv")
            train = module_command("camac_dra.run", "--config", "market")
            lines += [
                "",
                f"To plan your own table:     {plan_command}",
                f"To train agents that trade: {train}",
                "",
            ]
        return "\n".join(lines)

    def _table(self, result: ResourcePlan) -> Iterator[str]:
        """Yield the lines of the table that compares the sharing rules."""
        name = f"{unit_name(self.case, result.resource)} needed for"
        headings = [name, *table_headings(self.case, result, self.question)]
        yield from align_columns([headings, *table_rows(result)])

    def assumptions(self) -> list[str]:
        """Return the notes on how the input was interpreted, followed by the assumptions."""
        return [*self.case.notes, *self._assumed()]

    def _assumed(self) -> list[str]:
        return assumptions(self.case, self.source, self.question)

    def _findings(self) -> list[Finding]:
        return [build_finding(self.case, result, self.question, n) for n, result in enumerate(self.answers)]

    def _next_steps(self) -> dict[str, list[str]]:
        """Return the commands to suggest, by purpose. A budget has none, since it has no pool to simulate."""
        budget = all(self.case.is_money(resource) for resource in self.case.work)
        return {} if budget else {_NEXT_STEP: self.next_commands()}

    def next_commands(self) -> list[str]:
        """Return the ``init`` and ``deploy --shadow`` commands that simulate the recommended shared pool."""
        source = self.source
        names = (f"{self.name}{n}.yaml" for n in chain([""], count(2)))
        path = next(name for name in names if not Path(name).exists())
        per_step = {
            result.resource: float(f"{result.enough / self.case.scale[result.resource]:.12g}")
            for result in self.answers
        }
        units = {name: int(amount) if amount.is_integer() else amount for name, amount in per_step.items()}
        pool = ["--policy", POOL, "--shadow", "--environment.resource_limits", inline_yaml(units)]
        if source.quotas is not None:  # a single pool has no team quotas
            pool += ["--environment.constraints.groups", "[]"]
        columns = replace(source.columns, step=source.columns.step or (AUTO if self.case.stepped else None))
        workload = {"quotas": source.quotas, "patience": source.patience or "1", "worth": source.worth}
        options = as_arguments(**vars(columns), **workload, output=path)
        return [
            module_command("camac_dra.run", "init", source.file, *options),
            module_command("camac_dra.run", "deploy", "--config", path, *pool),
        ]

    def to_dict(self) -> dict[str, Any]:
        """Return all results as a dictionary. Only the recommended capacity, ``enough``, is rounded."""
        return {"resources": {result.resource: _json_results(self.case, result) for result in self.answers}}

    def write(self, folder: str | None, figures: str | None, command: str) -> Path:
        """Write the HTML report and return its path.

        Args:
            folder: the output directory; None selects a directory under ``runs``.
            figures: the path of a JSON file for all results; None writes no JSON.
            command: the command that reproduces the report.
        """
        if figures is not None:
            atomic_write_bytes(figures, json_bytes(self.to_dict()))
        commands = {**self._next_steps(), "Regenerate this report:": [command]}
        page = Page(self._findings(), [_as_running_text(line) for line in self.assumptions()], commands)
        return page.write(Path(folder or runs_folder() / f"plan_{self.name}") / "report.html")


def parse_options(options: Mapping[str, Any]) -> tuple[Source, Question]:
    """Return the table and the question that parsed command-line options describe."""
    question = {option.name: options[option.name] for option in fields(Question) if option.name in options}
    return Source.of(options), Question(**question)


def read_table(source: Source, screen: Screen) -> Demand:
    """Read a demand table or a built-in example, and show the progress."""
    with screen.working() as progress:
        progress.begin(f"reading {Path(source.file).name}")
        return load_demand(resolve_example(source))


def make_plan(
    file: str,
    *,
    quotas: str | None = None,
    patience: str | None = None,
    worth: str | None = None,
    in_time: float = 99.0,
    cost: float | None = None,
    growth: float | None = None,
    late_cost: float | None = None,
    columns: Mapping[str, Any] | None = None,
    step: str | None = None,
) -> CapacityPlan:
    """Read a demand table, simulate each sharing rule, and compute the required capacity.

    Args:
        file: the path of the table, or the name of an example, such as ``gpu_teams``.
        quotas: a file of current team quotas, or a column of the demand table; None uses each team's peak.
        patience: how long work can wait, such as ``4h`` or ``large=12h,small=1h``; None allows no wait.
        worth: the relative value of work, such as ``research=1,web=4``.
        in_time: the percentage of the work that must be done on time.
        cost: the cost of capacity, which is paid whether or not the capacity is used. It is per unit-hour for
            a resource such as GPUs, and per unit for a consumable such as kWh.
        growth: the growth in demand, in per cent a year.
        late_cost: the cost of late work, in the same unit as ``cost``, which must also be given.
        columns: column names for ``time``, ``agent``, ``resource``, ``amount`` or ``kind``, if ambiguous.
        step: the step length, such as ``15min``; None picks a step that is short enough to resolve the
            deadlines and any energy sessions, such as EV charging.

    Raises:
        TraceError: a table cannot be read, or the quotas do not match it.
        ConfigurationError: an option is invalid.
    """
    source = Source(file, replace(Columns(step=step), **(columns or {})), quotas, patience, worth)
    return CapacityPlan.of(source, Question(in_time, cost, growth, late_cost))


def _override_hint(source: Source) -> list[str]:
    """Return a hint on how to choose other columns, unless the table is a built-in example."""
    return [] if source in EXAMPLES.values() else [CORRECTIONS]


def _as_running_text(line: str) -> str:
    """Convert a line of space-separated columns to prose: "a  b  c" becomes "a: b, c"."""
    first, *others = re.split(r" {2,}", line.strip())
    return f"{first}: {', '.join(others)}" if others else first


def _json_results(case: Case, result: ResourcePlan) -> dict[str, Any]:
    """Return the JSON results for one resource."""
    outcomes = {"today": result.current_outcome, "enough": result.pooled_outcome}
    return {
        "unit": unit_name(case, result.resource),
        "step_seconds": case.step_seconds,
        "enough_for": "whole jobs" if case.jobs else "pausable work",
        "rules_for_pausable_work": list(SHARING_RULES),
        "jobs": _job_counts(result),
        "today": result.today,
        "today_is_guessed": case.quotas_guessed,
        "wanted": result.work.mean_demand,
        "enough": result.enough,
        "needed": {name: need.needed for name, need in result.needs.items()},
        "no_team_waits_longer": {name: need.enough for name, need in result.needs.items()},
        "worth_in_time_if_short": {
            "units": result.scarce_capacity,
            "share": dict(result.value_share_if_scarce),
        },
        "with_more_work": {"percent": result.growth_percent, "enough": result.enough_after_growth},
        "saved_a_year": result.saved,
        "cheapest": None if result.cheapest is None else asdict(result.cheapest),
        "work": {
            name: {part: float(share[0]) for part, share in outcome.shares().items()}
            for name, outcome in outcomes.items()
        },
        "mean_wait_in_steps": {
            name: dict(zip(case.teams, map(float, outcome.total_waits[0]), strict=True))
            for name, outcome in outcomes.items()
        },
    }


def _job_counts(result: ResourcePlan) -> dict[str, int] | None:
    """Count a job log's jobs, and those larger than the recommended pool or than their team's quota."""
    if not isinstance(simulator := result.simulator, WholeJobs):
        return None
    return {
        "count": len(simulator.jobs.size),
        "larger_than_enough": simulator.larger_than(result.enough),
        "larger_than_quota": simulator.larger_than_quota,
    }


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


def precompile() -> None:
    """Fill Numba's cache by computing a plan for a small job log that exercises every compiled loop."""
    jobs = [f"2025-01-{1 + n // 2:02d} 08:{n:02d},team{n % 2},{1 + n % 3},{5_000 + n % 7}" for n in range(60)]
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "jobs.csv"
        path.write_text("\n".join(["submit,team,gpus,run_seconds", *jobs]))
        make_plan(str(path), patience="4h", worth="team0=2,1")
