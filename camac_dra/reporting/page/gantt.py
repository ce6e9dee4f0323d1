"""A Gantt chart that compares several schedules of the same J operations. Lengths are in pixels."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from camac_dra.reporting.page.labels import (
    CHARACTER_WIDTH,
    MAX_TOOLTIP,
    distinct_labels,
    order_colour,
    shorten,
    text_width,
)
from camac_dra.reporting.page.rendering import choose_ticks, template_environment

MAX_MACHINES = 50  # rows in a panel
MAX_BARS = 3_000  # operations in a panel; more would be too narrow to tell apart
_WIDTH = 900  # of the time axis in the standalone image; the page stretches it
_LABEL_BREAKPOINTS = (240, 480, _WIDTH)  # axis widths at which page.css shows more labels
_ROW_HEIGHT = 18
_BAR_HEIGHT = 16
_TITLE_HEIGHT = 34
_AXIS_HEIGHT = 24
_MAX_TITLE = 24


@dataclass(frozen=True)
class Gantt:
    """A chart with one panel per policy on a common time axis, a row per machine and a colour per order.

    The axis begins at the first start. Only the `MAX_MACHINES` busiest machines are shown, and none that is
    idle under every policy. If they have more than `MAX_BARS` operations, the bars are merged into busy
    periods. The caption says so in each case.
    """

    name: str  # file name without the extension
    instance: str  # name of the shop
    orders: Sequence[str]
    machines: Sequence[str]
    order: np.ndarray  # (J,) indices into ``orders``
    machine: Mapping[str, np.ndarray]  # (J,) indices into ``machines``, by policy
    schedules: Mapping[str, np.ndarray]  # (J, 2) finite start and end times, for at least one policy
    tardiness: Mapping[str, float] = field(default_factory=dict)  # by policy, if there are due dates

    def svg(self) -> str:
        """Render the chart as a standalone SVG image."""
        return template_environment().get_template("gantt.svg").render(plot=self.layout())

    def layout(self) -> dict[str, Any]:
        """Return the data that the HTML and SVG templates need to draw this chart.

        Text and lines are placed at percentages of the time axis, so only the bars stretch with the page.
        """
        machines = self._busiest_machines()
        shown = {policy: np.isin(machine, machines) for policy, machine in self.machine.items()}  # (J,)
        is_merged = any(mask.sum() > MAX_BARS for mask in shown.values())
        origin = min(float(times.min()) for times in self.schedules.values())
        horizon = max(float(times.max()) for times in self.schedules.values())
        span = (horizon - origin) or 1.0
        rows_height = _ROW_HEIGHT * len(machines)
        panel_height = _TITLE_HEIGHT + rows_height + _AXIS_HEIGHT
        panels = []
        for index, (policy, times) in enumerate(self.schedules.items()):
            drawn = shown[policy]
            row = np.searchsorted(machines, self.machine[policy][drawn])
            x = (times[drawn] - origin) / span * _WIDTH
            bars = _layout_busy(row, x) if is_merged else self._layout_orders(self.order[drawn], row, x)
            frame = {
                "policy": shorten(policy, _MAX_TITLE),
                "objective": self._objective(policy),
                "end": _percent((times.max() - origin) / span),
                "top": index * panel_height + _TITLE_HEIGHT,
            }
            panels.append(frame | bars)
        return {
            "caption": self._caption(len(machines), is_merged=is_merged),
            "width": _WIDTH,
            "height": len(panels) * panel_height,
            "rows_height": rows_height,
            "ticks": [
                (_percent((time - origin) / span), f"{time:,.15g}") for time in choose_ticks(origin, horizon)
            ],
            "panels": panels,
            **_layout_rows([self.machines[machine] for machine in machines]),
        }

    def _objective(self, policy: str) -> str:
        if self.tardiness:
            return f"tardiness {_format_time(self.tardiness[policy])}"
        return f"makespan {_format_time(self.schedules[policy].max())}"

    def _busiest_machines(self) -> np.ndarray:
        """Return the indices of the machines to show, in increasing order."""
        machine = np.concatenate([self.machine[policy] for policy in self.schedules])
        start, end = np.concatenate(list(self.schedules.values())).T
        used, index = np.unique(machine, return_inverse=True)
        load = np.bincount(index, end - start)
        return np.sort(used[np.argsort(-load, kind="stable")[:MAX_MACHINES]])

    def _caption(self, num_rows: int, *, is_merged: bool) -> list[str]:
        sentences = [
            f"Schedules for {shorten(self.instance, _MAX_TITLE)}, with a row for each machine.",
            f"The {len(self.order):,} operations are too many to draw, so bars show when a machine is busy."
            if is_merged
            else "Each bar is an operation, coloured by its order.",
        ]
        if num_rows < min(len(self.machines), MAX_MACHINES):
            sentences.append("Machines without work are not shown.")
        elif num_rows < len(self.machines):
            sentences.append(f"Only the {MAX_MACHINES} busiest of {len(self.machines):,} machines are shown.")
        return sentences

    def _layout_orders(self, order: np.ndarray, row: np.ndarray, x: np.ndarray) -> dict[str, Any]:
        """Return one shape per order and the labels, for B bars with left and right edges ``x`` (B, 2)."""
        short_names = distinct_labels(self.orders)
        shapes = []
        labels: list[tuple[float, int, str, int]] = []
        for index in np.unique(order):
            name = self.orders[index]
            bars = order == index
            shapes.append((shorten(name, MAX_TOOLTIP), order_colour(index), _outline(row[bars], x[bars])))
            labels.extend(_place_labels(short_names[name], row[bars], x[bars]))
        return {"orders": shapes, "labels": labels}


def _layout_rows(names: Sequence[str]) -> dict[str, Any]:
    """Return each row's y, label and tooltip, and the left margin that the labels need."""
    labels = distinct_labels(names)
    rows = [(_row_centre(row), labels[name], shorten(name, MAX_TOOLTIP)) for row, name in enumerate(names)]
    return {"rows": rows, "margin": max(text_width(label) for _, label, _ in rows) + CHARACTER_WIDTH}


