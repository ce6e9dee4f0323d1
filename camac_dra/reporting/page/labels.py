"""The short labels and the colours of orders and machines in Gantt charts. Widths are in pixels."""

import colorsys
import os
import re
import unicodedata
from collections import defaultdict
from collections.abc import Mapping, Sequence

CHARACTER_WIDTH = 7  # of the monospace font in chart.css
_MAX_LABEL = 16  # characters
MAX_TOOLTIP = 60
_GOLDEN_ANGLE = 0.381966  # in turns; spreads any number of hues evenly
_UNPRINTABLE = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff\ufffe\uffff]")  # includes all that XML forbids


def order_colour(order: int) -> str:
    """Return a colour that is light enough for dark text."""
    lightness = (0.68, 0.76, 0.84)[order % 3]
    channels = colorsys.hls_to_rgb(order * _GOLDEN_ANGLE % 1.0, lightness, 0.6)
    return "#" + bytes(round(255 * channel) for channel in channels).hex()


def distinct_labels(names: Sequence[str], max_length: int = _MAX_LABEL) -> dict[str, str]:
    """Return a short label for each name. Labels that would be equal show the part where the names differ."""
    labels = {name: shorten(name, max_length) for name in names}
    for length in (max_length, MAX_TOOLTIP):
        for group in _sharing_a_label(labels):
            start = max(len(os.path.commonprefix(group)) - length // 2, 0)  # noqa: RUF071 (not paths)
            labels |= {name: _excerpt(name, start, length) for name in group}
    for group in _sharing_a_label(labels):
        labels |= {name: f"{labels[name]} ({number})" for number, name in enumerate(group, 1)}
    return labels


def _sharing_a_label(labels: Mapping[str, str]) -> list[list[str]]:
    groups = defaultdict(list)
    for name, label in labels.items():
        groups[tuple(label.split())].append(name)  # SVG collapses white space
    return [group for group in groups.values() if len(group) > 1]


def _excerpt(name: str, start: int, length: int) -> str:
    """Return at most ``length`` characters from ``start`` on, with an ellipsis at each cut."""
    text = f"…{name[start:]}" if start else name
    return printable(text if len(text) <= length else f"{text[: length - 1]}…")


def shorten(name: str, length: int) -> str:
    """Blank out control characters, and cut a long name in the middle, since serial numbers come last."""
    if len(name) > length:
        tail = (length - 1) // 2
        name = f"{name[: length // 2]}…{name[-tail:]}"
    return printable(name)


def text_width(text: str) -> int:
    """Return the width of a label in the charts' monospace font."""
    wide = sum(unicodedata.east_asian_width(character) in ("W", "F") for character in text)
    return CHARACTER_WIDTH * (len(text) + wide)


def printable(name: str) -> str:
    """Blank out control characters."""
    return _UNPRINTABLE.sub(" ", name)
