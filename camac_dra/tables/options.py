"""What the user says about a table: the options, and the columns that they name."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from camac_dra.tables.cells.timestamps import SECONDS_PER_UNIT
from camac_dra.tables.columns import Kind
from camac_dra.tables.table import Table
from camac_dra.utils.errors import TraceError

NONE = "none"  # for --agent and --resource: no column has that role
ROWS = "rows"  # for --amount: each row counts as 1
FREE = "free"  # as in --amount free:spaces: the demand is the capacity minus the column
HOW = ("sum", "mean", "increase", "held", FREE)  # what is made of amounts, as in --amount mean:cpu
_OPTIONS = {
    "agent": "--agent",
    "resource": "--resource",
    "kind": "--kind",
    "quota": "--quotas is no file, and",
}
ORDERS = ("dmy", "mdy")  # of day, month and year, as in --time dmy:Date
UNITS = {"microseconds": 1e-6, "milliseconds": 1e-3} | {
    f"{name}s": one for name, one in SECONDS_PER_UNIT.items()
}
"""Seconds of the units that plain numbers may have, as in --time hours:arrival."""


@dataclass(frozen=True)
class Columns:
    """Which columns of a table say what, by their names or numbers; None: found by what they hold.

    ``time`` and ``amount`` may list several columns with commas between them. ``agent`` and ``resource`` may
    be "none". ``amount`` may be "rows", and may begin with "sum:", "mean:", "increase:", "held:" or "free:".
    ``time`` may begin with "dmy:" or "mdy:", or with the unit of plain numbers, such as "hours:".
    """

    time: str | None = None
    agent: str | None = None
    resource: str | None = None
    amount: str | None = None
    kind: str | None = None  # parts of each agent's demand; each is an agent of its own
    decimal: str | None = None  # the sign before decimals
    sheet: str | None = None  # of a workbook
    quota: str | None = None  # what each agent has, which is no demand
    step: str | None = None  # such as 15min, or "auto": short enough for sessions and the patience


@dataclass(frozen=True)
class Told:
    """The names of the columns that options, or a file's format, give a role."""

    time: Sequence[str] = ()
    agent: str | None = None  # empty: there is none
    resource: str | None = None
    amounts: Sequence[str] = ()
    how: str = ""  # one of HOW
    kind: str | None = None
    quota: str | None = None
    unit: str = ""  # of the time, one of UNITS

    @classmethod
    def of(cls, table: Table, columns: Columns) -> Told:
        """Return what options say about a table.

        Raises:
            TraceError: an option names no column, or --amount names one without numbers.
        """
        given = {**table.roles, **{role: text for role, text in vars(columns).items() if text}}
        how, given["amount"] = _prefixed(given.get("amount", ""), HOW)
        _, given["time"] = _prefixed(given.get("time", ""), ORDERS)
        unit, given["time"] = _prefixed(given["time"], [*UNITS, *(one[:-1] for one in UNITS)])
        time, amounts = (_several(table, given[role], f"--{role}") for role in ("time", "amount"))
        for name in amounts:
            if name in _names(table) and (kind := table.column(name).kind) is not Kind.NUMBER:
                raise TraceError(
                    f"{table.name}: --amount must be a column of numbers, got {name!r} ({kind.value})"
                )
        names = {role: _one(table, given.get(role), option) for role, option in _OPTIONS.items()}
        return cls(time=time, amounts=amounts, how=how, unit=unit and unit.removesuffix("s") + "s", **names)

    @property
    def others(self) -> set[str]:
        """The columns that have a role other than when, who, what or how much."""
        return {*filter(None, (self.kind, self.quota))} - {self.agent, self.resource, *self.amounts}


def day_first(columns: Columns) -> bool | None:
    """Return whether the user says that dates begin with the day; None if nothing is said."""
    order, _ = _prefixed(columns.time or "", ORDERS)
    return order == "dmy" if order else None


def _prefixed(text: str, prefixes: Sequence[str]) -> tuple[str, str]:
    """Return the prefix of an option's value, such as mean of mean:cpu, and the rest."""
    prefix, colon, rest = text.partition(":")
    return (prefix, rest) if colon and prefix in prefixes else ("", text)


def _names(table: Table) -> list[str]:
    return [column.name for column in table.columns]


def _one(table: Table, text: str | None, option: str) -> str | None:
    if text == NONE and option in ("--agent", "--resource") and NONE not in _names(table):
        return ""
    return text and table.named(text, option)


def _several(table: Table, text: str, option: str) -> list[str]:
    """Return the columns in a list with commas between them; their names may have commas too."""
    names = _names(table)
    parts = text.split(",") if text else []
    found = []
    if text == ROWS and option == "--amount" and ROWS not in names:
        return [ROWS]
    while parts:
        size = next((size for size in range(len(parts), 1, -1) if ",".join(parts[:size]).strip() in names), 1)
        found.append(table.named(",".join(parts[:size]).strip(), option))
        del parts[:size]
    return list(dict.fromkeys(found))
