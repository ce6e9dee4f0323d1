"""Find the columns of a table that name the agents and the resources.

The best candidates are the key columns, which together distinguish rows that have the same timestamp. For
example, in a table with one row per hour and store, the store column is the key. Candidates are ranked by
their headings, by how many distinct names they contain, and by how often each name occurs.

An event log has no key columns, so all of its candidates are ranked by their headings and names. Columns of
teams, users or stations rank highest, followed by places and then by products.

A column that only describes current conditions, such as the weather, is not an agent column. Neither is a
column of job states or node lists.

One name in the agent column may stand for the sum of the other agents, such as "Total". The `reading` module
removes such an agent later.
"""

import re
from collections.abc import Mapping

import numpy as np
import pandas as pd
import pyarrow.compute as pc

from camac_dra.tables.cells.headings import has_topic, is_about, is_calendar, is_code, words
from camac_dra.tables.cells.texts import share
from camac_dra.tables.columns import Column, Kind
from camac_dra.tables.inference.evidence import MAX_COMPARED, Sample, are_ranges, determines, pairs
from camac_dra.tables.options import RoleOverrides

# Scores. A column is a candidate if its score is above 0.
_CLOSE_MARGIN = 0.2  # a runner-up within this margin of the best score makes the choice ambiguous
_EXCLUDED = -9.0
_SINGLE_NAME_SCORE = 0.1  # the heading fits, but the column has only one name
_SPARSE_AGENT_SCORE = 0.05  # upper bound if the heading fits, but many rows have no name
_STRONG_AGENT_SCORE = 2.0  # above this, another column competes with a key of products or services

# Agent score: the heading.
_AGENT_BASE_SCORE = 1.0
_AGENT_OR_PLACE_BONUS = 0.9
_AGENT_SUBJECT_BONUS = 0.6  # "Store ID", but not "Region"
_AGENT_WORD_BONUS = 0.2  # also "Store type"
_PENALTY_PER_WORD = 0.05
_ORIGIN_BONUS = 0.4  # "Start station"
_DESTINATION_PENALTY = 0.4  # "End station"
_PRODUCT_BONUS = 0.3
_DESCRIPTIVE_HEADING_PENALTY = 2.5  # "Status", "Month"
_DESCRIPTIVE_AGENT_PENALTY = 0.3  # an age group is a weaker candidate than a hospital

# Agent score: the number and distribution of names.
_AGENT_COUNT_PENALTY = 0.1  # per factor of 10 between the number of names and _TYPICAL_AGENTS
_NAMED_EMPTY_PENALTY = 2.0  # times the share of empty cells, if the heading names agents
_UNNAMED_EMPTY_PENALTY = 10.0  # the same, if it does not
_DOMINANT_NAME_PENALTY = 1.5  # nearly all rows have the same name
_RARE_NAMES_PENALTY = 2.0  # many names with few rows each
_LONG_AGENT_PENALTY = 1.0
_MANY_AGENTS_PENALTY = 1.0
_NUMBERED_AGENT_PENALTY = 0.15  # numbers under a heading such as "Store"
_NUMBERED_CODE_PENALTY = 0.7  # numbers under a heading such as "ID"
_PLAIN_NUMBER_PENALTY = 2.0

# Agent score: the relation to the time and to other columns.
_KEY_BONUS = 3.0
_PRODUCT_KEY_PENALTY = 2.5  # a key of products or services, if another column names agents
_COMPOSITE_PRODUCT_KEY_PENALTY = 0.6  # otherwise, if the key has several columns
_KEY_OWNER_BONUS = 1.5  # the key determines the column, as a pod determines its team
_LABEL_PENALTY = 3.0  # the weather, a size class or a list of nodes

# Resource score.
_RESOURCE_BASE_SCORE = -0.5
_RESOURCE_HEADING_BONUS = 1.2
_RESOURCE_NAMES_BONUS = 1.1  # the cells are units or resources, such as kWh or CPU
_AGENT_HEADING_PENALTY = 0.7
_EVENT_TYPE_PENALTY = 1.0
_DESCRIPTIVE_RESOURCE_PENALTY = 2.0
_SHARED_KEY_BONUS = 0.8  # the agent column and this one are both in the key
_AGENT_PROPERTY_PENALTY = 2.0  # the column is a part or a property of the agent
_PENALTY_PER_RESOURCE = 0.01
_LONG_RESOURCE_PENALTY = 0.3

