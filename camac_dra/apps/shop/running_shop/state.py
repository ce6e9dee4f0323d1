"""Converts a running shop's state, ``{"now": ..., "orders": [rows]}``, with the reader of order tables.

Axes: O options.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import date
from numbers import Real
from typing import Any, NamedTuple

import numpy as np
import pandas as pd

from camac_dra.tables.order_table.dates import is_iso_date
from camac_dra.tables.order_table.headings import MOMENTS, match_columns, role_of
from camac_dra.tables.order_table.options import DATE_OPTIONS, ReadOptions
from camac_dra.tables.orders import read_order_frame
from camac_dra.utils.errors import TraceError
from camac_dra.utils.schema.base import shown
from camac_dra.utils.shop import Shop

_NAME = "the shop's state"
_MAX_COLUMNS = 500
_WORK = ("order", "step", "time", "setup", "release", "due")  # a machine's own row has none of these

Rows = Sequence[Mapping[str, Any]]


class Operation(NamedTuple):
    """A step of an order on a machine, each as the shop names it: a text or a number."""

    order: Any
    step: Any
    machine: Any

    def as_start(self) -> dict[str, Any]:
        """Return the entry for `RunningShop.start`."""
        return self._asdict()


@dataclass(frozen=True)
class ShopState:
    """A shop at one instant, which is its time 0."""

    now: str | float  # as reported
    shop: Shop | None = None  # None if there are no orders
    operations: Sequence[Operation] = ()  # (O,)
    notes: tuple[str, ...] = ()  # sentences on how the table was read

    @property
    def num_orders(self) -> int:
        """The number of orders, including those that are not released yet."""
        return 0 if self.shop is None else len(self.shop.orders)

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
    now, rows = _split(document)
    options = replace(options or ReadOptions(), live=True)
    if isinstance(now, str):
        options = replace(options, now=now)
    elif needless := options.given(DATE_OPTIONS):
        raise TraceError(f"--{needless[0]}: needs a date as 'now' in {_NAME}, got the number {now:g}")
    headings = list(dict.fromkeys(heading for row in rows for heading in row))
    if len(headings) > _MAX_COLUMNS or not all(isinstance(heading, str) for heading in headings):
        raise TraceError(f"{_NAME}: the keys of its rows must be at most {_MAX_COLUMNS} different headings")
    columns = {heading: [row.get(heading) for row in rows] for heading in headings}
    if not rows or _has_only_machines(columns, options):
        return ShopState(now)
    try:
        return _read_columns(now, columns, options)
    except (UnicodeError, OverflowError) as error:
        raise TraceError(f"{_NAME}: has a cell that is no valid text or number ({error})") from None


def _split(document: Any) -> tuple[str | float, Rows]:
    """Return the time and the rows."""
    if not isinstance(document, Mapping) or not isinstance(rows := document.get("orders"), list | tuple):
        raise TraceError(
            f'{_NAME}: must be {{"now": DATE_OR_NUMBER, "orders": [ROW, ...]}}, got {document!r:.80}'
        )
    for index, row in enumerate(rows):
        if not isinstance(row, Mapping):
            raise TraceError(f"{_row(index)}: must map headings to cells, got {row!r:.80}")
    now = document.get("now")
    now = now.isoformat() if isinstance(now, date) else now
    if isinstance(now, str) and now.isascii() and is_iso_date(now):
        return now, rows
    if not isinstance(now, Real) or not math.isfinite(number := _as_number(now)):
        raise TraceError(
            f"{_NAME}: now must be a date such as 2024-03-01T08:00, or a number, got {now!r:.80}"
        )
    return number, rows


def _has_only_machines(columns: dict[str, list[Any]], options: ReadOptions) -> bool:
    """Return whether each row describes another machine. Rows with unknown headings may be operations."""
    roles = {heading: role_of(heading, options) for heading in columns}
    if any(not all(map(_is_empty, columns[heading])) for heading in columns if roles[heading] in _WORK):
        return False
    if not all(roles.values()) and not {"family", "unavailable_until", "order"} & {*roles.values()}:
        return False
    machines = (columns[heading] for heading in columns if roles[heading] == "machine")
    return any(len(set(map(repr, cells))) == len(cells) for cells in machines)


def _read_columns(now: str | float, columns: dict[str, list[Any]], options: ReadOptions) -> ShopState:
    headings = list(columns)
    indices = match_columns(_NAME, [heading.strip() for heading in headings], options).indices
    cells = {role: columns[headings[index]] for role, index in indices.items()}
    if all(map(_is_empty, cells.get("step", ()))):
        raise TraceError(
            f"{_NAME}: needs a column step, such as 10, 20, 30, since a start names its operation by order "
            "and step. Add it, or pass --columns step=HEADING"
        )
    converted: dict[str, list[Any]] = {role: _as_texts(role, cells[role]) for role in Operation._fields}
    if not isinstance(now, str):
        converted |= {role: _from_now(role, cells[role], now) for role in MOMENTS if role in cells}
    frame = pd.DataFrame(columns | {headings[indices[role]]: values for role, values in converted.items()})
    orders = read_order_frame(frame, options, _NAME)
    if len(orders.shops) > 1:
        raise TraceError(f"{_NAME}: must describe one shop, but has {len(orders.shops)} instances")
    (shop,) = orders.shops
    return ShopState(now, shop, _operations(shop, cells), (orders.layout, *orders.notes))


def _as_texts(role: str, cells: list[Any]) -> list[str]:
    """Return a column of identifiers as the names that the reader will give them."""
    texts = []
    for index, cell in enumerate(cells):
        entries = [] if _is_empty(cell) else _entries(cell) if role == "machine" else [cell]
        if not all(isinstance(entry, str | int | Real) and not isinstance(entry, bool) for entry in entries):
            raise TraceError(f"{_row(index)}: {role} must be a text or a number, got {cell!r:.80}")
        texts.append("|".join(map(_text, entries)))
    return texts


def _from_now(role: str, cells: list[Any], now: float) -> list[float]:
    """Return a column of clock times as times from ``now``, with NaN for empty cells."""
    times = []
    for index, cell in enumerate(cells):
        time = _as_number(cell) - now
        if not (math.isfinite(time) or _is_empty(cell)):
            raise TraceError(f"{_row(index)}: {role} must be a number, because now is one, got {shown(cell)}")
        times.append(0.0 if time < 0.0 and role != "due" else time)
    return times


def _operations(shop: Shop, cells: dict[str, list[Any]]) -> list[Operation]:
    """Return each option (O,) with the identifiers in the ``cells``, so that numbers stay numbers."""
    orders = {_text(cell): cell for cell in cells["order"]}
    steps = {
        (_text(order), _text(step)): step for order, step in zip(cells["order"], cells["step"], strict=True)
    }
    machines = {_text(entry): entry for cell in cells["machine"] for entry in _entries(cell)}
    operations = []
    for index, step, position in zip(
        shop.order.tolist(), shop.step_names, shop.machine.tolist(), strict=True
    ):
        order, machine = shop.orders[index], shop.machines[position]
        operations.append(
            Operation(
                orders.get(order, order), steps.get((order, step), step), machines.get(machine, machine)
            )
        )
    return operations


def _entries(cell: Any) -> Sequence[Any]:
    return cell if isinstance(cell, list | tuple) else [cell]


def _text(identifier: Any) -> str:
    return str(identifier).strip()


def _as_number(cell: Any) -> float:
    if cell is not None and not isinstance(cell, bool):
        with suppress(OverflowError, TypeError, ValueError):
            return float(cell)
    return math.nan


def _is_empty(cell: Any) -> bool:
    return not cell.strip() if isinstance(cell, str) else pd.isna(cell) is True


def _row(index: int) -> str:
    return f"{_NAME}, row at index {index}"
