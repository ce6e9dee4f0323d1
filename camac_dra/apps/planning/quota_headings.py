"""Match the column headings in a quotas file to the resources in the demand table."""

import re
from enum import IntEnum

from camac_dra.tables.cells.headings import has_topic

# Words that denote a quantity without naming a resource.
_GENERIC = """quota limit unit amount value count number num no n nr qty quantity capacity cap max maximum
    total current today has have budget alloc allocated allocation allowance assigned reserved owned
    guaranteed nominal hard req request requested demand wanted tre gre grp of per in column"""
_USAGE = {"used", "usage", "use", "busy", "occupied"}
_SYNONYMS = {"core": "cpu", "processor": "cpu", "proc": "cpu", "vcpu": "cpu", "ncpu": "cpu", "ngpu": "gpu"}
_SYNONYMS |= {"mem": "memory", "ram": "memory", "nnode": "node", "license": "licence", "h": "hour"}
_SYNONYMS |= {"hourly": "hour", "daily": "day", "weekly": "week", "monthly": "month", "yearly": "year"}
_SYNONYMS |= {f"{prefix}i": f"{prefix}ib" for prefix in "kmgtp"}
_STEPS = {3_600: "hour", 86_400: "day", 604_800: "week"}  # by seconds
_PERIOD = re.compile("second|minute|hour|day|week|month|year")
_GPU_MODEL = re.compile(r"[abhlkptv]\d{1,3}")
_UNIT = re.compile(r"[kmgtp]i?b|byte|[kmg]?wh?")
_SIZED = {"memory", "disk", "storage"}  # resources that are measured in bytes


class Match(IntEnum):
    """How closely a column heading matches a resource's name, ordered from worst to best."""

    OTHER = 0  # cpus for gpus
    UNKNOWN = 1  # Kontingent
    GENERIC = 2  # quota, or any heading if the resource has no name of its own
    SIMILAR = 3  # GPU quota
    SAME = 4  # GPU


def match_resource(heading: str, resource: str, step_seconds: float | None) -> Match:
    """Return how well a heading (or a cell in a resource column) matches a resource's name."""
    if _normalize(heading) == _normalize(resource):
        return Match.SAME
    step = {_STEPS.get(round(step_seconds or 0), "")}  # "per day" adds nothing to daily steps
    target_words = _resource_words(resource) - _USAGE
    implied = step if "hour" in target_words else step - {"hour"}  # GPU-hours may be a budget
    heading_words = _resource_words(heading) - implied
    target_words -= step
    if not heading_words:
        return Match.GENERIC
    if heading_words == target_words:
        return Match.SIMILAR
    if _is_metadata(heading, resource) or _conflict(heading_words, target_words):
        return Match.OTHER
    return Match.UNKNOWN if target_words else Match.GENERIC


def _normalize(name: str) -> str:
    return re.sub(r"[\s_-]+", "", name).casefold().removesuffix("s")


def _resource_words(name: str) -> set[str]:
    """Split a name into words, drop generic words such as "quota", and return the rest in singular form."""
    spaced = re.sub(r"(?<=[a-z]{2})(?=[A-Z])|(?<=PU)(?=[A-Z][a-z])", " ", name)  # AllocCPUS, but kWh
    words = re.findall(r"[^\W_]+|[$€£%]", re.sub(r"^column \d+$", "", spaced).casefold())
    singular = {word.removesuffix("s") for word in words if word not in _GENERIC.split()}
    return {_SYNONYMS.get(word, word) for word in singular} - {"", *_GENERIC.split()}


def _is_metadata(heading: str, resource: str) -> bool:
    """Whether a heading describes something other than a quota: a percentage, usage or a priority, say."""
    percent = r"(?i)%|percent|pct|fraction|share\b"
    if re.search(percent, heading) and not re.search(percent, resource):
        return True
    return any(has_topic(heading, topic) and not has_topic(resource, topic) for topic in ("taken", "context"))


def _conflict(first: set[str], second: set[str]) -> bool:
    """Whether two names, as sets of words, state different resource types, units, periods or GPU models."""
    types = [_resource_types(words) for words in (first, second)]
    units, periods, models = (
        [set(filter(pattern.fullmatch, words)) for words in (first, second)]
        for pattern in (_UNIT, _PERIOD, _GPU_MODEL)
    )
    if any(all(pair) and pair[0] != pair[1] for pair in (types, units, models)):
        return True
    if any(units) and any(types) and not all(types) and not all(units):
        return _SIZED.isdisjoint(types[0] | types[1])  # GB may be memory, but not GPUs
    return periods[0] != periods[1] and bool(types[1] or periods[1])


def _resource_types(words: set[str]) -> set[str]:
    """Return the resource types, such as gpu, memory or money, that a set of words refers to."""
    types = {
        word for word in words if word in _SIZED or has_topic(word, "held") or has_topic(f"{word}s", "held")
    }
    if any(map(_GPU_MODEL.fullmatch, words)):
        types.add("gpu")
    if any(has_topic(word, "money") for word in words):
        types.add("money")
    return types - {"resource"}
