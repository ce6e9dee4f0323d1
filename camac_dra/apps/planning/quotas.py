"""Read each team's current quota from a file or from a column of the demand table. Axes: R resources."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np

from camac_dra.apps.planning.demand.series import Demand
from camac_dra.apps.planning.quota_file import covered_resources, read_rows
from camac_dra.apps.planning.quota_headings import Match, match_resource
from camac_dra.apps.planning.quota_sheet import arrange_by_team
from camac_dra.apps.planning.quota_totals import QuotaRow, drop_totals
from camac_dra.apps.planning.quota_units import check_no_period_column, infer_quota_unit
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.io.files import Cells, read_cells
from camac_dra.utils.errors import TraceError

_MAX_LISTED_TEAMS = 5  # teams in a line
_MAX_REMARKS = 8
_FORMAT_HINT = (
    "Each team needs a numeric quota, such as 'research,20'. Words such as 'unlimited' are not allowed"
)


@dataclass(frozen=True)
class Quotas:
    """The quotas, with notes on how they were interpreted."""

    units: Mapping[str, np.ndarray] = field(default_factory=dict)  # (R,) by team, in amounts per step
    notes: Sequence[str] = ()  # lines for the screen


def read_quotas(source: str, demand: Demand, teams: list[str]) -> Quotas:
    """Read each team's quota from a file or from a column of the demand table.

    ``source`` is the path of the file. If no such file exists, ``source`` is taken as the column's name.
    Total rows are ignored, and so are quotas for resources that are not in the demand table. Several rows for
    the same team are never added together.

    Raises:
        TraceError: the quotas cannot be read, are ambiguous, or do not fit the demand.
    """
    cells = _read_quota_cells(Path(source)) if Path(source).exists() else None
    headings = [source] if cells is None else cells.names
    unit = infer_quota_unit(source, demand, headings)
    if cells is None:
        quotas = _from_column(unit.headings[0], unit.demand, teams)
    else:
        check_no_period_column(source, cells, demand)
        quotas = _from_file(Path(source), replace(cells, names=unit.headings), unit.demand, teams)
    units = {team: quota / unit.scales for team, quota in quotas.units.items()}
    return Quotas(units, [*quotas.notes, *unit.notes])


def resources_with_quotas(path: Path, demand: Demand, teams: Sequence[str]) -> np.ndarray:
    """Return a mask (R,) of the resources that a quotas file covers; none if the file is unusable."""
    try:
        cells = read_cells(path)
        unit = infer_quota_unit(str(path), demand, cells.names)
        sheet = arrange_by_team(path, replace(cells, names=unit.headings), teams)
    except TraceError:  # `read_quotas` explains it
        return np.zeros(len(demand.resources), bool)
    return np.array(covered_resources(sheet, unit.demand))


def _read_quota_cells(path: Path) -> Cells:
    try:
        return read_cells(path)
    except TraceError as error:
        raise TraceError(f"{error}. {_FORMAT_HINT}") from None


def _from_file(path: Path, cells: Cells, demand: Demand, teams: list[str]) -> Quotas:
    remarks = list[str]()
    try:
        sheet = arrange_by_team(path, cells, teams)
        rows, headings = read_rows(sheet, demand, teams, remarks)
        rows, totals = drop_totals(str(path), rows, set(teams))
    except TraceError as error:
        if not cells.notes:
            raise
        raise TraceError(f"{error} ({' '.join(cells.notes)})") from None  # a dropped line may be the cause
    origins = [f"{path.name}, {sheet.axis} {heading}" for heading in headings]
    dropped = [f"{path.name}: {note}" for note in cells.notes]
    return _with_notes(rows, origins, [*dropped, *sheet.notes, *totals, *remarks], demand, teams)


def _from_column(heading: str, demand: Demand, teams: list[str]) -> Quotas:
    if missing := [name for name in teams if name not in demand.quotas]:
        raise TraceError(f"--quotas: the column has no quota for team {missing[0]!r}")
    if all(
        match_resource(heading, resource_name, demand.step_seconds) is Match.OTHER
        for resource_name in demand.resources
    ):
        raise TraceError(
            f"--quotas: the column {heading!r} does not appear to hold quotas for {abridge(demand.resources)}"
        )
    rows = [
        QuotaRow(team, np.array([quota.get(resource, np.nan) for resource in demand.resources]))
        for team, quota in demand.quotas.items()
    ]
    rows, totals = drop_totals("--quotas", rows, set(teams))
    return _with_notes(rows, [f"column {heading}"] * len(demand.resources), totals, demand, teams)


def _with_notes(
    rows: Sequence[QuotaRow], origins: Sequence[str], remarks: Sequence[str], demand: Demand, teams: list[str]
) -> Quotas:
    """Return the quotas with notes for the user: a summary line per resource, then the ``remarks``."""
    units = {row.name: np.nan_to_num(row.units) for row in rows}
    active = set(teams)
    lines = []
    gaps = []
    for index, (resource, origin) in enumerate(zip(demand.resources, origins, strict=True)):
        label = "" if index else "quotas"
        subject = f" for {resource}" * (len(origins) > 1 and not origin.endswith(f" {resource}"))
        summary = _format_quotas({name: quota[index] for name, quota in units.items()})
        lines.append(f"{label:10}{origin}{subject}: {summary}")
        if missing := [row.name for row in rows if row.name in active and np.isnan(row.units[index])]:
            gaps.append(f"The {resource} quota is missing for {abridge(missing)}, so 0 is assumed.")
    remarks = list(dict.fromkeys([*remarks, *gaps]))
    if len(remarks) > _MAX_REMARKS + 1:
        remarks[_MAX_REMARKS:] = [f"{len(remarks) - _MAX_REMARKS:,} more notes on the quotas are not shown."]
    if idle := [name for name, quota in units.items() if name not in active and quota.any()]:
        remarks.append(f"These teams have a quota but no demand: {abridge(idle)}.")
    return Quotas(units, [*lines, *remarks])


def _format_quotas(units: Mapping[str, float]) -> str:
    """Return text that lists the teams with the largest quotas, followed by the total of all quotas."""
    largest = sorted(units, key=lambda name: -units[name])
    listed = abridge((f"{name} {units[name]:,.10g}" for name in largest), most=_MAX_LISTED_TEAMS)
    return f"{listed}; {sum(units.values()):,.10g} in total"
