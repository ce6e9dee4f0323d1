"""Checks a schedule or a plan against its orders, and scores it. It shares no code with the package.

The orders are a table of plain numbers with the columns ``order``, ``machine`` and ``time``, and optionally:

- ``instance``: the shop.
- ``step``: a route runs in increasing steps, and the rows of one step are alternatives.
- ``release``, ``due``, ``weight``: the order's, from its first row that has one.
- ``quantity``: multiplies the row's time.
- ``setup``, ``family``: the set-up counts between start and end, unless the machine's last operation had the
  same, non-empty family.
- ``running``: the operation stays on this machine, and starts as soon as that is available. Its ``time`` is
  what is left of the whole quantity, and it has no set-up.
- ``unavailable_until``: nothing starts earlier on the row's machine.

A row without an ``order`` describes its machine, whose current family is the row's ``family``.
"""

import csv
import gzip
import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from itertools import groupby
from pathlib import Path
from statistics import fmean
from zoneinfo import ZoneInfo

Row = dict[str, str]
Factors = dict[str, list[tuple[float, float]]]  # by operation, the possible ranges of real over planned time
Hours = Mapping[int, Sequence[tuple[str, str]]]  # by weekday from Monday as 0, such as ("06:00", "22:00")
_DAY = timedelta(days=1)
_DURATION_TOLERANCE = 1e-9  # relative to the operation's end
_DATE_TOLERANCE = 1e-12  # relative to a release or due date
_PLAN_TOLERANCE = 2e-11  # relative to the last end of a plan, whose numbers are rounded to 12 digits
_DATE_COLUMNS = ("release", "due", "unavailable_until", "start", "end")
_YES = {"yes", "true", "1", "1.0", "x"}


@dataclass(frozen=True)
class _Operation:
    """A scheduled operation, with its plan on the chosen machine."""

    name: str
    machine: str
    start: float
    end: float
    time: float
    setup: float
    family: str
    is_running: bool
    rounding: float  # the largest error that the file's rounding adds to a time or a duration

    def setup_after(self, family: str) -> float:
        return 0.0 if family and family == self.family else self.setup


@dataclass(frozen=True)
class _Calendar:
    """Working hours in a time zone. A shift that crosses midnight belongs to the day on which it begins."""

    now: str  # the date of time 0
    unit: float  # in seconds
    hours: Hours | None = None  # around the clock by default
    holidays: Collection[str] = ()
    zone: str | None = None  # by default, the offset of ``now``

    def instant(self, text: str) -> float:
        """Return the Unix time of an ISO date, which is local unless it has an offset."""
        moment = datetime.fromisoformat(text)
        return moment.timestamp() if moment.tzinfo else self._local(moment)

    def working_time(self, text: str) -> float:
        """Return the working time from ``now`` to a date in units, which is negative for an earlier date."""
        now, then = self.instant(self.now), self.instant(text)
        counted, last = sorted((now, then))
        seconds = 0.0
        for begin, end in sorted(self._shifts(counted, last)):
            begin, end = max(begin, counted), min(end, last)  # shifts may overlap
            if end > begin:
                seconds += end - begin
                counted = end
        return (seconds if then >= now else -seconds) / self.unit

    def check_span(self, name: str, start: str, end: str) -> None:
        """Check that an operation starts and ends in working hours, and pauses only between the two."""
        first, last = self.instant(start), self.instant(end)
        if last < first:
            raise ValueError(f"{name} ends at {end}, before its start at {start}")
        shifts = list(self._shifts(first, last))
        if first == last and any(begin <= first <= close for begin, close in shifts):
            return
        if not any(begin <= first < close for begin, close in shifts):
            raise ValueError(f"{name} starts outside working hours, at {start}")
        if not any(begin < last <= close for begin, close in shifts):
            raise ValueError(f"{name} ends outside working hours, at {end}")

    @property
    def _zone(self) -> tzinfo:
        return ZoneInfo(self.zone) if self.zone else datetime.fromisoformat(self.now).tzinfo or UTC

    def _shifts(self, first: float, last: float) -> Iterator[tuple[float, float]]:
        """Yield the beginning and end of at least the shifts that touch a period, all in Unix time."""
        day = datetime.fromtimestamp(first, self._zone).date() - _DAY
        while day <= datetime.fromtimestamp(last, self._zone).date():
            shifts = [("00:00", "24:00")] if self.hours is None else self.hours.get(day.weekday(), ())
            if day.isoformat() not in self.holidays:
                for begin, end in shifts:
                    yield self._clock(day, begin), self._clock(day + _DAY if end <= begin else day, end)
            day += _DAY

    def _clock(self, day: date, text: str) -> float:
        if text == "24:00":
            return self._clock(day + _DAY, "00:00")
        return self._local(datetime.combine(day, time.fromisoformat(text)))

    def _local(self, clock: datetime) -> float:
        """Return the Unix time at which the clock first shows a time, or jumps over it."""
        moment = clock.replace(tzinfo=self._zone)
        while moment.astimezone(UTC).astimezone(self._zone).time() != moment.time():
            moment = moment.replace(second=0) + timedelta(minutes=1)
        return moment.timestamp()


