"""Every name that the manual, the examples and the specification show exists."""

import pkgutil
import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest

from docs.generate_api import PAGES
from tests.test_specification import SPECIFICATION

ROOT = Path(__file__).resolve().parents[1]
WRITTEN = ("README.md", "*/README.md", "docs/*.md", "docs/apps/*.md", "examples/*.py", "examples/*.yaml")
DOCUMENTS = sorted(
    {path for pattern in WRITTEN for path in ROOT.glob(pattern) if ".py" not in path.parent.name}
)
# Tutorials have their readers add these to the package.
ADDED_BY_THE_READER = {"camac_dra.models.CustomModel", "camac_dra.training.algorithms.soft_q.SoftQ"}


def shown_names(text: str) -> Iterator[str]:
    """Yield the dotted paths that a text imports or mentions, and those of public classes' members."""
    yield from re.findall(r"(?<![\w/])camac_dra(?:\.\w+)+", text)
    for module, names in re.findall(r"from (camac_dra[\w.]*) import (\([^)]*\)|[\w, ]+)", text):
        yield from (f"{module}.{name}" for name in re.findall(r"(\w+)(?: as \w+)?", names))
    for owner, member in re.findall(r"`([A-Z]\w+)\.(\w+)[`(]", text):
        for package in (f"camac_dra.{name}" for names in PAGES.values() for name in names):
            if owner in import_module(package).__all__:
                yield f"{package}.{owner}.{member}"


def exists(name: str) -> bool:
    try:
        pkgutil.resolve_name(name)
    except ImportError, AttributeError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
def test_every_shown_name_exists() -> None:
    documents = [*DOCUMENTS, SPECIFICATION] if SPECIFICATION.is_file() else DOCUMENTS
    shown = {name: path.name for path in documents for name in shown_names(path.read_text("utf-8"))}
    assert {"camac_dra.coordination.Agent", "camac_dra.environment.Environment.step"} <= shown.keys()
    missing = {name: page for name, page in shown.items() if not exists(name)}
    assert missing.keys() <= ADDED_BY_THE_READER, missing
