"""Convert a demand table and the user's options into workloads for the simulators.

Axes: T steps, N agents, R resources, K teams. An agent is a team, or one kind of work within a team.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from functools import partial
from itertools import compress
from pathlib import Path
from typing import Any

import numpy as np

from camac_dra.apps.planning.demand.inference.units import POWER, Measure, Unit
from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.rows.jobs import JobLog
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.apps.planning.demand.step_length import AUTO
from camac_dra.apps.planning.queues import Work
from camac_dra.apps.planning.quotas import Quotas, read_quotas, resources_with_quotas
from camac_dra.apps.planning.whole_jobs import Jobs
from camac_dra.config.schema.base import SECONDS, in_seconds, in_steps
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.inference.steps import format_step
from camac_dra.tables.options import NONE, Columns
from camac_dra.utils.errors import ConfigurationError, TraceError, check_one_of, float_or_nan

_GPU_TEAMS = Path(__file__).parents[2] / "environment" / "data" / "gpu_teams"
YEAR = 365 * SECONDS["d"]
_DIGITS = 6  # decimals of a kW
_UNIT_MISMATCH_RATIO = 30.0  # ratio between quota and peak demand beyond which a unit mismatch is assumed


@dataclass(frozen=True)
class Source:
    """The location of a demand table, and the user's options for interpreting the table."""

    file: str
    columns: Columns = field(default_factory=Columns)
    quotas: str | None = None  # a file, or a column of the table
    patience: str | None = None  # such as 4h, or large=12h,small=1h
    worth: str | None = None  # such as research=1,web=4

    @classmethod
    def of(cls, options: Mapping[str, Any]) -> Source:
        """Return the table that parsed command-line options describe."""
        columns = Columns(**{one.name: options.get(one.name) for one in fields(Columns)})
        return cls(options["file"], columns, *map(options.get, ("quotas", "patience", "worth")))


EXAMPLES = {
    "gpu_teams": Source(
        str(_GPU_TEAMS / "demand.csv"),
        Columns(kind="jobs"),
        str(_GPU_TEAMS / "quotas.csv"),
        "large=12h,small=1h",
    )
}
EXAMPLE_ZONES = {"gpu_teams": "America/Los_Angeles"}  # assumed to match the bundled carbon data


@dataclass(frozen=True)
class Case:
    """The teams' demand for each resource, ready for simulation."""

    work: Mapping[str, Work]  # by resource
    teams: Sequence[str]
    step_seconds: float | None  # None if the step length is unknown or varies
    period: str  # the date range
    quotas_guessed: bool  # whether the quotas default to each team's peak demand
    notes: Sequence[str]  # lines that describe how the table and the quotas were interpreted
    units: Mapping[str, Unit]  # by resource; applies to both work and quotas
    jobs: Mapping[str, Jobs]  # by resource; empty unless the table is a job log
    has_limits: bool  # whether the jobs' time limits are known
    sessions: bool  # whether the rows are energy sessions, planned as power
    monthly: bool  # whether steps are months, which have no fixed length
    scale: Mapping[str, float]  # by resource: factor from the table's amounts per step to units of work
    stepped: bool  # whether the rows can be binned at any step length, so that `init` needs --step

    def is_money(self, resource: str) -> bool:
        """Whether a resource is money, for which a plan recommends a budget instead of a capacity."""
        return self.units[resource].measure is Measure.MONEY


def resolve_example(source: Source) -> Source:
    """Expand a built-in example's name into its files and options. The user's own options take precedence."""
    if source.file not in EXAMPLES or Path(source.file).exists():
        return source
    example = EXAMPLES[source.file]
    columns = {role: name for role, name in vars(source.columns).items() if name is not None}
    options = {
        name: getattr(source, name) or getattr(example, name) for name in ("quotas", "patience", "worth")
    }
    return replace(example, columns=replace(example.columns, **columns), **options)


@dataclass(frozen=True)
class WorkloadOptions:
    """The parsed workload options: each agent's team, deadline and value, and each team's quota."""

    teams: Sequence[str]
    team: np.ndarray  # (N,) index of each agent's team
    patience: np.ndarray  # (N,) steps
    deadline: np.ndarray  # (N,) maximum wait of a job, in fractional steps
    worth: np.ndarray  # (N,)
    quotas: Mapping[str, np.ndarray]  # (R,) units by team; empty if no quotas were given
    notes: Sequence[str]  # how the quotas and the patience were interpreted


def column_selection(source: Source) -> Columns:
    """Return the user's choice of columns, including ``--quotas`` unless that names an existing file."""
    in_column = source.quotas is not None and not Path(source.quotas).exists()
    return replace(source.columns, quota=source.quotas if in_column else None)


