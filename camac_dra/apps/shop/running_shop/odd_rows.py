"""Reads as much of a state as possible, by setting aside the orders and machines of its odd rows."""

import re
from collections import Counter, defaultdict, deque
from collections.abc import Mapping
from functools import cached_property
from typing import Any

from camac_dra.apps.shop.running_shop.state import (
    NAME,
    ShopState,
    is_empty,
    machines_in,
    name_of,
    read_rows,
    split_state,
)
from camac_dra.config.schema.base import shown
from camac_dra.tables.order_table.frames import RowsError
from camac_dra.tables.order_table.headings import match_columns, role_of
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.tables.order_table.state import NOT_RUNNING
from camac_dra.utils.errors import TraceError

_MAX_TRIALS = 48  # readings in a search; one odd order among a thousand takes 20
_OF_A_STOP = ("instance", "machine", "unavailable_until")
_NO_ORDER = "a row without an order"


class PartialState:
    """A state without its odd rows and their orders.

    Attributes:
        state: the rest of the shop.
        reasons: the fault of each subject that is set aside, such as "order 'A'".
        orders: the same for the orders alone, by name.
        machines: the names of the machines that an odd row may keep busy or stopped.
        running: the orders of the odd rows that may be in progress; an empty name stands for any order.
    """

    def __init__(self, document: Any, options: ReadOptions) -> None:
        """Read a document of `RunningShop.state`. Raise `TraceError` if it is malformed as a whole."""
        self._now, rows, self._options = split_state(document, options)
        objects = {index: row for index, row in rows.items() if isinstance(row, Mapping)}
        # If no row has a known key, the reader's error explains the headings.
        self._rows = {index: row for index, row in objects.items() if self._has_known_key(row)} or objects
        self.reasons: dict[str, str] = {}
        self.orders: dict[str, str] = {}
        self.machines: set[str] = set()
        self.running: set[str] = set()
        for index in rows.keys() - self._rows.keys():
            rule = f"must be an object with an order or a machine, got {shown(rows[index])}"
            self.reasons[_NO_ORDER] = f"{NAME}, row at index {index}: {rule}"
            self.running.add("")
        self.state = self._read()

    def _has_known_key(self, row: Mapping[Any, Any]) -> bool:
        return any(role_of(str(heading), self._options) for heading in row)

    def _read(self) -> ShopState:
        while True:
            try:
                return read_rows(self._now, self._rows, self._options)
            except TraceError as error:
                self._set_aside(self._find_odd_rows(error))
            if not any(map(self._order_of, self._rows)) and self.orders:
                return ShopState(self._now)

    def _find_odd_rows(self, error: TraceError) -> dict[int, str]:
        """Return reasons by row. The reader may name none, or blame the others if one row has a unit."""
        blamed = error.reasons if isinstance(error, RowsError) else {}
        groups = self._groups()
        orders = [group for group in groups if self._order_of(group[0])]
        if not blamed or 2 * sum(not blamed.keys().isdisjoint(rows) for rows in orders) > len(orders):
            others = [group for group in groups if not self._order_of(group[0])]
            blamed = self._search(self._usual_first(orders), others) or blamed
        if not blamed:
            raise error
        return blamed

    def _search(self, orders: list[list[int]], others: list[list[int]]) -> dict[int, str]:
        """Return a reason for each group of rows that fails beside the rest, or none if they are too many."""
        kept: list[int] = []
        reasons = {}
        batches = deque(filter(None, [orders, others]))  # a machine's row is wrong only beside some orders
        for _ in range(_MAX_TRIALS):
            batch = batches.popleft()
            trial = sorted(kept + [index for group in batch for index in group])
            try:
                read_rows(self._now, {index: self._rows[index] for index in trial}, self._options)
                kept = trial
            except TraceError as error:
                if half := len(batch) // 2:
                    batches += batch[:half], batch[half:]
                else:
                    reasons[batch[0][0]] = f"it cannot be read together with the rest, because of {error}"
            if not batches:
                return reasons
        return {}

    def _usual_first(self, orders: list[list[int]]) -> list[list[int]]:
        """Sort groups of rows by how many have the same keys, so that the majority decides the reading."""
        keys = {rows[0]: frozenset(key for index in rows for key in self._rows[index]) for rows in orders}
        counts = Counter(keys.values())
        return sorted(orders, key=lambda rows: -counts[keys[rows[0]]])

    def _groups(self) -> list[list[int]]:
        """Return the rows of each order. Every row without an order is a group by itself."""
        groups = defaultdict(list)
        for index in self._rows:
            groups[self._order_of(index) or index].append(index)
        return list(groups.values())

    def _set_aside(self, reasons: dict[int, str]) -> None:
        for group in self._groups():
            if reason := next((reasons[index] for index in group if index in reasons), ""):
                if order := self._order_of(group[0]):
                    self.orders[order] = reason
                self.reasons.setdefault(f"order {shown(order)}" if order else _NO_ORDER, reason)
                for index in group:
                    self._remove(index, reason)

    def _remove(self, index: int, reason: str) -> None:
        """Remove a row, but keep its machine's stop or occupancy."""
        order, cells = self._order_of(index), self._cells(index)
        del self._rows[index]
        machines = [name_of(machine) for machine in machines_in(cells.get("machine"))]
        may_run = not re.fullmatch(NOT_RUNNING, name_of(cells.get("running", "")).lower())
        if may_run:
            self.running.add(order)
        if may_run or ("unavailable_until" in cells and not order):
            self.machines.update(machines)
            for machine in machines:
                self.reasons.setdefault(f"machine {shown(machine)}", reason)
        elif "unavailable_until" in cells:
            self._rows[index] = {self._headings[role]: cells[role] for role in _OF_A_STOP if role in cells}

    def _order_of(self, index: int) -> str:
        order = self._rows[index].get(self._headings["order"])
        return "" if is_empty(order) else name_of(order)

    def _cells(self, index: int) -> dict[str, Any]:
        """Return a row's filled cells by role."""
        cells = {role: self._rows[index].get(heading) for role, heading in self._headings.items()}
        return {role: cell for role, cell in cells.items() if not is_empty(cell)}

    @cached_property
    def _headings(self) -> dict[str, str]:
        """The heading of each role. Of several spellings, the most frequent one counts."""
        counts = Counter(str(heading) for row in self._rows.values() for heading in row)
        spellings: dict[str, str] = {}
        for heading, _ in counts.most_common():
            spellings.setdefault(role_of(heading, self._options) or heading, heading)
        headings = list(spellings.values())
        indices = match_columns(NAME, [heading.strip() for heading in headings], self._options).indices
        return {role: headings[index] for role, index in indices.items()}
