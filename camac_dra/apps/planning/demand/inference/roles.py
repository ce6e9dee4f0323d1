"""Choose the time, agent, resource and amount columns, and decide whether rows are readings or events.

A reading is one of a series of measurements, such as the number of GPUs in use each hour. An event is a
single occurrence, such as one request. If a second choice is nearly as good as the best, it is recorded as an
alternative to offer to the user.

Some tables have no column that holds the demand directly:

- If a table has free units and a capacity, the demand is the capacity minus the free units. If the heading
  does not say whether the units are free or in use, both interpretations are offered to the user.
- If a table has meter readings at the start and end of each charging session (as in OCPP), the demand is the
  end reading minus the start reading.
- If a log has no amounts, each row counts as a demand of 1.
- If the only amount in a job log is a statistic, such as average memory, each job counts as a demand of 1.
  The statistic is offered as the alternative.

Shapes: J rows.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

import numpy as np
import pyarrow as pa

from camac_dra.apps.planning.demand.inference.agent_columns import AgentColumns
from camac_dra.apps.planning.demand.inference.amounts import Amounts
from camac_dra.apps.planning.demand.inference.ranks import (
    CAPACITY,
    CONTEXT,
    DURATION,
    MONEY,
    NEGATIVE,
    SPARE,
    UNKNOWN,
    by_heading,
    rank_of,
)
from camac_dra.tables.cells.headings import has_topic, is_about
from camac_dra.tables.cells.numbers import SLURM_SIZE
from camac_dra.tables.cells.texts import share
from camac_dra.tables.columns import Column, Kind, numeric_column
from camac_dra.tables.inference.evidence import (
    Sample,
    combined,
    durations_vary,
    gaps_within,
    hardly_repeat,
    pairs,
    rises,
)
from camac_dra.tables.inference.steps import MIN_STEPS
from camac_dra.tables.inference.time_columns import TimeCandidate, find_time
from camac_dra.tables.options import FREE, ROWS, UNITS, RoleOverrides
from camac_dra.tables.table import Table
from camac_dra.utils import shell
from camac_dra.utils.errors import TraceError

_SWITCH = dict.fromkeys(["on", "occupied", "busy", "in use"], 1.0)
_SWITCH |= dict.fromkeys(["off", "vacant", "free", "idle", "available", "not in use"], 0.0)
_MAX_LISTED = 9  # columns in a message
_MAX_OPTION_LENGTH = 200  # characters of a list of columns in a command
_MAX_EXAMINED = 50  # numeric columns examined to decide whether rows are readings
_UNSURE_MARGIN = 0.2  # a confidence this close to 0.5 leaves it ambiguous whether rows are readings


@dataclass(eq=False)
class Roles:
    """The columns chosen for the time, agent, resource and amount, and why each other column is unused."""

    when: TimeCandidate
    agent: Column | None = None  # None: each column of amounts is an agent, or there is only one
    resource: Column | None = None  # None: each column of amounts is a resource, or there is only one
    amounts: list[Column] = field(default_factory=list)
    readings: bool = False  # whether rows are readings rather than events
    how: str = ""  # the aggregation that the user requested: sum, mean, increase or held
    unit: float = 0.0  # seconds of the unit that the user named for durations beside dates, if any
    ends: bool = False  # whether the user named the column in which rows end
    counts_rows: bool = False  # whether each row counts as 1, since no column has amounts
    sessions: bool = False  # whether rows use up energy from their start to their end
    unused: dict[str, str] = field(default_factory=dict)  # the reason, by column name
    close: dict[str, tuple[str, str]] = field(default_factory=dict)  # by option: best value and runner-up


def infer_roles(table: Table, overrides: RoleOverrides) -> Roles:
    """Infer the roles that the user has not set.

    Raises:
        TraceError: no column has usable times.
    """
    when = _choose_time(table, overrides)
    roles = Roles(when, close={"time": (",".join(when.names), when.rival)} if when.rival else {})
    if overrides.unit and (when.dates or when.note or len(when.names) > 1):
        roles.unit = UNITS[overrides.unit]
    elif overrides.unit:
        roles.when = replace(
            when, unit=UNITS[overrides.unit], note=f"in {overrides.unit}", unit_is_named=True
        )
    roles.how = "" if overrides.how == FREE else overrides.how
    roles.ends = any(name in overrides.time and name not in when.names for name in when.end)
    taken = {*when.names, *when.end, *overrides.others}
    if table.runtime is not None and overrides.amounts:  # a job's other sizes are not names of agents
        sizes = {one.name for one in table.columns if SLURM_SIZE.match(one.name)}
        taken |= sizes - {*overrides.amounts, overrides.agent, overrides.resource}
    sample = Sample.of(
        [one for one in table.columns if one.name not in taken], when.times, when.durations, dates=when.dates
    )
    candidates = AgentColumns(sample, overrides)
    _choose_agent_and_resource(roles, candidates, overrides)
    numbers = [
        one for one in sample.columns if one.kind is Kind.NUMBER and one not in (roles.agent, roles.resource)
    ]
    numbers = [
        one
        for one in numbers
        if one not in (candidates.key or ()) and one.name in (overrides.amounts or [one.name])
    ]
    confidence = 0.0
    if table.runtime is None:
        confidence = _readings_confidence(sample, roles, numbers, keyed=candidates.key is not None)
    roles.readings = confidence > 0.5 or overrides.how == FREE
    amounts = Amounts(sample, numbers, roles.agent, readings=roles.readings)
    names = _choose_amounts(roles, amounts, overrides, sample)
    if overrides.amounts and not (names or roles.how or roles.ends):
        roles.how = "sum"  # --amount rows counts requests; held:rows holds them
    if (
        roles.resource
        and overrides.resource is None
        and not names
        and not candidates.lists_resources(roles.resource)
    ):
        _drop_resource(roles)  # the kind of an event is not a resource
    gauges = bool(names) and all(has_topic(name, "gauge") and not has_topic(name, "held") for name in names)
    unsure = abs(confidence - 0.5) < _UNSURE_MARGIN or (
        gauges and not roles.readings and not sample.has_durations
    )
    if unsure and not overrides.how and not all(has_topic(name, "consumed") for name in names):
        ways = [f"{how}:{','.join(names)}" for how in ("mean", "sum")]
        roles.close.setdefault("amount", (ways[not roles.readings], ways[roles.readings]))
    return _apply_to_table(roles, table, overrides, names, amounts)


def _apply_to_table(
    roles: Roles, table: Table, overrides: RoleOverrides, names: Sequence[str], amounts: Amounts
) -> Roles:
    """Extend the column choices in ``roles``, which were made on a sample of rows, to the whole table."""
    rest = [one for one in table.columns if one.kind is not Kind.NOTHING and one.name not in roles.when.names]
    roles.agent = roles.agent and table.column(roles.agent.name)
    roles.resource = roles.resource and table.column(roles.resource.name)
    roles.amounts = [table.column(name) for name in names] or [
        _implicit_amounts(table, rest, overrides, amounts)
    ]
    roles.counts_rows = not names and roles.amounts[0].distinct == 1
    roles.readings &= bool(names)
    roles.unused = {one.name: _unused_reason(one) for one in rest} | {
        one.name: rank.why for one, rank in amounts.ranks.items()
    }
    first = roles.amounts[0]
    if overrides.how == FREE or (not overrides.amounts and roles.unused.get(first.name) == SPARE.why):
        _subtract_from_capacity(roles, table)
    elif not overrides.amounts and roles.readings and by_heading(first) == UNKNOWN:
        limit = _find_capacity(roles, table)
        if limit is not None and limit.has_topic("limit"):  # nothing says whether units are in use or free
            roles.close.setdefault("amount", (first.name, f"{FREE}:{first.name}"))
    if not overrides.amounts:
        _use_meter_difference(roles)
    for column in filter(None, (roles.agent, roles.resource, *roles.amounts)):
        roles.unused.pop(column.name, None)
    if "amount" in roles.close:
        best, other = roles.close["amount"]
        roles.close["amount"] = _shorten_column_list(best, table), _shorten_column_list(other, table)
    return roles


def _shorten_column_list(option: str, table: Table) -> str:
    """Shorten a long comma-separated list of headings by replacing each heading with its column number."""
    in_file = table.in_file or [one.name for one in table.columns]
    numbers = {name: str(number) for number, name in enumerate(in_file, 1)}
    names = option.split(",")
    if len(option) <= _MAX_OPTION_LENGTH or not {*names} <= {*numbers} or {*numbers} & {*numbers.values()}:
        return option
    return ",".join(numbers[name] for name in names)


def _choose_time(table: Table, overrides: RoleOverrides) -> TimeCandidate:
    """Return the best candidate for the rows' timestamps.

    If the table has dates that cannot be parsed, raise `TraceError` instead of falling back on row numbers.
    """
    taken = {overrides.agent, overrides.resource, *overrides.amounts, *overrides.others}
    when = find_time(
        [column for column in table.columns if column.name not in taken],
        overrides.time,
        plain=bool(overrides.unit),
    )
    unparsed = next(filter(_has_unparsed_times, table.columns), None)
    if when is not None and (when.dates or overrides.time or unparsed is None):
        return when
    if overrides.time and (unparsed is None or unparsed.name not in overrides.time):
        got = f"{overrides.time[0]!r} ({table.column(overrides.time[0]).kind.value})"
        raise TraceError(
            f"{table.name}: --time cannot use column {got}. Choose a column of times or numbers whose "
            "values are not all the same. The column must not be used by another option"
        )
    if unparsed is not None:
        other = f", or pass --time {shell.quote(when.names[0])}" if when else ""
        rule = "must contain times such as 2024-12-31 23:00"
        raise TraceError(
            f"{table.name}: column {unparsed.name!r} {rule}, got {str(unparsed.texts[0])!r}. Rewrite the "
            f"times in that format{other}"
        )
    kinds = ", ".join(f"{column.name} ({column.kind.value})" for column in table.columns[:_MAX_LISTED])
    raise TraceError(f"{table.name}: no time column was found among {kinds}. Select one with --time COLUMN")


def _has_unparsed_times(column: Column) -> bool:
    """Return whether a column has a heading that suggests times, and unparsed cells with digits."""
    named = any(is_about(column.name, topic) for topic in ("time", "week", "month"))
    return (
        column.kind is Kind.NAME
        and named
        and column.distinct >= MIN_STEPS
        and share(column.texts, r"\d") > 0.9
    )


def _choose_agent_and_resource(roles: Roles, candidates: AgentColumns, overrides: RoleOverrides) -> None:
    """Store the agent and resource columns in ``roles``, and any close runner-up as an alternative."""
    by_name = {column.name: column for column in candidates.sample.columns}
    roles.agent, other = (
        candidates.agent() if overrides.agent is None else (by_name.get(overrides.agent), None)
    )
    if roles.agent and other:
        roles.close["agent"] = roles.agent.name, other.name
    roles.resource, other = (
        candidates.resource(roles.agent)
        if overrides.resource is None
        else (by_name.get(overrides.resource), None)
    )
    if roles.resource and other:
        roles.close["resource"] = roles.resource.name, other.name


def _drop_resource(roles: Roles) -> None:
    roles.resource = None
    roles.close.pop("resource", None)


def _readings_confidence(sample: Sample, roles: Roles, numbers: Sequence[Column], *, keyed: bool) -> float:
    """Return the confidence, from 0 to 1, that the rows are periodic measurements rather than events.

    The signs are even intervals, values that persist, and one row per time in each series (``keyed``).
    """
    series = combined(
        np.zeros(len(sample.times), int), *(one.codes for one in (roles.agent, roles.resource) if one)
    )
    # A later time that is not labelled as an end may be the time at which a reading was fetched.
    if durations_vary(sample.durations):
        when = roles.when
        ends = (
            roles.ends
            or not when.end
            or when.has_topic("start")
            or any(has_topic(one, "end") for one in when.end)
        )
        return float(
            not ends
            and bool(numbers)
            and _levels_confidence(sample, roles.agent, numbers[:_MAX_EXAMINED], series) == 1
        )
    if keyed:
        return 1.0
    ids = any(one.kind is Kind.NAME and one.distinct > 0.9 * len(series) for one in sample.columns)
    if ids or not numbers or pairs(sample.instants, series) < 0.8 * len(series):
        return 0.0
    ran = any(
        one.has_topic("run") and one.kind is not Kind.NAME and not rises(one.rows()) for one in sample.columns
    )
    gaps = gaps_within(sample.times, series)
    enough = len(gaps) > len(series) / 4  # a few gaps may be even by chance
    if enough and (np.abs(gaps / np.median(gaps) - 1) < 0.3).mean() > (0.9 if ran else 0.6):
        return 1.0
    return 0.0 if ran else _levels_confidence(sample, roles.agent, numbers[:_MAX_EXAMINED], series)


def _levels_confidence(
    sample: Sample, agent: Column | None, numbers: Sequence[Column], series: np.ndarray
) -> float:
    """Return the confidence, at most 1, that the amounts measure a level rather than the sizes of events.

    Without a capacity column or a telling heading, it is their autocorrelation within each ``series`` (J,).
    """
    ranks = {one: rank_of(one, sample, agent, readings=True) for one in numbers}
    top = max(rank.points for rank in ranks.values())
    if top <= CONTEXT.points or top == MONEY.points:  # prices change slowly too
        return 0.0
    best = [one for one, rank in ranks.items() if rank.points == top]
    bounded = any(rank == CAPACITY and one.distinct <= pairs(series) for one, rank in ranks.items())
    if bounded or all(one.has_topic("gauge") for one in best):
        return 1.0
    slow = {
        one: sample.persistence(one.rows(), series)
        for one, rank in ranks.items()
        if rank.points >= CONTEXT.points
    }
    return float(max(np.median([*slow.values()]), np.median([slow[one] for one in best])))


def _choose_amounts(roles: Roles, amounts: Amounts, overrides: RoleOverrides, sample: Sample) -> list[str]:
    """Return the amount columns' names, none if rows are counted, and record any alternative in ``roles``."""
    columns = overrides.amounts or [one.name for one in amounts.several()[0] if one.has_topic("held")]
    if overrides.resource is None and len(columns) > 1:
        _drop_resource(roles)  # columns such as CPUs and memory are the resources
    if overrides.amounts:
        return [
            name
            for name in overrides.amounts
            if name != ROWS or any(one.name == ROWS for one in sample.columns)
        ]
    best, other = amounts.one() if roles.resource else amounts.several()
    names = [one.name for one in best]
    others = [one.name for one in other]
    if (
        durations_vary(sample.durations)
        and len(best) == 1
        and best[0].has_topic("held")
        and best[0].has_topic("statistic")
    ):
        roles.close["amount"] = ROWS, names[0]  # measured afterwards, so not what a job asked for
        return []
    if sample.are_periods and amounts.top <= MONEY.points:  # bills, whose columns may overlap
        others = others or (names[:1] if len(names) > 1 else [])
    elif not roles.readings and amounts.top <= MONEY.points and any(one.distinct > 1 for one in best):
        # Events have many numbers that only describe them, and what is booked for a time also has a price.
        beside = len(sample.columns) - len(best) - (roles.agent is not None) - (roles.resource is not None)
        if (
            durations_vary(sample.durations)
            if amounts.top == MONEY.points
            else beside > 2 + len(best) or len(best) > 3
        ):
            roles.close["amount"] = ROWS, ",".join(names)
            return []
        others = others if amounts.top == MONEY.points else [ROWS]
    if others:
        roles.close["amount"] = ",".join(names), ",".join(others)
    return names


