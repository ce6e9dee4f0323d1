"""Reads a data frame as an order table, with errors that list every row that breaks a rule."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

import numpy as np
import pandas as pd

from camac_dra.tables.order_table.frames import FrameTable
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.tables.orders import Orders, _build_orders, _check_options, _read_table
from camac_dra.utils.errors import TraceError

_OTHER_ROW = re.compile(r" \(row at index .*\)$")  # a rule's example fits only its first row


class RowsError(TraceError):
    """Some rows break one rule. ``reasons`` has a message for each, by index, and the first is shown."""

    def __init__(self, reasons: dict[int, str]) -> None:
        super().__init__(reasons)
        self.reasons = reasons

    def __str__(self) -> str:
        return next(iter(self.reasons.values()))


class _Table(FrameTable):
    def refuse(self, wrong: Any, column: str, rule: str, known: Sequence[str] = ()) -> None:
        if np.any(wrong):
            self._reject_cells(self.cells[column], wrong, column, rule, known)

    def _reject_cells(
        self, cells: pd.Series, wrong: Any, column: str, rule: str, known: Sequence[str] = ()
    ) -> None:
        reasons: dict[int, str] = {}
        for row in np.flatnonzero(wrong).tolist():
            try:
                super()._reject_cells(cells.iloc[[row]], [True], column, rule, known)
            except TraceError as error:
                reasons.setdefault(int(self._index[cells.index[row]]), str(error))
            rule = _OTHER_ROW.sub("", rule)
        if reasons:
            raise RowsError(reasons)


def read_frame(frame: pd.DataFrame, options: ReadOptions, name: str) -> Orders:
    """Do as `read_order_frame` with a frame that has an integer index, but raise `RowsError` for cells."""
    _check_options(options)
    return _build_orders(name, options, *_read_table(_Table(name, frame, options), name))
