"""Programs written against any released version find all that they rely on."""

from __future__ import annotations

import copy
import importlib
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from camac_dra import run
from tests.released.surface import missing, together, unpinned


def test_nothing_that_was_ever_offered_is_gone_or_unpinned(root: Path, tmp_path: Path) -> None:
    small = ["--config", "test", "--training.num_episodes", "8", "--training.report", "true", "--quiet"]
    assert run.main([*small, "--training.output_dir", str(tmp_path), "--training.name", "run"]) == 0
    command = [sys.executable, "-m", "tests.released.surface", "check", str(tmp_path / "run")]
    result = subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=200)
    assert (result.stdout, result.returncode) == ("", 0), result.stderr


THEN = {
    "names": {
        "camac_dra.Thing": {
            "accepts": ["first", "second"],
            "by place": ["first", "second"],
            "must be given": ["first"],
            "defaults": {"second": "1"},
            "members": {"act": {}},
        }
    },
    "settings": {
        "size": {
            "types": ["integer"],
            "choices": [],
            "default": 3,
            "at least": [1, False],
            "at most": [None, False],
        },
        "rule": {"types": ["string"], "choices": ["equal", "whole"], "default": "equal"},
    },
}


def changed(*path: str, value: Any = None) -> dict[str, Any]:
    """Return `THEN` with another value in one place, or, without one, without the place."""
    now = copy.deepcopy(THEN)
    place: Any = now
    for name in path[:-1]:
        place = place[name]
    if value is None:
        del place[path[-1]]
    else:
        place[path[-1]] = value
    return now


IN_THING, IN_SIZE = ("names", "camac_dra.Thing"), ("settings", "size")


@pytest.mark.parametrize(
    ("now", "line"),
    [
        (changed(*IN_THING), "names: camac_dra.Thing is gone"),
        (changed(*IN_THING, "members", "act"), "members: act is gone"),
        (changed(*IN_THING, "accepts", value=["first"]), "accepts: second is gone"),
        (changed(*IN_THING, "by place", value=["second", "first"]), "by place: was ['first', 'second'], is"),
        (
            changed(*IN_THING, "must be given", value=["first", "third"]),
            "must be given: third, which was not",
        ),
        (changed(*IN_THING, "defaults", "second", value="2"), "second: was 1, is 2"),
        (changed(*IN_SIZE), "settings: size is gone"),
        (changed(*IN_SIZE, "at least", value=[2, False]), "size: at least: was 1, is 2"),
        (changed(*IN_SIZE, "at least", value=[1, True]), "size: at least: was 1, is 1"),
        (changed(*IN_SIZE, "at most", value=[9, False]), "size: at most: was None, is 9"),
        (changed("settings", "rule", "choices", value=["equal"]), "rule: choices: whole is gone"),
    ],
)
def test_what_is_gone_is_named_and_stays_named(now: dict[str, Any], line: str) -> None:
    (found,) = missing(THEN, now, "")
    assert line in found
    assert list(missing(together(THEN, now), now, "")) == [found]


@pytest.mark.parametrize(
    "now",
    [
        changed("names", "camac_dra.Other", value={}),
        changed(*IN_THING, "accepts", value=["first", "second", "third"]),
        changed(*IN_THING, "by place", value=["first", "second", "third"]),
        changed(*IN_THING, "must be given", value=[]),
        changed(*IN_SIZE, "types", value=["integer", "null"]),
        changed(*IN_SIZE, "at least", value=[0, False]),
        changed("settings", "rule", "choices", value=["equal", "whole", "fair"]),
    ],
)
def test_what_is_new_breaks_nothing_and_is_kept_from_then_on(now: dict[str, Any]) -> None:
    assert not list(missing(THEN, now, ""))
    assert together(THEN, now) == now


@pytest.mark.parametrize(
    "now",
    [
        changed("names", "added", value={}),
        changed(*IN_THING, "members", "added", value={}),
        changed(*IN_THING, "accepts", value=["first", "second", "added"]),
        changed("settings", "rule", "choices", value=["equal", "whole", "added"]),
    ],
)
def test_new_name_is_reported_until_it_is_stored(now: dict[str, Any]) -> None:
    (found,) = unpinned(THEN, now, "")
    assert "added is not in surface.json" in found
    assert not list(unpinned(together(THEN, now), now, ""))


def test_moved_names_say_where_they_are() -> None:
    from camac_dra import utils
    from camac_dra.utils.errors import TraceError

    with pytest.warns(DeprecationWarning, match="TraceError is camac_dra.utils.errors.TraceError now"):
        assert utils.TraceError is TraceError
    with pytest.raises(AttributeError, match="no attribute 'Nonsense'"):
        _ = utils.Nonsense


def test_modules_that_are_gone_are_still_imported() -> None:
    from camac_dra.training.algorithm import build_algorithm

    old = importlib.import_module("camac_dra.training.rllib.algorithm")
    with pytest.warns(DeprecationWarning, match="is camac_dra.training.algorithm.build_algorithm now"):
        assert old.build_algorithm is build_algorithm
    assert importlib.import_module("camac_dra").training.rllib.algorithm is old
