"""A plan in words and figures: on the screen, as JSON, and as a page that one forwards."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, fields, replace
from itertools import chain, count
from pathlib import Path
from textwrap import fill
from typing import Any

from camac_dra.planning.answer import Answer, Question, answer
from camac_dra.planning.inputs import EXAMPLES, Case, Source, example_or_file, read_case
from camac_dra.planning.page import finding
from camac_dra.planning.rules import POOL
from camac_dra.planning.words import cautions, headline, rows_of
from camac_dra.tables import Columns
from camac_dra.tables.configuration import CORRECTIONS, as_options
from camac_dra.utils.command_line import module_command
from camac_dra.utils.config_file import inline_yaml
from camac_dra.utils.file_handler import atomic_write_bytes, json_bytes
from camac_dra.utils.page import Page

_WIDTH = 100  # letters of a line on the screen
_NEXT = "Next, compare one pool with equal shares on the last part of the table. This only simulates:"


@dataclass(frozen=True)
class Plan:
    """What is enough of each resource in a table of demand."""

    name: str
    source: Source
    question: Question
    case: Case
    answers: Sequence[Answer]

    @classmethod
    def of(cls, source: Source, question: Question) -> Plan:
        """Return the plan for a table, or for an example that is named; see `make_plan`."""
        known = example_or_file(source)
        case, patient = read_case(known), known.patience is not None
        answers = [answer(case, resource, question, patient) for resource in case.work]
        return cls(Path(source.file).stem, known, question, case, answers)

    @classmethod
    def of_options(cls, options: Mapping[str, Any]) -> Plan:
        """Return the plan for what the command line says, by name."""
        columns, source, question = (
            {one.name: options[one.name] for one in fields(kind) if one.name in options}
            for kind in (Columns, Source, Question)
        )
        return cls.of(Source(columns=Columns(**columns), **source), Question(**question))

    def headline(self) -> str:
        """Return the answer alone, for the screen."""
        headlines = (headline(self.case, found, self.question) for found in self.answers)
        return "\n".join(fill(" ".join([*title, rest]), _WIDTH) for title, rest in headlines)

    def text(self) -> str:
        """Return the answer for the screen: sentences, a table, what was assumed, and what to do next."""
        lines = []
        for found in self.answers:
            title, goes_on = headline(self.case, found, self.question)
            lines += [" ".join([*title, goes_on]), *cautions(self.case, found, self.question), ""]
            share = f"{self.question.in_time:g} % on time overall"
            table = [
                [f"{found.resource} needed for", share, "in each week, and no team waits longer"],
                *rows_of(found),
            ]
            widths = [max(map(len, column)) for column in zip(*table, strict=True)]
            for first, *others in table:
                cells = [cell.rjust(width) for cell, width in zip(others, widths[1:], strict=True)]
                lines.append("   ".join([f"  {first.ljust(widths[0])}", *cells]))
            lines.append("")
        lines += ["Assumed:", *(f"- {line}" for line in self.assumptions()), ""]
        wrapped = [
            line
            if line.startswith("  ")
            else fill(line, _WIDTH, subsequent_indent="  " * line.startswith("-"))
            for line in lines
        ]
        if self.source not in EXAMPLES.values():
            wrapped += [CORRECTIONS, ""]
        wrapped += [_NEXT, *self.next_commands()]
        if self.source in EXAMPLES.values():
            own = module_command("camac_dra.run", "plan", "demand.csv")
            train = module_command("camac_dra.run", "--config", "market")
            wrapped += ["", f"With a table of your own:   {own}", f"To train agents that trade: {train}", ""]
        return "\n".join(wrapped)

    def assumptions(self) -> list[str]:
        """Return what was understood and taken for granted."""
        source, question, found = self.source, self.question, list(self.case.notes)
        if source.patience is None:
            found.append("Work must be done in the step in which it arrives, unless you give --patience.")
        else:
            found.append(f"How long work can wait: {source.patience}.")
        if self.case.guessed:
            found.append(
                "Each team's current quota is taken to be its peak demand, unless you give --quotas."
            )
        if question.cost is not None:
            found.append(f"A unit costs {question.cost:g} an hour, used or not.")
        if question.late_cost is not None:
            found.append(f"A unit-hour of late work costs {question.late_cost:g}.")
        if source.worth is None and len(self.case.teams) > 1:
            found.append(
                "All work is worth the same (see --worth), so agents that learn would put urgent "
                "work first too. Learning can pay if a price changes over time: see init --price."
            )
        found.append("Any work can use any unit, and can be paused for more urgent work.")
        return found

    def next_commands(self) -> list[str]:
        """Return the commands that try one pool without changing anything."""
        source, names = self.source, (f"{self.name}{n}.yaml" for n in chain([""], count(2)))
        path = next(name for name in names if not Path(name).exists())
        given = replace(source, patience=source.patience or "1").said()
        units = {one.resource: int(n) if (n := one.enough).is_integer() else n for one in self.answers}
        pool = ["--policy", POOL, "--shadow", "--environment.resource_limits", inline_yaml(units)]
        if source.quotas is not None:  # which are no more in one pool
            pool += ["--environment.constraints.groups", "[]"]
        columns = as_options(source.columns)
        return [
            module_command("camac_dra.run", "init", source.file, *columns, *given, "--output", path),
            module_command("camac_dra.run", "deploy", "--config", path, *pool),
        ]

    def to_dict(self) -> dict[str, Any]:
        """Return all figures; only ``enough`` is rounded."""
        return {"resources": {one.resource: _figures(self.case, one) for one in self.answers}}

    def write(self, folder: str | None, figures: str | None, command: str) -> Path:
        """Write a page that says it to whoever pays, and return where it is.

        Args:
            folder: where to; None: one in ``runs``.
            figures: a JSON file for all figures; None: none.
            command: what makes all this again.
        """
        if figures is not None:
            atomic_write_bytes(figures, json_bytes(self.to_dict()))
        found = [finding(self.case, one, self.question, n) for n, one in enumerate(self.answers)]
        commands = {_NEXT: self.next_commands(), "Make this page again:": [command]}
        page = Page(found, [_in_line(line) for line in self.assumptions()], commands)
        return page.write(Path(folder or f"runs/plan_{self.name}") / "report.html")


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
    columns: Mapping[str, str] | None = None,
) -> Plan:
    """Read a table of demand, play it by each way of sharing, and say how many units are enough.

    Args:
        file: the table, or the name of an example, such as ``gpu_teams``.
        quotas: a table of what each team has today, or a column of the demand's; None: guessed.
        patience: how long work can wait, such as ``4h`` or ``large=12h,small=1h``; None: not at all.
        worth: what work is worth, such as ``research=1,web=4``.
        in_time: per cent of the work that must be done on time.
        cost: of a unit for an hour, used or not.
        growth: of the work, in per cent a year.
        late_cost: of the work of a unit for an hour, where it is late; needs ``cost``.
        columns: which one says ``time``, ``agent``, ``resource``, ``amount`` or ``kind``, if that is unclear.

    Raises:
        TraceError: a table cannot be read, or the quotas do not fit it.
        ConfigurationError: what is said about it makes no sense.
    """
    source = Source(file, Columns(**(columns or {})), quotas, patience, worth)
    return Plan.of(source, Question(in_time, cost, growth, late_cost))


def _in_line(line: str) -> str:
    """Return a line whose words stand in columns as one that reads on."""
    first, *others = re.split(r" {2,}", line)
    return f"{first}: {', '.join(others)}" if others else first


def _figures(case: Case, found: Answer) -> dict[str, Any]:
    """Return the figures of one resource."""
    outcomes = {"today": found.now, "enough": found.then}
    return {
        "today": found.work.today,
        "today_is_guessed": case.guessed,
        "wanted": found.work.wanted,
        "enough": found.enough,
        "needed": {name: need.needed for name, need in found.needs.items()},
        "no_team_waits_longer": {name: need.enough for name, need in found.needs.items()},
        "worth_in_time_if_short": {"units": found.short, "share": dict(found.if_short)},
        "with_more_work": {"percent": found.more, "enough": found.with_more},
        "saved_a_year": found.saved,
        "cheapest": None if found.cheapest is None else asdict(found.cheapest),
        "work": {
            name: {part: float(share[0]) for part, share in outcome.shares().items()}
            for name, outcome in outcomes.items()
        },
        "mean_wait_in_steps": {
            name: dict(zip(case.teams, map(float, outcome.total_waits[0]), strict=True))
            for name, outcome in outcomes.items()
        },
    }
