"""Line plots and network graphs that scale from three agents to thousands."""

from __future__ import annotations

import io
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

from camac_dra.utils.errors import ConfigurationError

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

BLUE, ORANGE, GREY = "#0b5c8a", "#a34700", "#595959"  # contrast of at least 4.5:1 on white
DOTS = 160  # per inch
MOST_NAMES, LONGEST_NAME = 40, 24  # limits on full names in a graph, and on characters per name
SIDE_BY_SIDE = 3  # panels
PANEL, ALONE = (4.0, 2.6), (8.0, 4.5)  # size in inches of a panel in a grid, and of a single panel
# Style of labels drawn over lines. It uses a box because an outline would turn SVG text into paths.
ON_LINES: dict[str, Any] = {
    "fontsize": 7,
    "ha": "center",
    "bbox": {"facecolor": "white", "edgecolor": "none", "alpha": 0.7, "pad": 0.3},
}
LEGEND: dict[str, Any] = {"frameon": False, "ncols": 4}
MOST_PANELS = 60  # in one image
MOST_LINES = 10  # in a panel; more are drawn as areas
MOST_POINTS = 30  # longer series are drawn without markers
NOISY = 200  # series with at least this many points get a moving average
MOST_EDGES = 10_000  # larger networks are subsampled
MOST_IN_SVG = 2000  # with more edges than this, they are rasterized
MOST_WEIGHTS = 40  # with more edges than this, weight labels are omitted
NAMES_PER_INCH = 3  # agent labels per square inch; above 40 agents, labels show only the index
MOST_LANDMARKS = 100  # pivot agents for the initial layout
MOST_IMPROVED, IMPROVEMENTS = 2000, 40  # agent limit and iteration count for layout refinement


@dataclass(frozen=True)
class Panel:
    """The series shown in one subplot."""

    title: str
    lines: dict[str, np.ndarray]  # (steps,) each, by name
    label: str  # x-axis label
    over: np.ndarray | None = None  # x values (steps,); defaults to 0, 1, 2, ...