def read_rows(path: Path) -> list[Row]:
    """Return the rows of a CSV file, which may be compressed."""
    text = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
    return list(csv.DictReader(text.decode().splitlines(keepends=True)))


def checked_metrics(
    orders: Path, schedule: Path, *, exact: bool = True
) -> dict[str, dict[str, dict[str, float]]]:
    """Return the metrics by policy and instance, or raise `ValueError` if a schedule is infeasible.

    They are the ``makespan``, the weighted sum of ``tardiness``, the share ``on_time`` of the orders with a
    due date (1 if there are none), and the mean ``flow_time`` from an order's release to its end.

    Unless the times are ``exact``, an operation runs for its planned time on the chosen machine times a
    factor that is the same for all policies. Set-ups are always exact.
    """
    instances = _grouped(({"instance": orders.stem, **row} for row in read_rows(orders)), "instance")
    metrics: dict[str, dict[str, dict[str, float]]] = defaultdict(dict)
    for instance, rows in _grouped(read_rows(schedule), "instance").items():
        factors: Factors = defaultdict(lambda: [(1.0, 1.0) if exact else (0.0, math.inf)])
        for policy, scheduled in _grouped(rows, "policy").items():
            try:
                metrics[policy][instance] = _checked_shop(instances[instance], scheduled, factors)
            except ValueError as error:
                raise ValueError(f"{policy} on {instance}: {error}") from None
    return dict(metrics)


def checked_makespans(orders: Path, schedule: Path, *, exact: bool = True) -> dict[str, dict[str, float]]:
    """Return only the makespans of `checked_metrics`."""
    return {
        policy: {instance: metrics["makespan"] for instance, metrics in instances.items()}
        for policy, instances in checked_metrics(orders, schedule, exact=exact).items()
    }


def checked_plan(
    orders: Path,
    plan: Path,
    *,
    now: str | None = None,
    unit: float | None = None,
    hours: Hours | None = None,
    holidays: Collection[str] = (),
    zone: str | None = None,
) -> dict[str, float]:
    """Return the metrics of the ``schedule`` command's file, or raise `ValueError` if it is infeasible.

    They are those of `checked_metrics`, in units of working time, and means if there are several instances.

    Both files may hold ISO dates with a time of day. These need the ``unit`` of the plain numbers in seconds,
    and count from ``now``, or else from the earliest release. `_Calendar` describes the other arguments.
    """
    table, scheduled = read_rows(orders), read_rows(plan)
    rounding = 0.0
    if any(_is_date(row.get(column)) for row in table + scheduled for column in _DATE_COLUMNS):
        now = now or min((row["release"] for row in table if _is_date(row.get("release"))), default=None)
        if now is None or unit is None:
            raise ValueError("dates need a unit, and now or a release date")
        calendar = _Calendar(now, unit, hours, holidays, zone)
        for row in scheduled:
            calendar.check_span(f"step {row['step']} of order {row['order']}", row["start"], row["end"])
        table, scheduled = _in_working_time(table, calendar), _in_working_time(scheduled, calendar)
        rounding = 1.0 / unit
    elif hours is not None or holidays:
        raise ValueError("the plan has no dates to compare with the working hours")
    rounding += _PLAN_TOLERANCE * max((float(row["end"]) for row in scheduled), default=0.0)

    shops = _grouped(({"instance": "", **row} for row in table), "instance")
    plans = _grouped(({"instance": next(iter(shops)), **row} for row in scheduled), "instance")
    if plans.keys() != shops.keys():
        raise ValueError(f"the plan has the instances {list(plans)} instead of {list(shops)}")
    metrics = [
        _checked_shop(rows, plans[instance], defaultdict(lambda: [(1.0, 1.0)]), rounding)
        for instance, rows in shops.items()
    ]
    return {name: fmean(shop[name] for shop in metrics) for name in metrics[0]}


