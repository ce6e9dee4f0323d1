"""The ``exclusive`` marker, tested in a pytest run with three workers."""

import os
import subprocess
import sys

import pytest

TESTS = """
import time
from pathlib import Path

import pytest

ALONE = pytest.param("alone", marks=pytest.mark.exclusive)


@pytest.mark.parametrize("name", [*range(4), ALONE, *range(4, 12)])
def test(name):
    start = time.monotonic()
    time.sleep(0.3)
    Path(f"{name}.span").write_text(f"{start} {time.monotonic()}")
"""


@pytest.mark.slow
def test_exclusive_test_overlaps_with_no_other_test(root, tmp_path):
    (tmp_path / "test_spans.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "xdist", "-p", "tests.exclusive", "-n", "3"]
    done = subprocess.run(
        [*command, "--basetemp", tmp_path / "scratch"],
        cwd=tmp_path,
        env={"PATH": os.defpath, "PYTHONPATH": str(root), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    spans = {path.stem: [float(at) for at in path.read_text().split()] for path in tmp_path.glob("*.span")}
    start, end = spans.pop("alone")
    assert len(spans) == 12
    assert [name for name, (begun, ended) in spans.items() if begun < end and ended > start] == []
