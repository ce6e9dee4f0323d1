"""Select the usable rows of a table, report those that are left out, and read meters as increases.

Shapes: J rows, A amount columns.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import pandas as pd

from camac_dra.apps.planning.demand.inference.durations import (
    are_held,
    are_jobs,
    infer_durations,
    limits_in,
    time_limit,
)
from camac_dra.apps.planning.demand.inference.roles import Roles
from camac_dra.tables.cells.headings import unit_time
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.tables.columns import Column, Kind, are_different_metrics
from camac_dra.tables.inference.evidence import MAX_AMOUNT, SAMPLE_ROWS, hardly_repeat, pairs, repeats
from camac_dra.tables.inference.steps import MIN_STEPS
from camac_dra.tables.inference.time_columns import TimeCandidate
from camac_dra.tables.mixed_units import mixed_units
from camac_dra.tables.table import Table, count_rows
from camac_dra.utils.errors import TraceError

ROUNDED_TOTAL = 1e-3  # relative tolerance
_NOISE = 0.01  # of the mean amount; a smaller negative reading is a meter's 0
_FEW_SIZES = 20  # up to this many distinct amounts, or columns, count as few
_RELATIVE_TOLERANCE = 0.1  # for durations and totals that count as equal
_MAX_WRONG_SHARE = 0.01  # largest share of rows that may have a wrong time
_CHANGE_LOG_SHARE = 0.2  # minimum share of empty or zero cells in a table that only records changes
_MAX_CLOCK_CHANGE_DAYS = 3  # duplicates on up to this many days may be due to clocks going back
_MANY_COLUMNS = 50  # with more amount columns, each is taken to belong to a different agent
_OUTLIER_GAP = 0.25  # the gap that makes a time an outlier, as a share of the span of the other rows
_OUTLIER_ROWS = 100  # with fewer rows, that gap must be proportionally larger
_LONGEST_STAY = 180 * DAY  # of a job in a scheduler; less than a mistyped year

_MIN_READINGS = 100  # needed to recognize a counter
_FEW_READINGS = 20  # enough if the heading suggests a counter
_FAR_ABOVE = 20  # with few readings, each must exceed this multiple of the mean increase
_MIN_RISING_SHARE = 0.1  # of the readings, that exceed the previous one
_MAX_RESET_SHARE = 0.01  # of the readings, that are below the previous one
_MAX_DAILY_RESET_SHARE = 0.1  # the same, if the heading suggests a counter
_NEAR_0 = 0.05  # a drop to at most this share of the previous reading is a reset
_MAX_CORRECTION_SHARE = 0.05  # drops other than resets, as a share of all increases
_SAWTOOTH_SHARE = 0.9  # share of equal increases that makes a sawtooth rather than a counter


@dataclass
class Rows:
    """The time, agent, resource and amounts of each usable row."""

    index: np.ndarray  # (J,) in the table
    times: np.ndarray  # (J,)
    agent: np.ndarray  # (J,) codes
    resource: np.ndarray  # (J,) codes
    amounts: np.ndarray  # (J, A) NaN if missing
    # (J,) durations in the unit of the times: inf if still running, NaN if unknown. None: no column has them.
    durations: np.ndarray | None
    end: Sequence[str]  # the columns that give the end or duration
    jobs: bool = False  # whether rows are jobs or sessions, rather than readings or instant events
    counted: bool = False  # whether amounts are the increases of counters
    sessions: bool = False  # whether amounts are energy that is consumed while the rows last
    limits: np.ndarray | None = None  # (J,) time limits in the unit of the times; None: no column has them
    limit_column: str | None = None

    def series(self) -> np.ndarray:
        """Return a series ID (J,) for each row. Rows with the same agent and resource share an ID."""
        resources = int(self.resource.max(initial=0)) + 1
        return self.agent if resources == 1 else self.agent.astype(np.int64) * resources + self.resource

    @property
    def written_on_change(self) -> bool:
        """Whether the table records only changes, leaving a cell empty if its amount is unchanged."""
        filled = float(np.isfinite(self.amounts).mean())
        return self.amounts.shape[1] > _FEW_SIZES and filled < 1 - _CHANGE_LOG_SHARE

    def only(self, mask: np.ndarray) -> Rows:
        """Return the rows selected by a mask (J,), without copying if it selects all of them."""
        if mask.all():
            return self
        arrays = {name: one[mask] for name, one in vars(self).items() if isinstance(one, np.ndarray)}
        return Rows(**vars(self) | arrays)


def usable_rows(roles: Roles, table: Table) -> Rows:
    """Return the rows that have a time, an agent, a resource and a non-negative amount.

    Raises:
        TraceError: no row is usable.
    """
    when = roles.when
    usable = np.isfinite(roles.when.times)
    times = table.column(when.names[0])
    table.check_unambiguous(times, when.names)
    for name in (times.name, *when.end):
        table.doubt_date_order(table.column(name))
    durations, end = infer_durations(roles, table)
    jobs = are_jobs(roles, durations, end)
    runtimes = durations if jobs and are_held(roles) and not roles.sessions else None
    amounts = _read_amounts(roles, table)
    row_demand = _row_demand(roles, np.where(table.records()[:, None], amounts, np.nan), runtimes)
    table.leave_out(~usable, "no time in", times, option="--time COLUMN", row_demand=row_demand)
    for role, column in (("agent", roles.agent), ("resource", roles.resource)):
        if column is not None:
            option = f"--{role} COLUMN or --{role} none"
            table.leave_out((column.codes < 0) & usable, "no", column, option=option, row_demand=row_demand)
            usable &= column.codes >= 0
    agent, resource = (
        one.codes if one else np.zeros(len(usable), np.int32) for one in (roles.agent, roles.resource)
    )
    empty = usable & np.all([one.codes < 0 for one in roles.amounts], axis=0)
    nothing = "no amount in" if len(roles.amounts) == 1 else "no amount in any column, including"
    problem = table.leave_out(empty, nothing, roles.amounts[0], most=1.0)
    usable &= np.isfinite(amounts).any(axis=1)
    if not usable.any():
        raise TraceError(f"{table.name}: no row has a time, a name and an amount")
    if empty.any() and np.nanmin(amounts) != 1:  # counts that go down to 1 but never to 0 use a blank for 0
        # Neither a sheet's spare rows nor a regular pause, such as the weekend, are missing amounts.
        empty &= (when.times >= when.times[usable].min()) & (when.times <= when.times[usable].max())
        phases = when.times // HOUR % 24, when.times // DAY % 7
        blank = [pd.Series(empty).groupby([agent, phase]).transform("mean") for phase in phases]
        table.count_unknown_loss(problem, empty & (np.max(blank, axis=0) <= 0.5))
    far = np.zeros(len(usable), bool)
    far[usable] = _time_outliers(when.times[usable])
    if runtimes is not None and far.any():
        # A log lists every job that was queued or running in its period, even if submitted long before.
        others = when.times[usable & ~far]
        lead = when.times.clip(others.min(), others.max()) - when.times
        genuine = (table.runtime is not None) | ((lead > 0.0) & (lead < runtimes))
        far &= ~(genuine & (np.abs(lead) * when.unit < _LONGEST_STAY))
    table.leave_out(far, "a time far from all others in", times, row_demand=row_demand)
    usable &= ~far
    # Each request for units counts: a long job is no summary, and the jobs of an array are no duplicates.
    requests = table.runtime is not None or (
        (jobs or not roles.readings) and any(one.has_topic("held") for one in roles.amounts)
    )
    summed = usable & _summary_rows(when, usable) & (not requests)
    table.leave_out(summed, "a time span that suggests a summary row in", times)
    index = np.arange(len(usable), dtype=np.int32)
    rows = Rows(index, when.times, agent, resource, amounts, durations, end, jobs, sessions=roles.sessions)
    if rows.durations is not None and (limit := time_limit(roles, table.columns, rows.durations, rows.end)):
        rows.limits = limits_in(limit, roles)
        rows.limit_column = limit.name
    rows = rows.only(usable & ~summed)
    if when.dates and not requests and (duplicates := _duplicate_rows(rows)).any():
        table.notes.append(f"{count_rows(duplicates, 'repeats', 'repeat')} other rows: left out.")
        rows = rows.only(~duplicates)
    if roles.how in ("", "increase"):
        _difference_counters(roles, rows, table.notes)
    return rows.only(np.isfinite(rows.amounts).any(axis=1))


def _row_demand(roles: Roles, sizes: np.ndarray, durations: np.ndarray | None) -> np.ndarray:
    """Return each row's demand (J,) over all its ``sizes`` (J, A); for a job, its share of the known work.

    A row that is the sum of all others has none.
    """
    sizes = np.nan_to_num(sizes)
    sizes[np.isclose(sizes, sizes.sum(axis=0) / 2, rtol=ROUNDED_TOTAL).all(axis=1, where=sizes > 0.0)] = 0.0
    if durations is None:
        return np.asarray(sizes.sum(axis=1))
    is_work = [unit_time(one.name) is not None for one in roles.amounts]  # as GPU-hours are
    work = sizes * np.where(is_work, 1.0, np.nan_to_num(durations, posinf=0.0)[:, None])
    return np.asarray(work @ (1.0 / np.where(work.any(axis=0), work.sum(axis=0), np.inf)))


def _read_amounts(roles: Roles, table: Table) -> np.ndarray:
    """Return the amounts (J, A), with NaN for cells that are non-numeric, negative or absurdly large."""
    amounts = np.empty((len(table.lines), len(roles.amounts)))
    of_agents = roles.agent is None and not are_different_metrics(roles.amounts)
    for place, column in enumerate(roles.amounts):
        table.check_unambiguous(column)
        for doubt in mixed_units(table, column, roles.resource):
            table.doubt(f"{doubt}, or pass --resource COLUMN if they are different resources")
        values = column.rows()
        is_noise = np.abs(values) < min(_NOISE * np.nan_to_num(values).clip(0.0).mean(), 1.0)  # -1 is a code
        for wrong, what in (
            (np.isnan(values) & (column.codes >= 0), "no number in"),
            (values < 0, "a negative"),
            (values > MAX_AMOUNT, f"more than {MAX_AMOUNT:g} in"),
        ):
            problem = table.leave_out(wrong, what, column, option="--amount COLUMN")
            table.count_unknown_loss(problem, wrong & ~is_noise, 1.0 / len(roles.amounts))
        amounts[:, place] = np.where((values >= 0) & (values <= MAX_AMOUNT), values, np.nan)
        if of_agents:  # in the unit of the first
            amounts[:, place] *= (column.unit or 1.0) / (roles.amounts[0].unit or 1.0)
    return amounts


def _difference_counters(roles: Roles, rows: Rows, notes: list[str]) -> None:
    """Replace the readings of cumulative counters with the increase from each reading to the next."""
    counters = dict[int, list[str]]()  # by column of amounts: the resources that count up
    kinds = [np.flatnonzero(rows.resource == code) for code in np.unique(rows.resource)]
    for place, column in enumerate(roles.amounts):
        for own in kinds:  # some resources may be counters and others not
            read = rows.amounts[:, place], rows.times, rows.agent
            sample = (one[own[:SAMPLE_ROWS]] for one in read)
            if roles.how or is_counter(*sample, likely=column.has_topic("counter")):
                rows.amounts[own, place] = increases(*(one[own] for one in read))
                name = roles.resource.names()[rows.resource[own[0]]] if roles.resource else column.name
                counters.setdefault(place, []).append(name)
    totals = np.nansum(rows.amounts, axis=0)  # (A,)
    plain = np.delete(totals, list(counters))
    duplicates = [
        place
        for place in counters
        if len(totals) <= _MANY_COLUMNS and np.isclose(plain, totals[place], _RELATIVE_TOLERANCE).any()
    ]
    for place in reversed(duplicates):
        roles.unused[roles.amounts.pop(place).name] = "running total of another column"
    if duplicates:
        rows.amounts = np.delete(rows.amounts, duplicates, axis=1)
    rows.counted = len(counters) > len(duplicates)
    if names := [repr(name) for place in counters if place not in duplicates for name in counters[place]]:
        notes.append(
            f"{abridge(names)} {'is' if len(names) == 1 else 'are'} cumulative, so the increase is used as "
            "the demand."
        )


def held_until_changed(rows: Rows) -> np.ndarray | None:
    """Return how long each value (J,) lasts in a log of changes, such as a door sensor's, or else None.

    A value lasts until the next row of the same agent and resource, or for ever if there is none.
    """
    if rows.amounts.shape[1] != 1 or not (rows.amounts[:SAMPLE_ROWS] == 0).mean() > _CHANGE_LOG_SHARE:
        return None
    order = np.lexsort((rows.times, rows.series()))
    if not hardly_repeat(rows.amounts[order, 0], rows.series()[order]):
        return None
    own = np.diff(rows.series()[order]) == 0  # rows that come after one of the same series
    durations = np.full(len(order), np.inf)
    durations[order[:-1][own]] = np.diff(rows.times[order])[own]
    return durations


def _duplicate_rows(rows: Rows) -> np.ndarray:
    """Return a mask (J,) of the rows that repeat another row's time, agent, resource and amounts.

    A table may repeat a reading for each comment on it, but two requests may also be identical by chance. So
    rows are flagged only if nearly all that share their time, agent and resource share their amounts too.
    """
    duplicates = np.zeros(len(rows.times), bool)
    order = np.lexsort((rows.series(), rows.times))
    same = repeats(rows.times[order]) & repeats(rows.series()[order])
    later = order[1:][same]  # rows, each after one of the same time
    if len(np.unique(rows.times[later] // DAY)) <= _MAX_CLOCK_CHANGE_DAYS:
        return duplicates
    amounts = np.nan_to_num(rows.amounts[later])
    alike = (amounts == np.nan_to_num(rows.amounts[order[:-1][same]])).all(axis=1)
    if len(np.unique(amounts, axis=0)) > _FEW_SIZES and alike.mean() > 1 - _MAX_WRONG_SHARE:
        duplicates[later[alike]] = True
    return duplicates


def _time_outliers(times: np.ndarray) -> np.ndarray:
    """Flag the times (J,) that are so far from the rest that they must be typos, such as the year 2042."""
    if len(times) < MIN_STEPS:
        return np.zeros(len(times), bool)
    ordered = np.sort(times)
    trimmed = max(1, int(_MAX_WRONG_SHARE * len(times)))
    far = _OUTLIER_GAP * max(1.0, _OUTLIER_ROWS / len(times)) * (ordered[-1 - trimmed] - ordered[trimmed])
    before = np.flatnonzero(np.diff(ordered[: trimmed + 1]) > far)
    after = np.flatnonzero(np.diff(ordered[-1 - trimmed :]) > far)
    first = ordered[before[-1] + 1] if len(before) else ordered[0]
    last = ordered[-1 - trimmed + after[0]] if len(after) else ordered[-1]
    return (times < first) | (times > last)


def _summary_rows(when: TimeCandidate, usable: np.ndarray) -> np.ndarray:
    """Return a mask (J,) of the rows that summarize other rows, such as a yearly total among hourly rows."""
    if when.durations is None or not usable.any():
        return np.zeros(len(usable), bool)
    usual = np.median(np.nan_to_num(when.durations[usable], posinf=0.0))
    span = np.ptp(when.times[usable])
    alike = np.abs(when.durations[usable] - usual) <= _RELATIVE_TOLERANCE * usual
    return (
        (when.durations > span / 2)
        & np.isfinite(when.durations)
        & (alike.mean() > 1 - _MAX_WRONG_SHARE)
        & (usual < span / 4)
    )


def read_quota_column(roles: Roles, table: Table, column: Column) -> dict[str, dict[str, float]]:
    """Read each agent's quota for each resource from ``column``.

    If the rows of one agent and resource give different values, the largest value is the quota.

    Raises:
        TraceError: the column is not numeric, or the table does not identify its agents or resources.
    """
    kinds = roles.resource.names() if roles.resource else [one.name for one in roles.amounts]
    if roles.agent is None or column.kind is not Kind.NUMBER or not (roles.resource or len(kinds) == 1):
        raise TraceError(
            f"{table.name}: --quotas cannot use column {column.name!r}. A quota column must contain "
            "numbers. The table also needs an agent column, and a resource column if there are several "
            "resources. Choose another column, or pass a quota file"
        )
    table.check_unambiguous(column)
    resource = roles.resource.codes if roles.resource else 0
    rows = pd.DataFrame({"who": roles.agent.codes, "what": resource, "has": column.rows()})
    cells = zip(column.texts.to_pylist(), column.values, strict=True)
    if odd := next((text for text, value in cells if "%" in text or not value >= 0.0), None):
        raise TraceError(
            f"{table.name}: --quotas column {column.name!r} must contain non-negative amounts, got {odd!r}"
        )
    quotas = rows[(rows >= 0).all(axis=1)].groupby(["who", "what"])["has"]
    maxima = quotas.max()
    if (quotas.min() < maxima).any():
        table.notes.append(f"{column.name!r} varies within a team: its largest value is the quota.")
    names = roles.agent.names()
    by_agent = dict[str, dict[str, float]]()
    for one, kind, has in maxima.reset_index().itertuples(index=False):
        by_agent.setdefault(names[one], {})[kinds[kind]] = float(has)
    return by_agent


def is_counter(values: np.ndarray, times: np.ndarray, series: np.ndarray, *, likely: bool = False) -> bool:
    """Return whether ``values`` (J,) behave like the readings of a cumulative counter, such as a meter.

    A counter keeps rising. It falls only when it is reset to near 0 or slightly corrected. The table may
    hold several counters, such as one per agent, so ``series`` (J,) says which one each value belongs to.

    Set ``likely`` if the column's heading suggests a counter. The test is then less strict.
    """
    if pairs(pd.factorize(times)[0], series) < 0.8 * len(times):  # a meter shows one value at a time
        return False
    _, before, after = _consecutive_readings(values, times, series)
    steps = after - before
    if len(steps) < _FEW_READINGS - 1 or (steps > 0).mean() <= (0.0 if likely else _MIN_RISING_SHARE):
        return False
    rises = steps[steps > 0]
    fell = steps < 0
    if len(steps) < _MIN_READINGS - 1 and not (likely and before.min() > _FAR_ABOVE * steps.clip(0).mean()):
        return False
    corrected = fell & (after > np.maximum(rises.max(), _NEAR_0 * before))
    return not fell.any() or bool(
        fell.mean() <= (_MAX_DAILY_RESET_SHARE if likely else _MAX_RESET_SHARE)
        and np.unique(rises, return_counts=True)[1].max() <= _SAWTOOTH_SHARE * len(rises)
        and -steps[corrected].sum() <= _MAX_CORRECTION_SHARE * rises.sum()
    )


def increases(values: np.ndarray, times: np.ndarray, series: np.ndarray) -> np.ndarray:
    """Return the increase of a counter (J,) from each reading to the next; NaN where it is not known."""
    rows, before, after = _consecutive_readings(values, times, series)
    steps = after - before
    since_reset = np.where(after <= steps.max(initial=0.0), after, np.nan)
    deltas = np.full(len(values), np.nan)
    deltas[rows] = np.where(steps < 0, since_reset, steps)
    return deltas


def _consecutive_readings(
    values: np.ndarray, times: np.ndarray, series: np.ndarray
) -> tuple[np.ndarray, ...]:
    """Pair each reading of a cumulative counter with the next reading of the same counter.

    ``series`` (J,) says which counter each row belongs to. Return three arrays with one entry per pair: the
    row index of the earlier reading, the earlier value, and the later value.

    A reading of 0 is skipped as a glitch if the counter then continues from its previous level. For example,
    the readings 500, 0 and 510 give the single pair (500, 510).
    """
    order = np.lexsort((values, times, series))
    order = order[np.isfinite(values[order])]
    shown = pd.Series(np.where(values[order] == 0, np.nan, values[order])).groupby(series[order])
    last = shown.ffill().to_numpy()
    following = shown.bfill().to_numpy()
    usual = np.diff(values[order])
    jump = _FAR_ABOVE * np.median(usual[usual > 0]) if (usual > 0).any() else 0.0
    order = order[~((values[order] == 0) & (following > jump) & ~(following < last))]
    same_series = np.diff(series[order]) == 0
    return order[:-1][same_series], values[order[:-1][same_series]], values[order[1:][same_series]]
