"""The command that makes the table of results on third-party environments."""

import argparse
import importlib
import json
import signal
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.training.algorithm import ArrayAlgorithm
from tests.test_benchmarks import FOLDER


@pytest.fixture
def script(monkeypatch):
    monkeypatch.setattr(sys, "path", [str(FOLDER), *sys.path])
    return importlib.import_module("third_party")


def results(*scores):
    return [
        {"score": score, "random": 0.0, "steps": 2000, "cpu_seconds": 90.0, "peak_bytes": score * 1e9}
        for score in scores
    ]


def test_row_has_the_student_interval_of_the_mean(script):
    row = script.table_row("game", results(1, 2, 3), script.Task("none"))
    assert row == "| game | 2 ± 2.5 | 1, 2, 3 | 0 | – | 2,000 | 1.5 | 3.0 | none |"  # 4.30 / sqrt(3)


@pytest.mark.parametrize(
    ("limit", "verdict"),
    [
        ({"target": 1}, "1: met"),
        ({"target": 1.5}, "1.5: missed"),
        ({"max_gb": 3}, "3 GB: met"),
        ({"max_gb": 2.5}, "2.5 GB: missed"),
        ({"target": 1.5, "max_gb": 3}, "1.5: missed; 3 GB: met"),
    ],
)
def test_target_is_met_only_if_every_seed_meets_it(script, limit, verdict):
    assert f"| {verdict} |" in script.table_row("game", results(1, 2, 3), script.Task("none", **limit))


@pytest.mark.slow
def test_finished_run_is_repeated_only_if_its_settings_change(script, tmp_path, monkeypatch):
    args = argparse.Namespace(only=["penalty_game"], quick=True, jobs=1, benchmarl=None)
    (first,) = script.run_missing(args, tmp_path)["penalty_game"]
    monkeypatch.setattr(script, "ProcessPoolExecutor", lambda *_, **__: ThreadPoolExecutor(1))
    (path,) = tmp_path.iterdir()
    path.write_text(json.dumps({**first, "score": -1}))
    assert script.run_missing(args, tmp_path)["penalty_game"][0]["score"] == -1
    monkeypatch.setitem(script.QUICK, "model.gamma", 0.5)
    assert script.run_missing(args, tmp_path)["penalty_game"][0]["score"] >= 0


@pytest.mark.slow
def test_interrupted_run_leaves_no_result(script, tmp_path, monkeypatch):
    iterate = ArrayAlgorithm.train

    def iterate_and_terminate(algorithm):
        signal.raise_signal(signal.SIGTERM)
        return iterate(algorithm)

    monkeypatch.setattr(ArrayAlgorithm, "train", iterate_and_terminate)
    with pytest.raises(SystemExit, match="interrupted"):
        script.run_task("penalty_game", build_config("penalty_game"), True, tmp_path / "result.json")
    assert list(tmp_path.iterdir()) == []
