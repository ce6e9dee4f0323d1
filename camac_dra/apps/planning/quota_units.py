"""Infer the unit and period of quotas, which may differ from those of the demand. Axes: R resources."""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from camac_dra.apps.planning.demand.inference.units import POWER
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.apps.planning.quota_headings import Match, match_resource
from camac_dra.tables.cells.headings import has_topic, unit_time
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.tables.inference.steps import format_step
from camac_dra.tables.io.files import Cells
from camac_dra.utils.errors import TraceError

_MONTH = 365 * DAY / 12
_SECONDS = {  # by the spellings of a period
    "s|secs?|seconds?": 1.0,
    "mins?|minutes?": 60.0,
    "h|hrs?|hours?|hourly": HOUR,
    "d|days?|daily": DAY,
    "w|wks?|weeks?|weekly": 7 * DAY,
    "mo|mth|months?|monthly": _MONTH,
    "q|qtr|quarters?|quarterly": 3 * _MONTH,
    "a|y|yrs?|years?|yearly|annum|annual(?:ly)?": 12 * _MONTH,
}
_PER = r"(?:/\s*|(?<![a-z])(?:per|an?)[ _])(?:(?P<count>[1-9]\d*)[ _]?)?"  # before "day" or "15 minutes"
_ADJECTIVE = r"(?<![a-z])(?=[a-z]+(?:ly|ual))"  # before "daily" or "annual"
_PERIOD = re.compile(rf"(?i)(?:{_PER}|{_ADJECTIVE})(?P<word>{'|'.join(_SECONDS)})(?![a-z])")
_OTHER_PERIOD = re.compile(r"(?i)(?<![a-z])per[ _](?P<word>[a-z]+)")
_POWER = re.compile(r"(?i)(?<![a-z])(power|kva)(?![a-z])")


@dataclass(frozen=True)
class QuotaUnit:
    """The result of `infer_quota_unit`: the demand converted to the quotas' unit, and the factors used."""

    demand: Demand
    scales: np.ndarray  # (R,) factor from the original demand per step to the unit of the quotas
    headings: list[str]  # of the quotas, without the period that was converted
    notes: list[str]


def infer_quota_unit(source: str, demand: Demand, headings: Sequence[str]) -> QuotaUnit:
    """Infer the unit of the quotas from their headings.

    A quota for a consumable resource is an amount per period, such as "kWh per day". If the heading names no
    period, the period is one step of the demand table. The heading may instead name a rate, such as kW when
    the demand is in kWh. If the table lists energy sessions or jobs, the quotas are always rates.

    Raises:
        TraceError: a period is unknown, or cannot be converted because the step length is.
    """
    step = _MONTH if demand.first_month is not None else demand.step_seconds
    if any(unit.is_consumed for unit in demand.units):
        _check_known_periods(source, headings)
    plain_headings = list(headings)
    names = []
    scales = []
    notes = []
    for resource, unit in zip(demand.resources, demand.units, strict=True):
        name = unit.name if demand.jobs is not None and unit_time(resource) else resource
        own_period = _PERIOD.search(resource) if unit.period else None
        quantity = _strip_period(own_period) if own_period else resource
        period = unit.period or step
        scale = 1.0
        if unit.level and period and (demand.sessions or _headings_name_rate(headings, demand)):
            name = unit.level if len(demand.resources) == 1 else resource
            scale = unit.level_seconds / period
        elif unit.is_consumed and (named := _find_period(headings, quantity)) is not None:
            index, period_match = named
            if period is None:
                raise TraceError(
                    f"{source}: cannot convert {headings[index]!r} to a quota per time step, because the "
                    "demand table's step length is unknown. Set the step length with --step"
                )
            plain_headings[index] = _strip_period(period_match)
            name = quantity
            scale = _period_seconds(period_match) / period
            notes.append(f"The unit of the quotas is taken from the heading {headings[index]!r}.")
        elif unit.adds_up and step and demand.irregular:
            raise TraceError(
                f"{source}: the quotas of {resource} have no period, and the demand's rows come at any time. "
                f"Name the period in the quotas' heading, as in '{resource} per week'"
            )
        elif unit.adds_up and step and demand.own_step:
            scale = demand.own_step / step
            notes.append(
                f"Quotas of {resource} are assumed to be per {format_step(demand.own_step)}. "
                f"For a different period, use a heading such as '{resource} per week'."
            )
        names.append(name)
        scales.append(scale)
    return QuotaUnit(
        _convert_demand(demand, names, np.array(scales)), np.array(scales), plain_headings, notes
    )


