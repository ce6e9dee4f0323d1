"""Read a data frame as an order table, by writing its values as the cells of a file."""

import math
from collections.abc import Sequence, Set
from dataclasses import replace
from datetime import timedelta
from typing import Any

import numpy as np
import pandas as pd

from camac_dra.config.schema.base import shown
from camac_dra.tables import shop_limits
from camac_dra.tables.cells.zones import parse_zone
from camac_dra.tables.order_table import headings
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.tables.order_table.table import OrderTable
from camac_dra.tables.text import decimals
from camac_dra.utils.errors import TraceError

_LARGEST_INTEGER = 1e18  # larger floats keep their exponent


class RowsError(TraceError):
    """Some rows of a live table break one rule. ``reasons`` has a message for each, by index."""

    def __init__(self, reasons: dict[int, str]) -> None:
        super().__init__(reasons)
        self.reasons = reasons

    def __str__(self) -> str:
        return next(iter(self.reasons.values()))


class FrameTable(OrderTable):
    """An `OrderTable` of a data frame, which is left unchanged. A named index counts as a column."""

    def __init__(self, name: str, frame: pd.DataFrame, options: ReadOptions) -> None:
        """Convert the columns that have a role. A column's time zone is the default of ``time_zone``."""
        if options.limited:
            shop_limits.check_rows(name, len(frame))
        self.path = self._path = name
        self.options = options
        self.separator = ","
        self._index = frame.index
        levels = [level for level in frame.index.names if level is not None and level not in frame.columns]
        frame = frame.reset_index(levels) if levels else frame
        self._names = [str(heading).strip() for heading in frame.columns]
        self._matching = headings.match_columns(name, self._names, options)
        columns = {role: frame.iloc[:, index] for role, index in self._matching.indices.items()}
        self._numeric = {role for role, column in columns.items() if column.dtype.kind in "iuf"}
        self._decimal_rule = decimals.DecimalRule(self.separator, ())
        try:
            cells = pd.DataFrame({role: _texts(column) for role, column in columns.items()})
            self._rival_cells = pd.DataFrame({at: _texts(frame.iloc[:, at]) for at in self._matching.rivals})
        except UnicodeEncodeError as error:
            raise TraceError(f"{name}: the cell {shown(error.object)} is not valid Unicode text") from None
        cells = cells[(cells != "").any(axis=1)]
        if cells.empty:
            raise TraceError(f"{name}: has no rows")
        self._use_cells(cells)
        dated = (columns[role].dtype for role in headings.MOMENTS if role in self)
        zones = (str(kind.tz) for kind in dated if isinstance(kind, pd.DatetimeTZDtype))
        if options.time_zone is None and not options.plain:
            self.options = replace(options, time_zone=next(filter(parse_zone, zones), None))

    def _reject_cells(
        self, cells: pd.Series, wrong: Any, column: str, rule: str, known: Sequence[str] = ()
    ) -> None:
        """In a live table, raise `RowsError` with all rows that are ``wrong`` (J,)."""
        try:
            super()._reject_cells(cells, wrong, column, rule, known)
        except TraceError as error:
            if not self.options.live:
                raise
            rejected = cells[np.asarray(wrong)]
            (first, _), *others = zip(rejected.index.tolist(), rejected.tolist(), strict=True)
            reasons = {self._index[first]: str(error)}
            brief = f"{self._label(column)} {rule.partition(' (')[0]}"  # an example fits only the first row
            for line, cell in others:
                reason = f"{self.path}, {self._line_name(line)}: {brief}, got {shown(cell)}."
                reasons.setdefault(self._index[line], reason)
            raise RowsError(reasons) from None

    def _line_name(self, line: int) -> str:
        if not self._index.is_unique:
            return f"row at position {line}"
        return f"row at index {shown(self._index[line : line + 1].tolist()[0])}"

    def _decimal_of(self, column: str) -> decimals.Choice:
        return decimals.Choice() if column in self._numeric else super()._decimal_of(column)


def _texts(column: pd.Series) -> pd.Series:
    """Return a column's cells, indexed by position. As pandas prints them, midnights alone are days."""
    if isinstance(column.dtype, pd.StringDtype):
        return pd.Series(column.fillna("").str.strip().array, dtype=str)
    if column.dtype == object:
        return pd.Series([_text(value) for value in column.tolist()], dtype=str)
    codes, values = pd.factorize(column)
    if isinstance(values, pd.DatetimeIndex) and values.tz is None and values.is_normalized:
        values = pd.Index(values.date)
    distinct = values.to_numpy() if values.dtype.kind in "iuf" else values  # a float32 prints fewer digits
    texts = [*map(_text, distinct), ""]  # the code of a missing value is -1
    return pd.Series(np.array(texts, object)[codes], dtype=str)


def _text(value: Any) -> str:
    if isinstance(value, str):
        return value.strip()
    if isinstance(value, float | np.floating):
        if value.is_integer() and abs(float(value)) < _LARGEST_INTEGER:
            return str(int(value))  # a missing value turns a column of integers into floats
        return "" if math.isnan(value) else str(value)
    if pd.api.types.is_list_like(value):
        entries = [_text(entry) for entry in value]
        return "|".join(sorted(entries) if isinstance(value, Set) else entries)
    if pd.isna(value):
        return ""
    if isinstance(value, timedelta | np.timedelta64):
        return f"{pd.Timedelta(value).total_seconds():.6f}".rstrip("0").removesuffix(".") + " s"
    return str(value)
