"""Find the records of a table in a parsed JSON document, however deep they are."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.cells.timestamps import is_timestamp_text
from camac_dra.utils.logger import warn_once

Record = Mapping[str, Any]
_UNIX_TIME = r"[12]\d{9}(\d{3})?(\.\d+)?"  # in seconds or milliseconds
_DATE = r"^\d{4}-\d\d-\d\d|[+-]\d\d:?\d\d$"  # and the UTC offset, which changes with the date


@dataclass(frozen=True)
class SeriesChoice:
    """Decides which series to read from a document that has several."""

    key: str | None = None  # the name of the list that the user selected
    rank: Callable[[str], int] = lambda name: 0  # how strongly the name of a list or field suggests it


class _LoneRecord(list[Record]):
    """An object outside any list, such as the current price, which is no part of a series beside it."""


def find_records(node: Any, choice: SeriesChoice | None = None) -> Sequence[Record]:
    """Return the longest list of records. An object with a time is a record itself, unless it holds others.

    With a ``choice``, look for a time series. It may be spread over several lists, such as one for each day,
    and may consist of pairs, parallel arrays, or an object whose keys are times.
    """
    if choice and (paired := _paired_records(node)):
        return paired
    if isinstance(node, Mapping):
        lists = _lists_in(node, choice)
        found = _joined(lists, choice) if choice else max(lists.values(), key=len, default=[])
        is_record = not found and any(map(_is_timestamp, node.values())) and not node.get("error")
        return _LoneRecord([node]) if is_record else found
    if not (isinstance(node, list) and node):
        return []
    if choice and all(isinstance(part, list) for part in node):
        return find_records([row for part in node for row in part], choice)
    rows = [row for row in node if row is not None]
    if not (rows and all(isinstance(row, Mapping) for row in rows)):
        return []
    if len(rows) == 1 and not any(map(_is_timestamp, rows[0].values())):
        return find_records(rows[0], choice) or rows
    return _ungrouped(rows, choice) if choice else rows


def flattened(record: Record, depth: int = 6) -> dict[str, Any]:
    """Add the fields of a record's nested objects, up to ``depth`` levels down, under dotted names."""
    fields = dict(record)
    for outer, nested in record.items():
        if depth and isinstance(nested, Mapping):
            for inner, value in flattened(nested, depth - 1).items():
                fields.setdefault(f"{outer}.{inner}", value)
    return fields


def _paired_records(node: Any) -> list[Record]:
    """Convert ``[[time, value], ...]`` or ``{time: value, ...}``, where a value may be a flat object."""
    records = list[Record]()
    for pair in node.items() if isinstance(node, Mapping) else node if isinstance(node, list) else ():
        if not (isinstance(pair, list | tuple) and len(pair) == 2 and _is_time(pair[0])):
            return []
        fields = pair[1] if isinstance(pair[1], Mapping) else {"value": pair[1]}
        if any(isinstance(value, list | dict) for value in fields.values()) or any(map(_is_time, fields)):
            return []
        records.append({"time": pair[0], **fields})
    return records


def _parallel_records(node: Record) -> dict[str, Sequence[Record]]:
    """Convert ``{"time": [...], "price": [...]}``, and return the records under the name of the times."""
    indexed = {name: [*one.values()] for name, one in node.items() if isinstance(one, dict) and "0" in one}
    arrays = {
        name: values
        for name, values in {**node, **indexed}.items()  # pandas writes an array as {"0": ..., "1": ...}
        if isinstance(values, list) and values and not isinstance(values[0], list | dict)
    }
    for name, times in arrays.items():
        columns = {key: values for key, values in arrays.items() if len(values) == len(times)}
        if len(columns) > 1 and _is_time(times[0]):
            rows = zip(*columns.values(), strict=True)
            return {name: [dict(zip(columns, row, strict=True)) for row in rows]}
    return {}


def _lists_in(node: Record, choice: SeriesChoice | None) -> dict[str, Sequence[Record]]:
    """Return the records below each key. A selected list comes alone, with its name in each record."""
    nested = {name: below for name, below in node.items() if isinstance(below, list | dict)}
    if choice and choice.key in nested and (rows := find_records(nested[choice.key], choice)):
        return {choice.key: [{"list": choice.key, **row} for row in rows]}
    lists = {name: rows for name, below in nested.items() if (rows := find_records(below, choice))}
    return lists | _parallel_records(node) if choice else lists


def _joined(lists: Mapping[str, Sequence[Record]], choice: SeriesChoice) -> Sequence[Record]:
    """Return the best list together with those that continue it, and warn about any other series."""
    if len(lists) < 2:
        return next(iter(lists.values()), [])

    def merit(name: str) -> tuple[int, int]:
        rows = lists[name]
        is_series = len(rows) > 1 and _time_fields(rows[0])
        return max(map(choice.rank, [name, *flattened(rows[0])])) if is_series else 0, len(rows)

    best = lists[max(lists, key=merit)]
    if isinstance(best, _LoneRecord):
        return best
    series = {name: rows for name, rows in lists.items() if not isinstance(rows, _LoneRecord)}
    alike = {name: rows for name, rows in series.items() if _are_alike(rows[0], best[0])}
    parts = _continuations(alike, best)
    unread = [
        name
        for name, rows in series.items()
        if name not in parts and rows != best and (name in alike or _time_fields(rows[0]))
    ]
    if unread:
        warn_once(
            f"The JSON document has several series: reading {abridge(map(repr, parts))}, and not "
            f"{abridge(map(repr, unread))}. Select one with --price_node NAME"
        )
    return [row for rows in parts.values() for row in rows]


def _continuations(
    lists: Mapping[str, Sequence[Record]], best: Sequence[Record]
) -> dict[str, Sequence[Record]]:
    """Return ``best``, and the new rows of each list that at most overlaps the others at one of its ends."""

    def times(rows: Sequence[Record], field: str) -> list[str]:
        return [str(flattened(row).get(field)) for row in rows]

    field = max(_time_fields(best[0]), key=lambda name: len(set(times(best, name))), default="")
    seen = set(times(best, field))
    parts = dict[str, Sequence[Record]]()
    for name, rows in lists.items():
        own = times(rows, field)
        new = [index for index, time in enumerate(own) if rows is best or time not in seen]
        if 2 * len(new) >= len(rows) and new[-1] - new[0] < len(new):
            parts[name] = rows[new[0] : new[-1] + 1]
            seen.update(own)
    return parts


def _are_alike(first: Record, second: Record) -> bool:
    """Return whether one record has all the fields of the other."""
    return first.keys() <= second.keys() or second.keys() <= first.keys()


def _ungrouped(rows: Sequence[Record], choice: SeriesChoice) -> Sequence[Record]:
    """Replace groups, such as homes or days, by their members. Other records are returned unchanged."""
    members = [_joined(_lists_in(row, choice), choice) for row in rows]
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


def _is_time(value: Any) -> bool:
    is_plain = isinstance(value, str | int | float)
    return is_plain and (_is_timestamp(value) or re.fullmatch(_UNIX_TIME, str(value)) is not None)


def _time_fields(record: Record) -> list[str]:
    return [name for name, value in flattened(record).items() if _is_time(value)]


def _has_number(record: Record) -> bool:
    """Return whether a field holds a number, or a null that may stand for one."""
    cells = (value for value in flattened(record).values() if not isinstance(value, list | dict))
    return any(value is None or re.fullmatch(r"-?\d+([.,]\d+)?", str(value)) for value in cells)
