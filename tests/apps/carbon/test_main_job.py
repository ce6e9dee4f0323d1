"""A short pass through the carbon job: plan, train, deploy on Ray with learning, and compare."""

from __future__ import annotations

import html
import json
import re
from pathlib import Path
from typing import Any

import pytest

from camac_dra.apps.carbon.cli import main_job
from camac_dra.utils.config.config_loader import build_config

FOUR_DAYS = {
    "training.num_episodes": 2,
    "environment.max_episode_length": 48,
    "environment.dynamics.options.evaluation.days": 4,
    "environment.dynamics.options.evaluation.episode_length": 96,
}


def test_main_job_trains_deploys_and_compares(
    ray_cluster: Any,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(main_job, "build_config", lambda name: build_config(name, FOUR_DAYS))
    assert main_job.run_main_job() == 0
    result, progress = capsys.readouterr()
    (comparison,) = tmp_path.glob("runs/*/comparison.json")
    report = comparison.with_name("report.html")
    assert re.search(
        r"^4 held-out days .*\(learning\).*Verdict: .*Report: .*Next, .* init ", result, re.DOTALL
    )
    assert f" {report.relative_to(tmp_path)}\n" in result
    assert not re.search(r"reward|Jain|\bseed\b|Assumed", result + progress + caplog.text, re.IGNORECASE)
    page = " ".join(html.unescape(re.sub("<.*?>", "", report.read_text())).split())
    for detail in (
        "made 96 decisions",
        "over capacity 0 times",
        "Jain's index",
        "Assumed: ",
        "720 are enough",
    ):
        assert detail in page
    stored = json.loads(comparison.read_text())
    assert [row["name"] for row in stored["rows"][:3]] == ["trained", "learning", "untrained"]
    shares = {row["name"]: row["share"] for row in stored["savings"]["rows"]}
    assert {"untrained", "trained", "learning", "price_rank"} <= shares.keys()
    assert (comparison.parent / f"best_rule_{stored['verdict']['rival']}").is_dir()
    (informed,) = re.findall(r"Hypothetical: .*? \(([\d.]+) %", page)
    assert 100 * shares["trained"] + 0.1 < float(informed) <= 100
    assert (comparison.parent / "deployed" / "learned").is_dir()
