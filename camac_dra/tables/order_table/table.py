"""The cells of an order table, by role.

Shapes: J rows.
"""

import copy
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Self

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

from camac_dra.config.schema.base import shown
from camac_dra.tables.columns import MISSING_TEXTS
from camac_dra.tables.order_table import headings
from camac_dra.tables.order_table.options import STATE, ReadOptions
from camac_dra.tables.strict_csv import Trace
from camac_dra.tables.text import decimals
from camac_dra.tables.text.header import find_header_with, folded
from camac_dra.tables.text.layout import Header, plain_heading
from camac_dra.tables.text.text import TextFile
from camac_dra.utils.errors import TraceError

_MISSING_NAME = r"-+|NULL|#N/A|#NV|#[A-Z/0]+[!?]"  # includes the error values of spreadsheets
_UNITS = ("unit", "setup_unit")
_OF_MACHINES = ("instance", "machine", "family", "best_known", "places", "status", *_UNITS, *STATE)
_SPACES = r"(?<!\d) | (?!\d)"  # "1 11" and "11 1" still differ
_NARROW = {code + 0xFEE0: code for code in range(ord("!"), ord("~") + 1)}
_NUMERIC = ("time", "setup", "quantity", "base_quantity", "weight", "places", *headings.MOMENTS)
_NO_END = ("?", "unavailable", "not available")  # in unavailable_until, these do not mean "available"


