"""Tuples and sets in the settings of a scenario, which YAML gives as lists."""

import re
from typing import Any

import pytest
from pydantic import create_model

from camac_dra.config.schema.base import Count, Section
from camac_dra.config.validation import checked
from camac_dra.utils.errors import ConfigurationError


class Point(Section):
    at: tuple[int, int] = (0, 0)


def value_of(kind: Any, given: Any) -> Any:
    settings: Any = checked(
        create_model("Settings", __base__=Section, x=(kind, ...)), {"x": given}, "options"
    )
    return settings.x


@pytest.mark.parametrize(
    ("kind", "given", "expected"),
    [
        (tuple[int, str], [1, "a"], (1, "a")),
        (tuple[float, ...], [1, 2.5], (1.0, 2.5)),
        (tuple, [1, "a"], (1, "a")),
        (tuple[tuple[Count, Count], ...], [[1, 2]], ((1, 2),)),
        (tuple[int, int] | None, (1, 2), (1, 2)),
        (dict[str, list[tuple[int, int]]], {"a": [[1, 2]]}, {"a": [(1, 2)]}),
        (tuple[Point, ...], [{"at": [1, 2]}], (Point(at=(1, 2)),)),
        (set[str], ["a"], {"a"}),
        (frozenset[tuple[int, int]], [[1, 2]], frozenset({(1, 2)})),
    ],
)
def test_lists_are_converted_to_the_declared_tuple_or_set_type(kind: Any, given: Any, expected: Any) -> None:
    value = value_of(kind, given)
    assert value == expected
    assert type(value) is type(expected)


@pytest.mark.parametrize(
    ("kind", "given", "message"),
    [
        (tuple[int, str], [1, 2], "options.x.1: must be a string, got 2"),
        (tuple[int, str], [1], "options.x.1: is missing; it must be a string"),
        (tuple[int, str], "ab", "options.x: must be a list of 2 (a whole number; a string)"),
        (tuple[int, int] | None, [1, 2, 3], "must be null or a list of 2, each entry a whole number"),
        (tuple[int, ...], ["1"], "options.x.0: must be a whole number"),
        (tuple, 1, "options.x: must be a list, got 1"),
        (tuple[Any, int], 1, "must be a list of 2 (any value; a whole number)"),
        (tuple[()], [1], "must be a list of 0"),
        (set[int], [True], "options.x.0: must be a whole number"),
    ],
)
def test_invalid_entries_are_reported_by_path(kind: Any, given: Any, message: str) -> None:
    with pytest.raises(ConfigurationError, match=re.escape(message)):
        value_of(kind, given)
