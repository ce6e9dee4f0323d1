"""Interpret the column headings of a table.

The functions classify a heading by looking up its words in `vocabulary.WORDS`. That dictionary groups words
into topics: for example, "cost" and "revenue" belong to the topic "money". The functions also find the unit
of time in a heading, and split a heading such as ``maps GPU`` into an agent and a resource.
"""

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
# A resource multiplied by a time is an amount, not a duration: slot_ms, cpu-seconds, GPU hours.
_HELD = re.compile(
    r"(?i)((?:[cgt]pu|core|slot|node|machine|processor|gb)s?)"
    r"([ _-]s|[ _-]?(?:ms|secs?|seconds?|h|hrs?|hours?|minutes?|days?))(?![a-z])"
)
CAPITAL = r"(?<=[a-z])(?=[A-Z](?!_|\W|$))|(?<=[A-Z]{2})(?=[A-Z][a-z]{2})"  # begins a word: CPUCoreUsage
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
# Possible parts of compound words. Short words are left out, because they would match too often.
_WORD_PARTS = {
    word for entries in _ENTRIES.values() for entry in entries if len(word := entry.strip("*")) > 3
}
_WORD_PARTS |= {"id", "cpu", "gpu", "mem", "kwh", "qty", "num", "max", "end", "req"}
_MAX_COMPOUND_LENGTH = 30  # letters; longer words are not split


@lru_cache(2**16)
def words(name: str) -> tuple[str, ...]:
    """Split a heading into lower-case words, removing accents, numbers and phrases such as "per hour".

    Digits that follow a single letter are kept. Otherwise the code N02 would become "n", which would be read
    as "number of".
    """
    name = re.sub(r"(?i)(?<![a-z])([kmg]?wh)(?![a-z])", lambda unit: unit[1].lower(), name)
    name = unicodedata.normalize("NFKD", _HELD.sub(r"\1", _RATE.sub("", name)))
    plain = unicodedata.normalize("NFC", "".join(sign for sign in name if not unicodedata.combining(sign)))
    found = re.findall(r"\bm3|co2|[a-z]\d+|[^\W\d_]+|[$€£%°]", re.sub(CAPITAL, " ", plain).casefold())
    parts = [part for word in found for part in _split_compound(word) or [word]]
    is_held = any(_has_topic(word, "held") for word in parts)  # the GPUs of "GPU-Anzahl" are not used up
    return tuple("count" if is_held and _has_topic(word, "count") else word for word in parts)


def _split_compound(word: str) -> list[str]:
    """Split a compound such as resourcegroup into known words; return an empty list if that fails."""
    if word in _WORD_PARTS or len(word) > _MAX_COMPOUND_LENGTH:
        return [word] * (word in _WORD_PARTS)
    for size in range(len(word) - 2, 2, -1):
        if word[:size] in _WORD_PARTS and (rest := _split_compound(word[size:])):
            return [word[:size], *rest]
    return []


def _has_topic(word: str, topic: str) -> bool:
    return _PATTERNS[topic].fullmatch(word) is not None


@lru_cache(2**16)
def has_topic(name: str, topic: str) -> bool:
    """Return whether the heading ``name`` contains a word from the word list ``vocabulary.WORDS[topic]``.

    For example, "Total cost" matches the topic "money", because that list includes "cost".
    """
    tokens = words(name)
    return any(_has_topic(word, topic) for word in tokens) or any(
        a + b in _ENTRIES[topic] for a, b in pairwise(tokens)
    )


def is_about(name: str, topic: str) -> bool:
    """Return whether the main noun of a heading is in the word list ``vocabulary.WORDS[topic]``.

    The main noun is the last word, ignoring words such as "ID", "name" and "number". For example, the main
    noun of "Store ID" is "store", but the main noun of "Store type" is "type".
    """
    tokens = [
        word
        for word in words(name)
        if not any(_has_topic(word, one) for one in ("code", "name", "number of"))
    ]
    return (bool(tokens) and _has_topic(tokens[-1], topic)) or not _ENTRIES[topic].isdisjoint(
        "".join(last[-2:]) for last in (tokens, words(name))
    )


def is_calendar(name: str) -> bool:
    """Return whether a heading names a part of a date, such as the month or the hour."""
    return any(is_about(name, part) for part in ("year", "quarter", "month", "week", "day", "hour", "minute"))


def quantities(name: str) -> frozenset[str]:
    """Return the words in a heading that name a measurable quantity, such as "memory"."""
    return frozenset(word for word in words(name) if _has_topic(word, "quantity"))


def is_count(name: str) -> bool:
    """Return whether a heading names a count, as "Number of flights" and n_jobs do."""
    tokens = words(name)
    return len(tokens) > 1 and _has_topic(tokens[0], "number of") and not is_about(name, "who")