class OrderTable(Trace):
    """A `Trace` in memory whose columns are named by their roles, and which collects its notes.

    Attributes:
        cells: the text of each role in the rows of operations, indexed by line number.
        machine_cells: the same for the rows without an order, which describe their machine.
        headings: the heading of each role in use.
        notes: sentences for the user on how the table is read.
        doubts: sentences on second readings that would change the plan, each with its remedy.
        faults: errors that were put off, so that one refusal can list them with the doubts.
        offers: for a role without a column, the heading that a doubt suggests.
    """

    machine_cells: pd.DataFrame

    def __init__(self, path: str, file: TextFile, options: ReadOptions) -> None:
        """Read the columns that have a role. Optional ones that are empty are left out."""
        self.path = path
        self.options = options
        super().__init__(path, headings.REQUIRED, file=file)
        self.separator = self._header.separator
        self._names = self._header.names
        indices = self._matching.indices
        columns = pd.concat(self._read_chunks(sorted({*indices.values(), *self._matching.rivals})))
        self._rival_cells = columns[list(self._matching.rivals)]
        cells = pd.DataFrame({role: columns[index] for role, index in indices.items()})
        self._use_cells(cells, [*file.notes, *self._header.notes])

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

    def require_choice(
        self, role: str, question: str, readings: Mapping[str, str], rows: Any = None, remedy: str = ""
    ) -> None:
        """Add a doubt with an option for each of the ``readings``, which give the effect of each heading.

        ``remedy`` is a change to the file that settles it too.
        """
        if role not in self and (heading := next(filter(None, readings), "")) in self._names:
            self.offers.setdefault(role, heading)
        flags = (f"{headings.columns_flag(role, name)} {effect}" for name, effect in readings.items())
        advice = f"{remedy}, or pass" if remedy else "Pass"
        place = self.path if rows is None else f"{self.path}, {self.line(rows)}"
        self.doubts.append(f"{place}: {question}. {advice} {', or '.join(flags)}.")

    def doubt_cells(
        self, role: str, question: str, readings: Mapping[str, str], rows: Any = None, remedy: str = ""
    ) -> None:
        """Call `require_choice`, unless ``--columns`` omits the role or confirms its column."""
        named = dict(self.options.columns).get(role)
        if named is not None and headings.confirms(role, named):
            self.note(f"{question}, but --columns settles it.", rows)
            return
        if role in self and not headings.confirms(role, used := self.headings[role]):
            readings = {name + headings.CONFIRMED * (name == used): readings[name] for name in readings}
        self.require_choice(role, question, readings, rows, remedy)

    def without(self, role: str, rival: str) -> dict[str, str]:
        """Return the reading in which the column ``rival`` does not get ``role``."""
        return {self.headings.get(role, ""): f"to ignore {shown(rival)}"}

    @contextmanager
    def deferring(self, role: str = "") -> Iterator[None]:
        """Add a `TraceError` to the ``faults``, except in a running shop, which sets its rows aside.

        An error in the column of a ``role`` that ``--columns`` does not name is only a doubt.
        """
        try:
            yield
        except TraceError as error:
            if self.options.live:
                raise
            if role and not self.is_named(role):
                self.doubts.append(f"{error} Correct it, or pass {headings.columns_flag(role)} to ignore it.")
            else:
                self.faults.append(str(error))

    def fault(self, wrong: Any, role: str, rule: str) -> None:
        """Call `refuse` while `deferring`, for cells that do not prevent further reading."""
        with self.deferring():
            self.refuse(wrong, role, rule)

    def ignore(self, role: str, reason: str) -> None:
        """Stop using a column, and note the reason."""
        self.note(f"{shown(self.headings.pop(role))} is ignored, because {reason}.")

    def is_named(self, role: str) -> bool:
        """Return whether ``--columns`` gives ``role`` a heading, or omits it."""
        return role in dict(self.options.columns)

    def rival_cells(self, *roles: str) -> dict[str, pd.Series]:
        """Return the unused columns (J,) by heading: those that suggest one of the ``roles``, or else all."""
        rivals = (index for index, role in self._matching.rivals.items() if role in roles or not roles)
        columns = {self._names[index]: self._rival_cells[index].loc[self.cells.index] for index in rivals}
        return {name: cells.mask(_is_missing(cells, ""), "") for name, cells in columns.items()}

    def line(self, rows: Any) -> str:
        """Name the first line that is marked in ``rows`` (J,), as in "line 7"."""
        return self._line_name(int(self.cells.index[int(np.argmax(rows))]))

    def example(self, role: str, rows: Any) -> str:
        """Format the first cell that is marked in ``rows`` (J,) for a message."""
        return shown(self.cells[role].iloc[int(np.argmax(rows))])

    def names(self, role: str, optional: bool = False) -> np.ndarray:
        """Return a column of names (J,)."""
        names = self.cells[role]
        self.fault((names == "") & (not optional), role, "must not be empty")
        rule = "must be a name, and not a mark for a missing value"
        self.fault(names.str.fullmatch(_MISSING_NAME) & (not self.options.plain), role, rule)
        return names.to_numpy()

    def merge_spellings(self, role: str) -> None:
        """Give an instance's names that differ only in case or spaces their most frequent spelling.

        Orders, and any names of a running shop, are identifiers, so they are doubted instead.
        """
        if role not in self or self.options.legacy:
            return
        cells = pd.concat([self.cells, self.machine_cells])
        keys = list(zip(cells.get("instance", [""] * len(cells)), cells[role].tolist(), strict=True))
        first: dict[tuple[str, str], str] = {}
        usual = {
            (shop, name): first.setdefault((shop, re.sub(_SPACES, "", plain_heading(name).casefold())), name)
            for (shop, name), _ in Counter(keys).most_common()
        }
        if twins := next(([name, other] for (_, other), name in usual.items() if name != other), None):
            spellings = f"{shown(self.headings[role])} has {twins[0]!a} and {twins[1]!a}"
            if role == "order" or self.options.live:
                readings = {self.headings[role]: "if they differ"}
                self.doubt_cells(role, spellings, readings, remedy="Use one spelling")
            else:
                self.note(f"{spellings}, which are read as one {role}.")
                cells = cells.assign(**{role: [usual[key] for key in keys]})
                self.machine_cells = cells.iloc[len(self.cells) :]
                self.replace_cells(cells.iloc[: len(self.cells)])

    def is_listed(self) -> np.ndarray:
        """Return a mask (J,) of the rows that come from a list of machines."""
        return self.cells.index.duplicated(keep=False)

    def order_keys(self) -> list[pd.Series]:
        """Return the columns (J,) that identify each row's order."""
        return [self.cells[role] for role in ("instance", "order") if role in self]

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
        return f"Columns: {', '.join(map(self._label, self.headings))}."

    def _use_cells(self, cells: pd.DataFrame, notes: Sequence[str] = ()) -> None:
        """Set the attributes, given the text of each role and any ``notes`` on the file."""
        self.notes = [*notes, *self._matching.notes]
        self.faults = list(self._matching.guesses)
        self.doubts: list[str] = []
        self.offers: dict[str, str] = {}
        indices = self._matching.indices
        self.headings = {
            role: self._names[indices[role]] for role in sorted(indices, key=indices.__getitem__)
        }
        if "time" not in self:  # a fault; any time will do to find the other doubts
            self.headings["time"], cells = "time", cells.assign(time="1 min")
        for role, given in self.options.columns:  # which may add a unit
            name = given.removesuffix(headings.CONFIRMED)
            if name and headings.unit_in(name) and folded(name) != folded(self.headings[role]):
                self.headings[role] = name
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
            if is_missing[role][~is_machine | (role in (*STATE, "places"))].all():
                self.ignore(role, "it is empty")

    def _header_in(self, head: str, required: Sequence[str]) -> Header | None:
        return find_header_with(head, required, partial(headings.role_of, options=self.options))

    def _check_header(self, required: Sequence[str], optional: Sequence[str]) -> None:
        place = f"{self.path}, line {self._header.line}"
        hint = "".join(f" {note}" for note in self._file.notes)  # the orders may be on another sheet
        self._matching = headings.match_columns(place, self._header.names, self.options, hint)

    def _decimal_of(self, column: str) -> decimals.Choice:
        cells = self.cells[column]
        numbers = cells[cells.str.fullmatch(decimals.NUMBER)]
        choice = self._decimal_rule.choose(decimals.Clues().add(pa.array(numbers)))
        is_usual = column == "quantity" or (self.separator, choice.sign) == (",", ".")  # to have thousands
        is_clear = is_usual and not choice.unfounded and choice.sign not in choice.doubtful
        return decimals.Choice(choice.sign) if is_clear else choice

    def _label(self, column: str) -> str:
        heading = self.headings[column]
        return column if folded(heading) == column else f"{column} ({shown(heading)})"


def narrowed(cells: pd.Series) -> pd.Series:
    """Return the ``cells`` with ASCII in place of the full-width characters of East Asian keyboards."""
    return cells.str.translate(_NARROW) if cells.str.contains("[\uff01-\uff5e]").any() else cells


def _is_missing(cells: pd.Series, role: str) -> np.ndarray:
    marks = [mark for mark in MISSING_TEXTS if role != "unavailable_until" or mark not in _NO_END]
    return pc.is_in(pc.utf8_lower(pa.array(cells)), pa.array(marks)).to_numpy(zero_copy_only=False)
