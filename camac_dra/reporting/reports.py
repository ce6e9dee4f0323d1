"""Export metrics as data files and HTML reports (``MetricsExporter``) or as plots (``Visualizer``)."""

import csv
import io
import math
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np

from camac_dra.reporting.drawing import (
    DPI,
    MAX_PANELS,
    Panel,
    default_style,
    draw_network,
    plot_panels,
    save_figure,
)
from camac_dra.reporting.page import Finding, Line, Page, PageSection, PageTable, format_compact
from camac_dra.utils.errors import ConfigurationError, check_one_of
from camac_dra.utils.files import StrPath, atomic_write_bytes, atomic_write_text, hdf5_bytes, json_bytes

FORMATS = ("json", "csv", "hdf5", "html")
STATISTICS: dict[str, Any] = {"mean": np.mean, "std": np.std, "min": np.min, "max": np.max}
ITERATION = "iteration"  # x-axis for the other series in the same section
COUNTERS = (ITERATION, "env_steps", "agent_steps", "episodes")  # not plotted against the iteration
_COLUMNS = {"last": "last", "mean": "mean", "min": "lowest", "max": "highest"}  # headings by statistic
DEFAULT_X_LABEL = "episode or iteration"  # x-axis label of all other series


class MetricsExporter:
    """Exports named scalars and series, optionally nested in sections as in ``metrics.json``.

    A failed write raises ``OutputError``.
    """

    def __init__(self, output_format: str = "json") -> None:
        """Select the output format.

        ``output_format`` is one of:

        - ``json``: the metrics as they are given.
        - ``csv``: one row per data point, with the columns metric, index and value.
        - ``hdf5``: one array per metric.
        - ``html``: a report page.
        """
        self.output_format = check_one_of("output_format", output_format, FORMATS, ConfigurationError)

    def export(self, metrics: Mapping[str, Any], path: StrPath) -> None:
        """Write all metrics to ``path`` atomically."""
        check_one_of("output_format", self.output_format, FORMATS, ConfigurationError)  # if assigned
        if self.output_format == "html":
            self.export_html_report(metrics, path)
        elif self.output_format == "csv":
            atomic_write_text(path, _format_csv(metrics))
        elif self.output_format == "hdf5":
            atomic_write_bytes(path, hdf5_bytes({**collect_series(metrics), **_collect_scalars(metrics)}))
        else:
            atomic_write_bytes(path, json_bytes(metrics))

    def export_html_report(self, metrics: Mapping[str, Any], path: StrPath) -> None:
        """Write a self-contained HTML page with each metric's curve and its last, mean, min and max value."""
        curves = {curve.title: curve for curve in _make_metric_panels(metrics)}
        summary = self.generate_summary_statistics(metrics)
        series = collect_series(metrics)
        scalars = _collect_scalars(metrics)
        rows = [
            [name, *(format_compact(summary[f"{name}/{column}"]) for column in _COLUMNS)] for name in series
        ]
        rows += [[name, format_compact(value), "", "", ""] for name, value in scalars.items()]
        sparklines = [
            Line(name, curves[name].lines[name], curves[name].x_values) if name in curves else Line(name, [])
            for name in (*series, *scalars)
        ]
        table = PageTable(
            "Each curve runs from the first recorded value to the last",
            ("metric", *_COLUMNS.values()),
            rows,
            curves=sparklines,
        )
        subject = f"{len(rows)} metrics" if rows else "No metrics were recorded"
        Page(
            [Finding(subject, ["Metrics"], sections=[PageSection("All metrics", table=table)] * bool(rows))]
        ).write(Path(path))

    def generate_summary_statistics(self, metrics: Mapping[str, Any]) -> dict[str, float]:
        """Return summary statistics for every series, under keys such as ``NAME/mean``.

        The statistics are ``mean``, ``std``, ``min``, ``max``, ``last`` and ``count``.

        ``last`` and ``count`` take non-finite values into account, but the other statistics skip them. A
        metric that is a single number rather than a series is returned unchanged, under its own name.
        """
        summary: dict[str, float] = {}
        for name, values in collect_series(metrics).items():
            finite = [value for value in values if math.isfinite(value)]
            for statistic, function in STATISTICS.items():
                summary[f"{name}/{statistic}"] = float(function(finite)) if finite else math.nan
            summary[f"{name}/last"] = values[-1]
            summary[f"{name}/count"] = float(len(values))
        return summary | _collect_scalars(metrics)


def escape_csv_cell(text: str) -> str:
    """Escape user text for a CSV cell, so that spreadsheets do not evaluate it as a formula."""
    return f"'{text}" if text.startswith(("=", "+", "-", "@", "\t", "\r")) else text


def _format_csv(metrics: Mapping[str, Any]) -> str:
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(["metric", "index", "value"])
    for name, values in collect_series(metrics).items():
        writer.writerows([name, index, value] for index, value in enumerate(values))
    writer.writerows([name, None, value] for name, value in _collect_scalars(metrics).items())
    return text.getvalue()


