"""Old module paths and attribute names keep working."""

from __future__ import annotations

import importlib.util
import pickle
import runpy
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

from camac_dra.apps.planning import make_plan
from camac_dra.environment import VectorEnvironment
from camac_dra.utils import ConfigLoader


@pytest.fixture
def demand(tmp_path: Path) -> Path:
    rows = [f"2026-01-01T{hour:02}:00,{team},{1 + hour % 3}" for hour in range(24) for team in "ab"]
    path = tmp_path / "demand.csv"
    path.write_text("\n".join(["time,team,gpus", *rows]))
    return path


def read_deprecated(instance: object, name: str) -> object:
    with pytest.warns(DeprecationWarning, match=rf"\.{name} is deprecated\. Use "):
        return getattr(instance, name)


@pytest.mark.slow
def test_old_attributes_of_a_plan_return_the_renamed_values(demand: Path) -> None:
    (plan,) = make_plan(demand).answers
    old = ("more", "with_more", "if_patient", "short", "if_short", "hardly_enough", "grew")
    assert [read_deprecated(plan, name) for name in old] == [
        plan.growth_percent,
        plan.enough_after_growth,
        plan.enough_by_deadline,
        plan.scarce_capacity,
        plan.value_share_if_scarce,
        plan.reduced_capacity,
        plan.trend,
    ]
    assert read_deprecated(plan, "now") is plan.current_outcome
    assert read_deprecated(plan, "then") is plan.pooled_outcome
    assert read_deprecated(plan, "fewer") is plan.reduced_outcome
    assert read_deprecated(plan.work, "wanted") == pytest.approx(4.0)


def test_old_method_names_resolve_to_the_renamed_methods() -> None:
    groups = VectorEnvironment({"num_agents": 2}).constraints.groups
    assert read_deprecated(groups, "least_over_groups") == groups.min_over_groups


@pytest.mark.slow
def test_configuration_pickled_under_the_old_module_path_loads(root: Path) -> None:
    config = ConfigLoader.load_config(root / "rllib_configs" / "test.yaml")
    current = pickle.dumps(config, protocol=0)  # this protocol stores module paths as lines of text
    old = current.replace(b"camac_dra.utils.config.loaded_config", b"camac_dra.utils.loaded_config")
    assert old != current
    program = "import pickle, sys; print(pickle.load(sys.stdin.buffer)['environment']['num_agents'])"
    output = subprocess.check_output([sys.executable, "-c", program], input=old, cwd=root, timeout=120)
    assert int(output) == config["environment"]["num_agents"]


@pytest.mark.slow
def test_old_imports_of_the_applications_give_the_moved_objects(root: Path) -> None:
    program = """
from camac_dra.deployment.running_shop import *
from camac_dra.environment.scenarios.gpu_carbon import GpuCarbon
from camac_dra.planning import make_plan
from camac_dra.scheduling import *
print(*(moved.__module__ for moved in (Dispatcher, GpuCarbon, make_plan, schedule_orders)))
"""
    result = subprocess.run(
        [sys.executable, "-c", program], cwd=root, capture_output=True, text=True, timeout=120
    )
    assert result.stdout.split() == [
        "camac_dra.apps.shop.running_shop.dispatcher",
        "camac_dra.apps.carbon.gpu_carbon",
        "camac_dra.apps.planning.report",
        "camac_dra.apps.shop.scheduling.planner",
    ], result.stderr
    assert "camac_dra.planning.make_plan is camac_dra.apps.planning.make_plan now" in result.stderr


@pytest.mark.parametrize(
    ("command", "function"),
    [
        ("camac_dra.planning.precompile", "camac_dra.apps.planning.precompile.precompile"),
        ("camac_dra.holding.precompile", "camac_dra.precompile.main"),
    ],
)
def test_old_precompile_commands_still_compile(command: str, function: str) -> None:
    with mock.patch(function) as compilation:
        runpy.run_module(command, run_name="__main__")
    compilation.assert_called_once_with()


def test_old_module_has_a_specification() -> None:
    name = "camac_dra.deployment.running_shop"
    importlib.import_module(name)
    assert importlib.util.find_spec(name).name == name
