"""Parse the text formats of job shop benchmarks.

An instance begins with its numbers of orders and machines, after any lines of description. Then come:

- in the OR-Library's format, a line per order with pairs of machine and time. Machines count from 0;
- in Taillard's format, a line of times per order, then a line of machines per order. Machines count from 1;
- in Brandimarte's flexible format, a line per order with its number of operations, and for each of them the
  number of alternatives and their pairs of machine and time. Machines count from 1, unless one is 0.

An instance has the one format that all its lines fit. Only if two fit does the name decide: .fjs or .jsp.
In a file of several instances, each has a title: either ``instance NAME`` or Taillard's ``Nb of jobs, ...``.
"""

import io
import math
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import dropwhile, islice, pairwise
from pathlib import Path

from camac_dra.config.schema.base import shown
from camac_dra.utils.errors import TraceError, float_or_nan

Route = list[dict[int, float]]  # each operation's time by machine, counted from 0

_NAMED_TITLE = re.compile(r"instance \S+", re.IGNORECASE)
_TAILLARD_TITLE = re.compile(r"nb of jobs.*", re.IGNORECASE)
_LABEL = re.compile(r"(times|machines) ?:?", re.IGNORECASE)
_DIVIDER = re.compile(r"\+\+\+.*")
_NUMBERS = re.compile(r"\d+ \d[\d .]*")
_SIZE = re.compile(r"(\d{1,9}) (\d{1,9})")
_FLEXIBLE_SIZE = re.compile(_SIZE.pattern + r"(?: [\d.,]+)?")  # with the mean number of alternatives
_TAILLARD_SIZE = re.compile(_SIZE.pattern + r"(?: \d+){0,4}")  # with two seeds and two outdated bounds
_BOTH_FIT = (
    "this fits both Brandimarte's flexible job shop and the OR-Library's plain one. Name the file .fjs for "
    "the first, or .jsp for the second."
)


@dataclass(frozen=True)
class _Line:
    """A line without its comment, and with single spaces between its words."""

    path: str
    number: int
    text: str

    @property
    def words(self) -> list[str]:
        return self.text.split()

    def error(self, rule: str, got: object) -> TraceError:
        return TraceError(f"{self.path}, line {self.number}: {rule}, got {shown(got)}")


def has_instance(head: str) -> bool:
    """Return whether an instance begins in ``head``, the first lines of a file."""
    signs = (_SIZE, _TAILLARD_TITLE, _LABEL)
    lines = list(_lines("", head))
    return _has_flexible_size(lines) or any(sign.fullmatch(line.text) for line in lines for sign in signs)


def parse_instances(path: str, text: str, stem: str, doubts: list[str]) -> dict[str, list[Route]]:
    """Return the routes of each instance in ``text``, which was read from ``path``.

    An unnamed instance is called ``stem``, or ``stem_1``, ``stem_2`` and so on if the file has several.
    Second readings are appended to ``doubts``.
    """
    blocks = _split_instances(list(_lines(path, text)))
    instances: dict[str, list[Route]] = {}
    for number, block in enumerate(blocks, 1):
        name = stem if len(blocks) == 1 else f"{stem}_{number}"
        if _NAMED_TITLE.fullmatch(block[0].text):
            name = block[0].words[1]
        if name in instances:
            raise block[0].error("each instance must have a different name", name)
        instances[name] = _routes(block, doubts)
    return instances


def _lines(path: str, text: str) -> Iterator[_Line]:
    for number, line in enumerate(io.StringIO(text), 1):
        content = " ".join(line.partition("#")[0].split())
        if content and not _DIVIDER.fullmatch(content):
            yield _Line(path, number, content)


def _split_instances(lines: list[_Line]) -> list[list[_Line]]:
    """Split a file at the titles. The lines above the first title are dropped unless they hold data."""
    for title in (_NAMED_TITLE, _TAILLARD_TITLE):
        if starts := [index for index, line in enumerate(lines) if title.fullmatch(line.text)]:
            if any(_NUMBERS.fullmatch(line.text) for line in lines[: starts[0]]):
                starts.insert(0, 0)
            return [lines[start:end] for start, end in pairwise([*starts, len(lines)])]
    return [lines]


def _has_flexible_size(lines: list[_Line]) -> bool:
    """Return whether the lines start with three numbers, and continue without one of Taillard's labels."""
    if len(lines) < 2 or len(lines[0].words) != 3:
        return False
    return bool(_FLEXIBLE_SIZE.fullmatch(lines[0].text) and _NUMBERS.fullmatch(lines[1].text))


