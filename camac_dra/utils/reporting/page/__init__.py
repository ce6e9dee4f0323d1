"""One page for all reports: what was found, what speaks against it, then the figures.

The page is one file that loads nothing and runs nothing, which its own policy forbids. It reads on a phone,
in the dark, on paper and aloud. Pictures stretch with it, their text does not. The templates beside this file
have the looks. Text is escaped, always.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from markupsafe import Markup, escape

from camac_dra.utils.file_handler import atomic_write_text

if TYPE_CHECKING:
    from jinja2 import Environment

OURS, BEFORE, OTHER = KINDS = (
    "ours",
    "before",
    "other",
)  # the answer, what it is compared with, and all else
MOST_RESOURCES, MOST_NAMES = 2, 20  # that reports show
_POINTS, _FEWER = 240, 60  # of a line that are drawn, and of one in a table
_WIDE = 5  # columns of a table that does not fit beside the words
_FIGURE = 22  # characters of a cell that stays in one line
_SHORT = 12  # letters of a name that stays in one line
_STEPS = (5.0, 2.0, 1.0, 0.5, 0.2, 0.1)  # between the numbers beside a picture, in powers of ten
_FLAT = 0.1  # of the highest value: what differs by less looks flat


@dataclass(frozen=True)
class Line:
    """A curve. All arrays have the same length; values that are not finite are left out."""

    label: str
    y: Any
    x: Any = None  # rising; None: 0, 1, ...
    band: tuple[Any, Any] | None = None  # lowest and highest, within which the true curve lies


@dataclass(frozen=True)
class Curves:
    """A picture of at most three curves, the one that it is about first."""

    name: str  # of its file
    said: str  # what it shows, in a sentence
    lines: Sequence[Line]
    across: str = "{:,.6g}"  # how values of x are written
    down: str = "{:,.6g}"  # how values of y are written
    marks: Sequence[
        tuple[float, str, str]
    ] = ()  # places on the x-axis in place of numbers: x, label and kind
    backdrop: Line | None = None  # a shaded area behind the lines, over the same x, with an axis on the right

    def drawn(self, most: int = _POINTS) -> dict[str, Any]:
        """Return what the template draws; places are in per cent, from the left and from above."""
        lines = [_finite(line, most) for line in self.lines]
        known = np.concatenate([np.concatenate(line[1:]) for line in lines])
        every = np.concatenate([line[0] for line in lines])
        low, high = (float(bound) for bound in (known.min(initial=np.inf), known.max(initial=-np.inf)))
        if not len(every):
            low = 0.0
            high = 1.0
            every = np.array([0.0, 1.0])
        low = min(low, high - _FLAT * abs(high))
        low = 0.0 if 0.0 < low < 0.5 * high else low
        top = high + 0.02 * ((high - low) or 1.0)
        left = every.min()
        right = every.max()

        def across(x: Any) -> Any:
            return np.round(100.0 * (x - left) / ((right - left) or 1.0), 1)

        def down(y: Any) -> Any:
            return np.round(100.0 * (top - y) / (top - low), 1)

        marks = self.marks or [(x, self.across.format(x), "") for x in dict.fromkeys((left, right))]
        return {
            "said": self.said,
            "lines": [
                {
                    "label": line.label,
                    "kind": kind,
                    "points": _pairs(across(x), down(y)),
                    "band": _pairs(across(np.append(x, x[::-1])), down(np.append(least, most[::-1])))
                    if line.band
                    else "",
                }
                for line, kind, (x, y, least, most) in zip(self.lines, KINDS, lines, strict=False)
            ],
            "x": [(across(x), label, kind) for x, label, kind in marks],
            "y": [(down(y), self.down.format(y)) for y in _round_numbers(low, high)],
            "backdrop": None if self.backdrop is None else _area(self.backdrop, across, most),
        }


@dataclass(frozen=True)
class Table:
    """Figures by name; beside each name may be a picture of them."""

    caption: str
    headings: Sequence[str]
    rows: Sequence[Sequence[str]]
    ours: str | None = None  # name of the row that stands out
    meaning: Mapping[str, str] = field(default_factory=dict)  # what is said below a name
    # For each row values that are drawn as dots on one scale for all, by `KINDS`, and joined by a line, which
    # may go on to others.
    dots: Sequence[Mapping[str, float]] = ()
    curves: Sequence[Line] = ()  # for each row one that is drawn, each on a scale of its own

    def pictures(self) -> list[dict[str, Any]]:
        """Return what the template draws beside each name; places are in per cent."""
        if self.curves:
            return [Curves("", "", [line]).drawn(_FEWER)["lines"][0] for line in self.curves]
        values = [value for row in self.dots for value in row.values()]
        low = min([0.0, *values])
        high = max(values, default=1.0)
        low = low if low < 0.0 or min(values, default=0.0) < 0.5 * high else min(values)
        found = []
        for row in self.dots:
            at = {kind: round(100.0 * (x - low) / ((high - low) or 1.0), 1) for kind, x in row.items()}
            dots = [(kind, at[kind]) for kind in reversed(KINDS) if kind in at]
            found.append({"dots": dots, "line": (min(at.values()), max(at.values())) if at else (0, 0)})
        return found


@dataclass(frozen=True)
class Section:
    """A part of the page, whose heading says what was found."""

    heading: str
    words: Sequence[str] = ()
    curves: Curves | None = None
    table: Table | None = None

    @property
    def is_wide(self) -> bool:
        """Whether its table needs the page's whole width, with the words above it."""
        return self.table is not None and self.curves is None and len(self.table.headings) >= _WIDE


