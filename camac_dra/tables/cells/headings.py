"""What headings say: their topics, units of time, and agents and resources in one name."""

from __future__ import annotations

import math
import re
import unicodedata
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import pairwise

from camac_dra.tables.cells.vocabulary import WORDS

_SUM = r"((grand |sub)?totals?|sums?|summe|gesamt):?"
_RATE = re.compile(
    r"(?i)(?:/|(?<![a-z])per[ _]?(?:half )?)"
    r"(?:s|secs?|seconds?|min|minutes?|h|hr|hours?|days?|time\w*)(?![a-z])"
)
# Something held for a time is an amount, not a duration: slot_ms, cpu-seconds, GPU hours.
_HELD = re.compile(
    r"(?i)((?:[cgt]pu|core|slot|node|machine|processor|gb)s?)"
    r"([ _-]s|[ _-]?(?:ms|secs?|seconds?|h|hrs?|hours?|minutes?|days?))(?![a-z])"
)
_CAPITAL = r"(?<=[a-z])(?=[A-Z](?!_|\W|$))|(?<=[A-Z]{2})(?=[A-Z][a-z]{2})"  # begins a word: CPUCoreUsage
_SECONDS = {
    r"milli\w*|msecs?|ms": 1e-3,
    r"s|secs?|sek\w*|se[cg][ou]nd\w*": 1.0,
    r"mins?|minut\w*": 60.0,
    r"h|hrs?|hour\w*|horas|stunden": 3_600.0,
    "days?|dias|nights": 86_400.0,
}
_PLURAL = ("who", "place", "what", "unit", "about")


def _pattern(topic: str, entries: str) -> re.Pattern[str]:
    either = "|".join(re.escape(entry).replace(r"\*", r"\w*") for entry in entries.split())
    return re.compile(f"(?:{either}){'s?' * (topic in _PLURAL)}")


_PATTERNS = {topic: _pattern(topic, entries) for topic, entries in WORDS.items()}
_ENTRIES = {topic: set(entries.split()) for topic, entries in WORDS.items()}
# Words that others may be joined from; short ones would be found in too many.
_KNOWN = {word for entries in _ENTRIES.values() for entry in entries if len(word := entry.strip("*")) > 3}
_KNOWN |= {"id", "cpu", "gpu", "mem", "kwh", "qty", "num", "max", "end", "req"}
_LONGEST = 30  # letters of a word that may be joined from others


@lru_cache(2**16)
def words(name: str) -> tuple[str, ...]:
    """Return the words of a heading in lower case, without accents, numbers and "per hour".

    A single letter keeps its digits: N02 is a code, and does not say "number of".
    """
    name = re.sub(r"(?i)(?<![a-z])([kmg]?wh)(?![a-z])", lambda unit: unit[1].lower(), name)
    name = unicodedata.normalize("NFKD", _HELD.sub(r"\1", _RATE.sub("", name)))
    plain = unicodedata.normalize("NFC", "".join(sign for sign in name if not unicodedata.combining(sign)))
    found = re.findall(r"\bm3|co2|[a-z]\d+|[^\W\d_]+|[$€£%°]", re.sub(_CAPITAL, " ", plain).casefold())
    return tuple(part for word in found for part in _parts(word) or [word])


def _parts(word: str) -> list[str]:
    """Return the known words that one is joined from, such as resourcegroup; none if there are none."""
    if word in _KNOWN or len(word) > _LONGEST:
        return [word] * (word in _KNOWN)
    for size in range(len(word) - 2, 2, -1):
        if word[:size] in _KNOWN and (rest := _parts(word[size:])):
            return [word[:size], *rest]
    return []


def _is(word: str, topic: str) -> bool:
    return _PATTERNS[topic].fullmatch(word) is not None


@lru_cache(2**16)
def says(name: str, topic: str) -> bool:
    """Whether a heading has a word of a topic of the vocabulary."""
    own = words(name)
    return any(_is(word, topic) for word in own) or any(a + b in _ENTRIES[topic] for a, b in pairwise(own))


def is_about(name: str, topic: str) -> bool:
    """Whether the subject of a heading is of a topic: "Store ID" is about a store, "Store type" is not."""
    own = [word for word in words(name) if not any(_is(word, one) for one in ("code", "name", "number of"))]
    return (bool(own) and _is(own[-1], topic)) or not _ENTRIES[topic].isdisjoint(
        "".join(last[-2:]) for last in (own, words(name))
    )


def is_calendar(name: str) -> bool:
    """Whether the subject of a heading is a part of a date, such as the month or the hour."""
    return any(is_about(name, part) for part in ("year", "quarter", "month", "week", "day", "hour", "minute"))