def _routes(block: list[_Line], doubts: list[str]) -> list[Route]:
    """Parse one instance in the format that it fits."""
    size, *body = list(dropwhile(lambda line: not _NUMBERS.fullmatch(line.text), block)) or block[-1:]
    suffix = Path(size.path.lower().removesuffix(".gz")).suffix
    if _has_flexible_size(block):
        return _flexible_routes(block[0], block[1:])
    try:
        flexible = _flexible_routes(size, body)
    except TraceError as as_flexible:
        try:
            routes = _fixed_routes(size, body, doubts if suffix != ".jsp" else [])
        except TraceError as error:
            cause = str(as_flexible).removeprefix(f"{size.path}, ")
            raise TraceError(f"{error}. Nor is it a flexible job shop: {cause}") from None
        if suffix == ".fjs" and any(len({min(step) for step in route}) < len(route) for route in routes):
            raise  # a damaged flexible shop may fit by chance, but then it returns to machines
        return routes
    with suppress(TraceError):
        if suffix != ".fjs" and (routes := _fixed_routes(size, body, [])) != flexible:
            doubts += [f"{size.path}, line {size.number}: {_BOTH_FIT}"] * (suffix != ".jsp")
            return routes
    return flexible


def _fixed_routes(size: _Line, body: list[_Line], doubts: list[str]) -> list[Route]:
    """Parse one instance in the OR-Library's or Taillard's format."""
    rows = [line for line in body if not _LABEL.fullmatch(line.text)]
    labelled = len(rows) < len(body)
    orders, machines = _size(size, _TAILLARD_SIZE if labelled else _SIZE)
    if labelled or (len(rows) > orders and len(rows[0].words) == machines):
        _check_count(size, rows, 2 * orders, "the times of each order, then the machines of each order")
        return [_taillard_route(*pair, machines) for pair in zip(rows[:orders], rows[orders:], strict=True)]
    routes = [_or_library_route(row, machines) for row in rows[:orders]]
    _check_count(size, rows, orders, "one for each order")
    if orders > 2 and {len(route) for route in routes[:-1]} == {machines} and len(routes[-1]) < machines:
        doubts.append(f"{size.path}: the last route looks cut off. If it is whole, name the file .jsp.")
    return routes


def _flexible_routes(size: _Line, rows: list[_Line]) -> list[Route]:
    orders, machines = _size(size, _FLEXIBLE_SIZE)
    _check_count(size, rows, orders, "one for each order")
    with suppress(TraceError):
        return [_flexible_route(row, range(1, machines + 1)) for row in rows]
    routes = [_flexible_route(row, range(machines + 1)) for row in rows]
    if any(machines in operation for route in routes for operation in route):
        raise size.error("machines must count either from 0 or from 1", f"0 to {machines}")
    return routes


def _flexible_route(line: _Line, known: range) -> Route:
    words = iter(line.words)
    route = []
    for _ in range(_count(line, next(words), "operations")):
        count = _count(line, next(words, ""), "alternatives")
        entries = list(islice(words, 2 * count))
        pairs = zip(entries[::2], entries[1::2], strict=False)
        route.append({_machine(line, machine, known): _time(line, time) for machine, time in pairs})
        if len(route[-1]) != count:
            rule = f"operation {len(route)} must have {count:,} different machines, each with a time"
            raise line.error(rule, " ".join(entries))
    if rest := " ".join(words):
        raise line.error(f"the line must end after operation {len(route)}", rest)
    return route


def _size(line: _Line, pattern: re.Pattern[str]) -> tuple[int, int]:
    found = pattern.fullmatch(line.text)
    orders, machines = map(int, found.groups()) if found else (0, 0)
    if not orders or not machines:
        raise line.error("expected the numbers of orders and machines, as in '10 5'", line.text)
    return orders, machines


def _count(line: _Line, word: str, noun: str) -> int:
    if not re.fullmatch(r"[1-9]\d{0,8}", word):
        raise line.error(f"expected the number of {noun}, 1 or more", word)
    return int(word)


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
    return [{_machine(line, machine, range(num_machines)): _time(line, time)} for machine, time in pairs]


def _taillard_route(times: _Line, machines: _Line, num_machines: int) -> Route:
    for line in (times, machines):
        if len(line.words) != num_machines:
            raise line.error(f"must have {num_machines:,} numbers, one for each machine", len(line.words))
    known = range(1, num_machines + 1)
    pairs = zip(machines.words, times.words, strict=True)
    return [{_machine(machines, machine, known): _time(times, time)} for machine, time in pairs]


def _machine(line: _Line, word: str, known: range) -> int:
    if not re.fullmatch(r"\d{1,9}", word) or int(word) not in known:
        raise line.error(f"machine must be a whole number from {known[0]} to {known[-1]}", word)
    return known.index(int(word))


def _time(line: _Line, word: str) -> float:
    time = float_or_nan(word)
    if not 0.0 <= time < math.inf:
        raise line.error("time must be a finite number, zero or more, as in 7 or 2.5", word)
    return time