def _layout_busy(row: np.ndarray, x: np.ndarray) -> dict[str, Any]:
    """Round the bars' edges ``x`` (B, 2) to whole pixels, and merge the bars that touch."""
    busy = np.zeros((row.max(initial=0) + 1, _WIDTH), bool)
    for index, (left, right) in zip(row, np.rint(x).astype(int), strict=True):
        busy[index, left:right] = True
    rows, edges = np.nonzero(np.diff(busy, prepend=False, append=False))
    return {"busy": _outline(rows[::2], edges.reshape(-1, 2)), "orders": [], "labels": []}


def _place_labels(label: str, row: np.ndarray, x: np.ndarray) -> Iterator[tuple[float, int, str, int]]:
    """Yield x in percent, y, the label and the narrowest axis that shows it, for each bar that it fits in."""
    needed = text_width(label)
    for index, (left, right) in zip(row, x / _WIDTH, strict=True):
        if widths := [width for width in _LABEL_BREAKPOINTS if (right - left) * width > needed]:
            yield _percent((left + right) / 2), _row_centre(index), label, widths[0]


def _outline(row: np.ndarray, x: np.ndarray) -> str:
    """Return SVG path data with one rectangle per bar."""
    return "".join(
        f"M{left:g} {_row_centre(index) - _BAR_HEIGHT // 2}H{right:g}v{_BAR_HEIGHT}H{left:g}z"
        for index, (left, right) in zip(row, x.round(1), strict=True)
    )


def _row_centre(row: int) -> int:
    return row * _ROW_HEIGHT + _ROW_HEIGHT // 2


def _percent(fraction: float) -> float:
    return round(100.0 * float(fraction), 2)


def _format_time(time: float) -> str:
    return f"{time:,.0f}" if time >= 1e5 else f"{time:,.6g}"
