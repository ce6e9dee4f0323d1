"""Line plots and network graphs that scale from three agents to thousands."""

from __future__ import annotations

import io
import math
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.files import StrPath, atomic_write_bytes

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

# These colors have a contrast of at least 4.5:1 on white.
BLUE = "#0b5c8a"
ORANGE = "#a34700"
GREY = "#595959"
DPI = 160
MAX_FULL_NAMES = 40  # larger graphs label agents by index only
MAX_NAME_LENGTH = 24  # characters
PANELS_PER_ROW = 3
GRID_PANEL_SIZE = (4.0, 2.6)  # inches
SINGLE_PANEL_SIZE = (8.0, 4.5)  # inches
# Style of labels drawn over lines. It uses a box because an outline would turn SVG text into paths.
LABEL_STYLE: dict[str, Any] = {
    "fontsize": 7,
    "ha": "center",
    "bbox": {"facecolor": "white", "edgecolor": "none", "alpha": 0.7, "pad": 0.3},
}
LEGEND: dict[str, Any] = {"frameon": False, "ncols": 4}
MAX_PANELS = 60  # in one image
MAX_LINES = 10  # in a panel; more are drawn as quantile bands
MAX_MARKERS = 30  # longer series are drawn without markers
MIN_POINTS_TO_SMOOTH = 200  # series with at least this many points get a moving average
MAX_EDGES = 10_000  # larger networks are subsampled
MAX_VECTOR_EDGES = 2000  # with more edges than this, they are rasterized
MAX_LABELLED_EDGES = 40  # with more edges than this, weight labels are omitted
LABELS_PER_SQUARE_INCH = 3  # agent labels per square inch; above 40 agents, labels show only the index
MAX_PIVOTS = 100  # pivot agents for the initial layout
MAX_AGENTS_TO_REFINE = 2000  # the layout of larger networks is not refined
REFINEMENT_ITERATIONS = 40


@dataclass(frozen=True)
class Panel:
    """The series shown in one subplot."""

    title: str
    lines: dict[str, np.ndarray]  # (steps,) each, by name
    label: str  # x-axis label
    x_values: np.ndarray | None = None  # x values (steps,); defaults to 0, 1, 2, ...


def plot_panels(contents: Sequence[Panel]) -> Figure:
    """Return a figure with one subplot for each of the first 60 panels.

    Raises:
        ConfigurationError: ``contents`` is empty.
    """
    from matplotlib.figure import Figure
    from matplotlib.ticker import MaxNLocator

    if not contents:
        raise ConfigurationError("plot: the data contains no series of numbers to plot")
    shown = contents[:MAX_PANELS]
    rows = math.ceil(len(shown) / PANELS_PER_ROW)
    columns = min(len(shown), PANELS_PER_ROW)
    size = SINGLE_PANEL_SIZE if len(shown) == 1 else (GRID_PANEL_SIZE[0] * columns, GRID_PANEL_SIZE[1] * rows)
    figure = Figure(figsize=size, layout="constrained")
    for index, panel in enumerate(shown, 1):
        axes = figure.add_subplot(rows, columns, index)
        _draw(axes, panel)
        axes.set_title(panel.title, fontsize=9)
        axes.set_xlabel(panel.label, fontsize=8)
        axes.tick_params(labelsize=8)
        axes.ticklabel_format(axis="y", useOffset=False)
        axes.xaxis.set_major_locator(MaxNLocator("auto", integer=True, min_n_ticks=1))
        axes.spines[["top", "right"]].set_visible(False)
    needing_legend = [axes for axes, panel in zip(figure.axes, shown, strict=True) if len(panel.lines) > 1]
    if len({tuple(axes.get_legend_handles_labels()[1]) for axes in needing_legend}) == 1:
        figure.legend(*needing_legend[0].get_legend_handles_labels(), **LEGEND, loc="outside upper right")
    else:
        for axes in needing_legend:
            axes.legend(**LEGEND, fontsize=6)
    if len(shown) < len(contents):
        figure.supxlabel(f"{len(shown)} of {len(contents)} panels", fontsize=9)
    return figure


