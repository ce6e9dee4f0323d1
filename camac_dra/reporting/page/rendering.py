"""The template environment and the axis ticks that the page and its charts share."""

from __future__ import annotations

import math
import re
from functools import cache
from typing import TYPE_CHECKING

from markupsafe import Markup, escape

if TYPE_CHECKING:
    from jinja2 import Environment

_MAX_UNWRAPPED_CELL = 22  # cells with up to this many characters never wrap
_MAX_UNWRAPPED_NAME = 12  # names with up to this many characters never wrap
_PIXELS_PER_REM = 16
_TICK_STEPS = (5.0, 2.0, 1.0, 0.5, 0.2, 0.1)  # candidate tick spacings, as multiples of a power of ten


@cache
def template_environment(*packages: str) -> Environment:
    """Return the environment for the templates here and in ``packages``, which escapes all text."""
    from jinja2 import ChoiceLoader, Environment, PackageLoader, StrictUndefined

    pages = Environment(
        loader=ChoiceLoader([PackageLoader(package, ".") for package in (__package__, *packages)]),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    pages.filters["breakable"] = _allow_line_breaks
    pages.filters["with_units"] = _keep_units_attached
    pages.filters["standalone"] = _standalone_style
    pages.filters["stretched"] = _stretch_points
    pages.tests["prose"] = lambda cell: len(cell) > _MAX_UNWRAPPED_CELL
    return pages


def _standalone_style(css: str) -> Markup:
    """Return our own ``css`` for an SVG file, whose viewer may know neither variables nor ``rem``.

    Such viewers get each variable's first value, and skip the original rules that give browsers a dark mode.
    """
    values = dict(reversed(re.findall(r"(--\w+): (#\w+)", css)))
    plain = re.sub(r"@media[^}]*}\s*}\s*|:root[^}]*}\s*", "", css)
    plain = re.sub(r"var\((--\w+)\)", lambda match: values[match[1]], plain)
    plain = re.sub(r"([\d.]+)rem", lambda match: f"{_PIXELS_PER_REM * float(match[1]):g}px", plain)
    return Markup(f"{plain}\n@supports (--variables: 1) {{\n{css}\n}}")


def _stretch_points(points: str, width: int, height: int) -> str:
    """Convert an SVG list of points from percentages to a box of the given size."""
    pairs = (map(float, point.split(",")) for point in points.split())
    return " ".join(f"{x * width / 100:g},{y * height / 100:g}" for x, y in pairs)


def _allow_line_breaks(name: str) -> Markup:
    """Escape a name and, if it is long, allow line breaks after underscores and slashes."""
    text = str(escape(name))
    return Markup(re.sub("([_/])", r"\1<wbr>", text) if len(name) > _MAX_UNWRAPPED_NAME else text)


def _keep_units_attached(text: str, units: str = "%") -> Markup:
    """Escape ``text`` for HTML, and prevent line breaks between a number and the pattern ``units``."""
    return Markup(
        re.sub(rf"-?[\d.,]*\d (?:{units})", r'<span class="figure">\g<0></span>', str(escape(text)))
    )


def choose_ticks(low: float, high: float) -> list[float]:
    """Return two to five round numbers between ``low`` and ``high``, for use as axis ticks."""
    if not high > low:
        return [low]
    power = 10.0 ** math.floor(math.log10(high - low))
    for step in (size * power for size in _TICK_STEPS):
        first = math.ceil(low / step - 1e-9)
        last = math.floor(high / step + 1e-9)
        if last - first >= 2:
            break
    return [round(number * step, 12) for number in range(first, last + 1)]
