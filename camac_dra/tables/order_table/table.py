"""The cells of an order table, by role.

Shapes: J rows.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa

from camac_dra.tables.columns import MISSING_TEXTS
from camac_dra.tables.order_table import headings
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.tables.strict_csv import Trace
from camac_dra.utils.errors import TraceError
from camac_dra.utils.schema.base import shown
from camac_dra.utils.tabular import decimals
from camac_dra.utils.tabular.header import Header, find_header_with, folded
from camac_dra.utils.tabular.layout import plain_heading
from camac_dra.utils.tabular.text import TextFile

_MISSING_NAME = r"-+|NULL|#N/A|#NV|#[A-Z/0]+[!?]"  # includes the error values of spreadsheets


class OrderTable(Trace):
    """A `Trace` in memory whose columns are named by their roles, and which collects its warnings.

    Attributes:
        cells: the text of each role, indexed by line number.
        headings: the heading of each role in use.
        notes: sentences for the user on how the table is read.
    """

    def __init__(self, path: str, file: TextFile, options: ReadOptions) -> None:
        """Read the columns that have a role. Optional ones that are empty are left out."""
        self.path = path
        self.options = options
        self.notes: list[str] = []
        super().__init__(path, headings.REQUIRED, file=file)
        indices = self._matching.indices
        self.separator = self._header.separator
        self.headings = {
            role: self._header.names[indices[role]] for role in sorted(indices, key=indices.__getitem__)
        }
        columns = pd.concat(self._read_chunks(sorted(set(indices.values()))))
        cells = pd.DataFrame({role: columns[index] for role, index in indices.items()})
        for role in (role for role in indices if role not in ("instance", *headings.REQUIRED)):
            cells[role] = cells[role].mask(cells[role].str.lower().isin(MISSING_TEXTS), "")
            if (cells[role] == "").all():
                self.ignore(role, "it is empty")
        self.replace_cells(cells)

    def __contains__(self, role: str) -> bool:
        """Return whether a column is in use for ``role``."""
        return role in self.headings

    def replace_cells(self, cells: pd.DataFrame) -> None:
        """Continue with other cells, such as a row for each entry of a list."""
        self.cells = cells
        self.columns = list(cells.columns)
        self._part = cells.set_axis(range(len(self.columns)), axis=1)
        self._size = len(cells)

    def warn(self, message: str, rows: Any = None) -> None:
        """Add a note, with the first line that is marked in ``rows`` (J,), if given."""
        self.notes.append(message if rows is None else f"Line {self.line(rows)}: {message}")

    def ignore(self, role: str, reason: str) -> None:
        """Stop using a column, and note the reason."""
        self.warn(f"{shown(self.headings.pop(role))} is ignored, because {reason}.")

    def line(self, rows: Any) -> int:
        """Return the number of the first line that is marked in ``rows`` (J,)."""
        return int(self.cells.index[int(np.argmax(rows))])

    def example(self, role: str, rows: Any) -> str:
        """Format the first cell that is marked in ``rows`` (J,) for a message."""
        return shown(self.cells[role].iloc[int(np.argmax(rows))])

    def names(self, role: str, optional: bool = False) -> np.ndarray:
        """Return a column of names (J,), and warn if two differ invisibly, as by a no-break space."""
        names = self.text(role, optional)
        if not self.options.plain:
            marks = [name for name in names.categories if re.fullmatch(_MISSING_NAME, name)]
            self.refuse(names.isin(marks), role, "must be a name, and not a mark for a missing value")
        seen: dict[str, str] = {}
        for name in names.categories:
            twin = seen.setdefault(plain_heading(name), name)
            if twin != name:
                rule = "which look alike but are treated as different names"
                self.warn(f"{role} has {twin!a} and {name!a}, {rule}.", names == name)
                break
        return names.to_numpy()

    def numbers_or_nan(self, role: str) -> np.ndarray:
        """Return a column (J,) of numbers, with NaN for all other cells."""
        return self._as_numbers(self.cells[role], role)

    def describe_columns(self) -> str:
        """Return a sentence that says which heading has which role."""
        pairs = self.headings.items()
        parts = [
            role if folded(heading) == role else f"{shown(heading)} as {role}" for role, heading in pairs
        ]
        return f"Columns: {', '.join(parts)}."

    def unused_headings(self) -> list[str]:
        """Return the headings of the columns that have no role."""
        known = {*self._matching.indices.values(), *self._matching.unsupported}
        return [name for index, name in enumerate(self._header.names) if name and index not in known]

    def _header_in(self, head: str, required: Sequence[str]) -> Header | None:
        return find_header_with(head, required, partial(headings.role_of, options=self.options))

    def _check_header(self, required: Sequence[str], optional: Sequence[str]) -> None:
        place = f"{self.path}, line {self._header.line}"
        try:
            self._matching = headings.match_columns(place, self._header.names, self.options)
        except TraceError as error:  # the orders may be on another sheet
            raise TraceError(" ".join([str(error), *self._file.notes])) from None
        self.notes += self._matching.notes

    def _decimal_of(self, column: str) -> decimals.Choice:
        cells = self.cells[column]
        numbers = cells[cells.str.fullmatch(decimals.NUMBER)]
        return self._decimal_rule.choose(decimals.Clues().add(pa.array(numbers)))

    def _label(self, column: str) -> str:
        heading = self.headings[column]
        return column if folded(heading) == column else f"{column} ({shown(heading)})"