def check_no_period_column(source: str, cells: Cells, demand: Demand) -> None:
    """Reject a column of periods that differ from the demand's. Only consumable resources have a period."""
    if not any(unit.is_consumed for unit in demand.units):
        return
    step = _MONTH if demand.first_month is not None else demand.own_step or demand.step_seconds
    demand_periods = {unit.period or step for unit in demand.units if unit.is_consumed}
    for heading, column in zip(cells.names, cells.columns, strict=True):
        texts = {text.strip() for text in column.to_pylist() if text and len(text.strip()) > 2}
        periods = [_PERIOD.search(text if _PERIOD.search(text) else f"per {text}") for text in texts]
        lengths = (_period_seconds(period) for period in periods if period)
        if all(periods) and any({seconds} != demand_periods for seconds in lengths):
            raise TraceError(
                f"{source}: the column {heading!r} gives a time period for each quota, but "
                "periods in a separate column are not supported. Move the period to the heading of the "
                f"quota column, such as '{demand.resources[0]} per week'"
            )


def _check_known_periods(source: str, headings: Sequence[str]) -> None:
    """Reject a heading with an unknown period, such as "hours per term". "Hours per team" is accepted."""
    for heading in headings:
        period_match = _OTHER_PERIOD.search(heading)
        if (
            period_match
            and not _PERIOD.search(heading)
            and not has_topic(period_match["word"], "who")
            and not has_topic(heading, "money")
        ):
            raise TraceError(
                f"{source}: the heading {heading!r} has an unknown period. Use per hour, day, week, month, "
                "quarter or year, or omit the period"
            )


def _period_seconds(period: re.Match[str]) -> float:
    """Return the length in seconds of a period, such as "per day", given its regex match in a heading."""
    unit = next(seconds for word, seconds in _SECONDS.items() if re.fullmatch(word, period["word"].lower()))
    return unit * int(period["count"] or 1)


def _convert_demand(demand: Demand, names: list[str], scales: np.ndarray) -> Demand:
    """Return the demand with its resources renamed to ``names`` and its amounts scaled by ``scales`` (R,)."""
    renamed = dict(zip(demand.resources, names, strict=True))
    return replace(
        demand,
        resources=names,
        amounts=demand.amounts if (scales == 1.0).all() else scales * demand.amounts,
        quotas={
            team: {renamed.get(resource, resource): team_quotas[resource] for resource in team_quotas}
            for team, team_quotas in demand.quotas.items()
        },
    )


def _headings_name_rate(headings: Sequence[str], demand: Demand) -> bool:
    """Whether the headings name a rate (kW), not an amount (kWh). Always false with several resources."""
    as_level, as_amount = (
        max(match_resource(heading, name, demand.step_seconds) for heading in headings)
        for name in (demand.units[0].level, demand.resources[0])
    )
    power = demand.units[0].level == POWER and any(map(_POWER.search, headings))
    return len(demand.resources) == 1 and (power or as_level >= Match.SIMILAR) and as_amount < Match.SIMILAR


def _find_period(headings: Sequence[str], resource: str) -> tuple[int, re.Match[str]] | None:
    """Return the index and period of the heading that states a quota per period, such as "kWh per day"."""
    periods = {index: period for index, heading in enumerate(headings) if (period := _PERIOD.search(heading))}
    matches = [
        match_resource(_strip_period(periods[index]) if index in periods else heading, resource, None)
        for index, heading in enumerate(headings)
    ]
    best = max(Match.UNKNOWN, *matches)
    if best < Match.SIMILAR:  # the column of teams fits as well as any, but has no period
        best = max([Match.UNKNOWN, *(matches[index] for index in periods)])
    return next(((index, period) for index, period in periods.items() if matches[index] is best), None)


def _strip_period(period: re.Match[str]) -> str:
    """Return a heading without its time period, such as "per day"."""
    return (period.string[: period.start()] + period.string[period.end() :]).strip(" _()") or "quota"
