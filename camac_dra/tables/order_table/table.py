"""The cells of an order table, by role.

Shapes: J rows.
"""

import copy
import re
from collections.abc import Sequence
from functools import partial
from typing import Any, Self

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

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
_OF_MACHINES = (
    "instance",
    "machine",
    "family",
    "unavailable_until",
    "unit",
    "running",
    "best_known",
    "places",
)
_NARROW = {code + 0xFEE0: code for code in range(ord("!"), ord("~") + 1)}
_NUMERIC = ("time", "setup", "quantity", "weight", "places", *headings.MOMENTS)
_NO_END = ("?", "unavailable", "not available")  # in unavailable_until, these do not mean "available"


class OrderTable(Trace):
    """A `Trace` in memory whose columns are named by their roles, and which collects its notes.

    Attributes:
        cells: the text of each role in the rows of operations, indexed by line number.
        machine_cells: the same for the rows without an order, which describe their machine.
        headings: the heading of each role in use.
        notes: sentences for the user on how the table is read.
        warnings: the notes on guesses that may change the work or the verdict.
    """

    def __init__(self, path: str, file: TextFile, options: ReadOptions) -> None:
        """Read the columns that have a role. Optional ones that are empty are left out."""
        self.path = path
        self.options = options
        self.notes: list[str] = []
        self.warnings: list[str] = []
        super().__init__(path, headings.REQUIRED, file=file)
        self.warnings = [note for note in file.notes if "--sheet" in note and options.sheet is None]
        self.separator = self._header.separator
        self._names = self._header.names
        indices = self._matching.indices
        columns = pd.concat(self._read_chunks(sorted({*indices.values(), *self._matching.rivals})))
        self._rival_cells = columns[list(self._matching.rivals)]
        self._use_cells(pd.DataFrame({role: columns[index] for role, index in indices.items()}))

    def __contains__(self, role: str) -> bool:
        """Return whether a column is in use for ``role``."""
        return role in self.headings

    def replace_cells(self, cells: pd.DataFrame) -> None:
        """Continue with other cells, such as a row for each entry of a list."""
        self.cells = cells
        self.columns = list(cells.columns)
        self._part = cells.set_axis(range(len(self.columns)), axis=1)
        self._size = len(cells)

    def with_cells(self, cells: pd.DataFrame) -> Self:
        """Return a table of other cells, which shares the headings and the notes of this one."""
        table = copy.copy(self)
        table.replace_cells(cells)
        return table

    def note(self, message: str, rows: Any = None) -> None:
        """Add a note, with the first line that is marked in ``rows`` (J,), if given."""
        if rows is not None:
            line = self.line(rows)
            message = f"{line[0].upper()}{line[1:]}: {message}"
        self.notes.append(message)

    def warn(self, message: str, rows: Any = None) -> None:
        """Add a `note` that is also one of the ``warnings``."""
        self.note(message, rows)
        self.warnings.append(self.notes[-1])

    def ignore(self, role: str, reason: str) -> None:
        """Stop using a column, and note the reason. It is a warning if ``--columns`` names the column."""
        say = self.warn if self.is_named(role) else self.note
        say(f"{shown(self.headings.pop(role))} is ignored, because {reason}.")

    def is_named(self, role: str) -> bool:
        """Return whether ``--columns`` gives ``role`` a heading, or omits it."""
        return role in dict(self.options.columns)

    def is_settled(self, role: str) -> bool:
        """Return whether a column's role is no guess: it is the heading itself, or ``--columns`` gives it."""
        return self.headings[role] == role or self.is_named(role)

    def rival_cells(self, role: str) -> dict[str, pd.Series]:
        """Return the unused columns (J,) whose headings suggest ``role``, by heading."""
        rivals = (index for index, suggested in self._matching.rivals.items() if suggested == role)
        return {self._names[index]: self._rival_cells[index].loc[self.cells.index] for index in rivals}

    def line(self, rows: Any) -> str:
        """Name the first line that is marked in ``rows`` (J,), as in "line 7"."""
        return self._line_name(int(self.cells.index[int(np.argmax(rows))]))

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

    def common_values(self, role: str, stated: pd.Series, group: np.ndarray, scope: str) -> pd.Series:
        """Return the value (J,) that the rows of each ``group`` (J,) state, or NaN. They must agree."""
        values = stated.groupby(group).transform("first")
        if (differs := stated.notna() & (stated != values)).any():
            first = stated.notna() & (group == group[differs.argmax()])
            earlier = f"{self.line(first)} has {self.example(role, first)}"
            self.refuse(differs, role, f"must be the same {scope}, or empty ({earlier})")
        return values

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
        return [name for index, name in enumerate(self._names) if name and index not in known]

    def _use_cells(self, cells: pd.DataFrame) -> None:
        """Set the headings, the rows of operations and those of machines, given the text of each role."""
        indices = self._matching.indices
        self.headings = {
            role: self._names[indices[role]] for role in sorted(indices, key=indices.__getitem__)
        }
        optional = [role for role in indices if role not in ("instance", *headings.REQUIRED)]
        cells = cells.assign(**{role: narrowed(cells[role]) for role in _NUMERIC if role in indices})
        is_missing = {role: _is_missing(cells[role], role) for role in indices}
        cells = cells.assign(**{role: cells[role].mask(is_missing[role], "") for role in optional})
        of_operations = [is_missing[role] for role in indices if role not in _OF_MACHINES]
        is_machine = (
            np.all(of_operations, axis=0) & (cells["machine"] != "").to_numpy() & self.options.limited
        )
        if is_machine.all():
            raise TraceError(f"{self.path}: has no operations, which are rows with an order and a time")
        self.machine_cells = cells[is_machine].assign(order="")
        self.replace_cells(cells[~is_machine])
        for role in optional:
            if is_missing[role][~is_machine | (role in (*headings.STATE, "places"))].all():
                self.ignore(role, "it is empty")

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


def narrowed(cells: pd.Series) -> pd.Series:
    """Return the ``cells`` with ASCII in place of the full-width characters of East Asian keyboards."""
    return cells.str.translate(_NARROW) if cells.str.contains("[\uff01-\uff5e]").any() else cells


def _is_missing(cells: pd.Series, role: str) -> np.ndarray:
    marks = [mark for mark in MISSING_TEXTS if role != "unavailable_until" or mark not in _NO_END]
    return pc.is_in(pc.utf8_lower(pa.array(cells)), pa.array(marks)).to_numpy(zero_copy_only=False)
