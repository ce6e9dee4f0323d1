"""The page of one plan: its Gantt chart, its late orders, and a printable list for each machine.

Shapes: J operations, N orders, M machines. Widths are in pixels.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from camac_dra.apps.shop.page.plan_axis import DateAxis, NumberAxis
from camac_dra.apps.shop.page.workload import workload
from camac_dra.reporting.page.labels import distinct_labels, order_colour, printable, text_width
from camac_dra.reporting.page.rendering import template_environment
from camac_dra.utils.shop import NO_FAMILY, Schedule, Shop

_PAGE_WIDTH = 800  # of a time axis that fits on a laptop's screen, and on paper
_MAX_WIDTH = 30_000
_BAR_WIDTH = 56  # at most, on average over the machine with the most operations
_MAX_MACHINE_LABEL = 30  # characters
_LABEL_MARGIN = 24  # for the signs of late and running work


@dataclass(frozen=True)
class _Order:
    """An order's texts, which are empty where they do not apply."""

    name: str
    label: str
    colour: str
    due: str
    end: str
    lateness: str
    weight: str


@dataclass(frozen=True)
class _Operation:
    """An operation's texts, which are empty where they do not apply, and its bar."""

    order: _Order
    step: str
    family: str
    start: str
    end: str
    setup: str
    is_running: bool
    left: float  # in percent of the axis
    width: float
    setup_width: float  # in percent of the bar


@dataclass(frozen=True)
class _Machine:
    """A row of the chart, and a list to print."""

    name: str
    label: str
    operations: list[_Operation]  # by start
    unavailable_until: str
    unavailable_width: float  # in percent of the axis


def plan_page(
    schedule: Schedule,
    title: str,
    summary: Sequence[str],
    notes: Sequence[str] = (),
    warnings: Sequence[str] = (),
) -> str:
    """Return a self-contained HTML page, whose size is linear in the number of operations.

    The ``title`` stands above the heading, the ``warnings`` and then the ``summary`` below it, and the
    ``notes`` on the table come last. All text is escaped.
    """
    shop = schedule.shop
    axis = time_axis(schedule)
    orders = _orders(schedule, axis)
    lateness = schedule.tardiness
    operations = _operations(schedule, axis, orders)
    machines = _machines(schedule, axis, operations)
    ticks = axis.ticks()
    total_work, loads = workload(schedule)
    template = template_environment(__package__).get_template("plan.html")
    return template.render(
        title=printable(title),
        summary=[printable(sentence) for sentence in summary],
        notes=[printable(note) for note in notes],
        warnings=[printable(warning) for warning in warnings],
        total_work=total_work,
        loads=loads,
        num_orders=len(orders),
        num_due_dates=shop.num_due_dates,
        late=[orders[index] for index in np.argsort(-lateness, kind="stable") if lateness[index]],
        has_weights=shop.weight is not None,
        end=axis.texts(np.array([schedule.makespan]), ends=True)[0],
        timeline=shop.timeline,
        operations=operations,
        machines=machines,
        num_idle=len(shop.machines) - len(machines),
        width=axis.width,
        fits=axis.width == _PAGE_WIDTH,
        ticks=[(float(axis.percent(np.array(time))), label) for time, label in ticks],
        printed_tick=math.ceil(axis.width / _PAGE_WIDTH),
        breaks=axis.percent(axis.breaks()).tolist(),
    )


def time_axis(schedule: Schedule) -> NumberAxis:
    """Return an axis that is long enough for a typical bar to show its label."""
    shop = schedule.shop
    has_downtime = shop.available is not None and shop.available.any()
    first = 0.0 if has_downtime else float(schedule.spans.min())
    span = (schedule.makespan - first) or 1.0
    durations = np.diff(schedule.spans).ravel()
    typical = float(np.median(durations[durations > 0.0])) if durations.any() else span
    label_width = max(map(text_width, distinct_labels(shop.orders).values())) + _LABEL_MARGIN
    most_bars = int(np.bincount(shop.machine[schedule.option]).max())
    width = int(max(_PAGE_WIDTH, min(label_width * span / typical, _BAR_WIDTH * most_bars, _MAX_WIDTH)))
    if shop.timeline is None:
        return NumberAxis(first, first + span, width, typical, shop.unit)
    return DateAxis(first, first + span, width, typical, shop.timeline.unit, shop.timeline)


def _orders(schedule: Schedule, axis: NumberAxis) -> list[_Order]:
    shop = schedule.shop
    labels = distinct_labels(shop.orders)
    due = np.full(len(shop.orders), np.inf) if shop.due is None else shop.due
    dues = _texts_where(np.isfinite(due), due, axis, ends=True)
    ends = axis.texts(schedule.completion, ends=True)
    return [
        _Order(
            name=printable(name),
            label=labels[name],
            colour=order_colour(index),
            due=axis.stated_due(shop.name, name, due[index]) or dues[index],
            end=ends[index],
            lateness=axis.duration(lateness) if lateness else "",
            weight="" if shop.weight is None else f"{shop.weight[index]:,g}",
        )
        for index, (name, lateness) in enumerate(zip(shop.orders, schedule.tardiness.tolist(), strict=True))
    ]


def _operations(schedule: Schedule, axis: NumberAxis, orders: Sequence[_Order]) -> list[_Operation]:
    shop, setups = schedule.shop, schedule.setups
    start, end = schedule.spans.T
    starts, ends = axis.texts(start), axis.texts(end, ends=True)
    starts = np.where(schedule.trails_work, ends, starts).tolist()
    left, right = axis.percent(schedule.spans).T
    widths = np.round(right - left, 4)
    setup_widths = np.round(100.0 * setups / np.where(end > start, end - start, np.inf), 1)
    steps = shop.step_names
    return [
        _Operation(
            order=orders[shop.order[option]],
            step=printable(steps[option]),
            family=_family(shop, option),
            start=starts[index],
            end=ends[index] if end[index] > start[index] else starts[index],  # an instant may be at a break
            setup=axis.duration(float(setups[index])) if setups[index] else "",
            is_running=shop.running is not None and bool(shop.running[option]),
            left=left[index],
            width=widths[index],
            setup_width=setup_widths[index],
        )
        for index, option in enumerate(schedule.option)
    ]


def _machines(schedule: Schedule, axis: NumberAxis, operations: Sequence[_Operation]) -> list[_Machine]:
    """Return the machines that have work or are unavailable."""
    shop = schedule.shop
    labels = distinct_labels(shop.machines, _MAX_MACHINE_LABEL)
    available = np.zeros(len(shop.machines)) if shop.available is None else shop.available
    until = _texts_where(available > 0.0, available, axis, ends=False)
    machines = [
        _Machine(printable(name), labels[name], [], text, width)
        for name, text, width in zip(shop.machines, until, axis.percent(available), strict=True)
    ]
    machine = shop.machine[schedule.option]
    for index in np.lexsort(schedule.spans.T[::-1]):
        machines[machine[index]].operations.append(operations[index])
    return [machine for machine in machines if machine.operations or machine.unavailable_until]


def _family(shop: Shop, option: int) -> str:
    if shop.family is None or not shop.families or shop.family[option] == NO_FAMILY:
        return ""
    return printable(shop.families[shop.family[option]])


def _texts_where(mask: np.ndarray, times: np.ndarray, axis: NumberAxis, *, ends: bool) -> list[str]:
    """Return the texts of the ``times`` in the ``mask``, and empty ones for the others."""
    texts = iter(axis.texts(times[mask], ends=ends))
    return [next(texts) if is_shown else "" for is_shown in mask]
