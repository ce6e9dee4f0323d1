"""Converts a running shop's state, ``{"now": ..., "orders": [rows]}``, with the reader of order tables.

Axes: O options.
"""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import date
from functools import cached_property
from itertools import compress
from numbers import Real
from typing import Any, NamedTuple

import numpy as np
import pandas as pd

from camac_dra.config.schema.base import shown
from camac_dra.tables.order_table.dates import is_iso_date
from camac_dra.tables.order_table.frames import RowsError
from camac_dra.tables.order_table.headings import MOMENTS, match_columns, role_of
from camac_dra.tables.order_table.options import DATE_OPTIONS, ReadOptions
from camac_dra.tables.orders import read_order_frame
from camac_dra.utils.errors import TraceError
from camac_dra.utils.shop import Shop

NAME = "the shop's state"
_MAX_COLUMNS = 500
_WORK = ("order", "step", "time", "setup", "release", "due")  # a machine's own row has none of these
_WHOLE_FLOAT = re.compile(r"-?\d+\.0")

Rows = Mapping[int, Any]  # by index in the state


class Operation(NamedTuple):
    """A step of an order on a machine, each as the shop names it: a text or a number."""

    order: Any
    step: Any
    machine: Any

    def as_start(self) -> dict[str, Any]:
        """Return the entry for `RunningShop.start`."""
        return self._asdict()

    def names(self) -> Operation:
        """Return the identifiers as texts, which are equal for all spellings."""
        return Operation(*map(name_of, self))


@dataclass(frozen=True)
class ShopState:
    """A shop at one instant, which is its time 0."""

    now: str | float  # as reported
    shop: Shop | None = None  # None if there are no orders
    operations: Sequence[Operation] = ()  # (O,)
    notes: tuple[str, ...] = ()  # sentences on how the table was read
    doubts: tuple[str, ...] = ()  # second readings that would change the work

    @property
    def num_orders(self) -> int:
        """The number of orders, including those that are not released yet."""
        return 0 if self.shop is None else len(self.shop.orders)

    @cached_property
    def names(self) -> list[Operation]:
        """The `Operation.names` of each option (O,)."""
        return [operation.names() for operation in self.operations]

    @cached_property
    def times(self) -> dict[Operation, float]:
        """The time of each option, by its names."""
        return {} if self.shop is None else dict(zip(self.names, self.shop.time.tolist(), strict=True))

    @property
    def running(self) -> list[Operation]:
        """The names of the operations in progress."""
        marks = None if self.shop is None else self.shop.running
        return [] if marks is None else list(compress(self.names, marks))

    @property
    def is_waiting(self) -> np.ndarray:
        """Whether each option (O,) is the next step of a released order, and has not begun."""
        if (shop := self.shop) is None:
            return np.zeros(0, bool)
        is_waiting = shop.position == 0
        if shop.running is not None:
            is_waiting &= ~shop.running
        return is_waiting if shop.release is None else is_waiting & (shop.release[shop.order] <= 0.0)

    @property
    def is_working_time(self) -> bool:
        """Whether the present is within the working hours."""
        timeline = None if self.shop is None else self.shop.timeline
        return timeline is None or bool(timeline.times_at(np.array([timeline.origin + 1.0]))[0] > 0.0)

    def time_since(self, earlier: ShopState) -> float:
        """Return the working time since an ``earlier`` state, or NaN if their clocks cannot be compared."""
        if not isinstance(self.now, str) and not isinstance(earlier.now, str):
            return self.now - earlier.now
        ours, theirs = (None if state.shop is None else state.shop.timeline for state in (self, earlier))
        return math.nan if ours is None or theirs is None else -ours.times_at(np.array([theirs.origin]))[0]


def read_state(document: Any, options: ReadOptions | None = None) -> ShopState:
    """Return the state in a document of `RunningShop.state`.

    If ``now`` is a number, releases, due dates and ``unavailable_until`` are numbers on the same clock.

    Raises:
        TraceError: the state is malformed. The message names the row.
    """
    return read_rows(*split_state(document, options))


