"""The HTML page shared by all reports: findings first, then caveats, then supporting data.

The page is a single file whose content security policy forbids scripts and external resources. It supports
phones, dark mode, printing and screen readers. Charts scale with the page, but their text does not. Styling
is in the templates next to this file. Text is always escaped.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np

from camac_dra.reporting.page.gantt import Gantt
from camac_dra.reporting.page.rendering import choose_ticks, template_environment
from camac_dra.utils.files import atomic_write_text

# The kinds of series. The values are class names in chart.css.
MAIN_SERIES = "ours"  # the main result
BASELINE_SERIES = "before"  # the baseline
OTHER_SERIES = "other"
KINDS = (MAIN_SERIES, BASELINE_SERIES, OTHER_SERIES)
MAX_REPORT_RESOURCES = 2  # resources shown in a report
MAX_ROWS = 20  # rows in a per-agent table
_MAX_CHART_POINTS = 240
_MAX_SPARKLINE_POINTS = 60
_MIN_WIDE_COLUMNS = 5  # tables with at least this many columns do not fit next to the text
_MIN_Y_RANGE = 0.1  # minimum y range as a fraction of the maximum, so that small differences look flat


@dataclass(frozen=True)
class Line:
    """One curve of a chart. Its arrays must have equal lengths. Non-finite values are not plotted."""

    label: str
    y: Any
    x: Any = None  # increasing; defaults to 0, 1, ...
    band: tuple[Any, Any] | None = None  # lower and upper bounds of the confidence band


@dataclass(frozen=True)
class Curves:
    """A chart of up to three curves, with the main curve first."""

    name: str  # file name without the extension
    description: str  # one-sentence description
    lines: Sequence[Line]
    y_format: str = "{:,.6g}"  # format of the y tick labels
    marks: Sequence[tuple[float, str, str]] = ()  # custom x ticks, as (x, label, kind)
    backdrop: Line | None = None  # a shaded area behind the lines, over the same x, with an axis on the right

    def svg(self) -> str:
        """Render the chart as a standalone SVG image."""
        return template_environment().get_template("picture.svg").render(plot=self.layout())

    def layout(self, max_points: int = _MAX_CHART_POINTS) -> dict[str, Any]:
        """Return the data that the HTML and SVG templates need to draw this chart.

        Coordinates are percentages of the chart's width and height, measured from its top left corner.
        """
        lines = [_downsample(line, max_points) for line in self.lines]
        y_values = np.concatenate([np.concatenate(line[1:]) for line in lines])
        x_values = np.concatenate([line[0] for line in lines])
        if not len(x_values):
            x_values = y_values = np.array([0.0, 1.0])
        low, high = float(y_values.min()), float(y_values.max())
        low = min(low, high - _MIN_Y_RANGE * abs(high))
        low = 0.0 if 0.0 < low < 0.5 * high else low
        scale_y = _y_scale(low, high)
        left = x_values.min()
        right = x_values.max()

        def scale_x(x: Any) -> Any:
            return np.round(100.0 * (x - left) / ((right - left) or 1.0), 1)

        marks = self.marks or [(x, f"{x:,.6g}", "") for x in dict.fromkeys((left, right))]
        return {
            "description": self.description,
            "lines": [
                {
                    "label": line.label,
                    "kind": kind,
                    "points": _format_points(scale_x(x), scale_y(y)),
                    "band": _format_points(
                        scale_x(np.append(x, x[::-1])), scale_y(np.append(lower, upper[::-1]))
                    )
                    if line.band
                    else "",
                }
                for line, kind, (x, y, lower, upper) in zip(self.lines, KINDS, lines, strict=False)
            ],
            "x": [(scale_x(x), label, kind) for x, label, kind in marks],
            "y": [(scale_y(y), self.y_format.format(y)) for y in choose_ticks(low, high)],
            "backdrop": None
            if self.backdrop is None
            else _layout_backdrop(self.backdrop, scale_x, max_points),
        }


@dataclass(frozen=True)
class PageTable:
    """A table of named rows, each with an optional dot plot or sparkline."""

    caption: str
    headings: Sequence[str]
    rows: Sequence[Sequence[str]]
    highlight: str | None = None  # name of the highlighted row
    descriptions: Mapping[str, str] = field(default_factory=dict)  # description shown below each name
    # Per-row values, drawn on a shared scale. Keys in `KINDS` become dots, and a line spans all the values,
    # including those under other keys.
    dots: Sequence[Mapping[str, float]] = ()
    curves: Sequence[Line] = ()  # one sparkline per row, each scaled independently

    def pictures(self) -> list[dict[str, Any]]:
        """Return the data that the HTML template needs to draw each row's dot plot or sparkline.

        Coordinates are percentages of the plot's width and height.
        """
        if self.curves:
            return [Curves("", "", [line]).layout(_MAX_SPARKLINE_POINTS)["lines"][0] for line in self.curves]
        values = [value for row in self.dots for value in row.values()]
        low = min([0.0, *values])
        high = max(values, default=1.0)
        low = low if low < 0.0 or min(values, default=0.0) < 0.5 * high else min(values)
        plots = []
        for row in self.dots:
            positions = {kind: round(100.0 * (x - low) / ((high - low) or 1.0), 1) for kind, x in row.items()}
            dots = [(kind, positions[kind]) for kind in reversed(KINDS) if kind in positions]
            span = (min(positions.values(), default=0), max(positions.values(), default=0))
            plots.append({"dots": dots, "line": span})
        return plots


@dataclass(frozen=True)
class PageSection:
    """A section of a report page, with a heading and optional paragraphs, chart and table.

    The heading should state the section's conclusion.
    """

    heading: str
    paragraphs: Sequence[str] = ()
    curves: Curves | None = None
    table: PageTable | None = None
    gantt: Gantt | None = None

    @property
    def is_wide(self) -> bool:
        """Whether the section's table or Gantt chart needs the full page width, below the paragraphs."""
        return self.gantt is not None or (
            self.table is not None and self.curves is None and len(self.table.headings) >= _MIN_WIDE_COLUMNS
        )


