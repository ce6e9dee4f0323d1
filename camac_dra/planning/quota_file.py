"""Read a quotas file in wide or long format. Axes: J rows, R resources."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from camac_dra.planning.quota_headings import Match, match_resource
from camac_dra.planning.quota_sheet import Fields, QuotaSheet, has_numbers
from camac_dra.planning.quota_totals import QuotaRow, is_named_total
from camac_dra.tables import Demand, Kind
from camac_dra.tables.cells.headings import has_topic, is_calendar
from camac_dra.tables.cells.texts import abridge
from camac_dra.utils.errors import TraceError, did_you_mean

_OTHER_RESOURCES = (
    ". If {resource!r} is a kind of work, name its column with --kind; --amount COLUMN plans only that column"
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
    """Return the file's rows, including totals, and each resource's heading; append to ``remarks``.

    Raises:
        TraceError: a team or a resource has no quota or several, or a cell is not a valid amount.
    """
    selections = _select(sheet, demand, remarks)
    labels = _labels(sheet, [selection.heading for selection in selections])
    active = set(teams)
    rows = dict[tuple[str, int], QuotaRow]()  # by name and repetition, since subtotals may share a name
    for number, selection in enumerate(selections):
        values = _values(sheet, selection, demand, number, remarks)
        seen = Counter[str]()
        for row, value in _without_repeats(sheet, selection, values, labels, active, remarks):
            name = sheet.names[row]
            key = name, seen[name]
            seen[name] += 1
            if key not in rows:
                place = "" if name in active or not is_named_total(name) else sheet.place_of(row)
                rows[key] = QuotaRow(name, np.full(len(selections), np.nan), place, labels[row])
            rows[key].units[number] = value
    _check_teams(sheet, teams, [name for name, _ in rows])
    return list(rows.values()), [selection.heading for selection in selections]


def _check_teams(sheet: QuotaSheet, teams: Sequence[str], names: Sequence[str]) -> None:
    known = set(names)
    if missing := [team for team in teams if team not in known]:
        raise TraceError(
            f"{sheet.path}: must have a row for each team that asks, with 0 if it has no units, got none for "
            f"{missing[0]!r}.{did_you_mean(missing[0], sorted(known - {*teams}))}"
        )


def _select(sheet: QuotaSheet, demand: Demand, remarks: list[str]) -> list[_Selection]:
    """Find each resource's cells: by column heading, by row label, or as the only numeric column."""
    every_row = range(len(sheet.names))
    numeric = [field for field in sheet.fields if has_numbers(field[1]) and not is_calendar(field[0])]
    numeric = numeric or [field for field in sheet.fields if has_numbers(field[1])]
    named = [_named(sheet, resource, demand) for resource in demand.resources]
    if all(named):
        _check_no_rival(sheet, named[0][0][0], numeric, demand)
        return [_Selection(*fields[0], every_row) for fields in named]
    if (kinds := _resource_cells(sheet, demand)) is not None:
        amounts = _amounts(sheet, [field for field in numeric if field[1] is not kinds], demand)
        return _select_rows(sheet, kinds, amounts, demand, remarks)
    resource = demand.resources[named.index([])]
    match = match_resource(numeric[0][0], resource, demand.step_seconds) if numeric else Match.OTHER
    if len(numeric) > 1 or len(demand.resources) > 1 or match is Match.OTHER:
        got = ", ".join(heading for heading, _ in numeric) or "no numbers"
        hint = _OTHER_RESOURCES.format(resource=resource) * (len(named) > 1)
        rule = f"must have a {sheet.axis} {resource!r} with the units of each team"
        raise TraceError(f"{sheet.path}: {rule}, got {got}{hint}")
    if match is Match.UNKNOWN:
        remarks.append(f"{numeric[0][0]!r} is assumed to count {resource}.")
    return [_Selection(*numeric[0], every_row)]


def _check_no_rival(sheet: QuotaSheet, heading: str, numeric: Fields, demand: Demand) -> None:
    """Reject a "quota" column next to one named after the only resource, which may hold its usage."""
    rivals = [name for name, _ in numeric if re.fullmatch(r"(?i)(quota|limit)s?", name) and name != heading]
    if rivals and len(demand.resources) == 1:
        raise TraceError(
            f"{sheet.path}: must have only one {sheet.axis} that may be the quota, got {heading!r} and "
            f"{rivals[0]!r}: remove the other"
        )


def _best_names(names: Sequence[str], resource: str, demand: Demand) -> set[str]:
    """Return the names that fit a resource best, if any fit."""
    matches = {name: match_resource(name, resource, demand.step_seconds) for name in set(names) if name}
    best = max([Match.SIMILAR, *matches.values()])
    others = set(demand.resources) - {resource}
    return {name for name, match in matches.items() if match is best} - others


