"""Read a quotas file in wide or long format. Axes: J rows, R resources."""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from camac_dra.apps.planning.demand.series import Demand
from camac_dra.apps.planning.quota_headings import Match, match_resource
from camac_dra.apps.planning.quota_sheet import Fields, QuotaSheet, has_numbers
from camac_dra.apps.planning.quota_totals import QuotaRow, is_named_total
from camac_dra.tables.cells.headings import has_topic, is_calendar
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.columns import Kind
from camac_dra.tables.slurm import is_sacct
from camac_dra.utils.errors import TraceError, did_you_mean

_SEVERAL_RESOURCES_HINT = (
    " If {resource!r} is a kind of work rather than a resource, select its column with --kind. To plan a "
    "single column, use --amount COLUMN."
)
_NEXT_PREFIX = 30.0  # quota-to-demand ratio beyond which the next prefix (Mi or Gi) fits better


@dataclass(frozen=True)
class _Selection:
    """The cells that hold the quotas of one resource."""

    heading: str
    cells: list[str]  # (J,)
    rows: Sequence[int]


def read_rows(
    sheet: QuotaSheet, demand: Demand, teams: Sequence[str], remarks: list[str]
) -> tuple[list[QuotaRow], list[str]]:
    """Return the rows of a quotas file, including total rows, and the quota heading for each resource.

    Notes for the user are appended to ``remarks``.

    Raises:
        TraceError: the quota of a team or resource is missing or is given more than once, or a cell is not a
            valid amount.
    """
    selections = _select_quota_cells(sheet, demand, remarks)
    labels = _labels(sheet, [selection.heading for selection in selections])
    active = set(teams)
    rows = dict[tuple[str, int], QuotaRow]()  # by name and repetition, since subtotals may share a name
    for resource_index, selection in enumerate(selections):
        values = _parse_quotas(sheet, selection, demand, resource_index, remarks)
        seen = Counter[str]()
        for row, value in _deduplicate(sheet, selection, values, labels, active, remarks):
            name = sheet.names[row]
            key = name, seen[name]
            seen[name] += 1
            if key not in rows:
                place = "" if name in active or not is_named_total(name) else sheet.place_of(row)
                rows[key] = QuotaRow(name, np.full(len(selections), np.nan), place, labels[row])
            rows[key].units[resource_index] = value
    _check_teams(sheet, teams, [name for name, _ in rows])
    return list(rows.values()), [selection.heading for selection in selections]


def covered_resources(sheet: QuotaSheet, demand: Demand) -> list[bool]:
    """Return whether the file has quotas for each resource (R,). Under Slurm, unnamed quotas are for CPUs."""
    names = [*(heading for heading, _ in sheet.fields), *(_resource_cells(sheet, demand) or ())]
    named = [bool(_best_matches(names, resource, demand)) for resource in demand.resources]
    if any(named) or not is_sacct(demand.resources):
        return named
    return [match_resource("cpu", resource, None) >= Match.SIMILAR for resource in demand.resources]


def _check_teams(sheet: QuotaSheet, teams: Sequence[str], names: Sequence[str]) -> None:
    listed_teams = set(names)
    if missing := [team for team in teams if team not in listed_teams]:
        hint = did_you_mean(missing[0], sorted(listed_teams - {*teams}))
        raise TraceError(
            f"{sheet.path}: has no row for team {missing[0]!r}.{hint} Every team in the demand table needs a "
            "quota, even if it is 0."
        )


def _select_quota_cells(sheet: QuotaSheet, demand: Demand, remarks: list[str]) -> list[_Selection]:
    """Find each resource's quota cells by heading or row label, or else in the only numeric column."""
    every_row = range(len(sheet.names))
    numeric = [field for field in sheet.fields if has_numbers(field[1]) and not is_calendar(field[0])]
    numeric = numeric or [field for field in sheet.fields if has_numbers(field[1])]
    named = [_columns_named_after(sheet, resource, demand) for resource in demand.resources]
    if all(named):
        _check_unambiguous(sheet, named[0][0][0], numeric, demand)
        return [_Selection(*fields[0], every_row) for fields in named]
    if (kinds := _resource_cells(sheet, demand)) is not None:
        amounts = _quota_column(sheet, [field for field in numeric if field[1] is not kinds], demand)
        return _select_rows(sheet, kinds, amounts, demand, remarks)
    resource = demand.resources[named.index([])]
    match = match_resource(numeric[0][0], resource, demand.step_seconds) if numeric else Match.OTHER
    if len(numeric) > 1 or len(demand.resources) > 1 or match is Match.OTHER:
        hint = _SEVERAL_RESOURCES_HINT.format(resource=resource) * (len(named) > 1)
        raise TraceError(
            f"{sheet.path}: needs a {sheet.axis} {resource!r} with each team's quota. "
            f"{_describe_numeric(sheet, numeric)}{hint}"
        )
    if match is Match.UNKNOWN:
        remarks.append(f"{numeric[0][0]!r} is assumed to be the quota for {resource}.")
    return [_Selection(*numeric[0], every_row)]


