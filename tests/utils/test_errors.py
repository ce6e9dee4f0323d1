"""Argument checks and their error messages."""

from typing import Any

import pytest

from camac_dra.utils.errors import (
    ProtocolError,
    check_instance,
    check_integer,
    check_list,
    check_number,
    check_rows,
    check_text,
)

NAN = float("nan")


@pytest.mark.parametrize(
    ("check", "message"),
    [
        (lambda e: check_text("name", "", e), "name must be a non-empty string, got ''"),
        (lambda e: check_text("name", 3, e), "name must be a non-empty string, got 3"),
        (lambda e: check_integer("n", 0, 1, e), "n must be a whole number of at least 1, got 0"),
        (lambda e: check_integer("n", True, 1, e), "n must be a whole number of at least 1, got True"),
        (lambda e: check_integer("n", None, 1, e), "n must be a whole number of at least 1, got None"),
        (
            lambda e: check_integer("n", "3", 1, e, optional="for all"),
            "n must be a whole number of at least 1, or None for all, got '3'",
        ),
        (lambda e: check_number("x", NAN, e), "x must be a number, got nan"),
        (lambda e: check_number("x", "1", e, least=0.0), "x must be a number of at least 0, got '1'"),
        (lambda e: check_number("x", -1, e, least=0.0), "x must be a number of at least 0, got -1"),
        (lambda e: check_instance("error", 3, OSError, e), "error must be an OSError, got 3"),
        (lambda e: check_instance("text", 3, str, e), "text must be a str, got 3"),
        (lambda e: check_instance("state", [1], dict, e), r"state must be a dict, got \[1\]"),
        (lambda e: check_list("agents", "ab", "ids", e), "agents must be a list of ids, got 'ab'"),
        (lambda e: check_list("agents", None, "ids", e), "agents must be a list of ids, got None"),
        (
            lambda e: check_rows("items:", [(1, 2), (1,)], ("a", "b"), e),
            r"items: must be a list of \(a, b\), but contains \(1,\)",
        ),
        (
            lambda e: check_rows("items:", ["ab"], ("a", "b"), e),
            r"items: must be a list of \(a, b\), but contains 'ab'",
        ),
    ],
)
def test_invalid_value_error_names_the_rule_and_value(check: Any, message: str) -> None:
    with pytest.raises(ProtocolError, match=message):
        check(ProtocolError)


def test_check_functions_return_valid_values() -> None:
    assert check_text("name", "x", ProtocolError) == "x"
    assert check_integer("n", 1, 1, ProtocolError) == 1
    assert check_integer("n", None, 1, ProtocolError, optional="for all") is None
    assert check_number("x", 1, ProtocolError, least=1.0) == 1.0
    assert check_instance("x", 3, int, ProtocolError) == 3
    assert check_list("x", (name for name in "ab"), "ids", ProtocolError) == ["a", "b"]
    assert check_rows("x", [(1, 2), [3, 4]], ("a", "b"), ProtocolError) == [(1, 2), [3, 4]]
