"""Equal resources have one name, and a setting finds a resource however its key is spelled."""

from collections import namedtuple
from dataclasses import dataclass
from enum import Enum, IntEnum, StrEnum

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from camac_dra.utils.names import Names, canonical_name, has_portable_name, respelled

Cell = namedtuple("Cell", "x y")
Machine = Enum("Machine", "SAW DRILL")
Lane = IntEnum("Lane", "LEFT RIGHT")
Gate = StrEnum("Gate", "NORTH SOUTH")
Door = Enum("Door", {"FRONT": "front"}, type=str)


@dataclass(frozen=True)
class Link:
    ends: frozenset
    lane: object


class Printed:
    def __init__(self, text):
        self.text = text

    def __repr__(self):
        return self.text


SCALARS = st.integers(-3, 3) | st.floats(allow_nan=False) | st.booleans() | st.text("ab1 ,(')", max_size=3)
VALUES = st.recursive(
    SCALARS,
    lambda parts: st.lists(parts, max_size=3).map(tuple) | st.frozensets(parts, max_size=3),
    max_leaves=6,
)
SEEDED = settings(derandomize=True, max_examples=60)


def in_numpy(value):
    if isinstance(value, tuple | frozenset):
        return type(value)(map(in_numpy, value))
    return np.array(value)[()]


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("1", [1, 1.0, True, np.int8(1), np.float32(1), np.True_, Lane.LEFT]),
        ("north", ["north", np.str_("north"), Gate.NORTH]),
        ("front", [Door.FRONT]),
        ("(1, 2)", [(1, 2), Cell(np.int64(1), 2.0), (Lane.LEFT, Lane.RIGHT)]),
        ("(('north', 0.5),)", [((np.str_("north"), np.float32(0.5)),), ((Gate.NORTH, 0.5),)]),
        ("(Machine.SAW, 1)", [(Machine.SAW, 1)]),
        ("frozenset({0, 8})", [frozenset([0, 8]), frozenset([8, 0])]),  # these two print in different orders
        ("Link(ends=frozenset({0, 8}), lane=Machine.SAW)", [Link(frozenset([np.int64(8), 0]), Machine.SAW)]),
    ],
)
def test_equal_values_have_one_name(name, values):
    assert {canonical_name(value) for value in values} == {name}


@pytest.mark.parametrize(
    ("value", "keys"),
    [
        ((1, -2), ["(1,-2)", "1, -2", "[1, -2]", "(1.0, -2)", "(np.int64(1), np.int64(-2))"]),
        (("dock", 1), ['("dock", 1)', "(dock, 1)", "(np.str_('dock'), 1)"]),
        (("1_12", 1), ["(1_12, 1)"]),
        (Cell(np.int64(1), 2), ["(1, 2)", "Cell(x=1, y=2)", "Cell(x=np.int64(1), y=2)"]),
        (frozenset("ab"), ["frozenset({'b', 'a'})", "{b, a}"]),
        (2, ["2", "2.0"]),
        (np.float32(0.1), ["0.1"]),
        (Machine.SAW, ["Machine.SAW", "SAW"]),
        (Lane.LEFT, ["1", "Lane.LEFT"]),
        (Door.FRONT, ["front", "Door.FRONT"]),
        ((Lane.LEFT, 1), ["(Lane.LEFT, 1)", "(<Lane.LEFT: 1>, 1)"]),
    ],
)
def test_every_spelling_finds_the_value(value, keys):
    assert [Names(["(9, 9)", key]).find(value) for key in keys] == keys


@pytest.mark.parametrize(
    ("value", "key"),
    [("1.1", "1.10"), (Printed("1_12"), "11_2"), (("1", 2), "(1, 2)"), ((1, 2), "(2, 1)"), ((1,), "1")],
)
def test_a_similar_key_does_not_find_the_value(value, key):
    assert Names([key]).find(value) is None


def test_the_later_of_two_spellings_counts_except_for_a_string():
    names = Names(["(1, 2)", "(1,2)"])
    assert (names.find((1, 2)), names.find("(1, 2)")) == ("(1,2)", "(1, 2)")


def test_an_address_is_no_portable_name():
    values = [object(), (1, object()), Printed("dock"), "dock at 0x1f"]
    assert list(map(has_portable_name, values)) == [False, False, True, True]


@SEEDED
@given(VALUES, VALUES)
def test_names_agree_with_equality_and_survive_printing(first, second):
    name = canonical_name((first,))
    assert (name == canonical_name((second,))) == (first == second)
    assert canonical_name(in_numpy((first,))) == name
    assert {respelled(text) for text in (name, str((first,)), str(in_numpy((first,))))} == {name}


@SEEDED
@given(st.text("()[]{},.'\"=-_<>:* 01aenp\0\n", max_size=12) | st.just("(" * 500))
def test_any_text_is_a_key_that_finds_itself(text):
    assert Names([text]).find(text) == text