def quantities(name: str) -> frozenset[str]:
    """Return the words of a heading that name a quantity."""
    return frozenset(word for word in words(name) if _is(word, "quantity"))


def is_count(name: str) -> bool:
    """Whether a heading begins like "Number of flights" or n_jobs."""
    own = words(name)
    return len(own) > 1 and _is(own[0], "number of") and not is_about(name, "who")


def is_code(name: str) -> bool:
    """Whether a heading names an identifier or a coordinate, such as "Order no." or id_store."""
    own = words(name)
    if says(name, "quantity") or says(name, "spare"):
        numbered = (
            len(own) > 1 and _is(own[-1], "number of") and (_is(own[-2], "who") or _is(own[-2], "record"))
        )
        return numbered or own[-1] in ("id", "code") or own[0] == "id"
    return says(name, "code") or (bool(own) and own != ("n",) and _is(own[-1], "number of"))


def unit_of_time(name: str, default: float = 1.0) -> float:
    """Return the unit of time in a heading, in seconds."""
    own = reversed(words(name))  # min_hours is in hours
    return next(
        (unit for word in own for form, unit in _SECONDS.items() if re.fullmatch(form, word)), default
    )


def is_submission(name: str) -> bool:
    """Whether a heading names the time at which a job was submitted."""
    return any(word.startswith("submi") for word in words(name))


def rate(name: str) -> tuple[str, float] | None:
    """Return the quantity and the seconds in a heading such as "requests per minute"; None for others."""
    if (found := _RATE.search(name)) is None:
        return None
    period = re.sub(r"(?i)^(/|per[ _]?)", "", found[0])
    seconds = unit_of_time(period, math.nan) / (2.0 if "half" in period.lower() else 1.0)
    return (name[: found.start()] + name[found.end() :]).strip(" _"), seconds


def unit_time(name: str) -> tuple[str, float] | None:
    """Return the things and the seconds in a heading such as gpu_hours: gpus and 3,600; None for others."""
    if (found := _HELD.search(name)) is None:
        return None
    return f"{found[1].removesuffix('s')}s", unit_of_time(found[2].lower())


def are_measures(names: Sequence[str]) -> bool:
    """Whether columns measure different things of one agent, such as CPUs and memory, rather than agents.

    They do if their units differ, as in "Energy (kWh)" and "Cost ($)", or the quantities that they name.
    """
    units = {found[1] if (found := re.search(r"\(([^()]{0,5}[^\d()])\)$", name)) else "" for name in names}
    if "" not in units:
        return len(units) > 1
    said = [quantities(name) or frozenset(["money"] * says(name, "money")) for name in names]
    return sum(map(bool, said)) > len(names) / 2 and len({*said}) > 1


def came_of(name: str, others: Iterable[str]) -> bool:
    """Whether another heading asks for what this one got, as ReqCPUS does for AllocCPUS."""
    rest = [word for word in words(name) if not _is(word, "got")]
    return len(rest) < len(words(name)) and any(
        says(other, "asked") and [word for word in words(other) if not _is(word, "asked")] == rest
        for other in others
    )


def named_by(columns: list[str]) -> tuple[list[str], list[str], list[tuple[int, int]]]:
    """Return the agents and resources that columns are named after, and which of them each column is.

    Names are split where every agent has a column for every resource, and all resources are quantities:
    ``maps GPU``, ``maps memory``, ``search GPU``, ``search memory``.
    """
    found: list[tuple[list[str], list[str], list[tuple[int, int]]]] = []
    for first, _ in _halves(columns[0]):
        ends = {end for name in columns for begin, end in _halves(name) if begin == first}
        parts = [next((both for both in _halves(name) if both[1] in ends), ("", "")) for name in columns]
        for pairs in (parts, [(end, begin) for begin, end in parts]):
            agents, resources = (list(dict.fromkeys(part)) for part in zip(*pairs, strict=True))
            complete = len(set(pairs)) == len(columns) == len(agents) * len(resources)
            topic = "quantity" if len(resources) > 1 else "held"
            if complete and len(agents) > 1 and all(says(one, topic) for one in resources):
                places = [(agents.index(who), resources.index(what)) for who, what in pairs]
                found.append((agents, resources, places))
    alone = (columns, ["units"], [(number, 0) for number in range(len(columns))])
    return min(found, key=lambda one: len(one[1]), default=alone)


def _halves(name: str) -> list[tuple[str, str]]:
    """Return the two parts of a name for each place between its words."""
    places = re.finditer(r"(?<=\w)[\s_./:|-]+(?=\w)", name)
    return [(name[: place.start()], name[place.end() :]) for place in places]


def is_sum(name: str) -> bool:
    """Whether a name is that of a sum, as of a row below a table."""
    return re.fullmatch(_SUM, name, re.IGNORECASE) is not None