def _is_date(cell: str | None) -> bool:
    return cell is not None and ":" in cell


def _in_working_time(rows: list[Row], calendar: _Calendar) -> list[Row]:
    """Return the rows with numbers in place of their dates."""
    dates = {row[column] for row in rows for column in _DATE_COLUMNS if _is_date(row.get(column))}
    times = {text: repr(calendar.working_time(text)) for text in dates}
    return [
        {column: times.get(cell, cell) if column in _DATE_COLUMNS else cell for column, cell in row.items()}
        for row in rows
    ]


def _checked_shop(
    table: list[Row], scheduled: list[Row], factors: Factors, rounding: float = 0.0
) -> dict[str, float]:
    """Check one schedule of one shop, and return its metrics."""
    plans = _grouped((row for row in table if row["order"]), "order")
    machines = _grouped(table, "machine")
    expected = sum(len(_steps(plan)) for plan in plans.values())
    if len(scheduled) != expected:
        raise ValueError(f"{len(scheduled)} operations instead of {expected}")
    by_order = _grouped(scheduled, "order")
    by_machine = defaultdict(list)
    ends = {}
    for order, plan in plans.items():
        ready = _release(plan) * (1.0 - _DATE_TOLERANCE) - rounding
        for operation in _route(order, plan, by_order[order], rounding):
            if not operation.start >= ready:
                raise ValueError(f"{operation.name} starts too early, at {operation.start} before {ready:g}")
            if not operation.start <= operation.end < math.inf:
                raise ValueError(f"{operation.name} has a negative or infinite duration")
            ready = operation.end
            by_machine[operation.machine].append(operation)
        ends[order] = ready
    for machine, operations in by_machine.items():
        rows = machines[machine]
        _check_availability(operations, max(_number(rows, "unavailable_until", 0.0), 0.0))
        family = next((row["family"] for row in rows if not row["order"] and row.get("family")), "")
        _check_machine(operations, family, factors)
    return _metrics(plans, ends, rounding)


def _steps(rows: list[Row]) -> dict[float, list[Row]]:
    """Return an order's rows by increasing step. Without that column, each row is a step, counted from 1."""
    steps = defaultdict(list)
    for position, row in enumerate(rows, 1):
        steps[float(row.get("step", position))].append(row)
    return dict(sorted(steps.items()))


def _route(order: str, plan: list[Row], scheduled: list[Row], rounding: float) -> Iterator[_Operation]:
    """Yield an order's operations, after checking that each step ran once, on one of its machines."""
    steps = _steps(plan)
    ran = _steps(scheduled)
    is_complete = len(scheduled) == len(ran) == len(steps)
    if not is_complete or ("step" in scheduled[0] and ran.keys() != steps.keys()):
        raise ValueError(f"order {order} leaves its route: each of its steps must run once")
    for (step, options), (row,) in zip(steps.items(), ran.values(), strict=True):
        chosen = [option for option in options if option["machine"] == row["machine"]]
        if not chosen:
            raise ValueError(f"order {order} leaves its route: {row['machine']} cannot do step {step:g}")
        is_running = _is_running(chosen[0])
        if not is_running and any(map(_is_running, options)):
            raise ValueError(f"step {step:g} of order {order} is running, but moves to {row['machine']}")
        yield _Operation(
            name=f"step {step:.15g} of order {order}",
            machine=row["machine"],
            start=float(row["start"]),
            end=float(row["end"]),
            time=float(chosen[0]["time"]) * (1.0 if is_running else _number(chosen + plan, "quantity", 1.0)),
            setup=0.0 if is_running else _number(chosen, "setup", 0.0),
            family=chosen[0].get("family", ""),
            is_running=is_running,
            rounding=rounding,
        )