# Thresholds.
_MIN_FILLED = 0.8  # share of the rows with an agent name
_MIN_FILLED_FALLBACK = 0.3  # the same, if no other column fits
_MIN_RESOURCE_FILLED = 0.98  # share of the rows with a resource name
_MAX_RESOURCES = 30
_MIN_ROWS_PER_AGENT = 4  # on average, if there are many agents
_TYPICAL_AGENTS = 15
_MANY_AGENTS = 1000
_MAX_RANGE_LABELS = 10  # names such as "small" and "large" for the ranges of a number
_NODE_LIST_SHARE = 0.3  # above this share of node lists, the other names are taken as lists of one node
_MAX_NAME_LENGTH = 40  # mean number of characters

_YES_NO = re.compile(r"(?i)yes|no|true|false|[01yntf]|on|off|ja|nein|nee|oui|non|si|sim|nao")
_OUTCOMES = r"(?i)^(complete|fail|cancel|succe|finish|running|pending|timeout|done|error|killed|terminated)"
_GRADES = r"(?i)^(very.)?(low|medium|moderate|high)(.(demand|load|usage))?$"
_SPANS = r"^\d+-\d+( \d+(-\d+)?)*$|^\d+( \d+(-\d+)?)+$|\[\d+[-,]\d"  # of nodes: 0-3 8, or gpu[01-04]
_UNITS = re.compile(r"(?i)[kmg]?wh?|m3|l|kg|[kmgt]i?b|therms?|hours?|hrs|%")