def deadlines_in_seconds(source: Source) -> list[float]:
    """Return the deadlines in ``--patience`` in seconds, skipping any that have no time unit."""
    times = (in_seconds(part.rpartition("=")[2].strip()) for part in (source.patience or "").split(","))
    return [seconds for seconds in times if seconds]


def restrict_to_quotas(demand: Demand, source: Source) -> Demand:
    """Leave out, with a note, the resources that the quotas file omits, unless the user selected them."""
    selected = source.columns.amount or source.columns.resource not in (None, NONE)
    if selected or source.quotas is None or not Path(source.quotas).is_file():
        return demand
    teams = [demand.parts.get(name, (name, ""))[0] for name in demand.agents]
    covered = resources_with_quotas(Path(source.quotas), demand, teams)
    if covered.all() or not demand.amounts[:, :, covered].any():
        return demand
    kept, omitted = (abridge(map(repr, compress(demand.resources, mask))) for mask in (covered, ~covered))
    note = (
        f"The quotas are taken to be for {kept}. No quota was found for {omitted}: left out. To include a "
        "resource, name it in the quotas file."
    )
    return replace(demand.only(covered), notes=[*demand.notes, note])


def parse_workload_options(demand: Demand, source: Source) -> WorkloadOptions:
    """Parse ``--quotas``, ``--patience`` and ``--worth`` for the agents in a demand table.

    Raises:
        TraceError: the quotas cannot be read, or do not fit the demand.
        ConfigurationError: ``--patience`` or ``--worth`` is invalid.
    """
    parts = [demand.parts.get(name, (name, "")) for name in demand.agents]  # (N,) team and kind
    teams = list(dict.fromkeys(team for team, _ in parts))
    index = {name: position for position, name in enumerate(teams)}
    team = np.array([index[team_name] for team_name, _ in parts])  # (N,)
    quotas = Quotas() if source.quotas is None else read_quotas(source.quotas, demand, teams)
    names = [{name, *part} - {""} for name, part in zip(demand.agents, parts, strict=True)]
    exact = demand.jobs is not None and source.columns.step is not None
    patience = _parse_per_agent(
        "--patience", source.patience, names, partial(_parse_steps, demand, exact=exact)
    )
    worth = _parse_per_agent("--worth", source.worth, names, _parse_positive)
    steps = np.clip(patience + 1e-9, 1.0, len(demand.times)).astype(int)
    deadline = patience * (source.patience is not None)
    notes = [*quotas.notes, *_patience_notes(demand, source.patience, patience, steps)]
    return WorkloadOptions(teams, team, steps, deadline, worth, quotas.units, notes)


def environment_settings(demand: Demand, source: Source, workload: WorkloadOptions) -> dict[str, Any]:
    """Convert the parsed deadlines, values and quotas to settings for the ``environment`` section."""
    settings = dict[str, Any]()
    if source.patience is not None:
        all_equal = len(set(workload.patience)) == 1
        by_agent = dict(zip(demand.agents, map(int, workload.patience), strict=True))
        settings["patience"] = int(workload.patience[0]) if all_equal else by_agent
    if source.worth is not None:
        settings["weights"] = workload.worth.tolist()
    if workload.quotas:
        team_limits = {
            team: dict(zip(demand.resources, units.tolist(), strict=True))
            for team, units in workload.quotas.items()
        }
        settings["resource_limits"] = {
            name: sum(limits[name] for limits in team_limits.values()) for name in demand.resources
        }
        members = dict[str, list[str]]()
        for agent, team in zip(demand.agents, workload.team, strict=True):
            members.setdefault(workload.teams[team], []).append(agent)
        settings["constraints"] = {
            "groups": [
                {"name": team, "agents": members.get(team, []), "limits": units, "lent": True}
                for team, units in team_limits.items()
            ]
        }
    return settings


def read_case(source: Source) -> Case:
    """Read a demand table into a `Case`; see `load_demand` and `build_case`."""
    return build_case(load_demand(source), source)


def load_demand(source: Source) -> Demand:
    """Read a demand table, choosing the step length automatically unless the user set one.

    The chosen step is short enough to represent the deadlines. If the rows are energy sessions, such as the
    charging of an electric vehicle, it is also short enough to represent those sessions.

    Raises:
        TraceError: the table cannot be read.
    """
    demand = read_demand(
        source.file, column_selection(_with_default_step(source)), deadlines=deadlines_in_seconds(source)
    )
    demand.notes += _reading_notes(demand)
    return restrict_to_quotas(demand, source)