def split_state(document: Any, options: ReadOptions | None) -> tuple[str | float, Rows, ReadOptions]:
    """Return the time, the unchecked rows, and the options with which to read them."""
    if not isinstance(document, Mapping) or not isinstance(rows := document.get("orders"), list | tuple):
        raise TraceError(
            f'{NAME}: must be {{"now": DATE_OR_NUMBER, "orders": [ROW, ...]}}, got {document!r:.80}'
        )
    now = _read_now(document.get("now"))
    options = replace(options or ReadOptions(), live=True)
    if isinstance(now, str):
        options = replace(options, now=now)
    elif needless := options.given(DATE_OPTIONS):
        raise TraceError(f"--{needless[0]}: needs a date as 'now' in {NAME}, got the number {now:g}")
    return now, dict(enumerate(rows)), options


def read_rows(now: str | float, rows: Rows, options: ReadOptions) -> ShopState:
    """Return the state with these rows. Raise `TraceError`, or `RowsError` if particular rows are wrong."""
    _refuse(rows, _is_row, "must map headings to cells")
    headings = list(dict.fromkeys(heading for row in rows.values() for heading in row))
    if len(headings) > _MAX_COLUMNS:
        raise TraceError(f"{NAME}: the keys of its rows must be at most {_MAX_COLUMNS} different headings")
    columns = {heading: [row.get(heading) for row in rows.values()] for heading in headings}
    if not rows or _has_only_machines(columns, options):
        return ShopState(now)
    try:
        return _read_columns(now, list(rows), columns, options)
    except (UnicodeError, OverflowError) as error:
        raise TraceError(f"{NAME}: has a cell that is no valid text or number ({error})") from None


def name_of(identifier: Any) -> str:
    """Return an identifier as a text, which is the same for 7, 7.0, "7" and "7.0"."""
    if isinstance(identifier, float | np.floating):
        return str(int(identifier) if identifier.is_integer() else identifier)
    text = str(identifier).strip()
    return text.removesuffix(".0") if _WHOLE_FLOAT.fullmatch(text) else text


def machines_in(cell: Any) -> Sequence[Any]:
    """Return the identifiers in a cell of the column machine."""
    if isinstance(cell, str) and "|" in cell:
        return cell.split("|")
    return [] if is_empty(cell) else _entries(cell)


def is_empty(cell: Any) -> bool:
    """Return whether a cell is blank or a missing value."""
    return not cell.strip() if isinstance(cell, str) else pd.isna(cell) is True


def _is_row(row: Any) -> bool:
    return isinstance(row, Mapping) and all(isinstance(heading, str) for heading in row)


def _read_now(now: Any) -> str | float:
    now = now.isoformat() if isinstance(now, date) else now
    if isinstance(now, str) and now.isascii() and is_iso_date(now):
        return now
    if not isinstance(now, Real) or not math.isfinite(number := _as_number(now)):
        raise TraceError(f"{NAME}: now must be a date such as 2024-03-01T08:00, or a number, got {now!r:.80}")
    return number


def _has_only_machines(columns: dict[str, list[Any]], options: ReadOptions) -> bool:
    """Return whether each row describes another machine. Rows with unknown headings may be operations."""
    roles = {heading: role_of(heading, options) for heading in columns}
    if any(not all(map(is_empty, columns[heading])) for heading in columns if roles[heading] in _WORK):
        return False
    if not all(roles.values()) and not {"family", "unavailable_until", "order"} & {*roles.values()}:
        return False
    machines = (columns[heading] for heading in columns if roles[heading] == "machine")
    return any(len(set(map(repr, cells))) == len(cells) for cells in machines)