@dataclass(frozen=True)
class Finding:
    """What was found, from the answer to its figures."""

    subject: str
    title: Sequence[str]  # the answer, in one or two lines
    lead: str = ""  # how it goes on
    cautions: Sequence[str] = ()  # what speaks against it
    facts: Sequence[tuple[str, str]] = ()  # two to four figures, and what they are
    sections: Sequence[Section] = ()


@dataclass(frozen=True)
class Page:
    """A report; what is empty is left out."""

    findings: Sequence[Finding]
    assumed: Sequence[str] = ()
    commands: Mapping[str, Sequence[str]] = field(default_factory=dict)  # by what they are for
    settings: str = ""  # those that are not the default, as YAML
    tables: Mapping[str, str] = field(default_factory=dict)  # figures behind the pictures: CSVs, by file name

    def write(self, path: Path) -> Path:
        """Write the page and return where it is; beside it its tables, and its curves as SVG in ``pictures``.

        Raises:
            OutputError: it cannot be written there, or the disk is full.
        """
        for name, table in self.tables.items():
            atomic_write_text(path.parent / name, table)
        for curves in self._curves():
            picture = _templates().get_template("picture.svg").render(plot=curves.drawn())
            atomic_write_text(path.parent / "pictures" / f"{curves.name}.svg", picture)
        atomic_write_text(path, self.text())
        return path

    def text(self) -> str:
        """Return the page."""
        return _templates().get_template("page.html").render(page=self)

    def _curves(self) -> Iterator[Curves]:
        for finding in self.findings:
            yield from (section.curves for section in finding.sections if section.curves is not None)


def by_name(caption: str, names: Sequence[str], columns: Mapping[str, Any], drawn: Sequence[str]) -> Table:
    """Return a table of amounts for each name, of very many names those with the largest.

    Args:
        caption: what they are.
        names: N of them.
        columns: (N,) amounts by heading.
        drawn: two of the headings, whose amounts are drawn: what is compared with, and the answer.
    """
    before, ours = (np.asarray(columns[heading], np.float64) for heading in drawn)
    shown = np.argsort(-np.maximum(before, ours), kind="stable")[:MOST_NAMES]
    few = f"; {len(shown)} of {len(names)} are shown" * (len(names) > len(shown))
    rows = [[names[n], *(brief(amounts[n], 3) for amounts in columns.values())] for n in shown]
    dots = [{BEFORE: float(before[n]), OURS: float(ours[n])} for n in shown]
    return Table(caption + few, ("agent", *columns), rows, dots=dots)


