"""Imports follow the layer order, and the import linter detects violations."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

LAYERS = (
    "apps",
    "run",
    "precompile",
    "cli",
    "deployment",
    "rllib",
    "training",
    "coordination",
    "models",
    "environment",
    "tables",
    "reporting",
    "cluster",
    "config",
    "utils",
    "migrations",
)
CORE = ("models.acting", "models.factory", "deployment.runtime")
APPLICATIONS = ("apps.shop", "apps.carbon", "apps.holding", "apps.planning", "apps.plants")
WAYS_OF_BIDDING = ("models.forecasting", "models.networks.slack")
JOB_SHOP = "environment.scenarios.job_shop"
MANUFACTURING = "environment.scenarios.manufacturing"


def lint_imports(pyproject: Path, folder: Path) -> subprocess.CompletedProcess[str]:
    """Run the contract of ``pyproject`` on the package in ``folder``."""
    program = "import sys; from importlinter.cli import lint_imports_command; lint_imports_command()"
    return subprocess.run(
        [sys.executable, "-c", program, "--config", str(pyproject), "--no-cache"],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=120,
    )


def make_package(folder: Path, imports: dict[str, str]) -> None:
    """Write a package with the modules that the contracts name, and their sources from ``imports``."""
    package = folder / "camac_dra"
    package.mkdir()
    (package / "__init__.py").touch()
    parents = ("models.networks", "environment.scenarios")
    for module in (*LAYERS, *parents, *APPLICATIONS, *CORE, *WAYS_OF_BIDDING, JOB_SHOP, MANUFACTURING):
        path = package.joinpath(*module.split("."))
        path.mkdir()
        (path / "__init__.py").write_text(imports.get(module, ""))


@pytest.mark.slow
def test_package_imports_follow_the_layer_order(root: Path) -> None:
    result = lint_imports(root / "pyproject.toml", root)
    assert result.returncode == 0, result.stdout
    assert "5 kept, 0 broken" in result.stdout
    assert "ignored import" not in result.stdout


@pytest.mark.slow
def test_linter_detects_imports_from_higher_layers(root: Path, tmp_path: Path) -> None:
    higher = {lower: LAYERS[:i] for i, lower in enumerate(LAYERS)}
    imports = {
        lower: "def later():\n" + "".join(f"    from camac_dra import {upper}\n" for upper in uppers)
        for lower, uppers in higher.items()
        if uppers
    }
    make_package(tmp_path, imports)
    result = lint_imports(root / "pyproject.toml", tmp_path)
    assert result.returncode == 1, result.stdout
    for lower, uppers in higher.items():
        for upper in uppers:
            assert f"camac_dra.{lower} -> camac_dra.{upper}" in result.stdout


@pytest.mark.slow
def test_linter_detects_imports_against_the_order_of_the_applications(root: Path, tmp_path: Path) -> None:
    forbidden = {
        "apps.shop": ["apps.carbon"],
        "apps.carbon": ["apps.shop"],
        "apps.holding": ["apps.shop", "apps.carbon"],
        "apps.planning": ["apps.shop", "apps.carbon", "apps.holding", "apps.plants"],
        "apps.plants": ["apps.shop", "apps.carbon", "apps.holding", "apps.planning"],
    }
    sources = {
        importer: "".join(f"import camac_dra.{name}\n" for name in names)
        for importer, names in forbidden.items()
    }
    make_package(tmp_path, sources)
    result = lint_imports(root / "pyproject.toml", tmp_path)
    assert result.returncode == 1
    for importer, names in forbidden.items():
        for name in names:
            assert f"camac_dra.{importer} is not allowed to import camac_dra.{name}" in result.stdout


@pytest.mark.slow
def test_linter_detects_modules_outside_the_layers(root: Path, tmp_path: Path) -> None:
    make_package(tmp_path, {})
    (tmp_path / "camac_dra" / "helpers.py").touch()
    result = lint_imports(root / "pyproject.toml", tmp_path)
    assert result.returncode == 1
    assert "helpers" in result.stdout


@pytest.mark.slow
def test_linter_detects_import_cycles_even_in_type_hints(root: Path, tmp_path: Path) -> None:
    folders = set(LAYERS) - {"run", "precompile", "cli", "migrations"}
    hint = "from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    from . import a"
    make_package(tmp_path, {})
    for folder in folders:
        package = tmp_path / "camac_dra" / folder
        (package / "a.py").write_text("from . import b")
        (package / "b.py").write_text(hint)
    result = lint_imports(root / "pyproject.toml", tmp_path)
    assert result.returncode == 1
    for folder in folders:
        assert f"No cycles are allowed in camac_dra.{folder}" in result.stdout


@pytest.mark.slow
def test_linter_detects_imports_of_a_way_of_bidding_in_the_core(root: Path, tmp_path: Path) -> None:
    make_package(
        tmp_path, dict.fromkeys(CORE, "".join(f"import camac_dra.{name}\n" for name in WAYS_OF_BIDDING))
    )
    result = lint_imports(root / "pyproject.toml", tmp_path)
    assert result.returncode == 1
    for module in CORE:
        for way in WAYS_OF_BIDDING:
            assert f"camac_dra.{module} -> camac_dra.{way}" in " ".join(result.stdout.split())


@pytest.mark.slow
def test_linter_detects_imports_of_manufacturing_in_the_job_shop(root: Path, tmp_path: Path) -> None:
    make_package(tmp_path, {JOB_SHOP: f"import camac_dra.{MANUFACTURING}"})
    result = lint_imports(root / "pyproject.toml", tmp_path)
    assert result.returncode == 1
    assert f"camac_dra.{JOB_SHOP} -> camac_dra.{MANUFACTURING}" in " ".join(result.stdout.split())


def test_only_rllib_and_adapter_packages_import_rllib(root: Path) -> None:
    files = [path for path in (root / "camac_dra").rglob("*.py") if "from ray.rllib" in path.read_text()]
    assert {str(path.parent.relative_to(root)) for path in files} <= {
        "camac_dra/rllib",
        "camac_dra/environment/adapters",  # the RLlib environment adapter
    }
