"""Parse the text formats of job shop benchmarks.

An instance begins with its numbers of orders and machines, after any lines of description. Then come:

- in the OR-Library's format, a line per order with pairs of machine and time. Machines count from 0;
- in Taillard's format, a line of times per order, then a line of machines per order. Machines count from 1.

In a file of several instances, each has a title: either ``instance NAME`` or Taillard's ``Nb of jobs, ...``.
"""

from __future__ import annotations

import io
import math
import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import dropwhile, pairwise

from camac_dra.utils.config.validation import warn_once
from camac_dra.utils.errors import TraceError
from camac_dra.utils.schema.base import shown

Route = list[tuple[int, float]]  # each operation's machine, counted from 0, and its time

_NAMED_TITLE = re.compile(r"instance \S+", re.IGNORECASE)
_TAILLARD_TITLE = re.compile(r"nb of jobs.*", re.IGNORECASE)
_LABEL = re.compile(r"(times|machines) ?:?", re.IGNORECASE)
_DIVIDER = re.compile(r"\+\+\+.*")
_NUMBERS = re.compile(r"\d+ \d[\d .]*")
_SIZE = re.compile(r"(\d{1,9}) (\d{1,9})")
_TAILLARD_SIZE = re.compile(_SIZE.pattern + r"(?: \d+){0,4}")  # with two seeds and two outdated bounds


@dataclass(frozen=True)
class _Line:
    """A line without its comment, and with single spaces between its words."""

    place: str  # the file and the line number
    text: str

    @property
    def words(self) -> list[str]:
        return self.text.split()

    def error(self, rule: str, got: object) -> TraceError:
        return TraceError(f"{self.place}: {rule}, got {shown(got)}")


def has_instance(head: str) -> bool:
    """Return whether an instance begins in ``head``, the first lines of a file."""
    signs = (_SIZE, _TAILLARD_TITLE, _LABEL)
    return any(sign.fullmatch(line.text) for line in _lines("", head) for sign in signs)


def parse_instances(path: str, text: str, stem: str) -> dict[str, list[Route]]:
    """Return the routes of each instance in ``text``, which was read from ``path``.

    An unnamed instance is called ``stem``, or ``stem_1``, ``stem_2`` and so on if the file has several.
    """
    blocks = _split_instances(list(_lines(path, text)))
    instances: dict[str, list[Route]] = {}
    for number, block in enumerate(blocks, 1):
        name = stem if len(blocks) == 1 else f"{stem}_{number}"
        if _NAMED_TITLE.fullmatch(block[0].text):
            name = block[0].words[1]
        if name in instances:
            raise block[0].error("each instance must have a different name", name)
        instances[name] = _routes(block)
    return instances


def _lines(path: str, text: str) -> Iterator[_Line]:
    for number, line in enumerate(io.StringIO(text), 1):
        content = " ".join(line.partition("#")[0].split())
        if content and not _DIVIDER.fullmatch(content):
            yield _Line(f"{path}, line {number}", content)


def _split_instances(lines: list[_Line]) -> list[list[_Line]]:
    """Split a file at the titles. The lines above the first title are dropped unless they hold data."""
    for title in (_NAMED_TITLE, _TAILLARD_TITLE):
        if starts := [index for index, line in enumerate(lines) if title.fullmatch(line.text)]:
            if any(_NUMBERS.fullmatch(line.text) for line in lines[: starts[0]]):
                starts.insert(0, 0)
            return [lines[start:end] for start, end in pairwise([*starts, len(lines)])]
    return [lines]


def _routes(block: list[_Line]) -> list[Route]:
    """Parse one instance in either format."""
    size, *body = list(dropwhile(lambda line: not _NUMBERS.fullmatch(line.text), block)) or block[-1:]
    rows = [line for line in body if not _LABEL.fullmatch(line.text)]
    labelled = len(rows) < len(body)
    found = (_TAILLARD_SIZE if labelled else _SIZE).fullmatch(size.text)
    orders, machines = map(int, found.groups()) if found else (0, 0)
    if not orders or not machines:
        raise size.error("expected the numbers of orders and machines, as in '10 5'", size.text)
    if labelled or (len(rows) > orders and len(rows[0].words) == machines):
        _check_count(size, rows, 2 * orders, "the times of each order, then the machines of each order")
        return [_taillard_route(*pair, machines) for pair in zip(rows[:orders], rows[orders:], strict=True)]
    routes = [_or_library_route(row, machines) for row in rows[:orders]]
    _check_count(size, rows, orders, "one for each order")
    if {len(route) for route in routes[:-1]} == {machines} and len(routes[-1]) < machines:
        warn_once(f"{rows[-1].place}: the last route is shorter than all others. Is the file complete?")
    return routes


def _check_count(size: _Line, rows: list[_Line], count: int, meaning: str) -> None:
    if len(rows) < count:
        raise size.error(f"{count:,} lines must follow ({meaning})", len(rows))
    if len(rows) > count:
        raise rows[count].error(f"the instance must end after {count:,} lines ({meaning})", rows[count].text)


def _or_library_route(line: _Line, num_machines: int) -> Route:
    words = line.words
    if len(words) % 2:
        raise line.error("an order must consist of pairs of machine and time, as in '0 29 1 78'", line.text)
    pairs = zip(words[::2], words[1::2], strict=True)
    return [(_machine(line, machine, range(num_machines)), _time(line, time)) for machine, time in pairs]


def _taillard_route(times: _Line, machines: _Line, num_machines: int) -> Route:
    for line in (times, machines):
        if len(line.words) != num_machines:
            raise line.error(f"must have {num_machines:,} numbers, one for each machine", len(line.words))
    known = range(1, num_machines + 1)
    pairs = zip(machines.words, times.words, strict=True)
    return [(_machine(machines, machine, known), _time(times, time)) for machine, time in pairs]


def _machine(line: _Line, word: str, known: range) -> int:
    if not re.fullmatch(r"\d{1,9}", word) or int(word) not in known:
        raise line.error(f"machine must be a whole number from {known[0]} to {known[-1]}", word)
    return known.index(int(word))


def _time(line: _Line, word: str) -> float:
    try:
        time = float(word)
    except ValueError:
        time = math.nan
    if not 0.0 <= time < math.inf:
        raise line.error("time must be a finite number, zero or more, as in 7 or 2.5", word)
    return time