def build_case(demand: Demand, source: Source) -> Case:
    """Convert a demand table into each resource's workload by step and, for a job log, its jobs.

    Raises:
        TraceError: the quotas cannot be read, or do not fit the demand.
        ConfigurationError: ``--patience`` or ``--worth`` is invalid.
    """
    workload = parse_workload_options(demand, _with_default_step(source))
    teams = list(dict.fromkeys([*workload.teams, *workload.quotas]))
    amounts = demand.amounts[~demand.gaps] if demand.has_gaps else demand.amounts
    scales = _power_scales(demand)
    work = dict[str, Work]()
    jobs = dict[str, Jobs]()
    for index, resource in enumerate(demand.resources):
        resource_demand = amounts[:, :, index]
        if not resource_demand.any():
            continue
        quotas = np.array([workload.quotas[name][index] for name in teams]) if workload.quotas else None
        if demand.sessions:
            resource_demand = (scales[index] * resource_demand).round(_DIGITS)
            quotas = None if quotas is None else (scales[index] * quotas).round(_DIGITS)
        work[resource] = _build_work(resource_demand, workload, quotas, _steps_per_week(demand))
        if demand.jobs is not None:
            jobs[resource] = _build_jobs(
                demand.jobs, index, workload, quotas, timed=demand.step_seconds is not None
            )
        if quotas is not None:
            _check_units(resource, quotas.sum(), (jobs.get(resource) or work[resource]).peak)
    units = [Unit(POWER, Measure.HELD) if demand.sessions else unit for unit in demand.units]
    return Case(
        work,
        teams,
        demand.step_seconds,
        period=" to ".join(time.partition("T")[0] for time in demand.period),
        quotas_guessed=not workload.quotas,
        notes=[*demand.notes, *workload.notes],
        units=dict(zip(demand.resources, units, strict=True)),
        jobs=jobs,
        has_limits=demand.jobs is not None and demand.jobs.limit_column is not None,
        sessions=demand.sessions,
        monthly=demand.first_month is not None,
        scale=dict(zip(demand.resources, scales.tolist(), strict=True)),
        stepped=demand.irregular,
    )


def _with_default_step(source: Source) -> Source:
    """Return ``source`` with its step length set to ``auto``, unless the user has chosen a step length."""
    return replace(source, columns=replace(source.columns, step=source.columns.step or AUTO))


def _patience_notes(
    demand: Demand, text: str | None, deadline: np.ndarray, steps: np.ndarray
) -> Iterator[str]:
    """Yield notes on how ``--patience`` was rounded, from ``deadline`` (N,) to whole ``steps`` (N,)."""
    if text is None or not demand.irregular or demand.step_seconds is None:
        return
    step = format_step(demand.step_seconds)
    if any(in_seconds(part.rpartition("=")[2].strip()) is None for part in text.split(",")):
        yield f"A --patience without a time unit is a number of steps. There is one step every {step}."
    if (np.abs(deadline - steps) >= 1.0).any() or (deadline < 1.0).any():
        yield (
            f"For pausable work, --patience is raised to one step ({step}) if it is shorter than a step. It "
            "is lowered to the table's length if it is longer than the table."
        )


def _reading_notes(demand: Demand) -> Iterator[str]:
    """Yield notes that tell the user how the planner interprets the demand table."""
    if demand.jobs is not None:
        yield "Jobs are replayed at their exact times. The step length only matters for pausable work."
    if demand.sessions:
        yield f"Each session's energy is spread evenly over its duration and planned as power in {POWER}."
    if demand.step_seconds is None and demand.first_month is None:
        yield (
            "The length of a step is unknown. To plan in hours and weeks, set it with --step, "
            "such as --step 1h."
        )
    yield from describe_alternatives(demand)
    if demand.has_gaps:
        yield "A few steps have no rows. Because they are rare, they are skipped as missing data."


def describe_alternatives(demand: Demand) -> Iterator[str]:
    """Yield a note for each role that another column could fill."""
    for role, columns in demand.close.items():
        yield f"The {role} column could be {' or '.join(map(repr, columns))}. Choose one with --{role}."


def _power_scales(demand: Demand) -> np.ndarray:
    """Return the factors (R,) from energy per step to kW; all 1 unless the rows are energy sessions."""
    if not demand.sessions or demand.step_seconds is None:
        return np.ones(len(demand.resources))
    return np.array([unit.level_seconds / demand.step_seconds for unit in demand.units])


