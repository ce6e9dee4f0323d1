"""The rows of a table that can be used, and what is said of the others.

J rows, A columns of amounts.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np
import pandas as pd

from camac_dra.tables.cells.texts import few
from camac_dra.tables.cells.timestamps import DAY
from camac_dra.tables.columns import Column, Kind, measure_different_things
from camac_dra.tables.inference.durations import durations, limits_in, time_limit
from camac_dra.tables.inference.evidence import LOOKED_AT, MOST, hardly_repeat, repeats
from camac_dra.tables.inference.roles import Roles
from camac_dra.tables.inference.steps import FEWEST
from camac_dra.tables.inference.time_columns import When
from camac_dra.tables.rows.counters import increases, is_counter
from camac_dra.tables.table import Table
from camac_dra.utils.errors import TraceError

_FEW_SIZES = 20  # different amounts, or columns, that are few
_ALIKE = 0.1  # by which lengths may differ
_MISTAKEN = 0.01  # largest share of rows that may have a wrong time
_CHANGED = 0.2  # of the cells, that are empty at least where only changes are written
_NIGHTS = 3  # when clocks may have gone back
_MANY = 50  # columns of amounts, from which on each is an agent's own
_FAR, _SURE = 0.25, 100  # of the time that the others take, where there are so many rows, or else more


@dataclass
class Rows:
    """Who wants how much of what, and when."""

    times: np.ndarray  # (J,)
    who: np.ndarray  # (J,) codes
    what: np.ndarray  # (J,) codes
    amounts: np.ndarray  # (J, A) NaN where there is none
    # (J,) how long units are held, as times are; inf: there is no end yet, NaN: nobody knows. None: nothing
    # says so.
    lasts: np.ndarray | None
    end: Sequence[str]  # the columns that say so
    counted: bool = False  # whether amounts are the increases of counters
    sessions: bool = False  # whether amounts are energy that is used up while the rows last
    limits: np.ndarray | None = None  # (J,) requested times, as times are; None: no column has them
    limit_column: str | None = None

    def series(self) -> np.ndarray:
        """Return a number for each agent and what it asks for (J,)."""
        resources = int(self.what.max(initial=0)) + 1
        return self.who if resources == 1 else self.who.astype(np.int64) * resources + self.what

    @property
    def written_on_change(self) -> bool:
        """Whether each row has the amounts of a few columns only, those that changed."""
        return self.amounts.shape[1] > _FEW_SIZES and np.isfinite(self.amounts).mean() < 1 - _CHANGED

    def only(self, these: np.ndarray) -> Rows:
        """Return the rows that a mask (J,) selects; if these are all, they are not copied."""
        if these.all():
            return self
        return replace(
            self,
            times=self.times[these],
            who=self.who[these],
            what=self.what[these],
            amounts=self.amounts[these],
            lasts=None if self.lasts is None else self.lasts[these],
            limits=None if self.limits is None else self.limits[these],
        )


def usable_rows(roles: Roles, table: Table) -> Rows:
    """Return the rows that have a time, names and an amount; those below 0 are left out.

    Raises:
        TraceError: many rows are of no use, or it is unclear what a cell means.
    """
    when = roles.when
    good = np.isfinite(roles.when.times)
    times = table.column(when.names[0])
    table.refuse_unclear(times)
    for name in (times.name, *when.end):
        table.refuse_mixed(table.column(name))
    table.leave_out(~good, "no time in", times, option="--time COLUMN")
    for role, column in (("agent", roles.who), ("resource", roles.what)):
        if column is not None:
            table.leave_out(
                (column.codes < 0) & good, "no", column, option=f"--{role} COLUMN or --{role} none"
            )
            good &= column.codes >= 0
    amounts = _amounts(roles, table)
    who, what = (one.codes if one else np.zeros(len(good), np.int32) for one in (roles.who, roles.what))
    empty = good & np.all([one.codes < 0 for one in roles.amounts], axis=0)
    nothing = "nothing in" if len(roles.amounts) == 1 else "no amount in any column, including"
    table.leave_out(empty, nothing, roles.amounts[0], most=1.0)  # many tables leave 0 blank
    good &= np.isfinite(amounts).any(axis=1)
    far = np.zeros(len(good), bool)
    far[good] = _far_away(when.times[good])
    table.leave_out(far, "a time far from all others in", times)
    good &= ~far
    table.leave_out(
        summed := good & _sum_up(when, good), "a time that covers many others, as a sum has, in", times
    )
    rows = Rows(when.times, who, what, amounts, *durations(roles, table.columns), sessions=roles.sessions)
    if rows.lasts is not None and (limit := time_limit(roles, table.columns, rows.lasts, rows.end)):
        rows.limits = limits_in(limit, roles)
        rows.limit_column = limit.name
    rows = rows.only(good & ~summed)
    if roles.how == "held" and rows.lasts is None:
        raise TraceError(
            f"{table.name}: --amount held: needs an end or a duration, got none: say --time START,END"
        )
    jobs = not roles.readings and any(
        one.says("held") for one in roles.amounts
    )  # those of an array are alike
    if when.dates and not jobs and (again := _said_again(rows)).any():
        table.notes.append(f"{again.sum():,} of {len(again):,} rows repeat others: they count once.")
        rows = rows.only(~again)
    if roles.how in ("", "increase"):
        _take_increases(roles, rows, table.notes)
    return rows.only(np.isfinite(rows.amounts).any(axis=1))


def _amounts(roles: Roles, table: Table) -> np.ndarray:
    """Return the amounts (J, A), with NaN for cells that are no number, negative or absurdly large."""
    amounts = np.empty((len(table.lines), len(roles.amounts)))
    of_agents = roles.who is None and not measure_different_things(roles.amounts)
    for place, column in enumerate(roles.amounts):
        table.refuse_unclear(column)
        values = column.rows()
        table.leave_out(
            np.isnan(values) & (column.codes >= 0), "no number in", column, option="--amount COLUMN"
        )
        table.leave_out(values < 0, "a negative", column, option="--amount COLUMN")
        table.leave_out(values > MOST, f"more than {MOST:g} in", column, option="--amount COLUMN")
        amounts[:, place] = np.where((values >= 0) & (values <= MOST), values, np.nan)
        if of_agents:  # in the unit of the first
            amounts[:, place] *= (column.unit or 1.0) / (roles.amounts[0].unit or 1.0)
    return amounts


def _take_increases(roles: Roles, rows: Rows, notes: list[str]) -> None:
    """Replace the readings of counters by their increases, unless another column has these already."""
    counters = dict[int, list[str]]()  # by column of amounts: the resources that count up
    kinds = [np.flatnonzero(rows.what == code) for code in np.unique(rows.what)]
    for place, column in enumerate(roles.amounts):
        for own in kinds:  # some resources may be counters and others not
            read = rows.amounts[:, place], rows.times, rows.who
            sample = (one[own[:LOOKED_AT]] for one in read)
            if roles.how or is_counter(*sample, likely=column.says("counter")):
                rows.amounts[own, place] = increases(*(one[own] for one in read))
                name = roles.what.names()[rows.what[own[0]]] if roles.what else column.name
                counters.setdefault(place, []).append(name)
    totals = np.nansum(rows.amounts, axis=0)  # (A,)
    plain = np.delete(totals, list(counters))
    again = [
        place for place in counters if len(totals) <= _MANY and np.isclose(plain, totals[place], _ALIKE).any()
    ]
    for place in reversed(again):
        roles.unused[roles.amounts.pop(place).name] = "counts what another column says"
    rows.amounts, rows.counted = (
        np.delete(rows.amounts, again, axis=1) if again else rows.amounts,
        len(counters) > len(again),
    )
    if names := [repr(name) for place in counters if place not in again for name in counters[place]]:
        notes.append(
            f"{few(names)} {'counts' if len(names) == 1 else 'count'} up: the increase is the demand."
        )


def held_until_changed(rows: Rows) -> np.ndarray | None:
    """Return how long each amount holds (J,), inf for the last ones, where rows come as amounts change.

    A door reports 1 and then 0.
    """
    if rows.amounts.shape[1] != 1 or not (rows.amounts[:LOOKED_AT] == 0).mean() > _CHANGED:
        return None
    order = np.lexsort((rows.times, rows.series()))
    if not hardly_repeat(rows.amounts[order, 0], rows.series()[order]):
        return None
    own = np.diff(rows.series()[order]) == 0  # rows that come after one of the same series
    lasts = np.full(len(order), np.inf)
    lasts[order[:-1][own]] = np.diff(rows.times[order])[own]
    return lasts


def _said_again(rows: Rows) -> np.ndarray:
    """Return which rows (J,) say again what another one of the same time says, as one for each remark does.

    Requests of equal size are no such rows: of these, some differ.
    """
    again = np.zeros(len(rows.times), bool)
    order = np.lexsort((rows.series(), rows.times))
    same = repeats(rows.times[order]) & repeats(rows.series()[order])
    later = order[1:][same]  # rows, each after one of the same time
    if len(np.unique(rows.times[later] // DAY)) <= _NIGHTS:
        return again
    amounts = np.nan_to_num(rows.amounts[later])
    alike = (amounts == np.nan_to_num(rows.amounts[order[:-1][same]])).all(axis=1)
    if len(np.unique(amounts, axis=0)) > _FEW_SIZES and alike.mean() > 1 - _MISTAKEN:
        again[later[alike]] = True
    return again


def _far_away(times: np.ndarray) -> np.ndarray:
    """Return which of times (J,) are so far from nearly all others that they are mistakes, such as 2042."""
    if len(times) < FEWEST:
        return np.zeros(len(times), bool)
    ordered = np.sort(times)
    few = max(1, int(_MISTAKEN * len(times)))
    far = _FAR * max(1.0, _SURE / len(times)) * (ordered[-1 - few] - ordered[few])
    before = np.flatnonzero(np.diff(ordered[: few + 1]) > far)
    after = np.flatnonzero(np.diff(ordered[-1 - few :]) > far)
    first = ordered[before[-1] + 1] if len(before) else ordered[0]
    last = ordered[-1 - few + after[0]] if len(after) else ordered[-1]
    return (times < first) | (times > last)


def _sum_up(when: When, good: np.ndarray) -> np.ndarray:
    """Return which rows (J,) last for most of the time of a table in which all others last equally long."""
    if when.lasts is None or not good.any():
        return np.zeros(len(good), bool)
    usual = np.median(np.nan_to_num(when.lasts[good], posinf=0.0))
    span = np.ptp(when.times[good])
    alike = np.abs(when.lasts[good] - usual) <= _ALIKE * usual
    return (
        (when.lasts > span / 2)
        & np.isfinite(when.lasts)
        & (alike.mean() > 1 - _MISTAKEN)
        & (usual < span / 4)
    )


def largest(roles: Roles, table: Table, column: Column) -> dict[str, dict[str, float]]:
    """Return the largest number that a column has, by who asks and what is asked for.

    Raises:
        TraceError: the column has no numbers, or does not say whose they are, or of what.
    """
    kinds = roles.what.names() if roles.what else [one.name for one in roles.amounts]
    if roles.who is None or column.kind is not Kind.NUMBER or not (roles.what or len(kinds) == 1):
        rule = (
            "must be a file, or a column of numbers beside one that says who asks, and one that says for what"
        )
        raise TraceError(f"{table.name}: --quotas {rule}, got {column.name!r}")
    table.refuse_unclear(column)
    what = roles.what.codes if roles.what else 0
    rows = pd.DataFrame({"who": roles.who.codes, "what": what, "has": column.rows()})
    cells = zip(column.texts.to_pylist(), column.values, strict=True)
    if odd := next((text for text, value in cells if "%" in text or not value >= 0.0), None):
        raise TraceError(f"{table.name}: --quotas must have 0 units or more in {column.name!r}, got {odd!r}")
    quotas = rows[(rows >= 0).all(axis=1)].groupby(["who", "what"])["has"]
    most = quotas.max()
    if (quotas.min() < most).any():
        table.notes.append(f"{column.name!r} varies within a team: its largest value is the quota.")
    names = roles.who.names()
    found = dict[str, dict[str, float]]()
    for one, kind, has in most.reset_index().itertuples(index=False):
        found.setdefault(names[one], {})[kinds[kind]] = float(has)
    return found
