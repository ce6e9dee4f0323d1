"""The provenance record of a run."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from camac_dra import __version__
from camac_dra.utils import machine
from camac_dra.utils.machine import commit_of, made_by, provenance


def git(folder: Path, *arguments: str) -> str:
    identity = {
        f"GIT_{role}_{field}": "x@example.org"
        for role in ("AUTHOR", "COMMITTER")
        for field in ("NAME", "EMAIL")
    }
    result = subprocess.run(
        ["git", "-c", "commit.gpgsign=false", *arguments],
        cwd=folder,
        env={**os.environ, **identity},
        capture_output=True,
        text=True,
        check=True,
    )
    return result.stdout.strip()


def test_provenance_is_complete_and_json_serializable() -> None:
    record = provenance()
    assert json.loads(json.dumps(record)) == record
    assert {"ray", "torch", "numpy"} <= record["packages"].keys()
    assert record["machine"]["cores"] >= 1
    assert record["machine"]["memory_bytes"] > 0
    assert record["time"].endswith("+00:00")


def test_version_stamp_includes_the_commit(root: Path) -> None:
    head = git(root, "rev-parse", "HEAD")
    assert re.fullmatch(rf"camac-dra [\d.]+ \({head[:7]}(-dirty)?\)", made_by())


@pytest.mark.slow
def test_installed_package_reports_the_commit_it_was_built_from(root: Path, tmp_path: Path) -> None:
    """The build records the commit in ``commit.txt``; see setup.py."""
    for name in ("__init__.py", "utils/machine.py"):
        (tmp_path / "camac_dra" / name).parent.mkdir(exist_ok=True)
        shutil.copy(root / "camac_dra" / name, tmp_path / "camac_dra" / name)
    record = tmp_path / "camac_dra-0.1.0.dist-info"
    record.mkdir()
    (record / "METADATA").write_text("Metadata-Version: 2.1\nName: camac-dra\nVersion: 0.1.0\n")
    (record / "commit.txt").write_text("0123456789" * 4)
    code = "from camac_dra.utils.machine import made_by; print(made_by())"
    ran = subprocess.run(
        [sys.executable, "-c", code],
        cwd=tmp_path,
        env={"PYTHONPATH": str(tmp_path)},
        capture_output=True,
        text=True,
    )
    assert ran.stdout == f"camac-dra {__version__} (0123456)\n", ran.stderr


def test_commit_of_returns_the_git_hash_with_a_dirty_suffix_for_uncommitted_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    code = tmp_path / "package" / "code.py"
    code.parent.mkdir()
    code.write_text("x = 1\n")
    monkeypatch.setenv("GIT_CEILING_DIRECTORIES", str(tmp_path.parent))
    assert commit_of(code) is None, "no repository"
    git(tmp_path, "init", "-q")
    git(tmp_path, "commit", "-qm", "none", "--allow-empty")
    assert commit_of(code) is None, "untracked in an unrelated repository"
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "-qm", "one")
    git(tmp_path, "tag", "-am", "a release", "v1")
    head = git(tmp_path, "rev-parse", "HEAD")
    (tmp_path / "untracked").touch()
    assert commit_of(code) == head
    code.write_text("x = 2\n")
    assert commit_of(code) == f"{head}-dirty"
    monkeypatch.setenv("PATH", str(tmp_path))
    assert commit_of(code) is None, "no git"


@pytest.mark.slow
def test_provenance_names_the_copy_of_a_package_that_python_imports(tmp_path, monkeypatch):
    for name, version in (("Twice.Installed", "1.0"), ("twice_installed", "2.0")):
        metadata = tmp_path / version / f"twice_installed-{version}.dist-info"
        metadata.mkdir(parents=True)
        (metadata / "METADATA").write_text(f"Name: {name}\nVersion: {version}\n")
        monkeypatch.syspath_prepend(metadata.parent)
    monkeypatch.setattr(machine, "_package_versions", machine._package_versions.__wrapped__)
    packages = machine.provenance()["packages"]
    assert [version for name, version in packages.items() if "installed" in name.lower()] == ["2.0"]