def _named(sheet: QuotaSheet, resource: str, demand: Demand) -> Fields:
    """Return a list with the column named after a resource, or an empty list."""
    best = _best_names([heading for heading, _ in sheet.fields], resource, demand)
    fields = [field for field in sheet.fields if field[0] in best]
    if len(fields) > 1:  # of "GPU" with models and "GPUs" with counts, only one has numbers
        fields = [field for field in fields if has_numbers(field[1])]
    if len(fields) > 1:
        got = ", ".join(heading for heading, _ in fields)
        raise TraceError(f"{sheet.path}: must have only one {sheet.axis} for {resource!r}, got {got}")
    return fields


def _resource_cells(sheet: QuotaSheet, demand: Demand) -> list[str] | None:
    """Return the column (J,) that names a resource in each row, if there is one."""
    for _, cells in sheet.fields:
        if any(_best_names(cells, resource, demand) for resource in demand.resources):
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


def _amounts(sheet: QuotaSheet, numeric: Fields, demand: Demand) -> tuple[str, list[str]]:
    """Return the quota column of a long-format file."""
    matches = [match_resource(heading, demand.resources[0], demand.step_seconds) for heading, _ in numeric]
    best = max([Match.UNKNOWN, *matches])
    fields = [field for field, match in zip(numeric, matches, strict=True) if match is best]
    if len(fields) != 1:
        got = ", ".join(heading for heading, _ in numeric) or "no numbers"
        raise TraceError(f"{sheet.path}: must have one {sheet.axis} of units, such as 'quota', got {got}")
    return fields[0]


def _select_rows(
    sheet: QuotaSheet, kinds: list[str], amounts: tuple[str, list[str]], demand: Demand, remarks: list[str]
) -> list[_Selection]:
    """Group the rows by the resource named in ``kinds`` (J,)."""
    selections = []
    unused = dict.fromkeys(filter(None, kinds))
    for resource in demand.resources:
        names = _best_names(kinds, resource, demand)
        if not names:
            got = abridge(dict.fromkeys(filter(None, kinds)))
            raise TraceError(f"{sheet.path}: must have rows for {resource!r}, got {got}")
        selections.append(_Selection(*amounts, [row for row, kind in enumerate(kinds) if kind in names]))
        unused = {kind: None for kind in unused if kind not in names}
    if unused:
        remarks.append(f"The demand has no {abridge(unused)}: these rows are left out.")
    if blank := [row for row, kind in enumerate(kinds) if not kind and amounts[1][row]]:
        remarks.append(f"Rows without a resource, such as {sheet.place_of(blank[0])}, are left out.")
    return selections


def _values(
    sheet: QuotaSheet, selection: _Selection, demand: Demand, number: int, remarks: list[str]
) -> np.ndarray:
    """Return the quotas of a resource in the selected rows; a unit in a cell must fit the demand."""
    resource = demand.resources[number]
    texts = [selection.cells[row] for row in selection.rows]
    scaled = ""
    for n, text in enumerate(texts):
        unit = re.sub(r"[eE][+-]?\d+|[\d.,'’()+−-]", "", text).strip()
        if not unit or not has_numbers([text]):
            continue
        match = match_resource(unit, resource, demand.step_seconds)
        if match is Match.OTHER:
            raise sheet.error(selection.rows[n], f"must have a number of {resource}, got {text!r}")
        if match >= Match.SIMILAR:
            texts[n] = text.replace(unit, "").strip()
        else:
            scaled = text
    values = sheet.numbers(selection.heading, texts, selection.rows)
    if scaled:
        peak = demand.amounts[:, :, number].sum(axis=1).max()
        if peak and not peak / _NEXT_PREFIX <= np.nansum(values) <= peak * _NEXT_PREFIX:
            raise TraceError(
                f"{sheet.path}: must have plain numbers in the unit of the demand, whose {resource} peaks at "
                f"{peak:g}, got {scaled!r}"
            )
        remarks.append(f"{scaled!r} is read as {values[texts.index(scaled)]:g} {resource}.")
    return values


def _labels(sheet: QuotaSheet, used: Sequence[str]) -> list[tuple[str, ...]]:
    """Return each row's remaining cells (J,) in lower case, excluding dates."""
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


def _without_repeats(
    sheet: QuotaSheet,
    selection: _Selection,
    values: np.ndarray,
    labels: Sequence[tuple[str, ...]],
    teams: set[str],
    remarks: list[str],
) -> list[tuple[int, float]]:
    """Return (row, quota) pairs, skipping empty quotas and exact duplicates."""
    found = list[tuple[int, float]]()
    first = dict[str, tuple[int, float]]()
    for row, value in zip(selection.rows, values, strict=True):
        name = sheet.names[row]
        if np.isnan(value):
            if name in teams:
                raise sheet.error(row, "must have 0 units or more, got none")
            if name:
                remarks.append(f"{name!r} has no number in {selection.heading!r}: it counts for nothing.")
        elif name not in first or (name not in teams and is_named_total(name)):
            first[name] = row, value
            found.append((row, value))
        elif (value, labels[row]) == (first[name][1], labels[first[name][0]]):
            remarks.append(f"{name!r} has the same quota in several rows: it counts once.")
        else:
            got = f"{first[name][1]:g} in {sheet.place_of(first[name][0])} and {value:g} here"
            raise sheet.error(row, f"must have one row with its whole current quota, got {got}")
    return found
