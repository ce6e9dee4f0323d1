"""From a table of demand, and what people say about it, to work that can be played.

T steps, N agents, R resources, K teams. An agent is a team, or its work of one kind.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from camac_dra.planning.queues import Work
from camac_dra.planning.quotas import Quotas, read_quotas
from camac_dra.tables import Columns, Demand, read_demand
from camac_dra.utils.errors import ConfigurationError, TraceError, check_one_of
from camac_dra.utils.schema.base import SECONDS, in_steps

_GPU_TEAMS = Path(__file__).parents[1] / "environment" / "data" / "gpu_teams"
_GAPS = 0.1  # largest share of steps without any demand that are taken for gaps in the table
_OTHER_UNITS = 30.0  # times more, or fewer, than can be meant


@dataclass(frozen=True)
class Source:
    """A table of demand, and what people say about it."""

    file: str
    columns: Columns = field(default_factory=Columns)
    quotas: str | None = None  # a file, or a column of the table
    patience: str | None = None  # such as 4h, or large=12h,small=1h
    worth: str | None = None  # such as research=1,web=4

    def said(self) -> list[str]:
        """Return the words of a command line that give quotas, patience and worth."""
        given = {"--quotas": self.quotas, "--patience": self.patience, "--worth": self.worth}
        return [word for option, text in given.items() if text is not None for word in (option, text)]


EXAMPLES = {
    "gpu_teams": Source(
        str(_GPU_TEAMS / "demand.csv"),
        Columns(kind="jobs"),
        str(_GPU_TEAMS / "quotas.csv"),
        "large=12h,small=1h",
    )
}
EXAMPLE_ZONES = {"gpu_teams": "America/Los_Angeles"}  # assumed: that of the carbon data in the package


@dataclass(frozen=True)
class Case:
    """What teams want of each resource."""

    work: Mapping[str, Work]  # by resource
    teams: Sequence[str]
    step_seconds: float | None  # None: steps are no times
    period: str  # from when to when
    guessed: bool  # whether quotas are: each team's highest demand
    notes: Sequence[str]  # what was understood, in sentences


def example_or_file(source: Source) -> Source:
    """Return what is known of an example that is named in place of a file; what is told counts more."""
    if source.file not in EXAMPLES or Path(source.file).exists():
        return source
    example = EXAMPLES[source.file]
    columns = {role: name for role, name in vars(source.columns).items() if name is not None}
    said = {name: getattr(source, name) or getattr(example, name) for name in ("quotas", "patience", "worth")}
    return replace(example, columns=replace(example.columns, **columns), **said)


@dataclass(frozen=True)
class Known:
    """What is said of the agents in a table."""

    teams: Sequence[str]
    team: np.ndarray  # (N,) number of each agent's
    patience: np.ndarray  # (N,) steps
    worth: np.ndarray  # (N,)
    quotas: Mapping[str, np.ndarray]  # (R,) units by team; empty: nobody said
    notes: Sequence[str]  # the quotas as they were read


def columns_of(source: Source) -> Columns:
    """Return the columns that are named, that of quotas included where these are in no file of their own."""
    in_column = source.quotas is not None and not Path(source.quotas).exists()
    return replace(source.columns, quota=source.quotas if in_column else None)


def known_of(demand: Demand, source: Source) -> Known:
    """Return what is said of the agents in a table.

    Raises:
        TraceError: the quotas cannot be read, or do not fit the demand.
        ConfigurationError: what is said of patience or worth makes no sense.
    """
    parts = [demand.parts.get(name, (name, "")) for name in demand.agents]  # (N,) team and kind
    teams = list(dict.fromkeys(team for team, _ in parts))
    team = np.array([teams.index(one) for one, _ in parts])  # (N,)
    quotas = Quotas() if source.quotas is None else read_quotas(source.quotas, demand, teams)
    names = [{name, *part} - {""} for name, part in zip(demand.agents, parts, strict=True)]
    patience = _said("--patience", source.patience, names, partial(_steps, demand))
    worth = _said("--worth", source.worth, names, _positive)
    return Known(teams, team, patience.astype(int), worth, quotas.units, quotas.notes)


def settings_of(demand: Demand, source: Source) -> dict[str, Any]:
    """Return the settings of ``environment`` that say what is known of the agents, see `known_of`."""
    known, found = known_of(demand, source), dict[str, Any]()
    if source.patience is not None:
        alike = len(set(known.patience)) == 1
        by_agent = dict(zip(demand.agents, map(int, known.patience), strict=True))
        found["patience"] = int(known.patience[0]) if alike else by_agent
    if source.worth is not None:
        found["weights"] = known.worth.tolist()
    if known.quotas:
        has = {
            team: dict(zip(demand.resources, units.tolist(), strict=True))
            for team, units in known.quotas.items()
        }
        found["resource_limits"] = {name: sum(one[name] for one in has.values()) for name in demand.resources}
        members = dict[str, list[str]]()
        for agent, team in zip(demand.agents, known.team, strict=True):
            members.setdefault(known.teams[team], []).append(agent)
        found["constraints"] = {
            "groups": [
                {"name": team, "agents": members.get(team, []), "limits": units, "lent": True}
                for team, units in has.items()
            ]
        }
    return found


def read_case(source: Source) -> Case:
    """Return what a table and the words about it say.

    Raises:
        TraceError: a table cannot be read, or the quotas do not fit the demand.
        ConfigurationError: what is said of patience or worth makes no sense.
    """
    demand = read_demand(source.file, columns_of(source))
    known, notes, amounts = known_of(demand, source), list(demand.notes), demand.amounts
    for role, columns in demand.close.items():
        notes.append(f"A close call: {role} may be {' or '.join(map(repr, columns))}. Say it with --{role}.")
    if 0.0 < np.mean(demand.gaps) <= _GAPS:
        notes.append("Steps without rows are left out: in a table where nearly all have some, they are gaps.")
        amounts = amounts[~demand.gaps]
    if idle := [name for name in known.quotas if name not in known.teams]:
        notes.append(f"These have units and ask for nothing: {', '.join(idle[:4])}.")
    teams, work = [*known.teams, *idle], {}
    for number, resource in enumerate(demand.resources):
        wanted = amounts[:, :, number]
        asks = wanted.any(axis=0)  # (N,)
        if asks.any():
            most = (wanted @ np.eye(len(teams))[known.team]).max(axis=0)  # (K,)
            units = np.array([known.quotas[name][number] for name in teams]) if known.quotas else most
            own = Work(
                wanted[:, asks],
                known.patience[asks],
                known.worth[asks],
                known.team[asks],
                units,
                _week(demand),
            )
            _check_units(resource, own)
            work[resource] = own
    period = " to ".join(time.partition("T")[0] for time in demand.period)
    return Case(work, teams, demand.step_seconds, period, not known.quotas, notes)


def _week(demand: Demand) -> int:
    """Return how many steps a week has; all, where steps are no times."""
    seconds = demand.step_seconds
    return len(demand.times) if seconds is None else max(1, round(SECONDS["w"] / seconds))


def _said(
    option: str, text: str | None, names: Sequence[set[str]], read: Callable[[str], float]
) -> np.ndarray:
    """Return a number for each agent (N,): 1, or what is said of all, or of a name it has.

    ``text`` is such as ``4h``, ``large=12h,small=1h`` or ``large=12h,1h``.
    """
    found, known = np.ones(len(names)), sorted(set.union(*names))
    missing = np.full(len(names), text is not None)
    pairs = [part.rpartition("=") for part in (text or "").split(",") if text is not None]
    for name, _, value in sorted(pairs, key=lambda pair: pair[0] != ""):  # first what is said of all
        if name:
            check_one_of(f"{option}: {name!r}", name.strip(), known, ConfigurationError)
        own = np.array([not name or name.strip() in one for one in names])
        try:
            found[own], missing[own] = read(value.strip()), False
        except ConfigurationError as error:
            raise ConfigurationError(f"{option}: {error}") from None
    if missing.any():
        left = " and ".join(sorted(names[int(missing.argmax())], key=len)[:1])
        raise ConfigurationError(
            f"{option}: must say something of {left!r} too, or of all others, as in {text},1"
        )
    return found


def _positive(text: str) -> float:
    try:
        value = float(text)
    except ValueError:
        value = np.nan
    if not 0.0 < value < np.inf:
        raise ConfigurationError(f"must be a number above 0, got {text!r}")
    return value


def _steps(demand: Demand, text: str) -> float:
    """Return how many whole steps a time lasts."""
    try:
        steps = in_steps(text, demand.step_seconds)
    except ValueError as error:
        raise ConfigurationError(str(error)) from None
    if steps > len(demand.times):
        raise ConfigurationError(
            f"must be no longer than the table ({len(demand.times)} steps), got {text!r}"
        )
    return float(steps)


def _check_units(resource: str, work: Work) -> None:
    """Refuse quotas that can hardly be in the units of the demand."""
    if not work.peak / _OTHER_UNITS <= work.today <= work.peak * _OTHER_UNITS:
        raise TraceError(
            f"--quotas: must be in the units of the demand, got {work.today:g} {resource} for all teams "
            f"together, which ask for up to {work.peak:g} at a time"
        )