def panels(contents: Sequence[Panel]) -> Figure:
    """Return a figure with one subplot for each of the first 60 panels.

    Raises:
        ConfigurationError: ``contents`` is empty.
    """
    from matplotlib.figure import Figure
    from matplotlib.ticker import MaxNLocator

    if not contents:
        raise ConfigurationError("plot: must be of lists of numbers, got none")
    shown = contents[:MOST_PANELS]
    rows = -(-len(shown) // SIDE_BY_SIDE)
    columns = min(len(shown), SIDE_BY_SIDE)
    size = ALONE if len(shown) == 1 else (PANEL[0] * columns, PANEL[1] * rows)
    figure = Figure(figsize=size, layout="constrained")
    for place, panel in enumerate(shown, 1):
        axes = figure.add_subplot(rows, columns, place)
        _draw(axes, panel)
        axes.set_title(panel.title, fontsize=9)
        axes.set_xlabel(panel.label, fontsize=8)
        axes.tick_params(labelsize=8)
        axes.ticklabel_format(axis="y", useOffset=False)
        axes.xaxis.set_major_locator(MaxNLocator("auto", integer=True, min_n_ticks=1))
        axes.spines[["top", "right"]].set_visible(False)
    named = [axes for axes, panel in zip(figure.axes, shown, strict=True) if len(panel.lines) > 1]
    if len({tuple(axes.get_legend_handles_labels()[1]) for axes in named}) == 1:
        figure.legend(*named[0].get_legend_handles_labels(), **LEGEND, loc="outside upper right")
    else:
        for axes in named:
            axes.legend(**LEGEND, fontsize=6)
    if len(shown) < len(contents):
        figure.supxlabel(f"{len(shown)} of {len(contents)} panels", fontsize=9)
    return figure


def _draw(axes: Axes, panel: Panel) -> None:
    """Draw each series as a line, or quantile bands if there are many series."""
    if len(panel.lines) > MOST_LINES:
        _draw_areas(axes, panel.lines)
        return
    for name, values in panel.lines.items():
        over = np.arange(len(values)) if panel.over is None else panel.over
        there = np.isfinite(values)
        x = over[there]
        y = values[there]
        marker = "." if len(y) <= MOST_POINTS else None
        if len(panel.lines) > 1 or len(y) < NOISY:
            axes.plot(x, y, linewidth=1.2, marker=marker, label=short(name))
            continue
        width = len(y) // 50
        axes.plot(x, y, color=BLUE, linewidth=0.5, alpha=0.4)
        mean = np.convolve(y, np.full(width, 1.0 / width), "valid")
        axes.plot(x[width // 2 :][: len(mean)], mean, color=BLUE, linewidth=1.5)


def _draw_areas(axes: Axes, lines: Mapping[str, np.ndarray]) -> None:
    """Draw the median, the 10-90 % band, the full range and the series with the highest mean."""
    steps = max(map(len, lines.values()))
    together = np.full((len(lines), steps), np.nan)
    for row, values in zip(together, lines.values(), strict=True):
        row[: len(values)] = np.where(np.isfinite(values), values, np.nan)
    least, low, median, high, most = np.nanquantile(together, [0.0, 0.1, 0.5, 0.9, 1.0], axis=0)
    highest = int(np.nanargmax(np.nanmean(together, axis=1)))
    axes.fill_between(range(steps), least, most, color=BLUE, alpha=0.15, linewidth=0.0, label="all")
    axes.fill_between(range(steps), low, high, color=BLUE, alpha=0.3, linewidth=0.0, label="80 % of them")
    axes.plot(together[highest], color=ORANGE, linewidth=0.8, label="highest on average")
    axes.plot(median, color=BLUE, linewidth=1.5, label="median")
    name = short(list(lines)[highest])
    axes.text(1.0, 1.0, name, color=ORANGE, fontsize=8, ha="right", va="bottom", transform=axes.transAxes)


def draw_network(axes: Axes, topology: Any) -> None:
    """Draw a `Topology`, with edge lengths that grow with weight by up to a factor of two.

    Edges are colored by weight, and labelled with it if there are few. Very large edge sets are subsampled.
    """
    size = len(topology.agents)
    place = _places(topology)
    room = np.prod(axes.figure.bbox.size) / axes.figure.dpi**2  # square inches
    edges, weights = _some_edges(topology)
    _draw_edges(axes, place[edges], weights)
    if len(edges) < topology.num_edges:
        note = f"{len(edges):,} of {topology.num_edges:,} edges"
        axes.text(0.5, 0.0, note, transform=axes.transAxes, fontsize=8, ha="center", va="top")
    axes.scatter(place[:, 0], place[:, 1], zorder=2, s=np.clip(150.0 * room / size, 4.0, 150.0), c=BLUE)
    if size <= NAMES_PER_INCH * room:
        numbered = len({name.rpartition("_")[0] for name in topology.agents}) == 1
        for name, where in zip(topology.agents, place, strict=True):
            written = short(name.rpartition("_")[2] if numbered and size > MOST_NAMES else name)
            below: dict[str, Any] = {"xytext": (0, -6), "textcoords": "offset points", "va": "top"}
            axes.annotate(written, where, **below, **ON_LINES)
    axes.set_aspect("equal", adjustable="datalim")
    axes.margins(0.1)
    axes.axis("off")


def _some_edges(topology: Any) -> tuple[np.ndarray, np.ndarray]:
    """Return the edge endpoints (E, 2) and weights (E,), subsampled for very large networks."""
    if _all_alike(topology) and topology.num_edges > MOST_EDGES:  # avoid building the full edge list
        edges = np.random.default_rng(0).integers(len(topology.agents), size=(MOST_EDGES, 2))
        return edges, np.ones(MOST_EDGES)
    weights = topology.weights
    chosen = np.argsort(weights, kind="stable")[:: max(1, -(-len(weights) // MOST_EDGES))]
    return topology.edges[chosen], weights[chosen]


def _draw_edges(axes: Axes, ends: np.ndarray, weights: np.ndarray) -> None:
    """Draw edges between the endpoints (E, 2, 2), colored by weight (E,) if the weights differ."""
    from matplotlib.cm import ScalarMappable
    from matplotlib.collections import LineCollection
    from matplotlib.colors import LinearSegmentedColormap

    if not len(ends):
        return
    across = float(np.ptp(ends, axis=(0, 1)).max())
    ink = np.linalg.norm(ends[:, 0] - ends[:, 1], axis=1).sum() / across
    visible = float(np.clip(120.0 / max(ink, 1.0), 0.05, 1.0))  # fade edges to keep dense graphs legible
    lines = LineCollection(list(ends), linewidths=0.5 + visible, alpha=visible, colors=GREY, zorder=1)
    lines.set_rasterized(len(ends) > MOST_IN_SVG)
    if len(np.unique(weights)) > 1:
        near_to_far = LinearSegmentedColormap.from_list("weight", [BLUE, "#9a9a9a", ORANGE])
        scale = ScalarMappable(cmap=near_to_far)
        lines.set_color([*map(tuple, scale.to_rgba(weights, alpha=visible))])
        axes.figure.colorbar(scale, ax=axes, label="weight", shrink=0.5)
        if len(ends) <= MOST_WEIGHTS:
            for (x, y), weight in zip(ends.mean(axis=1), weights, strict=True):
                axes.text(x, y, f"{weight:g}", va="center", **ON_LINES)
    axes.add_collection(lines)


def _all_alike(topology: Any) -> bool:
    """Return whether the topology is fully connected with no edge weight above 1."""
    return topology.is_complete and topology.largest_weight <= 1.0


def _places(topology: Any) -> np.ndarray:
    """Return agent positions (N, 2) whose distances approximate the shortest-path lengths.

    A uniform, fully connected topology is laid out on a circle. Others use pivot MDS (Brandes and Pich 2007),
    refined by stress majorisation (Gansner, Koren and North 2004) unless the network is too large.
    """
    from scipy import sparse
    from scipy.sparse.csgraph import shortest_path
    from scipy.spatial.distance import cdist

    size = len(topology.agents)
    if _all_alike(topology):
        angle = np.arange(size) * 2.0 * np.pi / size
        return np.stack([np.sin(angle), np.cos(angle)], axis=1)
    # Lengths stay within [1, 2], so no edge is longer than a two-edge detour, which it would overlap.
    length = 1.0 + topology.weights / (topology.largest_weight or 1.0)
    graph = sparse.csr_array((length, topology.edges.T), shape=(size, size))
    some = np.linspace(0, size - 1, min(size, MOST_LANDMARKS)).astype(int)
    way = _finite(shortest_path(graph, directed=False, indices=some))  # (P, N)
    squares = way**2
    centred = squares.mean(axis=0) + squares.mean(axis=1)[:, None] - squares - squares.mean()
    _, values, directions = np.linalg.svd(centred, full_matrices=False)
    place = directions[:2].T * np.sqrt(values[:2])  # (N, 2)
    place *= way.max() / max(float(np.ptp(place, axis=0).max()), 1e-9)
    place += np.random.default_rng(0).normal(scale=0.02 * way.max(), size=place.shape)
    if size > MOST_IMPROVED:
        return place
    way = _finite(shortest_path(graph, directed=False)) + np.eye(size)  # (N, N)
    pull = way**-2.0 - np.eye(size)
    inverse = np.linalg.inv(np.diag(pull.sum(axis=0)) - pull + 1.0 / size) - 1.0 / size
    for _ in range(IMPROVEMENTS):
        stress = pull * way / np.maximum(cdist(place, place), 1e-9)
        place = inverse @ (stress.sum(axis=0)[:, None] * place - stress @ place)
    return place


def _finite(way: np.ndarray) -> np.ndarray:
    """Replace infinite path lengths with a value somewhat above the longest finite one."""
    return np.where(np.isfinite(way), way, 1.3 * way[np.isfinite(way)].max(initial=1.0))


@contextmanager
def in_our_style() -> Iterator[None]:
    """Override the user's Matplotlib style with the default one, as a context manager or decorator."""
    import matplotlib.style

    with matplotlib.style.context("default"):
        yield


def short(name: str) -> str:
    """Truncate a name for use as a label, and replace unprintable characters."""
    shown = "".join(letter if letter.isprintable() else "?" for letter in name)
    shown = shown if len(shown) <= LONGEST_NAME else f"{shown[: LONGEST_NAME - 1]}…"
    return f" {shown}" if shown.startswith("_") else shown  # Matplotlib hides labels starting with "_"


def image_bytes(figure: Figure, kind: str) -> bytes:
    """Render a figure to image bytes. Text is never parsed as math, and remains text in an SVG."""
    import matplotlib as mpl
    from matplotlib.text import Text

    for text in figure.findobj(Text):
        text.set_parse_math(False)
    buffer = io.BytesIO()
    with in_our_style(), mpl.rc_context({"svg.fonttype": "none"}), warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Glyph .* missing")  # an SVG uses the viewer's fonts
        figure.savefig(buffer, format=kind)
    return buffer.getvalue()