def _describe_numeric(sheet: QuotaSheet, numeric: Fields) -> str:
    """Return a sentence for an error message that lists the file's numeric columns."""
    if not numeric:
        return "The file contains no numbers."
    return f"Found these numeric {sheet.axis}s: {', '.join(heading for heading, _ in numeric)}."


def _check_unambiguous(sheet: QuotaSheet, heading: str, numeric: Fields, demand: Demand) -> None:
    """With one resource, reject a file with both "quota" and, say, "gpus", which may be quota or usage."""
    alternatives = [
        name for name, _ in numeric if re.fullmatch(r"(?i)(quota|limit)s?", name) and name != heading
    ]
    if alternatives and len(demand.resources) == 1:
        raise TraceError(
            f"{sheet.path}: it is unclear which {sheet.axis} to read: both {heading!r} and "
            f"{alternatives[0]!r} could be the quota. Remove one of the two from the file"
        )


def _best_matches(names: Sequence[str], resource: str, demand: Demand) -> set[str]:
    """Return the names that best match a resource; the set is empty if none is similar enough."""
    matches = {name: match_resource(name, resource, demand.step_seconds) for name in set(names) if name}
    best = max([Match.SIMILAR, *matches.values()])
    others = set(demand.resources) - {resource}
    return {name for name, match in matches.items() if match is best} - others


def _columns_named_after(sheet: QuotaSheet, resource: str, demand: Demand) -> Fields:
    """Return a list with the one column whose heading names ``resource``, or an empty list if none does."""
    best = _best_matches([heading for heading, _ in sheet.fields], resource, demand)
    fields = [field for field in sheet.fields if field[0] in best]
    if len(fields) > 1:  # of "GPU" with models and "GPUs" with counts, only one has numbers
        fields = [field for field in fields if has_numbers(field[1])]
    if len(fields) > 1:
        headings = ", ".join(heading for heading, _ in fields)
        raise TraceError(
            f"{sheet.path}: has several {sheet.axis}s for {resource!r}: {headings}. Keep only one"
        )
    return fields


def _resource_cells(sheet: QuotaSheet, demand: Demand) -> list[str] | None:
    """Return the column (J,) that states each row's resource, or None if there is no such column."""
    for _, cells in sheet.fields:
        if any(_best_matches(cells, resource, demand) for resource in demand.resources):
            return cells
    for heading, cells in sheet.fields:
        kinds = set(cells) - {""}
        named = (
            has_topic(heading, "what")
            or has_topic(heading, "unit")
            or all(has_topic(kind, "held") for kind in kinds)
        )
        matches = {match_resource(kind, demand.resources[0], demand.step_seconds) for kind in kinds}
        if named and Match.OTHER in matches and not has_numbers(cells):
            return cells
    return None


def _quota_column(sheet: QuotaSheet, numeric: Fields, demand: Demand) -> tuple[str, list[str]]:
    """Return the heading and cells of the quota column in a file with one row per team and resource."""
    matches = [match_resource(heading, demand.resources[0], demand.step_seconds) for heading, _ in numeric]
    best = max([Match.UNKNOWN, *matches])
    fields = [field for field, match in zip(numeric, matches, strict=True) if match is best]
    if len(fields) != 1:
        raise TraceError(
            f"{sheet.path}: needs exactly one {sheet.axis} of quotas, with a heading such as 'quota'. "
            f"{_describe_numeric(sheet, numeric)}"
        )
    return fields[0]


