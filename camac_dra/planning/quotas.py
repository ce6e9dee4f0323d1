"""Each team's current quota, from a file or from a column of the demand table. R resources."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np

from camac_dra.planning.quota_file import read_rows
from camac_dra.planning.quota_headings import Match, match_resource
from camac_dra.planning.quota_sheet import arrange
from camac_dra.planning.quota_totals import QuotaRow, without_totals
from camac_dra.tables import Demand
from camac_dra.tables.files import Cells, read_cells
from camac_dra.tables.headings import unit_time
from camac_dra.tables.texts import few
from camac_dra.utils.errors import TraceError

_LISTED = 5  # teams in a line
_MAX_REMARKS = 8
_EXPECTED = "Quotas need a number for each team, as in research,20, and no words such as 'unlimited'"


@dataclass(frozen=True)
class Quotas:
    """The quotas, and how they were read."""

    units: Mapping[str, np.ndarray] = field(default_factory=dict)  # (R,) by team, in amounts per step
    notes: Sequence[str] = ()  # lines for the screen


def read_quotas(source: str, demand: Demand, teams: list[str]) -> Quotas:
    """Return the quotas in a file, or else in the demand's column of that name.

    Totals and other resources are left out, and rows are never added up.

    Raises:
        TraceError: they cannot be read, are ambiguous, or do not fit the demand.
    """
    cells = _cells_of(Path(source)) if Path(source).exists() else None
    headings = [source] if cells is None else cells.names
    names, scales = _quota_units(demand, headings)
    renamed = dict(zip(demand.resources, names, strict=True))
    as_quotas = replace(
        demand,
        resources=names,
        amounts=demand.amounts if (scales == 1.0).all() else scales * demand.amounts,
        step_seconds=demand.step_seconds and demand.step_seconds / demand.merged,
        quotas={
            team: {renamed.get(one, one): has[one] for one in has} for team, has in demand.quotas.items()
        },
    )
    if cells is None:
        quotas = _from_column(source, as_quotas, teams)
    else:
        quotas = _from_file(Path(source), cells, as_quotas, teams)
    return replace(quotas, units={team: units / scales for team, units in quotas.units.items()})


def _quota_units(demand: Demand, headings: Sequence[str]) -> tuple[list[str], np.ndarray]:
    """Return the name of each resource among the quotas, and its quota per amount of the demand (R,).

    Quotas are per step of the table itself, or a level such as kW for kWh. Those of sessions and jobs are
    always a level, since the length of their steps is a choice.
    """
    names = []
    scales = []
    for resource, unit in zip(demand.resources, demand.units, strict=True):
        if (
            unit.level
            and demand.step_seconds
            and (demand.sessions or _name_level(headings, resource, demand))
        ):
            names.append(unit.level if len(demand.resources) == 1 else resource)
            scales.append(unit.level_seconds / demand.step_seconds)
        else:
            names.append(unit.name if demand.jobs is not None and unit_time(resource) else resource)
            scales.append(1.0 / demand.merged if unit.adds_up else 1.0)
    return names, np.array(scales)


def _name_level(headings: Sequence[str], resource: str, demand: Demand) -> bool:
    """Whether the headings name the level of the only resource, and not the resource itself."""
    as_level, as_amount = (
        max(match_resource(heading, name, demand.step_seconds) for heading in headings)
        for name in (demand.units[0].level, resource)
    )
    return len(demand.resources) == 1 and as_level >= Match.SIMILAR > as_amount


def _cells_of(path: Path) -> Cells:
    try:
        return read_cells(path)
    except TraceError as error:
        raise TraceError(f"{error}. {_EXPECTED}") from None


def _from_file(path: Path, cells: Cells, demand: Demand, teams: list[str]) -> Quotas:
    remarks = list[str]()
    try:
        sheet = arrange(path, cells, teams)
        rows, headings = read_rows(sheet, demand, teams, remarks)
        rows, totals = without_totals(str(path), rows, set(teams))
    except TraceError as error:
        if not cells.notes:
            raise
        raise TraceError(f"{error} ({' '.join(cells.notes)})") from None  # a dropped line may be the cause
    origins = [f"{path.name}, {sheet.axis} {heading}" for heading in headings]
    dropped = [f"{path.name}: {note}" for note in cells.notes]
    return _described(rows, origins, [*dropped, *totals, *remarks], demand, teams)


def _from_column(heading: str, demand: Demand, teams: list[str]) -> Quotas:
    if missing := [name for name in teams if name not in demand.quotas]:
        raise TraceError(f"--quotas: must have units of each team that asks, got none for {missing[0]!r}")
    if all(match_resource(heading, one, demand.step_seconds) is Match.OTHER for one in demand.resources):
        raise TraceError(
            f"--quotas: must be a column with quotas of {few(demand.resources)}, got {heading!r}"
        )
    rows = [
        QuotaRow(team, np.array([has.get(resource, np.nan) for resource in demand.resources]))
        for team, has in demand.quotas.items()
    ]
    rows, totals = without_totals("--quotas", rows, set(teams))
    return _described(rows, [f"column {heading}"] * len(demand.resources), totals, demand, teams)


def _described(
    rows: Sequence[QuotaRow], origins: Sequence[str], remarks: Sequence[str], demand: Demand, teams: list[str]
) -> Quotas:
    """Return quotas with a line for each resource, and the remarks below."""
    units = {row.name: np.nan_to_num(row.units) for row in rows}
    active = set(teams)
    lines = []
    gaps = []
    for number, (resource, origin) in enumerate(zip(demand.resources, origins, strict=True)):
        label = "" if number else "quotas"
        subject = f" for {resource}" * (len(origins) > 1 and not origin.endswith(f" {resource}"))
        lines.append(
            f"{label:10}{origin}{subject}: {_listed({name: has[number] for name, has in units.items()})}"
        )
        if missing := [row.name for row in rows if row.name in active and np.isnan(row.units[number])]:
            gaps.append(f"No quota of {resource} is given for {few(missing)}: 0 is assumed.")
    remarks = list(dict.fromkeys([*remarks, *gaps]))
    if len(remarks) > _MAX_REMARKS + 1:
        remarks[_MAX_REMARKS:] = [
            f"{len(remarks) - _MAX_REMARKS:,} more remarks on the quotas are not shown."
        ]
    if idle := [name for name, has in units.items() if name not in active and has.any()]:
        remarks.append(f"These have units and ask for nothing: {few(idle)}.")
    return Quotas(units, [*lines, *remarks])


def _listed(units: Mapping[str, float]) -> str:
    """Return the largest quotas, and the sum of all."""
    largest = sorted(units, key=lambda name: -units[name])
    listed = few((f"{name} {units[name]:,.10g}" for name in largest), most=_LISTED)
    return f"{listed}; {sum(units.values()):,.10g} in all"
