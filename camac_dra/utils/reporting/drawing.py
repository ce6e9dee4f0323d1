"""Pictures of lines over time and of networks, for three agents as for thousands."""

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

BLUE, ORANGE, GREY = "#0b5c8a", "#a34700", "#595959"  # each at least 4.5 to 1 on white
DOTS = 160  # per inch
MOST_NAMES, LONGEST_NAME = 40, 24  # that are drawn, and its letters
SIDE_BY_SIDE = 3  # panels
PANEL, ALONE = (4.0, 2.6), (8.0, 4.5)  # inches of one among others, and of a single one
# How words are written that lie on lines; with an outline an SVG would hold shapes in place of letters.
ON_LINES: dict[str, Any] = {
    "fontsize": 7,
    "ha": "center",
    "bbox": {"facecolor": "white", "edgecolor": "none", "alpha": 0.7, "pad": 0.3},
}
LEGEND: dict[str, Any] = {"frameon": False, "ncols": 4}
MOST_PANELS = 60  # in one image
MOST_LINES = 10  # in a panel; more are drawn as areas
MOST_POINTS = 30  # that are marked on a line
NOISY = 200  # numbers of a line from which on its mean is drawn over it
MOST_EDGES = 10_000  # that are drawn of a network's edges
MOST_IN_SVG = 2000  # edges that stay lines there, and become no image
MOST_WEIGHTS = 40  # that are written beside edges
NAMES_PER_INCH = 3  # of agents in a network, per square inch; of more than 40, only their numbers
MOST_LANDMARKS = 100  # agents from which all others are placed
MOST_IMPROVED, IMPROVEMENTS = 2000, 40  # agents whose places are improved, and how often


@dataclass(frozen=True)
class Panel:
    """Lines that are drawn together."""

    title: str
    lines: dict[str, np.ndarray]  # (steps,) each, by name
    label: str  # of what they are drawn over
    over: np.ndarray | None = None  # (steps,); None: numbers from 0


def panels(contents: Sequence[Panel]) -> Figure:
    """Return a figure of several panels, the first 60 where they are more.

    Raises:
        ConfigurationError: there are none.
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
    """Draw a few lines by themselves, or areas where many are."""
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
    """Draw the median of many lines, where 80 % and where all are, and the one that is highest on average."""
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
    """Draw a `Topology`; longer edges are drawn longer, up to twice as long.

    Edges of different weights have different colors, and where they are few, their weights are written beside
    them. Of very many edges, some are drawn.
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
    """Return the agents that edges join (E, 2), and their weights (E,), of very many a part."""
    if _all_alike(topology) and topology.num_edges > MOST_EDGES:  # nobody may have listed them
        edges = np.random.default_rng(0).integers(len(topology.agents), size=(MOST_EDGES, 2))
        return edges, np.ones(MOST_EDGES)
    weights = topology.weights
    chosen = np.argsort(weights, kind="stable")[:: max(1, -(-len(weights) // MOST_EDGES))]
    return topology.edges[chosen], weights[chosen]


def _draw_edges(axes: Axes, ends: np.ndarray, weights: np.ndarray) -> None:
    """Draw lines between places (E, 2, 2), colored by weight (E,) where weights differ."""
    from matplotlib.cm import ScalarMappable
    from matplotlib.collections import LineCollection
    from matplotlib.colors import LinearSegmentedColormap

    if not len(ends):
        return
    across = float(np.ptp(ends, axis=(0, 1)).max())
    ink = np.linalg.norm(ends[:, 0] - ends[:, 1], axis=1).sum() / across
    visible = float(np.clip(120.0 / max(ink, 1.0), 0.05, 1.0))  # so that many lines are no blot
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
    """Return whether everybody hears everybody, nobody later than others."""
    return topology.is_complete and topology.largest_weight <= 1.0


def _places(topology: Any) -> np.ndarray:
    """Return places (N, 2) of agents, as far from each other as the way between them is long, as nearly as a
    plane allows; those that all hear each other alike stand in a circle.

    The places are scaled from the distances to some of the agents (Brandes and Pich 2007). Where there are
    not too many, stress majorisation improves them (Gansner, Koren and North 2004).
    """
    from scipy import sparse
    from scipy.sparse.csgraph import shortest_path
    from scipy.spatial.distance import cdist

    size = len(topology.agents)
    if _all_alike(topology):
        angle = np.arange(size) * 2.0 * np.pi / size
        return np.stack([np.sin(angle), np.cos(angle)], axis=1)
    # From 1 to 2: no edge is longer than the way round by two others, and so drawn over them.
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
    """Return lengths of ways, with a little more than the longest where there is none."""
    return np.where(np.isfinite(way), way, 1.3 * way[np.isfinite(way)].max(initial=1.0))


@contextmanager
def in_our_style() -> Iterator[None]:
    """Draw dark on white in the block, or in a function that this decorates, whatever style the user has."""
    import matplotlib.style

    with matplotlib.style.context("default"):
        yield


def short(name: str) -> str:
    """Return a name as pictures have room for it, without what no picture can show."""
    shown = "".join(letter if letter.isprintable() else "?" for letter in name)
    shown = shown if len(shown) <= LONGEST_NAME else f"{shown[: LONGEST_NAME - 1]}…"
    return f" {shown}" if shown.startswith("_") else shown  # Matplotlib hides labels that begin so


def image_bytes(figure: Figure, kind: str) -> bytes:
    """Return a figure as the content of an image file; text stays text in an SVG, and is never a formula."""
    import matplotlib as mpl
    from matplotlib.text import Text

    for text in figure.findobj(Text):
        text.set_parse_math(False)
    buffer = io.BytesIO()
    with in_our_style(), mpl.rc_context({"svg.fonttype": "none"}), warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Glyph .* missing")  # an SVG has all letters that the reader has
        figure.savefig(buffer, format=kind)
    return buffer.getvalue()