class AgentColumns:
    """Finds the columns that most likely name the agents and the resources, using a sample of the rows."""

    def __init__(self, sample: Sample, overrides: RoleOverrides) -> None:
        self.sample = sample
        self._overrides = overrides
        self._names = [column for column in sample.columns if column.kind is Kind.NAME][:MAX_COMPARED]
        self._names += [
            one
            for one in sample.columns[:MAX_COMPARED]
            if _may_be_code(one) and one.name not in overrides.amounts
        ]
        self._scores = {column: _agent_score(column) for column in self._names}
        candidates = [one for one in self._names if 1 < one.distinct <= 0.5 * len(sample.times)]
        # None if the rows are events.
        self.key = sample.key(sorted(candidates, key=lambda one: (-self._scores[one], one.name)))

    def agent(self) -> tuple[Column | None, Column | None]:
        """Return the best agent column, and the runner-up if it scores nearly as well."""
        candidates = [
            one
            for one in self._names
            if one.name != self._overrides.resource and not self.lists_resources(one)
        ]
        return _best({one: self._scores[one] + self._relation_score(one) for one in candidates})

    def resource(self, agent: Column | None) -> tuple[Column | None, Column | None]:
        """Return the best resource column, and the runner-up if it scores nearly as well."""
        return _best({one: self._resource_score(one, agent) for one in self._names if one is not agent})

    def lists_resources(self, column: Column) -> bool:
        """Return whether a column plainly lists units or resources, such as kWh and m3, or CPU and memory."""
        if column.kind is not Kind.NAME or not 1 < column.distinct <= _MAX_RESOURCES or names_agents(column):
            return False
        names = column.names()
        units = is_about(column.name, "unit") and any(map(_UNITS.fullmatch, names))
        return units or sum(has_topic(name, "held") for name in names) > len(names) / 2

    def _relation_score(self, column: Column) -> float:
        """Return the term of a column's `_agent_score` for its relation to the key and other columns."""
        key = self.key or []
        number = column.kind is Kind.NUMBER
        if column.distinct < 2:
            return 0.0
        if column in key or (not number and any(_same_grouping(one, column) for one in key)):
            # Services or products are resources if another column names agents.
            others = [
                one
                for one in self._names
                if is_about(one.name, "who") and self._scores[one] > _STRONG_AGENT_SCORE
            ]
            penalty = _PRODUCT_KEY_PENALTY if others else _COMPOSITE_PRODUCT_KEY_PENALTY * (len(key) > 1)
            return _KEY_BONUS - is_about(column.name, "what") * penalty
        if number and (_looks_like_counts(column) or (self.key is not None and not is_code(column.name))):
            return _EXCLUDED
        if names_agents(column):
            return _KEY_OWNER_BONUS * any(determines(one, column) for one in key)
        return -_LABEL_PENALTY * self._is_label(column)

    def _is_label(self, column: Column) -> bool:
        """Return whether a column describes rows rather than naming agents."""
        if (
            column.kind is Kind.NAME
            and self.sample.has_durations
            and share(column.texts, _SPANS) > _NODE_LIST_SHARE
        ):
            return True
        sample = self.sample
        sticky = self.sample.is_sticky(column)
        if (sticky and self.key == []) or ((sticky or column.distinct > 2) and sample.is_calendar(column)):
            return True
        numbers = [one for one in sample.columns[:MAX_COMPARED] if one.kind is Kind.NUMBER]
        numbers = [one for one in numbers if not (one.whole and one.distinct > 0.9 * len(one.codes))]
        return column.distinct <= _MAX_RANGE_LABELS and any(are_ranges(one, column) for one in numbers)

    def _resource_score(self, column: Column, agent: Column | None) -> float:
        """Score how likely ``column`` is to name the resources, given that ``agent`` names the agents."""
        name = column.name
        key = self.key or []
        if column.kind is not Kind.NAME or column.distinct > min(_MAX_RESOURCES, 0.5 * len(column.codes)):
            return _EXCLUDED
        if np.count_nonzero(_rows_per_value(column) > 1) < 2:  # any others are typing errors
            return _SINGLE_NAME_SCORE if agent and re.search("(?i)res+ource(?!.?group)", name) else _EXCLUDED
        plain = self.lists_resources(column)
        if (
            column.filled < _MIN_RESOURCE_FILLED
            or _is_flag(column)
            or self.sample.is_calendar(column)
            or not (agent or plain)
        ):
            return _EXCLUDED
        if column not in key and share(column.texts, _GRADES) == 1.0:
            return _EXCLUDED
        score = (
            _RESOURCE_HEADING_BONUS * is_about(name, "what")
            + _RESOURCE_NAMES_BONUS * plain
            - _AGENT_HEADING_PENALTY * names_agents(column)
            + _RESOURCE_BASE_SCORE
        )
        score -= _EVENT_TYPE_PENALTY * (
            self.key is None and is_about(name, "type") and not _is_resource_type_heading(name)
        )
        score -= _DESCRIPTIVE_RESOURCE_PENALTY * any(map(column.has_topic, ("about", "person", "length")))
        if agent is not None and agent.distinct > 1:
            score += _SHARED_KEY_BONUS * (agent in key and column in key)
            score -= _AGENT_PROPERTY_PENALTY * (determines(column, agent) or determines(agent, column))
        return score - _PENALTY_PER_RESOURCE * column.distinct - _LONG_RESOURCE_PENALTY * _is_long(column)


def _agent_score(column: Column) -> float:
    """Score how likely a column is to name the agents, by its heading and the frequencies of its names."""
    rows = len(column.codes)
    num_names = column.distinct
    name = column.name
    agents = names_agents(column)
    if column.kind is Kind.NAME and column.has_topic("place") and share(column.texts, _OUTCOMES) >= 0.5:
        return _EXCLUDED  # the state of a job, not of a country
    if num_names < 2:
        has_name = column.kind is Kind.NAME and column.filled >= _MIN_FILLED_FALLBACK
        return _SINGLE_NAME_SCORE if agents and has_name else _EXCLUDED
    if num_names > 0.9 * rows or (_is_flag(column) and not (agents or is_code(name))):
        return _EXCLUDED
    score = (
        _heading_score(column)
        - _AGENT_COUNT_PENALTY * abs(np.log10(num_names / _TYPICAL_AGENTS))
        - (_NAMED_EMPTY_PENALTY if agents else _UNNAMED_EMPTY_PENALTY) * (1.0 - column.filled)
    )
    dominant = _rows_per_value(column).max() > 0.9 * rows
    rare = num_names > _MAX_RESOURCES and rows < _MIN_ROWS_PER_AGENT * num_names
    score -= _DOMINANT_NAME_PENALTY * dominant + _RARE_NAMES_PENALTY * rare
    score -= _LONG_AGENT_PENALTY * _is_long(column)
    score -= _MANY_AGENTS_PENALTY * (num_names > _MANY_AGENTS and not agents)
    if column.kind is Kind.NUMBER:
        other_penalty = _NUMBERED_CODE_PENALTY if is_code(name) else _PLAIN_NUMBER_PENALTY
        score -= _NUMBERED_AGENT_PENALTY if agents else other_penalty
    if column.filled < _MIN_FILLED:
        return min(
            score, _SPARSE_AGENT_SCORE if agents and column.filled > _MIN_FILLED_FALLBACK else _EXCLUDED
        )
    return score