def _implicit_amounts(
    table: Table, columns: Sequence[Column], overrides: RoleOverrides, amounts: Amounts
) -> Column:
    """Return 1 per row, or 0 where a switch is off. Amounts that are often negative are a doubt."""
    negative = [one for one, rank in amounts.ranks.items() if rank == NEGATIVE and one.has_topic("quantity")]
    if negative and not overrides.amounts:
        table.doubt(
            f"column {negative[0].name!r} has too many negative values to be the demand. Pass "
            f"--amount COLUMN to use another column, or --amount {ROWS} to count rows"
        )
    for column in () if overrides.amounts else columns:
        if switch := _as_switch(column, columns):
            table.notes.append(f"No amount column was found: the demand is 1 while {column.name!r} is on.")
            return switch
    table.notes.append("No amount column was found: each row counts as 1.")
    name = ROWS if any(column.name == "units" for column in columns) else "units"
    return Column(name, np.zeros(len(table.lines), np.int32), pa.array(["1"]), Kind.NUMBER, np.ones(1))


def _as_switch(column: Column, others: Sequence[Column]) -> Column | None:
    """Return 1 and 0 for "on" and "off" that alternate, if only within a column of ``others``; else None."""
    if column.kind is not Kind.NAME or not 1 < column.distinct <= 4:
        return None
    values = np.array([_SWITCH.get(name.casefold(), np.nan) for name in column.names()])
    if not {0.0, 1.0} <= {*values.tolist()}:
        return None
    groupings = [one.codes for one in others if one.kind is Kind.NAME and one is not column]
    for series in (np.zeros(len(column.codes), int), *groupings):
        order = np.argsort(series, kind="stable")
        if hardly_repeat(column.codes[order], series[order]):
            return replace(column, kind=Kind.NUMBER, values=values)
    return None


