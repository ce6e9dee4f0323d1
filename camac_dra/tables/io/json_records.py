"""Find the records of a table in a parsed JSON document, however deep they are."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from camac_dra.tables.cells.timestamps import is_timestamp_text
from camac_dra.utils.config.validation import warn_once

Record = Mapping[str, Any]
_UNIX_TIME = r"[12]\d{9}(\d{3})?(\.\d+)?"  # in seconds or milliseconds
_DATE = r"^\d{4}-\d\d-\d\d|[+-]\d\d:?\d\d$"  # and the UTC offset, which changes with the date


class _LoneRecord(list[Record]):
    """An object outside any list, such as the current price, which is no part of a series beside it."""


def find_records(node: Any, *, merge: bool) -> Sequence[Record]:
    """Return the longest list of records. An object with a time is a record itself, unless it holds others.

    With ``merge``, a series may be spread over several lists, such as one for each day.
    """
    if isinstance(node, Mapping):
        lists = _lists_in(node, merge=merge)
        found = _joined(lists) if merge else max(lists, key=len, default=[])
        is_record = not found and any(map(_is_timestamp, node.values())) and not node.get("error")
        return _LoneRecord([node]) if is_record else found
    if not (isinstance(node, list) and node):
        return []
    if merge and all(isinstance(part, list) for part in node):
        return find_records([row for part in node for row in part], merge=True)
    rows = [row for row in node if row is not None]
    if not (rows and all(isinstance(row, Mapping) for row in rows)):
        return []
    if len(rows) == 1 and not any(map(_is_timestamp, rows[0].values())):
        return find_records(rows[0], merge=merge) or rows
    return _ungrouped(rows) if merge else rows


def flattened(record: Record, depth: int = 6) -> dict[str, Any]:
    """Add the fields of a record's nested objects, up to ``depth`` levels down, under dotted names."""
    fields = dict(record)
    for outer, nested in record.items():
        if depth and isinstance(nested, Mapping):
            for inner, value in flattened(nested, depth - 1).items():
                fields.setdefault(f"{outer}.{inner}", value)
    return fields


def _lists_in(node: Record, *, merge: bool) -> list[Sequence[Record]]:
    return [find_records(below, merge=merge) for below in node.values() if isinstance(below, list | dict)]


def _joined(lists: Sequence[Sequence[Record]]) -> Sequence[Record]:
    """Return the longest list, together with those that have the same fields at other times."""
    longest = max(lists, key=len, default=[])
    series = [rows for rows in lists if rows and not isinstance(rows, _LoneRecord)]
    alike = [rows for rows in series if _are_alike(rows[0], longest[0])]
    if len(alike) < 2 or not (fields := _time_fields(longest[0])):
        return longest

    def times(rows: Sequence[Record], field: str) -> set[str]:
        return {str(flattened(row).get(field)) for row in rows}

    field = max(fields, key=lambda name: len(times(longest, name)))
    seen = times(longest, field)
    joined = list[Record]()
    for rows in alike:
        new = [row for row in rows if rows is longest or seen.isdisjoint(times([row], field))]
        if new and len(new) >= len(rows) - 1:  # consecutive days may share a midnight
            joined += new
            seen |= times(new, field)
        elif 2 * len(rows) >= len(longest) and rows != longest:
            warn_once(
                "The JSON document has several lists for the same times, and only the longest or first is "
                "read. To read another one, save or request it alone"
            )
    return joined


def _are_alike(first: Record, second: Record) -> bool:
    """Return whether one record has all the fields of the other."""
    return first.keys() <= second.keys() or second.keys() <= first.keys()


def _ungrouped(rows: Sequence[Record]) -> Sequence[Record]:
    """Replace groups, such as homes or days, by their members. Other records are returned unchanged."""
    members = [_joined(_lists_in(row, merge=True)) for row in rows]
    largest = max(members, key=len)
    if len(largest) < 2:
        return rows
    is_series = bool(_time_fields(largest[0]))
    has_times = is_series or "hour" in map(str.lower, largest[0])
    if any(map(_has_number, rows)) and not (has_times and _are_groups(rows)):
        return rows  # the lists are details of priced rows, such as each hour's mix of fuels
    records = list[Record]()
    for row, group in zip(rows, members, strict=True):
        labels = {
            name: value
            for name, value in flattened(row).items()
            if isinstance(value, str) and not (is_series and _is_timestamp(value))
        }
        records += [{**labels, **member} for member in group]
    return records


def _are_groups(rows: Sequence[Record]) -> bool:
    """Return whether rows stand for sites or whole days, and not for different times of day."""
    columns = [{str(flattened(row).get(name)) for row in rows} for name in _time_fields(rows[0])]
    daily = [values for values in columns if len({re.sub(_DATE, "", value) for value in values}) == 1]
    return len(daily) == len(columns) or any(len(values) == len(rows) for values in daily)


def _is_timestamp(value: Any) -> bool:
    return isinstance(value, str) and is_timestamp_text(value)


def _time_fields(record: Record) -> list[str]:
    return [
        name
        for name, value in flattened(record).items()
        if _is_timestamp(value) or (isinstance(value, int | float) and re.fullmatch(_UNIX_TIME, str(value)))
    ]


def _has_number(record: Record) -> bool:
    """Return whether a field holds a number, or a null that may stand for one."""
    cells = (value for value in flattened(record).values() if not isinstance(value, list | dict))
    return any(value is None or re.fullmatch(r"-?\d+([.,]\d+)?", str(value)) for value in cells)
