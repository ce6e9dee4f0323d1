"""The tutorial's commands run in order and print the output that it shows."""

import re
import shlex
import shutil
from pathlib import Path
from typing import Any

import pytest

from camac_dra.run import main

NUMBER = re.compile(r"\d[\d,]*(?:\.\d+)?")


def matches(expected: str, actual: str) -> bool:
    """Return whether two lines have the same words, and numbers within 15 %, since machines differ."""
    if NUMBER.sub("#", expected).split() != NUMBER.sub("#", actual).split():
        return False
    wanted, printed = (
        [float(number.replace(",", "")) for number in NUMBER.findall(line)] for line in (expected, actual)
    )
    return printed == pytest.approx(wanted, rel=0.15)


def test_tutorial_prints_the_documented_output(
    ray_cluster: Any,
    root: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    page = (root / "docs" / "apps" / "carbon.md").read_text(encoding="utf-8")
    for source, target in re.findall(r"^cp (\S+) (\S+)$", page, re.MULTILINE):
        shutil.copy(root / source, tmp_path / target)
    monkeypatch.chdir(tmp_path)
    steps = re.findall(r"```bash\npython -m camac_dra\.run (.+)\n```\n\n```text\n((?:.*\n)*?)```", page)
    assert len(steps) == 3
    for arguments, excerpt in steps:
        assert main(shlex.split(arguments)) == 0
        output = "\n".join(capsys.readouterr())
        lines = output.splitlines()
        expected = [line for line in excerpt.splitlines() if line != "..."]
        assert [line for line in expected if not any(matches(line, one) for one in lines)] == [], output
    assert (tmp_path / "shadow" / "decisions.csv").is_file()
    assert (tmp_path / "shadow" / "learned").is_dir()