def _draw(axes: Axes, panel: Panel) -> None:
    """Draw each series of ``panel`` as a line, or more than `MAX_LINES` of them as quantile bands."""
    if len(panel.lines) > MAX_LINES:
        _draw_bands(axes, panel.lines)
        return
    for name, values in panel.lines.items():
        x_values = np.arange(len(values)) if panel.x_values is None else panel.x_values
        finite = np.isfinite(values)
        x = x_values[finite]
        y = values[finite]
        marker = "." if len(y) <= MAX_MARKERS else None
        if len(panel.lines) > 1 or len(y) < MIN_POINTS_TO_SMOOTH:
            axes.plot(x, y, linewidth=1.2, marker=marker, label=shorten_label(name))
            continue
        width = len(y) // 50
        axes.plot(x, y, color=BLUE, linewidth=0.5, alpha=0.4)
        mean = np.convolve(y, np.full(width, 1.0 / width), "valid")
        axes.plot(x[width // 2 :][: len(mean)], mean, color=BLUE, linewidth=1.5)


def _draw_bands(axes: Axes, lines: Mapping[str, np.ndarray]) -> None:
    """Plot the median, middle 80 % and full range of many series, and the one with the highest mean."""
    steps = max(map(len, lines.values()))
    stacked = np.full((len(lines), steps), np.nan)
    for row, values in zip(stacked, lines.values(), strict=True):
        row[: len(values)] = np.where(np.isfinite(values), values, np.nan)
    minimum, low, median, high, maximum = np.nanquantile(stacked, [0.0, 0.1, 0.5, 0.9, 1.0], axis=0)
    highest = int(np.nanargmax(np.nanmean(stacked, axis=1)))
    axes.fill_between(
        range(steps), minimum, maximum, color=BLUE, alpha=0.15, linewidth=0.0, label="full range"
    )
    axes.fill_between(range(steps), low, high, color=BLUE, alpha=0.3, linewidth=0.0, label="middle 80 %")
    axes.plot(stacked[highest], color=ORANGE, linewidth=0.8, label="highest mean")
    axes.plot(median, color=BLUE, linewidth=1.5, label="median")
    name = shorten_label(list(lines)[highest])
    axes.text(1.0, 1.0, name, color=ORANGE, fontsize=8, ha="right", va="bottom", transform=axes.transAxes)


def draw_network(axes: Axes, topology: Any) -> None:
    """Draw a `Topology`, with heavier edges longer. Of a very large graph, only some edges are drawn."""
    size = len(topology.agents)
    positions = _compute_layout(topology)
    area = np.prod(axes.figure.bbox.size) / axes.figure.dpi**2  # square inches
    edges, weights = _sample_edges(topology)
    _draw_edges(axes, positions[edges], weights)
    if len(edges) < topology.num_edges:
        note = f"{len(edges):,} of {topology.num_edges:,} edges"
        axes.text(0.5, 0.0, note, transform=axes.transAxes, fontsize=8, ha="center", va="top")
    axes.scatter(
        positions[:, 0], positions[:, 1], zorder=2, s=np.clip(150.0 * area / size, 4.0, 150.0), c=BLUE
    )
    if size <= LABELS_PER_SQUARE_INCH * area:
        numbered = len({name.rpartition("_")[0] for name in topology.agents}) == 1
        for name, position in zip(topology.agents, positions, strict=True):
            label = shorten_label(name.rpartition("_")[2] if numbered and size > MAX_FULL_NAMES else name)
            below: dict[str, Any] = {"xytext": (0, -6), "textcoords": "offset points", "va": "top"}
            axes.annotate(label, position, **below, **LABEL_STYLE)
    axes.set_aspect("equal", adjustable="datalim")
    axes.margins(0.1)
    axes.axis("off")


def _sample_edges(topology: Any) -> tuple[np.ndarray, np.ndarray]:
    """Return the edge endpoints (E, 2) and weights (E,), subsampled for very large networks."""
    # Avoid building the full edge list.
    if _is_uniform_complete_graph(topology) and topology.num_edges > MAX_EDGES:
        edges = np.random.default_rng(0).integers(len(topology.agents), size=(MAX_EDGES, 2))
        return edges, np.ones(MAX_EDGES)
    weights = topology.weights
    chosen = np.argsort(weights, kind="stable")[:: max(1, math.ceil(len(weights) / MAX_EDGES))]
    return topology.edges[chosen], weights[chosen]


def _draw_edges(axes: Axes, ends: np.ndarray, weights: np.ndarray) -> None:
    """Draw edges between their ``ends`` (E, 2, 2), colored by their ``weights`` (E,) if those differ."""
    from matplotlib.cm import ScalarMappable
    from matplotlib.collections import LineCollection
    from matplotlib.colors import LinearSegmentedColormap

    if not len(ends):
        return
    extent = float(np.ptp(ends, axis=(0, 1)).max())
    total_length = np.linalg.norm(ends[:, 0] - ends[:, 1], axis=1).sum() / extent
    # Fade edges to keep dense graphs legible.
    opacity = float(np.clip(120.0 / max(total_length, 1.0), 0.05, 1.0))
    lines = LineCollection(list(ends), linewidths=0.5 + opacity, alpha=opacity, colors=GREY, zorder=1)
    lines.set_rasterized(len(ends) > MAX_VECTOR_EDGES)
    if len(np.unique(weights)) > 1:
        near_to_far = LinearSegmentedColormap.from_list("weight", [BLUE, "#9a9a9a", ORANGE])
        scale = ScalarMappable(cmap=near_to_far)
        lines.set_color([*map(tuple, scale.to_rgba(weights, alpha=opacity))])
        axes.figure.colorbar(scale, ax=axes, label="weight", shrink=0.5)
        if len(ends) <= MAX_LABELLED_EDGES:
            for (x, y), weight in zip(ends.mean(axis=1), weights, strict=True):
                axes.text(x, y, f"{weight:g}", va="center", **LABEL_STYLE)
    axes.add_collection(lines)


def _is_uniform_complete_graph(topology: Any) -> bool:
    """Return whether the topology is fully connected with no edge weight above 1."""
    return topology.is_complete and topology.largest_weight <= 1.0


def _compute_layout(topology: Any) -> np.ndarray:
    """Return the position (N, 2) at which to draw each agent in a plot of the network.

    Distances in the plot approximate the shortest-path lengths in the graph. A fully connected graph with
    uniform weights is laid out on a circle. Other graphs are laid out by pivot multidimensional scaling
    (Brandes and Pich 2007). Unless the graph is too large, that layout is then refined by stress majorisation
    (Gansner, Koren and North 2004).
    """
    from scipy import sparse
    from scipy.sparse.csgraph import shortest_path
    from scipy.spatial.distance import cdist

    size = len(topology.agents)
    if _is_uniform_complete_graph(topology):
        angle = np.arange(size) * 2.0 * np.pi / size
        return np.stack([np.sin(angle), np.cos(angle)], axis=1)
    # Lengths stay within [1, 2], so no edge is longer than a two-edge detour, which it would overlap.
    length = 1.0 + topology.weights / (topology.largest_weight or 1.0)
    graph = sparse.csr_array((length, topology.edges.T), shape=(size, size))
    pivots = np.linspace(0, size - 1, min(size, MAX_PIVOTS)).astype(int)
    distances = _cap_infinite_distances(shortest_path(graph, directed=False, indices=pivots))  # (P, N)
    squares = distances**2
    centred = squares.mean(axis=0) + squares.mean(axis=1)[:, None] - squares - squares.mean()
    _, values, directions = np.linalg.svd(centred, full_matrices=False)
    positions = directions[:2].T * np.sqrt(values[:2])  # (N, 2)
    positions *= distances.max() / max(float(np.ptp(positions, axis=0).max()), 1e-9)
    positions += np.random.default_rng(0).normal(scale=0.02 * distances.max(), size=positions.shape)
    if size > MAX_AGENTS_TO_REFINE:
        return positions
    distances = _cap_infinite_distances(shortest_path(graph, directed=False)) + np.eye(size)  # (N, N)
    pair_weights = distances**-2.0 - np.eye(size)
    inverse = np.linalg.inv(np.diag(pair_weights.sum(axis=0)) - pair_weights + 1.0 / size) - 1.0 / size
    for _ in range(REFINEMENT_ITERATIONS):
        stress = pair_weights * distances / np.maximum(cdist(positions, positions), 1e-9)
        positions = inverse @ (stress.sum(axis=0)[:, None] * positions - stress @ positions)
    return positions


def _cap_infinite_distances(distances: np.ndarray) -> np.ndarray:
    """Give unconnected pairs a distance somewhat above the largest finite one, for the layout."""
    return np.where(
        np.isfinite(distances), distances, 1.3 * distances[np.isfinite(distances)].max(initial=1.0)
    )


@contextmanager
def default_style() -> Iterator[None]:
    """Apply Matplotlib's default style instead of the user's, within a block or a decorated function."""
    import matplotlib.style

    with matplotlib.style.context("default"):
        yield


def shorten_label(name: str) -> str:
    """Truncate a name for use as a label, and replace unprintable characters."""
    shown = "".join(character if character.isprintable() else "?" for character in name)
    shown = shown if len(shown) <= MAX_NAME_LENGTH else f"{shown[: MAX_NAME_LENGTH - 1]}…"
    return f" {shown}" if shown.startswith("_") else shown  # Matplotlib hides labels starting with "_"


def save_figure(figure: Figure, path: StrPath) -> None:
    """Write a figure in the format that the file extension names.

    Labels are never parsed as math notation. In an SVG, labels are stored as text rather than as paths.
    """
    import matplotlib as mpl
    from matplotlib.text import Text

    kind = Path(path).suffix.removeprefix(".")
    supported = figure.canvas.get_supported_filetypes()
    if kind not in supported:
        raise ConfigurationError(
            f"{path}: the file extension must be one of .{', .'.join(supported)}, got {kind!r}"
        )
    for text in figure.findobj(Text):
        text.set_parse_math(False)
    buffer = io.BytesIO()
    with default_style(), mpl.rc_context({"svg.fonttype": "none"}), warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Glyph .* missing")  # an SVG uses the viewer's fonts
        figure.savefig(buffer, format=kind)
    atomic_write_bytes(path, buffer.getvalue())