@dataclass(frozen=True)
class Finding:
    """One result of a report, with its headline, caveats and supporting data."""

    subject: str
    title: Sequence[str]  # the headline, in one or two lines
    lead: str = ""  # introductory text below the headline
    cautions: Sequence[str] = ()  # caveats
    facts: Sequence[tuple[str, str]] = ()  # two to four key values with their labels
    sections: Sequence[PageSection] = ()


@dataclass(frozen=True)
class Page:
    """The contents of a report page. Any part that is empty is left out when the page is rendered."""

    findings: Sequence[Finding]
    assumed: Sequence[str] = ()
    commands: Mapping[str, Sequence[str]] = field(default_factory=dict)  # keyed by purpose
    settings: str = ""  # non-default settings, as YAML
    tables: Mapping[str, str] = field(default_factory=dict)  # chart data as CSV, by file name

    def write(self, path: Path) -> Path:
        """Write the HTML page, its CSV tables and its SVG charts, and return the page's path.

        The charts go into the folder ``pictures`` next to the page.

        Raises:
            OutputError: a file cannot be written, or the disk is full.
        """
        for name, table in self.tables.items():
            atomic_write_text(path.parent / name, table)
        for chart in self._charts():
            atomic_write_text(path.parent / "pictures" / f"{chart.name}.svg", chart.svg())
        atomic_write_text(path, self.text())
        return path

    def text(self) -> str:
        """Render the page as HTML."""
        return template_environment().get_template("page.html").render(page=self)

    def _charts(self) -> Iterator[Curves | Gantt]:
        for finding in self.findings:
            for section in finding.sections:
                yield from (chart for chart in (section.curves, section.gantt) if chart is not None)


def make_agent_table(
    caption: str, names: Sequence[str], columns: Mapping[str, Any], plotted: Sequence[str]
) -> PageTable:
    """Build a table with one row per agent, and a dot plot in each row that compares two of the columns.

    Rows are sorted by the larger of their two plotted values, in descending order.

    Only the first `MAX_ROWS` rows are kept.

    Args:
        names: the N row names.
        columns: (N,) values, keyed by column heading.
        plotted: the headings of the two columns to plot: the baseline, then the main result.
    """
    baseline, result = (np.asarray(columns[heading], np.float64) for heading in plotted)
    shown = np.argsort(-np.maximum(baseline, result), kind="stable")[:MAX_ROWS]
    note = f"; showing the largest {len(shown)} of {len(names)}" * (len(names) > len(shown))
    rows = [[names[n], *(format_compact(amounts[n], 3) for amounts in columns.values())] for n in shown]
    dots = [{BASELINE_SERIES: float(baseline[n]), MAIN_SERIES: float(result[n])} for n in shown]
    return PageTable(caption + note, ("agent", *columns), rows, dots=dots)


def make_dot_entry(value: float, ends: Sequence[float] = (), *, is_main_series: bool) -> dict[str, float]:
    """Return an item of `PageTable.dots`: a dot at ``value``, and the ``ends`` of any confidence interval."""
    return {
        MAIN_SERIES if is_main_series else OTHER_SERIES: value,
        **dict(zip(("low", "high"), ends, strict=False)),
    }


def format_compact(value: float, digits: int = 4) -> str:
    """Format a number compactly for a table cell."""
    if not math.isfinite(value):
        return "–"
    return f"{value:,.0f}" if abs(value) >= 10 ** (digits - 1) else f"{value:.{digits}g}"


def _layout_backdrop(line: Line, scale_x: Callable[[Any], Any], max_points: int) -> dict[str, Any]:
    """Return the outline and own y-axis of the area under ``line``, in percent of the chart's size."""
    x, y, *_ = _downsample(line, max_points)
    low = float(y.min(initial=0.0))
    high = float(y.max(initial=0.0))
    scale_y = _y_scale(low, high)
    outline = _format_points(scale_x(np.concatenate([x[:1], x, x[-1:]])), scale_y(np.pad(y, min(len(y), 1))))
    axis = [(scale_y(value), f"{value:,.6g}") for value in choose_ticks(low, high)]
    return {"label": line.label, "points": outline, "y": axis}


def _y_scale(low: float, high: float) -> Callable[[Any], Any]:
    top = high + 0.02 * ((high - low) or 1.0)
    return lambda y: np.round(100.0 * (top - y) / (top - low), 1)


def _downsample(line: Line, max_points: int) -> tuple[np.ndarray, np.ndarray, np.ndarray, np.ndarray]:
    """Return a line's finite x, y and the bounds of its band, averaged down to ``max_points``."""
    y = np.asarray(line.y, np.float64)
    x = np.arange(len(y)) if line.x is None else np.asarray(line.x, np.float64)
    columns = np.array([x, y, *(line.band or (y, y))])  # (4, points)
    columns = columns[:, np.isfinite(columns).all(axis=0)]
    if columns.shape[1] > max_points:
        columns = np.array([part.mean(axis=1) for part in np.array_split(columns, max_points, axis=1)]).T
    return columns[0], columns[1], columns[2], columns[3]


def _format_points(x: np.ndarray, y: np.ndarray) -> str:
    return " ".join(f"{x_value:g},{y_value:g}" for x_value, y_value in zip(x, y, strict=True))