def _is_running(row: Row) -> bool:
    return row.get("running", "").lower() in _YES


def _check_availability(operations: list[_Operation], available: float) -> None:
    """Check that nothing starts before a machine is available, and that its running operation starts then."""
    for operation in operations:
        margin = _DATE_TOLERANCE * available + operation.rounding
        if operation.start < available - margin:
            raise ValueError(f"{operation.name} starts on a machine that is unavailable until {available:g}")
        if operation.is_running and operation.start > available + margin:
            raise ValueError(f"{operation.name} is running, but is postponed to {operation.start:g}")


def _check_machine(operations: list[_Operation], current_family: str, factors: Factors) -> None:
    """Check that a machine's operations do not overlap, and last as long as their set-ups and runs.

    The file does not give the sequence of operations that share an instant, so any sequence is accepted.
    """
    free = 0.0
    families = {current_family}  # those that the machine may have run last
    for (start, end), group in groupby(sorted(operations, key=_span), _span):
        simultaneous = list(group)
        if start < free or (end > start and len(simultaneous) > 1):
            raise ValueError(f"two operations overlap on {operations[0].machine} at {start:g}")
        free = end
        if end > start:
            (operation,) = simultaneous
            _check_duration(operation, {operation.setup_after(family) for family in families}, factors)
            families = {operation.family}
        else:
            for operation in simultaneous:
                _check_duration(operation, {0.0}, factors)
            families = _families_after_instant(simultaneous, families)


def _families_after_instant(operations: list[_Operation], before: set[str]) -> set[str]:
    """Check that operations without a duration need no set-up, and return the families that may come last."""
    without_setup = {operation.family for operation in operations if not operation.setup}
    for operation in operations:
        if all(operation.setup_after(family) for family in without_setup):
            before = {family for family in before if not operation.setup_after(family)}
            if not before:
                raise ValueError(f"{operation.name} has no duration, but needs its set-up")
    return without_setup or before


def _check_duration(operation: _Operation, setups: set[float], factors: Factors) -> None:
    """Check the duration against each possible set-up, and narrow the operation's ``factors`` to fit it."""
    duration = operation.end - operation.start
    margin = _DURATION_TOLERANCE * operation.end + operation.rounding
    runs = [duration - setup for setup in setups]
    if operation.time:
        ranges = [
            (max(low, (run - margin) / operation.time), min(high, (run + margin) / operation.time))
            for run in runs
            for low, high in factors[operation.name]
        ]
        factors[operation.name] = [(low, high) for low, high in ranges if low <= high]
        fits = bool(factors[operation.name])
    else:
        fits = any(abs(run) <= margin for run in runs)
    if not fits:
        raise ValueError(
            f"{operation.name} has the wrong duration: {duration:g}, for a set-up of {max(setups):g} and a "
            f"planned time of {operation.time:g}"
        )


def _metrics(plans: dict[str, list[Row]], ends: dict[str, float], rounding: float) -> dict[str, float]:
    tardiness = 0.0
    on_time = []
    for order, plan in plans.items():
        due = _number(plan, "due", math.inf)
        is_late = ends[order] > due + rounding and not math.isclose(ends[order], due, rel_tol=_DATE_TOLERANCE)
        if due < math.inf:
            on_time.append(not is_late)
        if is_late:
            tardiness += _number(plan, "weight", 1.0) * (ends[order] - due)
    return {
        "makespan": max(ends.values()),
        "tardiness": tardiness,
        "on_time": fmean(on_time) if on_time else 1.0,
        "flow_time": fmean(ends[order] - _release(plan) for order, plan in plans.items()),
    }


def _release(plan: list[Row]) -> float:
    return max(_number(plan, "release", 0.0), 0.0)


def _number(rows: list[Row], column: str, default: float) -> float:
    """Return the first number in a column, which may be missing or empty."""
    return next((float(row[column]) for row in rows if row.get(column)), default)


def _span(operation: _Operation) -> tuple[float, float]:
    return operation.start, operation.end


def _grouped(rows: Iterable[Row], column: str) -> dict[str, list[Row]]:
    groups = defaultdict(list)
    for row in rows:
        groups[row[column]].append(row)
    return groups
