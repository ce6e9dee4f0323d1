"""A short pass through the main job: plan, train, deploy on Ray with learning, and compare."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

from camac_dra.cli import main_job
from camac_dra.utils.config.config_loader import build_config

FOUR_DAYS = {
    "training.num_episodes": 2,
    "environment.max_episode_length": 48,
    "environment.dynamics.options.evaluation.days": 4,
    "environment.dynamics.options.evaluation.episode_length": 96,
}


@pytest.mark.smoke
def test_main_job_trains_deploys_and_compares(
    ray_cluster: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(main_job, "build_config", lambda name: build_config(name, FOUR_DAYS))
    assert main_job.run_main_job() == 0
    output = "".join(capsys.readouterr())
    assert "Decisions:   96 in" in output
    assert "over capacity 0 times" in output
    (comparison,) = tmp_path.glob("runs/*/comparison.json")
    stored = json.loads(comparison.read_text())
    shares = {row["name"]: row["share"] for row in stored["savings"]["rows"]}
    assert {"untrained", "trained", "learning", "price_rank"} <= shares.keys()
    assert (comparison.parent / f"best_rule_{stored['verdict']['rival']}").is_dir()
    (informed,) = re.findall(r"Hypothetical: .*? \(([\d.]+) %", " ".join(output.split()))
    assert 100 * shares["trained"] + 0.1 < float(informed) <= 100
    assert (comparison.parent / "deployed" / "learned").is_dir()