def _heading_score(column: Column) -> float:
    """Score how strongly a column's heading suggests that the column names the agents."""
    name = column.name
    agents = names_agents(column)
    score = (
        _AGENT_BASE_SCORE
        + _AGENT_OR_PLACE_BONUS * agents
        + _AGENT_SUBJECT_BONUS * is_about(name, "who")
        + _AGENT_WORD_BONUS * column.has_topic("who")
        - _PENALTY_PER_WORD * len(words(name))
    )
    score += _ORIGIN_BONUS * column.has_topic("start") - _DESTINATION_PENALTY * column.has_topic("end")
    if is_about(name, "what"):
        return score + _PRODUCT_BONUS - _DESCRIPTIVE_HEADING_PENALTY * column.has_topic("about")
    if agents:
        return score - _DESCRIPTIVE_AGENT_PENALTY * column.has_topic("about")
    return score - _DESCRIPTIVE_HEADING_PENALTY * (column.has_topic("about") or is_calendar(name))


def _may_be_code(column: Column) -> bool:
    """Return whether a numeric column could hold agent IDs."""
    if column.kind is not Kind.NUMBER or column.unit is not None:
        return False
    if is_code(column.name):
        return column.whole or column.has_topic("who")
    amount = any(
        column.has_topic(topic) for topic in ("quantity", "value", "money", "context", "limit", "length")
    )
    return not amount and (column.whole or is_about(column.name, "who"))


def _looks_like_counts(column: Column) -> bool:
    """Return whether large numbers are rarer in a column than small ones, as with counts but not IDs."""
    rows = pd.Series(_rows_per_value(column))
    if column.distinct < _MAX_RANGE_LABELS or column.has_topic("code") or rows.nunique() == 1:
        return False
    return bool(rows.rank().corr(pd.Series(column.values).rank()) < -0.6)


def _rows_per_value(column: Column) -> np.ndarray:
    return np.bincount(column.codes + 1, minlength=column.distinct + 1)[1:]


def names_agents(column: Column) -> bool:
    """Return whether a heading is about agents or places, such as "User" or "Region name"."""
    return (is_about(column.name, "who") or is_about(column.name, "place")) and not is_about(
        column.name, "what"
    )


def _is_resource_type_heading(name: str) -> bool:
    """Return whether a heading such as "GPU type", "Product type" or "Room type" refers to a resource."""
    others = [word for word in words(name) if not has_topic(word, "type")]
    return any(
        has_topic(word, "core") or has_topic(f"{word}s", "held") or has_topic(word, "what") for word in others
    )


def _is_long(column: Column) -> bool:
    return bool(pc.mean(pc.utf8_length(column.texts)).as_py() > _MAX_NAME_LENGTH)


def _is_flag(column: Column) -> bool:
    return column.distinct <= 4 and all(map(_YES_NO.fullmatch, column.names()))


def _same_grouping(one: Column, other: Column) -> bool:
    """Return whether two columns group the rows in nearly the same way, as a name and its ID do."""
    larger = max(one.distinct, other.distinct)
    return (
        larger <= 1.1 * min(one.distinct, other.distinct)
        and pairs(one.codes, other.codes) <= 1.1 * larger + 1
    )


def _best(scores: Mapping[Column, float]) -> tuple[Column | None, Column | None]:
    """Return the column with the highest positive score, and a runner-up. Either may be None."""
    ranked = sorted((one for one in scores if scores[one] > 0), key=lambda one: (-scores[one], one.name))
    if not ranked:
        return None, None
    close = [one for one in ranked[1:] if scores[one] > scores[ranked[0]] - _CLOSE_MARGIN]
    return ranked[0], next((one for one in close if not _same_grouping(one, ranked[0])), None)
