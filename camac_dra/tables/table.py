"""A table of parsed columns, with notes about its unusable rows.

Shapes: J rows, D distinct cells in a column.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np

from camac_dra.tables.cells.headings import has_topic, is_total_label
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.cells.timestamps import in_both_orders
from camac_dra.tables.columns import Column, Kind, parse_columns
from camac_dra.tables.io.files import MAX_STRAY_LINES, Cells, read_cells
from camac_dra.tables.job_steps import find_job_steps
from camac_dra.tables.slurm import drop_truncated_amounts, is_sacct, memory_of_jobs
from camac_dra.tables.text.decimals import OTHER
from camac_dra.tables.text.layout import plain_heading
from camac_dra.utils import shell
from camac_dra.utils.errors import TraceError, check_one_of, refuse_doubts

MAX_DROPPED = 2.0  # per cent of the demand that unusable rows may hold by default
_MAX_UNUSABLE_SHARE = 0.2  # of the rows


@dataclass
class Table:
    """Parsed columns, and the location of each row in the source file."""

    name: str  # for messages
    columns: list[Column]
    lines: np.ndarray  # (J,) rows of the file, counted from 0
    place_of: Callable[[int], str]  # formats the location of such a row, for messages
    notes: list[str] = field(default_factory=list)
    roles: Mapping[str, str] = field(default_factory=dict)  # column names by role, if the format sets them
    in_file: Sequence[str] = ()  # the original headings, before columns were split or unpivoted
    cut_amounts: Sequence[str] = ()  # columns that were emptied, since sacct cut their cells short
    runtime: Column | None = None  # in seconds, if the format defines it
    doubts: list[str] = field(default_factory=list)  # see `doubt`
    guesses: list[str] = field(default_factory=list)  # doubts about prices that a stored run overlooks
    losses: dict[str, float] = field(default_factory=dict)  # by fault: the share of the demand that it cost

    @classmethod
    def of(
        cls, name: str, cells: Cells, decimal: str | None = None, *, day_first: bool | None = None
    ) -> Table:
        """Parse cells into a table.

        Empty rows and Slurm job steps are dropped. So are rows without a time, such as a row of totals,
        unless they are `records`.
        """
        if decimal and decimal not in (",", "."):
            raise TraceError(f"{name}: --decimal must be ',' or '.', got {decimal!r}")
        cells, cut = drop_truncated_amounts(cells)
        columns = parse_columns(cells, decimal, day_first=day_first)
        lines = np.arange(len(columns[0].codes), dtype=np.int32)
        columns = [memory_of_jobs(column, columns) for column in columns]
        table = cls(name, columns, lines, cells.place_of, list(cells.notes), cells.roles, cells.names, cut)
        table.losses |= cells.losses
        table._note_doubtful_decimals()
        table = table.only(np.any([column.codes >= 0 for column in columns], axis=0))
        if (parts := find_job_steps(name, table.columns)).any():
            table.notes.append(f"{count_rows(parts, 'is a step', 'are steps')} of other jobs: left out.")
            table = table.only(~parts)
        times = [column for column in table.columns if column.kind is Kind.TIME]
        if not times or is_sacct(cells.names):  # a pending job may have no time yet
            return table
        if table.doubt_date_order(times[0]):  # the rows with a readable date may show other doubts
            return table.only(np.isfinite(times[0].rows()))
        if (timeless := np.all([np.isnan(column.rows()) for column in times], axis=0)).any():
            timeless &= ~table.records()
            table.leave_out(timeless, "no time in", times[0])
        return table.only(~timeless)

    def records(self) -> np.ndarray:
        """Return a mask (J,) of the rows that may hold demand: totals, means and lines of text do not."""
        numbers = [np.isfinite(one.rows()) for one in self.columns if one.kind is Kind.NUMBER]
        filled = np.sum([one.codes >= 0 for one in self.columns], axis=0)
        records = np.any(numbers, axis=0) if numbers else filled >= min(2, len(self.columns))
        for column in self.columns:
            if column.kind is Kind.NAME or (column.kind is Kind.TIME and np.isnan(column.values).any()):
                totals = [
                    any(map(is_total_label, text.split()))
                    or (
                        column.kind is Kind.TIME
                        and (has_topic(text, "statistic") or has_topic(text, "limit"))
                    )
                    for text in column.names()
                ]
                records &= column.rows(np.array(totals, float)) != 1.0
        return records

    def only(self, these: np.ndarray) -> Table:
        """Return the table restricted to the rows in a mask (J,)."""
        if these.all():
            return self
        return replace(
            self,
            columns=[one.only(these) for one in self.columns],
            lines=self.lines[these],
            runtime=self.runtime and self.runtime.only(these),
        )

    def named(self, column: str, option: str) -> str:
        """Return the name of the column that the user selected with a command-line option.

        ``column`` is either a heading or a column number. The selected column must not be empty.
        """
        names = [one.name for one in self.columns]
        if column not in names:
            column = plain_heading(column)
        numbered = self.in_file or names
        if column not in names and column.isdecimal() and 1 <= int(column) <= len(numbered):
            column = numbered[int(column) - 1]
        filled = [one.name for one in self.columns if one.kind is not Kind.NOTHING]
        return str(check_one_of(f"{self.name}: {option}", column, filled, TraceError))

    def column(self, name: str) -> Column:
        """Return the column with the given name."""
        return next(column for column in self.columns if column.name == name)

    def doubt(self, message: str) -> None:
        """Record a reason to refuse the table, with its remedy. Reading goes on, to find the others."""
        self.doubts.append(f"{self.name}: {message}")

    def check_unambiguous(self, column: Column, time_columns: Sequence[str] = ()) -> None:
        """Add a doubt if a cell of ``column`` can be read in two ways, as 01/02/2024 or 1,234 can.

        If the time spans several columns, the message's advice needs their names, ``time_columns``.
        """
        if column.doubt:
            self.doubt(column.doubt)
        if column.unclear:
            selection = ",".join(time_columns) or column.name
            dmy, mdy = (shell.quote(f"{order}:{selection}") for order in ("dmy", "mdy"))
            doubt = {
                Kind.TIME: f"the day or the month could come first. Pass --time {dmy} or --time {mdy}",
                Kind.NUMBER: "the separator may mark thousands or decimals. Pass --decimal , or --decimal .",
            }[column.kind]
            place = self._locate_text(column, column.unclear)
            self.doubts.append(
                f"{self.name}, {place}: {column.unclear!r} in {column.name} is ambiguous: {doubt}"
            )

    def doubt_date_order(self, column: Column) -> bool:
        """Add a doubt, and return true, if some dates begin with the day and others with the month."""
        unread = column.kind is Kind.TIME and np.isnan(column.values).any()
        if texts := unread and in_both_orders(column.texts):
            day, month = (f"{text!r} ({self._locate_text(column, text)})" for text in texts)
            self.doubt(
                f"column {column.name!r} mixes date formats: the day comes first in {day}, but the month "
                f"comes first in {month}. Rewrite all dates in the form 2024-12-31"
            )
        return bool(texts)

    def _note_doubtful_decimals(self) -> None:
        """Add a note on the columns whose decimal separator may be wrong, one for each separator."""
        for sign, other in OTHER.items():
            if columns := [one for one in self.columns if one.decimal.doubtful and one.decimal.sign == sign]:
                first = columns[0]
                where = f"{first.name!r} ({self._locate_text(first, first.decimal.doubtful)})"
                note = f"{first.decimal.describe(where)} If it does, pass --decimal {other!r}."
                if columns[1:]:
                    note += f" The same applies to {abridge(repr(one.name) for one in columns[1:])}."
                self.notes.append(note)

    def _locate_text(self, column: Column, text: str) -> str:
        """Return the file location of the first row in which a column has the given text."""
        row = int((column.codes == column.texts.index(text).as_py()).argmax())
        return self.place_of(int(self.lines[row]))

    def leave_out(
        self,
        wrong: np.ndarray,
        what: str,
        column: Column,
        *,
        option: str = "",
        most: float = _MAX_UNUSABLE_SHARE,
        row_demand: np.ndarray | None = None,
    ) -> str:
        """Add a note that tells the user that the rows marked in ``wrong`` (J,) are unusable and left out.

        This method only describes the rows, and returns that description; the caller removes them. If each
        row's demand (J,) is given, their share of it goes into `losses`.

        A larger share of the rows than ``most`` is a `doubt`, which suggests ``option`` for another column.
        """
        if not wrong.any():
            return ""
        row = int(wrong.argmax())
        cell = f" ({str(column.texts[int(column.codes[row])])!r})" if column.codes[row] >= 0 else ""
        place = self.place_of(int(self.lines[row]))
        problem = f"{count_rows(wrong)} {what} {column.name!r}, such as {place}{cell}"
        if wrong.mean() > most:
            hint = f". If that is the wrong column, pass {option}" * bool(option)
            self.doubt(f"has too many unusable rows: {problem}{hint}")
            return ""
        self.notes.append(f"{problem}: left out.")
        if row_demand is not None:
            self.losses[problem] = row_demand[wrong].sum() / (row_demand.sum() or 1.0)
        return problem

    def count_unknown_loss(self, problem: str, wrong: np.ndarray, weight: float = 1.0) -> None:
        """Add the share of the rows (J,) whose demand is unknown to `losses`, unless they are very few."""
        if problem and np.count_nonzero(wrong) > MAX_STRAY_LINES:
            self.losses[problem] = weight * float(wrong.mean())

    def check_losses(self, limit: float | None) -> None:
        """Add a doubt if unusable rows cost more than ``limit`` per cent of the demand, by default 2."""
        if limit is not None and not 0.0 <= limit <= 100.0:
            raise TraceError(f"--max_dropped: must be a percentage from 0 to 100, got {limit:g}")
        if (lost := 100.0 * min(sum(self.losses.values()), 1.0)) > (MAX_DROPPED if limit is None else limit):
            faults = "; ".join(fault for fault, share in self.losses.items() if share)
            remedy = f"Correct them, or pass --max_dropped {np.ceil(lost):g} to leave them out"
            self.doubt(f"{faults}. That is about {lost:.1f}% of the demand. {remedy}")


def count_rows(marked: np.ndarray, singular: str = "has", plural: str = "have") -> str:
    """Count the rows of a mask (J,), as in "3 of 400 rows have"."""
    return f"{marked.sum():,} of {len(marked):,} rows {singular if marked.sum() == 1 else plural}"


def read_table(path: str | Path, decimal: str | None = None, sheet: str | None = None) -> Table:
    """Read a file into a table of parsed columns.

    Args:
        path: the table's file.
        decimal: the decimal separator; inferred from the cells if None.
        sheet: the sheet of a workbook; the first non-empty one if None.

    Raises:
        TraceError: the file is unreadable, too large, or not a table.
    """
    table = Table.of(str(path), read_cells(Path(path), sheet), decimal)
    refuse_doubts(table.doubts)
    return table
