"""Lower layers find the entry points of higher ones by name."""

import re
from collections.abc import Mapping
from pathlib import Path
from types import ModuleType

import pytest

from camac_dra import tables, utils
from camac_dra.apps.holding.schedulers import SCHEDULERS
from camac_dra.deployment.runtime.connection import SCHEDULER_PREFIXES
from camac_dra.utils.entry_points import ENTRY_POINTS, load_entry_point

CORE_LAYERS = {
    "config_commands": "config",
    "RLlibTraining": "rllib",
    **dict.fromkeys(
        ["VectorEnvironment", "dynamics_class", "deadline_sizes", "third_party_sizes"], "environment"
    ),
}


@pytest.mark.parametrize("name", ENTRY_POINTS)
def test_entry_point_is_defined_in_its_layer(name: str) -> None:
    entry_point = load_entry_point(name)
    if isinstance(entry_point, Mapping):
        entry_point = entry_point["kubernetes"]
    definition = getattr(entry_point, "run", entry_point)
    module = getattr(definition, "__module__", definition.__name__)
    assert module.startswith(f"camac_dra.{CORE_LAYERS.get(name, 'apps')}.")


def test_the_package_loads_exactly_the_listed_entry_points(root: Path) -> None:
    source = "".join(path.read_text() for path in (root / "camac_dra").rglob("*.py"))
    assert set(re.findall(r'load_entry_point\("(\w+)"\)', source)) == set(ENTRY_POINTS)


def test_the_core_recognises_every_scheduler() -> None:
    assert set(SCHEDULER_PREFIXES) == set(SCHEDULERS)


@pytest.mark.parametrize("package", [utils, tables])
def test_lazy_names_load_and_a_missing_one_names_its_package(package: ModuleType) -> None:
    assert [getattr(package, name).__name__ for name in package.__all__] == dir(package)
    with pytest.raises(AttributeError, match=f"module '{package.__name__}' has no attribute 'Foo'"):
        _ = package.Foo
