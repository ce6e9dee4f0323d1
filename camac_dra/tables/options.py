"""The user's options for reading a table, and the code that finds the columns they refer to."""

from collections.abc import Sequence
from dataclasses import dataclass

from camac_dra.tables.cells.timestamps import SECONDS_PER_UNIT
from camac_dra.tables.columns import Kind
from camac_dra.tables.table import Table
from camac_dra.tables.text.layout import plain_heading
from camac_dra.utils.errors import TraceError

NONE = "none"  # for --agent and --resource: no column has that role
ROWS = "rows"  # for --amount: each row counts as 1
FREE = "free"  # as in --amount free:spaces: the demand is the capacity minus the column
AGGREGATIONS = ("sum", "mean", "increase", "held", FREE)  # aggregations, as in --amount mean:cpu
_OPTIONS = {
    "agent": "--agent",
    "resource": "--resource",
    "kind": "--kind",
    "quota": "--quotas (if not a file)",
}
ORDERS = ("dmy", "mdy")  # of day, month and year, as in --time dmy:Date
UNITS = {"microseconds": 1e-6, "milliseconds": 1e-3} | {
    f"{name}s": one for name, one in SECONDS_PER_UNIT.items()
}
"""The length in seconds of each unit for numeric times, as in --time hours:arrival."""


@dataclass(frozen=True)
class Columns:
    """The user's choice of table columns for the time, agent, resource and amount.

    Each column is given by its heading or its number. A field that is None is inferred from the table.

    - ``time`` may list several columns, separated by commas. The prefix "dmy:" or "mdy:" says whether dates
      begin with the day or the month. A prefix such as "hours:" gives the unit of numeric times
      and durations.
    - ``agent`` and ``resource`` may be "none" if the table has no such column.
    - ``amount`` may list several columns too, or may be "rows" to count each row as 1.

    A prefix on ``amount`` says how to read the values:

    - "sum:" for events, which are added up;
    - "mean:" for measurements, which are averaged;
    - "increase:" for a cumulative counter;
    - "held:" for units that a job occupies until it ends;
    - "free:" for unused units, which are subtracted from a capacity column.
    """

    time: str | None = None
    agent: str | None = None
    resource: str | None = None
    amount: str | None = None
    kind: str | None = None  # splits each agent into one agent per kind of work
    decimal: str | None = None  # the decimal separator
    sheet: str | None = None  # of a workbook
    quota: str | None = None  # the column with each agent's quota
    step: str | None = None  # such as 15min, or "auto": short enough for sessions and deadlines
    max_dropped: float | None = None  # the percentage of the demand that unusable rows may hold; by default 2


@dataclass(frozen=True)
class RoleOverrides:
    """The column roles that are fixed by the user's options or by the file format."""

    time: Sequence[str] = ()
    agent: str | None = None  # "": the table has no agent column
    resource: str | None = None
    amounts: Sequence[str] = ()
    how: str = ""  # one of AGGREGATIONS
    kind: str | None = None
    quota: str | None = None
    unit: str = ""  # of the time, one of UNITS

    @classmethod
    def of(cls, table: Table, columns: Columns) -> RoleOverrides:
        """Look up the table columns that the user's options refer to.

        Raises:
            TraceError: an option names an unknown column, or --amount names a non-numeric one.
        """
        values = {**table.roles, **{role: text for role, text in vars(columns).items() if text}}
        how, values["amount"] = _split_prefix(values.get("amount", ""), AGGREGATIONS)
        _, values["time"] = _split_prefix(values.get("time", ""), ORDERS)
        unit, values["time"] = _split_prefix(values["time"], [*UNITS, *(one[:-1] for one in UNITS)])
        time, amounts = (_resolve_columns(table, values[role], f"--{role}") for role in ("time", "amount"))
        for name in amounts:
            if name in _names(table) and (kind := table.column(name).kind) is not Kind.NUMBER:
                raise TraceError(
                    f"{table.name}: --amount must be a column of numbers, got {name!r} ({kind.value})"
                )
        names = {role: _resolve_column(table, values.get(role), option) for role, option in _OPTIONS.items()}
        return cls(time=time, amounts=amounts, how=how, unit=unit and unit.removesuffix("s") + "s", **names)

    @property
    def others(self) -> set[str]:
        """The columns of ``--kind`` and ``--quotas`` that are not also the agent, resource or amount."""
        return {*filter(None, (self.kind, self.quota))} - {self.agent, self.resource, *self.amounts}


def day_first(columns: Columns) -> bool | None:
    """Return whether ``--time`` specifies day-first dates, or None if it specifies no order."""
    order, _ = _split_prefix(columns.time or "", ORDERS)
    return order == "dmy" if order else None


def _split_prefix(text: str, prefixes: Sequence[str]) -> tuple[str, str]:
    """Split an option's value, such as "mean:cpu", into its prefix and the rest."""
    prefix, colon, rest = text.partition(":")
    return (prefix, rest) if colon and prefix in prefixes else ("", text)


def _names(table: Table) -> list[str]:
    return [column.name for column in table.columns]


def _resolve_column(table: Table, text: str | None, option: str) -> str | None:
    if text == NONE and option in ("--agent", "--resource") and NONE not in _names(table):
        return ""
    return text and table.named(text, option)


def _resolve_columns(table: Table, text: str, option: str) -> list[str]:
    """Return the columns listed in ``text``, separated by commas. A name may itself contain commas."""
    names = _names(table)
    parts = text.split(",") if text else []
    resolved = []
    if text == ROWS and option == "--amount" and ROWS not in names:
        return [ROWS]
    while parts:
        joined = {size: ",".join(parts[:size]).strip() for size in range(len(parts), 1, -1)}
        size = next(
            (size for size, name in joined.items() if name in names or plain_heading(name) in names), 1
        )
        resolved.append(table.named(",".join(parts[:size]).strip(), option))
        del parts[:size]
    return list(dict.fromkeys(resolved))
