"""The files, scripts and commands of the page "From RLlib" run in order, and do what it says."""

from __future__ import annotations

import csv
import re
import sys
from pathlib import Path
from typing import Any

import pytest

from camac_dra.models import load_policy
from camac_dra.run import main
from tests.test_readme import commands
from tests.test_tutorial import matches

BLOCK = re.compile(r"(?:^`([\w.]+)`:\n\n)?^```(\w+)\n(.*?)^```", re.MULTILINE | re.DOTALL)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
def test_page_runs_from_top_to_bottom(
    ray_cluster: Any,
    root: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    request: pytest.FixtureRequest,
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("ORT_DISABLE_TELEMETRY", "1")
    request.addfinalizer(lambda: sys.modules.pop("channel", None))
    shown = []
    for block in BLOCK.finditer((root / "docs" / "from_rllib.md").read_text(encoding="utf-8")):
        file, language, text = block.groups()
        if file:
            Path(file).write_text(text)
        elif language == "python":
            exec(text, {"__name__": "__main__"})
            shown += re.findall(r"^print\(.*\)  # (.*)$", text, re.MULTILINE)
        elif language == "bash":
            (arguments,) = commands(block[0])
            assert main(arguments) == 0
        else:  # the trained agents' numbers depend on the processor's rounding
            shown += re.findall(
                r"^ (?:policy|random|take_turns|longest_queue|untrained) .*", text, re.MULTILINE
            )
    output = capsys.readouterr().out
    assert len(shown) == 6
    assert [line for line in shown if not any(matches(line, one) for one in output.splitlines())] == [], (
        output
    )

    assert load_policy("from_script").act([1.0, 1.0], "station_0") in (0, 1)
    delay = dict(re.findall(r"^ (trained|take_turns) +([\d.]+)", output, re.MULTILINE))
    assert float(delay["trained"]) < 0.8 * float(delay["take_turns"])
    assert re.search("Verdict: a (tie with|win against) longest_queue", output)

    (log,) = tmp_path.rglob("decisions.csv")
    decisions = list(csv.DictReader(log.read_text().splitlines()))
    assert len(decisions) == 6 * 50
    assert {("agents", ""), ("dead", "take_turns")} <= {
        (row["decided_by"], row["fallback"]) for row in decisions
    }