def is_code(name: str) -> bool:
    """Return whether a heading names an identifier or a coordinate, such as "Order no." or id_store."""
    tokens = words(name)
    if has_topic(name, "quantity") or has_topic(name, "spare"):
        numbered = (
            len(tokens) > 1
            and _has_topic(tokens[-1], "number of")
            and (_has_topic(tokens[-2], "who") or _has_topic(tokens[-2], "record"))
        )
        return numbered or tokens[-1] in ("id", "code") or tokens[0] == "id"
    return has_topic(name, "code") or (
        bool(tokens) and tokens != ("n",) and _has_topic(tokens[-1], "number of")
    )


def unit_of_time(name: str, default: float = 1.0) -> float:
    """Return the length in seconds of the time unit that a heading names, or ``default`` if it names none."""
    tokens = reversed(words(name))  # min_hours is in hours
    return next(
        (unit for word in tokens for form, unit in _SECONDS.items() if re.fullmatch(form, word)), default
    )


def is_submission(name: str) -> bool:
    """Return whether a heading names the time at which a job was submitted."""
    return any(word.startswith("submi") for word in words(name))


def rate(name: str) -> tuple[str, float] | None:
    """Split a heading such as "requests per minute" into a name ("requests") and a period in seconds (60).

    Return None if the heading does not name a rate.
    """
    if (found := _RATE.search(name)) is None:
        return None
    period = re.sub(r"(?i)^(/|per[ _]?)", "", found[0])
    seconds = unit_of_time(period, math.nan) / (2.0 if "half" in period.lower() else 1.0)
    return (name[: found.start()] + name[found.end() :]).strip(" _"), seconds


def unit_time(name: str) -> tuple[str, float] | None:
    """Split a heading such as gpu_hours into a resource name and the number of seconds in its time unit.

    For example, gpu_hours gives ("gpus", 3600). Return None if the heading does not name a resource followed
    by a time unit.
    """
    if (found := _HELD.search(name)) is None:
        return None
    return f"{found[1].removesuffix('s')}s", unit_of_time(found[2].lower())


def are_metrics(names: Sequence[str]) -> bool:
    """Return whether headings name different metrics (such as CPUs and memory) rather than agents.

    Columns are metrics if their units differ, as in "Energy (kWh)" and "Cost ($)", or if they name different
    quantities.
    """
    units = {found[1] if (found := re.search(r"\(([^()]{0,5}[^\d()])\)$", name)) else "" for name in names}
    if "" not in units:
        return len(units) > 1
    named_quantities = [quantities(name) or frozenset(["money"] * has_topic(name, "money")) for name in names]
    return sum(map(bool, named_quantities)) > len(names) / 2 and len({*named_quantities}) > 1


def is_grant_for(name: str, others: Iterable[str]) -> bool:
    """Return whether a heading names a granted amount, and one of ``others`` names the matching request.

    For example, AllocCPUS is the granted amount that matches the request ReqCPUS.
    """
    rest = [word for word in words(name) if not _has_topic(word, "got")]
    return len(rest) < len(words(name)) and any(
        has_topic(other, "asked") and [word for word in words(other) if not _has_topic(word, "asked")] == rest
        for other in others
    )


def split_headings(columns: list[str]) -> tuple[list[str], list[str], list[tuple[int, int]]]:
    """Split headings such as ``maps GPU`` into an agent name (``maps``) and a resource name (``GPU``).

    The headings are split only if both of these conditions hold:

    - Every agent has a column for every resource, as in ``maps GPU``, ``maps memory``, ``search GPU`` and
      ``search memory``.
    - Every resource name contains a word that `vocabulary.WORDS` lists as a quantity, such as "memory".

    Otherwise, each whole heading is the name of one agent, and the only resource is "units".

    Return the agent names, the resource names, and one (agent index, resource index) pair per column.
    """
    candidates: list[tuple[list[str], list[str], list[tuple[int, int]]]] = []
    for first, _ in _two_way_splits(columns[0]):
        ends = {end for name in columns for begin, end in _two_way_splits(name) if begin == first}
        parts = [
            next((both for both in _two_way_splits(name) if both[1] in ends), ("", "")) for name in columns
        ]
        for pairs in (parts, [(end, begin) for begin, end in parts]):
            agents, resources = (list(dict.fromkeys(part)) for part in zip(*pairs, strict=True))
            complete = len(set(pairs)) == len(columns) == len(agents) * len(resources)
            topic = "quantity" if len(resources) > 1 else "held"
            if complete and len(agents) > 1 and all(has_topic(one, topic) for one in resources):
                places = [(agents.index(agent), resources.index(resource)) for agent, resource in pairs]
                candidates.append((agents, resources, places))
    unsplit = (columns, ["units"], [(number, 0) for number in range(len(columns))])
    return min(candidates, key=lambda one: len(one[1]), default=unsplit)


def _two_way_splits(name: str) -> list[tuple[str, str]]:
    """Return every way to split a name in two at a word boundary."""
    places = re.finditer(r"(?<=\w)[\s_./:|-]+(?=\w)", name)
    return [(name[: place.start()], name[place.end() :]) for place in places]


def is_total_label(name: str) -> bool:
    """Return whether a name labels a total row, such as "Sum" or "Grand total"."""
    return re.fullmatch(_SUM, name, re.IGNORECASE) is not None
