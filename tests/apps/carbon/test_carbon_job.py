"""The ``carbon`` command: plan, train, deploy on Ray with learning, and compare."""

import html
import json
import re
import signal
import sys
from pathlib import Path
from typing import Any

import pytest

from camac_dra.run import command, main
from tests.training.small_runs import event_steps


def test_carbon_command_refuses_settings(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["carbon", "--training.seed", "1"]) == 2
    assert "carbon: does not accept settings" in capsys.readouterr().err


@pytest.mark.timeout(1200)  # it shares the cores with other tests
def test_carbon_command_plans_trains_deploys_and_compares(
    ray_cluster: Any,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "argv", ["camac-dra", "carbon"])
    monkeypatch.setattr(sys, "path", sys.path.copy())  # the command adds its folder
    # The tests' Ray claims four cores, and each further process adds messages to every decision.
    monkeypatch.setattr("camac_dra.deployment.runtime.loop.usable_cores", lambda: 1)
    ctrl_c = signal.getsignal(signal.SIGINT)  # ignored in a background job, until the command handles it
    try:
        assert command() == 0
    finally:
        signal.signal(signal.SIGINT, ctrl_c)
    result, progress = capsys.readouterr()
    (comparison,) = Path("runs").glob("*/comparison.json")
    run = comparison.parent
    stored = json.loads(comparison.read_text())
    check_screen(result, progress + caplog.text, run)
    check_report(run, stored)
    check_results(stored)
    check_files(run)


def check_screen(result: str, progress: str, run: Path) -> None:
    assert re.search(r"(?s)^12 held-out weeks .*\(learning\).*Comparison: .*Report: .*Next, .* init ", result)
    assert "t CO2" in result
    assert f" {run / 'report.html'}\n" in result
    assert not re.search(r"reward|Jain|\bseed\b|Assumed", result + progress, re.IGNORECASE)


def check_report(run: Path, stored: dict[str, Any]) -> None:
    page = " ".join(html.unescape(re.sub("<.*?>", "", (run / "report.html").read_text())).split())
    for detail in (
        "made 2,016 decisions",
        "over capacity 0 times",
        "Jain's index",
        "Real: ",
        "Assumed: ",
        "720 are enough",
    ):
        assert detail in page
    (trained,) = (row["share"] for row in stored["savings"]["rows"] if row["name"] == "trained")
    (informed,) = re.findall(r"Hypothetical: .*? \(([\d.]+) %", page)
    assert 100 * trained + 0.1 < float(informed) <= 100


def check_results(stored: dict[str, Any]) -> None:
    assert [row["name"] for row in stored["rows"][:3]] == ["trained", "learning", "untrained"]
    rows = {row["name"]: row for row in stored["savings"]["rows"]}
    assert rows["learning"]["share"] >= 0.88
    rules = ("cheap_hours", "price_rank")
    assert rows["learning"]["share"] > max(rows[name]["share"] for name in ("untrained", *rules))
    assert rows["learning"]["share"] > rows["trained"]["share"] - 0.005, "learning in place does no harm"
    assert rows["learning"]["on_time"] >= 0.999
    assert stored["verdict"]["rival"] == "receding_horizon"
    assert stored["verdict"]["outcome"] in ("tie", "win")


def check_files(run: Path) -> None:
    assert Path("runs/plan_gpu_teams/report.html").exists()
    assert event_steps(run)["evaluation/score"] == [840, 1680]
    assert (run / "best_rule_receding_horizon").is_dir()
    for pattern in ("events.out.*", "checkpoints/*", "deployed/learned/iteration_*"):
        assert list(run.glob(pattern))