def _select_rows(
    sheet: QuotaSheet, kinds: list[str], amounts: tuple[str, list[str]], demand: Demand, remarks: list[str]
) -> list[_Selection]:
    """Select each resource's rows, given the file's column of resource names ``kinds`` (J,)."""
    selections = []
    unused = dict.fromkeys(filter(None, kinds))
    for resource in demand.resources:
        names = _best_matches(kinds, resource, demand)
        if not names:
            listed = abridge(dict.fromkeys(filter(None, kinds)))
            raise TraceError(f"{sheet.path}: has no rows for {resource!r}, only for {listed}")
        selections.append(_Selection(*amounts, [row for row, kind in enumerate(kinds) if kind in names]))
        unused = {kind: None for kind in unused if kind not in names}
    if unused:
        remarks.append(
            f"Quotas for {abridge(unused)} are ignored, because the demand table has no such resource."
        )
    if blank := [row for row, kind in enumerate(kinds) if not kind and amounts[1][row]]:
        remarks.append(f"Rows without a resource, such as {sheet.place_of(blank[0])}, are ignored.")
    return selections


def _parse_quotas(
    sheet: QuotaSheet, selection: _Selection, demand: Demand, resource_index: int, remarks: list[str]
) -> np.ndarray:
    """Parse a resource's quotas from the selected rows, rejecting units that do not suit the demand."""
    resource = demand.resources[resource_index]
    texts = [selection.cells[row] for row in selection.rows]
    scaled = ""
    for n, text in enumerate(texts):
        unit = re.sub(r"[eE][+-]?\d+|[\d.,'’()+−-]", "", text).strip()
        if not unit or not has_numbers([text]):
            continue
        match = match_resource(unit, resource, demand.step_seconds)
        if match is Match.OTHER:
            raise sheet.error(selection.rows[n], f"must have a quota in {resource}, got {text!r}")
        if match >= Match.SIMILAR:
            texts[n] = text.replace(unit, "").strip()
        else:
            scaled = text
    values = sheet.numbers(selection.heading, texts, selection.rows)
    if scaled:
        peak = demand.amounts[:, :, resource_index].sum(axis=1).max()
        if peak and not peak / _NEXT_PREFIX <= np.nansum(values) <= peak * _NEXT_PREFIX:
            raise TraceError(
                f"{sheet.path}: the quota {scaled!r} may be in the wrong unit. The total quota is far "
                f"above or below the peak demand for {resource} ({peak:g}). Convert the quotas to the "
                "demand table's unit, and write them without a unit suffix"
            )
        remarks.append(f"{scaled!r} is read as {values[texts.index(scaled)]:g} {resource}.")
    return values


def _labels(sheet: QuotaSheet, used: Sequence[str]) -> list[tuple[str, ...]]:
    """Return each row's cells (J,) in lower case, without team names, dates and the ``used`` columns."""
    columns = [
        cells
        for heading, cells in sheet.fields
        if heading not in used
        and not is_calendar(heading)
        and sheet.parse(heading, cells).kind is not Kind.TIME
    ]
    return [
        tuple(
            cells[row].casefold() for cells in columns if cells[row].casefold() not in ("", name.casefold())
        )
        for row, name in enumerate(sheet.names)
    ]


def _deduplicate(
    sheet: QuotaSheet,
    selection: _Selection,
    values: np.ndarray,
    labels: Sequence[tuple[str, ...]],
    teams: set[str],
    remarks: list[str],
) -> list[tuple[int, float]]:
    """Return (row index, quota) pairs, skipping rows that have no quota or duplicate an earlier row."""
    quotas = list[tuple[int, float]]()
    first = dict[str, tuple[int, float]]()
    for row, value in zip(selection.rows, values, strict=True):
        name = sheet.names[row]
        if np.isnan(value):
            if name in teams:
                raise sheet.error(row, "has no quota. Enter 0 or more")
            if name:
                remarks.append(f"{name!r} is ignored, because it has no number in {selection.heading!r}.")
        elif name not in first or (name not in teams and is_named_total(name)):
            first[name] = row, value
            quotas.append((row, value))
        elif (value, labels[row]) == (first[name][1], labels[first[name][0]]):
            remarks.append(f"{name!r} has the same quota in several rows. The quota is counted once.")
        else:
            first_row, first_value = first[name]
            raise sheet.error(
                row,
                f"is listed twice, with {first_value:g} in {sheet.place_of(first_row)} and {value:g} here. "
                "List each team once, with its total current quota",
            )
    return quotas