def _find_capacity(roles: Roles, table: Table) -> Column | None:
    """Return the capacity column, or None if there is none."""
    free = roles.amounts[0]
    limits = [
        one
        for one in table.columns
        if one.kind is Kind.NUMBER and (one.has_topic("limit") or one.has_topic("total"))
    ]
    for limit in limits if len(roles.amounts) == 1 else ():
        if limit is not free and (limit.rows() >= free.rows()).mean() > 0.9:
            return limit
    return None


def _subtract_from_capacity(roles: Roles, table: Table) -> None:
    """Convert free units to units in use, or add a doubt if the capacity is missing."""
    free = roles.amounts[0]
    if (limit := _find_capacity(roles, table)) is not None:
        _use_difference(roles, limit, free)
    else:
        table.doubt(
            f"{free.name!r} seems to count free units, and no column has the capacity. Add one, named "
            f"'capacity' or 'total', or pass --amount {shell.quote(free.name)} if it is the demand"
        )


def _use_meter_difference(roles: Roles) -> None:
    """If each row has a start and an end meter reading (as in OCPP), use their difference as the amount."""
    first, last = (
        [one for one in roles.amounts if one.has_topic("counter") and one.has_topic(at)]
        for at in ("start", "end")
    )
    if len(roles.amounts) == 2 and first and last and (last[0].rows() > first[0].rows()).mean() > 0.5:
        _use_difference(roles, last[0], first[0])
        roles.how = "sum"
        roles.close.pop("amount", None)


def _use_difference(roles: Roles, larger: Column, smaller: Column) -> None:
    roles.amounts = [numeric_column(f"{larger.name} - {smaller.name}", larger.rows() - smaller.rows())]
    for column in (larger, smaller):
        roles.unused.pop(column.name, None)


def _unused_reason(column: Column) -> str:
    """Return the reason to show for not using a column that was never scored as a possible amount."""
    if column.kind in (Kind.CLOCK, Kind.LENGTH):
        return DURATION.why
    if column.kind is Kind.NUMBER and by_heading(column) == DURATION and not rises(column.rows()):
        return DURATION.why  # columns are not ranked if the user names the amounts
    if column.distinct == 1:
        return "the same everywhere"
    if column.kind is Kind.TIME:
        return "another time"
    return "different in each row" if column.distinct > 0.9 * len(column.codes) else "less likely"