def _read_columns(
    now: str | float, index: list[int], columns: dict[str, list[Any]], options: ReadOptions
) -> ShopState:
    headings = list(columns)
    indices = match_columns(NAME, [heading.strip() for heading in headings], options).indices
    cells = {role: columns[headings[index]] for role, index in indices.items()}
    if all(map(is_empty, cells.get("step", ()))):
        raise TraceError(
            f"{NAME}: needs a column step, such as 10, 20, 30, since a start names its operation by order "
            "and step. Add it, or pass --columns step=HEADING"
        )
    by_row = {role: dict(zip(index, column, strict=True)) for role, column in cells.items()}
    converted: dict[str, list[Any]] = {role: _as_texts(role, by_row[role]) for role in Operation._fields}
    if not isinstance(now, str):
        converted |= {role: _from_now(role, by_row[role], now) for role in MOMENTS if role in cells}
    columns = columns | {headings[indices[role]]: values for role, values in converted.items()}
    orders = read_order_frame(pd.DataFrame(columns, index), options, NAME)
    if len(orders.shops) > 1:
        raise TraceError(f"{NAME}: must describe one shop, but has {len(orders.shops)} instances")
    (shop,) = orders.shops
    notes = (orders.layout, *orders.notes)
    return ShopState(now, shop, _operations(shop, cells), notes, orders.doubts)


def _as_texts(role: str, cells: Mapping[int, Any]) -> list[str]:
    """Return a column of identifiers as the names that the reader will give them."""

    def entries(cell: Any) -> Sequence[Any]:
        return machines_in(cell) if role == "machine" else [] if is_empty(cell) else [cell]

    def is_valid(cell: Any) -> bool:
        return all(isinstance(entry, str | Real) and not isinstance(entry, bool) for entry in entries(cell))

    _refuse(cells, is_valid, f"{role} must be a text or a number")
    return ["|".join(map(name_of, entries(cell))) for cell in cells.values()]


def _from_now(role: str, cells: Mapping[int, Any], now: float) -> list[float]:
    """Return a column of clock times as times from ``now``, with NaN for empty cells."""
    rule = f"{role} must be a number, because now is one"
    _refuse(cells, lambda cell: math.isfinite(_as_number(cell) - now) or is_empty(cell), rule)
    times = [_as_number(cell) - now for cell in cells.values()]
    return [0.0 if time < 0.0 and role != "due" else time for time in times]


def _refuse(values: Mapping[int, Any], is_valid: Callable[[Any], bool], rule: str) -> None:
    """Raise `RowsError` for all invalid ``values``, which are given by row."""
    if wrong := [index for index, value in values.items() if not is_valid(value)]:
        raise RowsError(
            {index: f"{NAME}, row at index {index}: {rule}, got {shown(values[index])}" for index in wrong}
        )


def _operations(shop: Shop, cells: dict[str, list[Any]]) -> list[Operation]:
    """Return each option (O,) with the identifiers of its own row, so that numbers stay numbers."""
    rows = zip(cells["order"], cells["step"], cells["machine"], strict=True)
    given = [Operation(order, step, machine) for order, step, cell in rows for machine in _entries(cell)]
    by_names = {operation.names(): operation for operation in given}
    # No row spells out an entry of "saw|mill", or a step that recurs and is renamed "Wash (2)".
    orders = {names.order: operation.order for names, operation in by_names.items()}
    steps = {(names.order, names.step): operation.step for names, operation in by_names.items()}
    machines = {names.machine: operation.machine for names, operation in by_names.items()}
    operations = []
    for index, step, position in zip(
        shop.order.tolist(), shop.step_names, shop.machine.tolist(), strict=True
    ):
        order, machine = shop.orders[index], shop.machines[position]
        pieced = Operation(
            orders.get(order, order), steps.get((order, step), step), machines.get(machine, machine)
        )
        operations.append(by_names.get(Operation(order, step, machine), pieced))
    return operations


def _entries(cell: Any) -> Sequence[Any]:
    return cell if isinstance(cell, list | tuple) else [cell]


def _as_number(cell: Any) -> float:
    if cell is not None and not isinstance(cell, bool):
        with suppress(OverflowError, TypeError, ValueError):
            return float(cell)
    return math.nan
