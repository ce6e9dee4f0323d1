"""Find the columns that say who asks, and for what.

The best evidence is the key: the columns that have one row for each time. Headings and the number and spread
of names decide among those, and in logs of events, which have no key.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

import numpy as np
import pandas as pd
import pyarrow.compute as pc

from camac_dra.tables.cells.headings import is_about, is_calendar, is_code, says, words
from camac_dra.tables.cells.texts import share
from camac_dra.tables.columns import Column, Kind
from camac_dra.tables.inference.evidence import COMPARED, Sample, are_ranges, pairs, settles
from camac_dra.tables.options import Told

_CLOSE = 0.2  # points between the best column and one that is nearly as good
_NEVER = -9.0
_NAMED, _HARDLY_NAMED = 0.8, 0.3  # least share of the rows with a name; less if no other column fits
_KINDS = 30  # most resources
_OFTEN = 4  # least number of rows that each of many agents has, on average
_USUAL, _CROWD = 15, 1000  # numbers of agents
_LABELS = 10  # most names for the ranges of a number
_LISTS = 0.3  # share of the names that list several nodes, above which the others are lists of one
_LONG = 40  # letters of a text that is no name
_YES_NO = re.compile(r"(?i)yes|no|true|false|[01yntf]|on|off|ja|nein|nee|oui|non|si|sim|nao")
_OUTCOMES = r"(?i)^(complete|fail|cancel|succe|finish|running|pending|timeout|done|error|killed|terminated)"
_GRADES = r"(?i)^(very.)?(low|medium|moderate|high)(.(demand|load|usage))?$"
_SPANS = r"^\d+-\d+( \d+(-\d+)?)*$|^\d+( \d+(-\d+)?)+$|\[\d+[-,]\d"  # of nodes: 0-3 8, or gpu[01-04]
_UNITS = re.compile(r"(?i)[kmg]?wh?|m3|l|kg|[kmgt]i?b|therms?|hours?|hrs|%")


class Askers:
    """The columns of a sample that may name agents or resources, and how well each fits."""

    def __init__(self, sample: Sample, told: Told) -> None:
        self.sample = sample
        self._told = told
        self._names = [column for column in sample.columns if column.kind is Kind.NAME][:COMPARED]
        self._names += [
            one for one in sample.columns[:COMPARED] if _may_be_code(one) and one.name not in told.amounts
        ]
        self._points = {column: _as_who(column) for column in self._names}
        able = [one for one in self._names if 1 < one.distinct <= 0.5 * len(sample.times)]
        self.key = sample.key(
            sorted(able, key=lambda one: (-self._points[one], one.name))
        )  # None: rows are events

    def who(self) -> tuple[Column | None, Column | None]:
        """Return the column of agents, and a different one that fits nearly as well."""
        able = [one for one in self._names if one.name != self._told.resource and not self.only_what(one)]
        return _best({one: self._points[one] + self._among_others(one) for one in able})

    def what(self, who: Column | None) -> tuple[Column | None, Column | None]:
        """Return the column of resources, and a different one that fits nearly as well."""
        return _best({one: self._as_what(one, who) for one in self._names if one is not who})

    def only_what(self, column: Column) -> bool:
        """Whether a column plainly lists units or resources, such as kWh and m3, or CPU and memory."""
        if column.kind is not Kind.NAME or not 1 < column.distinct <= _KINDS or names_agents(column):
            return False
        names = column.names()
        units = is_about(column.name, "unit") and any(map(_UNITS.fullmatch, names))
        return units or sum(says(name, "held") for name in names) > len(names) / 2

    def _among_others(self, column: Column) -> float:
        """Return the points that agents get or lose for how they relate to the time and other columns."""
        key = self.key or []
        number = column.kind is Kind.NUMBER
        if column.distinct < 2:
            return 0.0
        if column in key or (not number and any(_alike(one, column) for one in key)):
            # Services or products are what is asked for if others are there to ask.
            others = [one for one in self._names if is_about(one.name, "who") and self._points[one] > 2]
            return 3.0 - is_about(column.name, "what") * (2.5 if others else 0.6 * (len(key) > 1))
        if number and (_is_counted(column) or (self.key is not None and not is_code(column.name))):
            return _NEVER
        if names_agents(column):
            return 1.5 * any(settles(one, column) for one in key)
        return -3.0 * self._describes(column)

    def _describes(self, column: Column) -> bool:
        """Whether names only describe the moment, like the weather, a number's size, or a job's nodes."""
        if column.kind is Kind.NAME and self.sample.has_durations and share(column.texts, _SPANS) > _LISTS:
            return True
        sample = self.sample
        sticky = self.sample.is_sticky(column)
        if (sticky and self.key == []) or ((sticky or column.distinct > 2) and sample.is_calendar(column)):
            return True
        numbers = [one for one in sample.columns[:COMPARED] if one.kind is Kind.NUMBER]
        numbers = [one for one in numbers if not (one.whole and one.distinct > 0.9 * len(one.codes))]
        return column.distinct <= _LABELS and any(are_ranges(one, column) for one in numbers)

    def _as_what(self, column: Column, who: Column | None) -> float:
        """Return how well a column names resources, beside the agents."""
        name = column.name
        key = self.key or []
        if column.kind is not Kind.NAME or column.distinct > min(_KINDS, 0.5 * len(column.codes)):
            return _NEVER
        if np.count_nonzero(_rows_of_each(column) > 1) < 2:  # any others are typing errors
            return 0.1 if who and re.search("(?i)res+ource(?!.?group)", name) else _NEVER
        plain = self.only_what(column)
        if column.filled < 0.98 or _is_flag(column) or self.sample.is_calendar(column) or not (who or plain):
            return _NEVER
        if column not in key and share(column.texts, _GRADES) == 1.0:
            return _NEVER
        points = 1.2 * is_about(name, "what") + 1.1 * plain - 0.7 * names_agents(column) - 0.5
        points -= 1.0 * (self.key is None and is_about(name, "type") and not _is_type_of_thing(name))
        points -= 2.0 * any(map(column.says, ("about", "person", "length")))
        if who is not None and who.distinct > 1:
            points += 0.8 * (who in key and column in key)
            points -= 2.0 * (
                settles(column, who) or settles(who, column)
            )  # a part or a property of the agent
        return points - 0.01 * column.distinct - 0.3 * _is_long(column)


def _as_who(column: Column) -> float:
    """Return how well a column names agents, by its heading and by the number and spread of its names."""
    rows = len(column.codes)
    many = column.distinct
    name = column.name
    agents = names_agents(column)
    if column.kind is Kind.NAME and column.says("place") and share(column.texts, _OUTCOMES) >= 0.5:
        return _NEVER  # the state of a job, not of a country
    if many < 2:
        return 0.1 if agents and column.kind is Kind.NAME and column.filled >= _HARDLY_NAMED else _NEVER
    if many > 0.9 * rows or (_is_flag(column) and not (agents or is_code(name))):
        return _NEVER
    points = (
        _by_heading(column)
        - 0.1 * abs(np.log10(many / _USUAL))
        - (2.0 if agents else 10.0) * (1.0 - column.filled)
    )
    points -= 1.5 * (_rows_of_each(column).max() > 0.9 * rows) + 2.0 * (
        many > _KINDS and rows < _OFTEN * many
    )
    points -= 1.0 * _is_long(column)
    points -= 1.0 * (many > _CROWD and not agents)
    if column.kind is Kind.NUMBER:
        points -= 0.15 if agents else 0.7 if is_code(name) else 2.0
    if column.filled < _NAMED:
        return min(points, 0.05 if agents and column.filled > _HARDLY_NAMED else _NEVER)
    return points


def _by_heading(column: Column) -> float:
    """Return how well a heading fits agents: best "team" or "store", then places, then products."""
    name = column.name
    agents = names_agents(column)
    points = (
        1.0 + 0.9 * agents + 0.6 * is_about(name, "who") + 0.2 * column.says("who") - 0.05 * len(words(name))
    )
    points += 0.4 * column.says("start") - 0.4 * column.says("end")
    if is_about(name, "what"):
        return points + 0.3 - 2.5 * column.says("about")
    if agents:
        return points - 0.3 * column.says("about")  # an age group is less of an agent than a hospital
    return points - 2.5 * (column.says("about") or is_calendar(name))


def _may_be_code(column: Column) -> bool:
    """Whether numbers may be the names of agents."""
    if column.kind is not Kind.NUMBER or column.unit is not None:
        return False
    if is_code(column.name):
        return column.whole or column.says("who")
    amount = any(column.says(topic) for topic in ("quantity", "value", "money", "context", "limit", "length"))
    return not amount and (column.whole or is_about(column.name, "who"))


def _is_counted(column: Column) -> bool:
    """Whether numbers get rarer as they grow, as counts do and identifiers do not."""
    rows = pd.Series(_rows_of_each(column))
    if column.distinct < _LABELS or column.says("code") or rows.nunique() == 1:
        return False
    return bool(rows.rank().corr(pd.Series(column.values).rank()) < -0.6)


def _rows_of_each(column: Column) -> np.ndarray:
    return np.bincount(column.codes + 1, minlength=column.distinct + 1)[1:]


def names_agents(column: Column) -> bool:
    """Whether a heading is about agents or places, such as "User" or "Region name"."""
    return (is_about(column.name, "who") or is_about(column.name, "place")) and not is_about(
        column.name, "what"
    )


def _is_type_of_thing(name: str) -> bool:
    """Whether "... type" is that of something that is asked for, such as a GPU, a product or a room."""
    others = [word for word in words(name) if not says(word, "type")]
    return any(says(word, "core") or says(f"{word}s", "held") or says(word, "what") for word in others)


def _is_long(column: Column) -> bool:
    return bool(pc.mean(pc.utf8_length(column.texts)).as_py() > _LONG)


def _is_flag(column: Column) -> bool:
    return column.distinct <= 4 and all(map(_YES_NO.fullmatch, column.names()))


def _alike(one: Column, other: Column) -> bool:
    """Whether two columns group the rows alike, such as a name and its number."""
    most = max(one.distinct, other.distinct)
    return most <= 1.1 * min(one.distinct, other.distinct) and pairs(one.codes, other.codes) <= 1.1 * most + 1


def _best(points: Mapping[Column, float]) -> tuple[Column | None, Column | None]:
    """Return the column with most points above 0, and the next that is close and groups rows differently."""
    ranked = sorted((one for one in points if points[one] > 0), key=lambda one: (-points[one], one.name))
    if not ranked:
        return None, None
    close = [one for one in ranked[1:] if points[one] > points[ranked[0]] - _CLOSE]
    return ranked[0], next((one for one in close if not _alike(one, ranked[0])), None)