def dot(value: float, ends: Sequence[float] = (), *, ours: bool) -> dict[str, float]:
    """Return the dot of a value for `Table`, with the ends of the interval in which the true value lies."""
    return {OURS if ours else OTHER: value, **dict(zip(("low", "high"), ends, strict=False))}


def brief(value: float, digits: int = 4) -> str:
    """Return a number as a table has room for it."""
    if not math.isfinite(value):
        return "–"
    return f"{value:,.0f}" if abs(value) >= 10 ** (digits - 1) else f"{value:.{digits}g}"


@cache
def _templates() -> Environment:
    from jinja2 import Environment, PackageLoader, StrictUndefined

    pages = Environment(
        loader=PackageLoader("camac_dra.utils.reporting", "page"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    pages.filters["breakable"] = _breakable
    pages.filters["with_units"] = _with_units
    pages.tests["prose"] = lambda cell: len(cell) > _FIGURE
    return pages


def _breakable(name: str) -> Markup:
    """Return a name that may go on in the next line after a sign between its words, if it is long."""
    text = str(escape(name))
    return Markup(re.sub("([_/])", r"\1<wbr>", text) if len(name) > _SHORT else text)


def _with_units(text: str) -> Markup:
    """Return text in which a number and its per cent sign stay in one line."""
    return Markup(re.sub(r"-?[\d.,]*\d %", r'<span class="figure">\g<0></span>', str(escape(text))))


def _area(line: Line, across: Callable[[Any], Any], most: int) -> dict[str, Any]:
    """Return the outline and the axis of the area between a line and zero; places are in per cent."""
    x, y, *_ = _finite(line, most)
    low = float(y.min(initial=0.0))
    high = float(y.max(initial=0.0))
    top = high + 0.02 * ((high - low) or 1.0)

    def down(value: Any) -> Any:
        return np.round(100.0 * (top - value) / (top - low), 1)

    outline = _pairs(across(np.concatenate([x[:1], x, x[-1:]])), down(np.pad(y, min(len(y), 1))))
    axis = [(down(value), f"{value:,.6g}") for value in _round_numbers(low, high)]
    return {"label": line.label, "points": outline, "y": axis}


def _finite(line: Line, most: int) -> tuple[np.ndarray, np.ndarray, np.ndarray, np.ndarray]:
    """Return x, y, and the band of a line, of many points the means of neighbours."""
    y = np.asarray(line.y, np.float64)
    x = np.arange(len(y)) if line.x is None else np.asarray(line.x, np.float64)
    columns = np.array([x, y, *(line.band or (y, y))])  # (4, points)
    columns = columns[:, np.isfinite(columns).all(axis=0)]
    if columns.shape[1] > most:
        columns = np.array([part.mean(axis=1) for part in np.array_split(columns, most, axis=1)]).T
    return columns[0], columns[1], columns[2], columns[3]


def _pairs(x: np.ndarray, y: np.ndarray) -> str:
    return " ".join(f"{one:g},{other:g}" for one, other in zip(x, y, strict=True))


def _round_numbers(low: float, high: float) -> list[float]:
    """Return two to five round numbers from ``low`` to ``high``."""
    if not high > low:
        return [low]
    power = 10.0 ** math.floor(math.log10(high - low))
    for step in (size * power for size in _STEPS):
        first = math.ceil(low / step - 1e-9)
        last = math.floor(high / step + 1e-9)
        if last - first >= 2:
            break
    return [round(number * step, 12) for number in range(first, last + 1)]
