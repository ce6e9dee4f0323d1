"""Every override, assignment and argument of the specification's classes counts, warns or is refused."""

import dataclasses
import logging
import re
import tempfile
from collections.abc import Mapping
from contextlib import chdir
from importlib import import_module
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.utils.customisation import Fixed
from camac_dra.utils.logger import warn_once
from tests.customisations.table import Reached, Row, Subject, members

PACKAGES = [
    "coordination",
    "environment",
    "model",
    "training",
    "utils",
]
SUBJECTS: list[Subject] = [
    subject for name in PACKAGES for subject in import_module(f"tests.customisations.{name}_rows").SUBJECTS
]
ROWS = [pytest.param(row, id=f"{one.owner.__name__}.{row.member}") for one in SUBJECTS for row in one.rows]


def comparable(value: Any) -> Any:
    """Convert an outcome to plain values that compare with ``==``."""
    if isinstance(value, np.ndarray | np.generic | torch.Tensor):
        return repr(value.tolist())  # as text, NaN equals NaN
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return [comparable(getattr(value, field.name)) for field in dataclasses.fields(value)]
    if isinstance(value, Mapping):
        return {key: comparable(entry) for key, entry in value.items()}
    if isinstance(value, list | tuple):
        return [comparable(entry) for entry in value]
    return repr(value) if isinstance(value, float) else value


def outcome(row: Row, custom: bool, folder: Path) -> Any:
    """Run a row in an empty folder, as if in a new process."""
    warn_once.cache_clear()
    with chdir(tempfile.mkdtemp(dir=folder)):
        try:
            return comparable(row.run(custom))
        except Reached:
            return Reached


@pytest.mark.parametrize("row", ROWS)
def test_customisation_is_not_ignored(row: Row, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)
    usual = outcome(row, False, tmp_path)
    if row.refused:
        with pytest.raises(row.error, match=row.refused):
            outcome(row, True, tmp_path)
    elif row.warns:
        assert not re.search(row.warns, caplog.text)
        outcome(row, True, tmp_path)
        assert re.search(row.warns, caplog.text)
    else:
        assert outcome(row, False, tmp_path) == usual, "the outcome varies by itself, so it proves nothing"
        assert outcome(row, True, tmp_path) != usual


@pytest.mark.parametrize("subject", SUBJECTS, ids=lambda subject: subject.owner.__name__)
def test_every_public_member_has_a_row(subject: Subject) -> None:
    listed = {row.member for row in subject.rows} | subject.exempt
    missing = members(subject.owner, tuple(one.owner for one in SUBJECTS)) - listed
    assert not missing, f"no row for {' '.join(sorted(missing))}"
    assert not listed - members(subject.owner), "these members do not exist"


class Example:
    limit = 1

    def __init__(self, size: int) -> None:
        self.size, self._hidden = size, 0

    @property
    def read_only(self) -> int:
        return 0

    @staticmethod
    def grow(amount: int, *, twice: bool = False) -> None:
        pass


def test_introspection_finds_methods_attributes_and_arguments() -> None:
    assert members(Example) == {"limit", "size", "__init__(size)", "grow", "grow(amount)", "grow(twice)"}


def test_fixed_attribute_is_missing_until_it_is_set() -> None:
    instance = type("Custom", (), {"size": Fixed("Create another")})()
    assert getattr(instance, "size", None) is None
    instance.size = 3
    assert instance.size == 3