def _build_work(
    resource_demand: np.ndarray, workload: WorkloadOptions, quotas: np.ndarray | None, week: int
) -> Work:
    """Return the workload of the agents with any demand (T, N). Quotas default to the teams' peaks."""
    if quotas is None:
        by_team = (resource_demand[:, workload.team == team] for team in range(len(workload.teams)))
        quotas = np.array([amounts.sum(axis=1).max() for amounts in by_team])
    has_demand = resource_demand.any(axis=0)  # (N,)
    amounts = resource_demand if has_demand.all() else resource_demand[:, has_demand]
    return Work(
        amounts,
        workload.patience[has_demand],
        workload.worth[has_demand],
        workload.team[has_demand],
        quotas,
        week,
    )


def _build_jobs(
    log: JobLog, resource: int, workload: WorkloadOptions, quotas: np.ndarray | None, *, timed: bool
) -> Jobs:
    """Return the jobs in ``log`` that use the resource with index ``resource``.

    Quotas default to the teams' peaks. ``timed`` says that the log's times are in seconds.
    """
    rows = np.flatnonzero(log.resource == resource)
    rows = rows[np.argsort(log.submit[rows], kind="stable")]
    jobs = Jobs(
        submit=log.submit[rows] - log.submit[rows[0]],
        runtime=log.runtime[rows],
        limit=log.limit[rows],
        size=log.size[rows],
        team=workload.team[log.agent[rows]],
        deadline=log.step * workload.deadline[log.agent[rows]],
        quotas=np.zeros(len(workload.teams)) if quotas is None else quotas,
        step=log.step,
        week=SECONDS["w"] if timed else np.inf,
        origin=float(log.submit[rows[0]]),
        requested=log.requested[rows],
    )
    return replace(jobs, quotas=jobs.team_peaks) if quotas is None else jobs


def _steps_per_week(demand: Demand) -> int:
    """Return the number of steps per week. A table of unknown step length counts as one week."""
    seconds = demand.step_seconds
    return len(demand.times) if seconds is None else max(1, round(SECONDS["w"] / seconds))


def _parse_per_agent(
    option: str, text: str | None, names: Sequence[set[str]], parse: Callable[[str], float]
) -> np.ndarray:
    """Parse ``4h``, ``large=12h,small=1h`` or ``large=12h,1h`` into values (N,); all 1 without ``text``."""
    parsed = np.ones(len(names))
    valid_names = sorted(set.union(*names))
    missing = np.full(len(names), text is not None)
    pairs = [part.rpartition("=") for part in (text or "").split(",") if text is not None]
    for name, _, value in sorted(pairs, key=lambda pair: pair[0] != ""):  # apply the default first
        if name:
            check_one_of(f"{option}: {name!r}", name.strip(), valid_names, ConfigurationError)
        selected = np.array([not name or name.strip() in aliases for aliases in names])
        try:
            parsed[selected] = parse(value.strip())
            missing[selected] = False
        except ConfigurationError as error:
            raise ConfigurationError(f"{option}: {error}") from None
    if missing.any():
        unset = min(names[int(missing.argmax())], key=len, default="")
        raise ConfigurationError(
            f"{option}: has no value for {unset!r}. Add '{unset}=VALUE' to the list, or end the list with "
            f"a default value. For example, '{text},1' uses 1 for every name that is not listed"
        )
    return parsed


def _parse_positive(text: str) -> float:
    value = float_or_nan(text)
    if not 0.0 < value < np.inf:
        raise ConfigurationError(f"must be a number above 0, got {text!r}")
    return value


def _parse_steps(demand: Demand, text: str, *, exact: bool) -> float:
    """Convert a duration, such as ``4h``, to a number of steps of the demand table.

    It must be whole steps and fit into the table, unless it has a time unit and is to be ``exact``.
    """
    seconds = in_seconds(text)
    if exact and demand.step_seconds is not None and seconds is not None:
        return seconds / demand.step_seconds
    try:
        steps = in_steps(text, demand.step_seconds)
    except ValueError as error:
        settable = seconds and (
            demand.irregular or (demand.step_seconds is None and demand.first_month is None)
        )
        hint = ". Set the step length with --step" if settable else ""
        raise ConfigurationError(f"{error}{hint}") from None
    if steps > len(demand.times):
        raise ConfigurationError(
            f"must be no longer than the table ({len(demand.times)} steps), got {text!r}"
        )
    return float(steps)


def _check_units(resource: str, quota: float, peak: float) -> None:
    """Raise `TraceError` if the sum of the quotas is far from peak demand, which suggests a wrong unit."""
    if not peak / _UNIT_MISMATCH_RATIO <= quota <= peak * _UNIT_MISMATCH_RATIO:
        raise TraceError(
            f"--quotas: the quotas add up to {quota:g} {resource}, but peak demand is {peak:g}. Check that "
            "the quotas are in the same unit as the demand"
        )