class Visualizer:
    """Plots results in the format given by the file extension: ``.png``, ``.svg`` or ``.pdf``.

    Related series share a panel. A panel with more than 10 series shows their median, 10-90 % band and full
    range, and the series with the highest mean.

    Every method raises ``ConfigurationError`` if the input is empty or has the wrong shape, and
    ``OutputError`` if the file cannot be written.
    """

    @staticmethod
    @default_style()
    def plot_training_curves(metrics: Mapping[str, Any], output_path: StrPath) -> None:
        """Plot every series in ``metrics``, as returned by `Trainer.train` or loaded from a file.

        Each series normally gets its own panel. If there are more than 60 series, those whose names differ
        only in their digits share a panel.
        """
        curves = _make_metric_panels(metrics)
        if len(curves) > MAX_PANELS:
            grouped: dict[str, Panel] = {}
            for curve in curves:
                title = re.sub(r"\d+", "*", curve.title)
                grouped.setdefault(title, Panel(title, {}, curve.label, curve.x_values)).lines.update(
                    curve.lines
                )
            curves = list(grouped.values())
        save_figure(plot_panels(curves), output_path)

    @staticmethod
    @default_style()
    def plot_agent_trajectories(
        trajectories: Mapping[str, Any], output_path: StrPath = "agent_trajectories.png"
    ) -> None:
        """Plot each agent's trajectory, (num_steps,) or (num_steps, state_dim), with one panel per dimension.

        If there are several dimensions, those that are constant for every agent are omitted.
        """
        save_figure(plot_panels(_make_trajectory_panels(trajectories)), output_path)

    @staticmethod
    @default_style()
    def plot_resource_utilization(
        utilization: Mapping[str, Any], output_path: StrPath = "resource_utilization.png"
    ) -> None:
        """Plot the utilisation of each resource over time."""
        save_figure(plot_panels(_make_trajectory_panels(utilization)), output_path)

    @staticmethod
    @default_style()
    def create_network_graph(topology: Any, save_path: StrPath) -> None:
        """Draw the agents and weighted edges of a `Topology`.

        Edges with larger weights are drawn longer, up to twice the base length.
        """
        from matplotlib.figure import Figure

        figure = Figure(figsize=(8.0, 8.0), dpi=DPI, layout="constrained")
        draw_network(figure.add_subplot(), topology)
        save_figure(figure, save_path)


def flatten_metrics(metrics: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """Flatten nested metrics into (``section/name``, value) pairs."""
    for name, value in metrics.items():
        if isinstance(value, Mapping):
            yield from ((f"{name}/{inner}", entry) for inner, entry in flatten_metrics(value))
        else:
            yield str(name), value


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float | np.number) and not isinstance(value, bool)


def _collect_scalars(metrics: Mapping[str, Any]) -> dict[str, float]:
    return {name: float(value) for name, value in flatten_metrics(metrics) if _is_number(value)}


def collect_series(metrics: Mapping[str, Any]) -> dict[str, list[float]]:
    """Return the numeric series in nested metrics, keyed by ``section/name``, with nulls replaced by NaN.

    A list of rows, such as ``evaluations`` in ``metrics.json``, yields one series per column.
    """
    series = {}
    for name, values in flatten_metrics(metrics):
        if not isinstance(values, list | tuple | np.ndarray) or not len(values):
            continue
        lists = {name: values}
        if all(isinstance(row, Mapping) for row in values):
            columns = dict.fromkeys(column for row in values for column in row)
            lists = {f"{name}/{column}": [row.get(column) for row in values] for column in columns}
        for path, numbers in lists.items():
            if all(value is None or _is_number(value) for value in numbers):
                series[path] = [math.nan if value is None else float(value) for value in numbers]
    return series


def _make_metric_panels(metrics: Mapping[str, Any]) -> list[Panel]:
    """Return one `Panel` (subplot) per series in ``metrics``, skipping counters such as ``env_steps``."""
    series = collect_series(metrics)
    curves = []
    for name, values in series.items():
        section, slash, base_name = name.rpartition("/")
        iterations = series.get(f"{section}{slash}{ITERATION}", ())
        if len(iterations) != len(values):
            curves.append(Panel(name, {name: np.array(values)}, DEFAULT_X_LABEL))
        elif base_name not in COUNTERS:
            curves.append(Panel(name, {name: np.array(values)}, ITERATION, np.array(iterations)))
    return curves


def _make_trajectory_panels(trajectories: Mapping[str, Any]) -> list[Panel]:
    """Return one panel per dimension, with one line per trajectory of shape (steps,) or (steps, dims)."""
    arrays = {str(name): _as_trajectory_array(name, values) for name, values in trajectories.items()}
    num_dimensions = max((array.shape[1] for array in arrays.values()), default=0)
    panels = [
        Panel(
            f"dimension {column}" if num_dimensions > 1 else "",
            {name: array[:, column] for name, array in arrays.items() if column < array.shape[1]},
            "step",
        )
        for column in range(num_dimensions)
    ]
    varying = [panel for panel in panels if any(np.ptp(line) > 0.0 for line in panel.lines.values())]
    return varying or panels[:1]


def _as_trajectory_array(name: str, values: Any) -> np.ndarray:
    """Validate a trajectory and return it as an array of shape (steps, dimensions)."""
    try:
        array = np.asarray(values, np.float64)
    except TypeError, ValueError:
        raise ConfigurationError(
            f"plot: {name} must be a rectangular array of numbers, got {values!r:.80}"
        ) from None
    if array.ndim not in (1, 2) or not len(array):
        raise ConfigurationError(
            f"plot: {name} must have shape (num_steps,) or (num_steps, state_dim), got {array.shape}"
        )
    return array.reshape(len(array), -1)
